// Checks the files that a user adds to a machine, by asking the hosts that could have them.
#pragma once

#include "cluster/api/api.h"

// Fails if a file that `after` adds to `entry` is missing, or if its host is ambiguous. Otherwise
// records that host as the holder in `change`. Returns 0, or -errno with a message in call->err.
int named_files_check(struct api_call *call, const struct machine_entry *entry,
                      const struct machine_record *after, struct change *change);
// Whether the first start must search for the machine's disks, because no host is known to hold
// them. They may have been copied into place after they were named, or been named under 0.4.0.
bool named_files_are_unchecked(const struct machine_entry *entry);
