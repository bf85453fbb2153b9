// Named networks: machines of this host, and of others, that reach each other by name.
//
// A network is a bridge with a tap for each of its machines. It can have a subnet with DHCP and
// DNS, outside access through the host (NAT), and a VXLAN tunnel to the same network on other
// hosts.
//
//   DIR/NAME/description.json   the settings from `ferry net create`
//   DIR/NAME/notes.json         reserved addresses, and what libvirt's clients call the network
//   DIR/NAME/hosts/TAP          which machine is at this tap (network_ports.h)
//   DIR/NAME/cluster/UUID       the same for a cluster's machines on all hosts, which ferryd writes
//   DIR/NAME/plan.json          the plan of a cluster's network (network_cluster.h)
//   DIR/NAME/addresses, names   the NICs of that plan, for dnsmasq
//   DIR/NAME/leases, dnsmasq.pid
//   DIR/.watcher, .relays       locks of helpers (network_watcher.h, port_relay.h)
//   DIR/.firewall-off           exists after `ferry net firewall off`
//
// DIR is "networks" in the data directory (base/files/data_dir.h). Interfaces, rules and dnsmasq
// are lost after a reboot of the host. The next machine that joins the network, or `ferry net up`,
// recreates them (network_state.h).
//
// A tap lives as long as the machine's process has it open. So no tap is left behind, however the
// machine stops. DIR itself is locked with flock() while a function changes something. All
// functions need CAP_NET_ADMIN, and return 0 or -errno with a message.
#pragma once

#include <jansson.h>
#include <net/if.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "base/ids.h"
#include "devices/net/net_mac.h"
#include "host/networks/subnet.h"
#include "vmm/config/network_name.h"
#include "vmm/config/nic_rules.h"

enum { NETWORK_PEERS_LIMIT = 32, NETWORK_PEER_SIZE = 64 };

// The additional settings of a cluster's network.
struct network_in_cluster {
    uint32_t id;               // also the VXLAN ID; 0: not a cluster's network
    char host[NAME_LIMIT + 1]; // the host whose ferryd has set the network up
    char uplink[IFNAMSIZ];     // a host interface; "": a tunnel connects the hosts
    unsigned vlan;             // the VLAN ID on the uplink; 0: none
    unsigned mtu;
    bool is_encrypted;
    bool is_isolated; // a tenant's network, whose machines must not reach the hosts
};

struct network {
    char name[NETWORK_NAME_LIMIT + 1];
    char bridge[IFNAMSIZ];
    bool own_bridge;      // ferry creates and removes the bridge
    struct subnet subnet; // for DHCP and NAT; prefix 0: none
    bool dhcp, nat;
    uint32_t vxlan;                                     // the VXLAN ID; 0: no tunnel
    char peers[NETWORK_PEERS_LIMIT][NETWORK_PEER_SIZE]; // the other hosts: names or IPv4 addresses
    unsigned peer_count;
    bool filters; // the guests' frames are checked; false if the description doesn't have the key
    struct network_in_cluster cluster;
};

// A machine's NIC in a network.
struct network_nic {
    const char *machine; // the machine's name in the network
    char uuid[UUID_TEXT_SIZE];
    char mac[NET_MAC_TEXT_SIZE];
    struct nic_rules rules;
    const char *forwards; // its published ports: "tcp=8080:80,udp=53", or NULL
    // For a trial start: the machine's present NICs, and the ports that they hold, will be gone.
    bool is_successor;
};

// Saves the network and brings it up. If `bridge` is empty, or `own_bridge` is set, ferry
// creates the bridge. If that bridge has DHCP or NAT but no subnet, a free subnet is chosen.
int network_create(struct network *network, struct error *err);
// Only saves the network. With `replaces`, an existing network gets these settings and keeps its
// tunnel: -EBUSY if that changes a network that is up.
int network_define(struct network *network, bool replaces, struct error *err);
// Reads the saved description. Needs no privileges.
int network_read(struct network *network, const char *name, struct error *err);
// Whether the named network is private: its bridge is ferry's own, and has no VXLAN or uplink.
bool network_name_is_private(const char *name);
// Whether a NIC with these rules can have published ports on this network.
bool network_can_publish(const char *name, const struct nic_rules *rules);
// Writes the network's whole state anew, and connects its machines again.
int network_up(const char *name, struct error *err);
// Repairs what differs in each network that is up. Returns the first error, but continues after it.
// Returns -EAGAIN while another process changes a network.
int network_repair_all(struct error *err);
// These two return -EBUSY if a machine is connected. The first one keeps the description.
int network_down(const char *name, struct error *err);
int network_remove(const char *name, struct error *err);

// Whether ferry opens the firewalls of Docker, ufw and firewalld for its bridges. Needs no
// privileges.
bool network_may_change_firewall(void);
// Changes that setting, and makes or takes back the openings of the networks that are up.
int network_allow_firewall_changes(bool allows, struct error *err);

// Calls visit() for each network in the order of their names, until it returns non-zero.
int network_list(int (*visit)(const char *name, void *opaque), void *opaque, struct error *err);
// Returns the description as a new object, with "up" and the connected "machines": "name",
// "interface", "mac", their rules, their published ports as "forward" and, if DHCP has given one,
// "address".
int network_inspect(const char *name, json_t **object, struct error *err);

// Returns the DHCP leases as a new array, or NULL: "mac", "ip", "expires" in seconds since 1970,
// and perhaps "host".
json_t *network_list_leases(const char *name);
// A network's notes are an object. Its list "reserved" has the "ip" that a NIC with the "mac" gets
// when it is attached. The first function returns a new object, or NULL if there are no notes.
json_t *network_read_notes(const char *name);
int network_write_notes(const char *name, const json_t *notes, struct error *err);

// Opens a new tap for the network, with 1 or more queues. Brings the network up if needed. The tap
// carries no frames until network_attach().
int network_connect(const char *name, unsigned queues, int *fds, struct error *err);
// The name of a trial's tap. That of a network's tap would revive the record of a NIC that has
// left.
#define NETWORK_TRIAL_TAP "ferry-try%d"
// For a trial start: tries what network_connect() and network_attach() need, but changes nothing.
// The tap that it opens belongs to no network.
int network_try_connect(const char *name, const struct network_nic *nic, unsigned queues, int *fds,
                        struct error *err);
// Gives the NIC its address, its name in the DNS and its rules, and then connects its tap.
int network_attach(const char *name, const char *tap, const struct network_nic *nic,
                   struct error *err);
// Replaces the open ports of an attached NIC with those in NIC->rules.
int network_set_open_ports(const char *name, const struct network_nic *nic, struct error *err);
// Returns -EADDRINUSE with a message if a machine of this host has the NIC's addresses or host
// name in the network, or if its published ports are in use. A copy of a machine would take over
// its traffic.
int network_check_nic(const char *name, const struct network_nic *nic, struct error *err);
// Returns -EADDRINUSE with a message if a NIC in a named network publishes one of these ports,
// unless it has this MAC address. Without the right to know that, returns 0.
int network_check_unpublished(const char *forwards, const char *mac, struct error *err);
// Returns the addresses that the NIC has in the network, or would get now. Their kind is
// NET_ADDRESSING_UNKNOWN if the network can't be read, or can't take the NIC.
struct net_addressing network_find_addressing(const char *name, const struct network_nic *nic);
// Writes a machine's name as a host name, which has only letters, digits and hyphens. The length
// stays the same.
void network_write_host_name(const char *machine, char *out);
// Whether two machine names map to the same host name.
bool network_is_same_host_name(const char *machine, const char *other);
