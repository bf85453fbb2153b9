// The mark of an overlay's image: 64 bytes after the disk's last sector, with the ID of its map
// (docs/reference/disk-map.md). The guest can't reach these bytes, and a copy of the file has them.
// So ferry recognizes a copy that is missing its map, and an image that another program has
// replaced.
//
// Overlays of clusters have no mark, and neither have those made before there were marks.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "base/ids.h"

enum { OVERLAY_MARK_SIZE = 64 };

// Returns the bytes of an overlay's disk, for the size of its image.
static inline uint64_t overlay_disk_size(uint64_t file_size)
{
    return file_size - file_size % 512;
}

// Whether the file ends with a mark. `id` gets the ID of its map.
bool overlay_mark_read(int fd, struct uuid *id);
// The same by the file's name.
bool overlay_mark_exists(const char *path);
// Returns the size of a file without its mark, for the size with it.
uint64_t overlay_mark_subtract(const char *path, uint64_t file_size);
// Checks that the image belongs to this map. If another program grew the image, moves the mark to
// its new end, so the caller must not hold the image's lock yet. Returns 0 or -errno with a
// message: -ESTALE for another map's mark, and -ENODATA if the mark is missing.
struct block_map_header;
int overlay_mark_check(const char *path, const struct block_map_header *map, struct error *err);
// Writes the mark after a disk of `size` bytes, durably, which grows the image. Erases an
// earlier mark. Returns 0 or -errno.
int overlay_mark_write(int fd, uint64_t size, const struct uuid *id);
