// The lease's word, and the epoch file beside a disk.
#include <check.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "cluster/records/own_disks.h"
#include "devices/lease.h"
#include "host/disks/managed_disks.h"
#include "host/pools/incoming_volumes.h"
#include "host/pools/volumes.h"
#include "tests/unit/await.h"
#include "tests/unit/run_suite.h"
#include "vmm/disks/disk_epoch.h"

// ---- the lease ----

START_TEST(test_holds_until_its_deadline)
{
    struct lease lease = {1000};
    ck_assert(lease_holds_at(&lease, 0));
    ck_assert(lease_holds_at(&lease, 999));
    ck_assert(!lease_holds_at(&lease, 1000));
    // Latched: earlier times don't bring it back, nor does a renewal.
    ck_assert(!lease_holds_at(&lease, 1));
    ck_assert_int_eq(lease_renew(&lease, 5000, 1), -ETIMEDOUT);
    ck_assert(!lease_holds_at(&lease, 1));
    ck_assert_uint_eq(lease_deadline(&lease), LEASE_LOST);
}
END_TEST

START_TEST(test_deadlines_only_grow)
{
    struct lease lease = {1000};
    ck_assert_int_eq(lease_renew(&lease, 2000, 500), 0);
    ck_assert_int_eq(lease_renew(&lease, 1500, 500), 0); // overtaken by the one before
    ck_assert_uint_eq(lease_deadline(&lease), 2000);
    // A renewal that comes too late is none, however late its deadline.
    ck_assert_int_eq(lease_renew(&lease, 9000, 2000), -ETIMEDOUT);
    ck_assert_uint_eq(lease_deadline(&lease), LEASE_LOST);
}
END_TEST

START_TEST(test_reinstated)
{
    struct lease lease = {1000};
    ck_assert_int_eq(lease_reinstate(&lease, 5000, 10), -EALREADY);
    ck_assert(!lease_holds_at(&lease, 1000));
    ck_assert_int_eq(lease_reinstate(&lease, 1500, 1500), -ETIMEDOUT);
    ck_assert_int_eq(lease_reinstate(&lease, 5000, 1500), 0);
    ck_assert(lease_holds_at(&lease, 4999));
    ck_assert(!lease_holds_at(&lease, 5000));
}
END_TEST

START_TEST(test_unbounded)
{
    struct lease lease = {LEASE_UNBOUNDED};
    ck_assert(lease_holds(&lease));
    ck_assert_int_eq(lease_renew(&lease, 1000, 5), 0);
    ck_assert_uint_eq(lease_deadline(&lease), LEASE_UNBOUNDED);
}
END_TEST

// Threads compare while one renews, each renewal shortly before the end; at last it stops renewing.
// No thread may find that it holds after another found it lost.
static struct lease shared;
static _Atomic uint64_t shared_now;
static atomic_bool seen_lost, held_after_loss, comparing;
static atomic_ulong found_held, compared_after_loss;

static void *compare(void *opaque)
{
    (void)opaque;
    while (atomic_load(&comparing)) {
        bool lost_before = atomic_load(&seen_lost);
        if (!lease_holds_at(&shared, atomic_load(&shared_now)))
            atomic_store(&seen_lost, true);
        else if (lost_before)
            atomic_store(&held_after_loss, true);
        else
            atomic_fetch_add(&found_held, 1);
        if (lost_before)
            atomic_fetch_add(&compared_after_loss, 1);
    }
    return NULL;
}

START_TEST(test_lost_for_all_or_for_none)
{
    for (int round = 0; round < 50; round++) {
        pthread_t threads[3];
        atomic_store(&shared.deadline_ns, 100);
        atomic_store(&shared_now, 1);
        atomic_store(&seen_lost, false);
        atomic_store(&found_held, 0);
        atomic_store(&comparing, true);
        for (int i = 0; i < 3; i++)
            pthread_create(&threads[i], NULL, compare, NULL);
        AWAIT(atomic_load(&found_held) > 0); // or the renewals could end before a thread begins
        for (uint64_t now = 1; now < 20000 && !atomic_load(&seen_lost); now++) {
            atomic_store(&shared_now, now);
            // Deadlines that are passed now and then.
            lease_renew(&shared, now + (now % 97 ? 100 : 0), now);
        }
        atomic_store(&shared_now, 1000000);
        AWAIT_WHILE (!atomic_load(&seen_lost))
            continue;
        for (int i = 0; i < 100; i++)
            lease_renew(&shared, 2000000 + (uint64_t)i, 1000000);
        // Each thread may have been in the middle of a comparison. One more began after the
        // renewals.
        unsigned long before = atomic_load(&compared_after_loss);
        AWAIT(atomic_load(&compared_after_loss) > before + 3);
        atomic_store(&comparing, false);
        for (int i = 0; i < 3; i++)
            AWAIT_CALL(pthread_join(threads[i], NULL));
        ck_assert(!atomic_load(&held_after_loss));
        ck_assert_uint_eq(lease_deadline(&shared), LEASE_LOST);
    }
}
END_TEST

// ---- the epoch file ----

static char directory[] = "/tmp/ferry-epoch-XXXXXX", image[64], file[80];
static int image_fd;
static struct error err;
static struct uuid mine, other;

static void set_up(void)
{
    strcpy(directory + sizeof(directory) - 7, "XXXXXX");
    ck_assert_ptr_nonnull(mkdtemp(directory));
    snprintf(image, sizeof(image), "%s/disk", directory);
    snprintf(file, sizeof(file), "%s.epoch", image);
    image_fd = open(image, O_RDWR | O_CREAT, 0600);
    ck_assert_int_ge(image_fd, 0);
    memset(mine.bytes, 1, sizeof(mine.bytes));
    memset(other.bytes, 2, sizeof(other.bytes));
    err = (struct error){0};
}

static void tear_down(void)
{
    close(image_fd);
    unlink(file);
    unlink(image);
    rmdir(directory);
}

static int claim(const struct uuid *uuid, uint64_t epoch, uint64_t most, bool create)
{
    int fd = disk_epoch_open(image_fd, image, create, &err);
    if (fd < 0)
        return fd;
    int rc = disk_epoch_claim(fd, image, uuid, epoch, most, create, &err);
    close(fd);
    return rc;
}

START_TEST(test_epochs_only_grow)
{
    ck_assert_int_eq(claim(&mine, 5, 5, false), -ENOENT); // an image without the file has no owner
    ck_assert(!disk_epoch_exists(image));
    ck_assert_int_eq(claim(&mine, 5, 5, true), 0);
    ck_assert(disk_epoch_exists(image));
    ck_assert_int_eq(claim(&mine, 5, 5, false), 0);
    ck_assert_int_eq(claim(&mine, 4, 4, true), -ESTALE);
    ck_assert_int_eq(claim(&mine, 9, 9, false), 0);
    ck_assert_int_eq(claim(&mine, 8, 8, false), -ESTALE);
    ck_assert_int_eq(claim(&mine, UINT64_C(1) << 33, UINT64_C(1) << 33, false), 0);
    ck_assert_int_eq(claim(&mine, 10, 10, false), -ESTALE);
}
END_TEST

START_TEST(test_another_machines_disk)
{
    ck_assert_int_eq(claim(&mine, 5, 5, true), 0);
    ck_assert_int_eq(claim(&other, 50, 50, true), -EPERM);
    ck_assert_ptr_nonnull(strstr(err.message, "01010101-0101"));
    ck_assert_int_eq(claim(&mine, 5, 5, false), 0);
}
END_TEST

// A machine that is given back its lease must not find that another machine used the disk in
// between.
START_TEST(test_nobody_in_between)
{
    ck_assert_int_eq(claim(&mine, 5, 5, true), 0);
    ck_assert_int_eq(claim(&mine, 6, 6, false), 0);
    ck_assert_int_eq(claim(&mine, 7, 5, false), -ESTALE);
    ck_assert_int_eq(claim(&mine, 7, 6, false), 0);
}
END_TEST

static void spoil(off_t at)
{
    int fd = open(file, O_RDWR);
    uint8_t byte;
    ck_assert_int_eq(pread(fd, &byte, 1, at), 1);
    byte ^= 0x40;
    ck_assert_int_eq(pwrite(fd, &byte, 1, at), 1);
    close(fd);
}

// A disk that was copied to another host.
START_TEST(test_copies_of_a_disk)
{
    ck_assert_int_eq(claim(&mine, 5, 5, true), 0);
    int fd = disk_epoch_open(image_fd, image, false, &err);
    ck_assert_int_eq(disk_epoch_mark_copy(fd, image_fd, &mine, DISK_COPY_OLD, 5), 0);
    ck_assert_int_eq(volumes_give_up(image, &mine, &err), 0); // the machine was deleted
    ck_assert(disk_epoch_exists(image));
    ck_assert_int_eq(claim(&mine, 9, 9, false), -ESTALE);
    ck_assert_int_eq(disk_epoch_mark_copy(fd, image_fd, &mine, DISK_COPY_INCOMPLETE, 8), 0);
    ck_assert_int_eq(claim(&mine, 9, 9, false), -ESTALE);
    ck_assert_int_eq(disk_epoch_mark_copy(fd, image_fd, &mine, DISK_COPY_UNDECIDED, 8), 0);
    ck_assert_int_eq(disk_epoch_find_copy(image, &mine), DISK_COPY_UNDECIDED);
    close(fd);
    ck_assert_int_eq(claim(&mine, 8, 8, false), 0);
    ck_assert_int_eq(disk_epoch_find_copy(image, &mine), DISK_COPY_NONE);
    ck_assert_int_eq(volumes_give_up(image, &mine, &err), 0);
    ck_assert(!disk_epoch_exists(image));
}
END_TEST

// Makes the image a copy that a migration has marked under epoch 5. Returns a record that knows it.
static struct disk_expectation make_copy(enum disk_copy copy)
{
    const struct disk_label label = {.uuid = {{7}}, .branch = 3, .made_by_ferry = true};
    ck_assert_int_eq(disk_epoch_write_label(image, &label, &err), 0);
    ck_assert(!disk_epoch_exists(image)); // a label alone makes it no machine's
    ck_assert_int_eq(claim(&mine, 5, 5, true), 0);
    auto_close int fd = disk_epoch_open(image_fd, image, false, &err);
    if (copy)
        ck_assert_int_eq(disk_epoch_mark_copy(fd, image_fd, &mine, copy, 5), 0);
    return (struct disk_expectation){
        .machine = mine,
        .is_in_use = true,
        .record = {.epoch = 9, .list = {1, {{.branch = 3, .uuid = label.uuid}}}}};
}

enum doubt {
    NO_DOUBT,
    UNMARKED,
    OTHER_MACHINE,
    OTHER_DISK,
    OTHER_BRANCH,
    OLD_RECORD,
    RESTORED,
    FORGOTTEN,
    NOT_IN_USE,
    EDITED,
    DAMAGED_SLOT,
    DAMAGED_MARK,
    DAMAGED_LABEL,
    RECEIVING,
    DOUBTS
};

START_TEST(test_a_copy_is_only_deleted_without_a_doubt)
{
    struct disk_expectation expected =
        make_copy(_i == UNMARKED ? DISK_COPY_NONE : DISK_COPY_UNDECIDED);
    struct recorded_disk *known = &expected.record.list.disks[0];
    auto_close int fd = disk_epoch_open(image_fd, image, false, &err);
    expected.machine = _i == OTHER_MACHINE ? other : mine;
    known->uuid.bytes[1] = _i == OTHER_DISK;
    known->branch += _i == OTHER_BRANCH;
    expected.record.epoch = _i == OLD_RECORD ? 3 : UINT64_C(1) << 32 | 2;
    expected.record.forgotten_from = _i == FORGOTTEN ? 5 : 6;
    expected.is_restored = _i == RESTORED;
    expected.is_in_use = _i != NOT_IN_USE;
    if (_i == EDITED)
        ck_assert_int_eq(futimens(image_fd, (struct timespec[]){{1, 0}, {1, 0}}), 0);
    if (_i == DAMAGED_SLOT || _i == DAMAGED_MARK || _i == DAMAGED_LABEL)
        spoil(_i == DAMAGED_SLOT ? 4096 + 25 : _i == DAMAGED_MARK ? 4096 + 69 : 8192 + 33);
    if (_i == RECEIVING)
        ck_assert_int_eq(managed_disk_hold(fd, image, &err), 0);

    const struct machine_config config = {
        .disks = {{.path = image, .identity = {known->uuid, {known->branch}, 1, false}}}};
    struct incoming_disks incoming;
    json_auto_t *copies = json_pack("[{s:s, s:i}]", "path", image, "number", 0);
    ck_assert_int_eq(incoming_volumes_choose(&incoming, &config, 0, &expected, &err) == 0,
                     _i == NO_DOUBT);
    volumes_remove_stale_copies(copies, &expected, &err);
    ck_assert_int_eq(access(image, F_OK) == 0, _i != NO_DOUBT);
    ck_assert_int_eq(disk_epoch_exists(image), _i != NO_DOUBT);
}
END_TEST

// The backups are from epoch 5 of the generations 0, 2, 4 and so on. The odd generations were lost.
START_TEST(test_each_restore_forgets_only_what_followed_its_backup)
{
    enum { LAST = 2 * (DISK_RECORD_RESTORES_LIMIT + 2) };
    struct disk_expectation expected = make_copy(DISK_COPY_OLD);
    struct disk_evidence found;
    disk_epoch_examine(image, &found);
    for (uint64_t generation = 0; generation < LAST; generation += 2) {
        expected.record.epoch = generation << 32 | 5;
        const struct disk_record once = own_disks_restore_record(&expected.record);
        const struct disk_record twice = own_disks_restore_record(&once);
        json_auto_t *stored = disk_record_to_json(&twice);
        disk_record_from_json(&expected.record, stored);
    }
    expected.record.epoch = (uint64_t)LAST << 32 | 5;
    for (uint64_t generation = 0; generation < LAST; generation++) {
        const bool is_known = generation % 2 == 0 && generation != 2; // the list is limited
        found.epoch = generation << 32 | 4;
        ck_assert_int_eq(disk_evidence_judge_copy(&found, &expected, 0).state,
                         is_known ? DISK_STATE_OLD : DISK_STATE_UNKNOWN);
        found.epoch++;
        ck_assert_int_eq(disk_evidence_judge_copy(&found, &expected, 0).state, DISK_STATE_UNKNOWN);
    }
}
END_TEST

START_TEST(test_a_deleted_machine_leaves_copies_with_other_data)
{
    struct disk_expectation expected = make_copy(_i ? DISK_COPY_OLD : DISK_COPY_NONE);
    struct disk_evidence found;
    disk_epoch_examine(image, &found);
    // A repaired host has an unmarked copy of an earlier epoch.
    ck_assert_int_eq(disk_evidence_judge_deleted(&found, &expected),
                     _i ? DISK_STATE_OLD : DISK_STATE_DIVERGED);
    expected.record.list.disks[0].branch++; // the machine has started from a backup
    ck_assert_int_eq(disk_evidence_judge_deleted(&found, &expected), DISK_STATE_DIVERGED);
}
END_TEST

START_TEST(test_an_old_copy_stays_for_the_return)
{
    const struct disk_expectation expected = make_copy(DISK_COPY_OLD);
    json_auto_t *copies = json_pack("[{s:s, s:i}]", "path", image, "number", 0);
    ck_assert_int_eq(volumes_remove_stale_copies(copies, &expected, &err), 0);
    ck_assert_int_eq(access(image, F_OK), 0);
}
END_TEST

START_TEST(test_an_undecided_copy_needs_the_record_or_an_operator)
{
    struct disk_expectation expected = make_copy(DISK_COPY_UNDECIDED);
    const struct disk_config disk = {.path = image, .is_local = true};
    ck_assert_int_eq(managed_disk_check(&disk, &expected, false, &err), -ESTALE); // older
    expected.record.epoch = 5;
    ck_assert_int_eq(managed_disk_check(&disk, &expected, false, &err), 0);
    expected.is_restored = true;
    ck_assert_int_eq(managed_disk_check(&disk, &expected, false, &err), -ESTALE);
    strcpy(expected.holder, "other");
    ck_assert_int_eq(managed_disk_check(&disk, &expected, false, &err), 0);
    expected.is_restored = false;
    ck_assert_int_eq(managed_disk_check(&disk, &expected, false, &err), -ESTALE);
    expected.record.is_forced = true;
    ck_assert_int_eq(managed_disk_check(&disk, &expected, false, &err), 0);
}
END_TEST

START_TEST(test_half_written)
{
    ck_assert_int_eq(claim(&mine, 5, 5, true), 0);  // slot 0
    ck_assert_int_eq(claim(&mine, 6, 6, false), 0); // slot 1
    spoil(4096 + 25);
    ck_assert_int_eq(claim(&mine, 5, 5, false), 0); // 6 was never stored in whole
    ck_assert_int_eq(claim(&mine, 7, 7, false), 0);
    ck_assert_int_eq(claim(&mine, 6, 6, false), -ESTALE);
    spoil(3);
    spoil(4096 + 3);
    ck_assert_int_eq(claim(&mine, 8, 8, true),
                     -EPERM); // damaged: no machine's, also not a new one's
}
END_TEST

START_TEST(test_an_empty_file)
{
    close(open(file, O_RDWR | O_CREAT, 0600)); // power was lost after it was made
    ck_assert_int_eq(claim(&mine, 5, 5, false), -EPERM);
    ck_assert_int_eq(claim(&mine, 5, 5, true), 0);
}
END_TEST

START_TEST(test_no_file_no_epoch)
{
    int fd = open("/dev/null", O_RDWR);
    ck_assert_int_eq(disk_epoch_open(fd, "/dev/null", true, &err), -ENOTSUP);
    close(fd);
    // Nor one somewhere else.
    ck_assert_int_eq(symlink("/tmp/elsewhere", file), 0);
    ck_assert_int_lt(claim(&mine, 5, 5, true), 0);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("lease");
    TCase *lease = tcase_create("lease");
    tcase_add_test(lease, test_holds_until_its_deadline);
    tcase_add_test(lease, test_deadlines_only_grow);
    tcase_add_test(lease, test_reinstated);
    tcase_add_test(lease, test_unbounded);
    tcase_add_test(lease, test_lost_for_all_or_for_none);
    suite_add_tcase(suite, lease);
    TCase *epoch = tcase_create("epoch file");
    tcase_add_checked_fixture(epoch, set_up, tear_down);
    tcase_add_test(epoch, test_epochs_only_grow);
    tcase_add_test(epoch, test_another_machines_disk);
    tcase_add_test(epoch, test_nobody_in_between);
    tcase_add_test(epoch, test_copies_of_a_disk);
    tcase_add_loop_test(epoch, test_a_copy_is_only_deleted_without_a_doubt, 0, DOUBTS);
    tcase_add_test(epoch, test_each_restore_forgets_only_what_followed_its_backup);
    tcase_add_test(epoch, test_an_old_copy_stays_for_the_return);
    tcase_add_loop_test(epoch, test_a_deleted_machine_leaves_copies_with_other_data, 0, 2);
    tcase_add_test(epoch, test_an_undecided_copy_needs_the_record_or_an_operator);
    tcase_add_test(epoch, test_half_written);
    tcase_add_test(epoch, test_an_empty_file);
    tcase_add_test(epoch, test_no_file_no_epoch);
    suite_add_tcase(suite, epoch);
    return run_suite(suite);
}
