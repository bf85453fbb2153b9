// Remembers that a machine with backups was removed while it was on this host. That proves that the
// machine runs nowhere, so a restore may give its identity to a new one. A machine that is merely
// missing may have migrated.
//
//   DIR/backed-up/UUID    empty while the machine exists, and then the time of its removal and
//                         its lineage
//
// DIR is the data directory. `runtime_dir` is as for saved_machine_path().
#pragma once

#include "vmm/config/machine_config.h"

// Asks for a proof at the machine's removal, and voids an earlier one. Returns 0 or -errno.
int removal_proof_watch(const char *runtime_dir, const struct uuid *uuid);
// Call this after the removal. `was_here`: the machine hadn't migrated, or begun to.
void removal_proof_record(const char *runtime_dir, const struct machine_config *config,
                          bool was_here);
// Voids a proof, because the machine exists again, or under another name.
void removal_proof_void(const char *runtime_dir, const struct uuid *uuid);
// Returns when the machine was removed, in nanoseconds since 1970, or 0 without a proof.
uint64_t removal_proof_find(const char *runtime_dir, const struct uuid *uuid,
                            struct machine_lineage *lineage);
