// On hosts with systemd, a machine in the background gets a scope of its own. So it outlives the
// login that has started it, and stops in order when the host shuts down.
//
// Root's machines always get one. A user's scope belongs to the user's service manager, which exits
// with the last session unless the user lingers. So a user's machine gets one only if the user
// lingers, or if it would exit even earlier: logind may kill a session's processes when the session
// ends (KillUserProcesses=), and a desktop kills the processes of its applications.
//
// With FERRY_LOGOUT_CHECK=off in the environment, there are neither scopes nor warnings.
#pragma once

#include "base/error.h"
#include "base/process/systemd_scope.h"
#include "vmm/config/machine_config.h"
#include "vmm/runtime_dir.h"

struct machine_scope {
    struct systemd_scope request;
    bool is_needed; // otherwise the logout would stop the machine
};

// For a command that is about to start a machine. `runtime_dir` is the command's option, and may be
// NULL. Returns 0, or -ESHUTDOWN if a logout will stop the machine in spite of a scope, or delete
// its runtime directory. The message names the remedy.
int machine_scope_check_logout(const char *runtime_dir, struct error *err);

// Moves this process to the machine's scope, if the machine should have one. systemd works between
// the two calls, and the process must not start helpers meanwhile. Both return 0, or -errno with a
// message if there is no scope although a logout would stop the machine.
int machine_scope_begin(struct machine_scope *scope, const char *runtime_dir,
                        const struct machine_config *config, struct error *err);
int machine_scope_finish(struct machine_scope *scope, struct error *err);
// Both steps, for a process that starts a machine with a command. The machine, and the process that
// collects the command's output, inherit the scope. Also for a receiver in the background.
int machine_scope_enter(const char *runtime_dir, const struct machine_config *config,
                        struct error *err);

// A machine that a service with Type=forking has started stays in that service. systemd stops the
// service when no process is left in it, and then runs its ExecStop=, usually `ferry stop`. Both
// functions return 0, or -EBUSY with a message if that would stop the machine.
//
// For a command that is about to terminate the machine's process, and to start another one.
int machine_scope_check_restart(const struct runtime_dir *dir, const char *name, struct error *err);
// For a start that has found the machine running, and so adds no process to the caller's service.
int machine_scope_check_needless_start(const char *name, struct error *err);

// Whether the machine with this process ID has a scope.
bool machine_scope_is_found(pid_t pid);
// Tells systemd the new weight of the machine with this process ID. Otherwise its next reload would
// restore the weight from the start. Returns 0, or -errno with a message.
int machine_scope_update_weight(pid_t pid, const struct cpu_settings *settings, unsigned vcpus,
                                struct error *err);
