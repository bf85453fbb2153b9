// The beginning of a machine's deletion. pending_cleanup.h has its end.
#pragma once

#include "cluster/records/view.h"

// How the reason of a tombstone begins if no user has deleted the machine: another cluster has it.
#define TOMBSTONE_DEPARTED "it has migrated to "

// Adds the machine's tombstone to a change, and returns it. It names the files that the cluster has
// made for the machine, unless `keeps_disks`, or the records are those of an offer from a backup.
struct tombstone_record *change_add_tombstone(struct change *change,
                                              const struct machine_entry *entry, bool keeps_disks);
// Whether `user` has a disk or a base that the cluster has made for the machine `entry`, and would
// delete with it.
bool tombstone_deletes_disk_of(const struct machine_entry *entry,
                               const struct machine_record *user);
