#include "host/networks/network_links.h"

#include <arpa/inet.h>
#include <fcntl.h>
#include <ifaddrs.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/ids.h"
#include "base/json_fields.h"
#include "base/net/resolve.h"
#include "base/process/run_program.h"
#include "devices/net/net_tap.h"
#include "host/networks/network_cluster.h"
#include "host/networks/network_internal.h"
#include "host/networks/network_publish.h"
#include "host/networks/wireguard.h"

enum { LAST_SOURCE_PORT = 1023 }; // as in network_tunnel_add()
enum { MTU = 1500, NUMBER_SIZE = 12, ALIAS_SIZE = 32, RANDOM_MAC_PREFIX = 0x02 };

#define FLOOD_MAC "00:00:00:00:00:00"

static const char *network_number_text(unsigned number, char out[NUMBER_SIZE])
{
    snprintf(out, NUMBER_SIZE, "%u", number);
    return out;
}

static const char *network_mtu_text(const struct network *network, char out[NUMBER_SIZE])
{
    const unsigned overhead = network->vxlan ? network_tunnel_overhead(false) : 0;
    return network_number_text(network->cluster.id ? network->cluster.mtu : MTU - overhead, out);
}

static bool network_has_link(const struct network *network)
{
    return network->vxlan || network->cluster.id;
}

static bool network_link_is_uplink(const struct network *network)
{
    return network->cluster.uplink[0] && !network->cluster.vlan;
}

void network_link_name(const struct network *network, char name[IFNAMSIZ])
{
    if (network_link_is_uplink(network))
        snprintf(name, IFNAMSIZ, "%s", network->cluster.uplink);
    else
        snprintf(name, IFNAMSIZ, "%s%s", network->cluster.vlan ? "vlan." : "vx-", network->name);
}

static bool network_interface_is_up(const char name[IFNAMSIZ])
{
    struct ifreq request = {0};
    auto_close int fd = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    snprintf(request.ifr_name, IFNAMSIZ, "%s", name);
    return fd >= 0 && ioctl(fd, SIOCGIFFLAGS, &request) == 0 && request.ifr_flags & IFF_UP;
}

bool network_links_are_up(const struct network *network)
{
    char link[IFNAMSIZ];
    network_link_name(network, link);
    return network_interface_is_up(network->bridge) &&
           (!network_has_link(network) || network_interface_is_up(link));
}

int network_write_sysctl(const char *path, const char *value, struct error *err)
{
    char whole[128];
    snprintf(whole, sizeof(whole), "/proc/sys/net/%s", path);
    auto_close int fd = open(whole, O_WRONLY | O_CLOEXEC);
    return fd >= 0 && write(fd, value, strlen(value)) > 0
               ? 0
               : error_set_errno(err, errno, "cannot write '%s'", whole);
}

int network_find_router(const struct network *network, uint32_t *address, struct error *err)
{
    const struct subnet *subnet = &network->subnet;
    struct ifaddrs *all;
    char text[SUBNET_TEXT_SIZE], first[SUBNET_ADDRESS_SIZE];
    *address = network->own_bridge ? subnet->address + 1 : 0; // also while the network is down
    if (*address)
        return 0;
    if (getifaddrs(&all) != 0)
        return error_set_errno(err, errno, "cannot list host addresses");
    for (const struct ifaddrs *one = all; one; one = one->ifa_next) {
        if (!one->ifa_addr || one->ifa_addr->sa_family != AF_INET ||
            strcmp(one->ifa_name, network->bridge) != 0)
            continue;
        uint32_t found = ntohl(((const struct sockaddr_in *)one->ifa_addr)->sin_addr.s_addr);
        if ((found & subnet_mask(subnet)) == subnet->address)
            *address = found;
    }
    freeifaddrs(all);
    if (*address)
        return 0;
    return error_set(
        err, EADDRNOTAVAIL,
        "bridge '%s' has no address in %s. To add one, run: ip address add %s/%u dev %s",
        network->bridge, subnet_format(subnet, text),
        subnet_format_address(subnet->address + 1, first), subnet->prefix, network->bridge);
}

// ---- the bridge ----

// ferry's own bridges and links have an alias. That tells them from another program's.
static const char *network_alias(const struct network *network, char out[ALIAS_SIZE])
{
    snprintf(out, ALIAS_SIZE, "ferry network %s", network->name);
    return out;
}

static int network_set_alias(const struct network *network, const char *link, struct error *err)
{
    char alias[ALIAS_SIZE];
    return RUN_IP(err, "link", "set", "dev", link, "alias", network_alias(network, alias));
}

// All hosts of a cluster's network use the same MAC address for the bridge, and so do unconnected
// hosts with the same subnet. So a machine keeps its router when it migrates, or is restored after
// a reboot. Leaves `mac` alone for all other networks.
static void network_derive_bridge_mac(const struct network *network, uint8_t mac[6])
{
    if (network->cluster.id)
        net_mac_derive("gateway", network->cluster.id, mac);
    else if (network->subnet.prefix && !network->vxlan)
        net_mac_derive("gateway", network->subnet.address, mac);
}

// A bridge from before there were aliases has no alias, and neither has one whose creation was
// interrupted. Those are known by their name and MAC address.
static bool network_has_made_bridge(const struct network *network, const struct host_link *bridge)
{
    char text[ALIAS_SIZE];
    uint8_t mac[6] = {RANDOM_MAC_PREFIX};
    if (strcmp(bridge->alias, network_alias(network, text)) == 0)
        return true;
    snprintf(text, sizeof(text), "br-%s", network->name);
    network_derive_bridge_mac(network, mac);
    return strcmp(bridge->name, text) == 0 &&
           (bridge->mac[0] == RANDOM_MAC_PREFIX || memcmp(bridge->mac, mac, sizeof(mac)) == 0);
}

const struct host_link *network_links_find_bridge(const struct network *network,
                                                  const struct host_links *host)
{
    const struct host_link *bridge = host_links_find(host, network->bridge);
    if (!bridge || !host_link_is_bridge(bridge))
        return NULL;
    return !network->own_bridge || network_has_made_bridge(network, bridge) ? bridge : NULL;
}

// Gives the bridge a fixed MAC address. Otherwise it would borrow a tap's address and change it
// when that tap disappears, so the machines would lose their router for a while.
static int make_bridge(const struct network *network, struct error *err)
{
    uint8_t mac[6] = {RANDOM_MAC_PREFIX};
    char text[NET_MAC_TEXT_SIZE], mtu[NUMBER_SIZE];
    int r = random_bytes(mac + 1, sizeof(mac) - 1);
    if (r)
        return error_set_errno(err, -r, "cannot generate random bytes");
    network_derive_bridge_mac(network, mac);
    // With multicast snooping, a migrated machine would miss multicasts until its next IGMP report.
    r = RUN_IP(err, "link", "add", "name", network->bridge, "address", net_mac_format(mac, text),
               "mtu", network_mtu_text(network, mtu), "type", "bridge", "mcast_snooping", "0");
    return r ? r : network_set_alias(network, network->bridge, err);
}

// ---- whose link it is ----

// The links of version 0.3.0 have no alias. Those are known by the bridge of which they are a port,
// or by the unusual source ports of ferry's tunnels.
static bool network_has_made_link(const struct network *network, const struct host_links *host,
                                  const struct host_link *link)
{
    char alias[ALIAS_SIZE];
    const struct host_link *bridge = network_links_find_bridge(network, host);
    if (*link->alias)
        return strcmp(link->alias, network_alias(network, alias)) == 0;
    if (network->own_bridge && bridge && link->master == bridge->index)
        return true;
    return link->last_source_port == LAST_SOURCE_PORT;
}

// Returns the network's link, or NULL if it is missing, or another program's has its name.
static const struct host_link *network_find_link(const struct network *network,
                                                 const struct host_links *host)
{
    char name[IFNAMSIZ];
    network_link_name(network, name);
    const struct host_link *link = network_has_link(network) ? host_links_find(host, name) : NULL;
    if (!link || network_link_is_uplink(network))
        return link;
    return network_has_made_link(network, host, link) ? link : NULL;
}

int network_links_check_name(const struct network *network, struct error *err)
{
    char name[IFNAMSIZ];
    auto_host_links struct host_links host = {0};
    network_link_name(network, name);
    if (!network_has_link(network) || !if_nametoindex(name))
        return 0;
    const int r = host_links_read(&host, err);
    if (r || network_find_link(network, &host))
        return r;
    return error_set(err, EEXIST,
                     "interface '%s' already exists and wasn't created by ferry. Rename or delete "
                     "it, or choose another network name",
                     name);
}

// ---- the tunnel ----

static bool network_is_own_address(const struct ifaddrs *all, const char *text)
{
    const uint32_t address = subnet_parse_address(text);
    bool is_own = address >> IN_CLASSA_NSHIFT == IN_LOOPBACKNET; // Debian's name for the host
    for (const struct ifaddrs *one = all; one && !is_own; one = one->ifa_next)
        is_own = one->ifa_addr && one->ifa_addr->sa_family == AF_INET &&
                 ntohl(((const struct sockaddr_in *)one->ifa_addr)->sin_addr.s_addr) == address;
    return is_own;
}

// Finds the addresses of --peers, without this host's own. The caller releases the array, even
// after an error.
static int network_resolve_peers(const struct network *network, json_t **peers, struct error *err)
{
    char address[INET6_ADDRSTRLEN];
    struct ifaddrs *all;
    int r = 0;
    *peers = json_array();
    if (!network->peer_count)
        return 0;
    if (getifaddrs(&all) != 0)
        return error_set_errno(err, errno, "cannot list host addresses");
    for (unsigned i = 0; !r && i < network->peer_count; i++) {
        struct resolved found;
        if (!resolve_host(network->peers[i], NULL, RESOLVE_IPV4, &found))
            r = error_set(err, EHOSTUNREACH, "cannot resolve peer '%s' to an IPv4 address: %s",
                          network->peers[i], found.failure);
        // A tunnel to this host would return the guests' frames, and the bridge would then look
        // for its own guests behind the tunnel.
        if (!r && resolve_format(&found.addresses[0].any, address) &&
            !network_is_own_address(all, address))
            json_array_append_new(*peers, json_string(address));
    }
    freeifaddrs(all);
    return r;
}

int network_links_read_peers(const struct network *network, json_t *peers, struct error *err)
{
    char tunnel[IFNAMSIZ], address[INET6_ADDRSTRLEN];
    auto_free char *lines = NULL;
    network_link_name(network, tunnel);
    if (!if_nametoindex(tunnel))
        return 0;
    int r = run_program_within(
        (const char *const[]){"bridge", "fdb", "show", "dev", tunnel, "state", "permanent", NULL},
        "iproute2", NETWORK_PROGRAM_MS, &lines, err);
    for (char *rest = lines, *line; (line = strsep(&rest, "\n"));)
        if (sscanf(line, FLOOD_MAC " dst %45s", address) == 1)
            json_array_append_new(peers, json_string(address));
    return r;
}

// Writes a command for each of `peers` that isn't in `except`.
static void network_tunnel_write_peers(FILE *out, const struct network *network, const char *verb,
                                       const json_t *peers, const json_t *except)
{
    char tunnel[IFNAMSIZ];
    const json_t *peer;
    size_t i;
    network_link_name(network, tunnel);
    json_array_foreach (peers, i, peer) {
        if (!json_list_has_value(except, peer))
            fprintf(out, "fdb %s " FLOOD_MAC " dev %s dst %s%s\n", verb, tunnel,
                    json_string_value(peer),
                    network->cluster.is_encrypted ? " via " WIREGUARD_INTERFACE : "");
    }
}

int network_links_set_peers(const struct network *network, const json_t *peers, struct error *err)
{
    json_auto_t *present = json_array();
    auto_free char *commands = NULL;
    size_t length = 0;
    int r = network_links_read_peers(network, present, err);
    FILE *out = open_memstream(&commands, &length);
    if (out) {
        network_tunnel_write_peers(out, network, "append", peers, present);
        network_tunnel_write_peers(out, network, "del", present, peers);
    }
    if (!out || fclose(out) != 0)
        return error_set(err, ENOMEM, "out of memory");
    if (r || !length)
        return r;
    return run_program_with_input((const char *const[]){"bridge", "-batch", "-", NULL}, "iproute2",
                                  commands, err);
}

static int network_tunnel_add(const struct network *network, const char *tunnel, const char *local,
                              struct error *err)
{
    const struct network_in_cluster *cluster = &network->cluster;
    char id[NUMBER_SIZE], mtu[NUMBER_SIZE], port[NUMBER_SIZE];
    network_number_text(cluster->id ? cluster->id : network->vxlan, id);
    network_number_text(NETWORK_VXLAN_PORT, port);
    network_mtu_text(network, mtu);
#define ADD_TUNNEL "link", "add", tunnel, "mtu", mtu, "type", "vxlan", "id", id, "dstport", port
    if (cluster->is_encrypted)
        return RUN_IP(err, ADD_TUNNEL, "local", local, "dev", WIREGUARD_INTERFACE);
    // The other hosts' filters require a privileged source port.
    if (cluster->id)
        return RUN_IP(err, ADD_TUNNEL, "local", local, "srcport", "512", "1023");
    return RUN_IP(err, ADD_TUNNEL, "srcport", "512", "1023");
#undef ADD_TUNNEL
}

static int network_tunnel_make(const struct network *network, const char *tunnel,
                               const json_t *plan, struct error *err)
{
    json_auto_t *peers = json_incref(json_object_get(plan, "peers"));
    int r = peers ? 0 : network_resolve_peers(network, &peers, err);
    if (!r && !if_nametoindex(tunnel))
        r = network_tunnel_add(network, tunnel, json_field_text(plan, "local"), err);
    if (!r)
        r = network_set_alias(network, tunnel, err);
    return r ? r : network_links_set_peers(network, peers, err);
}

// ---- the uplink ----

// Checks the uplink's MTU. Without a VLAN, the host must not be using the uplink itself, because an
// interface stops carrying the host's own traffic when it joins a bridge.
static int network_uplink_check_state(const struct network *network, struct error *err)
{
    const char *uplink = network->cluster.uplink;
    auto_free char *text = NULL;
    if (!if_nametoindex(uplink))
        return error_set(err, ENODEV, "host interface '%s' not found", uplink);
    int r = run_program_within(
        (const char *const[]){"ip", "-json", "address", "show", "dev", uplink, NULL}, "iproute2",
        NETWORK_PROGRAM_MS, &text, err);
    json_auto_t *list = r ? NULL : json_loads(text, 0, NULL);
    const json_t *state = json_array_get(list, 0);
    const char *master = json_field_text(state, "master");
    if (!r && json_field_number(state, "mtu") < network->cluster.mtu)
        return error_set(err, EMSGSIZE, "the MTU on '%s' is lower than the network MTU (%u)",
                         uplink, network->cluster.mtu);
    if (r || network->cluster.vlan)
        return r;
    if (json_list_find(json_object_get(state, "addr_info"), "scope", "global") ||
        (*master && strcmp(master, network->bridge) != 0))
        return error_set(err, EBUSY,
                         "interface '%s' is in use by the host, so bridging it would disconnect "
                         "the host. Use --vlan, or choose an interface with no address",
                         uplink);
    return 0;
}

static int network_uplink_add_vlan(const struct network *network, const char *link,
                                   struct error *err)
{
    const struct network_in_cluster *cluster = &network->cluster;
    char id[NUMBER_SIZE], mtu[NUMBER_SIZE];
    if (RUN_IP(err, "link", "add", "link", cluster->uplink, "name", link, "mtu",
               network_mtu_text(network, mtu), "type", "vlan", "id",
               network_number_text(cluster->vlan, id)))
        return error_prefix(err, "cannot create VLAN %u on '%s'", cluster->vlan, cluster->uplink);
    return 0;
}

int network_links_check_uplink(const struct network *network, struct error *err)
{
    char link[IFNAMSIZ];
    network_link_name(network, link);
    int r = network_uplink_check_state(network, err);
    if (r || if_nametoindex(link))
        return r;
    r = network_uplink_add_vlan(network, link, err);
    return r ? r : RUN_IP(err, "link", "delete", link);
}

static int network_uplink_make(const struct network *network, const char *link, struct error *err)
{
    int r = network_uplink_check_state(network, err);
    if (r || !network->cluster.vlan)
        return r;
    r = RUN_IP(err, "link", "set", "dev", network->cluster.uplink, "up");
    if (!r && !if_nametoindex(link))
        r = network_uplink_add_vlan(network, link, err);
    return r ? r : network_set_alias(network, link, err);
}

// ---- all ----

// `wanted` is a subnet, or an address of the host.
static bool network_bridge_has_route(const struct host_links *host, const struct host_link *bridge,
                                     struct subnet wanted)
{
    for (const struct host_route *route = host->routes; route < host->routes + host->route_count;
         route++)
        if (route->link == bridge->index && route->subnet.address == wanted.address &&
            route->subnet.prefix == wanted.prefix)
            return true;
    return host->route_count == HOST_ROUTES_LIMIT; // then it is unknown
}

static bool network_bridge_has_address(const struct network *network, const struct host_links *host,
                                       const struct host_link *bridge)
{
    return network_bridge_has_route(host, bridge, (struct subnet){network->subnet.address + 1, 32});
}

static bool network_bridge_has_lost_route(const struct network *network,
                                          const struct host_links *host)
{
    const struct host_link *bridge = network_links_find_bridge(network, host);
    return bridge && bridge->is_up && network->own_bridge && network->subnet.prefix &&
           network_bridge_has_address(network, host, bridge) &&
           !network_bridge_has_route(host, bridge, network->subnet);
}

static int network_links_add_address(const struct network *network, const struct host_links *host,
                                     struct error *err)
{
    char address[SUBNET_TEXT_SIZE];
    const struct subnet first = {network->subnet.address + 1, network->subnet.prefix};
    subnet_format(&first, address);
    // The kernel adds the subnet's route only with a new address.
    if (network_bridge_has_lost_route(network, host) &&
        RUN_IP(err, "address", "delete", address, "dev", network->bridge) != 0)
        return -err->code;
    return RUN_IP(err, "address", "replace", address, "dev", network->bridge);
}

bool network_links_compare(const struct network *network, const struct host_links *host,
                           json_t *differences)
{
    char name[IFNAMSIZ];
    network_link_name(network, name);
    const struct host_link *bridge = network_links_find_bridge(network, host);
    const struct host_link *link = network_find_link(network, host);
    if (!bridge && !network->own_bridge)
        network_report(differences, NETWORK_FAULT, "create the bridge, then run `ferry net up`",
                       "bridge %s is missing", network->bridge);
    else if (!bridge || (network->own_bridge && !bridge->is_up))
        network_report_repair(differences, network, "bridge %s is %s", network->bridge,
                              bridge ? "down" : "missing");
    else if (network->own_bridge && network->subnet.prefix &&
             !network_bridge_has_address(network, host, bridge))
        network_report_repair(differences, network, "bridge %s is missing its address",
                              network->bridge);
    else if (network_bridge_has_lost_route(network, host))
        network_report_repair(differences, network, "the route for bridge %s is missing",
                              network->bridge);
    else if (network_has_link(network) && !(link && link->is_up && link->master == bridge->index))
        network_report_repair(differences, network,
                              "inter-host link %s isn't attached to the bridge", name);
    else if (bridge->is_up)
        return false;
    else { // the user's own bridge stays as it is
        network_report(differences, NETWORK_FAULT, "bring it up with `ip link set`",
                       "bridge %s is down", network->bridge);
        return false;
    }
    return true;
}

int network_links_admit(const struct network *network, const struct host_links *host,
                        struct error *err)
{
    const bool exists = host_links_find(host, network->bridge);
    if (exists && !network_links_find_bridge(network, host))
        return error_set(err, EEXIST,
                         network->own_bridge ? "interface '%s' is in use by another program"
                                             : "'%s' is not a bridge",
                         network->bridge);
    if (!exists && !network->own_bridge)
        return error_set(err, ENODEV,
                         "bridge '%s' not found. To create it, run: ip link add %s type bridge",
                         network->bridge, network->bridge);
    json_auto_t *peers = NULL;
    const int r = network_links_check_name(network, err);
    return r ? r : network_resolve_peers(network, &peers, err);
}

int network_links_make(const struct network *network, const struct host_links *host,
                       const json_t *plan, struct error *err)
{
    char link[IFNAMSIZ];
    network_link_name(network, link);
    int r = network_links_admit(network, host, err);
    if (!r && !host_links_find(host, network->bridge))
        r = make_bridge(network, err);
    if (!r && network->own_bridge && network->subnet.prefix)
        r = network_links_add_address(network, host, err);
    if (!r && network_has_link(network))
        r = network->cluster.uplink[0] ? network_uplink_make(network, link, err)
                                       : network_tunnel_make(network, link, plan, err);
    return r;
}

// Disables IPv6 on the interface, so that the host sends no solicitations through it. Errors are
// ignored, because a kernel without IPv6 doesn't have the setting.
static void network_interface_silence(const char *interface)
{
    char path[64];
    snprintf(path, sizeof(path), "ipv6/conf/%s/disable_ipv6", interface);
    network_write_sysctl(path, "1", NULL);
}

// A bridge passes link-local control frames, such as LLDP, to the host without running the packet
// filter, and learns their source address. With `filters_all`, the port treats them like other
// multicasts.
static int network_links_add_port(const struct network *network, const char *port,
                                  const char *settings, bool filters_all, struct error *err)
{
    char commands[256];
    snprintf(commands, sizeof(commands),
             "link set dev %s %s master %s\n"
             "link set dev %s type bridge_slave group_fwd_mask %s\n"
             "link set dev %s up\n",
             port, settings, network->bridge, port, filters_all ? "0xfffd" : "0", port);
    return run_program_with_input((const char *const[]){"ip", "-batch", "-", NULL}, "iproute2",
                                  commands, err);
}

int network_links_enable(const struct network *network, struct error *err)
{
    char link[IFNAMSIZ], mtu[NUMBER_SIZE];
    network_link_name(network, link);
    if (network->own_bridge && network->filters)
        network_interface_silence(network->bridge);
    const bool owns_link = network->cluster.id && !network_link_is_uplink(network);
    if (owns_link)
        network_interface_silence(link);
    int r =
        network_has_link(network) ? network_links_add_port(network, link, "", owns_link, err) : 0;
    if (r || !network->own_bridge)
        return r;
    if (network_link_is_uplink(network)) // the bridge has adopted the uplink's MTU
        return RUN_IP(err, "link", "set", network->bridge, "mtu", network_mtu_text(network, mtu),
                      "up");
    return RUN_IP(err, "link", "set", network->bridge, "up");
}

int network_links_down(const struct network *network, struct error *err)
{
    char link[IFNAMSIZ];
    auto_host_links struct host_links host;
    int r = host_links_read(&host, err);
    network_link_name(network, link);
    if (!r && !network_link_is_uplink(network) && network_find_link(network, &host))
        r = RUN_IP(err, "link", "delete", link);
    return !r && network->own_bridge && network_links_find_bridge(network, &host)
               ? RUN_IP(err, "link", "delete", network->bridge)
               : r;
}

// A bridge without an address of its own takes the lowest one of its ports, and the host's
// neighbors then lose the host. A tap's address is higher than any interface's, which leaves only
// bridges that have no other port. Their current address is made their own.
static int network_keep_bridge_address(const struct network *network, struct error *err)
{
    char mac[NET_MAC_TEXT_SIZE];
    auto_host_links struct host_links host;
    int r = host_links_read(&host, err);
    const struct host_link *bridge = network_links_find_bridge(network, &host);
    for (size_t i = 0; bridge && i < host.link_count; i++)
        if (host.links[i].master == bridge->index)
            return 0;
    if (r || !bridge || bytes_are_zero(bridge->mac, sizeof(bridge->mac)))
        return r;
    return RUN_IP(err, "link", "set", "dev", network->bridge, "address",
                  net_mac_format(bridge->mac, mac));
}

int network_links_try(const char *tap, struct error *err)
{
    return RUN_IP(err, "link", "set", "dev", tap, "nomaster");
}

int network_links_attach(const struct network *network, const char *tap, bool publishes,
                         struct error *err)
{
    const unsigned index = if_nametoindex(tap);
    char settings[64], marker[SUBNET_ADDRESS_SIZE];
    snprintf(settings, sizeof(settings), "mtu %u address fe:ff:ff:%02x:%02x:%02x",
             net_tap_mtu(network->bridge), index >> 16 & 0xff, index >> 8 & 0xff, index & 0xff);
    network_interface_silence(tap);
    int r = network->own_bridge ? 0 : network_keep_bridge_address(network, err);
    if (!r)
        r = network_links_add_port(network, tap, settings, network->filters, err);
    if (r || !publishes)
        return r;
    return RUN_IP(err, "route", "replace", "broadcast", network_publish_marker(tap, marker), "dev",
                  tap, "table", "local");
}
