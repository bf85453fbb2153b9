// Starts the deletion of a machine. pending_cleanup.h completes it.
#pragma once

#include "cluster/records/view.h"

// The prefix of a tombstone's reason if the machine has migrated to another cluster, and wasn't
// deleted by a user. Agents compare this stored text, including those of 0.4.0: don't reword it.
#define TOMBSTONE_DEPARTED "it has migrated to "

// Which of the disks that the cluster has made for a machine are deleted with the machine.
enum deleted_disks {
    DELETE_NO_DISKS,
    DELETE_NEXT_DISKS,    // those that its next start would have had, with their old copies
    DELETE_PRESENT_DISKS, // those that it runs with, which a migration has copied
    DELETE_ALL_DISKS,     // also detached disks and diverged copies
};

// Adds the machine's tombstone to a change, and returns it. The tombstone lists the files to
// remove. No files are removed with DELETE_NO_DISKS, or if the records are from a backup and show
// an unfinished inbound migration.
struct tombstone_record *change_add_tombstone(struct change *change,
                                              const struct machine_entry *entry,
                                              enum deleted_disks which);
// Whether `user` has a disk or a base that the cluster has made for the machine `entry`, and would
// delete with it.
bool tombstone_deletes_disk_of(const struct machine_entry *entry,
                               const struct machine_record *user);
// Whether the path is "POOL:NAME-1f2e3d4c" or lies below it. The cluster generates such paths for
// the machine called `name`.
bool tombstone_is_named_for(const char *path, const char *name);
// Whether an attached disk is deleted with the machine `name`. This decides both what the tombstone
// lists and what `ferry rm` prints.
bool tombstone_deletes_disk(const char *path, const char *name);
// Whether the hosts are about to delete the volume at `path`, or have done so.
bool tombstone_deletes_path(const struct tombstone_record *tombstone, const char *path);
