// A machine is killed while it changes the shared run queue. The test repeats this at many
// different instructions. The others must continue, in the same area or in a new one, and must not
// hang. The process counts its own instructions and kills itself after the chosen one.
#include <check.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "tests/unit/run_queue_machine.h"
#include "tests/unit/run_suite.h"

// A child executes some 15,000 instructions on the run queue. It is killed at so many different
// ones.
#ifdef __SANITIZE_ADDRESS__
enum { CUTS = 8 }; // there are several times as many
#else
enum { CUTS = 32 };
#endif

static char path[64];

// Shared with the child. Its signal handler counts.
static struct {
    unsigned long made, last; // instructions; killed after the last one
} *steps;

static struct run_queue *open_run_queue(void)
{
    return run_queue_machine_open(path, 1);
}

static void setup(void)
{
    steps = mmap(NULL, sizeof(*steps), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    ck_assert_ptr_ne(steps, MAP_FAILED);
    run_queue_machine_make_file(path);
}

static void teardown(void)
{
    unlink(path);
    munmap(steps, sizeof(*steps));
}

// Everything that a machine does with the run queue, from joining to leaving. Its weight changes in
// between.
static void live(struct run_queue *run_queue)
{
    struct run_queue_machine m = {.run_queue = run_queue};
    struct sched_cap_limits cap = {.quota = 19000000, .period = 20000000};
    run_queue_machine_run(&m, 2);
    struct sched_policy *p = run_queue_machine_lock(&m);
    struct sched_params params = {
        .weight = 300, .slice = 1000000, .affinity = *sched_policy_cpus(p)};
    sched_policy_set(p, m.id, &params, clock_monotonic_ns());
    sched_policy_set_group_cap(p, m.group, &cap, clock_monotonic_ns());
    run_queue_unlock(run_queue);
    run_queue_machine_run(&m, 1);
    run_queue_close(run_queue);
}

// ---- a child that dies at a chosen instruction ----

static void after_instruction(int number)
{
    (void)number;
    if (++steps->made >= steps->last)
        kill(getpid(), SIGKILL);
}

// With the trap flag set, the processor raises SIGTRAP after each instruction.
static void begin_to_count(void)
{
    // Below the red zone, which the compiler may use.
    __asm__ volatile("leaq -128(%%rsp), %%rsp\n\tpushfq\n\torq $0x100, (%%rsp)\n\tpopfq\n\t"
                     "leaq 128(%%rsp), %%rsp" ::
                         : "memory", "cc");
}

static void end_to_count(void)
{
    __asm__ volatile("leaq -128(%%rsp), %%rsp\n\tpushfq\n\tandq $~0x100, (%%rsp)\n\tpopfq\n\t"
                     "leaq 128(%%rsp), %%rsp" ::
                         : "memory", "cc");
}

// Forks a child that uses the run queue until it has executed so many instructions or has left.
// Returns the number of instructions. `to_run`, if not NULL, asks for the CPU before the child
// begins.
static unsigned long child_lives(unsigned long last, struct run_queue_machine *to_run)
{
    int hold[2], status;
    ck_assert_int_eq(pipe(hold), 0);
    *steps = (typeof(*steps)){.last = last};
    pid_t pid = fork();
    if (pid == 0) {
        struct sigaction action = {.sa_handler = after_instruction};
        struct run_queue *run_queue = open_run_queue();
        char byte;
        sigaction(SIGTRAP, &action, NULL);
        close(hold[1]);
        while (read(hold[0], &byte, 1) < 0 && errno == EINTR)
            continue;
        begin_to_count();
        live(run_queue);
        end_to_count();
        _exit(0);
    }
    close(hold[0]);
    if (to_run) {
        struct sched_policy *p = run_queue_machine_lock(to_run);
        uint32_t cpu = sched_policy_wake(p, to_run->id, clock_monotonic_ns());
        run_queue_grant(to_run->run_queue, cpu, to_run->id);
        run_queue_unlock(to_run->run_queue);
    }
    close(hold[1]);
    ck_assert_int_eq(waitpid(pid, &status, 0), pid);
    ck_assert(WIFSIGNALED(status) ? WTERMSIG(status) == SIGKILL : WEXITSTATUS(status) == 0);
    return steps->made;
}

// The other machine either sleeps or has the CPU when the child begins.
START_TEST(killed_at_each_step)
{
    struct run_queue_machine other = {.run_queue = open_run_queue()};
    unsigned long all = child_lives(ULONG_MAX, NULL), fresh = 0;
    ck_assert_uint_gt(all, CUTS);
    for (unsigned cut = 0; cut < CUTS; cut++) {
        ck_assert(run_queue_machine_run(&other, 1));
        uint64_t before = other.generation;
        // The distance varies. Otherwise a loop would be interrupted at the same place each time.
        child_lives(all * cut / CUTS + cut % 7 + 1, cut % 2 ? &other : NULL);
        ck_assert(run_queue_machine_run(&other, 4));
        fresh += other.generation != before;
        // A later machine, which takes the dead one's member number, can run as well.
        struct run_queue_machine next = {.run_queue = open_run_queue()};
        ck_assert(run_queue_machine_run(&next, 2));
        ck_assert(run_queue_machine_run(&other, 2));
        run_queue_close(next.run_queue);
    }
    ck_assert_uint_gt(fresh, 0); // some children died with the lock
    run_queue_close(other.run_queue);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("sched_crash");
    TCase *tc = tcase_create("crash");
    tcase_set_timeout(tc, 300);
    tcase_add_checked_fixture(tc, setup, teardown);
    tcase_add_test(tc, killed_at_each_step);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
