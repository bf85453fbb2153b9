// A disk that starts as a read-only base image. Its own image has only the blocks that were
// written since, at the same offsets as on the disk: a sparse file. A map beside it says which
// (block_map.h). docs/internals/disks.md explains the order of writes.
//
// The base is a plain raw disk: it can't have a base itself.
//
// The files are opened and checked by name with block_overlay_open(), before the machine's sandbox.
#pragma once

#include <limits.h>
#include <stdbool.h>

#include "base/error.h"
#include "devices/block/block_backend.h"

enum block_overlay_kind {
    BLOCK_OVERLAY_NONE, // a plain raw image
    BLOCK_OVERLAY_COPY, // the same, which began as a reflink copy of its base
    BLOCK_OVERLAY_NEEDED,
};

// Writes the path of the map to `out`. -ENAMETOOLONG if it doesn't fit.
int block_overlay_map_path(const char *path, char out[PATH_MAX]);
// Reads the header of the image's map. Returns 0, or -errno with a message.
struct block_map_header;
int block_overlay_read_map(const char *path, struct block_map_header *header, struct error *err);
// Finds out what the existing image at `path` is, by its mark or its map. Returns an enum
// block_overlay_kind or -errno.
int block_overlay_find_kind(const char *path, struct error *err);
// Whether the file with the name of the image's map is ferry's, even a damaged or unfinished one.
bool block_overlay_has_map(const char *path);
// Reads the image's map, checks that it can describe a disk of `size` bytes (0: any size), and runs
// overlay_mark_check(). Returns 0 or -errno with a message.
int block_overlay_check(const char *path, uint64_t size, struct error *err);
// Fails if a disk with this base has lost its map, or needs a base that is missing or has changed.
// Doesn't lock the image, and does nothing if `base` is NULL or "". Returns 0 or -errno with a
// message.
int block_overlay_check_base(const char *path, const char *base, struct error *err);
// Like block_overlay_check_base(), but `base` can't be NULL. With `samples`, it also reads a block
// of the image and of its base from their drives, if they have any data.
int block_overlay_check_files(const char *path, const char *base, bool samples, struct error *err);
// Returns -EINVAL with the message for an overlay that was named without its base.
int block_overlay_refuse_alone(const char *path, struct error *err);
// Writes the map of a new disk of `size` bytes, whose base is open as `base_fd`, and makes it
// durable, along with a base that is a regular file. `base` is the base's path, or NULL if the
// image has all of the base, which then isn't flushed. `mark` is the ID in the image's mark, or
// NULL. Returns 0 or -errno.
int block_overlay_create_map(const char *path, int base_fd, uint64_t size, const char *base,
                             const struct uuid *mark, struct error *err);
// Makes qemu-img refuse an image that it would take for a whole raw disk: writes a qcow2 header
// with an unknown feature to the first sector, whose block must be unmarked. 0 or -errno.
int block_overlay_write_warning(int fd);
// Opens the base, locks it shared, and opens the map of an image. Refuses a base that has changed
// since the disk was made, and an image that doesn't belong to the map. Fills the last two
// descriptors of `files`. 0 or -errno.
int block_overlay_open(const char *path, const char *base, const struct block_file_config *config,
                       struct block_files *files, struct error *err);
// The same for only the base, by the header of the image's map. Returns a descriptor or -errno.
int block_overlay_open_base(const char *path, const char *base, struct block_map_header *map,
                            const struct block_file_config *config, struct error *err);

// Creates the backend. On success it owns the descriptors. `config` is that of the image.
int block_overlay_create(struct block_backend **backend, const struct block_files *files,
                         const char *name, const struct block_file_config *config,
                         struct error *err);
// Like block_overlay_create(), on top of a backend that carries out requests to all files of the
// disk; for tests too. `map_fd` belongs to that backend.
int block_overlay_create_above(struct block_backend **backend, struct block_backend *files,
                               int map_fd, const char *name, struct error *err);
// Does block_map_write_unsaved() for the map of an overlay's backend.
int block_overlay_write_unsaved(const struct block_backend *backend, int fd);
