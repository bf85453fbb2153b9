// Before a machine's first start, its image must be copied to its disk, and its pool volumes must
// be created. A worker process does this, because downloads can be long and storage can hang. The
// machine gets no process and no new epoch until the worker has finished.
//
// The worker only creates files that don't exist yet. So nothing goes wrong if it also runs on
// another host, or if it is killed at any time. It exits with the agent's thread.
#pragma once

#include "cluster/agent/local_machines.h"
#include "cluster/worker/worker_start.h"

struct preparation {
    struct worker_process process;
    bool done;         // the machine can start
    bool had_proof;    // for stale_copies.h: the holder was using the disks when the last worker
                       // started
    unsigned failures; // for stale_copies.h
    // When a worker that has failed may start again, or old_copies.h ends its own; CLOCK_BOOTTIME.
    uint64_t again_ns;
    // Until then, a worker that is stopped gets SIGTERM instead of SIGKILL; CLOCK_BOOTTIME.
    uint64_t kill_ns;
    uint64_t replica_ms;         // after a replica was promoted: the time of its state
    bool is_replica_modified;    // and whether another program has written to it since
    uint64_t epoch;              // of the owner record for which the worker was started
    uint64_t mod;                // revision of the machine record for which the worker was started
    char text[RECORD_TEXT_SIZE]; // the worker's progress, or its error
};

// Whether a worker still has to run: the machine starts from an image for the first time, needs new
// volumes, or gets its disks from a snapshot or its replica.
bool preparation_is_needed(struct preparation *preparation, const struct local_machines *machines,
                           const struct machine_entry *entry);
// Does nothing if the worker is already running.
int preparation_start(struct preparation *preparation, struct local_machines *machines,
                      const struct record_view *view, const struct machine_entry *entry,
                      struct error *err);
// Starts a removal as cluster_disk_remove() does it. Takes ownership of `removal`.
int preparation_remove(struct preparation *preparation, struct local_machines *machines,
                       const char *uuid, json_t *removal, struct error *err);
// Starts removing the files and volumes of a deleted machine. Its tombstone names them. Those
// that `users` (cluster/records/disk_users.h) need are kept.
int preparation_undo(struct preparation *preparation, struct local_machines *machines,
                     const struct machine_entry *entry, json_t *users, struct error *err);
// Returns disk_users_describe() for all machines as of now, or NULL if the caller must try again
// later: a client host has to read the other hosts' machines first.
struct agent_driver;
json_t *preparation_read_users(struct agent_driver *driver);
// Updates `text` and `done`. Returns -EAGAIN while the worker runs, 0 if it doesn't, and -EIO if it
// has failed since the last call.
int preparation_poll(struct preparation *preparation);
// Kills the worker. If it doesn't exit immediately, preparation_poll() reaps it later.
void preparation_stop(struct preparation *preparation);
