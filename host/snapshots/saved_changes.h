// A machine's file with its maps of changes (vmm/disks/change_file.h) is beside its snapshots. The
// file only saves time, so snapshots and backups also work if it can't be made.
#pragma once

#include "host/snapshots/snapshots.h"

// Opens the file for reading and writing. Returns a descriptor or -errno.
int saved_changes_open(const struct snapshot_home *home, bool create);
// Passes the file to a running machine, which saves its maps there when it stops.
void saved_changes_pass(const struct snapshot_home *home, struct control_client *machine);
