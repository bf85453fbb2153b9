// Tries the way of a guest's packets on this host: through a tap, the bridge and all firewalls.
//
// Two taps join the bridge for a moment, and one of them sends IP packets. The packet for another
// guest must arrive at the second tap. Those for DHCP, DNS and the outside are noted and dropped by
// the network's last rules, after all other chains have seen them. So none leaves the host.
#pragma once

#include "host/networks/network.h"

// The first eight bytes of a probe's UDP payload.
#define NETWORK_PROBE_MAGIC "0xf3e771c2a95d08b6"
// The names of the two taps start with this.
#define NETWORK_PROBE_TAPS "ferry-try"
// The destination that stands for the outside: an address for documentation (RFC 5737).
#define NETWORK_PROBE_OUTSIDE "198.51.100.1"

// Reports which packets don't arrive (network_report()). The network must be up, and the caller
// holds the lock of all networks. Returns 1 if guests wouldn't reach each other or DHCP, otherwise
// 0, or -errno with a message.
int network_probe(const struct network *network, json_t *differences, struct error *err);
