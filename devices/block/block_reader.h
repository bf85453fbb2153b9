// The one reader of disks outside their machine: a raw image, an overlay with its base, or the
// layers of a snapshot. Each is a stack of files. A file with a map has the blocks that the map
// marks, and the files below it have the others. The lowest file has no map. The base of an overlay
// lies on top, and has the blocks that the overlay's map doesn't mark. So the overlay's image can
// consist of layers itself.
//
// Threads: one thread at a time.
#pragma once

#include <stddef.h>
#include <stdint.h>

#include "base/error.h"
#include "devices/block/block_backend.h"
#include "devices/block/block_map.h"

enum {
    BLOCK_READER_BLOCK = BLOCK_MAP_SMALLEST_BLOCK,
    BLOCK_READER_PIECE = BLOCK_MAP_LARGEST_BLOCK,
};

// A whole disk that isn't a raw file, such as a qcow2 disk behind its server.
struct block_source {
    // Returns 0 or -errno.
    int (*read)(struct block_source *source, uint8_t *buffer, size_t length, uint64_t offset);
    // Skips the holes from *offset on, and returns the length of the data there, or 0 at the end.
    uint64_t (*find_data)(struct block_source *source, uint64_t *offset);
    void (*close)(struct block_source *source);
    uint64_t size;
};

struct block_layer {
    int fd;
    struct block_source *source; // instead of `fd`, which is -1; or NULL
    uint64_t size;
    bool is_whole; // it has no map
    bool is_base;
    struct block_map map;
    uint64_t hole_begin, data_begin, data_end; // the last hole that was found, and the data behind
};

// Initialize with {0}.
struct block_reader {
    struct block_layer *layers; // the newest first
    size_t count, capacity;
    uint64_t size; // of the disk
};

// Puts a file below the others, and takes over `fd`, also on failure. `map_fd` stays the caller's;
// -1: the file is whole. Returns 0, or -errno with a message that names `name`.
int block_reader_add(struct block_reader *reader, int fd, int map_fd, const char *name,
                     struct error *err);
// Whether the lowest file is whole.
bool block_reader_is_complete(const struct block_reader *reader);
// Turns a complete reader of an overlay's image into one of the disk. Otherwise like
// block_reader_add().
int block_reader_add_base(struct block_reader *reader, int fd, int map_fd, const char *name,
                          struct error *err);
// Makes a complete reader of a disk's files, and takes them over, also on failure. The base may be
// missing, in which case reading its blocks fails with -EBADF. Returns 0, or -errno
// with a message that names `name`.
int block_reader_open(struct block_reader *reader, const struct block_files *files,
                      const char *name, struct error *err);
// Makes a complete reader of a source, and takes that over, also on failure. Returns 0 or -ENOMEM.
int block_reader_open_source(struct block_reader *reader, struct block_source *source);
void block_reader_close(struct block_reader *reader);

// The following functions need a complete reader.

// Returns a view of the files below the first one, of which there must be some. Don't close it.
struct block_reader block_reader_below(const struct block_reader *reader);
// What lies behind the end of the disk is zero. Returns 0 or -errno.
int block_reader_read(const struct block_reader *reader, uint8_t *buffer, size_t length,
                      uint64_t offset);
// Skips the holes from *offset on, and returns the length of the data there. Returns 0, with
// *offset at `end`, if there are only holes up to `end`. The data consists of whole blocks, except
// at `end`, lies within one piece, and may be zero, too.
size_t block_reader_find_data(struct block_reader *reader, uint64_t *offset, uint64_t end);
// Returns how many bytes of the disk may be data.
uint64_t block_reader_count_data(struct block_reader *reader);

// Forgets where the holes are, because a machine has written to the files.
void block_reader_forget_holes(struct block_reader *reader);

// Gets data that block_reader_find_data() has found. Returns 0 or -errno.
typedef int block_reader_visitor(void *opaque, const uint8_t *data, size_t length, uint64_t offset);
// Reads all data of a range, in ascending order. Returns 0 or the first -errno.
int block_reader_visit(struct block_reader *reader, uint64_t offset, uint64_t end,
                       block_reader_visitor *visit, void *opaque);
