// Replication jobs: files in the runtime directory through which the agent controls the processes
// that send and receive replicas (docs/internals/replication.md). These processes outlive ferryd.
//
// A process locks its job's file for as long as it runs. The agent cancels a job by replacing or
// deleting that file and killing the lock's owner, so each process must be safe to kill at any
// time.
//
// A job is a JSON object with "key", a value that changes whenever the process has to restart, and
// "runtime_dir". The jobs of a machine also have:
//
//   machine       its UUID
//   description   its configuration, with this host's paths
//   copied        one bit for each disk that is replicated
//   files         the paths of its local read-only files
//   contents      identifies those disks and files. Both hosts must agree on it
//   epoch         in which the machine last claimed its disks
//   expected      as from disk_expectation_to_json()
//   failover      as from replica_describe_failover(), if there was one
//   storage       as from storage_expect(), except for the sender of a running machine
//   directory     where a replica keeps its log and state (replica_files.h)
//   peer          identifies the other host's certificate, or ""
#pragma once

#include <jansson.h>
#include <limits.h>
#include <stdbool.h>

#include "base/error.h"

#define REPLICA_JOBS_DIRECTORY ".replicas" // in the runtime directory

#define REPLICA_LISTENER "listener" // the name of the job that accepts connections
#define REPLICA_SENDER   ".send"    // these two follow a machine's UUID in the names of its jobs
#define REPLICA_RECEIVER ".receive"

// ---- for ferryd ----

// Installs `job` unless the current one has the same key, and starts the worker `task` for it if no
// process holds it. With a NULL `task`, the listener starts one. Returns 0 or -errno with a
// message.
int replica_job_assign(const char *runtime_dir, const char *name, const char *task, json_t *job,
                       struct error *err);
// Cancels every job whose name isn't in the set `wanted`.
void replica_jobs_cancel_others(const char *runtime_dir, const json_t *wanted);
// Returns a new reference to the job's last report, or NULL. `suffix` may be "".
json_t *replica_job_read_report(const char *runtime_dir, const char *name, const char *suffix);

// ---- for workers ----

struct replica_job {
    json_t *request; // owned
    int fd;
    char path[PATH_MAX];
};

// Reads a job without claiming it. Returns 0, or -ENOENT if there is none.
int replica_job_open(struct replica_job *job, const char *runtime_dir, const char *name,
                     const char *suffix);
// Claims the job until this process exits. `displaces` kills a process that already has it. Returns
// false if the job is taken or was canceled.
bool replica_job_claim(const struct replica_job *job, bool displaces);
// Whether the job still exists. The agent can't kill processes in another PID namespace.
bool replica_job_is_current(const struct replica_job *job);
// Publishes a report, to which this adds the job's key. Takes ownership of `report`.
void replica_job_report(const struct replica_job *job, json_t *report);
