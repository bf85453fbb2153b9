#include "host/networks/network_publish.h"

#include <netinet/in.h>
#include <string.h>
// These need the types of <netinet/in.h>.
#include <linux/netfilter/nf_conntrack_common.h>
#include <linux/netfilter/nfnetlink.h>
#include <linux/netfilter/nfnetlink_conntrack.h>
#include <linux/rtnetlink.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "host/networks/host_links.h"
#include "host/networks/netlink.h"
#include "host/networks/network_internal.h"
#include "host/networks/network_links.h"
#include "host/networks/network_ports.h"
#include "host/networks/port_relay.h"

bool network_publish_next(const char **list, struct published_ports *next)
{
    while (*list && **list) {
        const char *entry = *list;
        *list = port_forwards_next_entry(entry);
        if (!port_forwards_read_entry(entry, &next->ports) || strchr(next->ports.address, ':'))
            continue;
        next->address = subnet_parse_address(next->ports.address);
        next->is_tcp = entry[0] == 't';
        return true;
    }
    return false;
}

static bool publish_is_loopback(uint32_t address)
{
    return address >> IN_CLASSA_NSHIFT == IN_LOOPBACKNET;
}

// ---- checks ----

struct publish_search {
    const char *forwards, *mac;
    json_t *inherited; // gets the lists of ports that NICs with this MAC address publish; or NULL
    struct error *err;
    const char *predecessor; // the UUID of a machine whose NICs don't count, or NULL
};

// Returns the first port of the range that the list has, too, or 0.
static unsigned publish_find_overlap(const struct published_ports *range, const char *list)
{
    for (struct published_ports other; network_publish_next(&list, &other);)
        if (range->is_tcp == other.is_tcp &&
            (!range->address || !other.address || range->address == other.address) &&
            range->ports.first <= other.ports.last && other.ports.first <= range->ports.last)
            return range->ports.first > other.ports.first ? range->ports.first : other.ports.first;
    return 0;
}

// Returns the first port that both lists have, or 0.
static unsigned publish_find_common(const char *list, const char *other_list)
{
    unsigned common = 0;
    for (struct published_ports range; !common && network_publish_next(&list, &range);)
        common = publish_find_overlap(&range, other_list);
    return common;
}

static int publish_search_network(const struct network *network, const char *directory,
                                  void *opaque)
{
    const struct publish_search *search = opaque;
    json_auto_t *ports = network_ports_list(network, directory);
    const json_t *port;
    size_t i;
    json_array_foreach (ports, i, port) {
        const unsigned common =
            publish_find_common(search->forwards, json_field_text(port, "forward"));
        if (search->predecessor &&
            strcmp(json_field_text(port, "machine_uuid"), search->predecessor) == 0)
            continue;
        if (strcmp(json_field_text(port, "mac"), search->mac) == 0)
            json_array_append(search->inherited, json_object_get(port, "forward"));
        else if (common)
            return error_set(search->err, EADDRINUSE,
                             "host port %u is already in use by machine '%s'", common,
                             json_field_text(port, "name"));
    }
    return 0;
}

int network_check_unpublished(const char *forwards, const char *mac, struct error *err)
{
    auto_close int lock = forwards ? network_lock_if_any() : -1;
    if (lock < 0)
        return 0;
    port_relay_await_exited();
    return network_visit(publish_search_network,
                         &(struct publish_search){.forwards = forwards, .mac = mac, .err = err});
}

// Checks the ports of the range that none of the `inherited` lists has.
static int publish_check_free(const struct published_ports *range, const json_t *inherited,
                              struct error *err)
{
    for (unsigned port = range->ports.first; port <= range->ports.last; port++) {
        struct published_ports one = *range;
        bool is_inherited = false;
        one.ports.first = one.ports.last = (uint16_t)port;
        for (size_t i = 0; i < json_array_size(inherited) && !is_inherited; i++)
            is_inherited =
                publish_find_overlap(&one, json_string_value(json_array_get(inherited, i)));
        if (!is_inherited && port_forward_check_free(&one.ports, one.is_tcp, err))
            return -EADDRINUSE;
    }
    return 0;
}

static bool network_publishes(const struct network *network)
{
    return network_may_route(network) && network->filters;
}

bool network_can_publish(const char *name, const struct nic_rules *rules)
{
    struct network network;
    return network_read(&network, name, &(struct error){0}) == 0 && network_publishes(&network) &&
           (network.dhcp || rules->address);
}

int network_publish_check(const struct network *network, const struct network_nic *nic,
                          bool has_address, struct error *err)
{
    struct published_ports one;
    if (!nic->forwards)
        return 0;
    if (!network_publishes(network))
        return error_set(err, ENOTSUP,
                         "ports can only be published if this host is the guest's gateway. Create "
                         "a new network with --nat, or add --net user");
    if (!has_address)
        return error_set(err, ENOTSUP,
                         "publishing a port requires a known guest address. Add ip=ADDRESS");
    json_auto_t *inherited = json_array();
    struct publish_search search = {.forwards = nic->forwards,
                                    .mac = nic->mac,
                                    .inherited = inherited,
                                    .err = err,
                                    .predecessor = nic->is_successor ? nic->uuid : NULL};
    int r = network_visit(publish_search_network, &search);
    port_relay_await_exited();
    for (const char *rest = nic->forwards; !r && network_publish_next(&rest, &one);) {
        r = port_forward_check_allowed(&one.ports, one.is_tcp, err);
        if (!r && !nic->is_successor)
            r = publish_check_free(&one, inherited, err);
    }
    return r;
}

// ---- rules ----

// A host doesn't use the index of an interface again.
const char *network_publish_marker(const char *tap, char out[SUBNET_ADDRESS_SIZE])
{
    enum { FIRST = 0x7f800000, COUNT = 0x7f0000 }; // from 127.128.0.0 on
    return subnet_format_address(FIRST + if_nametoindex(tap) % COUNT, out);
}

// The marker is a broadcast route, to which an ordinary socket may not connect. Nothing is sent.
bool network_publish_lacks_marker(const char *tap)
{
    char marker[SUBNET_ADDRESS_SIZE];
    const struct sockaddr_in address = {
        .sin_family = AF_INET,
        .sin_addr.s_addr = htonl(subnet_parse_address(network_publish_marker(tap, marker)))};
    auto_close int fd = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    return fd >= 0 && connect(fd, (const struct sockaddr *)&address, sizeof(address)) == 0 &&
           if_nametoindex(tap);
}

static void publish_write_target(FILE *out, const char *address, const struct published_ports *one)
{
    const struct port_forward *ports = &one->ports;
    fprintf(out, "dnat to %s", address);
    if (ports->guest_first == ports->first)
        return;
    fprintf(out, " : %s dport map {", one->is_tcp ? "tcp" : "udp");
    for (unsigned port = ports->first; port <= ports->last; port++)
        fprintf(out, " %u : %u,", port, port - ports->first + ports->guest_first);
    fputs(" }", out);
}

// nftables can look up only a packet's own addresses in the routes. So the first packet of a
// connection has the marker as its destination for a moment.
static void publish_write_port(FILE *out, const json_t *port)
{
    const char *address = json_field_text(port, "ip");
    char marker[SUBNET_ADDRESS_SIZE];
    struct published_ports one;
    network_publish_marker(json_field_text(port, "interface"), marker);
    for (const char *rest = json_field_text(port, "forward");
         *address && network_publish_next(&rest, &one);) {
        if (publish_is_loopback(one.address))
            continue;
        if (one.address)
            fprintf(out, "ip daddr %s ", one.ports.address);
        fprintf(out,
                "%s dport >= %u %s dport <= %u fib daddr type local "
                "ip daddr set %s fib daddr type broadcast "
                "ip daddr set ct original ip daddr ",
                one.is_tcp ? "tcp" : "udp", one.ports.first, one.is_tcp ? "tcp" : "udp",
                one.ports.last, marker);
        publish_write_target(out, address, &one);
        fprintf(out, "\nip daddr %s ip daddr set ct original ip daddr\n", marker);
    }
}

void network_publish_write_rules(FILE *out, const struct network *network, const json_t *ports)
{
    fprintf(out, "flush chain ip ferry-%s published\ntable ip ferry-%s {\nchain published {\n",
            network->name, network->name);
    for (size_t i = 0; i < json_array_size(ports); i++)
        publish_write_port(out, json_array_get(ports, i));
    fputs("return\n}\n}\n", out);
}

// ---- connections that the kernel remembers ----

struct publish_end {
    uint32_t address;
    unsigned port;
};

struct publish_sweep {
    bool (*is_stale)(const struct publish_sweep *sweep, struct netlink_bytes entry);
    struct subnet guests; // a whole network, or one NIC's address
    const struct host_links *host;
    const char *forwards;
    enum outgoing_connections which;
    int socket; // for deletions, because the dump occupies its own socket
};

static const struct nfgenmsg publish_ipv4 = {.nfgen_family = AF_INET};

static struct netlink_query publish_make_query(uint16_t message, struct netlink_bytes tuple)
{
    return (struct netlink_query){
        .protocol = NETLINK_NETFILTER,
        .type = NFNL_SUBSYS_CTNETLINK << 8 | message,
        .head = &publish_ipv4,
        .head_size = sizeof(publish_ipv4),
        .attributes = {{CTA_TUPLE_ORIG | NLA_F_NESTED, tuple.data, tuple.size}}};
}

static struct publish_end publish_read_end(struct netlink_bytes tuple, uint16_t address_type,
                                           uint16_t port_type)
{
    const struct netlink_bytes port = netlink_find(netlink_find(tuple, CTA_TUPLE_PROTO), port_type);
    return (struct publish_end){
        .address = ntohl(netlink_find_u32(netlink_find(tuple, CTA_TUPLE_IP), address_type)),
        .port = port.size == 2 ? (unsigned)port.data[0] << 8 | port.data[1] : 0};
}

static bool publish_has_status(struct netlink_bytes entry, uint32_t bits)
{
    return ntohl(netlink_find_u32(entry, CTA_STATUS)) & bits;
}

static bool publish_sweep_entry(const void *head, struct netlink_bytes entry, void *opaque)
{
    const struct publish_sweep *sweep = opaque;
    const struct netlink_bytes original = netlink_find(entry, CTA_TUPLE_ORIG);
    const struct netlink_query query = publish_make_query(IPCTNL_MSG_CT_DELETE, original);
    if (original.size && sweep->is_stale(sweep, entry)) // no tuple would mean all entries
        netlink_send(sweep->socket, &query, 0);
    return true;
}

static void publish_forget(struct publish_sweep sweep)
{
    const struct netlink_query query =
        publish_make_query(IPCTNL_MSG_CT_GET, (struct netlink_bytes){0});
    sweep.socket = socket(AF_NETLINK, SOCK_RAW | SOCK_CLOEXEC, NETLINK_NETFILTER);
    netlink_dump(&query, publish_sweep_entry, &sweep);
    cleanup_close(&sweep.socket);
}

static bool publish_is_local(const struct host_links *host, uint32_t address)
{
    for (size_t i = 0; i < host->route_count; i++)
        if (host->routes[i].table == RT_TABLE_LOCAL &&
            subnet_overlaps(&host->routes[i].subnet, &(struct subnet){address, 32}))
            return true;
    return false;
}

// Returns the guest's port to which the rules lead a new connection, or 0.
static unsigned publish_find_target(const struct publish_sweep *sweep, bool is_tcp,
                                    struct publish_end asked)
{
    struct published_ports one;
    if (publish_is_loopback(asked.address))
        return 0;
    for (const char *rest = sweep->forwards; network_publish_next(&rest, &one);)
        if (one.is_tcp == is_tcp && asked.port >= one.ports.first && asked.port <= one.ports.last &&
            (one.address ? one.address == asked.address
                         : publish_is_local(sweep->host, asked.address)))
            return asked.port - one.ports.first + one.ports.guest_first;
    return 0;
}

static bool publish_is_misdirected(const struct publish_sweep *sweep, struct netlink_bytes entry)
{
    const struct netlink_bytes original = netlink_find(entry, CTA_TUPLE_ORIG);
    const struct netlink_bytes protocol =
        netlink_find(netlink_find(original, CTA_TUPLE_PROTO), CTA_PROTO_NUM);
    if (protocol.size != 1 || (*protocol.data != IPPROTO_TCP && *protocol.data != IPPROTO_UDP))
        return false;
    const bool is_tcp = *protocol.data == IPPROTO_TCP;
    const struct publish_end asked = publish_read_end(original, CTA_IP_V4_DST, CTA_PROTO_DST_PORT);
    const struct publish_end reached =
        publish_read_end(netlink_find(entry, CTA_TUPLE_REPLY), CTA_IP_V4_SRC, CTA_PROTO_SRC_PORT);
    const unsigned target = publish_find_target(sweep, is_tcp, asked);
    const bool reaches_nic =
        reached.address == sweep->guests.address && asked.address != reached.address;
    // A TCP client notices a dead connection, and makes a new one, unless it still has no answer.
    const bool keeps_trying = !is_tcp || !publish_has_status(entry, IPS_SEEN_REPLY);
    return reaches_nic ? reached.port != target : target && keeps_trying;
}

void network_publish_forget_stale(const json_t *port)
{
    auto_host_links struct host_links host = {0};
    const struct subnet nic = {subnet_parse_address(json_field_text(port, "ip")), 32};
    const char *forwards = json_field_text(port, "forward");
    if (nic.address && (!*forwards || host_links_read(&host, NULL) == 0))
        publish_forget(
            (struct publish_sweep){publish_is_misdirected, nic, &host, .forwards = forwards});
}

static bool publish_is_outgoing(const struct publish_sweep *sweep, struct netlink_bytes entry)
{
    const struct netlink_bytes original = netlink_find(entry, CTA_TUPLE_ORIG);
    const uint32_t sender = publish_read_end(original, CTA_IP_V4_SRC, CTA_PROTO_SRC_PORT).address;
    const bool matches = sweep->which == OUTGOING_TRANSLATED
                             ? publish_has_status(entry, IPS_NAT_MASK)
                             : !publish_has_status(entry, IPS_SEEN_REPLY | IPS_NAT_MASK);
    return matches && subnet_overlaps(&sweep->guests, &(struct subnet){sender, 32});
}

void network_publish_forget_outgoing(const struct network *network, enum outgoing_connections which)
{
    publish_forget((struct publish_sweep){publish_is_outgoing, network->subnet, .which = which});
}

// ---- the setting of version 0.3.0 ----

bool network_publish_has_localnet(const struct network *network)
{
    return network->own_bridge && host_read_sysctl("ipv4/conf/%s/route_localnet", network->bridge);
}

void network_publish_reset_localnet(const struct network *network)
{
    char path[64];
    snprintf(path, sizeof(path), "ipv4/conf/%s/route_localnet", network->bridge);
    if (network_publish_has_localnet(network))
        network_write_sysctl(path, "0", NULL);
}
