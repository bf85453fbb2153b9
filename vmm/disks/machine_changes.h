// The maps of changes of a running machine's disks (docs/internals/snapshots.md). A disk has none
// until a snapshot or a backup asks for one. `index` is a disk's position in the configuration.
//
// Threads: the main thread.
#pragma once

#include "vmm/disks/change_file.h"
#include "vmm/machine.h"

// A member of struct machine. Initialize with {0}.
struct machine_changes {
    struct machine_disk_changes {
        struct change_map *map;
        enum change_loss loss;
        bool is_arriving;             // a migration hasn't sent all of the map yet
        struct change_stamp unlocked; // the image when the machine unlocked it
        struct change_stamp paused;   // the image when the machine was paused
        uint64_t backing;             // machine_changes_set_backing()
    } disks[MACHINE_DISKS_LIMIT];
    int fd; // the file for the machine's exit; 0: none
    bool is_unlocked, is_paused;
    uint64_t limit; // machine_changes_limit()
};

// ---- the file ----

// `sum` is the disk's change_stamp_sum_backing(). The files' locks keep that true.
void machine_changes_set_backing(struct machine *machine, unsigned index, uint64_t sum);
// Loads the saved maps. The disks are locked, and the guest hasn't run.
void machine_changes_load(struct machine *machine, int fd);
// Takes over the file in which the maps will be saved, and voids its contents.
void machine_changes_keep(struct machine *machine, int fd);
// Saves the maps of a machine that has stopped, if the disks are still its own.
void machine_changes_save(struct machine *machine);

// ---- snapshots and backups ----

// Returns the disk's map, which is new if the disk has had none of its current size. The map is
// valid until the loop continues. Returns NULL with a message.
const struct change_map *machine_changes_get(struct machine *machine, unsigned index,
                                             struct error *err);
// Like change_map_advance(), for a disk that has a map. Returns the new generation.
uint32_t machine_changes_advance(struct machine *machine, unsigned index, bool is_exact);
// Like change_map_follow(), for a disk that has a map.
int machine_changes_follow(struct machine *machine, unsigned index, struct error *err);
enum change_loss machine_changes_loss(const struct machine *machine, unsigned index);
void machine_changes_void(struct machine *machine, unsigned index, enum change_loss loss);
// Limits what change_map_mark() may return for each disk in a second; 0: no limit.
void machine_changes_limit(struct machine *machine, uint64_t bytes_per_second);
// Returns the descriptor of the disk's image, which stays the machine's, or -1.
int machine_changes_image_fd(const struct machine *machine, unsigned index);
// Does block_overlay_write_unsaved() if the disk is an overlay. Returns 0 or -errno.
int machine_changes_write_overlay(struct machine *machine, unsigned index, int fd);

// ---- migrations ----

bool machine_changes_has_map(const struct machine *machine, unsigned index);
// Encodes what has changed in the disk's map since the generation *next, which is 1 at first, and
// updates *next. Returns false if the disk has no map.
bool machine_changes_send(struct machine *machine, unsigned index, uint32_t *next,
                          struct byte_writer *w);
// Adds such bytes to the map of a machine that hasn't run. The map counts only after the last ones.
// `is_copy`: the disk is another file than the source's. Returns false if the bytes are invalid.
bool machine_changes_receive(struct machine *machine, unsigned index, const void *data,
                             size_t length, bool is_last, bool is_copy);

// ---- for vmm/ ----

// Call these before the disks are unlocked, and after they are locked.
void machine_changes_unlocking(struct machine *machine);
void machine_changes_locked(struct machine *machine);
// Call these when the devices have become quiet for a pause, and before they continue. People pause
// a machine to work on its disk, so a file that changes meanwhile loses its map.
void machine_changes_paused(struct machine *machine);
void machine_changes_resuming(struct machine *machine);
// Frees the map of a disk whose device was removed. The later disks move up by one.
void machine_changes_remove(struct machine *machine, unsigned index);
// Frees everything, after the devices.
void machine_changes_destroy(struct machine *machine);
