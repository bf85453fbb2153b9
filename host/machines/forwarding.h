// What this host still forwards to machines that have migrated away: the connections and published
// ports of their `user` networks (docs/internals/forwarding.md). Each NIC has a helper process.
//
// `directory` is the path of an open runtime directory.
#pragma once

#include <jansson.h>

#include "vmm/config/machine_config.h"
#include "vmm/helpers/port_forward.h"

// Returns a new list of objects with "name", "cluster_name", "uuid", "card", "target", "forwards",
// "allow", "ports" (a list), "login_port", "connections", "udp_flows" and "former_hosts", which
// counts the hosts whose frames pass through this one. The values of "cluster_name", "uuid",
// "card" and "target" come from the machine's process. A `name` other than NULL selects one
// machine.
json_t *forwarding_list(const char *directory, const char *name);
// Ends the forwarding for a machine, and waits until its ports are free. With `keeps_others`, the
// frames of former hosts keep passing through. Returns 0, even if there was none, or -errno with a
// message.
int forwarding_end(const char *directory, const char *name, bool keeps_others, struct error *err);
// Frees the ports in `forwards` (NULL: none) for the machine `name`, by ending any forwarding of
// those ports to another cluster machine.
void forwarding_release_ports(const char *directory, const char *name, const char *forwards);
// Sets a time limit on every existing forwarding, counted from when that forwarding first got a
// limit. 0 removes the limits. Doesn't wait for the helpers.
void forwarding_limit(const char *directory, uint64_t limit_ns);

// ---- on the machine's present host ----

// Counts the hosts that forward to the machine. They continue if it starts again within 30 s.
unsigned forwarding_count_former_hosts(const char *directory, const char *name);
// Ends their forwarding as soon as the machine's process has exited.
void forwarding_dismiss(const char *directory, const char *name);

// ---- a machine returns or restarts ----

// Returns the port for `ferry ssh` of the forwarding that the machine will take back, or 0.
uint16_t forwarding_login_port(const char *directory, const struct machine_config *config);
// Whether this host's forwarding to the machine has all ports of `wanted`.
bool forwarding_holds(const char *directory, const struct machine_config *config,
                      const struct port_forward *wanted, bool tcp);
// Whether the machine needs a published port of a forwarding that it can't take back.
bool forwarding_must_end(const char *directory, const struct machine_config *config);
// Reconnects a NIC to the helper of the machine's last process here, and returns a socket like
// that of helper_user_net_start(). A helper that forwards to another host counts only with
// `may_return`, which is for a guest that keeps its connections. Returns -1 if no helper has the
// same ports and `allow` rule. In that case, stops the machine's helpers that it can't use and that
// wait for it or may have the NIC's ports. `machine_path` is DIRECTORY/NAME.
int forwarding_take_back(const char *machine_path, const struct machine_config *config,
                         const struct net_config *net, bool may_return);
