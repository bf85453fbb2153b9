// What other methods need from vm.check_restart.
#pragma once

#include "cluster/api/methods.h"

struct restart_place {
    bool fits;                     // also true if the placement can't be computed
    char host[NAME_LIMIT + 1];     // the host that the placement would choose, or ""
    char reason[RECORD_TEXT_SIZE]; // why no host fits
};

// Finds out where the machine would start as `record` describes it, if it ended now. The machine's
// current resources count as free. call->view must have all records. Replaces the result of an
// earlier api_placement().
struct restart_place api_restart_place(struct api_call *call, const struct machine_entry *entry,
                                       const struct machine_record *record);
// Returns a new request for cluster_trial_run() on this host, or NULL with a message in call->err.
json_t *api_restart_describe_trial(struct api_call *call, const struct machine_entry *entry);
