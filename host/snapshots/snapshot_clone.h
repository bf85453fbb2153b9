// Makes a second machine from a named snapshot (host/snapshots/snapshots.h).
//
// The clone has copies of the disks, a new UUID, new MAC addresses, and, if ferry set up the
// original's login, a new seed: cloud-init then makes a new host name, machine ID and host keys.
// The clone boots from its disks. The snapshot's memory isn't used, because a guest that continues
// would keep the addresses and keys of the original machine.
#pragma once

#include "base/error.h"

// Saves the new machine without starting it. Returns 0, or -errno with a message, in which case no
// new machine is left.
int snapshot_clone(const char *runtime_dir, const char *machine, const char *snapshot,
                   const char *name, struct error *err);
