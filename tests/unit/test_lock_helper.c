// Disk lock helpers, with the kind whose storage is a directory.
#include <check.h>
#include <dirent.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "devices/block/block_image.h"
#include "host/disks/lock_helper.h"
#include "tests/unit/await.h"
#include "tests/unit/run_suite.h"

static const struct uuid mine = {{1}}, other = {{2}};
static char directory[] = "/tmp/ferry-guard.XXXXXX", image[64], storage[64];
static struct disk_config disk = {.path = image};
static struct error err;

static void set_up(void)
{
    ck_assert_ptr_nonnull(mkdtemp(directory));
    snprintf(image, sizeof(image), "%s/disk", directory);
    snprintf(storage, sizeof(storage), "%s/disk.epoch", directory);
    close(open(image, O_RDWR | O_CREAT, 0600));
    setenv("FERRY_DEBUG_LOCK_HELPER", directory, 1);
    err = (struct error){0};
}

static void tear_down(void)
{
    unlink(image);
    unlink(storage);
    rmdir(directory);
}

static int lock_helper_start(void)
{
    int fd = lock_helper_open(&disk, -1, false, false, &err);
    ck_assert_msg(fd >= 0, "%s", err.message);
    return fd;
}

static int claim(int fd, const struct uuid *uuid, uint64_t epoch, bool create)
{
    return disk_epoch_claim(fd, image, uuid, epoch, epoch, create, &err);
}

// Repeats the claim while another one has the disk, as a machine does.
static int await_claim(int fd, uint64_t epoch)
{
    int r;
    AWAIT((r = claim(fd, &mine, epoch, false)) != -EAGAIN);
    return r;
}

START_TEST(test_claims_as_an_epoch_file)
{
    int fd = lock_helper_start();
    ck_assert_int_eq(claim(fd, &mine, 5, false), -EPERM); // belongs to no machine yet
    ck_assert_int_eq(claim(fd, &mine, 5, true), 0);
    ck_assert_int_eq(claim(fd, &mine, 5, false), 0); // has it already
    ck_assert_int_eq(claim(fd, &mine, 4, false), -ESTALE);
    ck_assert_ptr_nonnull(strstr(err.message, "newer instance"));
    ck_assert_int_eq(claim(fd, &other, 9, true), -EPERM);
    ck_assert_int_eq(claim(fd, &mine, 9, false), 0);
    close(fd);
}
END_TEST

START_TEST(test_one_owner)
{
    int first = lock_helper_start(), second = lock_helper_start();
    ck_assert_int_eq(claim(first, &mine, 5, true), 0);
    ck_assert_int_eq(claim(second, &mine, 6, false), -EAGAIN);
    disk_epoch_release(first, image);
    ck_assert_int_eq(await_claim(second, 6), 0);
    ck_assert_int_eq(claim(first, &mine, 5, false), -EAGAIN);
    close(second);
    ck_assert_int_eq(await_claim(first, 5), -ESTALE);
    close(first);
}
END_TEST

// After a machine was killed, the kernel can still have writes of it in flight. Its lock on the
// image lasts as long.
START_TEST(test_waits_for_the_last_write)
{
    int machine = open(image, O_RDWR | O_CLOEXEC);
    ck_assert_int_eq(block_image_lock(machine, image, false, &err), 0);
    int first = lock_helper_start(), second = lock_helper_start();
    ck_assert_int_eq(claim(first, &mine, 5, true), 0);
    close(first);
    for (int i = 0; i < 20; i++) {
        nanosleep(&(struct timespec){.tv_nsec = 10000000}, NULL);
        ck_assert_int_eq(claim(second, &mine, 6, false), -EAGAIN);
    }
    close(machine);
    ck_assert_int_eq(await_claim(second, 6), 0);
    close(second);
}
END_TEST

// The process that has opened `path` as the descriptor of a lock helper.
static pid_t find_helper(const char *path)
{
    char name[64], target[256];
    DIR *processes = opendir("/proc");
    pid_t found = 0;
    for (const struct dirent *entry; !found && (entry = readdir(processes));) {
        snprintf(name, sizeof(name), "/proc/%.16s/fd/4", entry->d_name);
        ssize_t n = readlink(name, target, sizeof(target) - 1);
        target[n > 0 ? n : 0] = 0;
        if (strcmp(target, path) == 0 && atoi(entry->d_name) != getpid())
            found = (pid_t)atoi(entry->d_name);
    }
    closedir(processes);
    return found;
}

START_TEST(test_a_helper_that_hangs)
{
    int fd = lock_helper_start();
    ck_assert_int_eq(claim(fd, &mine, 5, true), 0);
    pid_t helper = find_helper(storage);
    ck_assert_int_gt(helper, 0);
    kill(helper, SIGSTOP);
    ck_assert_int_eq(claim(fd, &mine, 6, false), -EAGAIN);
    ck_assert_ptr_nonnull(strstr(err.message, "hasn't responded"));
    disk_epoch_release(fd, image);
    ck_assert_int_eq(claim(fd, &mine, 7, false), -EAGAIN);
    kill(helper, SIGCONT);
    ck_assert_int_eq(await_claim(fd, 8), 0);
    ck_assert_int_eq(claim(fd, &mine, 7, false), -ESTALE);
    close(fd);
}
END_TEST

// The storage was slow, and the machine has tried again for its next epoch.
START_TEST(test_a_claim_that_comes_late)
{
    int fd = lock_helper_start();
    ck_assert_int_eq(claim(fd, &mine, 5, true), 0);
    pid_t helper = find_helper(storage);
    kill(helper, SIGSTOP);
    ck_assert_int_eq(claim(fd, &mine, 6, false), -EAGAIN);
    kill(helper, SIGCONT);
    ck_assert_int_eq(poll(&(struct pollfd){.fd = fd, .events = POLLIN}, 1, AWAIT_LIMIT_MS), 1);
    disk_epoch_release(fd, image);
    // No other epoch than 5 may have used the disk.
    ck_assert_int_eq(disk_epoch_claim(fd, image, &mine, 7, 5, false, &err), 0);
    disk_epoch_release(fd, image);
    // But another owner has now.
    int next = lock_helper_start();
    ck_assert_int_eq(await_claim(next, 8), 0);
    close(next);
    int r;
    AWAIT((r = disk_epoch_claim(fd, image, &mine, 9, 7, false, &err)) != -EAGAIN);
    ck_assert_int_eq(r, -ESTALE);
    close(fd);
}
END_TEST

START_TEST(test_a_helper_that_has_died)
{
    int fd = lock_helper_start();
    ck_assert_int_eq(claim(fd, &mine, 5, true), 0);
    kill(find_helper(storage), SIGKILL);
    int r;
    AWAIT((r = claim(fd, &mine, 5, false)) != 0);
    ck_assert_int_eq(r, -EPIPE);
    disk_epoch_release(fd, image);
    close(fd);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("lock helper");
    TCase *tcase = tcase_create("lock helper");
    tcase_add_checked_fixture(tcase, set_up, tear_down);
    tcase_add_test(tcase, test_claims_as_an_epoch_file);
    tcase_add_test(tcase, test_one_owner);
    tcase_add_test(tcase, test_waits_for_the_last_write);
    tcase_add_test(tcase, test_a_helper_that_hangs);
    tcase_add_test(tcase, test_a_claim_that_comes_late);
    tcase_add_test(tcase, test_a_helper_that_has_died);
    suite_add_tcase(suite, tcase);
    return run_suite(suite);
}
