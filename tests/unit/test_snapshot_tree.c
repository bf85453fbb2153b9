// A tree of snapshots: each one keeps its contents while others are made, restored and merged. That
// also holds if the file system becomes full, or the power fails at any moment, with any part of
// the unsynced writes on the disk. tests/machine/migrate/snapshot_power.sh loses changes of
// directories, too.
#include <check.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/files/file_range.h"
#include "host/images/store_internal.h"
#include "host/machines/machine_options.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/snapshot_source.h"
#include "host/snapshots/snapshots.h"
#include "tests/unit/run_suite.h"

enum {
    SECTOR = 512,
    // The guest uses the sectors around the end of the first MiB. The last cluster is not whole.
    FIRST = (1 << 20) - 96 * SECTOR,
    USED = 195 * SECTOR,
    SIZE = FIRST + USED,
    NAMES = 7,
    UNSYNCED_LIMIT = 1 << 14,
};

static char root[40], disk_path[60], copy_path[60];
static struct machine_config config;
static struct error err;
static uint8_t disk[USED], contents[NAMES][USED];
static const char *const names[NAMES] = {"a", "b", "c", "d", "e", "f", "g"};

// ---- a disk that can fail ----

static struct {
    int fd;
    ino_t inode; // 0: it is synced
    off_t offset;
    ssize_t length;
    uint8_t before[SECTOR];
} unsynced[UNSYNCED_LIMIT];
static unsigned unsynced_count;
static enum { NO_FAILURE, POWER_FAILS, SPACE_ENDS } failure;
static long calls_left;

int __real_file_range_write(int fd, const void *bytes, size_t length, uint64_t offset);
int __real_file_range_zero(int fd, uint64_t length, uint64_t offset);
int __wrap_file_range_write(int fd, const void *bytes, size_t length, uint64_t offset);
int __wrap_file_range_zero(int fd, uint64_t length, uint64_t offset);
int __wrap_fsync(int fd);

static void lose_power(void)
{
    while (unsynced_count-- > 0) {
        const typeof(unsynced[0]) *sector = &unsynced[unsynced_count];
        if (sector->inode && random() % 2 &&
            pwrite(sector->fd, sector->before, (size_t)sector->length, sector->offset) < 0)
            _exit(2);
    }
    _exit(0);
}

// Returns whether there is space.
static bool note_write(int fd, uint64_t length, uint64_t offset)
{
    struct stat st;
    if (failure != POWER_FAILS)
        return failure == NO_FAILURE || calls_left-- > 0;
    if (calls_left-- == 0)
        lose_power();
    int kept = dup(fd);
    if (kept < 0 || fstat(fd, &st) != 0)
        _exit(2);
    for (uint64_t at = offset; at < offset + length; at += SECTOR) {
        if (unsynced_count == UNSYNCED_LIMIT)
            _exit(2);
        typeof(unsynced[0]) *sector = &unsynced[unsynced_count++];
        *sector = (typeof(*sector)){kept, st.st_ino, (off_t)at, .length = SECTOR};
        if (pread(fd, sector->before, SECTOR, (off_t)at) < 0)
            _exit(2);
    }
    return true;
}

int __wrap_file_range_write(int fd, const void *bytes, size_t length, uint64_t offset)
{
    return note_write(fd, length, offset) ? __real_file_range_write(fd, bytes, length, offset)
                                          : -ENOSPC;
}

int __wrap_file_range_zero(int fd, uint64_t length, uint64_t offset)
{
    return note_write(fd, length, offset) ? __real_file_range_zero(fd, length, offset) : -ENOSPC;
}

int __wrap_fsync(int fd)
{
    struct stat st;
    if (failure == POWER_FAILS && calls_left-- == 0)
        lose_power();
    if (fstat(fd, &st) != 0)
        return -1;
    for (unsigned i = 0; i < unsynced_count; i++)
        if (unsynced[i].inode == st.st_ino)
            unsynced[i].inode = 0;
    return 0;
}

// ---- what users do ----

static void begin(void)
{
    // In memory it is much faster, and no blocks are shared.
    snprintf(root, sizeof(root), "%s/ferry-tree.XXXXXX",
             access("/dev/shm", W_OK) == 0 ? "/dev/shm" : "/tmp");
    ck_assert_ptr_nonnull(mkdtemp(root));
    setenv("FERRY_DATA_DIR", root, 1); // each test has saved machines of its own
    snprintf(disk_path, sizeof(disk_path), "%s/disk", root);
    snprintf(copy_path, sizeof(copy_path), "%s/copy", root);
    int fd = open(disk_path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    ck_assert_int_eq(ftruncate(fd, SIZE), 0);
    close(fd);
    memset(disk, 0, sizeof(disk));
    ck_assert_int_eq(machine_config_init(&config), 0);
    strcpy(config.name, "web");
    ck_assert_int_eq(machine_config_set_text(&config.kernel, disk_path, &err), 0);
    ck_assert_int_eq(machine_config_add_disk(&config, disk_path, &err), 0);
    close(saved_migration_open(root, "web", true, &err));
    ck_assert_msg(saved_machine_write(root, &config, &err) == 0, "%s", err.message);
}

static void end(void)
{
    machine_config_free(&config);
    image_remove_tree(AT_FDCWD, root);
}

static void write_disk(void)
{
    size_t at = (size_t)random() % (USED / SECTOR) * SECTOR;
    size_t length = (size_t)(1 + random() % 40) * SECTOR;
    int fd = open(disk_path, O_RDWR | O_CLOEXEC), byte = random() % 3 ? (int)random() : 0;
    length = length < USED - at ? length : USED - at;
    memset(disk + at, byte, length);
    ck_assert_int_eq(byte ? file_range_write(fd, disk + at, length, FIRST + at)
                          : file_range_zero(fd, length, FIRST + at),
                     0);
    close(fd);
}

static int take(const char *name)
{
    struct snapshot_copy copy;
    int r = snapshot_copy_begin(&copy, SNAPSHOTS_OF(root, config.name), &config, name, &err);
    return snapshot_copy_end(&copy, r ? r : snapshot_copy_stopped(&copy, &err), &err);
}

static int merge(const char *name)
{
    (void)name;
    return snapshot_merge(SNAPSHOTS_OF(root, "web"), &err);
}

static void check_file(const char *path, const uint8_t *expected, const char *what)
{
    static uint8_t found[SIZE + 1];
    static const uint8_t zeroes[FIRST];
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (file_range_read(fd, found, sizeof(found), 0) != SIZE || memcmp(found, zeroes, FIRST) != 0 ||
        memcmp(found + FIRST, expected, USED) != 0)
        ck_abort_msg("'%s' has other contents", what);
    close(fd);
}

static void restore(unsigned i)
{
    struct snapshot_restore restore;
    int r = snapshot_restore_begin(&restore, SNAPSHOTS_OF(root, "web"), names[i], &err);
    ck_assert_msg(!r && snapshot_restore_commit(&restore, &err) == 0, "%s", err.message);
    snapshot_restore_end(&restore);
    memcpy(disk, contents[i], USED);
    check_file(disk_path, disk, "the disk");
}

static int extract(const char *name)
{
    auto_source struct snapshot_source source;
    int r = snapshot_source_open(&source, SNAPSHOTS_OF(root, "web"), name, &err);
    unlink(copy_path);
    return r ? r : snapshot_source_copy_file(&source, disk_path, copy_path, &err);
}

static void check_snapshot(const char *name, const uint8_t *expected)
{
    if (extract(name) != 0)
        ck_abort_msg("%s", err.message);
    check_file(copy_path, expected, name);
}

// The power fails at a random call, or just after the action.
static void fail_during(int (*action)(const char *name), const char *name)
{
    int status;
    calls_left = random() % (random() % 2 ? 8 : 30);
    if (random() % 4 == 0) {
        failure = SPACE_ENDS;
        int r = action(name);
        failure = NO_FAILURE;
        ck_assert_msg(r == 0 || r == -ENOSPC, "%s", err.message);
        return;
    }
    pid_t child = fork();
    if (child == 0) {
        failure = POWER_FAILS;
        if (action(name) != 0)
            _exit(1);
        lose_power();
    }
    ck_assert_int_eq(waitpid(child, &status, 0), child);
    ck_assert_int_eq(status, 0);
}

START_TEST(contents_survive_failures)
{
    srandom((unsigned)_i + 1);
    for (unsigned step = 0; step < 250; step++) {
        unsigned i = (unsigned)random() % NAMES;
        for (long writes = random() % 4; writes > 0; writes--)
            write_disk();
        if (!snapshot_is_saved(SNAPSHOTS_OF(root, "web"), names[i])) {
            memcpy(contents[i], disk, USED);
            fail_during(take, names[i]);
            continue;
        }
        if (random() % 2) {
            restore(i);
            continue;
        }
        check_snapshot(names[i], contents[i]);
        ck_assert_msg(snapshot_discard(SNAPSHOTS_OF(root, "web"), names[i], &err) == 0, "%s",
                      err.message);
        if (random() % 4)
            fail_during(merge, NULL);
        for (i = 0; i < NAMES; i++)
            if (snapshot_is_saved(SNAPSHOTS_OF(root, "web"), names[i]))
                check_snapshot(names[i], contents[i]);
    }
    ck_assert_msg(merge(NULL) == 0, "%s", err.message);
    ck_assert_uint_eq(snapshot_count_unmerged(SNAPSHOTS_OF(root, "web")), 0);
}
END_TEST

static char *path_of(const char *name, const char *file)
{
    static char path[PATH_MAX];
    ck_assert_int_eq(snapshot_file_path(SNAPSHOTS_OF(root, "web"), name, file, path, &err), 0);
    return path;
}

START_TEST(layers_have_a_limit)
{
    char name[16];
    for (unsigned i = 0; i <= SNAPSHOT_LAYERS_LIMIT; i++) {
        snprintf(name, sizeof(name), "s%u", i);
        write_disk();
        ck_assert_msg(take(name) == 0, "%s", err.message);
        if (i >= SNAPSHOT_LAYERS_LIMIT - 1)
            check_snapshot(name, disk);
    }
    ck_assert_int_eq(access(path_of(name, "0"), F_OK), 0);
}
END_TEST

START_TEST(what_is_missing_is_never_guessed)
{
    ck_assert_int_eq(take("a") | take("b"), 0);
    if (access(path_of("b", "0"), F_OK) == 0)
        return; // this file system shares blocks
    // Another snapshot gets the name of a parent that was deleted by hand.
    ck_assert_int_eq(image_remove_tree(AT_FDCWD, path_of("a", "")), 0);
    write_disk();
    ck_assert_int_eq(take("a"), 0);
    check_snapshot("a", disk);
    ck_assert_int_eq(extract("b"), -ESTALE);

    ck_assert_int_eq(take("c"), 0);
    ck_assert_int_eq(unlink(path_of("c", "0.map")), 0);
    ck_assert_int_eq(extract("c"), -ENOENT);

    // A record that can't be read may be that of a child.
    ck_assert_int_eq(take("d"), 0);
    ck_assert_int_eq(take("e"), 0);
    ck_assert_int_eq(truncate(path_of("e", "snapshot.json"), 10), 0);
    ck_assert_int_ne(snapshot_remove(SNAPSHOTS_OF(root, "web"), "d", &err), 0);
    ck_assert_int_eq(access(path_of("d", "0"), F_OK), 0);
    ck_assert_msg(snapshot_remove(SNAPSHOTS_OF(root, "web"), "e", &err) == 0, "%s", err.message);
    ck_assert_uint_eq(snapshot_count_unmerged(SNAPSHOTS_OF(root, "web")), 0);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("snapshot_tree");
    TCase *tc = tcase_create("snapshot_tree");
    tcase_add_checked_fixture(tc, begin, end);
    tcase_set_timeout(tc, 300);
    tcase_add_loop_test(tc, contents_survive_failures, 0, 3);
    tcase_add_test(tc, layers_have_a_limit);
    tcase_add_test(tc, what_is_missing_is_never_guessed);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
