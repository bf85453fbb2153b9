// What this host still forwards to machines that have migrated away: the connections and published
// ports of their `user` networks (docs/internals/forwarding.md). Each card has a helper process.
//
// `directory` is the path of an open runtime directory.
#pragma once

#include <jansson.h>

#include "vmm/config/machine_config.h"
#include "vmm/helpers/port_forward.h"

// Returns a new list of objects with "name", "cluster_name", "uuid", "card", "target", "forwards",
// "allow", "ports" (a list), "login_port" and "connections". The values of "cluster_name", "uuid",
// "card" and "target" come from the machine's process. A `name` other than NULL selects one
// machine.
json_t *forwarding_list(const char *directory, const char *name);
// Ends the forwarding for a machine, and waits until its ports are free. Returns 0, also if there
// was none, or -errno with a message.
int forwarding_end(const char *directory, const char *name, struct error *err);
// Sets a time limit on every existing forwarding, counted from when that forwarding first got a
// limit. 0 removes the limits. Doesn't wait for the helpers.
void forwarding_limit(const char *directory, uint64_t limit_ns);

// ---- a machine returns ----

// Returns the port for `ferry ssh` of the forwarding that the machine will take back, or 0.
uint16_t forwarding_login_port(const char *directory, const struct machine_config *config);
// Whether this host's forwarding to the machine has all ports of `wanted`.
bool forwarding_holds(const char *directory, const struct machine_config *config,
                      const struct port_forward *wanted, bool tcp);
// Whether the machine needs a published port of a forwarding that it can't take back.
bool forwarding_must_end(const char *directory, const struct machine_config *config);
// Reconnects a returning machine's card to its former helper, and returns a socket like that of
// helper_passt_start(). Returns -1 if no helper has the same ports and `allow` rule. In that case,
// if the card's ports are in use, ends the machine's forwardings that match none of its cards.
// `machine_path` is DIRECTORY/NAME.
int forwarding_take_back(const char *machine_path, const struct machine_config *config,
                         const struct net_config *net);
