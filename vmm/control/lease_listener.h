// Receives the renewals of a managed machine's lease at lease.sock, on a thread of its own. The
// main thread serves the control socket, but also waits for storage, and a machine must not lose
// its lease because its disks are slow.
//
// The socket takes the lines of the method "lease.renew", from one client at a time. Nothing is
// answered.
#pragma once

#include "base/error.h"

#define LEASE_SOCKET "lease.sock"

struct lease_listener;
struct machine;
struct machine_lease_params;

// Raises the first deadline in `lease` by the renewals that are waiting at the non-blocking socket
// `listen_fd`. So a start may take longer than one deadline. The sender has to connect again.
void lease_listener_take_waiting(int listen_fd, struct machine_lease_params *lease);
// Takes ownership of the listening socket `listen_fd`, also on failure. `machine` is managed, and
// must outlive the listener. Returns 0, or -errno with a message.
int lease_listener_start(struct lease_listener **listener, int listen_fd, struct machine *machine,
                         struct error *err);
// NULL is allowed.
void lease_listener_stop(struct lease_listener *listener);
