// What the guest has written to each disk since a point, such as the last snapshot. So the next
// snapshot needs to read only that (docs/internals/disks.md).
//
// A point is a random ID. The dirty bits are only in memory: they are lost when the process ends or
// a migration starts. Code that clears dirty bits renews the point first. So an unchanged point
// proves that no dirty bit is missing.
//
// Threads: the main thread.
#pragma once

#include "base/ids.h"
#include "devices/block/block_changes.h"
#include "vmm/machine.h"

struct dirty_map {
    struct block_changes changes;
    uint64_t size; // of the disk's file
    char point[UUID_TEXT_SIZE];
};

struct dirty_maps {
    struct machine *machine;
    struct dirty_map disks[MACHINE_DISKS_LIMIT]; // in any order: disks come and go
};

// Returns the dirty map of the disk `index`, whose file has `size` bytes. Tracking starts now, with
// a new point, if the disk has no map of this size, or if `anew` is set. Returns NULL with errno.
struct dirty_map *dirty_maps_get(struct dirty_maps *dirty, unsigned index, uint64_t size,
                                 bool anew);
// Gives the dirty bits a new point. Returns 0 or -errno.
int dirty_maps_renew(struct dirty_map *dirty);
// Stops tracking all disks. No snapshot or migration is in progress.
void dirty_maps_end(struct dirty_maps *dirty);
