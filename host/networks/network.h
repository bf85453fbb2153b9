// Named networks: machines of this host, and of others, that reach each other by name.
//
// A network is a bridge with a tap for each of its machines. It can have a subnet with DHCP and
// DNS, a way out through the host (NAT), and a VXLAN tunnel to the same network on other hosts.
//
//   DIR/NAME/description.json   what `ferry net create` was told
//   DIR/NAME/hosts/TAP          which machine is at this tap (network_dns.h)
//   DIR/NAME/cluster/UUID       the same of a cluster's machines on all hosts, which ferryd writes
//   DIR/NAME/leases, dnsmasq.pid
//
// DIR is "networks" in the data directory (base/files/data_dir.h). Interfaces, rules and dnsmasq
// are gone after a reboot of the host. The next machine at the network, or `ferry net up`, makes
// them again.
//
// A tap lives as long as the machine's process has it open. So none is left, however the machine
// ends. DIR/.lock is held while a function changes something. All functions need CAP_NET_ADMIN, and
// return 0 or -errno with a message.
#pragma once

#include <jansson.h>
#include <net/if.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "host/networks/subnet.h"
#include "vmm/config/network_name.h"

enum { NETWORK_PEERS_LIMIT = 32, NETWORK_PEER_SIZE = 64 };

struct network {
    char name[NETWORK_NAME_LIMIT + 1];
    char bridge[IFNAMSIZ];
    bool own_bridge;      // ferry makes and removes it
    struct subnet subnet; // of DHCP and NAT; prefix 0: none
    bool dhcp, nat;
    uint32_t vxlan;                                     // the tunnel's number; 0: none
    char peers[NETWORK_PEERS_LIMIT][NETWORK_PEER_SIZE]; // the other hosts: names or IPv4 addresses
    unsigned peer_count;
};

// Saves the network and brings it up. An empty `bridge` stands for one of its own. Without a
// subnet, an own bridge with DHCP or NAT gets a free one.
int network_create(struct network *network, struct error *err);
// Reads what was saved. This needs no rights.
int network_read(struct network *network, const char *name, struct error *err);
// Makes interfaces, rules and the DHCP server again.
int network_up(const char *name, struct error *err);
// Returns -EBUSY if a machine is connected.
int network_remove(const char *name, struct error *err);

// Calls visit() for each network in the order of their names, until it returns non-zero.
int network_list(int (*visit)(const char *name, void *opaque), void *opaque, struct error *err);
// Returns the description as a new object, with "up" and the connected "machines": "name",
// "interface", "mac" and, if DHCP has given one, "address".
int network_inspect(const char *name, json_t **object, struct error *err);

// Opens a new tap at the network, with 1 or more queues. Brings the network up if needed.
int network_connect(const char *name, unsigned queues, int *fds, struct error *err);
// Returns -EADDRINUSE with a message if a machine of this host has the address in the network. A
// copy of a machine would take over its traffic.
int network_check_mac(const char *name, const uint8_t mac[6], struct error *err);
// Writes a machine's name as a host name, which has only letters, digits and hyphens. It is as
// long.
void network_write_host_name(const char *machine, char *out);
// Gives the machine at this tap its name in the network's DNS.
int network_name_machine(const char *name, const char *tap, const char *machine,
                         const uint8_t mac[6], struct error *err);
