// The map of changes, and its file.
#include <check.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "devices/block/block_map.h"
#include "tests/unit/run_suite.h"
#include "vmm/disks/change_file.h"

enum { BLOCK = DIRTY_BLOCK_SIZE, BLOCKS = 40000, SIZE = BLOCKS * BLOCK - 512 };

// Returns the encoded length.
static size_t transfer(const struct change_map *from, uint32_t since, struct change_map *to)
{
    struct byte_writer w;
    byte_writer_init(&w);
    change_map_encode(from, since, &w);
    const size_t length = w.length;
    ck_assert(change_map_merge(to, w.data, length));
    byte_writer_free(&w);
    return length;
}

// `written` has the generation of each block. A block of a changed part may only be extra if it has
// changed since the exact generation, or if `since` is before that.
static void compare(const struct change_map *map, const uint32_t *written, uint32_t since)
{
    const uint32_t exact = change_map_exact_generation(map);
    struct block_changes changes;
    ck_assert_int_eq(block_changes_init(&changes, SIZE), 0);
    change_map_collect(map, since, &changes);
    for (unsigned word = 0; word < BLOCKS / 64; word++) {
        uint64_t needed = 0, allowed = 0;
        for (unsigned i = 0; i < 64; i++) {
            needed |= (uint64_t)(written[word * 64 + i] >= since) << i;
            allowed |= (uint64_t)(since < exact || written[word * 64 + i] >= exact) << i;
        }
        if (block_changes_take(&changes, word) != (needed ? allowed : 0))
            ck_abort_msg("part %u is wrong since generation %u", word, since);
    }
    block_changes_free(&changes);
}

START_TEST(a_map_and_its_migrated_copy_know_each_generation)
{
    struct change_map *map = change_map_create(SIZE), *copy = change_map_create(SIZE);
    uint32_t *written = calloc(BLOCKS, sizeof(*written));
    unsigned seed = (unsigned)_i;
    for (uint32_t generation = 1; generation < 12; generation++) {
        for (int writes = rand_r(&seed) % 200; writes > 0; writes--) {
            const uint64_t at = (uint64_t)rand_r(&seed) % SIZE;
            uint64_t length = 1 + (uint64_t)rand_r(&seed) % (writes % 9 ? 9000 : 2000000);
            length = length < SIZE - at ? length : SIZE - at;
            change_map_mark(map, at, length);
            for (uint64_t block = at / BLOCK; block <= (at + length - 1) / BLOCK; block++)
                written[block] = generation;
        }
        change_map_advance(map, rand_r(&seed) % 4 == 0);
        transfer(map, generation, copy);
        for (uint32_t since = 1; since <= generation + 1; since++)
            compare(since % 2 ? map : copy, written, since);
    }
    free(written);
    change_map_free(map);
    change_map_free(copy);
}
END_TEST

START_TEST(diverged_copies_share_only_earlier_points)
{
    struct change_map *a = change_map_create(SIZE), *b = change_map_create(SIZE);
    char point[UUID_TEXT_SIZE];
    ck_assert_uint_eq(change_map_find(b, change_map_point(a, 1, point)), 0);
    transfer(a, 1, b);
    change_map_advance(a, false);
    change_map_advance(b, false);
    ck_assert_uint_eq(change_map_find(b, change_map_point(a, 1, point)), 1);
    ck_assert_uint_eq(change_map_find(b, change_map_point(a, 2, point)), 0);
    ck_assert_uint_eq(change_map_find(a, change_map_point(b, 2, point)), 0);
    for (unsigned starts = 0; starts < 300; starts++) {
        ck_assert_uint_eq(change_map_find(b, point), starts < 256 ? 2 : 0);
        change_map_free(a);
        a = b;
        b = change_map_create(SIZE);
        transfer(a, 1, b);
        change_map_advance(b, false);
    }
    change_map_free(a);
    change_map_free(b);
}
END_TEST

START_TEST(the_size_follows_the_changes)
{
    const uint64_t size = UINT64_C(16) << 40;
    struct change_map *map = change_map_create(size), *copy = change_map_create(size);
    ck_assert_uint_eq(change_map_mark(map, size / 2, 1 << 30), 1 << 30);
    ck_assert_uint_eq(change_map_mark(map, size / 2, 1 << 20), 0);
    change_map_mark(map, size - 1, 1);
    ck_assert_uint_lt(transfer(map, 1, copy), 100);
    change_map_free(map);
    change_map_free(copy);
}
END_TEST

enum { NOTHING, START, WRITE, GROW, REPLACE, OVERLAY_BIT, DAMAGE, EVENTS };

START_TEST(a_saved_map_counts_only_for_an_unchanged_disk)
{
    static const enum change_loss losses[EVENTS] = {
        [START] = CHANGES_CRASHED,  [WRITE] = CHANGES_FILE_CHANGED,
        [GROW] = CHANGES_RESIZED,   [REPLACE] = CHANGES_FILE_CHANGED,
        [DAMAGE] = CHANGES_DAMAGED, [OVERLAY_BIT] = CHANGES_FILE_CHANGED};
    const struct block_map_header header = {
        .kind = BLOCK_MAP_OVERLAY, .block_size = BLOCK, .base_changed_ns = 1};
    const int file = memfd_create("changes", 0), twin = memfd_create("twin", 0);
    struct tracked_disk disk = {.number = 3,
                                .image_fd = memfd_create("image", 0),
                                .overlay_fd = memfd_create("map", 0),
                                .map = change_map_create(SIZE)};
    char point[UUID_TEXT_SIZE];
    ck_assert_int_eq(block_map_write_header(disk.overlay_fd, &header), 0);
    ck_assert(ftruncate(disk.image_fd, SIZE) == 0 && ftruncate(twin, SIZE) == 0);
    change_map_point(disk.map, 1, point);
    ck_assert_int_eq(change_file_save(file, &disk, 1), 0);
    ck_assert(_i != WRITE || pwrite(disk.image_fd, "x", 1, 0) == 1);
    ck_assert(_i != START || change_file_mark_in_use(file) == 0);
    ck_assert(_i != GROW || ftruncate(disk.image_fd, SIZE + 512) == 0);
    ck_assert(_i != REPLACE || dup2(twin, disk.image_fd) >= 0);
    ck_assert(_i != OVERLAY_BIT || pwrite(disk.overlay_fd, "\1", 1, BLOCK_MAP_PAGE) == 1);
    ck_assert(_i != DAMAGE || pwrite(file, "x", 1, 17) == 1);
    change_map_free(disk.map);
    disk.map = NULL;
    change_file_load(file, &disk, 1);
    ck_assert_int_eq(disk.loss, losses[_i]);
    ck_assert(_i == NOTHING ? disk.map && change_map_find(disk.map, point) == 1 : !disk.map);
    change_map_free(disk.map);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("change_map");
    TCase *tests = tcase_create("map");
    tcase_add_loop_test(tests, a_map_and_its_migrated_copy_know_each_generation, 0, 6);
    tcase_add_test(tests, diverged_copies_share_only_earlier_points);
    tcase_add_test(tests, the_size_follows_the_changes);
    tcase_add_loop_test(tests, a_saved_map_counts_only_for_an_unchanged_disk, 0, EVENTS);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
