// Tests the slicer with threads that spin in place of vCPUs: grants, caps, leaving, and machines
// (processes) that are killed or stopped while they have a CPU. The tests wait until shares are
// correct instead of measuring once, since a busy host delays the threads.
#include <check.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "tests/unit/await.h"
#include "tests/unit/run_suite.h"
#include "vmm/sched/slicer.h"

enum { SPINNERS = 4 };
#define MS UINT64_C(1000000)

// A thread in place of a vCPU. It works while it may.
struct spinner {
    struct machine *machine;
    unsigned index;
    pthread_t thread;
    _Atomic uint64_t used, steal; // ns
    _Atomic bool left;
    _Atomic bool halted;
};

struct machine {
    struct slicer *slicer;
    struct spinner spinners[SPINNERS];
    unsigned count;
    _Atomic bool stop;
};

static char path[64];
static __thread volatile sig_atomic_t interrupted;

static void on_signal(int number)
{
    (void)number;
    interrupted = 1;
}

static bool is_asleep(void *vcpu)
{
    const struct spinner *s = vcpu;
    return atomic_load(&s->halted);
}

// Pretends that the host's scheduler is so slow that the thread is always waiting for it.
static uint64_t run_delay_ns(void *vcpu)
{
    return clock_monotonic_ns();
}

static bool must_leave(void *vcpu)
{
    const struct spinner *s = vcpu;
    return atomic_load(&s->machine->stop);
}

static const struct slicer_ops ops = {is_asleep, must_leave, run_delay_ns, SIGUSR1};

static void *spin(void *argument)
{
    struct spinner *s = argument;
    for (;;) {
        uint64_t steal;
        int failed;
        interrupted = 0;
        bool go = !must_leave(s) && slicer_enter(s->machine->slicer, s->index, &steal, &failed);
        if (!go)
            break;
        ck_assert_int_eq(failed, 0);
        atomic_fetch_add(&s->steal, steal);
        while (!interrupted && !must_leave(s)) {
            if (atomic_load(&s->halted))
                usleep(1000);
            atomic_store(&s->used, clock_read_ns(CLOCK_THREAD_CPUTIME_ID));
        }
    }
    slicer_leave(s->machine->slicer, s->index);
    slicer_thread_end(s->machine->slicer, s->index);
    atomic_store(&s->left, true);
    return NULL;
}

// Starts a machine on CPU 0 with a shared run queue, or `dedicated` with a CPU for each thread.
static struct machine *start(unsigned count, const unsigned weights[], bool dedicated)
{
    struct machine *m = calloc(1, sizeof(*m));
    struct cpu_settings settings = {0};
    struct sched_cpus cpus = {.bits = {dedicated ? (UINT64_C(1) << count) - 1 : 1}};
    struct error err = {0};
    struct run_queue *run_queue;
    void *vcpus[SPINNERS];
    ck_assert_int_eq(
        run_queue_open(&run_queue, dedicated ? -1 : open(path, O_RDWR | O_CLOEXEC), &cpus, &err),
        0);
    m->count = count;
    for (unsigned i = 0; i < count; i++) {
        m->spinners[i] = (struct spinner){.machine = m, .index = i};
        vcpus[i] = &m->spinners[i];
        settings.vcpu[i].weight = weights[i];
    }
    ck_assert_int_eq(
        slicer_create(&m->slicer, count, vcpus, &ops, run_queue, &settings, dedicated, &err), 0);
    for (unsigned i = 0; i < count; i++)
        ck_assert_int_eq(pthread_create(&m->spinners[i].thread, NULL, spin, &m->spinners[i]), 0);
    return m;
}

static void finish(struct machine *m)
{
    atomic_store(&m->stop, true);
    for (unsigned i = 0; i < m->count; i++)
        slicer_wake(m->slicer, i);
    for (unsigned i = 0; i < m->count; i++)
        AWAIT_CALL(pthread_join(m->spinners[i].thread, NULL));
    slicer_destroy(m->slicer);
    free(m);
}

// Waits until the spinner has used so much more CPU time.
static void await_use(struct spinner *s, uint64_t ns)
{
    uint64_t from = atomic_load(&s->used);
    AWAIT(atomic_load(&s->used) - from >= ns);
}

static void setup(void)
{
    struct sigaction action = {.sa_handler = on_signal};
    sigaction(SIGUSR1, &action, NULL);
    strcpy(path, "/tmp/ferry-slicer.XXXXXX");
    int fd = mkstemp(path);
    ck_assert_int_ge(fd, 0);
    close(fd);
}

static void teardown(void)
{
    unlink(path);
}

static const unsigned weights[] = {100, 300, 100, 100};

START_TEST(turns_by_weight)
{
    struct machine *m = start(2, weights, false);
    struct slicer_numbers n;
    uint64_t limit = clock_monotonic_ns() + 120 * NSEC_PER_SEC, light, heavy;
    do {
        await_use(&m->spinners[0], 50 * MS);
        light = atomic_load(&m->spinners[0].used);
        heavy = atomic_load(&m->spinners[1].used);
        ck_assert_msg(clock_monotonic_ns() < limit, "%llu and %llu ns", (unsigned long long)light,
                      (unsigned long long)heavy);
        slicer_numbers(m->slicer, 0, &n);
    } while (n.runs <= 10 || heavy * 10 < light * 27 ||
             heavy * 10 > light * 33); // weights of 1 to 3
    ck_assert_uint_eq(n.share, 250);
    ck_assert_uint_gt(atomic_load(&m->spinners[0].steal), 0);
    finish(m);
}
END_TEST

static struct slicer_numbers numbers_of(struct machine *m)
{
    struct slicer_numbers n;
    slicer_numbers(m->slicer, 0, &n);
    return n;
}

// A vCPU that is alone never exceeds its share, so no debt forces it back into the queue.
START_TEST(a_sleeper_that_stays_awake_takes_grants_again)
{
    struct machine *m = start(1, weights, false);
    slicer_configure(m->slicer, &(struct cpu_settings){.machine.slice = SCHED_SLICE_MOST});
    atomic_store(&m->spinners[0].halted, true);
    AWAIT(numbers_of(m).sleeps > 0);
    usleep(200000); // saves enough credit that rounding errors can't add up to a debt
    uint64_t runs = numbers_of(m).runs;
    atomic_store(&m->spinners[0].halted, false);
    AWAIT(numbers_of(m).runs > runs);
    finish(m);
}
END_TEST

// A thread that waits for a grant leaves when it must, and one that has a grant returns it.
START_TEST(all_leave_when_they_must)
{
    for (unsigned round = 0; round < 20; round++)
        finish(start(SPINNERS, weights, false));
}
END_TEST

START_TEST(a_throttle_holds_only_whom_it_is_for)
{
    struct machine *m = start(2, weights, true);
    await_use(&m->spinners[0], 5 * MS);
    slicer_throttle(m->slicer, 1, 100);
    await_use(&m->spinners[0], 5 * MS); // the grants of before have expired
    uint64_t since = clock_monotonic_ns(), before = atomic_load(&m->spinners[0].used);
    uint64_t others = atomic_load(&m->spinners[1].steal), used, passed;
    do { // on a busy host a run can be too long, which later periods pay
        await_use(&m->spinners[0], 10 * MS);
        passed = clock_monotonic_ns() - since;
        used = atomic_load(&m->spinners[0].used) - before;
        ck_assert_msg(passed < 120 * NSEC_PER_SEC, "%llu of %llu ns", (unsigned long long)used,
                      (unsigned long long)passed);
    } while (used * 100 > passed * 11); // a tenth of the time
    ck_assert_uint_eq(atomic_load(&m->spinners[1].steal), others);
    slicer_throttle(m->slicer, 0, 1000);
    await_use(&m->spinners[0], 50 * MS);
    finish(m);
}
END_TEST

// A machine in another process, which has the CPU some of the time. The process is forked before
// this one has threads, since locks that threads hold during a fork stay locked in the child.
struct other {
    pid_t pid;
    int go, ready;
};

static void prepare_other(struct other *other)
{
    int go[2], ready[2];
    char byte;
    ck_assert_int_eq(pipe(go), 0);
    ck_assert_int_eq(pipe(ready), 0);
    other->pid = fork();
    if (other->pid == 0) {
        if (read(go[0], &byte, 1) != 1)
            _exit(1);
        struct machine *m = start(2, weights, false);
        await_use(&m->spinners[0], 5 * MS);
        if (write(ready[1], "x", 1) != 1)
            _exit(1);
        for (;;)
            pause();
    }
    other->go = go[1];
    other->ready = ready[0];
    close(go[0]);
    close(ready[1]);
}

// Other machines are killed or stopped at any moment, with a CPU or without. This one continues.
START_TEST(killed_and_stopped_machines_do_not_delay_others)
{
    enum { OTHERS = 6 };
    struct other others[OTHERS];
    char byte;
    for (unsigned i = 0; i < OTHERS; i++)
        prepare_other(&others[i]);
    struct machine *m = start(1, weights, false);
    for (unsigned i = 0; i < OTHERS; i++) {
        ck_assert_int_eq(write(others[i].go, "x", 1), 1);
        ck_assert_int_eq(read(others[i].ready, &byte, 1), 1);
        usleep(1000 * (i % 3)); // at any point of a slice
        kill(others[i].pid, i % 2 ? SIGSTOP : SIGKILL);
        await_use(&m->spinners[0], 50 * MS);
        kill(others[i].pid, SIGCONT);
        await_use(&m->spinners[0], 10 * MS);
        kill(others[i].pid, SIGKILL);
        AWAIT_CALL(waitpid(others[i].pid, NULL, 0));
    }
    finish(m);
}
END_TEST

// Another thread changes the settings while the threads run.
START_TEST(settings_change_at_any_time)
{
    struct machine *m = start(3, weights, false);
    for (unsigned round = 0; round < 50; round++) {
        struct cpu_settings settings = {.machine.weight = 1 + round * 37 % 500};
        settings.machine.slice = (1 + round % 5) * MS;
        settings.vcpu[round % 3].cap = round % 2 ? 200 : 0;
        slicer_configure(m->slicer, &settings);
        usleep(500);
    }
    slicer_configure(m->slicer, &(struct cpu_settings){0});
    for (unsigned i = 0; i < 3; i++)
        await_use(&m->spinners[i], 20 * MS);
    finish(m);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("slicer");
    TCase *tc = tcase_create("slicer");
    tcase_set_timeout(tc, 280);
    tcase_add_checked_fixture(tc, setup, teardown);
    tcase_add_test(tc, turns_by_weight);
    tcase_add_test(tc, a_sleeper_that_stays_awake_takes_grants_again);
    tcase_add_test(tc, all_leave_when_they_must);
    tcase_add_test(tc, a_throttle_holds_only_whom_it_is_for);
    tcase_add_test(tc, killed_and_stopped_machines_do_not_delay_others);
    tcase_add_test(tc, settings_change_at_any_time);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
