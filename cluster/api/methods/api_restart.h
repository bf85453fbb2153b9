// Tries the next start of a running machine.
#pragma once

#include "cluster/api/methods.h"
#include "cluster/placement/placement.h"
#include "host/machines/machine_trial.h"

struct restart_place {
    bool fits;                      // also true if the placement can't be computed
    char host[NAME_LIMIT + 1];      // the host that the placement would choose, or ""
    char reason[RECORD_TEXT_SIZE];  // why no host fits
    enum placement_reason obstacle; // why the preferred host doesn't fit
};

// Finds out where the machine would start as `record` describes it, if it ended now: on the host
// `preferred` if it fits there. The machine's current resources count as free. call->view must have
// all records. Replaces the result of an earlier api_placement().
struct restart_place api_restart_place(struct api_call *call, const struct machine_entry *entry,
                                       const struct machine_record *record, const char *preferred);
// Sets `obstacle` if the machine should be running but no host could start it with its deferred
// growth. Fails only if the records can't be read.
int api_restart_check_growth(struct api_call *call, const struct machine_entry *entry,
                             struct error *obstacle);
// Returns 1 if the machine could still start on `host`, 0 if not, or -errno. Reads all records
// itself. Unless `change` is NULL, the store rejects it if any capacity is taken in the meantime.
// Unless `obstacle` is NULL, it receives the reason for a result of 0.
int api_restart_still_fits(struct api_call *call, const struct machine_entry *entry,
                           const char *host, struct change *change,
                           enum placement_reason *obstacle);

struct restart_trial {
    bool is_restore;  // a snapshot replaces the disks, so they may be missing
    bool is_of_disks; // only compares the files that the machine has open with its disks' paths
    bool is_tried_on_own_host; // the caller has run the trial on the machine's present host
    bool needs_answer;         // a host that can't be asked is an obstacle
    // Where the machine starts next. If it is "", the trial chooses a host. It stays "" if the
    // machine has no guest to lose.
    char host[NAME_LIMIT + 1];
    struct error obstacle;            // a result: what would prevent the start
    char untried[TRIAL_UNTRIED_SIZE]; // a result: as in struct machine_trial
};

// Runs a trial start for a machine that has a guest. call->view must have the hosts. Returns an
// error only if the records can't be read.
int api_restart_try(struct api_call *call, const struct machine_entry *entry,
                    struct restart_trial *trial);
// Returns a new request for cluster_trial_run() on this host, or NULL with a message in call->err.
json_t *api_restart_describe_trial(struct api_call *call, const struct machine_entry *entry);
