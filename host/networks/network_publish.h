// Published ports in named networks: the host translates the destination of connections to its own
// ports into the guest's address. A helper reserves the ports, and serves them at localhost
// (port_relay.h).
//
// Nobody may be left to remove a rule when a machine stops, and a stale rule would take the port
// from the host. So each rule works only while the tap's marker exists: a route for an unused
// loopback address, which the kernel deletes with the tap.
#pragma once

#include <stdio.h>

#include "host/networks/network.h"
#include "vmm/helpers/port_forward.h"

struct published_ports {
    struct port_forward ports;
    uint32_t address; // of the host; 0: all
    bool is_tcp;
};

// Takes the next entry from a list such as "tcp=8080:80,udp=53", and returns false at its end.
// Skips the entries without numbers, and those for IPv6, which only `--net user` has.
bool network_publish_next(const char **list, struct published_ports *next);

// Checks that the NIC can have its ports in the network, and that they are free. A port also
// counts as free if the NIC's predecessor publishes it: a NIC with the same MAC address, as
// during a restart or a migration on one host. `has_address` says whether ferry knows the NIC's IP
// address. The caller holds the lock of all networks. Returns 0, or -errno with a message.
int network_publish_check(const struct network *network, const struct network_nic *nic,
                          bool has_address, struct error *err);
// Writes the marker's address for a tap, and returns `out`.
const char *network_publish_marker(const char *tap, char out[SUBNET_ADDRESS_SIZE]);
// Whether the tap exists without its marker. The kernel also deletes that route if the tap goes
// down.
bool network_publish_lacks_marker(const char *tap);
// Writes the nft commands that replace the chain "published" of the network's table `ip`. `ports`
// is from network_ports_list(). The chain is never empty, unless another program has flushed it.
void network_publish_write_rules(FILE *out, const struct network *network, const json_t *ports);
// The kernel translates a connection as it did for the first packet, as long as packets keep
// coming. This makes it forget those that would miss a new NIC's published ports, and those that
// would reach the NIC through the ports of an earlier machine. `port` is from
// network_ports_list().
void network_publish_forget_stale(const json_t *port);

enum outgoing_connections {
    OUTGOING_UNTRANSLATED, // opened while the NAT rules were missing, and still without a response
    OUTGOING_TRANSLATED,
};
// Deletes the conntrack entries for the guests' connections that match `which`. Ignores errors.
void network_publish_forget_outgoing(const struct network *network,
                                     enum outgoing_connections which);

// Version 0.3.0 has translated connections to localhost, too, and has set route_localnet for the
// bridge. Returns whether that is still set.
bool network_publish_has_localnet(const struct network *network);
void network_publish_reset_localnet(const struct network *network);
