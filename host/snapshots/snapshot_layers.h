// The contents of a file in a snapshot: a whole copy, or a layer over the parent snapshot's
// contents (docs/internals/snapshots.md).
//
//   N                  a whole copy. If it exists, the other two are ignored
//   N.layer, N.map     the blocks that are set in the map, each at its offset. A hole there is zero
//   N.sums             the checksums of the contents (snapshot_sums.h)
//
// N is the file's number in its snapshot. A layer has the same size as the file below it.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "host/snapshots/snapshot_sums.h"

// Each open layer takes a descriptor. After this many layers, the next snapshot is a whole copy.
enum { SNAPSHOT_LAYERS_LIMIT = 256, SNAPSHOT_FILE_NAME_SIZE = 32 };

// Initialize with {0}.
struct snapshot_layers {
    struct block_reader reader;
    unsigned numbers[SNAPSHOT_LAYERS_LIMIT]; // N of each layer
    struct snapshot_sums sums;               // the expected checksums of the contents
    bool has_sums;                           // snapshots of ferry 0.2 have none
};

// Writes "N" with a suffix to `out`, and returns `out`.
char *snapshot_layers_name(unsigned number, const char *suffix, char out[SNAPSHOT_FILE_NAME_SIZE]);
// Whether the snapshot in the directory `dir` has this file as a layer: 1, 0 or -errno.
int snapshot_layers_is_layer(int dir, unsigned number);
// Opens a file of the snapshot in `dir`, and puts it below the others. `flags` are O_RDONLY or
// O_RDWR. Returns 0 or -errno with a message.
int snapshot_layers_add(struct snapshot_layers *layers, int dir, unsigned number, int flags,
                        struct error *err);
void snapshot_layers_close(struct snapshot_layers *layers);
#define auto_layers __attribute__((cleanup(snapshot_layers_close)))

// The following functions need a complete chain of layers, down to a whole copy. They return 0 or
// -errno.

// Writes the contents to the empty file `to`, and checks them. If `to` is -1, it only checks them.
// Fails with a message; -EBADMSG if a checksum is wrong.
int snapshot_layers_extract(struct snapshot_layers *layers, int to, struct error *err);
// Creates the files of an empty layer in `dir`, for a disk of `size` bytes.
int snapshot_layers_create(int dir, unsigned number, uint64_t size);
// Writes to the layer each block of `disk` that differs from `below`. The layer isn't synced.
// Returns -EBADMSG if `below` is damaged.
int snapshot_layers_compare(struct snapshot_layers *below, struct block_reader *disk, int dir,
                            unsigned number);
// Calls block_overlay_write_warning() for a complete layer, unless the layer uses its first block.
int snapshot_layers_add_warning(const struct block_layer *layer);
// Makes the top layer (of the snapshot in `dir`) independent of the layer below it (of the snapshot
// in `below_dir`). Both must be open for writing. The top snapshot's contents stay the same at
// every moment, even after a power failure. `is_last`: nothing else needs the lower layer, so it
// may be overwritten.
int snapshot_layers_merge(struct snapshot_layers *layers, int dir, int below_dir, bool is_last);
// Removes a layer that a whole copy has replaced.
void snapshot_layers_remove(int dir, unsigned number);
