// Keeps the entries of this host's pools up to date, and proves them to other hosts
// (cluster/records/storage_proofs.h).
//
// The host's record is the only state. Storage can hang, so a worker examines the markers: once a
// minute, and whenever the entries, the machines or the other hosts ask for something new. Locks
// exist only for some seconds, while hosts that see the same marker have different proofs.
#pragma once

#include "cluster/records/storage_proofs.h"
#include "cluster/worker/worker_start.h"

struct host_storage {
    // Results, for the agent.
    char *text;          // for `storage` in the host's record; NULL: keep the record's
    json_t *directories; // as in the host's record
    json_t *survey;      // storage_survey()
    uint64_t version;    // changes with these two
    bool is_busy;        // poll again soon

    uint64_t hosts_version; // of the records from which the survey was made
    uint64_t polled_version;
    bool publishes_survey;
    // By machine: {"version", "since", "files": {NAME: {"key", "path", "base", "is_new"}},
    // "needed": [NAME], "missing": {"name", "why"}}
    json_t *uses;
    json_t *keys;    // the set of keys that need an entry, besides this host's pools
    json_t *request; // of the last worker
    json_t *tried;   // the set of keys for which that worker has printed a result
    char *output;    // what it has printed, or NULL
    struct worker_process process;
    pid_t killed[8]; // workers that haven't been reaped yet; 0: unused
    // On CLOCK_BOOTTIME:
    uint64_t started_at, pending_since, attempt_at;
    uint64_t attempt; // changes when the hosts should compare their locks again
};

// Reads what other hosts have, and where this host's machines have their disks. `all` is the shared
// view, which is filtered on a client host.
void host_storage_learn(struct host_storage *storage, const struct record_view *all,
                        bool is_filtered, const char *host, const json_t *facts);
// Starts the worker when it is due, and takes its results.
void host_storage_poll(struct host_storage *storage, const struct host_entry *self,
                       const json_t *facts);
// Whether the pool of a new disk of this machine is still waiting for its marker or its proof.
bool host_storage_is_awaited(const struct host_storage *storage, const char *uuid);
// Returns {"name", "why"} for a file in a pool that the machine's next start needs but can't use,
// or NULL. The object is valid until the next call that changes `storage`.
const json_t *host_storage_missing_file(const struct host_storage *storage, const char *uuid);
// Whether one of the machine's files is in a pool that is unreadable, unmounted or replaced.
bool host_storage_has_failed_pool(const struct host_storage *storage, const char *uuid);
// Adds "error" to those pools of the facts whose directory is missing its marker.
void host_storage_add_errors(const struct host_storage *storage, json_t *facts);
// Makes the next poll resolve all paths again, because the host's pools may have changed.
void host_storage_forget_paths(struct host_storage *storage);
void host_storage_close(struct host_storage *storage);
