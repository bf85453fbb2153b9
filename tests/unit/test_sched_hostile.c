// The file of a shared run queue contains anything, or changes while machines use it. The machines
// must neither crash nor hang. They continue with a new run queue or with a private one.
#include <check.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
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

static int open_file(void)
{
    int fd = open(path, O_RDWR | O_CLOEXEC | O_NONBLOCK);
    ck_assert_int_ge(fd, 0);
    return fd;
}

static int try_to_open(struct run_queue **run_queue, struct error *err)
{
    struct sched_cpus two = {.bits = {3}};
    return run_queue_open(run_queue, open_file(), &two, err);
}

static struct run_queue *open_run_queue(void)
{
    return run_queue_machine_open(path, 3);
}

static void setup(void)
{
    run_queue_machine_make_file(path);
}

static void teardown(void)
{
    unlink(path);
}

static uint64_t next_random(uint64_t *random)
{
    *random ^= *random << 13;
    *random ^= *random >> 7;
    *random ^= *random << 17;
    return *random;
}

static size_t file_size(void)
{
    struct stat status;
    ck_assert_int_eq(stat(path, &status), 0);
    return (size_t)status.st_size;
}

// ---- files that are not a run queue ----

START_TEST(no_regular_file)
{
    struct run_queue *run_queue;
    struct error err = {0};
    unlink(path);
    ck_assert_int_eq(mkfifo(path, 0600), 0);
    ck_assert_int_eq(try_to_open(&run_queue, &err), -EPERM);
    ck_assert(strstr(err.message, "not a regular file") != NULL);
    ck_assert(strstr(err.message, "Remove it") != NULL);
}
END_TEST

// A file without a living member is initialised, whatever it contains.
static const struct {
    size_t length;
    int byte; // -1: random bytes
} leftovers[] = {{1, 0x5a}, {4096, 0}, {10000, 0xff}, {1 << 20, -1}, {16 << 20, 0}};

START_TEST(unused_files)
{
    uint64_t random = 42;
    size_t length = leftovers[_i].length;
    uint8_t *bytes = malloc(length);
    int fd = open_file();
    for (size_t i = 0; i < length; i++)
        bytes[i] =
            leftovers[_i].byte < 0 ? (uint8_t)next_random(&random) : (uint8_t)leftovers[_i].byte;
    ck_assert_int_eq(write(fd, bytes, length), length);
    close(fd);
    free(bytes);
    struct run_queue_machine m = {.run_queue = open_run_queue()};
    ck_assert(run_queue_machine_run(&m, 3));
    run_queue_close(m.run_queue);
}
END_TEST

// A member was stopped while it joined. Others get an error instead of waiting forever.
START_TEST(a_lock_that_is_never_released)
{
    struct flock joining = {
        .l_type = F_WRLCK, .l_start = (INT64_C(1) << 40) + RUN_QUEUE_MEMBERS, .l_len = 1};
    struct run_queue *run_queue;
    struct error err = {0};
    int fd = open_file();
    ck_assert_int_eq(fcntl(fd, F_OFD_SETLK, &joining), 0);
    ck_assert_int_eq(try_to_open(&run_queue, &err), -EBUSY);
    ck_assert(strstr(err.message, "suspended") != NULL);
    close(fd);
}
END_TEST

// ---- files that change while they are in use ----

// The file is truncated to so many bytes. Each access behind them raises SIGBUS.
static const long lengths[] = {0, 1, 4096, 100000};

START_TEST(a_truncated_file)
{
    struct run_queue_machine a = {.run_queue = open_run_queue()},
                             b = {.run_queue = open_run_queue()};
    ck_assert(run_queue_machine_run(&a, 2));
    ck_assert(run_queue_machine_run(&b, 2));
    ck_assert_int_eq(truncate(path, lengths[_i]), 0);
    ck_assert(run_queue_machine_run(&a, 3));
    ck_assert(run_queue_machine_run(&b, 3));
    run_queue_close(a.run_queue);
    // A later member uses the file as it is, or initialises it.
    struct run_queue *run_queue;
    struct error err = {0};
    if (try_to_open(&run_queue, &err) == 0) {
        struct run_queue_machine c = {.run_queue = run_queue};
        ck_assert(run_queue_machine_run(&c, 2));
        run_queue_close(run_queue);
    }
    run_queue_close(b.run_queue);
}
END_TEST

// Truncated while the lock is held, in the middle of a change.
START_TEST(a_file_truncated_during_a_change)
{
    struct run_queue_machine m = {.run_queue = open_run_queue()};
    struct sched_policy *p = run_queue_machine_lock(&m);
    run_queue_grant(m.run_queue, sched_policy_wake(p, m.id, clock_monotonic_ns()), m.id);
    ck_assert_int_eq(truncate(path, 0), 0);
    sched_policy_stop(p, m.id, 1000000, true, clock_monotonic_ns());
    run_queue_grant_all(m.run_queue, SCHED_NONE);
    run_queue_unlock(m.run_queue);
    ck_assert(run_queue_machine_run(&m, 3));
    run_queue_close(m.run_queue);
}
END_TEST

static void *sleep_on_it(void *argument)
{
    struct run_queue_machine *m = argument;
    uint64_t minute = clock_monotonic_ns() + 60 * NSEC_PER_SEC;
    run_queue_wait(m->run_queue, m->generation - 1, m->id, 0, minute);
    run_queue_wake(m->run_queue, m->generation - 1, m->id); // a SIGBUS without the lock
    return NULL;
}

START_TEST(a_file_truncated_under_a_waiter)
{
    struct run_queue_machine m = {.run_queue = open_run_queue()};
    pthread_t thread;
    run_queue_machine_lock(&m);
    run_queue_unlock(m.run_queue);
    ck_assert_int_eq(pthread_create(&thread, NULL, sleep_on_it, &m), 0);
    run_queue_wake(m.run_queue, m.generation - 1, m.id);
    ck_assert_int_eq(truncate(path, 0), 0);
    ck_assert_int_eq(AWAIT_CALL(pthread_join(thread, NULL)), 0);
    ck_assert(run_queue_machine_run(&m, 3));
    run_queue_close(m.run_queue);
}
END_TEST

// A SIGBUS that does not come from a run queue still ends the process.
START_TEST(other_bus_errors)
{
    struct run_queue *run_queue = open_run_queue();
    (void)run_queue;
    char other[] = "/tmp/ferry-other.XXXXXX";
    int fd = mkstemp(other), status;
    unlink(other);
    pid_t pid = fork();
    if (pid == 0) {
        signal(SIGBUS, SIG_DFL);
        struct run_queue_machine m = {.run_queue =
                                          open_run_queue()}; // its handler is installed first
        run_queue_machine_run(&m, 1);
        if (_i)
            raise(SIGBUS);
        volatile char *page = mmap(NULL, 4096, PROT_READ, MAP_SHARED, fd, 0);
        _exit(*page);
    }
    ck_assert_int_eq(waitpid(pid, &status, 0), pid);
    ck_assert(!WIFEXITED(status) || WEXITSTATUS(status) != 0);
    run_queue_close(run_queue);
    close(fd);
}
END_TEST

// ---- corrupt contents ----

enum damage { BYTES, WORDS, LOCKS, ZEROS, ONES, OFTEN, DAMAGES };
enum { SEEDS = 4 };

// Where bytes are changed: mostly in the part that the first machines use.
static off_t somewhere(uint64_t *random, size_t size)
{
    size_t used = next_random(random) % 3 ? 300000 : size;
    return (off_t)(next_random(random) % used);
}

static void damage(enum damage how, uint64_t *random, size_t size)
{
    static uint8_t block[65536];
    uint64_t word = next_random(random), small = next_random(random) % 64;
    uint32_t member = 1 + next_random(random) % 3;
    int fd = open_file();
    switch (how) {
    case BYTES:
    case ZEROS:
    case ONES:
        for (size_t i = 0; i < sizeof(block); i++)
            block[i] = how == BYTES ? (uint8_t)next_random(random) : how == ZEROS ? 0 : 0xff;
        for (off_t at = 4096; at + (off_t)sizeof(block) <= (off_t)size; at += sizeof(block))
            ck_assert_int_gt(pwrite(fd, block, sizeof(block), at), 0);
        break;
    case WORDS:
    case OFTEN:
        for (unsigned i = 0; i < 200; i++) {
            word = next_random(random) % 2 ? next_random(random) : small + i;
            ck_assert_int_gt(pwrite(fd, &word, 4, somewhere(random, size) & ~3), 0);
        }
        break;
    case LOCKS: // every lock seems to be held by a living member
        for (off_t at = 4096; at < (off_t)size; at += 4096)
            ck_assert_int_gt(pwrite(fd, &member, 4, at), 0);
        break;
    case DAMAGES:
        break;
    }
    close(fd);
}

// Runs in its own process: two machines that run, and a third that sleeps, on one run queue.
static int survive(enum damage how, uint64_t seed)
{
    uint64_t random = seed * 0x9e3779b97f4a7c15u + 1;
    setup();
    struct run_queue_machine a = {.run_queue = open_run_queue()},
                             b = {.run_queue = open_run_queue()};
    struct run_queue_machine c = {.run_queue = open_run_queue()};
    bool lives = run_queue_machine_run(&a, 1) && run_queue_machine_run(&b, 1) &&
                 run_queue_machine_run(&c, 1);
    size_t size = file_size();
    for (unsigned i = 0; i < (how == OFTEN ? 6 : 1) && lives; i++) {
        damage(how, &random, size);
        lives = run_queue_machine_run(&a, 2) && run_queue_machine_run(&b, 2);
    }
    run_queue_close(a.run_queue);
    lives = lives && run_queue_machine_run(&c, 2);
    run_queue_close(b.run_queue);
    run_queue_close(c.run_queue);
    unlink(path);
    return lives ? 0 : 1;
}

// All children at the same time, since each may need a second to find the corruption.
START_TEST(corruption)
{
    pid_t pids[SEEDS];
    for (unsigned i = 0; i < SEEDS; i++) {
        pids[i] = fork();
        if (pids[i] == 0)
            _exit(survive((enum damage)_i, i + 1));
    }
    for (unsigned i = 0; i < SEEDS; i++) {
        int status;
        ck_assert_int_eq(waitpid(pids[i], &status, 0), pids[i]);
        ck_assert_msg(status == 0, "seed %u: %#x", i + 1, status);
    }
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("sched_hostile");
    TCase *tc = tcase_create("hostile");
    tcase_set_timeout(tc, 300);
    tcase_add_checked_fixture(tc, setup, teardown);
    tcase_add_test(tc, no_regular_file);
    tcase_add_loop_test(tc, unused_files, 0, sizeof(leftovers) / sizeof(leftovers[0]));
    tcase_add_test(tc, a_lock_that_is_never_released);
    tcase_add_loop_test(tc, a_truncated_file, 0, sizeof(lengths) / sizeof(lengths[0]));
    tcase_add_test(tc, a_file_truncated_during_a_change);
    tcase_add_test(tc, a_file_truncated_under_a_waiter);
    tcase_add_loop_test(tc, other_bus_errors, 0, 2);
    tcase_add_loop_test(tc, corruption, 0, DAMAGES);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
