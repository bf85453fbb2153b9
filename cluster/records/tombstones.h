// Starts the deletion of a machine. pending_cleanup.h completes it.
#pragma once

#include "cluster/records/view.h"

// The prefix of a tombstone's reason if the machine has migrated to another cluster, and wasn't
// deleted by a user.
#define TOMBSTONE_DEPARTED "it has migrated to "

// Which of the disks that the cluster has made for a machine are deleted with the machine.
enum deleted_disks {
    DELETE_NO_DISKS,
    DELETE_NEXT_DISKS,    // those that its next start would have had, with their old copies
    DELETE_PRESENT_DISKS, // those that it runs with, which a migration has copied
    DELETE_ALL_DISKS,     // also detached disks and diverged copies
};

// Adds the machine's tombstone to a change, and returns it. It names the files that the cluster has
// made for the machine, unless they all stay, or the records are those of an offer from a backup.
struct tombstone_record *change_add_tombstone(struct change *change,
                                              const struct machine_entry *entry,
                                              enum deleted_disks which);
// Whether `user` has a disk or a base that the cluster has made for the machine `entry`, and would
// delete with it.
bool tombstone_deletes_disk_of(const struct machine_entry *entry,
                               const struct machine_record *user);
// Whether the path is or lies in "POOL:NAME-1f2e3d4c", as ferry names files for such a machine.
bool tombstone_is_named_for(const char *path, const char *name);
