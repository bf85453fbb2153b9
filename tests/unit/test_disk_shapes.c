// Whole disks of generated shapes keep their contents through snapshots, merges, restores, copies
// and exports: odd sizes, terabytes of holes, overlays, and data that becomes a hole and back.
// Damage to any file of a snapshot never gives other contents. TMPDIR chooses the file system.
#include <check.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/files/directory_names.h"
#include "base/files/file_range.h"
#include "devices/block/block_changes.h"
#include "devices/block/block_create.h"
#include "host/images/store_internal.h"
#include "host/machines/machine_options.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/disk_export.h"
#include "host/snapshots/snapshot_clone.h"
#include "tests/unit/run_suite.h"

#define MIB        (UINT64_C(1) << 20)
#define HOME       SNAPSHOTS_OF(root, "web")
#define must(call) ck_assert_msg((call) >= 0, "%s: %s", #call, err.message)

// All data is in three windows: at the beginning, around the end of a piece, and at the end.
enum { WINDOWS = 3, WINDOW = 96 << 10, SNAPSHOTS = 4 };

static const struct shape {
    uint64_t size, base_size;
} shapes[] =
    {
        {3 * MIB, 0},       {3 * MIB + 512, MIB + 5000}, {2 * MIB + 4097, 0},
        {4 * MIB, 4 * MIB}, {3 * MIB * MIB + 1536, 0},   {2 * MIB * MIB, 70000},
},
  *shape;
static struct contents {
    uint8_t windows[WINDOWS][WINDOW];
} disk, saved[SNAPSHOTS];
static const char *const names[SNAPSHOTS] = {"a", "b", "c", "d"};
static char root[200];
static struct machine_config config;
static struct error err;

static uint64_t window_at(unsigned i)
{
    return i == 0   ? 0
           : i == 1 ? shape->size / 2 / MIB * MIB - WINDOW / 2
                    : ((shape->size - 1) | 0x7fff) + 1 - WINDOW;
}

static size_t clip(uint64_t offset, size_t length, uint64_t size)
{
    return offset >= size ? 0 : size - offset < length ? size - offset : length;
}

static void fill(uint8_t *bytes, size_t length)
{
    for (size_t i = 0; i < length; i++)
        bytes[i] = (uint8_t)random();
}

static void make_machine(unsigned number)
{
    char text[500];
    shape = &shapes[number];
    srandom(number + 1);
    memset(&disk, 0, sizeof(disk));
    auto_close int base = open("base", O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    must(ftruncate(base, (off_t)shape->base_size));
    for (unsigned i = 0; i < WINDOWS; i++) {
        size_t length = clip(window_at(i), WINDOW, shape->base_size);
        fill(disk.windows[i], length);
        must(file_range_write(base, disk.windows[i], length, window_at(i)));
    }
    must(block_create("disk", shape->base_size ? "base" : NULL, shape->size, true, &err));
    snprintf(text, sizeof(text), shape->base_size ? "%s/disk,base=%s/base" : "%s/disk", root, root);
    must(machine_config_init(&config));
    strcpy(config.name, "web");
    must(machine_config_set_text(&config.kernel, "/kernel", &err));
    must(machine_config_add_disk(&config, text, &err));
    close(saved_migration_open(root, "web", true, &err));
    must(saved_machine_write(root, &config, &err));
}

// Writes data, zeroes or a hole. An overlay gets whole blocks, as from a machine.
static void change_disk(void)
{
    struct block_map map = {0};
    auto_close int fd = open("disk", O_RDWR | O_CLOEXEC),
                   map_fd = open("disk.map", O_RDWR | O_CLOEXEC);
    if (map_fd >= 0)
        must(block_map_load(&map, map_fd, "map", shape->size, &err));
    size_t unit = map_fd >= 0 ? map.header.block_size : 512;
    for (unsigned n = 0; n < 6; n++) {
        size_t at = (size_t)random() % WINDOW / unit * unit, kind = (size_t)random() % 5;
        uint64_t offset = window_at(n % WINDOWS) + at;
        size_t length = clip(offset, clip(at, ((size_t)random() % 50000 / unit + 1) * unit, WINDOW),
                             shape->size);
        uint8_t *bytes = memset(disk.windows[n % WINDOWS] + at, 0, length);
        if (kind > 1)
            fill(bytes, length);
        must(kind ? file_range_write(fd, bytes, length, offset)
                  : file_range_zero(fd, length, offset));
        if (map.header.kind == BLOCK_MAP_OVERLAY)
            block_map_mark(&map, offset, length);
    }
    must(block_map_save(&map, map_fd));
    block_map_free(&map);
}

// Compares the file "out" with the model, and removes it.
static void check_output(const struct contents *expected)
{
    static uint8_t found[WINDOW];
    auto_close int fd = open("out", O_RDONLY | O_CLOEXEC);
    ck_assert_uint_eq(lseek(fd, 0, SEEK_END), shape->size);
    for (unsigned i = 0; i < WINDOWS; i++) {
        size_t length = clip(window_at(i), WINDOW, shape->size);
        must(file_range_read_all(fd, found, length, window_at(i)));
        ck_assert_msg(memcmp(found, expected->windows[i], length) == 0, "window %u differs", i);
        uint64_t gap = i ? window_at(i - 1) + WINDOW : 0;
        ck_assert(file_range_is_hole(fd, window_at(i) - gap, gap));
    }
    unlink("out");
}

static void check_export(const char *machine, const char *snapshot, const struct contents *expected)
{
    must(disk_export(SNAPSHOTS_OF(root, machine), snapshot, "disk0", "out", &err));
    check_output(expected);
}

static void take(unsigned i)
{
    struct snapshot_copy copy;
    change_disk();
    int r = snapshot_copy_begin(&copy, HOME, &config, names[i], &err);
    must(snapshot_copy_end(&copy, r ? r : snapshot_copy_stopped(&copy, &err), &err));
    saved[i] = disk;
}

static int restore(unsigned i)
{
    struct snapshot_restore restore;
    int r = snapshot_restore_begin(&restore, HOME, names[i], &err);
    if (!r && !(r = snapshot_restore_commit(&restore, &err)))
        disk = saved[i];
    snapshot_restore_end(&restore);
    check_export("web", NULL, &disk);
    return r;
}

START_TEST(every_path_keeps_the_contents)
{
    make_machine((unsigned)_i);
    for (unsigned i = 0; i < 3; i++)
        take(i);
    must(restore(0));
    take(3);
    must(snapshot_clone(root, "web", "c", "twin", &err));
    check_export("twin", NULL, &saved[2]);
    // A layer goes into a layer, and then the whole copy goes into two children.
    for (int gone = 2; gone >= 0; gone--) {
        if (gone < 2)
            must(snapshot_remove(HOME, names[gone], &err));
        for (int i = 0; i < SNAPSHOTS; i++)
            if (i < gone || i >= 2)
                check_export("web", names[i], &saved[i]);
    }
    ck_assert_int_eq(snapshot_verify(HOME, "d", &err), 1);
    must(restore(2));
}
END_TEST

// Returns whether the damage was noticed. Damage to hidden blocks has no effect.
static bool damage_and_repair(const char *path, unsigned how)
{
    must(rename(path, "intact"));
    must(snapshot_copy_file("intact", path, &err));
    auto_close int fd = open(path, O_RDWR | O_CLOEXEC);
    uint64_t size = (uint64_t)lseek(fd, 0, SEEK_END);
    uint64_t data = file_range_skip_hole(fd, size > 4096 ? 4096 : 0, size);
    must(how == 0   ? unlink(path)
         : how == 1 ? ftruncate(fd, (off_t)size / 2)
         : how == 2 ? file_range_zero(fd, size - data, data)
                    : file_range_write(fd, "\x55\xaa", 2, data));
    bool noticed = snapshot_verify(HOME, "b", &err) < 0;
    ck_assert_int_eq(snapshot_restore_check(HOME, "b", &err) < 0, noticed);
    change_disk();
    ck_assert_int_eq(restore(1) < 0, noticed);
    ck_assert_int_eq(disk_export(HOME, "b", "disk0", "out", &err) < 0, noticed);
    if (!noticed)
        check_output(&saved[1]);
    ck_assert_int_ne(access("out", F_OK), 0);
    must(rename("intact", path));
    return noticed;
}

START_TEST(damage_is_noticed)
{
    char path[PATH_MAX];
    unsigned noticed = 0;
    make_machine((unsigned)_i);
    take(0);
    take(1);
    for (unsigned i = 0; i < 2; i++) {
        must(snapshot_file_path(HOME, names[i], "", path, &err));
        auto_free char **files = directory_names(AT_FDCWD, path);
        for (char **file = files; *file; file++) {
            must(snapshot_file_path(HOME, names[i], *file, path, &err));
            for (unsigned how = 0; how < 4; how++)
                noticed += damage_and_repair(path, how);
        }
    }
    ck_assert_uint_ge(noticed, 12);
    must(restore(1));
}
END_TEST

START_TEST(a_damaged_parent_is_not_used)
{
    char path[PATH_MAX];
    make_machine(0);
    take(0);
    must(snapshot_file_path(HOME, "a", "0", path, &err));
    auto_close int fd = open(path, O_RDWR | O_CLOEXEC);
    must(file_range_write(fd, "damage", 6, 2 * MIB));
    ck_assert_int_eq(snapshot_verify(HOME, "a", &err), -EBADMSG);
    take(1);
    check_export("web", "b", &saved[1]);
}
END_TEST

START_TEST(no_change_is_skipped)
{
    static const uint64_t words[] = {0, 511, 512, 2000, 4096};
    struct block_changes changes = {0};
    must(block_changes_init(&changes, 1024 * MIB + 512));
    for (unsigned round = 0; round < 2; round++) {
        for (unsigned i = 0; i < 5; i++)
            block_changes_mark(&changes, words[i] * BLOCK_CHANGES_WORD, 1);
        for (unsigned i = 0; i < 5; i++) {
            ck_assert_uint_eq(block_changes_next(&changes, words[i] + 1),
                              i < 4 ? words[i + 1] : changes.word_count);
            ck_assert_uint_eq(block_changes_next(&changes, 0), words[i]);
            block_changes_take(&changes, words[i]);
        }
        ck_assert_uint_eq(block_changes_next(&changes, 0), changes.word_count);
    }
    block_changes_free(&changes);
}
END_TEST

static void begin(void)
{
    snprintf(root, sizeof(root), "%s/ferry-shapes.XXXXXX",
             getenv("TMPDIR") ? getenv("TMPDIR") : "/tmp");
    ck_assert_ptr_nonnull(mkdtemp(root));
    setenv("FERRY_DATA_DIR", root, 1);
    must(chdir(root));
}

static void end(void)
{
    machine_config_free(&config);
    image_remove_tree(AT_FDCWD, root);
}

int main(void)
{
    Suite *suite = suite_create("disk_shapes");
    TCase *tc = tcase_create("disk_shapes");
    tcase_add_checked_fixture(tc, begin, end);
    tcase_set_timeout(tc, 300);
    tcase_add_loop_test(tc, every_path_keeps_the_contents, 0, sizeof(shapes) / sizeof(shapes[0]));
    tcase_add_loop_test(tc, damage_is_noticed, 0, 2);
    tcase_add_test(tc, a_damaged_parent_is_not_used);
    tcase_add_test(tc, no_change_is_skipped);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
