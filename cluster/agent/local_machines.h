// The machines' processes on this host. The agent finds them by their locks, and talks to them over
// their control sockets. In the runtime directory a machine of the cluster has its UUID as its
// name.
//
// A process whose directory was removed, or is in another runtime directory, is found in /proc
// (process_search.h). It keeps running, and the agent reaches its socket through /proc.
//
// A start is visible from its fork on, because the new process inherits a lock on DIR/.start-UUID.
// So an agent that was restarted neither overlooks a start nor repeats it.
//
// All calls must come from one thread. They may wait for a machine, but only for a short time.
#pragma once

#include <jansson.h>

#include "cluster/agent/agent.h"
#include "cluster/agent/process_search.h"
#include "cluster/agent/resize_step.h"
#include "devices/lease.h"
#include "host/disks/disk_evidence.h"
#include "vmm/runtime_dir.h"

struct local_link;
struct local_spawn;
struct local_lost;
struct sleeper;

struct local_machines {
    struct runtime_dir dir;
    char program[PATH_MAX]; // ferry-machine
    char boot_id[UUID_TEXT_SIZE];
    const char *name;    // this host's name in the cluster
    const char *host;    // this host's identity
    const char *trace;   // for tests: directory for execution traces, or NULL
    const json_t *facts; // this host's facts, including its pools; may be NULL
    json_t *cluster;     // how workers get images from other hosts (image_context.h); may be NULL
    const char *listen;  // for migrations: "tcp://ADDRESS:0" or "tls://ADDRESS:0"
    const char *ports;   // the ports in `listen`
    const char *advertised; // `listen` as other hosts reach it, up to the colon before the port
    const char *certificate, *key, *ca; // with tls://
    const struct sleeper *sleeper;      // woken by the machines' events; or NULL
    struct local_link *links;
    struct local_spawn *spawns;
    struct process_search search;
    struct local_lost *lost; // machines without their directory
};

// If `program` is NULL, machines are started with what machine_program_find() finds.
int local_open(struct local_machines *machines, const char *runtime_dir, const char *program,
               const char *boot_id, struct error *err);
void local_close(struct local_machines *machines);
// Collects the results of starts that have finished. Call it regularly.
void local_reap(struct local_machines *machines);
// Visits the UUID of each machine here that may belong to the cluster, even if it isn't alive.
int local_list(struct local_machines *machines,
               int (*visit)(const char *uuid, bool alive, void *opaque), void *opaque,
               struct error *err);

struct local_report {
    struct local_view view;
    struct process_size size;
    bool searched;                 // /proc was searched, and has no process of the machine
    bool settled;                  // the machine is running, and sends an event on any change
    bool is_blocked;               // the guest can't run until what `reason` names has changed
    char state[24];                // as the machine reports it, or ""
    char reason[RECORD_TEXT_SIZE]; // how it exited, why its start failed, or what it waits for
};
// *report must be empty or hold the previous call's result, which avoids repeated work: a machine
// without a process isn't searched for again, and a `settled` machine isn't queried unless it has
// sent an event.
void local_query(struct local_machines *machines, const char *uuid, struct local_report *report);
// Returns the devices of the machine's process, or JSON's null. The caller releases the value.
json_t *local_list_devices(struct local_machines *machines, const char *uuid);

struct local_start {
    const char *uuid, *name;
    const char *config_text; // JSON
    const char *path_policy; // the path access policy (cluster/records/path_policy.h)
    const char *networks; // what the guest may reach by --net user; NULL: as the configuration says
    uint64_t epoch, deadline_ns;
    // No deadline for the guest; a receiver still waits for its source only until `deadline_ns`.
    bool unbounded;
    bool offline;        // its guest never runs: the process only migrates its disks
    const char *restore; // path of a snapshot to restore; NULL or "": boot
    bool force;          // restore even if a disk has changed since the snapshot
    // One bit for each disk that the machine hasn't used before. A receiver gets copies of these
    // disks.
    uint32_t new_disks;
    struct copy_rules {
        uint32_t pinned_disks; // read-only disks that a receiver copies if they are missing
        uint32_t creatable_files, unshared_files,
            guarded_files; // these and the next are as in struct receiver
        bool needs_variables;
    } copy_rules;
    struct disk_expectation expected;
    json_t *markers;       // for storage_markers_check(); borrowed, may be NULL
    struct error obstacle; // if it has a code, the start fails with this message
    bool from_cluster;     // a receiver's source is in another cluster, and connects through ferryd
    uint64_t snapshot_bytes; // with `from_cluster`: what its snapshots may store
};
// Writes the path of the socket through which a machine migrates to another cluster (outbound.h).
// Returns 0 or -ENAMETOOLONG.
int local_outbound_path(const struct local_machines *machines, const char *uuid,
                        char out[PATH_MAX]);
// Writes the path of the machine's control socket to `out`. Returns 0 or -ENAMETOOLONG.
int local_control_path(const struct local_machines *machines, const char *uuid, char out[PATH_MAX]);
// Starts launching a machine.
int local_spawn(struct local_machines *machines, const struct local_start *start,
                struct error *err);
// Starts launching a receiver for the migration `id`, which local_query() reports as
// LOCAL_INCOMING. `peer` identifies the certificate that the other host must have, as its host
// record says; "": any.
int local_receive(struct local_machines *machines, const struct local_start *start, const char *id,
                  const char *peer, struct error *err);
// Reads the last line that a worker has written to its stdout or stderr.
void local_read_last_line(int fd, char out[RECORD_TEXT_SIZE]);
// Tells a machine to migrate. `peer` is as above.
int local_migrate(struct local_machines *machines, const struct local_start *start, uint64_t epoch,
                  const struct migration_record *migration, const struct migration_options *options,
                  const char *peer, bool sends_snapshots, struct error *err);
// Tells a machine to cancel its migration. The machine refuses if it is too late.
int local_cancel(struct local_machines *machines, const char *uuid, struct error *err);
// Reads the phase of a machine's last migration, and why it failed or how long it will still take.
// The phase is "none" if there was no migration, and "" if the machine doesn't answer.
void local_migration(struct local_machines *machines, const char *uuid, char phase[24],
                     char reason[RECORD_TEXT_SIZE]);
// Whether the machine's last migration has this ID. False if the machine doesn't answer.
bool local_knows_migration(struct local_machines *machines, const char *uuid, const char *id);
// Lets a machine whose deadline has passed continue under a new epoch. `not_started` is an epoch
// that may have claimed its disks but has never run, or 0.
int local_reinstate(struct local_machines *machines, const char *uuid, uint64_t epoch,
                    uint64_t deadline_ns, uint64_t not_started, struct error *err);
// Lifts a machine's deadline with LEASE_UNBOUNDED, or restores it subject to `limit` (deadline.h).
int local_change_deadline(struct local_machines *machines, const char *uuid, uint64_t epoch,
                          uint64_t revision, uint64_t deadline_ns, const struct loss_limit *limit,
                          struct error *err);
// With `resumes`, a paused guest continues first, so that it can shut down.
int local_press_power(struct local_machines *machines, const char *uuid, bool resumes,
                      const char *reason, struct error *err);
int local_kill(struct local_machines *machines, const char *uuid, struct error *err);
// Like local_kill(), but a machine that has the only copy of a deleted disk is paused instead.
int local_finish(struct local_machines *machines, const char *uuid, struct error *err);
// Removes the files of a machine that has stopped for good.
void local_forget(struct local_machines *machines, const char *uuid);
