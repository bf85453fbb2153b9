// Questions about the whole cluster: is there capacity for a failure, and should machines migrate?
//
// The answers take up to a second or two in a large cluster. So they are computed from a copy of
// the placement, while the manager continues with the shared view.
#pragma once

#include "cluster/api/api.h"

// Returns an object with "room", "balance" and "warnings" for cluster.status, or NULL on error.
// call->view must have all records. If it is the shared view, it is empty afterwards.
json_t *survey_cluster(struct api_call *call);
// Adds the warning of a cluster that should keep capacity for a failure, but has none.
void survey_add_warning(const json_t *survey, json_t *warnings);
// Whether the store would lose its majority with this host. `store` answers REQUEST_MEMBERS.
bool survey_store_needs(const json_t *store, const char *host);
// Adds "protected", "protection" and "violations" to call->result, as if the machine were running.
// Uses the view as survey_cluster() does. Returns 0, or -errno with a message in call->err.
int survey_add_protection(struct api_call *call, const struct machine_entry *entry);

// Call this before reading the view in which a change is checked for capacity. If two such changes
// don't see each other, the store then rejects one of them, which is checked again.
int survey_serialize(struct api_call *call, struct change *change);
// For record_rules_check() in a cluster that keeps capacity: refuses the change if it starts or
// grows the machine `uuid`, and that would use up the capacity. `before` has the machine's current
// records.
int survey_admit(struct api_call *call, const struct machine_entry *before, const char *uuid,
                 struct change *change);
