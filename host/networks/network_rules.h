// A network's packet filter: two tables of nftables that are named "ferry-NAME". The table of the
// family `bridge` checks what each guest sends and receives. The table of the family `ip` has NAT
// and the published ports, keeps the network apart from others, and protects the host and the
// tunnel. docs/internals/networks.md explains the rules.
#pragma once

#include "host/networks/host_links.h"
#include "host/networks/network.h"

// Frames of `ferry net check` go to this multicast address.
#define NETWORK_PROBE_TARGET 0x03, 0x66, 0x65, 0x72, 0x72, 0x79

// Replaces both tables in one step. `directory` is that of the network.
int network_rules_set(const struct network *network, const char *directory, struct error *err);
// Lets nft and the kernel judge those tables, and changes nothing.
int network_rules_try(const struct network *network, const char *directory, struct error *err);
// Like network_rules_set(), for the rules of the ports alone, after a port was added.
int network_rules_set_ports(const struct network *network, const char *directory,
                            struct error *err);
int network_rules_remove(const struct network *network, struct error *err);
// Whether the filter has disappeared, as after a reload of the host's firewall. Starts no program.
bool network_rules_are_lost(const struct network *network);
// Whether this version has written the filter, for the host's present firewalls. A filter that a
// saved rule set has brought back isn't current.
bool network_rules_are_current(const struct network *network, const struct host_links *host);
// Removes the tables of removed networks that a saved rule set has brought back.
void network_rules_remove_revived(void);
// Returns a text with the source addresses of the last minute's probes. The caller frees it.
int network_rules_list_probes(const struct network *network, char **text, struct error *err);
