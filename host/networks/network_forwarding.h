// IPv4 forwarding for all networks of this host, without making the host a router.
//
// The kernel forwards a packet if the interface at which it arrives says so. ferry turns that on
// for the bridges of networks with NAT or published ports, and for the host's interfaces, where the
// answers arrive. The table "ip ferry" drops what would then pass from those interfaces to other
// interfaces. net.ipv4.ip_forward stays as it is. While that is on, the host is a router by the
// operator's will, and ferry leaves the interfaces alone.
//
// The caller holds the lock of all networks. Only networks whose rules exist count.
#pragma once

#include "host/networks/host_links.h"
#include "host/networks/network.h"

// Returns whether network_forwarding_apply() would change something, and reports that for a
// network (network_report()).
bool network_forwarding_compare(const struct network *network, const struct host_links *host,
                                json_t *differences);
// Turns forwarding on where it is needed. If no network needs it, undoes what ferry has changed.
// Returns 0, or -errno with a message.
int network_forwarding_apply(struct error *err);
// Whether the interface forwards packets, and ferry has not turned that on itself.
bool network_forwarding_is_users(const char *interface);
