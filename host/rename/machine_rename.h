// Renames a stopped machine on this host (docs/internals/inventory.md#renaming-a-machine).
#pragma once

#include "vmm/runtime_dir.h"

// Renames `from` to `to`, or finishes that rename if it was interrupted. `runtime_dir` is as for
// saved_machine_path(). Returns 0, or -errno with a message that tells which name the machine has.
int machine_rename(const struct runtime_dir *dir, const char *runtime_dir, const char *from,
                   const char *to, struct error *err);
// Renames the old copy of a machine that is returning under another name. Leaves the runtime
// directory alone, so the caller may hold either name. Returns as machine_rename().
int machine_rename_old_copy(const char *runtime_dir, const char *from, const char *to,
                            struct error *err);
