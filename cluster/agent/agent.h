// Decides what a host does with one of its machines. A pure step function compares what the store
// says with what runs here, and returns the next action. It has no clock and no I/O. A driver
// (agent_driver.c, or the simulator) carries out the action and calls the function again.
//
// These rules always hold:
//   - A process starts only if the owner record names this host and its current incarnation. Each
//     start has its own epoch, which this agent has written and knows to be committed.
//   - The agent releases a machine only after its process has exited, by compare-and-set.
//   - A machine without a deadline stays with its host when the host is fenced. Its agent takes it
//     over under the new incarnation and in the same epoch, whether its process still runs or not.
//   - The agent kills a process only if a committed record says the process no longer owns the
//     machine: a larger epoch, or a tombstone. A missing record proves nothing.
//   - Finding no process only counts as proof if the agent can see the PID namespace in which the
//     process was started. Otherwise the machine restarts after its last deadline, or not at all if
//     it has no deadline.
//   - Only an agent that has checked, and has found no process, confirms the end of a deleted
//     machine.
#pragma once

#include "cluster/records/view.h"
#include "vmm/loss_limit.h"

// This host, as its agent knows it.
struct agent_self {
    const char *host;
    uint64_t incarnation, status_mod;
    uint64_t deadline;  // the deadline to give to machines (CLOCK_BOOTTIME); 0: none yet
    bool over;          // a renewal was refused, so the host must register again
    const char *pid_ns; // the agent's PID namespace, as in struct owner_record
};

// The process of a machine on this host. It is found by its lock, so that an agent that was
// restarted also finds the processes and unfinished starts of its predecessor.
enum local_process {
    LOCAL_NONE,
    LOCAL_STARTING, // it is starting, exiting, or doesn't answer
    LOCAL_LIVE,     // the guest is allowed to run
    LOCAL_LOST,     // its deadline has passed; it is paused and keeps its memory
    LOCAL_IN_DOUBT, // the source of a migration that doesn't know the outcome; paused
    LOCAL_INCOMING, // the target of a migration, not started yet
};

// How the last process exited.
enum local_end {
    END_UNKNOWN, // it was killed, or never started
    END_CLEAN,   // the guest powered itself off
    END_FAILED,
    END_NOT_STARTED, // the target of a migration, which has never run and never will
};

struct replica_progress {
    // On the holder: the replica has every write from before this time (CLOCK_BOOTTIME). 0:
    // unknown.
    uint64_t confirmed_ns;
    char problem[RECORD_TEXT_SIZE]; // why updates keep failing, or ""
    uint64_t promoted_ms; // on the replica's host: the time of the state that a start will use
    bool is_modified;     // and whether another program has written to the replica since
};

struct local_view {
    enum local_process process;
    uint64_t epoch; // with LOCAL_NONE: the last process's epoch, if known
    // Set for LOCAL_INCOMING and for a migration source. With LOCAL_NONE: the migration whose
    // receiver failed to start. Otherwise "".
    char migration_id[UUID_TEXT_SIZE];
    char address[RECORD_ADDRESS_SIZE]; // where LOCAL_INCOMING listens; "" if not yet
    char token[80];
    char failure[RECORD_TEXT_SIZE]; // why its outgoing migration or its process has failed, or ""
    bool copies;                    // with `address`: the migration copies disks
    bool has_own_disks;             // it has local disks, or pinned writable files
    uint32_t protection;            // for struct disk_record
    bool has_shared_disks;          // it has writable disks in other directories (storage_proofs.h)
    char proofs[DISK_PROOFS_SIZE];  // this host's proofs for them; "": not known yet
    bool is_missing_file; // a pool is missing one of its files, or a disk of its exact replica
    bool awaits_storage;  // the directory of a new disk is being marked and proved
    bool is_tidying;      // stale disk copies are being removed (stale_copies.h)
    bool ran;             // the guest has started running
    bool has_booted;      // with `ran`: the guest hasn't continued from saved memory
    bool migrating;       // its migration has started, and hasn't failed
    bool unprepared;      // with LOCAL_NONE: its disk doesn't exist yet (preparation.h)
    bool has_files;       // with LOCAL_NONE: a deleted machine still has files (preparation.h)
    enum local_end end;   // with LOCAL_NONE
    // With LOCAL_NONE: this host has pressed the power button, so the end wasn't the guest's
    // choice.
    bool has_stopped_on_request;
    bool is_unexpected_shutdown; // with END_CLEAN: the restart policy treats it as a crash
    // When the guest of this epoch stopped, with LOCAL_NONE and LOCAL_LOST (CLOCK_BOOTTIME). 0: not
    // known.
    uint64_t stopped_at;
    uint64_t disk_mib;                // with `ran`: size of its writable disks
    char disks[DISK_SIZES_SIZE];      // size of each disk; "" for an older process
    bool keeps_deleted_disk;          // its guest has stopped, and it has the only copy of a disk
    bool writes_disks;                // with `ran`: it has claimed writable disks
    struct recorded_disks identities; // identities of the claimed disks
    // See deadline.h.
    bool is_bound;            // no other host could start the machine
    bool can_lift, is_lifted; // whether the process's deadline can be lifted, and is lifted
    uint64_t lease_revision;  // owner revision of the last accepted AGENT_LIFT or AGENT_LIMIT
    struct loss_limit limit;  // as the process reports it, without `confirmed_ns`
    struct replica_progress replica;
};

// What the agent remembers about a machine between two steps.
struct agent_machine {
    uint64_t to_start;    // epoch of a start that is committed, but not carried out yet
    uint64_t to_continue; // epoch of the paused process that continues under `to_start`, or 0
    // The epoch of the first start whose commit had an unknown outcome, or 0. No process has used
    // this epoch or a later one.
    uint64_t not_started;
    uint64_t started_at;
    uint64_t exited_at;     // when this agent first saw that the process had exited; 0: it hasn't
    uint64_t not_before;    // earliest time for the next start
    uint64_t record_mod;    // the revision of the machine's record at the last step
    uint64_t unseen_at;     // when agent_machine_is_out_of_sight() first held, or 0
    uint32_t failures;      // consecutive failures
    uint32_t failed_starts; // the last of `failures`, in which the guest didn't even run
    uint64_t turn_since;    // the revision at which the machine was assigned to this host
    bool has_run;           // the guest was seen running since the last start
    bool never_switched; // the store has confirmed that the LOCAL_LOST receiver never got the guest
    uint64_t silent_at;  // since when a process that is to be killed hasn't answered, or 0
    bool is_view_confirmed; // the store has confirmed that this process is to be killed
    // The earliest times for relying on the replica again, and for recording why it's behind.
    uint64_t unprotected_until, next_reason_at;
    // The change that is being committed.
    bool committing, committing_check, committing_release, committing_confirmation;
    uint64_t committing_epoch, committing_continue;
};

enum agent_action {
    AGENT_WAIT,
    AGENT_COMMIT,           // commit *change, then call agent_machine_outcome()
    AGENT_PREPARE,          // start or continue creating the machine's disk
    AGENT_REMOVE_FILES,     // start or continue removing a deleted machine's disk
    AGENT_SPAWN,            // start a process with epoch machine->to_start
    AGENT_CONTINUE,         // let the paused process continue under machine->to_start
    AGENT_SPAWN_INCOMING,   // start a process that receives a migration, with epoch owner.epoch + 1
    AGENT_MIGRATE,          // start the process's migration to migration.address
    AGENT_CANCEL_MIGRATION, // cancel the migration, if still possible
    AGENT_LIFT,             // lift the process's deadline, with the owner record's revision
    AGENT_LIMIT,            // restore the process's deadline, with the same revision
    AGENT_LIMIT_LOSS,       // the same, subject to the replica's loss limit
    AGENT_SHUT_DOWN,        // press the power button, and kill the process after its grace period
    AGENT_DESTROY,          // kill the process
    AGENT_ORPHAN,           // the process has no record: warn the operator
};

// `entry` is NULL if the store has no record of the machine. `now` is CLOCK_BOOTTIME.
enum agent_action agent_machine_step(const struct agent_self *self, const struct record_view *view,
                                     const struct machine_entry *entry,
                                     const struct local_view *local, struct agent_machine *machine,
                                     uint64_t now, struct change *change);
// Reports the outcome of a change. Before the next step the view must be refreshed. After
// CHANGE_COMMITTED it is enough to apply the change to the view (record_view_apply).
void agent_machine_outcome(struct agent_machine *machine, enum change_outcome outcome);
// Reports that AGENT_SPAWN or AGENT_CONTINUE was attempted, whether it succeeds or not.
void agent_machine_started(struct agent_machine *machine, uint64_t now);

// Reports that a start, or the preparation for it, has failed. The next start is delayed by up to a
// minute.
void agent_machine_failed(struct agent_machine *machine, uint64_t now);

// Whether the machine's guest gets no time to shut down, and its deleted disks are given up.
bool agent_must_kill(const struct machine_entry *entry);
// Whether a new process of the machine, or a receiver, starts without a deadline.
bool agent_machine_starts_unbounded(const struct machine_entry *entry);
// Whether the process here gets this host's deadlines.
bool agent_machine_is_renewed(const struct agent_self *self, const struct machine_entry *entry,
                              const struct local_view *local);

// Whether the machine may still have a process, although this agent sees none: it was started in
// another PID namespace, and nothing says that it has exited.
bool agent_machine_is_out_of_sight(const struct agent_self *self, const struct machine_entry *entry,
                                   const struct local_view *local);

// ---- replicas ----

// Returns when the agent stops relying on a replica that confirmed nothing after `confirmed_ns`.
uint64_t agent_replica_lapses_at(const struct machine_record *machine, uint64_t confirmed_ns);
// Whether the machine is stopped, and its holder still has to bring the replica up to date.
bool agent_replica_needs_last_update(const struct record_view *view,
                                     const struct machine_entry *entry);
// Whether the machine is assigned to this host, which only has its replica.
bool agent_starts_from_replica(const struct machine_entry *entry, const char *host);

// ---- the arbiter of a migration ----

// At the end of a migration each side asks its agent which side owns the machine.
enum arbiter_role { ARBITER_SOURCE, ARBITER_TARGET };
enum arbiter_ask { ASK_COMMIT, ASK_ABORT, ASK_OUTCOME };
enum switch_decision {
    SWITCH_UNKNOWN, // gives neither side a right to run
    SWITCH_TO_SOURCE,
    SWITCH_TO_TARGET,
    SWITCH_NEEDS_COMMIT, // commit *change first, then call arbiter_outcome()
};

// `entry` must come from a linearizable read that began after the question had arrived.
enum switch_decision arbiter_step(const struct record_view *view, const struct machine_entry *entry,
                                  uint64_t epoch, const char *migration_id, enum arbiter_role role,
                                  enum arbiter_ask ask, struct change *change);
// Returns SWITCH_UNKNOWN unless the change was committed. Then read the record and step again.
enum switch_decision arbiter_outcome(enum arbiter_ask ask, enum change_outcome outcome);
