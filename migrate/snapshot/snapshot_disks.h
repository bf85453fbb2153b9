// Copies the files that a machine writes to, for a snapshot, while the guest uses them.
//
// A whole copy of a disk starts with all of the disk's data, or shares its blocks if the file
// system can do that. A layer starts with what has changed since a point (change_map.h). Then
// both get what the guest has written meanwhile, in rounds. The last round is in the pause. Small
// files are copied in the pause: the maps of overlays and the UEFI variables.
//
// The buffer for the last changes of a backup is such a layer, too. It has large blocks and a
// limited size, and needn't be durable.
//
// Threads: begin, limit, set_points and end on the main thread, while the machine is held.
#pragma once

#include "base/error.h"
#include "devices/block/block_changes.h"
#include "devices/block/block_map.h"
#include "migrate/snapshot/snapshot_output.h"
#include "vmm/machine.h"

enum { SNAPSHOT_FILES_LIMIT = 2 * MACHINE_DISKS_LIMIT + 1 };

struct snapshot_file_copy {
    char *path; // as the machine's configuration has it
    int fd;     // the copy: an empty file, or a layer that has what changed until `point`
    int map_fd; // says which blocks the layer has; -1: a whole copy
    // Results: the original as it was in the pause, and the point of that moment.
    uint64_t size, changed_ns;
    char point[UUID_TEXT_SIZE];
    // The rest is for snapshot_disks.c.
    int from;
    int disk;      // whose image this is; -1: another file
    uint64_t unit; // what a write of the guest changes at least, in bytes
    bool is_overlay;
    bool is_served;                // a qcow2 disk: its server has the contents, and the copy is raw
    struct block_changes *changes; // what is left to copy; NULL: no disk
    struct block_map map;          // of a layer
};

struct snapshot_disks {
    uint64_t buffer_limit; // for a backup: the bytes that all layers may take. Else 0
    bool is_replica;       // with `buffer_limit`: track individual blocks, for a replica
    bool is_dump; // only memory and vCPUs are saved, so no disk is copied, drained or flushed
    uint64_t buffered;
    struct machine *machine;
    struct snapshot_file_copy files[SNAPSHOT_FILES_LIMIT];
    unsigned count;
    uint8_t *buffer;
};

// Starts with `buffer_limit`, `files` and `count` set. Call snapshot_disks_end() also after a
// failure.
int snapshot_disks_begin(struct snapshot_disks *disks, struct machine *machine, struct error *err);
// Whether the disk `index` is copied.
bool snapshot_disks_have(const struct snapshot_disks *disks, unsigned index);
// Copies what has changed since the last round, or everything in the first one.
int snapshot_disks_round(struct snapshot_disks *disks, struct snapshot_output *output, bool first,
                         struct error *err);
// How many bytes the next round would copy.
uint64_t snapshot_disks_left(const struct snapshot_disks *disks);
// Limits how many bytes of all disks may change in a second; 0: no limit.
void snapshot_disks_limit(struct snapshot_disks *disks, uint64_t bytes_per_second);
// Writes the copies to stable storage, because a flush in the pause could have to wait for them.
int snapshot_disks_sync(struct snapshot_disks *disks, struct error *err);
// Starts a generation in the map of each disk, in the pause.
int snapshot_disks_set_points(struct snapshot_disks *disks, struct error *err);
// The last step, in the pause.
int snapshot_disks_finish(struct snapshot_disks *disks, struct snapshot_output *output,
                          struct error *err);
// Writes the maps of the layers, after the pause.
int snapshot_disks_save_maps(struct snapshot_disks *disks, struct error *err);
// Closes the files. Their results stay. May be called again.
void snapshot_disks_end(struct snapshot_disks *disks);
