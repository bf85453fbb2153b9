// A disk whose image is still arriving (docs/internals/images.md). Another process fills it, chunk
// by chunk (cluster/worker/disk_filler.h). The machine holds each request until its chunks are
// there.
//
//   DISK        a symbolic link to nothing. So no other program, and no older ferry, can take the
//               disk for a complete one. At the end, DISK.part replaces it
//   DISK.part   the raw disk
//   DISK.chunks the header; a byte for each chunk, 1 if it is there; and then the number (u32) of
//               each chunk that the guest has used, in that order. Only the machine appends these
//
// Two rules keep the guest's data safe over a power failure. The filler marks a chunk only after
// its data is durable. The guest writes to a chunk only after its chunk flag is durable.
#pragma once

#include <limits.h>

#include "devices/block/block_backend.h"

#define BLOCK_INCOMPLETE_LINK   "its-image-has-not-arrived"
#define BLOCK_INCOMPLETE_DATA   ".part"
#define BLOCK_INCOMPLETE_CHUNKS ".chunks"

enum {
    BLOCK_INCOMPLETE_CHUNK = 256 << 10,
    BLOCK_INCOMPLETE_HEADER = 128, // bytes before the chunk flags
};

struct block_incomplete_header {
    bool complete;   // the disk has its name
    uint32_t chunks; // of the image. The disk may be larger
    char list[65];   // the digest of the image's list of pieces
};

// Both return 0 or -errno. -EBADMSG: the file is damaged, or has another version.
int block_incomplete_read_header(int fd, struct block_incomplete_header *header);
int block_incomplete_write_header(int fd, const struct block_incomplete_header *header);

// Whether the disk with this path is incomplete.
bool block_incomplete_exists(const char *path);
// Writes the path of one of its files, and returns it. It is empty if it doesn't fit.
const char *block_incomplete_path(const char *path, const char *suffix, char out[PATH_MAX]);
// Returns the path of the file that has the beginning of a disk, which may be incomplete.
const char *block_incomplete_find_data(const char *path, char out[PATH_MAX]);
// Like block_image_open(), into `files`. An incomplete disk gets DISK.chunks instead of a base.
// Returns 0 or -errno with a message.
int block_incomplete_open(const char *path, const struct block_file_config *config,
                          struct block_files *files, struct error *err);

// Creates the backend of an incomplete disk. On success it owns the descriptors.
int block_incomplete_create(struct block_backend **backend, const struct block_files *files,
                            const char *name, const struct block_file_config *config,
                            struct error *err);
// Whether a backend of any kind still lacks parts of its image. Any thread.
bool block_is_incomplete(const struct block_backend *backend);
