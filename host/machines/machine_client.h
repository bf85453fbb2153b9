// Reaches the running machines of this host by their control sockets. The calls block.
#pragma once

#include <jansson.h>
#include <stdbool.h>

#include "base/control/control_client.h"
#include "vmm/control/agent_client.h"
#include "vmm/runtime_dir.h"

enum { ACCESS_TIMEOUT_MS = 10000 }; // for calls that a running machine answers immediately

// Connects to a running machine of this host. Returns 0 or an error with a message: -ENOENT if
// there is no such machine, -ESRCH if it isn't running.
int machine_client_connect(const struct runtime_dir *dir, const char *name, int timeout_ms,
                           struct control_client **client, struct error *err);
// Returns -EHOSTUNREACH with a message if the machine runs although its runtime directory was
// deleted, and otherwise 0. This searches /proc, so call it only for a machine that looks dead.
int machine_client_refuse_unreachable(const struct runtime_dir *dir, const char *name,
                                      struct error *err);
// Connects to the guest agent of a running machine. Waits up to `timeout_ms` while other clients
// use it. With `thaw`, the machine thaws the guest's file systems when this connection closes, even
// if this process is killed. Returns 0 or an error with a message.
int machine_client_connect_agent(const struct runtime_dir *dir, const char *name, bool thaw,
                                 int timeout_ms, struct agent_client **client, struct error *err);
// Connects, calls one method and closes the connection.
int machine_client_call(const struct runtime_dir *dir, const char *name, const char *method,
                        json_t **result, struct error *err);
// Passes a new socket to `method`. Returns its peer for the caller to close, or -errno.
int machine_client_open_stream(struct control_client *machine, const char *method, int timeout_ms,
                               struct error *err);
// Presses the power button for "stop" or "host-shutdown". Returns 0, or -errno with a message.
int machine_client_press(const struct runtime_dir *dir, const char *name, const char *reason,
                         struct error *err);
// Returns a pidfd for the process that listens on the machine's socket, or -1. The process may be
// unresponsive. `pid` may be NULL.
int machine_client_open_process(const struct runtime_dir *dir, const char *name, pid_t *pid);
// Waits until the machine's process has exited, which releases its lock. Waits at most `timeout_ms`
// (-1: without limit). Returns true if the process has exited. Then it also waits, for some seconds
// at most, until the published ports of `--net user` are free.
bool machine_client_await_end(const struct runtime_dir *dir, const char *name, int timeout_ms);
// For commands that have lost their connection to a machine: returns whether the machine has
// migrated away. If so, sets `note` to a message that names the new host.
bool machine_client_has_migrated(const struct runtime_dir *dir, const char *name,
                                 struct error *note);
// Changes CPU time settings. `changes` has the format of a configuration's "cpu_time". If it is
// NULL, the settings are only returned.
int machine_client_cpu(const struct runtime_dir *dir, struct control_client *client,
                       json_t *changes, json_t **result, struct error *err);
// For a name that the runtime directory doesn't have. Returns -ENOENT, with a message that says
// whether the machine is only stopped, or doesn't exist. Returns -ESRCH if it may be on another
// host.
int machine_client_refuse_absent(const struct runtime_dir *dir, const char *name,
                                 struct error *err);
