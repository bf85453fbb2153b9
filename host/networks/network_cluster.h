// This host's part of a cluster's network. ferryd derives a plan from the records, and these
// functions apply the plan to this host. A plan is a JSON object, whose strings ferryd has checked:
//
//   local   this host's address in the tunnel
//   peers   the addresses of the other hosts that have the network now
//   hosts   the IPv4 addresses of all hosts
//   reach   what a tenant's machines reach through NAT (base/net/net_reach.h)
//   cards   the NICs of the machines on all hosts: "name", "uuid", "mac", and their struct
//           nic_rules
//
// Functions return 0, or -errno with a message: -EAGAIN while another process changes a network.
#pragma once

#include <netinet/in.h>

#include "host/networks/network.h"

// This host's address and MTU in the network that carries the tunnels.
struct network_underlay {
    char address[INET6_ADDRSTRLEN];
    unsigned mtu;
};

// Resolves this host's address in the cluster, "NAME:PORT", and finds the MTU of its interface.
int network_find_underlay(const char *address, struct network_underlay *underlay,
                          struct error *err);
// The bytes that a tunnel adds to a guest's packet.
unsigned network_tunnel_overhead(bool is_encrypted);

// Whether the text is empty, or can be the name of an uplink.
bool network_uplink_is_valid(const char *name);
// Checks that the network can be set up on this host, without making lasting changes.
int network_cluster_check(const struct network *network, const struct network_underlay *underlay,
                          struct error *err);
// Creates the network, adapts it to a new plan, or repairs it. Starts no program if the network is
// up and has this plan, unless `all` is set, which the caller does after a failure.
int network_cluster_apply(const struct network *network, const json_t *plan, bool all,
                          struct error *err);
// Returns -EBUSY if a machine is connected.
int network_cluster_remove(const char *name, struct error *err);
// Waits until the plan has a NIC with this MAC address.
int network_cluster_await_nic(const char *name, const char *mac, struct error *err);

// Fails if network_check() finds a fault on this host. Otherwise
// sends a small frame and the largest frame to the other hosts. Their source addresses are derived
// from `sender`. Returns the source addresses of the probes received from other hosts in *heard,
// which the caller frees.
int network_cluster_probe(const char *name, const char *sender, char **heard, struct error *err);
// Whether `heard` includes the small or the largest probe frame of `sender`.
bool network_cluster_has_heard(const char *heard, const char *sender, bool largest);
