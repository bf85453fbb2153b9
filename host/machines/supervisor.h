// The supervisor is a process beside a machine. It does what the machine's sandboxed process can't:
//
// - start the machine again when it has stopped (--restart),
// - remove a temporary machine (--rm),
// - remove the new disks and the new configuration of a start that has failed,
// - replace the old copy of a machine that comes back from another host,
// - make the old copy current when a user forces it to start,
// - give the macvtaps of an incoming machine the guest's MAC addresses at the switch.
//
// The supervisor exits after its last task. A restarted machine gets a new supervisor.
//
// The supervisor is a fork of the machine's process that stays outside the sandbox. It isn't a
// sandboxed helper, because a machine that it starts needs the user's environment, and would
// inherit a seccomp filter. It reads only single bytes from the sandboxed machine.
#pragma once

#include <stdbool.h>

#include "base/error.h"
#include "host/machines/incoming_files.h"
#include "vmm/config/machine_config.h"
#include "vmm/runtime_dir.h"

struct supervisor_task {
    const struct machine_config *config;
    const char *runtime_dir; // the command's option; may be NULL
    unsigned new_disks;      // one bit for each disk of `config` that this start has created
    bool has_new_config;     // this start has saved the configuration
    bool new_files;          // all other files in the machine's data directory are new too
    bool is_next;            // the configuration was saved by saved_machine_write_next()
    bool takes_back;         // a forced start of a machine that may be on another host
    const struct incoming_files *incoming_files; // NULL unless the machine comes from another host
    bool restarts;                               // the machine's restart policy applies
    const char *takes_command; // the options of an incoming machine's background command, or NULL
    // The process only sends a stopped machine, so the restart policy doesn't apply unless a second
    // SUPERVISOR_STARTED reports that the guest was forced to run.
    bool awaits_resume;
    bool sandbox_off;
    void (*undo)(const void *opaque); // with `is_next`: called if the migration fails
    const void *opaque;
};

// What the machine's process reports. If it exits without a report, it has died.
enum supervisor_report {
    // The guest is about to run. If the process then dies, its new disks stay: they may contain the
    // guest's writes, and the migration's source may have given up its copy. With `is_next` or
    // `takes_back`, the supervisor answers once this host's disks are the current copies.
    SUPERVISOR_STARTING = 1,
    // The cluster may give the machine to this host from now on. Only the cluster's record shows
    // the decision, so the new disks stay. If they replace old copies, the supervisor answers after
    // the replacement.
    SUPERVISOR_UNDECIDED,
    SUPERVISOR_STARTED,
    SUPERVISOR_NOT_STARTED,
    SUPERVISOR_POWERED_OFF,
    SUPERVISOR_FAILED,  // the guest crashed, or the machine was killed by a signal
    SUPERVISOR_STOPPED, // by `ferry stop` or `ferry kill`
    SUPERVISOR_MACVTAP, // before the sandbox, with the descriptor of the next macvtap
    SUPERVISOR_SWITCH,  // the supervisor answers once the macvtaps have the guest's addresses
    SUPERVISOR_KEPT,    // the supervisor's response if it can't remove a temporary machine
};

// The environment variable with the number of restarts in a row, for a machine that a supervisor
// starts.
#define SUPERVISOR_RESTARTS "FERRY_RESTARTS"

// Call this with the saved configuration before a start. A pending size may keep the machine from
// booting, so every second automatic restart in a row uses the size that it last ran with.
void supervisor_choose_size(struct machine_config *config);

// For a process that is going to start a stopped machine again. Until that process exits,
// supervisor_is_restarting() is true. `failure` is why its last attempt has failed, or NULL.
void supervisor_announce_restart(const char *runtime_dir, const char *name,
                                 const struct error *failure);
// Returns false if a user has started, stopped or removed the machine meanwhile, or has taken its
// restart policy away.
bool supervisor_may_restart(const char *runtime_dir, const char *name);
// Whether a supervisor is about to start this stopped machine again.
bool supervisor_is_restarting(const struct runtime_dir *dir, const char *runtime_dir,
                              const char *name);
// For a command that stops a machine: waits for a restart that is under way, and prevents the next
// one until the returned descriptor is closed. Call saved_machine_stop_restarts() before that. May
// return -1.
int supervisor_hold_back(const struct runtime_dir *dir, const char *runtime_dir, const char *name);
// Ends such attempts. Unlike a stop, this doesn't keep the machine from starting at the next boot.
void supervisor_cancel_restart(const struct runtime_dir *dir, const char *name);
// Starts the supervisor if it has a task. Call this before the sandbox. *supervisor is the
// machine's end of its socket, or -1. Returns 0 or -errno with a message.
int supervisor_start(const struct supervisor_task *task, int *supervisor, struct error *err);
// A host delivers frames of its other macvtaps straight to the macvtap that has their destination
// address. So an incoming machine must not have its addresses while the guest runs at the source.
// Call the first function before the sandbox, with the open files, and the second one at the
// switch. Both do nothing for a machine without macvtaps, and return 0 or -errno with a message.
int supervisor_hold_macvtaps(int supervisor, const struct machine_config *config,
                             const struct machine_files *files, struct error *err);
int supervisor_switch_macvtaps(int supervisor, const struct machine_config *config,
                               struct error *err);
// Reports to the supervisor; does nothing if `supervisor` is -1. When the machine's process reports
// that the guest has stopped, it must have closed its disks, and must still hold the machine's
// name.
void supervisor_notify(int supervisor, enum supervisor_report report);
// Waits for the supervisor's answer to SUPERVISOR_STARTING or SUPERVISOR_UNDECIDED. Returns 0 or
// -errno with a message.
int supervisor_await_answer(int supervisor, struct error *err);
// Waits until the supervisor has finished its cleanup, and closes the socket. Returns false if it
// kept a temporary machine.
bool supervisor_await(int supervisor);
