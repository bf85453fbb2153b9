// The agent's state for one machine, and the status that it reports to users.
#pragma once

#include "cluster/agent/agent_driver.h"
#include "cluster/agent/arbiter_listener.h"
#include "cluster/agent/outbound.h"
#include "cluster/agent/preparation.h"

// The processes that work on a machine's files.
enum {
    WORKER_PREPARES, // creates the machine's disks
    WORKER_REMOVES,  // removes a deleted machine's disks
    WORKER_TIDIES,   // removes stale disk copies (stale_copies.h)
    WORKER_RECLAIMS, // deletes old copies, to make space for the disks (old_copies.h)
    SLOT_WORKERS
};

struct agent_slot {
    struct agent_slot *next;
    char uuid[UUID_TEXT_SIZE];
    struct agent_machine machine;
    struct resize_state resize;
    struct local_report report;
    struct preparation workers[SLOT_WORKERS];
    uint64_t records; // sum of the revisions of its records in the last step
    int32_t priority; // of the machine; the list of slots is sorted by it, the highest first
    bool has_space;   // WORKER_RECLAIMS has run for the current action
    bool seen;        // in this poll: a record names this host, or a process is alive here
    bool known;       // the machine had a record
    bool unread; // the view is filtered and doesn't have this machine, so its records are unknown
    char migrating_id[UUID_TEXT_SIZE];        // ID of the process's outgoing migration, or ""
    char migration_failure[RECORD_TEXT_SIZE]; // why the last migration from here failed, or ""
    char resume_failure[RECORD_TEXT_SIZE];    // why the paused guest couldn't continue, or ""
    bool lacks_pool; // this host has the machine's disks, but ferryd's options omit their pool
    struct arbiter_listener listener;
    struct outbound_slot outbound;
    uint64_t asked_to_end;    // when the power button was first pressed, or 0
    uint64_t pressed;         // when it was last pressed
    uint64_t kill_at;         // with `asked_to_end`: when the grace period ends
    uint64_t desired_version; // with `asked_to_end`: that of the request
    uint64_t spawned_at;   // when a process was started that is to boot the guest, and hasn't; or 0
    uint64_t silent_since; // since when the process hasn't answered, or 0
    bool hangs;            // the process hasn't answered for too long
    bool start_has_hung;   // the last start was ended (hung_starts.h)
    bool is_orphan;        // it has a process, but no record
    // What agent_slot_follow_storage() found, for struct local_view and struct local_start.
    bool has_own_disks, has_local_snapshots, is_bound;
    uint32_t local_disks, protection;
    struct copy_rules copy_rules;
    char dependent[NAME_LIMIT + 1]; // a machine whose base image the incoming disks would replace
    char proofs[DISK_PROOFS_SIZE];
    uint64_t storage_version;      // of the records that these came from
    uint64_t awaits_storage_since; // when its start began to wait for a marker or a proof, or 0
    bool out_of_sight;             // agent_machine_is_out_of_sight()
    // For replica_driver.h.
    bool sends_replica;
    enum replica_state replica_state;
    char replica_problem[RECORD_TEXT_SIZE]; // why its job can't be set up, or ""
};

// Whether one of its workers runs.
bool agent_slot_is_working(const struct agent_slot *slot);
// Carries out AGENT_SHUT_DOWN. Call it in each poll, until the process has exited.
void agent_slot_shut_down(struct agent_driver *driver, struct agent_slot *slot,
                          const struct machine_entry *entry);
// Carries out AGENT_LIFT, AGENT_LIMIT or AGENT_LIMIT_LOSS. `deadline_ns` is the host's.
void agent_slot_change_deadline(struct agent_driver *driver, struct agent_slot *slot,
                                const struct machine_entry *entry, enum agent_action action,
                                uint64_t deadline_ns);
// Classifies the machine's files and NICs again if its records or those of any host have changed.
void agent_slot_follow_storage(const struct agent_driver *driver, struct agent_slot *slot,
                               const struct record_view *all);
// Adds the machine's shared storage to the report.
void agent_slot_report_storage(struct agent_slot *slot, const struct host_storage *storage);
// Writes the machine's state to the store, if it has changed.
void agent_slot_report_state(struct agent_driver *driver, const struct machine_entry *entry,
                             const struct agent_slot *slot);
// Adds the machine's last state to the transaction that releases the machine.
void agent_slot_add_end(struct change *change, const struct agent_slot *slot,
                        const struct machine_entry *entry);
// Logs why the outgoing migration has failed, and keeps the reason for the abort's transaction.
void agent_slot_note_failure(struct agent_slot *slot, const struct owner_record *owner,
                             const char *reason);
// On the machine's host: logs the reason of an aborted migration, and adds it to the report. So the
// machine's state shows the reason until the next migration or start.
void agent_slot_report_abort(struct agent_slot *slot, const struct owner_record *owner);
// Sets `hangs`, and gives the report a reason, if the process hasn't answered for a while.
void agent_slot_explain_silence(struct agent_slot *slot);
// Adds to the slot's report what is wrong with the storage of a machine that has a process.
void agent_slot_explain_storage(struct agent_slot *slot, const json_t *missing_file);
