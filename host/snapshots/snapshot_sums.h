// Checksums of a file in a snapshot (docs/reference/disk-map.md). They cover what a reader gets
// from all layers together. So they also notice a damaged map or a wrong parent, and no merge
// changes them. They detect accidents, not forgery.
//
// The checksum of a piece of 1 MiB is the XOR of those of its blocks, and zeroes count as 0. So
// holes cost nothing, and a layer's checksums follow from its parent's and the changed blocks.
//
// Functions return 0 or -errno.
#pragma once

#include "devices/block/block_reader.h"

// Initialize with {0}.
struct snapshot_sums {
    struct snapshot_sum {
        uint64_t piece, value;
    } *pieces; // in ascending order. A missing piece has the value 0
    size_t count, capacity;
};

void snapshot_sums_free(struct snapshot_sums *sums);
#define auto_sums __attribute__((cleanup(snapshot_sums_free)))

// Adds data to a struct snapshot_sums, in ascending order.
block_reader_visitor snapshot_sums_add;
// Reads all data of a file.
int snapshot_sums_compute(struct snapshot_sums *sums, struct block_reader *file);
// Updates the checksums of the contents below a layer so that they include the layer.
int snapshot_sums_apply_layer(struct snapshot_sums *sums, struct block_reader *layers);
// Turns the checksums of the whole copy `parent` into those of the whole copy `file`. Reads only
// the pieces that they don't share by reflinks. Both have the same size.
int snapshot_sums_apply_copy(struct snapshot_sums *sums, int parent, struct block_reader *file);
// Returns -EBADMSG with a message if the checksums differ. Changes `found`.
int snapshot_sums_compare(struct snapshot_sums *found, const struct snapshot_sums *expected,
                          struct error *err);

// Returns the CRC-32C of the checksums in their file format. The snapshot's record keeps it.
uint32_t snapshot_sums_crc(const struct snapshot_sums *sums);
// Writes and syncs a new file in the directory `dir`.
int snapshot_sums_save(const struct snapshot_sums *sums, int dir, const char *name);
// Reads the checksums of a file of `size` bytes. Returns -EBADMSG if they are damaged.
int snapshot_sums_load(struct snapshot_sums *sums, int dir, const char *name, uint64_t size,
                       uint32_t crc);
