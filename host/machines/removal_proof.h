// Remembers that a machine with backups was removed while it was on this host. That proves that the
// machine runs nowhere, so a restore may give its identity to a new one. A machine that is merely
// missing may have migrated.
//
//   DIR/backed-up/UUID    empty while the machine exists, and then the time of its removal
//
// DIR is the data directory. `runtime_dir` is as for saved_machine_path().
#pragma once

#include "base/ids.h"

// Asks for a proof at the machine's removal, and voids an earlier one. Returns 0 or -errno.
int removal_proof_watch(const char *runtime_dir, const struct uuid *uuid);
// Call this after the removal. `was_here`: the machine hadn't migrated, or begun to.
void removal_proof_record(const char *runtime_dir, const struct uuid *uuid, bool was_here);
// Whether the machine was removed after it was last seen, in nanoseconds since 1970.
bool removal_proof_exists(const char *runtime_dir, const struct uuid *uuid, uint64_t last_seen_ns);
