// FILE.ferry-owner lies beside a file of UEFI variables that a user has named for a cluster's
// machine. A migration overwrites the target's file only with this evidence
// (docs/internals/inventory.md).
//
// The owner file has "ferryVO1", the UUID of the machine that has locked the variables last, and
// their stamp from when the machine unlocked them (u64 size, mtime and ctime, little-endian). The
// stamp is zero until then. Damage can only make a migration fail, so writes aren't synced.
#pragma once

#include <stdbool.h>

#include "base/error.h"
#include "base/ids.h"

// Opens or creates the owner file of the variables at `path`. Returns a descriptor or -errno.
int variables_owner_open(const char *path);
// Records that the machine writes to the variables from now on. `fd` may be negative.
void variables_owner_claim(int fd, const struct uuid *machine);
// Ends that claim, and records the stamp of the variables `vars_fd`.
void variables_owner_release(int fd, int vars_fd, const struct uuid *machine);
// Whether a machine is using the variables at `path`.
bool variables_are_locked(const char *path);
// For the target of a migration: checks that the file at `path` is missing, is the source's, or is
// as the machine has left it. Claims a missing file. Returns 0, or -EEXIST with a message.
int variables_owner_admit(const char *path, const struct uuid *machine, struct error *err);
