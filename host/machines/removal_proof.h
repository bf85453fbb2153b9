// Remembers that a machine with backups was removed while it was on this host. That proves that the
// machine runs nowhere, so a restore may give its identity to a new one. A machine that is merely
// missing may have migrated.
//
//   DIR/backed-up/UUID    the time of the machine's removal, or 0 while it exists; its lineage;
//                         and its name
//
// A second machine can have the same UUID, as after `ferry restore --file --name`. Its removal
// proves nothing, so only that of the named machine counts. Version 0.3.0 has written no name.
//
// DIR is the data directory. `runtime_dir` is as for saved_machine_path().
#pragma once

#include "vmm/config/machine_config.h"

// Asks for a proof at the machine's removal, and voids an earlier one. Does nothing if another
// machine with this UUID is watched already. Returns 0 or -errno.
int removal_proof_watch(const char *runtime_dir, const struct machine_config *config);
// Call this after the removal. `was_here`: the machine hadn't migrated, or begun to.
void removal_proof_record(const char *runtime_dir, const struct machine_config *config,
                          bool was_here);
// Voids a proof, because the machine exists again, perhaps under a new `name`. Returns 0 or -errno.
int removal_proof_void(const char *runtime_dir, const struct uuid *uuid, const char *name);
// Watches the machine under its new name, if it was watched as `old_name`. Returns 0 or -errno.
int removal_proof_rename(const char *runtime_dir, const struct machine_config *config,
                         const char *old_name);
// Returns when the machine was removed, in nanoseconds since 1970, or 0 without a proof.
uint64_t removal_proof_find(const char *runtime_dir, const struct uuid *uuid,
                            struct machine_lineage *lineage);
