// Builds the configuration that a snapshot of a single host's machine stores, and the configuration
// after a restore.
//
// A machine's process may be hostile. So its answers and the memory that it has saved only say
// what hardware the guest sees. Files and networks of the host come from the host's own records.
//
// Functions return 0 or -errno with a message.
#pragma once

#include "host/snapshots/snapshot_source.h"

// Starts the placeholder path of a file that a migrated machine no longer has. No real file can
// have such a path.
#define SNAPSHOT_DETACHED "/dev/null/detached-"

struct restore_plan {
    struct machine_config config; // the machine after the restore
    // For each disk of `config`: the snapshot's disk to restore it from, or NULL to leave it as is.
    const struct disk_config *from[MACHINE_DISKS_LIMIT];
};

// Plans the restore of a snapshot, and changes nothing. With `memory`, the machine gets the devices
// that its guest has seen. Adds a sentence to the array `notes` for each disk that is added or
// removed. The caller frees plan->config, even after a failure.
int snapshot_describe_restored(struct restore_plan *plan, const struct snapshot_source *source,
                               bool memory, json_t *notes, struct error *err);
// Fills `next`, which may be zeroed, with the configuration for the next start of a machine that
// continues from the snapshot's memory as `continued`: it has the changes that were pending when
// the snapshot was taken. Adds a sentence to `notes` if that undoes later changes.
int snapshot_describe_next(struct machine_config *next, const struct machine_config *continued,
                           const struct snapshot_source *source, json_t *notes, struct error *err);
// The same for a machine that was restored without memory as `restored`. The result only differs
// for libvirt clients, which expect the disks of the persistent definition.
int snapshot_describe_persistent(struct machine_config *next, const struct machine_config *restored,
                                 const struct snapshot_source *source, struct error *err);
// Appends a copy of `disk` with this number and without a fixed PCI slot.
int snapshot_describe_disk(struct machine_config *config, const struct disk_config *disk,
                           unsigned number, struct error *err);
// Snapshots without checksums identify a read-only disk only by its modification time, which a
// migration changes. Returns what snapshot_seal_read_only_disk() returns, if the disk is still
// unchanged since the snapshot, and otherwise NULL.
json_t *snapshot_describe_read_only(const struct snapshot_source *source,
                                    const struct disk_config *then);
