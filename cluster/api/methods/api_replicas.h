// The parts of the API's methods that concern replicas.
#pragma once

#include "cluster/api/methods.h"

// Applies the parameters "replica" and "max_loss_ns" to a machine's record.
int api_replicas_read_params(struct api_call *call, struct machine_record *machine);
// Fails unless the machine can be replicated once its record is `after`. `entry` may be blank.
int api_replicas_check(struct api_call *call, const struct machine_entry *entry,
                       const struct machine_record *after);
// Rejects a "replica" parameter that would delete the current replica, unless the machine's own
// disks are intact or "force" is set. Reads the machine's records.
int api_replicas_check_removal(struct api_call *call);
// Rejects growing a running machine's disk `id` if it's lost or damaged, because its replica would
// have to be compared with all of it.
int api_replicas_check_growth(struct api_call *call, const struct machine_entry *entry,
                              const char *id);
// Rejects the deletion of a machine if it would keep a disk of which only the replica is available.
// Unless `keeps_all`, only the disks that a user named are kept.
int api_replicas_check_deletion(struct api_call *call, const struct machine_entry *entry,
                                bool keeps_all);
// Returns a new object with the machine's replication settings and recorded state, or NULL if it
// isn't replicated.
json_t *api_replicas_describe(const struct machine_entry *entry);
// Adds a warning for each host that still has disks from before a failover.
void api_replicas_warn_of_lost_disks(const struct record_view *view, json_t *warnings);
