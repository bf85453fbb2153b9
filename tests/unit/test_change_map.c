// The map of changes, and its file.
#include <check.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/crc32c.h"
#include "devices/block/block_map.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/scene.h"
#include "vmm/config/machine_config.h"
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

// ---- edges that random writes reach only by luck ----

// Checks that exactly the blocks from `first` to `last` have changed.
static void check_blocks(const struct change_map *map, uint32_t since, uint64_t first,
                         uint64_t last)
{
    struct block_changes changes;
    ck_assert_int_eq(block_changes_init(&changes, change_map_size(map)), 0);
    change_map_collect(map, since, &changes);
    ck_assert_uint_eq(block_changes_bytes(&changes), (last - first + 1) * BLOCK);
    for (uint64_t at = first; at <= last; at++)
        ck_assert(changes.words[at / 64] >> at % 64 & 1);
    block_changes_free(&changes);
}

// The edges of a block, of a part, of a page of parts, of 32 bits, and of the disk.
START_TEST(writes_at_edges_are_marked_and_migrate)
{
    const uint64_t size = (UINT64_C(1) << 33) + 512;
    const uint64_t edges[] = {BLOCK, BLOCK_CHANGES_WORD, 256 * BLOCK_CHANGES_WORD,
                              UINT64_C(1) << 32, size - 512};
    for (unsigned way = 1; way <= 3; way++) { // before the edge, behind it, and both
        const uint64_t begin = edges[_i] - (way & 1 ? 512 : 0),
                       end = edges[_i] + (way & 2 ? 512 : 0);
        struct change_map *map = change_map_create(size), *copy = change_map_create(size);
        change_map_advance(map, true);
        change_map_mark(map, begin, end - begin);
        change_map_mark(map, 0, 0);
        transfer(map, 2, copy);
        check_blocks(map, 2, begin / BLOCK, (end - 1) / BLOCK);
        check_blocks(copy, 2, begin / BLOCK, (end - 1) / BLOCK);
        change_map_free(map);
        change_map_free(copy);
    }
}
END_TEST

// Neighbours are encoded together if they are equal.
START_TEST(neighbouring_parts_keep_their_own_blocks_and_generations)
{
    struct change_map *map = change_map_create(SIZE), *copy = change_map_create(SIZE);
    change_map_mark(map, 0, BLOCK_CHANGES_WORD);
    if (_i)
        change_map_advance(map, true);
    change_map_mark(map, BLOCK_CHANGES_WORD, BLOCK);
    transfer(map, 1, copy);
    check_blocks(copy, 1 + (uint32_t)_i, _i ? 64 : 0, 64);
    change_map_free(map);
    change_map_free(copy);
}
END_TEST

START_TEST(a_map_forgets_only_the_points_of_its_oldest_processes)
{
    enum { PROCESSES = 258, KEPT = 256 };
    char points[PROCESSES][UUID_TEXT_SIZE];
    struct change_map *map = change_map_create(BLOCK);
    for (unsigned i = 0; i < PROCESSES; i++) {
        struct change_map *next = change_map_create(BLOCK);
        change_map_point(map, i + 1, points[i]);
        transfer(map, 1, next);
        change_map_free(map);
        map = next;
        if (i + 1 < PROCESSES)
            change_map_advance(map, true);
    }
    for (unsigned i = 0; i < PROCESSES; i++)
        ck_assert_uint_eq(change_map_find(map, points[i]), i < PROCESSES - KEPT ? 0 : i + 1);
    change_map_free(map);
}
END_TEST

// The places are those of docs/reference/disk-map.md, for one branch and two runs.
START_TEST(an_impossible_map_is_refused)
{
    static const struct {
        unsigned at;
        uint32_t value;
    } lies[] = {{0, SIZE + 512}, {8, 0},  {8, 3},  {12, 257}, {28, 0}, {28, UINT32_MAX},
                {40, BLOCKS},    {44, 0}, {44, 3}, {48, 0},   {56, 0}, {56, BLOCKS}};
    struct byte_writer w;
    struct change_map *map = change_map_create(SIZE);
    change_map_advance(map, true);
    change_map_mark(map, 0, 1);
    change_map_mark(map, 5 * BLOCK_CHANGES_WORD, 1);
    for (size_t i = 0; i <= sizeof(lies) / sizeof(lies[0]); i++) {
        struct change_map *copy = change_map_create(SIZE);
        byte_writer_init(&w);
        change_map_encode(map, 1, &w);
        if (i < sizeof(lies) / sizeof(lies[0]))
            byte_writer_patch_u32(&w, lies[i].at, lies[i].value);
        else
            w.length -= 7;
        ck_assert_msg(!change_map_merge(copy, w.data, w.length), "lie %zu", i);
        byte_writer_free(&w);
        change_map_free(copy);
    }
    change_map_free(map);
}
END_TEST

// Merges a map without changes, whose branches end at the generations first, first + step, ...
static bool merges_branches(uint32_t count, uint32_t first, uint32_t step)
{
    struct byte_writer w;
    struct change_map *map = change_map_create(SIZE);
    change_map_advance(map, true);
    byte_writer_init(&w);
    byte_writer_u64(&w, SIZE);
    byte_writer_u32(&w, 1);
    byte_writer_u32(&w, count);
    for (uint32_t i = 0; i < count; i++) {
        byte_writer_bytes(&w, "twelve bytes", 12);
        byte_writer_u32(&w, first + i * step);
    }
    const bool is_merged = change_map_merge(map, w.data, w.length);
    byte_writer_free(&w);
    change_map_free(map);
    return is_merged;
}

START_TEST(generations_only_grow)
{
    ck_assert(merges_branches(256, 2, 1) && !merges_branches(257, 2, 1));
    ck_assert(merges_branches(1, 2, 0) && !merges_branches(1, 1, 0) && !merges_branches(2, 2, 0));
}
END_TEST

// Otherwise a write in the same tick of the clock would leave the stamp as it is.
START_TEST(a_stamp_settles_before_anybody_may_write)
{
    const struct change_stamp stamp = {.file.ctime_ns = clock_realtime_ns() | 1};
    change_stamp_settle(&stamp);
    ck_assert_uint_gt(clock_realtime_ns(), stamp.file.ctime_ns + 10 * NSEC_PER_MSEC);
}
END_TEST

static bool loads(int file, struct tracked_disk disk)
{
    disk.map = NULL;
    ck_assert_int_eq(lseek(file, 0, SEEK_SET), 0);
    change_file_load(file, &disk, 1);
    const bool has_map = disk.map != NULL;
    change_map_free(disk.map);
    return has_map;
}

// With a correct checksum, a wrong byte in the stamp stands for a disk that differs only in its
// size, in one of its times, in its inode, or in its base.
START_TEST(each_byte_of_a_saved_map_counts)
{
    enum { LOSS_AT = 16, STAMP_AT = 20, STAMP_END = 60 };
    uint8_t bytes[200];
    const int file = memfd_create("changes", 0);
    struct tracked_disk disk = {
        .image_fd = memfd_create("image", 0), .overlay_fd = -1, .map = change_map_create(SIZE)};
    change_map_mark(disk.map, 0, 1);
    ck_assert(ftruncate(disk.image_fd, SIZE) == 0 && change_file_save(file, &disk, 1) == 0);
    const size_t length = (size_t)pread(file, bytes, sizeof(bytes), 0);
    for (size_t at = 0; at < (_i ? STAMP_END : length); at++) {
        bytes[at] ^= 2;
        if (_i)
            bytes_put_u32(bytes + length - 4, crc32c(0, bytes, length - 4));
        ck_assert_int_eq(pwrite(file, bytes, length, 0), (ssize_t)length);
        ck_assert_msg(loads(file, disk) == (_i && at >= LOSS_AT && at < STAMP_AT), "byte %zu", at);
        bytes[at] ^= 2;
    }
    ck_assert(change_file_save(file, &disk, 1) == 0 && loads(file, disk));
    disk.backing++;
    ck_assert(!loads(file, disk));
    change_map_free(disk.map);
}
END_TEST

static struct change_stamp stamp_overlay(int image, struct block_map_header header, unsigned page)
{
    const int map = memfd_create("map", 0);
    ck_assert(!block_map_write_header(map, &header) &&
              pwrite(map, "\1", 1, page * BLOCK_MAP_PAGE) == 1);
    return change_stamp_read(image, map);
}

START_TEST(a_stamp_stands_for_all_files_of_a_disk)
{
    struct block_map_header header = {
        .kind = BLOCK_MAP_OVERLAY, .block_size = BLOCK, .base_changed_ns = 1};
    const int image = memfd_create("image", 0);
    const struct change_stamp first = stamp_overlay(image, header, 1);
    struct change_stamp other = stamp_overlay(image, header, 1);
    ck_assert(change_stamp_matches(&first, &other));
    other = stamp_overlay(image, header, 2);
    ck_assert(!change_stamp_matches(&first, &other));
    header.id.bytes[0]++;
    other = stamp_overlay(image, header, 1);
    ck_assert(!change_stamp_matches(&first, &other));
    header.base_changed_ns = 0; // a block device, which may change at any time
    other = stamp_overlay(image, header, 1);
    ck_assert(!change_stamp_matches(&other, &other));
    other = change_stamp_read(image, memfd_create("damaged", 0));
    ck_assert(!change_stamp_matches(&other, &other));
    other = change_stamp_read(open("/dev/null", O_RDONLY), -1);
    ck_assert(!change_stamp_matches(&other, &other));

    scene_begin("bottom");
    scene_put("middle", "data");
    const struct disk_config disk = {.backing = {(char[]){"middle"}, (char[]){"bottom"}}};
    const uint64_t sum = change_stamp_sum_backing(&disk);
    scene_put("@", SCENE_TOUCHED);
    ck_assert_uint_eq(change_stamp_sum_backing(&disk), sum);
    scene_put("@", _i ? SCENE_APPENDED : SCENE_REWRITTEN);
    ck_assert_uint_ne(change_stamp_sum_backing(&disk), sum);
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
    tcase_add_loop_test(tests, writes_at_edges_are_marked_and_migrate, 0, 5);
    tcase_add_loop_test(tests, neighbouring_parts_keep_their_own_blocks_and_generations, 0, 2);
    tcase_add_test(tests, a_map_forgets_only_the_points_of_its_oldest_processes);
    tcase_add_test(tests, an_impossible_map_is_refused);
    tcase_add_loop_test(tests, each_byte_of_a_saved_map_counts, 0, 2);
    tcase_add_loop_test(tests, a_stamp_stands_for_all_files_of_a_disk, 0, 2);
    tcase_add_test(tests, generations_only_grow);
    tcase_add_test(tests, a_stamp_settles_before_anybody_may_write);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
