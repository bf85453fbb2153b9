// What this host still forwards to machines that have migrated away: the connections and published
// ports of their `user` networks (docs/internals/forwarding.md). Each card has a helper process.
//
// `directory` is the path of an open runtime directory.
#pragma once

#include <jansson.h>

#include "vmm/config/machine_config.h"
#include "vmm/helpers/port_forward.h"

// Returns a new list of objects with "name", "cluster_name", "uuid", "card", "target", "forwards",
// "allow", "ports" (a list), "login_port" and "connections". The machine has chosen "cluster_name",
// "uuid", "card" and "target". A `name` other than NULL selects one machine.
json_t *forwarding_list(const char *directory, const char *name);
// Ends the forwarding for a machine, and waits until its ports are free. Returns 0, also if there
// was none, or -errno with a message.
int forwarding_end(const char *directory, const char *name, struct error *err);
// Makes each present forwarding end `limit_ns` after it first got a limit; 0 removes the limits.
// Doesn't wait.
void forwarding_limit(const char *directory, uint64_t limit_ns);

// ---- a machine returns ----

// The port for `ferry ssh` that this host still forwards to the machine, or 0.
uint16_t forwarding_login_port(const char *directory, const struct machine_config *config);
// Whether this host's forwarding to the machine has all ports of `wanted`.
bool forwarding_holds(const char *directory, const struct machine_config *config,
                      const struct port_forward *wanted, bool tcp);
// Returns a socket like that of helper_passt_start(), to the card's former helper. Returns -1 if
// there is none with the same ports and rule. If the card's ports are taken then, ends the
// forwarding that the machine doesn't take back. `machine_path` is DIRECTORY/NAME.
int forwarding_take_back(const char *machine_path, const struct machine_config *config,
                         const struct net_config *net);
