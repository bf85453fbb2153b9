// The shared run queue with several processes: one that is killed or stopped never delays the
// others for long.
#include <check.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "tests/unit/await.h"
#include "tests/unit/run_queue_machine.h"
#include "tests/unit/run_suite.h"

static char path[64];

static struct run_queue *open_run_queue(void)
{
    return run_queue_machine_open(path, 1);
}

static void setup(void)
{
    run_queue_machine_make_file(path);
}

static void teardown(void)
{
    unlink(path);
}

// Adds a group with one vCPU that wants to run.
static uint32_t add_one(struct run_queue *run_queue)
{
    uint64_t generation;
    struct sched_policy *p = run_queue_lock(run_queue, &generation);
    struct sched_params params = {
        .weight = 100, .slice = SCHED_SLICE_DEFAULT, .affinity = *sched_policy_cpus(p)};
    uint32_t group = run_queue_add_group(run_queue);
    ck_assert_uint_ne(group, SCHED_NONE);
    uint32_t id = sched_policy_add(p, group, &params, clock_monotonic_ns());
    run_queue_grant(run_queue, sched_policy_wake(p, id, clock_monotonic_ns()), id);
    run_queue_unlock(run_queue);
    return id;
}

static enum sched_state state_of(struct run_queue *run_queue, uint32_t id)
{
    uint64_t generation;
    enum sched_state state = sched_policy_state(run_queue_lock(run_queue, &generation), id);
    run_queue_unlock(run_queue);
    return state;
}

// Forks a child that calls `what` and then sleeps. Returns after the call.
static pid_t child_with(void (*what)(struct run_queue *run_queue))
{
    int ready[2];
    char byte;
    ck_assert_int_eq(pipe(ready), 0);
    pid_t pid = fork();
    if (pid == 0) {
        close(ready[0]);
        what(open_run_queue());
        if (write(ready[1], "x", 1) != 1)
            _exit(1);
        for (;;)
            pause();
    }
    close(ready[1]);
    ck_assert_int_eq(read(ready[0], &byte, 1), 1);
    close(ready[0]);
    return pid;
}

static void end_child(pid_t pid)
{
    kill(pid, SIGKILL);
    AWAIT_CALL(waitpid(pid, NULL, 0));
}

static void take_lock(struct run_queue *run_queue)
{
    uint64_t generation;
    run_queue_lock(run_queue, &generation);
}

static void take_cpu(struct run_queue *run_queue)
{
    ck_assert_int_eq(state_of(run_queue, add_one(run_queue)), SCHED_RUNNING);
}

// True when the vCPU gets the CPU within the limit of a wait.
static bool gets_cpu(struct run_queue *run_queue, uint32_t id)
{
    uint64_t limit = clock_monotonic_ns() + AWAIT_LIMIT_MS * NSEC_PER_MSEC, generation;
    for (bool begins = true; clock_monotonic_ns() < limit; begins = false) {
        struct sched_policy *p = run_queue_lock(run_queue, &generation);
        uint64_t until = run_queue_check_grants(run_queue, id, begins, clock_monotonic_ns());
        uint32_t wake_count = run_queue_wake_count(run_queue, id);
        bool has = sched_policy_state(p, id) == SCHED_RUNNING;
        run_queue_unlock(run_queue);
        if (has)
            return true;
        run_queue_wait(run_queue, generation, id, wake_count, until);
    }
    return false;
}

START_TEST(killed_with_the_lock)
{
    struct run_queue *run_queue = open_run_queue();
    uint32_t id = add_one(run_queue);
    uint64_t before, after;
    run_queue_lock(run_queue, &before);
    run_queue_unlock(run_queue);
    end_child(child_with(take_lock));
    struct sched_policy *p = run_queue_lock(run_queue, &after);
    ck_assert_uint_ne(before, after);
    ck_assert_int_eq(sched_policy_state(p, id), SCHED_FREE); // a new, empty run queue
    run_queue_unlock(run_queue);
    ck_assert_int_eq(state_of(run_queue, add_one(run_queue)), SCHED_RUNNING);
    run_queue_close(run_queue);
}
END_TEST

START_TEST(stopped_with_the_lock)
{
    struct run_queue *run_queue = open_run_queue();
    uint64_t before, after;
    run_queue_lock(run_queue, &before);
    run_queue_unlock(run_queue);
    pid_t pid = child_with(take_lock);
    kill(pid, SIGSTOP);
    run_queue_lock(run_queue, &after);
    ck_assert_uint_ne(before, after);
    run_queue_unlock(run_queue);
    // When the stopped member continues, it changes the old area. That must not affect this one.
    kill(pid, SIGCONT);
    ck_assert_int_eq(state_of(run_queue, add_one(run_queue)), SCHED_RUNNING);
    end_child(pid);
    run_queue_close(run_queue);
}
END_TEST

// More often than there are areas. The former holders stay stopped or dead.
START_TEST(stopped_and_killed_again_and_again)
{
    struct run_queue *run_queue = open_run_queue();
    for (unsigned i = 0; i < 10; i++) {
        pid_t pid = child_with(take_lock);
        uint64_t generation;
        kill(pid, i % 2 ? SIGSTOP : SIGKILL);
        run_queue_lock(run_queue, &generation);
        run_queue_unlock(run_queue);
        end_child(pid);
    }
    ck_assert_int_eq(state_of(run_queue, add_one(run_queue)), SCHED_RUNNING);
    run_queue_close(run_queue);
}
END_TEST

static void holder_of_a_cpu(int signal_number)
{
    struct run_queue *run_queue = open_run_queue();
    pid_t pid = child_with(take_cpu);
    uint32_t id = add_one(run_queue);
    ck_assert_int_eq(state_of(run_queue, id), SCHED_WAITING);
    kill(pid, signal_number);
    ck_assert(gets_cpu(run_queue, id));
    end_child(pid);
    run_queue_close(run_queue);
}

START_TEST(killed_with_a_cpu)
{
    holder_of_a_cpu(SIGKILL);
}
END_TEST

START_TEST(stopped_with_a_cpu)
{
    holder_of_a_cpu(SIGSTOP);
}
END_TEST

// A member that leaves, or that dies and whose number is used again, leaves no entities.
START_TEST(former_members_leave_nothing)
{
    struct run_queue *first = open_run_queue(), *second = open_run_queue();
    uint32_t mine = add_one(first), other = add_one(second);
    ck_assert_int_eq(state_of(second, other), SCHED_WAITING);
    run_queue_close(first);
    ck_assert_int_eq(state_of(second, other), SCHED_RUNNING);
    ck_assert_int_eq(state_of(second, mine), SCHED_FREE);
    pid_t pid = child_with(take_lock); // gets the first one's number
    end_child(pid);
    struct run_queue *third = open_run_queue(); // and this one the child's
    ck_assert_int_eq(state_of(third, add_one(third)), SCHED_RUNNING);
    run_queue_close(third);
    run_queue_close(second);
}
END_TEST

// A file that living machines of another version use is refused and stays unchanged. After they
// have stopped it is initialised.
START_TEST(other_versions_are_refused)
{
    struct run_queue *run_queue = open_run_queue(), *other;
    struct error err = {0};
    struct sched_cpus one = {.bits = {1}};
    struct stat before, after;
    int fd = open(path, O_RDWR | O_CLOEXEC);
    uint64_t version = 99;
    ck_assert_int_eq(fstat(fd, &before), 0);
    ck_assert_int_eq(ftruncate(fd, before.st_size + 8192), 0);
    ck_assert_int_eq(pwrite(fd, &version, 8, 8), 8);
    ck_assert_int_eq(run_queue_open(&other, dup(fd), &one, &err), -ENOTSUP);
    ck_assert(strstr(err.message, "incompatible version") != NULL);
    ck_assert(strstr(err.message, "Stop them first") != NULL);
    ck_assert_int_eq(fstat(fd, &after), 0);
    ck_assert_int_eq(after.st_size, before.st_size + 8192);
    ck_assert_int_eq(state_of(run_queue, add_one(run_queue)), SCHED_RUNNING);
    run_queue_close(run_queue);
    run_queue = open_run_queue();
    ck_assert_int_eq(state_of(run_queue, add_one(run_queue)), SCHED_RUNNING);
    run_queue_close(run_queue);
    close(fd);
}
END_TEST

START_TEST(private_without_a_file)
{
    struct run_queue *run_queue;
    struct error err = {0};
    struct sched_cpus two = {.bits = {3}};
    ck_assert_int_eq(run_queue_open(&run_queue, -1, &two, &err), 0);
    ck_assert_int_eq(state_of(run_queue, add_one(run_queue)), SCHED_RUNNING);
    ck_assert_int_eq(state_of(run_queue, add_one(run_queue)), SCHED_RUNNING);
    ck_assert_int_eq(state_of(run_queue, add_one(run_queue)), SCHED_WAITING);
    run_queue_close(run_queue);
}
END_TEST

// Several processes change the run queue at the same time. Two holders of the lock never overlap
// while one area is in use.
START_TEST(one_at_a_time)
{
    enum { CHILDREN = 3, ROUNDS = 3000 };
    struct shared {
        uint64_t generation, first, second;
    } *shared = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    pid_t pids[CHILDREN];
    for (unsigned i = 0; i < CHILDREN; i++) {
        pids[i] = fork();
        if (pids[i])
            continue;
        struct run_queue *run_queue = open_run_queue();
        for (unsigned round = 0; round < ROUNDS; round++) {
            uint64_t generation;
            run_queue_lock(run_queue, &generation);
            // Only holders of the same generation exclude each other.
            bool same = __atomic_load_n(&shared->generation, __ATOMIC_SEQ_CST) == generation;
            if (same && shared->first != shared->second)
                _exit(1);
            __atomic_store_n(&shared->generation, generation, __ATOMIC_SEQ_CST);
            if (generation == 0) {
                shared->first++;
                shared->second++;
            }
            run_queue_unlock(run_queue);
        }
        run_queue_close(run_queue);
        _exit(0);
    }
    for (unsigned i = 0; i < CHILDREN; i++) {
        int status;
        ck_assert_int_eq(AWAIT_CALL(waitpid(pids[i], &status, 0)), pids[i]);
        ck_assert_int_eq(status, 0);
    }
    munmap(shared, 4096);
}
END_TEST

// ---- expiry of grants ----

#define MS    NSEC_PER_MSEC
#define GRACE (5 * MS)

static struct run_queue *lone_run_queue(struct sched_policy **p)
{
    struct run_queue *run_queue;
    struct error err = {0};
    struct sched_cpus one = {.bits = {1}};
    uint64_t generation;
    ck_assert_int_eq(run_queue_open(&run_queue, -1, &one, &err), 0);
    *p = NULL;
    add_one(run_queue);
    add_one(run_queue);
    *p = run_queue_lock(run_queue, &generation);
    return run_queue;
}

// The first entity has the CPU and the second waits for it. The grant is revoked at `end` and not
// earlier.
static void expires_at(struct run_queue *run_queue, const struct sched_policy *p, uint64_t end)
{
    uint32_t holder = sched_policy_current(p, 0);
    uint64_t again = run_queue_check_grants(run_queue, !holder, true, end - 1);
    ck_assert_uint_eq(again, end);
    ck_assert_uint_eq(sched_policy_current(p, 0), holder);
    run_queue_check_grants(run_queue, !holder, false, end);
    ck_assert_uint_ne(sched_policy_current(p, 0), holder);
    ck_assert_int_eq(sched_policy_state(p, holder), SCHED_LATE);
}

// Runs, oldest first: ns of CPU time and of real time. Then a grant of so much CPU time lasts so
// long.
static const struct {
    uint64_t runs[12][2];
    uint64_t left, length;
} cases[] = {
    {{{0}}, 3 * MS, 3 * MS},              // no run was recorded yet
    {{{3 * MS, 3 * MS}}, 3 * MS, 3 * MS}, // the run got the whole CPU
    {{{3 * MS, 2 * MS}}, 3 * MS, 3 * MS}, // clocks that disagree
    {{{4 * MS, 6 * MS}}, 4 * MS, 8 * MS}, // half as long again: twice that is allowed
    {{{3 * MS, 6 * MS}}, 3 * MS, 9 * MS},
    {{{400000, 100 * MS}}, 3 * MS, 3 * MS},  // too short to measure
    {{{MS, 1000 * MS}}, 2 * MS, 66 * MS},    // bounded ...
    {{{MS, 1000 * MS}}, 50 * MS, 100 * MS},  // ... and in all
    {{{MS, 1000 * MS}}, 200 * MS, 200 * MS}, // but never less than the CPU time itself
    {{{3 * MS, 6 * MS}, {3 * MS, 3 * MS}}, 4 * MS, 11 * MS},  // the ratio falls slowly
    {{{3 * MS, 6 * MS}, {4 * MS, 6 * MS}}, 4 * MS, 11500000}, // but not below the last one
    {{{4 * MS, 6 * MS},
      {MS, MS},
      {MS, MS},
      {MS, MS},
      {MS, MS},
      {MS, MS},
      {MS, MS},
      {MS, MS},
      {MS, MS}},
     3 * MS,
     3 * MS}, // and reaches 0 at last
};

START_TEST(grants_last_longer_on_busy_cpus)
{
    struct sched_policy *p;
    struct run_queue *run_queue = lone_run_queue(&p);
    uint64_t now = clock_monotonic_ns();
    for (unsigned i = 0; i < 12 && cases[_i].runs[i][0]; i++)
        run_queue_record_run(run_queue, 0, cases[_i].runs[i][0], cases[_i].runs[i][1]);
    run_queue_extend_grant(run_queue, 0, cases[_i].left, now);
    expires_at(run_queue, p, now + cases[_i].length + GRACE);
    run_queue_unlock(run_queue);
    run_queue_close(run_queue);
}
END_TEST

// A grant lasts as long as computed, from the moment when it is given.
START_TEST(grants_begin_when_given)
{
    struct sched_policy *p;
    struct run_queue *run_queue = lone_run_queue(&p);
    uint32_t holder = sched_policy_current(p, 0);
    run_queue_record_run(run_queue, 0, 3 * MS, 6 * MS);
    uint64_t before = clock_monotonic_ns();
    sched_policy_stop(p, holder, SCHED_SLICE_DEFAULT, true, before);
    run_queue_grant(run_queue, 0, SCHED_NONE);
    uint64_t after = clock_monotonic_ns();
    holder = sched_policy_current(p, 0);
    ck_assert_uint_ne(holder, SCHED_NONE);
    uint64_t length = sched_policy_budget(p, holder) * 3 + GRACE;
    run_queue_check_grants(run_queue, !holder, true, before + length - 1);
    ck_assert_uint_eq(sched_policy_current(p, 0), holder);
    run_queue_check_grants(run_queue, !holder, false, after + length);
    ck_assert_uint_ne(sched_policy_current(p, 0), holder);
    run_queue_unlock(run_queue);
    run_queue_close(run_queue);
}
END_TEST

// Runs on one CPU do not change the grants of another.
START_TEST(each_cpu_has_its_own_ratio)
{
    struct sched_policy *p;
    struct run_queue *run_queue = lone_run_queue(&p);
    uint64_t now = clock_monotonic_ns();
    run_queue_record_run(run_queue, 1, 3 * MS, 30 * MS);
    run_queue_extend_grant(run_queue, 0, 3 * MS, now);
    expires_at(run_queue, p, now + 3 * MS + GRACE);
    run_queue_unlock(run_queue);
    run_queue_close(run_queue);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("run_queue");
    TCase *tc = tcase_create("run_queue");
    tcase_add_checked_fixture(tc, setup, teardown);
    tcase_add_test(tc, killed_with_the_lock);
    tcase_add_test(tc, stopped_with_the_lock);
    tcase_add_test(tc, stopped_and_killed_again_and_again);
    tcase_add_test(tc, killed_with_a_cpu);
    tcase_add_test(tc, stopped_with_a_cpu);
    tcase_add_test(tc, former_members_leave_nothing);
    tcase_add_test(tc, other_versions_are_refused);
    tcase_add_test(tc, private_without_a_file);
    tcase_add_test(tc, one_at_a_time);
    tcase_add_loop_test(tc, grants_last_longer_on_busy_cpus, 0, sizeof(cases) / sizeof(cases[0]));
    tcase_add_test(tc, grants_begin_when_given);
    tcase_add_test(tc, each_cpu_has_its_own_ratio);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
