// Recognizes the base of an overlay by its contents (docs/internals/disks.md).
//
// The overlay's map has the base's digest, and the inode, size and times that the base had when
// that digest was computed. The base is read again only if one of these differs. A large base
// also gets a cache, BASE.ferry-digest, so that it is read once for all of its overlays.
#pragma once

#include "base/error.h"
#include "devices/block/block_map.h"

// Fills the members of a new map's header that describe the base. `base` is the path of `base_fd`;
// with NULL, no digest is computed. Computing one also flushes the file. Returns 0 or -errno with a
// message.
int block_base_describe(int base_fd, const char *base, struct block_map_header *header,
                        struct error *err);
// Checks that the base has the contents from which the disk at `path` was made, and brings
// header->base_digest up to date. Returns 0, -ESTALE or another -errno, with a message.
int block_base_check(int base_fd, const char *base, const char *path,
                     struct block_map_header *header, struct error *err);
// Opens a file that is empty or starts with a digest, which it stores in `cached`. Returns a
// descriptor or -errno. Rejects other contents, which must not be overwritten, and any owner other
// than the caller or the owner in `of_base`, because a stranger could vouch for a changed base.
int block_base_open_record(const char *path, const struct stat *of_base, int flags,
                           struct block_digest *cached);
// Writes the cache of a file that will become a base, so that no machine's start has to read the
// file. A failure only costs that time.
void block_base_prepare(const char *base);
