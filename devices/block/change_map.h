// Says in which generation each part of a disk last changed (docs/internals/snapshots.md).
//
// A point names the beginning of a generation. It has a random part, so that no other map knows it,
// not even a copy of this map that has continued elsewhere.
//
// Invariant: a write is marked after it has finished, in the generation of that time.
//
// Threads: the disk's I/O thread marks, and one other thread calls everything else. After
// change_map_advance(), that thread waits for the I/O thread once. Only then has the earlier
// generation all of its marks.
#pragma once

#include "base/bytes.h"
#include "base/ids.h"
#include "devices/block/block_changes.h"

struct change_map;

// Makes a map without changes for a disk of `size` bytes. Returns NULL with errno.
struct change_map *change_map_create(uint64_t size);
// NULL is allowed.
void change_map_free(struct change_map *map);
uint64_t change_map_size(const struct change_map *map);

// Marks a range of bytes. Returns BLOCK_CHANGES_WORD for each part of that size that changes for
// the first time in this generation.
uint64_t change_map_mark(struct change_map *map, uint64_t offset, uint64_t length);
// The current generation. The first one is 1.
uint32_t change_map_generation(const struct change_map *map);
// Starts the next generation. With `is_exact`, it becomes the map's exact generation.
void change_map_advance(struct change_map *map, bool is_exact);
// Changes since this generation are known in blocks of DIRTY_BLOCK_SIZE, and earlier ones in parts
// of BLOCK_CHANGES_WORD.
uint32_t change_map_exact_generation(const struct change_map *map);

// Writes the point of a generation that has begun, and returns `out`.
char *change_map_point(const struct change_map *map, uint32_t generation, char out[UUID_TEXT_SIZE]);
// Returns the generation of a point, or 0 if the map doesn't know the text. `point` may be NULL.
uint32_t change_map_find(const struct change_map *map, const char *point);
// Whether anything has changed in the generation `since` (at least 1) or later.
bool change_map_has_changes(const struct change_map *map, uint32_t since);
// Marks at least those changes in `changes`.
void change_map_collect(const struct change_map *map, uint32_t since,
                        struct block_changes *changes);

// Starts tracking individual blocks for a replica, unless the map already does. The I/O thread
// notices by the next change_map_advance(). Returns 0 or -ENOMEM.
int change_map_follow(struct change_map *map);
// Like change_map_collect(), for a map that is followed. The result is exact if `since` is the same
// as in the previous call, or is the generation that began just before that call, which
// `has_advanced` indicates. The map owns the result, and overwrites it in the next call.
struct block_changes *change_map_collect_blocks(const struct change_map *map, uint32_t since,
                                                bool has_advanced);

// Appends the map's points and those changes (docs/reference/disk-map.md).
void change_map_encode(const struct change_map *map, uint32_t since, struct byte_writer *w);
// Takes the points of an encoded map, and adds its changes. No thread may mark meanwhile. Returns
// false if the bytes are invalid or for another size: the map must be freed then.
bool change_map_merge(struct change_map *map, const void *data, size_t length);
