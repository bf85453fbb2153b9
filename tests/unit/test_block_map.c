// The map of changed blocks: its file, runs, marks and what is written when.
#include <check.h>
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "devices/block/block_map.h"
#include "tests/unit/run_suite.h"

enum { BLOCK = 4096, PAGE = BLOCK_MAP_PAGE };
#define PAGE_BYTES ((uint64_t)PAGE * 8 * BLOCK) // of the disk, for one page of the map
#define DISK       (5 * PAGE_BYTES + 3 * BLOCK + 512)

static struct error err;
static struct block_map map;
static int fd;

static void set_up(void)
{
    const struct block_map_header header = {.kind = BLOCK_MAP_OVERLAY,
                                            .block_size = BLOCK,
                                            .point = "base",
                                            .base_size = 12345,
                                            .base_changed_ns = 67890};
    memset(&err, 0, sizeof(err));
    fd = memfd_create("map", MFD_CLOEXEC);
    ck_assert_int_eq(block_map_write_header(fd, &header), 0);
    ck_assert_int_eq(block_map_load(&map, fd, "map", DISK, &err), 0);
}

static void tear_down(void)
{
    block_map_free(&map);
    close(fd);
}

// Writes what is staged. Returns the number of pieces.
static unsigned save(void)
{
    struct iovec data;
    uint64_t offset;
    unsigned pieces = 0;
    for (; block_map_next(&map, &data, &offset); pieces++) {
        ck_assert_int_eq(pwrite(fd, data.iov_base, data.iov_len, (off_t)offset),
                         (ssize_t)data.iov_len);
        block_map_written(&map, &data);
    }
    return pieces;
}

static void load_again(void)
{
    block_map_free(&map);
    ck_assert_msg(block_map_load(&map, fd, "map", DISK, &err) == 0, "%s", err.message);
}

START_TEST(header_survives)
{
    ck_assert_int_eq(map.header.kind, BLOCK_MAP_OVERLAY);
    ck_assert_str_eq(map.header.point, "base");
    ck_assert_uint_eq(map.header.base_size, 12345);
    ck_assert_uint_eq(map.header.base_changed_ns, 67890);
    ck_assert(!block_map_is_unsaved(&map));
}
END_TEST

// Compares runs with a plain array, for random marks around the borders of words and pages.
START_TEST(runs_match_marks)
{
    enum { SHOWN = 300, TIMES = 2000 };
    const uint64_t first = PAGE_BYTES / BLOCK - 150; // blocks on both sides of a page's border
    bool expected[SHOWN] = {0};
    uint64_t random = (uint64_t)_i * 2654435761u + 1;
    for (int i = 0; i < TIMES; i++) {
        random = random * 6364136223846793005u + 1442695040888963407u;
        unsigned at = random >> 33 & 255, count = 1 + (random >> 50) % 20;
        if (i % 50 == 0) {
            block_map_mark(&map, (first + at) * BLOCK + 5, (uint64_t)count * BLOCK - 10);
            memset(expected + at, true, count);
        }
        unsigned same = 0;
        while (same < count && expected[at + same] == expected[at])
            same++;
        bool marked;
        uint64_t offset = (first + at) * BLOCK + 512, length = (uint64_t)count * BLOCK - 1024;
        uint64_t run = block_map_run(&map, offset, length, &marked);
        ck_assert_int_eq(marked, expected[at]);
        ck_assert_int_eq(block_map_has(&map, offset), marked);
        ck_assert_uint_eq(run, same == count ? length : (uint64_t)same * BLOCK - 512);
    }
}
END_TEST

START_TEST(saves_only_what_changed)
{
    bool marked;
    block_map_mark(&map, 0, 1);
    block_map_mark(&map, 3 * PAGE_BYTES - 1, 2); // pages 2 and 3
    block_map_mark(&map, DISK - 1, 1);
    ck_assert(block_map_is_unsaved(&map));
    block_map_stage(&map);
    block_map_mark(&map, BLOCK, 1); // too late for this round
    ck_assert_uint_eq(save(), 3);
    ck_assert(block_map_is_unsaved(&map));
    load_again();
    ck_assert(block_map_has(&map, 0) && !block_map_has(&map, BLOCK));
    ck_assert(block_map_has(&map, 3 * PAGE_BYTES - 1) && block_map_has(&map, 3 * PAGE_BYTES));
    ck_assert(block_map_has(&map, DISK - 1));
    ck_assert_uint_eq(block_map_run(&map, BLOCK, DISK - BLOCK, &marked),
                      3 * PAGE_BYTES - 2 * BLOCK);
    block_map_mark(&map, 0, BLOCK); // is marked: nothing to save
    ck_assert(!block_map_is_unsaved(&map));
}
END_TEST

START_TEST(pages_come_again_after_a_failure)
{
    struct iovec data;
    uint64_t offset;
    block_map_mark(&map, 0, 1);
    block_map_mark(&map, 2 * PAGE_BYTES, 1);
    block_map_stage(&map);
    ck_assert(block_map_next(&map, &data, &offset));
    ck_assert_uint_eq(offset, PAGE);
    block_map_written(&map, &data);
    ck_assert(block_map_next(&map, &data, &offset)); // not written
    ck_assert(block_map_is_unsaved(&map));
    block_map_mark(&map, 0, 2 * BLOCK);
    block_map_stage(&map);
    ck_assert_uint_eq(save(), 2);
    ck_assert(!block_map_is_unsaved(&map));
    load_again();
    ck_assert(block_map_has(&map, BLOCK) && block_map_has(&map, 2 * PAGE_BYTES));
}
END_TEST

START_TEST(grows_with_its_disk)
{
    block_map_mark(&map, DISK - 1, 1);
    ck_assert_int_eq(block_map_grow(&map, 40 * PAGE_BYTES), 0);
    ck_assert(block_map_has(&map, DISK - 1) && !block_map_has(&map, 39 * PAGE_BYTES));
    block_map_mark(&map, 40 * PAGE_BYTES - 1, 1);
    block_map_stage(&map);
    ck_assert_uint_eq(save(), 2);
    ck_assert_int_eq(block_map_grow(&map, UINT64_C(1) << 50), -EFBIG);
    // The file is now too large for the disk as it was.
    struct block_map other;
    ck_assert_int_eq(block_map_load(&other, fd, "map", DISK, &err), -EBADMSG);
    ck_assert_int_eq(block_map_load(&other, fd, "map", 40 * PAGE_BYTES, &err), 0);
    ck_assert(block_map_has(&other, DISK - 1));
    block_map_free(&other);
}
END_TEST

START_TEST(reload_adds_marks)
{
    struct block_map other;
    ck_assert_int_eq(block_map_load(&other, fd, "map", DISK, &err), 0);
    block_map_mark(&map, 7 * BLOCK, 1);
    block_map_mark(&other, 9 * BLOCK, 1);
    block_map_stage(&map);
    save();
    ck_assert_int_eq(block_map_reload(&other, fd, "map", &err), 0);
    ck_assert(block_map_has(&other, 7 * BLOCK) && block_map_has(&other, 9 * BLOCK));
    ck_assert(block_map_is_unsaved(&other));
    block_map_free(&other);
}
END_TEST

static const struct {
    off_t at;
    uint8_t byte;
    const char *complaint;
} damages[] = {
    {0, 'X', "not a valid disk metadata file"},
    {8, 2, "version 2"},
    {12, 9, "corrupt"},
    {17, 3, "corrupt"},
    {60, 1, "corrupt"},
    {4095, 1, "corrupt"},
    {PAGE * 6, 1, NULL},
    {PAGE * 6, 8, NULL},
    {PAGE * 6, 16, "larger disk"},
    {PAGE * 6 + 8, 1, "larger"},
    {PAGE * 7, 0, "larger disk"},
};

START_TEST(damaged_files_are_refused)
{
    struct block_map other;
    ck_assert_int_eq(pwrite(fd, &damages[_i].byte, 1, damages[_i].at), 1);
    int r = block_map_load(&other, fd, "map", DISK, &err);
    if (!damages[_i].complaint) {
        ck_assert_int_eq(r, 0);
        block_map_free(&other);
        return;
    }
    ck_assert_int_lt(r, 0);
    ck_assert_msg(strstr(err.message, damages[_i].complaint), "%s", err.message);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("block_map");
    TCase *tests = tcase_create("map");
    tcase_add_checked_fixture(tests, set_up, tear_down);
    tcase_add_test(tests, header_survives);
    tcase_add_loop_test(tests, runs_match_marks, 0, 8);
    tcase_add_test(tests, saves_only_what_changed);
    tcase_add_test(tests, pages_come_again_after_a_failure);
    tcase_add_test(tests, grows_with_its_disk);
    tcase_add_test(tests, reload_adds_marks);
    tcase_add_loop_test(tests, damaged_files_are_refused, 0, sizeof(damages) / sizeof(damages[0]));
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
