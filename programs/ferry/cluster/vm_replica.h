// The command line's side of replication.
#pragma once

#include <jansson.h>

#include "programs/ferry/options.h"

// Returns a new list of the replicas of one machine, or of all if `name` is NULL, as `replica.list`
// does. The live numbers are omitted if a host is slow to respond. Returns NULL on failure.
json_t *vm_replica_list(const struct common_options *common, const char *name);
// Shows what a start from the machine's replica would lose, and asks for confirmation unless `yes`
// is set. Returns 0, or -errno with a message.
int vm_replica_confirm_start(const struct common_options *common, const char *name, bool yes,
                             struct error *err);
// If the machine has a replica, prints how to recover a deleted disk from it.
void vm_replica_suggest_recovery(const struct common_options *common, const char *name);
