#include "devices/block/change_map.h"

#include <errno.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/mman.h>

enum {
    PART = BLOCK_CHANGES_WORD,
    GROUP = 256,         // parts: one page of memory
    BRANCHES = 256,      // the points of older branches are forgotten
    BRANCH_ID_SIZE = 12, // a point is a branch's ID and a generation
    GENERATION_LIMIT = INT32_MAX,
};

#define LOAD(variable)         atomic_load_explicit(&(variable), memory_order_acquire)
#define STORE(variable, value) atomic_store_explicit(&(variable), value, memory_order_release)

struct change_part {
    _Atomic uint64_t blocks;     // those changed since the exact generation; stale in older parts
    _Atomic uint32_t generation; // 0: never changed
};

// The generations that one process has begun.
struct change_branch {
    uint8_t id[BRANCH_ID_SIZE];
    uint32_t last;
};

// Tracks individual blocks for a replica, which reads the changes every few seconds.
struct change_follower {
    struct block_changes fresh; // marked by the I/O thread
    struct block_changes taken; // moved from `fresh`, since the generation `first` began
    uint32_t first, last;       // `last`: the generation from which `fresh` counts, or 0
};

struct change_map {
    struct change_follower *_Atomic follower; // NULL without a replica
    uint64_t size, part_count;
    struct change_part *parts; // pages without changes take no memory
    _Atomic uint32_t *groups;  // the latest generation in each page of parts
    _Atomic uint32_t generation, exact;
    uint8_t own_branch[BRANCH_ID_SIZE];
    unsigned branch_count;
    struct change_branch branches[BRANCHES]; // the oldest first
};

static size_t change_map_memory(const struct change_map *map)
{
    return map->part_count * sizeof(*map->parts) +
           (map->part_count / GROUP + 1) * sizeof(*map->groups);
}

struct change_map *change_map_create(uint64_t size)
{
    struct change_map *map = calloc(1, sizeof(*map));
    if (!map)
        return NULL;
    map->size = size;
    map->part_count = size / PART + 1;
    int r = random_bytes(map->own_branch, BRANCH_ID_SIZE);
    void *memory = r ? MAP_FAILED
                     : mmap(NULL, change_map_memory(map), PROT_READ | PROT_WRITE,
                            MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (memory == MAP_FAILED) {
        free(map);
        errno = r ? -r : ENOMEM;
        return NULL;
    }
    madvise(memory, change_map_memory(map), MADV_NOHUGEPAGE);
    map->parts = memory;
    map->groups = (void *)(map->parts + map->part_count);
    change_map_advance(map, true);
    return map;
}

static void change_follower_free(struct change_follower *follower)
{
    if (!follower)
        return;
    block_changes_free(&follower->fresh);
    block_changes_free(&follower->taken);
    free(follower);
}

void change_map_free(struct change_map *map)
{
    if (!map)
        return;
    change_follower_free(map->follower);
    munmap(map->parts, change_map_memory(map));
    free(map);
}

uint64_t change_map_size(const struct change_map *map)
{
    return map->size;
}

// ---- marking ----

static void change_map_set(struct change_map *map, uint64_t part, uint32_t generation,
                           uint64_t blocks)
{
    STORE(map->parts[part].blocks, blocks);
    STORE(map->parts[part].generation, generation);
    if (LOAD(map->groups[part / GROUP]) < generation)
        STORE(map->groups[part / GROUP], generation);
}

uint64_t change_map_mark(struct change_map *map, uint64_t offset, uint64_t length)
{
    // In this order, so that `exact` is at least as new as `generation`.
    const uint32_t generation = LOAD(map->generation), exact = LOAD(map->exact);
    const uint64_t last = (offset + length - 1) / DIRTY_BLOCK_SIZE;
    struct change_follower *follower = LOAD(map->follower);
    uint64_t fresh = 0;
    if (follower)
        block_changes_mark(&follower->fresh, offset, length);
    for (uint64_t at = offset / DIRTY_BLOCK_SIZE; length && at <= last && at / 64 < map->part_count;
         at = (at / 64 + 1) * 64) {
        const uint32_t before = LOAD(map->parts[at / 64].generation);
        uint64_t blocks = block_changes_mask(at, last);
        if (before >= exact)
            blocks |= LOAD(map->parts[at / 64].blocks);
        change_map_set(map, at / 64, generation, blocks);
        fresh += before != generation;
    }
    return fresh * PART;
}

// ---- generations and points ----

uint32_t change_map_generation(const struct change_map *map)
{
    return LOAD(map->generation);
}

uint32_t change_map_exact_generation(const struct change_map *map)
{
    return LOAD(map->exact);
}

void change_map_advance(struct change_map *map, bool is_exact)
{
    const uint32_t next = LOAD(map->generation) + 1;
    if (!map->branch_count ||
        memcmp(map->branches[map->branch_count - 1].id, map->own_branch, BRANCH_ID_SIZE) != 0) {
        if (map->branch_count == BRANCHES)
            memmove(map->branches, map->branches + 1, --map->branch_count * sizeof(*map->branches));
        memcpy(map->branches[map->branch_count++].id, map->own_branch, BRANCH_ID_SIZE);
    }
    map->branches[map->branch_count - 1].last = next;
    if (is_exact)
        STORE(map->exact, next);
    STORE(map->generation, next);
}

char *change_map_point(const struct change_map *map, uint32_t generation, char out[UUID_TEXT_SIZE])
{
    const struct change_branch *branch = map->branches;
    struct uuid point;
    while (branch->last < generation)
        branch++;
    memcpy(point.bytes, branch->id, BRANCH_ID_SIZE);
    bytes_put_u32(point.bytes + BRANCH_ID_SIZE, generation);
    return uuid_format(&point, out);
}

uint32_t change_map_find(const struct change_map *map, const char *point)
{
    struct uuid parsed;
    if (!point || uuid_parse(point, &parsed) != 0)
        return 0;
    const uint32_t generation = bytes_get_u32(parsed.bytes + BRANCH_ID_SIZE);
    for (unsigned i = 0; i < map->branch_count; i++)
        if (memcmp(map->branches[i].id, parsed.bytes, BRANCH_ID_SIZE) == 0)
            return generation <= map->branches[i].last ? generation : 0;
    return 0;
}

// ---- changes ----

// Returns the first part from `part` on that has changed since a generation, or part_count.
static uint64_t change_map_next(const struct change_map *map, uint32_t since, uint64_t part)
{
    while (part < map->part_count) {
        if (LOAD(map->groups[part / GROUP]) < since)
            part = (part / GROUP + 1) * GROUP;
        else if (LOAD(map->parts[part].generation) < since)
            part++;
        else
            return part;
    }
    return map->part_count;
}

bool change_map_has_changes(const struct change_map *map, uint32_t since)
{
    return change_map_next(map, since, 0) < map->part_count;
}

void change_map_collect(const struct change_map *map, uint32_t since, struct block_changes *changes)
{
    const bool is_exact = since >= LOAD(map->exact);
    for (uint64_t at = 0; (at = change_map_next(map, since, at)) < map->part_count; at++)
        block_changes_mark_word(changes, at, is_exact ? LOAD(map->parts[at].blocks) : UINT64_MAX);
}

// ---- individual blocks ----

int change_map_follow(struct change_map *map)
{
    if (map->follower)
        return 0;
    struct change_follower *follower = calloc(1, sizeof(*follower));
    if (!follower || block_changes_init(&follower->fresh, map->size) ||
        block_changes_init(&follower->taken, map->size)) {
        change_follower_free(follower);
        return -ENOMEM;
    }
    STORE(map->follower, follower);
    return 0;
}

// Clears `from`, and marks its blocks in `to` unless that is NULL.
static void change_follower_move(struct block_changes *from, struct block_changes *to)
{
    for (uint64_t word = 0; (word = block_changes_next(from, word)) < from->word_count; word++) {
        const uint64_t blocks = block_changes_take(from, word);
        if (to)
            block_changes_mark_word(to, word, blocks);
    }
}

struct block_changes *change_map_collect_blocks(const struct change_map *map, uint32_t since,
                                                bool has_advanced)
{
    struct change_follower *follower = map->follower;
    struct block_changes *taken = &follower->taken;
    if (since != follower->first) {
        change_follower_move(taken, NULL);
        if (since != follower->last)
            change_map_collect(map, since, taken);
        follower->first = since;
    }
    change_follower_move(&follower->fresh, taken);
    follower->last = has_advanced ? LOAD(map->generation) : 0;
    return taken;
}

// ---- the encoded form ----

// Encodes the part `first` together with the equal ones behind it. Returns their number.
static uint32_t change_map_encode_run(const struct change_map *map, uint64_t first,
                                      struct byte_writer *w)
{
    const struct change_part *run = &map->parts[first];
    const uint32_t generation = LOAD(run->generation);
    const uint64_t blocks = LOAD(run->blocks);
    uint32_t count = 1;
    while (first + count < map->part_count && count < UINT32_MAX &&
           LOAD(run[count].generation) == generation &&
           (generation < LOAD(map->exact) || LOAD(run[count].blocks) == blocks))
        count++;
    byte_writer_u64(w, first);
    byte_writer_u32(w, count);
    byte_writer_u32(w, generation);
    byte_writer_u64(w, blocks);
    return count;
}

void change_map_encode(const struct change_map *map, uint32_t since, struct byte_writer *w)
{
    byte_writer_u64(w, map->size);
    byte_writer_u32(w, LOAD(map->exact));
    byte_writer_u32(w, map->branch_count);
    for (unsigned i = 0; i < map->branch_count; i++) {
        byte_writer_bytes(w, map->branches[i].id, BRANCH_ID_SIZE);
        byte_writer_u32(w, map->branches[i].last);
    }
    for (uint64_t at = 0; (at = change_map_next(map, since, at)) < map->part_count;)
        at += change_map_encode_run(map, at, w);
}

static bool change_map_read_points(struct change_map *map, struct byte_reader *r)
{
    const uint32_t exact = byte_reader_u32(r), count = byte_reader_u32(r);
    uint32_t last = 0;
    if (count > BRANCHES)
        return false;
    for (unsigned i = 0; i < count; i++) {
        byte_reader_bytes(r, map->branches[i].id, BRANCH_ID_SIZE);
        map->branches[i].last = byte_reader_u32(r);
        if (map->branches[i].last <= last)
            return false;
        last = map->branches[i].last;
    }
    if (!exact || exact > last || last < LOAD(map->generation) || last > GENERATION_LIMIT)
        return false;
    map->branch_count = count;
    STORE(map->exact, exact);
    STORE(map->generation, last);
    return true;
}

bool change_map_merge(struct change_map *map, const void *data, size_t length)
{
    struct byte_reader r;
    byte_reader_init(&r, data, length);
    if (byte_reader_u64(&r) != map->size || !change_map_read_points(map, &r))
        return false;
    for (uint64_t at = 0; byte_reader_left(&r);) {
        const uint64_t first = byte_reader_u64(&r);
        const uint32_t count = byte_reader_u32(&r), generation = byte_reader_u32(&r);
        const uint64_t blocks = byte_reader_u64(&r);
        if (first < at || first > map->part_count || count > map->part_count - first ||
            !generation || generation > LOAD(map->generation) || !blocks)
            return false;
        for (at = first; at < first + count; at++)
            change_map_set(map, at, generation, blocks);
    }
    return !r.failed;
}
