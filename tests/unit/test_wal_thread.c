// The log's threads on a disk that is full for a while.
#include <check.h>
#include <errno.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "cluster/store/wal/wal_thread.h"
#include "tests/unit/await.h"
#include "tests/unit/run_suite.h"

static struct files files;
static int (*real_write)(void *context, int file, uint64_t offset, const void *bytes,
                         size_t length);
static atomic_bool is_full;
static atomic_int threads_refused; // that have met the full disk
static int happened;               // an eventfd

// To this program the time of day is an hour ahead of the kernel's. So a wait until a time of day
// lasts as long as one during which the clock is set back by an hour.
int clock_gettime(clockid_t id, struct timespec *now)
{
    int r = (int)syscall(SYS_clock_gettime, id, now);
    if (r == 0 && id == CLOCK_REALTIME)
        now->tv_sec += 3600;
    return r;
}

static int write_if_there_is_space(void *context, int file, uint64_t offset, const void *bytes,
                                   size_t length)
{
    static _Thread_local bool refused;
    if (!is_full)
        return real_write(context, file, offset, bytes, length);
    threads_refused += !refused;
    refused = true;
    return -ENOSPC;
}

static void notify(void *context)
{
    eventfd_write(happened, 1);
}

START_TEST(test_writing_continues_after_the_clock_was_set_back)
{
    char path[] = "/tmp/ferry-wal.XXXXXX", command[64];
    const struct wal_identity identity = {.cluster = {1}, .member = 7};
    const struct raft_snapshot first = {
        .configuration = {.count = 1, .members = {{.id = 7, .roles = RAFT_VOTER}}}};
    struct raft_entry entry = {.index = 1, .term = 1, .length = 1, .data = (const uint8_t *)"x"};
    struct raft_write write = {.number = 1, .entries = &entry, .entry_count = 1};
    struct wal_options options;
    struct wal *wal;
    struct wal_thread *thread;
    struct wal_batch *batch;
    struct wal_event event;
    eventfd_t count;

    ck_assert_ptr_nonnull(mkdtemp(path));
    ck_assert_int_eq(files_posix_open(&files, path), 0);
    real_write = files.write;
    files.write = write_if_there_is_space;
    files.write_begin = NULL; // all writes come from the log's two threads
    files.write_descriptor = NULL;
    happened = eventfd(0, EFD_CLOEXEC);
    wal_options_default(&options, &files);
    ck_assert_int_eq(wal_create(&options, &identity, &first, "first", 5, NULL), 0);
    ck_assert_int_eq(wal_open(&wal, &options, NULL), 0);
    is_full = true;
    ck_assert_int_eq(wal_thread_start(&thread, wal, notify, NULL), 0);
    ck_assert_int_eq(wal_batch_prepare(wal, &write, &batch), 0);
    ck_assert_int_eq(wal_thread_submit(thread, batch), 0);
    AWAIT(threads_refused >= 2);
    is_full = false;
    // A wait by the time of day ends in an hour: the limit comes first.
    AWAIT_WHILE (!wal_thread_next_event(thread, &event))
        eventfd_read(happened, &count);
    ck_assert_int_eq(event.kind, WAL_EVENT_BATCH);
    ck_assert_int_eq(event.error, 0);
    ck_assert_int_eq(wal_batch_finish(event.batch), 0);
    wal_thread_stop(thread);
    wal_close(wal);
    files_posix_close(&files);
    close(happened);
    snprintf(command, sizeof(command), "rm -rf '%s'", path);
    ck_assert_int_eq(system(command), 0);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("wal_thread");
    TCase *tests = tcase_create("wal_thread");
    tcase_add_test(tests, test_writing_continues_after_the_clock_was_set_back);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
