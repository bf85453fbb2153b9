// A network's interfaces, made by the programs ip and bridge: its bridge, and its link to other
// hosts, which is a VXLAN tunnel, an uplink, or a VLAN on an uplink.
#pragma once

#include "base/process/run_program.h"
#include "host/networks/host_links.h"
#include "host/networks/network.h"

enum {
    NETWORK_DHCP_PORT = 67,
    NETWORK_DNS_PORT = 10053,
    NETWORK_VXLAN_PORT = 4789,
    NETWORK_PROGRAM_MS = 30000, // the time limit of programs whose output is read
};

#define RUN_IP(err, ...)                                                                           \
    run_program((const char *const[]){"ip", __VA_ARGS__, NULL}, "iproute2", err)

void network_link_name(const struct network *network, char name[IFNAMSIZ]);
// Whether the bridge and the link exist and are up.
bool network_links_are_up(const struct network *network);
// Returns the network's bridge, or NULL if it is missing, or another program's has its name.
const struct host_link *network_links_find_bridge(const struct network *network,
                                                  const struct host_links *host);
// Returns whether the bridge, its address or the link differ, and reports that (network_report()).
bool network_links_compare(const struct network *network, const struct host_links *host,
                           json_t *differences);
// Fails if the bridge or the link can neither be used nor be created.
int network_links_admit(const struct network *network, const struct host_links *host,
                        struct error *err);
// Returns -EEXIST with a message if another program's interface has the name of the link.
int network_links_check_name(const struct network *network, struct error *err);
// Creates the missing interfaces. A new bridge stays down until network_links_enable(), so that no
// frame passes before the rules exist. `plan` is NULL except for a cluster's network.
int network_links_make(const struct network *network, const struct host_links *host,
                       const json_t *plan, struct error *err);
int network_links_enable(const struct network *network, struct error *err);
// Removes what network_links_make() has made.
int network_links_down(const struct network *network, struct error *err);
// Sets the addresses to which the tunnel sends broadcasts, and frames for unknown receivers.
int network_links_set_peers(const struct network *network, const json_t *peers, struct error *err);
// Appends those addresses to the array `peers`. Unlike the names in --peers, they can be read while
// the host's DNS is down. A missing tunnel has none.
int network_links_read_peers(const struct network *network, json_t *peers, struct error *err);
// Checks that the uplink of a cluster's network can be used, without harm to the host.
int network_links_check_uplink(const struct network *network, struct error *err);
// Connects a tap. With `publishes`, its published ports start to work (network_publish.h).
int network_links_attach(const struct network *network, const char *tap, bool publishes,
                         struct error *err);
// Lets ip configure a tap, which stays down and unconnected.
int network_links_try(const char *tap, struct error *err);
// Finds the bridge's address in the network's subnet.
int network_find_router(const struct network *network, uint32_t *address, struct error *err);
// Writes a setting below /proc/sys/net.
int network_write_sysctl(const char *path, const char *value, struct error *err);
