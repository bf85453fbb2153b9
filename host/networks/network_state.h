// The wanted state of a network on this host, compared with the kernel's: bridge, link and taps,
// rules, forwarding, the firewall's openings, dnsmasq, and the routes of all tables. All commands
// and ferryd set a network up, repair it and examine it through these functions, for a single host
// and for a cluster.
//
// The caller holds the lock of all networks, and `directory` is that of the network.
#pragma once

#include "host/networks/network.h"

enum network_part {
    NETWORK_LINKS = 1 << 0, // the bridge, its address, and its link to other hosts
    NETWORK_TAPS = 1 << 1,
    NETWORK_RULES = 1 << 2,
    NETWORK_FORWARDING = 1 << 3,
    NETWORK_FIREWALL = 1 << 4,
    NETWORK_DNS = 1 << 5,
    NETWORK_RELAYS = 1 << 6, // the listeners on published ports (port_relay.h)
    NETWORK_ALL_PARTS = (1 << 7) - 1,
};

// Returns the parts that network_apply() would repair. Appends all that is wrong to `differences`,
// which may be NULL (network_report()). Starts no program.
unsigned network_compare(const struct network *network, const char *directory, json_t *differences);
// Repairs the parts that differ, and writes those in `forced` anew in any case. A foreign firewall
// that can't be opened is an error only if that part is forced. Returns 0, or -errno with a
// message: -EADDRINUSE if the network would cut the host off.
//
// Forwarding concerns all networks. A caller that goes through many of them adds this flag, and
// calls network_forwarding_apply() once.
enum { NETWORK_TRUST_FORWARDING = NETWORK_ALL_PARTS + 1 };
int network_apply(const struct network *network, const char *directory, unsigned forced,
                  struct error *err);
// Runs the programs that network_apply() and a new NIC need, but lets them change nothing. Returns
// 0 or -errno with a message.
int network_try_apply(const struct network *network, const char *directory, struct error *err);
// The watcher's two steps, which change no interfaces. Between them, it calls
// network_forwarding_apply(). Both return false if something is left to do later.
// The second one repairs the firewall's openings, the relays and the DHCP server.
bool network_restore_rules(const struct network *network, const char *directory);
bool network_restore_access(const struct network *network, const char *directory);
// Takes back all that network_apply() has changed on the host.
int network_take_down(const struct network *network, const char *directory, struct error *err);
// Whether the bridge, the rules and the DHCP server exist.
bool network_is_up(const struct network *network, const char *directory);
// Chooses a subnet if the network has none. Returns -EADDRINUSE with a message if its subnet
// overlaps that of another network, or would cut the host off.
int network_settle_subnet(struct network *network, struct error *err);
