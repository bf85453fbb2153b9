// A disk above a base image: what it reads is what was written, even after the power has failed at
// any moment, with any part of the unflushed writes on the disk.
#include <check.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "devices/block/block_map.h"
#include "devices/block/block_overlay.h"
#include "tests/unit/run_suite.h"
#include "tests/unit/volatile_block.h"

enum {
    SECTOR = 512,
    BLOCK = 4096,
    SECTORS = 21 * 8 + 3, // the last block is not whole,
    BASE_SECTORS = 85,    // and neither is the base's
    MOST_SECTORS = 40,
    HISTORY = 160,
    IN_FLIGHT = 12,
};

// Each write fills its sectors with a number of its own. These have a meaning:
enum { ZEROES = 0, BASE = 1, UNDEFINED = 2, FIRST_NUMBER = 3 };

// Everything that was ever written to a sector. Reads give the newest; after a power failure
// everything from the last flush on is allowed.
struct sector {
    uint32_t numbers[HISTORY];
    unsigned count;
    unsigned flushed;   // the oldest that may still be on the disk
    unsigned completed; // the same, if all flushes in flight complete
    bool busy;          // a request for it is in flight
};

struct guest_request {
    struct block_request block; // first
    uint32_t *data;
    struct iovec iov[3];
    bool used;
    // A flush makes durable what had completed before it was submitted.
    unsigned covers[SECTORS];
};

static struct volatile_block files;
static struct block_backend *disk;
static struct sector sectors[SECTORS];
static struct guest_request requests[IN_FLIGHT];
static uint32_t next_number;
static int map_fd;
static struct error err;

// For checks that run millions of times: check's own write a line each time.
#define EXPECT(condition, ...)                                                                     \
    do {                                                                                           \
        if (!(condition))                                                                          \
            ck_abort_msg(__VA_ARGS__);                                                             \
    } while (0)

// ---- the model ----

static uint32_t pattern(unsigned sector, uint32_t number)
{
    return number == ZEROES ? 0 : number << 8 | sector;
}

static bool is_allowed(const struct sector *s, unsigned sector, uint32_t found, unsigned oldest)
{
    for (unsigned i = oldest; i < s->count; i++)
        if (s->numbers[i] == UNDEFINED || found == pattern(sector, s->numbers[i]))
            return true;
    return false;
}

static void add_number(struct sector *s, uint32_t number)
{
    EXPECT(s->count < HISTORY, "too long");
    s->numbers[s->count++] = number;
}

static void check_data(const struct guest_request *r)
{
    for (uint64_t i = 0; i < r->block.length / SECTOR; i++) {
        unsigned at = (unsigned)(r->block.offset / SECTOR + i);
        const uint32_t *data = r->data + i * (SECTOR / 4);
        for (unsigned word = 1; word < SECTOR / 4; word++)
            EXPECT(data[word] == data[0], "sector %u is mixed", at);
        EXPECT(is_allowed(&sectors[at], at, data[0], sectors[at].count - 1),
               "sector %u reads as %x", at, data[0]);
    }
}

static void on_completed(void *opaque, struct block_request *block)
{
    struct guest_request *r = (struct guest_request *)block;
    EXPECT(block->result == 0, "%s", strerror(-block->result));
    for (uint64_t i = 0; i < block->length / SECTOR; i++)
        sectors[block->offset / SECTOR + i].busy = false;
    if (block->operation == BLOCK_READ)
        check_data(r);
    for (unsigned i = 0; i < SECTORS && block->operation == BLOCK_FLUSH; i++)
        if (sectors[i].flushed < r->covers[i])
            sectors[i].flushed = r->covers[i];
    free(r->data);
    r->used = false;
}

static void on_settled(void *opaque)
{
}

// ---- the guest ----

static struct guest_request *take_request(void)
{
    for (unsigned i = 0; i < IN_FLIGHT; i++)
        if (!requests[i].used)
            return &requests[i];
    return NULL;
}

// The buffers are uneven, so that pieces end within them.
static void set_buffers(struct guest_request *r)
{
    size_t length = r->block.length, first = length / 3 & ~3u, second = length / 2 & ~3u;
    uint8_t *data = (uint8_t *)r->data;
    r->iov[0] = (struct iovec){data, first};
    r->iov[1] = (struct iovec){data + first, second};
    r->iov[2] = (struct iovec){data + first + second, length - first - second};
    r->block.iov = r->iov;
    r->block.iov_count = 3;
}

static void submit_range(struct guest_request *r, enum block_operation operation, unsigned first,
                         unsigned count)
{
    uint32_t number = operation == BLOCK_WRITE          ? next_number++
                      : operation == BLOCK_WRITE_ZEROES ? ZEROES
                                                        : UNDEFINED;
    r->block = (struct block_request){.operation = operation,
                                      .offset = (uint64_t)first * SECTOR,
                                      .length = (uint64_t)count * SECTOR,
                                      .may_unmap = count % 2};
    r->data = malloc((size_t)count * SECTOR);
    for (unsigned i = 0; i < count; i++) {
        struct sector *s = &sectors[first + i];
        s->busy = true;
        if (operation != BLOCK_READ)
            add_number(s, number);
        for (unsigned word = 0; word < SECTOR / 4; word++)
            r->data[i * (SECTOR / 4) + word] = pattern(first + i, number);
    }
    if (operation == BLOCK_READ || operation == BLOCK_WRITE)
        set_buffers(r);
    r->used = true;
    disk->ops->submit(disk, &r->block);
}

static void submit_flush(struct guest_request *r)
{
    r->block = (struct block_request){.operation = BLOCK_FLUSH};
    r->data = NULL;
    for (unsigned i = 0; i < SECTORS; i++) // the newest write may be in flight
        r->covers[i] = sectors[i].count - 1 - (sectors[i].busy && sectors[i].count > 1);
    r->used = true;
    disk->ops->submit(disk, &r->block);
}

static void submit_something(void)
{
    static const enum block_operation operations[] = {BLOCK_READ,   BLOCK_READ,  BLOCK_WRITE,
                                                      BLOCK_WRITE,  BLOCK_WRITE, BLOCK_WRITE_ZEROES,
                                                      BLOCK_DISCARD};
    struct guest_request *r = take_request();
    if (!r)
        return;
    if (volatile_block_random(&files, 6) == 0) {
        submit_flush(r);
        return;
    }
    unsigned most = volatile_block_random(&files, 2) ? 4 : MOST_SECTORS;
    unsigned first = (unsigned)volatile_block_random(&files, SECTORS);
    unsigned count = 1 + (unsigned)volatile_block_random(&files, most);
    if (volatile_block_random(&files, 3) == 0) { // whole blocks
        first &= ~7u;
        count = (count + 7) & ~7u;
    }
    if (count > SECTORS - first)
        count = SECTORS - first;
    for (unsigned i = 0; i < count; i++) // a guest that writes twice at the same time gets anything
        if (sectors[first + i].busy)
            return;
    submit_range(r, operations[volatile_block_random(&files, 7)], first, count);
}

// ---- the disk ----

static void open_disk(void)
{
    const struct volatile_file *map = &files.files[BLOCK_IN_MAP];
    ck_assert_int_eq(pwrite(map_fd, map->seen, map->size, 0), (ssize_t)map->size);
    int r = block_overlay_create_above(&disk, &files.backend, map_fd, "disk", &err);
    ck_assert_msg(r == 0, "%s", err.message);
    disk->completed = on_completed;
    disk->settled = on_settled;
    ck_assert_int_eq(disk->ops->attach(disk, NULL), 0);
}

static void make_disk(uint64_t seed)
{
    static const size_t sizes[BLOCK_FILE_ROLES] = {
        (size_t)SECTORS * SECTOR, (size_t)BASE_SECTORS * SECTOR, (size_t)2 * BLOCK_MAP_PAGE};
    const struct block_map_header header = {.kind = BLOCK_MAP_OVERLAY,
                                            .block_size = BLOCK,
                                            .base_size = (uint64_t)BASE_SECTORS * SECTOR};
    volatile_block_init(&files, sizes, seed);
    map_fd = memfd_create("map", MFD_CLOEXEC);
    ck_assert_int_eq(block_map_write_header(map_fd, &header), 0);
    struct volatile_file *map = &files.files[BLOCK_IN_MAP], *base = &files.files[BLOCK_IN_BASE];
    ck_assert_int_eq(pread(map_fd, map->seen, BLOCK_MAP_PAGE, 0), BLOCK_MAP_PAGE);
    memcpy(map->durable, map->seen, BLOCK_MAP_PAGE);
    memset(sectors, 0, sizeof(sectors));
    next_number = FIRST_NUMBER;
    for (unsigned i = 0; i < SECTORS; i++) {
        sectors[i].numbers[sectors[i].count++] = i < BASE_SECTORS ? BASE : ZEROES;
        for (unsigned word = 0; word < SECTOR / 4 && i < BASE_SECTORS; word++)
            ((uint32_t *)base->seen)[i * (SECTOR / 4) + word] = pattern(i, BASE);
    }
    // What an earlier crash left in the image, without a mark.
    memset(files.files[BLOCK_IN_IMAGE].seen, 0xee, sizes[0]);
    memset(files.files[BLOCK_IN_IMAGE].durable, 0xee, sizes[0]);
    open_disk();
}

static void end_disk(void)
{
    disk->ops->detach(disk);
    disk->ops->destroy(disk);
    volatile_block_free(&files);
    close(map_fd);
}

static void on_checked(void *opaque, struct block_request *block)
{
    EXPECT(block->result == 0, "%s", strerror(-block->result));
}

// Reads every sector, compares it with what is allowed, and continues from what it finds.
static void check_everything(bool after_failure)
{
    uint32_t data[SECTOR / 4];
    disk->completed = on_checked;
    for (unsigned i = 0; i < SECTORS; i++) {
        struct sector *s = &sectors[i];
        struct iovec iov = {data, sizeof(data)};
        struct block_request r = {.operation = BLOCK_READ,
                                  .offset = (uint64_t)i * SECTOR,
                                  .length = SECTOR,
                                  .iov = &iov,
                                  .iov_count = 1};
        disk->ops->submit(disk, &r);
        disk->ops->drain(disk);
        EXPECT(is_allowed(s, i, data[0], after_failure ? s->flushed : s->count - 1),
               "sector %u has %x", i, data[0]);
        uint32_t number = data[0] >> 8;
        EXPECT(data[0] == 0 || ((data[0] & 255) == i && number < next_number),
               "sector %u has %x, which nobody has written", i, data[0]);
        *s = (struct sector){.numbers = {number}, .count = 1};
    }
    disk->completed = on_completed;
}

static void lose_power(void)
{
    volatile_block_lose_power(&files);
    disk->ops->destroy(disk);
    for (unsigned i = 0; i < IN_FLIGHT; i++) {
        if (requests[i].used)
            free(requests[i].data);
        requests[i].used = false;
    }
    open_disk();
}

static void run_guest(unsigned actions)
{
    for (unsigned i = 0; i < actions; i++) {
        if (volatile_block_random(&files, 5) < 2)
            submit_something();
        else
            volatile_block_step(&files);
    }
}

// ---- tests ----

enum { SEEDS = 400, LOOPS = 10, FAILURES = 4 };

START_TEST(survives_power_failures)
{
    for (unsigned seed = 0; seed < SEEDS; seed++) {
        make_disk((uint64_t)_i * SEEDS + seed);
        for (unsigned failure = 0; failure < FAILURES; failure++) {
            files.at_once = seed % 4 == 0;
            run_guest((unsigned)volatile_block_random(&files, 250));
            lose_power();
            files.at_once = false;
            check_everything(true);
        }
        end_disk();
    }
}
END_TEST

// A drained disk is complete on stable storage: after a pause, for a migration or for a copy.
START_TEST(drain_saves_everything)
{
    for (unsigned seed = 0; seed < SEEDS; seed++) {
        make_disk((uint64_t)_i * SEEDS + seed);
        run_guest(200);
        disk->ops->drain(disk);
        ck_assert_int_eq(disk->unsaved, 0);
        submit_flush(take_request());
        disk->ops->drain(disk);
        lose_power();
        check_everything(false);
        end_disk();
    }
}
END_TEST

START_TEST(steady_state_costs_nothing)
{
    make_disk(1);
    submit_range(take_request(), BLOCK_WRITE, 8, 16);
    disk->ops->drain(disk);
    memset(files.operations, 0, sizeof(files.operations));
    for (unsigned i = 0; i < 3; i++) {
        submit_range(take_request(), BLOCK_WRITE, 9 + i, 3);
        disk->ops->drain(disk);
        submit_flush(take_request());
        disk->ops->drain(disk);
        submit_range(take_request(), BLOCK_READ, 8, 16);
        submit_range(take_request(), BLOCK_READ, 32, 16);
        disk->ops->drain(disk);
    }
    ck_assert_uint_eq(files.operations[BLOCK_IN_IMAGE][BLOCK_WRITE], 3);
    ck_assert_uint_eq(files.operations[BLOCK_IN_IMAGE][BLOCK_FLUSH], 3);
    ck_assert_uint_eq(files.operations[BLOCK_IN_IMAGE][BLOCK_READ], 3);
    ck_assert_uint_eq(files.operations[BLOCK_IN_BASE][BLOCK_READ], 3);
    ck_assert_uint_eq(files.operations[BLOCK_IN_MAP][BLOCK_WRITE], 0);
    ck_assert_uint_eq(files.operations[BLOCK_IN_MAP][BLOCK_FLUSH], 0);
    end_disk();
}
END_TEST

// A small write fills its block from the base. A larger one at the same time, to the same
// block, must not lose the sectors that only it writes.
START_TEST(small_and_large_writes_at_once)
{
    static uint8_t large[BLOCK], small[SECTOR], found[BLOCK];
    struct iovec iov[] = {{large, BLOCK}, {small, SECTOR}, {found, BLOCK}};
    struct block_request r[] = {
        {.operation = BLOCK_WRITE, .length = BLOCK, .iov = &iov[0], .iov_count = 1},
        {.operation = BLOCK_WRITE, .length = SECTOR, .iov = &iov[1], .iov_count = 1},
        {.operation = BLOCK_READ, .length = BLOCK, .iov = &iov[2], .iov_count = 1}};
    memset(large, 'l', sizeof(large));
    for (unsigned i = 0; i < 20; i++) {
        make_disk(i);
        disk->completed = on_checked;
        disk->ops->submit(disk, &r[i % 2]);
        disk->ops->submit(disk, &r[1 - i % 2]);
        disk->ops->drain(disk);
        disk->ops->submit(disk, &r[2]);
        disk->ops->drain(disk);
        ck_assert_mem_eq(found + SECTOR, large + SECTOR, BLOCK - SECTOR);
        end_disk();
        for (unsigned n = 0; n < 3; n++)
            r[n].iov = &iov[n];
    }
}
END_TEST

static int last_result;

static void note_result(void *opaque, struct block_request *block)
{
    last_result = block->result;
}

static int run_one(enum block_operation operation, uint64_t offset, uint8_t *data, size_t length)
{
    struct iovec iov = {data, length};
    struct block_request r = {
        .operation = operation, .offset = offset, .length = length, .iov = &iov, .iov_count = 1};
    last_result = 1;
    disk->ops->submit(disk, &r);
    while (volatile_block_step(&files))
        ;
    ck_assert_int_le(last_result, 0);
    return last_result;
}

static void fail_next(enum block_file_role file_role, enum block_operation operation, int failure)
{
    files.fail_role = file_role;
    files.fail_operation = operation;
    files.failure = failure;
}

START_TEST(failures_reach_the_guest)
{
    static uint8_t data[4 * BLOCK];
    make_disk(1);
    disk->completed = note_result;
    fail_next(BLOCK_IN_BASE, BLOCK_READ, -EIO); // of the rest of a block
    ck_assert_int_eq(run_one(BLOCK_WRITE, SECTOR, data, SECTOR), -EIO);
    ck_assert_int_eq(run_one(BLOCK_WRITE, SECTOR, data, SECTOR), 0);
    fail_next(BLOCK_IN_IMAGE, BLOCK_READ, -EIO); // one of two pieces
    ck_assert_int_eq(run_one(BLOCK_READ, 0, data, sizeof(data)), -EIO);
    ck_assert_int_eq(run_one(BLOCK_READ, 0, data, sizeof(data)), 0);
    ck_assert_int_eq(run_one(BLOCK_READ, disk->size - SECTOR, data, BLOCK), -EINVAL);

    // A full disk: the same marks are saved with the next flush.
    fail_next(BLOCK_IN_MAP, BLOCK_WRITE, -ENOSPC);
    ck_assert_int_eq(run_one(BLOCK_FLUSH, 0, NULL, 0), -ENOSPC);
    ck_assert_int_eq(run_one(BLOCK_FLUSH, 0, NULL, 0), 0);
    ck_assert_uint_eq(files.operations[BLOCK_IN_MAP][BLOCK_WRITE], 2);

    // After a failed sync, the kernel may have dropped the data: no later flush is believed.
    ck_assert_int_eq(run_one(BLOCK_WRITE, BLOCK, data, BLOCK), 0);
    fail_next(BLOCK_IN_IMAGE, BLOCK_FLUSH, -EIO);
    ck_assert_int_eq(run_one(BLOCK_FLUSH, 0, NULL, 0), -EIO);
    ck_assert_int_eq(run_one(BLOCK_FLUSH, 0, NULL, 0), -EIO);
    disk->ops->drain(disk);
    ck_assert_int_eq(disk->unsaved, -EIO);
    ck_assert_uint_eq(files.operations[BLOCK_IN_MAP][BLOCK_WRITE], 2);
    end_disk();
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("block_overlay");
    TCase *tests = tcase_create("overlay");
    tcase_set_timeout(tests, 120);
    tcase_add_loop_test(tests, survives_power_failures, 0, LOOPS);
    tcase_add_loop_test(tests, drain_saves_everything, 0, 2);
    tcase_add_test(tests, steady_state_costs_nothing);
    tcase_add_test(tests, small_and_large_writes_at_once);
    tcase_add_test(tests, failures_reach_the_guest);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
