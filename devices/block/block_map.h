// A map of the blocks of a disk that were written since a named point. It is kept in a file of
// its own beside the image: IMAGE.map (docs/reference/disk-map.md has the format).
//
// Bits are only ever set. A new point starts a new file. So after a power failure, any mixture of
// old and new bytes of a page of the map is a valid state, and pages need no checksum and no
// journal. What is left to the user of the map is the order between a block and its bit. The bit
// says that the image has the block's contents. So the data must be durable before the bit is: mark
// after the write has completed, stage, sync the image, write the staged pages, sync the map.
//
// The map does no writes itself: the caller passes them to the host together with its other I/O.
//
// Threads: one thread at a time.
#pragma once

#include <stdbool.h>
#include <stdint.h>
#include <sys/uio.h>

#include "base/error.h"
#include "base/files/file_stamp.h"
#include "base/ids.h"

enum {
    BLOCK_MAP_PAGE = 4096, // the header, and the unit in which the map is written
    BLOCK_MAP_POINT_SIZE = 64,
    BLOCK_MAP_SMALLEST_BLOCK = 4096,
    BLOCK_MAP_LARGEST_BLOCK = 1 << 20,
};

#define BLOCK_MAP_MAGIC "ferryMAP"

enum block_map_kind {
    BLOCK_MAP_OVERLAY = 1, // the image has the marked blocks, and the base has the others
    BLOCK_MAP_COPY = 2,    // the image has everything. It began as a copy of its base
};

// The digest of a base, and the status of its file when the digest was computed (block_base.h).
struct block_digest {
    bool is_known;
    uint8_t sha256[32];
    struct file_stamp stamp;
};
enum { BLOCK_DIGEST_SIZE = 76 }; // in a file
void block_digest_encode(const struct block_digest *digest, uint8_t bytes[BLOCK_DIGEST_SIZE]);
// Bytes that aren't a valid record decode as an unknown digest.
void block_digest_decode(const uint8_t bytes[BLOCK_DIGEST_SIZE], struct block_digest *digest);

// Only `base_digest` ever changes.
struct block_map_header {
    enum block_map_kind kind;
    uint32_t block_size; // bytes, a power of two
    struct uuid id;      // of this map
    bool has_mark;       // the image ends with that ID (overlay_mark.h)
    char point[BLOCK_MAP_POINT_SIZE];
    // The base as it was at that point: its bytes, and the time of its last change (0: unknown).
    uint64_t base_size, base_changed_ns;
    struct block_digest base_digest;
};

// Chooses a block size for a new map of a disk with `size` bytes.
uint32_t block_map_choose_block_size(uint64_t size);
// Returns the size in bytes of the largest disk that the map can describe.
uint64_t block_map_size_limit(const struct block_map_header *header);
// Fails with -EFBIG if the disk at `path` is an overlay and `size` exceeds that limit.
int block_map_check_size(const struct block_map_header *header, const char *path, uint64_t size,
                         struct error *err);
// Writes the header of a new map, whose blocks are all unmarked, to an empty file and syncs it. 0
// or -errno.
int block_map_write_header(int fd, const struct block_map_header *header);
// Replaces the base's digest in a header, if it differs. After a power failure, the header has the
// old or the new one. 0 or -errno.
int block_map_update_digest(int fd, const struct block_digest *digest);
// Reads a header. Errors name the file `name`.
int block_map_read_header(int fd, const char *name, struct block_map_header *header,
                          struct error *err);

struct block_map {
    struct block_map_header header;
    unsigned block_shift;
    uint64_t blocks; // of the disk
    uint64_t *bits;  // block n is bit n % 64 of word n / 64
    uint8_t *saved;  // the map as it is in the file or, for the staged pages, will be
    uint8_t *pages;  // enum page_state (block_map.c) for each page of the map
    uint64_t page_count;
    uint64_t changed;   // number of pages with bits that aren't staged yet
    uint64_t unwritten; // number of staged pages
    uint64_t next;      // no page before this one is staged
};

// Reads the map of a disk with `size` bytes. Refuses a damaged file and one that doesn't fit the
// disk.
int block_map_load(struct block_map *map, int fd, const char *name, uint64_t size,
                   struct error *err);
void block_map_free(struct block_map *map);
// Reads the file again and adds its bits, after another process may have written it.
int block_map_reload(struct block_map *map, int fd, const char *name, struct error *err);
// Adapts the map to a disk that has grown. No write of a staged page may be under way. 0 or -errno.
int block_map_grow(struct block_map *map, uint64_t size);

// Returns how many bytes from `offset` on have the same state, at most `length` (not 0). *marked
// returns that state. The range lies on the disk. Any thread may call this, because bits are only
// set: another thread sees an unmarked range that may have bits by now.
uint64_t block_map_run(const struct block_map *map, uint64_t offset, uint64_t length, bool *marked);
// Whether the block of this byte is marked.
static inline bool block_map_has(const struct block_map *map, uint64_t offset)
{
    uint64_t block = offset >> map->block_shift;
    return map->bits[block / 64] >> block % 64 & 1;
}
// Marks all blocks of the range.
void block_map_mark(struct block_map *map, uint64_t offset, uint64_t length);

// Saving. Stage takes a copy of the pages with new bits. Then the caller writes the staged pages:
// `next` returns the next piece in *data and its place in the file, or false if none is left, and
// `written` reports success. After a failure, the same pages come again. Bits that are set
// meanwhile belong to the next stage.
void block_map_stage(struct block_map *map);
bool block_map_next(const struct block_map *map, struct iovec *data, uint64_t *file_offset);
void block_map_written(struct block_map *map, const struct iovec *data);
// Stages and writes all changed pages, for a caller that may wait. It doesn't sync. Returns 0 or
// -errno.
int block_map_save(struct block_map *map, int fd);
// Writes the pages with bits that the map's file may be missing to another file, for
// block_map_reload(). Any thread; bits that are being set may be missing. Returns 0 or -errno.
int block_map_write_unsaved(const struct block_map *map, int fd);
// Whether the file is missing bits.
static inline bool block_map_is_unsaved(const struct block_map *map)
{
    return map->changed > 0 || map->unwritten > 0;
}
