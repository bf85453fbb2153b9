// Checks the files that a user adds to a machine, by asking the hosts that could have them.
#pragma once

#include "cluster/api/api.h"

// Fails if a file that `after` adds to `entry` is missing, or if its host is ambiguous. Otherwise
// records that host as the holder in `change`. Returns 0, or -errno with a message in call->err.
int named_files_check(struct api_call *call, const struct machine_entry *entry,
                      const struct machine_record *after, struct change *change);
