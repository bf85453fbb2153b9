// The process state that machine_process.c and machine_creation.c share.
#pragma once

#include <time.h>
#include <uv.h>

#include "base/process/oom_score.h"
#include "devices/execution_trace.h"
#include "migrate/migrate_control.h"
#include "programs/ferry-machine/foreground.h"
#include "programs/ferry-machine/machine_process.h"
#include "programs/ferry-machine/machine_saving.h"
#include "vmm/control/console_hub.h"
#include "vmm/control/control.h"
#include "vmm/control/lease_listener.h"
#include "vmm/cpu/cpu_control.h"
#include "vmm/machine.h"
#include "vmm/runtime_dir.h"

enum { MACHINE_SIGNALS = 4 };

struct process {
    struct machine_config *config;
    const struct start_request *request;
    struct runtime_dir dir;
    struct runtime_machine runtime;
    uv_loop_t loop;
    uv_signal_t signals[MACHINE_SIGNALS];
    uv_timer_t log_timer;
    uv_check_t log_check;
    uv_timer_t lock_timer; // while a managed machine waits for its disks
    char waits_for[600];   // the reason that was reported last
    uv_timer_t timeout_timer, term_timer, client_timer, reader_timer, arrival_timer;
    unsigned client_checks;
    bool has_timed_out;
    uv_async_t stopped;
    int log_fd;
    struct machine_saving saving;
    struct incoming_files incoming_files; // a copy from the request, once the new disks are created
    int supervisor;                       // -1 for none (host/machines/supervisor.h)
    int control_fd;                       // the machine's socket, until `control` listens on it
    int lease_fd;                         // the same for `lease_listener`; -1 without a lease
    int machine_lock;                     // for a cluster's machine (vmm/machine_lock.h), or -1
    // The control socket of a cluster's machine, or -1. The host's agent reaches the machine
    // through this descriptor if the socket's path no longer exists
    // (cluster/agent/process_search.h).
    int way_in;
    uint16_t ssh_port; // chosen by this host for a cluster's machine, or 0
    struct machine_files files;
    int changes_fd; // the saved maps of changes, until the machine takes the file; or negative
    uint64_t backing_sums[MACHINE_DISKS_LIMIT]; // for those maps, from before the sandbox
    struct execution_trace *trace;              // NULL without a trace
    struct machine_listener listener;
    struct console_hub *hub;
    struct machine *machine;
    struct control *control;
    struct lease_listener *lease_listener;
    struct migrate_control *migrate;
    struct cpu_prepared cpu;
    struct oom_score oom_score; // raised while an incoming machine is only a copy
    bool is_undecided; // the machine has arrived, and its cluster decides whether it runs here
    bool may_have_run; // the guest of an arrived machine
    struct error incoming_err; // why a machine from another host never ran here
    struct foreground *foreground;
    bool button_pressed;
    bool ending; // the machine has stopped, and only its last output and events are left to deliver
    time_t started;
};

// The steps of a start, in order: claim a name in the runtime directory, then create the console,
// the control socket, and the machine with its files. The claim comes first, because it decides
// which process may run this machine. Disks are locked after the claim. A trial start runs the
// same steps, but takes nothing. Its last step returns 1 if it ends early without a failure.
int machine_creation_claim(struct process *p, struct error *err);
int machine_creation_console(struct process *p, struct error *err);
int machine_creation_control_socket(struct process *p, struct error *err);
int machine_creation_machine(struct process *p, struct error *err);
