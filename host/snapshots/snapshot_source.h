// A snapshot that is open for reading. Restores, copies, exports and checks all read through it.
//
// A path in a snapshot's record is a label, and never names a file to write to. Disks are found by
// their UUID in the machine's current configuration.
//
// Functions with `err` return 0, or -errno with a message: -EBADMSG if data is damaged.
#pragma once

#include "host/snapshots/snapshot_layers.h"
#include "host/snapshots/snapshots.h"

struct snapshot_source {
    struct snapshot_home home;
    const char *name;
    int snapshots; // the directory of all snapshots
    int lock;      // blocks merges
    json_t *record;
    struct machine_config then, present; // the configuration in the snapshot, and the current one
    // The settings that the machine would have started with at that time. Its disks aren't used.
    struct machine_config next;
    bool has_memory;
    bool has_own_paths; // this host has checked the files and networks of `then`
};

// Call snapshot_source_close() even after a failure.
int snapshot_source_open(struct snapshot_source *source, const struct snapshot_home *home,
                         const char *name, struct error *err);
void snapshot_source_close(struct snapshot_source *source);
#define auto_source __attribute__((cleanup(snapshot_source_close)))

// Whether a disk in a snapshot's record and a disk of the machine are the same disk. If one of them
// has no UUID, as in ferry 0.2, their paths decide.
bool snapshot_is_same_disk(const struct snapshot_home *home, const struct disk_config *then,
                           const struct disk_config *now);
// Returns the disk of source->present that corresponds to this disk of source->then, or NULL.
const struct disk_config *snapshot_source_find_disk(const struct snapshot_source *source,
                                                    const struct disk_config *then);
// Whether this CPU model would let a snapshot from another host enable nested virtualization. In a
// cluster, the rules for the machine's record decide that instead.
bool snapshot_source_forbids_cpu(const struct snapshot_source *source, const char *cpu_model);
// Whether ferry has made this disk of source->present as the machine's seed.
bool snapshot_disk_is_seed(const struct disk_config *disk, const struct uuid *machine);
bool snapshot_source_is_seed(const struct snapshot_source *source, const struct disk_config *disk);
// Opens a writable disk of source->then as its guest saw it, with its base. `check`: first compares
// all of its data with the checksums.
int snapshot_source_open_disk(const struct snapshot_source *source, const struct disk_config *then,
                              bool check, struct block_reader *reader, struct error *err);
// Opens the file with the memory and the devices. The caller closes it even after a failure.
int snapshot_source_open_state(const struct snapshot_source *source, struct snapshot_layers *state,
                               struct error *err);
// Compares the state file with its checksums.
int snapshot_source_check_state(const struct snapshot_source *source, struct error *err);

// Writes the copy of the file `path` to the new file `to`, durably, and with its original
// modification time.
int snapshot_source_copy_file(const struct snapshot_source *source, const char *path,
                              const char *to, struct error *err);
// Writes that copy to the open file `to`. If `to` is -1, the copy is only checked.
int snapshot_source_read_file(const struct snapshot_source *source, const char *path, int to,
                              struct error *err);
// Like snapshot_source_copy_file(), for a writable disk. If it is an overlay, its map is written to
// `map_to`, and *base receives the path of its base, which is checked, and belongs to `source`.
// Otherwise *base is NULL. A cluster's machine keeps its configuration, so it gets a standalone
// copy if that configuration no longer names the base.
int snapshot_source_copy_disk(const struct snapshot_source *source, const struct disk_config *then,
                              const char *to, const char *map_to, const char **base,
                              struct error *err);
// Whether the snapshot has UEFI variables, under the path source->then.firmware_vars.
bool snapshot_source_has_variables(const struct snapshot_source *source);
// Fails with -ENOSPC if copies of the snapshot's disks wouldn't fit beside the disks of `config`.
// `from` has the snapshot's disk for each of those, or NULL.
int snapshot_source_check_space(const struct snapshot_source *source,
                                const struct disk_config *const *from,
                                const struct machine_config *config, struct error *err);
