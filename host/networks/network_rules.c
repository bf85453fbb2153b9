#include "host/networks/network_rules.h"

#include <arpa/inet.h>
#include <linux/netfilter.h>
#include <string.h>
#include <unistd.h>

#include "base/crc32c.h"
#include "base/files/data_dir.h"
#include "base/files/file_stamp.h"
#include "base/json_fields.h"
#include "base/net/host_port.h"
#include "base/net/net_reach.h"
#include "base/text/text_list.h"
#include "host/networks/host_filter.h"
#include "host/networks/network_firewall.h"
#include "host/networks/network_forwarding.h"
#include "host/networks/network_internal.h"
#include "host/networks/network_links.h"
#include "host/networks/network_ports.h"
#include "host/networks/network_probe.h"
#include "host/networks/network_publish.h"

#define VLAN_TAGS    "ether type { 0x8100, 0x88a8, 0x9100 }"
#define FOR_SWITCHES "ether daddr & ff:ff:ff:ff:ff:f0 == 01:80:c2:00:00:00" // STP, LLDP, 802.1X
#define NOBODY       "65534"
#define RARP         "0x8035" // announces a machine after a migration
#define LOOPBACK     "127.0.0.0/8"
#define IS_PROBE     "meta l4proto udp @th,64,64 " NETWORK_PROBE_MAGIC
// What may reach a guest from outside. To be established isn't enough, because a stranger may have
// connected while the rules were missing.
#define ACCEPT_INVITED "ct direction reply accept\nct state related accept\nct status dnat accept\n"

// One bit of a packet's mark, by which the tables `bridge` and `ip` inform each other.
#define HAS_BIT   "meta mark & 0x1000 != 0"
#define SET_BIT   "meta mark set meta mark | 0x1000"
#define CLEAR_BIT "meta mark set meta mark & 0xffffefff"

#define TABLE_PREFIX "ferry-"
#define FLOWS_PREFIX "ferry_flows-"
#define SEAL_CHAIN   "complete"

enum { TABLE_NAME_SIZE = sizeof(FLOWS_PREFIX) + NETWORK_NAME_LIMIT };

static const char *rules_name_table(const char *prefix, const struct network *network, char *table)
{
    snprintf(table, TABLE_NAME_SIZE, "%s%s", prefix, network->name);
    return table;
}

// A chain in one of a network's tables. The pointer is valid until the end of the block.
#define CHAIN_OF(network, family, prefix, chain)                                                   \
    (&(struct filter_chain){family, rules_name_table(prefix, network, (char[TABLE_NAME_SIZE]){0}), \
                            chain})
#define SEAL_OF(network, family) CHAIN_OF(network, family, TABLE_PREFIX, SEAL_CHAIN)

static void rules_begin_hook(FILE *out, const char *name, const char *type, const char *hook,
                             const char *priority)
{
    fprintf(out, "chain %s {\ntype %s hook %s priority %s\n", name, type, hook, priority);
}

// The first nft command creates the table if it is missing, so that the deletion can't fail.
static void rules_delete_table(FILE *out, const char *prefix, const struct network *network)
{
    fprintf(out, "table %s%s\ndelete table %s%s\n", prefix, network->name, prefix, network->name);
}

// Writes a list of addresses as a set.
static void rules_write_set(FILE *out, const char *name, const json_t *addresses)
{
    const json_t *address;
    size_t i;
    fprintf(out, "set %s {\ntype ipv4_addr\n", name);
    json_array_foreach (addresses, i, address)
        fprintf(out, "%s%s", i ? ", " : "elements = { ", json_string_value(address));
    fputs(i ? " }\n}\n" : "}\n", out);
}

// ---- what a guest sends ----

// These sets count the dropped packets of the last minute, for network_check.c. A rule ends at a
// full set, so each drop is a rule of its own.
static void rules_write_counters(FILE *out)
{
    static const char *const sets[][2] = {{"foreign_addresses", " . ipv4_addr"},
                                          {"foreign_macs", " . ether_addr"},
                                          {"dhcp_answers", ""},
                                          {"tagged_frames", ""},
                                          {"closed_tcp", " . inet_service"},
                                          {"closed_udp", " . inet_service"}};
    for (size_t i = 0; i < sizeof(sets) / sizeof(sets[0]); i++)
        fprintf(out, "set %s {\ntype ifname%s\nflags dynamic, timeout\ntimeout 1m\nsize 1024\n}\n",
                sets[i][0], sets[i][1]);
    fputs(
        "chain foreign_address {\n"
        "update @foreign_addresses { iifname . ip saddr counter }\n"
        "update @foreign_addresses { iifname . arp saddr ip counter }\ndrop\n}\n"
        "chain foreign_mac {\nupdate @foreign_macs { iifname . ether saddr counter }\ndrop\n}\n"
        "chain dhcp_answer {\nupdate @dhcp_answers { iifname counter }\ndrop\n}\n"
        "chain tagged_frame {\nupdate @tagged_frames { iifname counter }\ndrop\n}\n"
        "chain closed_port {\n"
        "update @closed_tcp { oifname . tcp dport counter }\n"
        "meta pkttype != { broadcast, multicast } update @closed_udp { oifname . udp dport counter "
        "}\ndrop\n}\n",
        out);
}

static void rules_check_mac(FILE *out, const char *mac)
{
    fprintf(out,
            "ether saddr != %s goto foreign_mac\n" VLAN_TAGS
            " goto tagged_frame\narp saddr ether != %s drop\n",
            mac, mac);
    fputs(FOR_SWITCHES " drop\n"
                       "udp dport { 68, 546 } goto dhcp_answer\n"
                       "icmpv6 type { nd-router-advert, nd-redirect } drop\n",
          out);
    // A DHCP request must be unfragmented, for Ethernet, not relayed, and for the guest's own NIC
    // (RFC 2131, 2: htype and hlen, giaddr, chaddr).
    fputs("ip frag-off & 0x2000 != 0 udp dport 67 drop\n"
          "udp dport 67 @th,72,16 != 0x0106 drop\n"
          "udp dport 67 @th,256,32 != 0 drop\n"
          "udp dport 67 @th,288,48 != 0x",
          out);
    for (; *mac; mac++)
        if (*mac != ':')
            fputc(*mac, out);
    fputs(" drop\n", out);
}

// A guest with several NICs in one network may send from each of its addresses through any NIC.
static void rules_check_addresses(FILE *out, const json_t *ports, const char *machine)
{
    const json_t *port;
    size_t i;
    json_array_foreach (ports, i, port) {
        const char *address = json_field_text(port, "ip");
        if (*address && strcmp(json_field_text(port, "name"), machine) == 0)
            fprintf(out,
                    "ip saddr %s accept\narp saddr ip %s accept\n"
                    "arp saddr ip 0.0.0.0 arp daddr ip %s accept\n",
                    address, address, address);
    }
    fputs("ip saddr 0.0.0.0 udp dport 67 accept\nether type " RARP
          " accept\ngoto foreign_address\n",
          out);
}

// ---- what a guest receives ----

// The rules are stateless, because a migration would lose the connection tracking state. So they
// accept every packet that could be a reply.
static void rules_limit_ports(FILE *out, const struct nic_rules *rules)
{
    char source[SUBNET_TEXT_SIZE];
    // A fragment at offset 8 would bring other flags than those that were checked (RFC 1858).
    fputs("ip protocol 6 ip frag-off & 0x1fff == 1 drop\n"
          "tcp flags & (syn | ack) != syn accept\n"
          "ether type arp accept\n"
          "meta l4proto { 1, 2, 58 } accept\n" // ICMP, IGMP, ICMPv6
          "ip frag-off & 0x1fff != 0 accept\n"
          "ether type ip6 frag frag-off != 0 accept\n"
          "udp dport { 68, 546 } accept\n",
          out);
    const struct open_ports *const end = rules->open + rules->open_count;
    for (const struct open_ports *open = rules->open; open < end; open++) {
        const char *protocol = open->is_udp ? "udp" : "tcp";
        if (open->source_prefix)
            fprintf(out, "ip saddr %s ",
                    subnet_format(&(struct subnet){open->source, open->source_prefix}, source));
        fprintf(out, "%s dport >= %u %s dport <= %u accept\n", protocol, open->first, protocol,
                open->last);
    }
    for (const struct open_ports *open = rules->open; open < end; open++)
        if (open->is_udp)
            fprintf(out, "udp dport >= %u udp dport <= %u goto closed_port\n", open->first,
                    open->last);
    fputs("udp dport >= 32768 accept\ngoto closed_port\n", out);
}

// ---- NAT on the user's bridge ----

// Such a bridge may have other ports, whose packets aren't ferry's business. Only the table
// `bridge` sees the port, and only the table `ip` sees the route and the connection.
static bool rules_share_bridge(const struct network *network)
{
    return network->nat && !network->own_bridge && network->filters;
}

// For the table `bridge`: marks what guests send to the host, and drops what the table `ip` has
// marked if it is for a guest. The guests of other hosts are behind the link.
static void rules_mark_guests(FILE *out, const struct network *network)
{
    char link[IFNAMSIZ], subnet[SUBNET_TEXT_SIZE];
    network_link_name(network, link);
    rules_begin_hook(out, "guests_to_host", "filter", "prerouting", "filter");
    fputs("meta pkttype != host accept\nmeta protocol != ip accept\n"
          "iifname @taps " SET_BIT "\niifname \"" NETWORK_PROBE_TAPS "*\" " SET_BIT "\n",
          out);
    if (network->vxlan)
        fprintf(out, "iifname \"%s\" " SET_BIT "\n", link);
    fputs("}\n", out);
    rules_begin_hook(out, "strangers_to_guests", "filter", "output", "filter");
    if (network->vxlan)
        fprintf(out, "oifname \"%s\" " HAS_BIT " drop\n", link);
    fputs("oifname @taps " HAS_BIT " drop\n}\n", out);
    rules_begin_hook(out, "unmark", "filter", "postrouting", "filter");
    fprintf(out, "ip daddr %s " CLEAR_BIT "\n}\n", subnet_format(&network->subnet, subnet));
}

// For the table `ip`: collects the senders of marked packets in the set `guests`, before any other
// chain sees the mark or changes it.
static void rules_collect_guests(FILE *out, const struct network *network)
{
    fputs("set guests {\ntype ipv4_addr\nflags dynamic, timeout\ntimeout 1m\nsize 65536\n}\n"
          "chain note_guest {\nupdate @guests { ip saddr } accept\ndrop\n}\n",
          out);
    rules_begin_hook(out, "from_guests", "filter", "prerouting", "-1001");
    fprintf(out, "iifname \"%s\" " HAS_BIT " goto note_guest\n}\n", network->bridge);
    rules_begin_hook(out, "unmark", "filter", "prerouting", "-1000");
    fprintf(out, "iifname \"%s\" " CLEAR_BIT "\n}\n", network->bridge);
}

// Returns what a rule of the table `ip` needs to match only the guests among the bridge's senders.
static const char *rules_match_guests(const struct network *network)
{
    return rules_share_bridge(network) ? "ip saddr @guests " : "";
}

// For the table `ip`: marks the routed packets that no guest may get, after all other chains.
static void rules_mark_strangers(FILE *out, const struct network *network)
{
    rules_begin_hook(out, "from_strangers", "filter", "postrouting", "1000000");
    fprintf(out,
            "oifname != \"%s\" accept\niif 0 accept\niifname \"%s\" accept\n" ACCEPT_INVITED SET_BIT
            "\n}\n",
            network->bridge, network->bridge);
}

// ---- the table `bridge` ----

// Rules refer to a tap by its name. With an index, a saved `nft list ruleset` wouldn't load at the
// next boot, and the host would have no firewall. A later tap of the same name joins the bridge
// only after these rules have been replaced.
static void rules_write_port(FILE *out, const struct network *network, const json_t *ports,
                             const json_t *port)
{
    const char *name = network->name, *interface = json_field_text(port, "interface");
    const unsigned tap = if_nametoindex(interface);
    struct nic_rules rules;
    if (!tap)
        return;
    // Drop all traffic of a NIC that is missing from the cluster's plan, because the cluster may
    // have given its address to another machine.
    const bool is_known = nic_rules_from_json(&rules, port, NULL) == 0 &&
                          (!network->cluster.id || json_object_get(port, "uuid"));
    fprintf(out, "table bridge ferry-%s {\nchain from%u {\n%s", name, tap,
            is_known ? "" : "drop\n");
    if (!rules.is_router)
        rules_check_mac(out, json_field_text(port, "mac"));
    if (!rules.is_router && rules.address)
        rules_check_addresses(out, ports, json_field_text(port, "name"));
    fprintf(out, "}\nchain to%u {\n%s", tap, is_known ? "" : "drop\n");
    if (rules.limits_ports)
        rules_limit_ports(out, &rules);
    fputs("}\n}\n", out);
    fprintf(out, "add element bridge ferry-%s taps { \"%s\" }\n", name, interface);
    fprintf(out, "add element bridge ferry-%s senders { \"%s\" : jump from%u }\n", name, interface,
            tap);
    fprintf(out, "add element bridge ferry-%s receivers { \"%s\" : jump to%u }\n", name, interface,
            tap);
}

// All hosts have the same gateway address, so each host may talk only to its own machines.
static void rules_separate_hosts(FILE *out, const struct network *network)
{
    char link[IFNAMSIZ], probe[NET_MAC_TEXT_SIZE];
    const char *unserved = network->subnet.prefix ? "ether type != { ip, arp } " : "";
    network_link_name(network, link);
    net_mac_format((const uint8_t[]){NETWORK_PROBE_TARGET}, probe);
    fputs("set probes {\ntype ether_addr\nflags dynamic, timeout\ntimeout 1m\nsize 8192\n}\n", out);
    rules_begin_hook(out, "from_link", "filter", "prerouting", "filter");
    fprintf(out,
            "iifname != \"%s\" accept\n" VLAN_TAGS " drop\n" FOR_SWITCHES " drop\n"
            "ether daddr %s update @probes { ether saddr } drop\n}\n",
            link, probe);
    rules_begin_hook(out, "to_link", "filter", "forward", "filter");
    fprintf(out, "oifname != \"%s\" accept\n" VLAN_TAGS " drop\n" FOR_SWITCHES " drop\n}\n", link);
    rules_begin_hook(out, "to_host", "filter", "input", "filter");
    fprintf(out, "iifname \"%s\" drop\niifname @taps %sdrop\n}\n", link, unserved);
    rules_begin_hook(out, "from_host", "filter", "output", "filter");
    fprintf(out, "oifname \"%s\" drop\noifname @taps %sdrop\n}\n", link, unserved);
}

// With br_netfilter, the host would track connections between guests. A guest could then invent a
// connection from a host or from another network, and send "answers" there.
static void rules_skip_tracking(FILE *out, const struct network *network)
{
    char link[IFNAMSIZ];
    network_link_name(network, link);
    rules_begin_hook(out, "untracked", "filter", "prerouting", "filter");
    if (network->cluster.id) // otherwise this host may be the gateway of other hosts' guests
        fprintf(out, "iifname \"%s\" notrack\n", link);
    fprintf(out, "iifname @taps %snotrack\n}\n",
            network->subnet.prefix ? "meta pkttype != host " : "");
}

static void rules_write_bridge(FILE *out, const struct network *network, const json_t *ports)
{
    char router[SUBNET_ADDRESS_SIZE];
    const json_t *port;
    size_t i;
    rules_delete_table(out, "bridge " TABLE_PREFIX, network);
    fprintf(out,
            "table bridge ferry-%s {\nset taps { type ifname; }\n"
            "map senders { type ifname : verdict; }\n"
            "map receivers { type ifname : verdict; }\n",
            network->name);
    rules_write_counters(out);
    rules_begin_hook(out, "from_guests", "filter", "prerouting", "filter");
    fputs("iifname vmap @senders\n}\n", out);
    rules_begin_hook(out, "to_guests", "filter", "postrouting", "filter");
    fputs("oifname vmap @receivers\n}\n", out);
    // A guest that may choose its source address must not pose as another host's tunnel.
    rules_begin_hook(out, "to_tunnels", "filter", "input", "filter");
    fprintf(out, "iifname @taps udp dport %d udp sport < 1024 drop\n", NETWORK_VXLAN_PORT);
    // The host would answer for each of its addresses.
    if (network->cluster.is_isolated)
        fprintf(out, "iifname @taps arp operation request arp daddr ip != %s drop\n",
                subnet_format_address(network->subnet.address + 1, router));
    fputs("}\n", out);
    if (network->cluster.id)
        rules_separate_hosts(out, network);
    if (network->cluster.id || (network->own_bridge && network->subnet.prefix))
        rules_skip_tracking(out, network);
    if (rules_share_bridge(network))
        rules_mark_guests(out, network);
    fputs("}\n", out);
    host_filter_write_seal(out, SEAL_OF(network, NFPROTO_BRIDGE), "ports");
    json_array_foreach (ports, i, port)
        rules_write_port(out, network, ports, port);
}

// ---- the table `ip` ----

// What the rules depend on, besides the network's own settings.
struct rules_surroundings {
    struct network_shields shields;
    char outer_bridges[256];     // for a set of nft; only with shields.containers
    bool routes_others;          // the user lets the host route for the bridge's other ports
    char closed_ports[PATH_MAX]; // the path of NET_CLOSED_PORTS_FILE
    char comment[64];            // identifies all this, and the version that wrote the rules
};

static struct rules_surroundings rules_read_surroundings(const struct network *network,
                                                         const struct host_links *host)
{
    struct rules_surroundings found = {.shields = network_firewall_find_shields(network)};
    char *const bridges = found.outer_bridges;
    snprintf(bridges, sizeof(found.outer_bridges), "\"%s\"", network->bridge);
    for (size_t i = 0; found.shields.containers && network->nat && i < host->link_count; i++) {
        const struct host_link *link = &host->links[i];
        if (host_links_is_outer_bridge(host, link) && host_filter_can_name(link->name) &&
            strcmp(link->name, network->bridge) != 0 &&
            strlen(bridges) + 2 * IFNAMSIZ < sizeof(found.outer_bridges))
            text_list_add(bridges, sizeof(found.outer_bridges), ", ", "\"%s\"", link->name);
    }
    found.routes_others =
        rules_share_bridge(network) && network_forwarding_is_users(network->bridge);
    data_dir_path(NET_CLOSED_PORTS_FILE, found.closed_ports, NULL);
    const uint32_t version = (uint32_t)file_stamp_read(found.closed_ports).mtime_ns;
    snprintf(found.comment, sizeof(found.comment), FERRY_VERSION " %d %d %d %08x",
             found.shields.containers, found.shields.host, found.routes_others,
             crc32c(version, bridges, strlen(bridges)));
    return found;
}

// Lets only the other hosts send frames into an unencrypted tunnel. Tunnels use privileged source
// ports, which ordinary users of those hosts and guests with --net user can't use. Tunnels of
// networks without `filters` use any port.
static void rules_protect_tunnel(FILE *out, const struct network *network)
{
    rules_begin_hook(out, "tunnel", "filter", "input", "filter");
    const uint32_t id = network->cluster.id ? network->cluster.id : network->vxlan;
    fprintf(out, "udp dport %d @th,96,24 %u ip saddr != @hosts drop\n", NETWORK_VXLAN_PORT, id);
    if (network->filters)
        fprintf(out, "udp dport %d @th,96,24 %u udp sport >= 1024 drop\n", NETWORK_VXLAN_PORT, id);
    fputs("}\n", out);
}

// The DNS server listens on another port, because a server of the host may use port 53 at all
// addresses.
static void rules_redirect_dns(FILE *out, const char *router)
{
    rules_begin_hook(out, "dns", "nat", "prerouting", "dstnat - 1"); // before published ports
    fprintf(out, "ip daddr %s meta l4proto { tcp, udp } th dport 53 dnat to %s:%d\n}\n", router,
            router, NETWORK_DNS_PORT);
}

static void rules_protect_host(FILE *out, const struct network *network, const char *router)
{
    rules_begin_hook(out, "to_host", "filter", "input", "filter");
    fprintf(out, "iifname != \"%s\" accept\nct direction reply accept\n", network->bridge);
    if (network->dhcp)
        fprintf(out,
                "ip daddr { %s, 255.255.255.255 } udp dport 67 accept\n"
                "ip daddr %s meta l4proto { tcp, udp } th dport %d accept\n",
                router, router, NETWORK_DNS_PORT);
    fprintf(out, "ip daddr %s icmp type echo-request accept\ndrop\n}\n", router);
}

// The kernel believes an ICMP error about any connection that it knows, such as one between two
// hosts. It would lower its MTU for it, or end it.
static void rules_check_errors(FILE *out, const struct network *network)
{
    char subnet[SUBNET_TEXT_SIZE];
    subnet_format(&network->subnet, subnet);
    rules_begin_hook(out, "errors", "filter", "prerouting", "filter");
    fprintf(out,
            "iifname \"%s\" ct state related ct original ip saddr != %s ct reply ip saddr != %s "
            "drop\n}\n",
            network->bridge, subnet, subnet);
}

#define FLOWS_TABLE "ip " FLOWS_PREFIX "%s"

// A full conntrack table would cut off the host itself, so a tenant's network may only use 65,536
// entries. They're spread over many lists, because the kernel walks a whole list to add an entry.
// The lists have their own table, so that they survive when the network's rules are replaced.
static void rules_limit_connections(FILE *out, const struct network *network)
{
    fprintf(out, "table " FLOWS_TABLE "\nflush table " FLOWS_TABLE "\ntable " FLOWS_TABLE " {\n",
            network->name, network->name, network->name);
    fputs("set flows { type mark; flags dynamic; size 4096; }\n", out);
    rules_begin_hook(out, "new_flows", "filter", "prerouting", "filter");
    // The lists omit closed TCP connections, which remain for two minutes, so limit their rate.
    fprintf(out,
            "iifname != \"%s\" accept\nct status confirmed accept\n"
            "ip protocol tcp limit rate over 500/second burst 16384 packets counter drop\n"
            "add @flows { numgen inc mod 1024 ct count over 64 } counter drop\n}\n}\n",
            network->bridge);
}

// These chains come after those of all firewalls (network_probe.h).
static void rules_note_probes(FILE *out, const struct network *network)
{
    static const char *const hooks[] = {"input", "forward"};
    fputs("set probes {\ntype inet_service\nflags dynamic, timeout\ntimeout 1m\nsize 1024\n}\n",
          out);
    for (size_t i = 0; i < sizeof(hooks) / sizeof(hooks[0]); i++)
        fprintf(out,
                "chain last_%s {\ntype filter hook %s priority 1000000\n"
                "iifname \"%s\" %s" IS_PROBE " jump note_probe\n}\n",
                hooks[i], hooks[i], network->bridge,
                i ? "ip daddr " NETWORK_PROBE_OUTSIDE " " : "");
    fputs("chain note_probe {\nupdate @probes { udp sport }\ndrop\n}\n", out);
}

// The packets of all guests with --net user come from the host itself: from the relay, whose
// sockets belong to `nobody` (vmm/helpers/helper_user_net.c). dnsmasq is `nobody`, too, but
// unlike the relay it has one of the system's groups. It must reach a guest that is the host's DNS
// server.
static void rules_exclude_user_nets(FILE *out, const struct network *network)
{
    rules_begin_hook(out, "from_host", "filter", "output", "filter");
    fprintf(out,
            "oifname != \"%s\" accept\n"
            "udp sport 67 udp dport 68 accept\n" // dnsmasq may have the same user
            "ct direction reply accept\n"
            "ct status dnat accept\n"
            "meta l4proto { tcp, udp } th dport 53 meta skgid 1-999 accept\n"
            "meta skuid " NOBODY " drop\n}\n",
            network->bridge);
}

static void rules_write_range(void *out, const struct net_range *range, bool is_allowed)
{
    char address[INET6_ADDRSTRLEN];
    net_address_format(range->address, address);
    fprintf(out, "ip daddr %s/%d %s\n", address, range->bits - 96, is_allowed ? "accept" : "drop");
}

static void rules_close_cluster_ports(FILE *out, const struct network *network, json_t *closed)
{
    const char *address, *text;
    json_t *entries, *value;
    uint16_t first, last;
    fputs("chain cluster {\nct state established return\n", out);
    json_object_foreach (closed, address, entries)
        json_object_foreach (entries, text, value)
            if (subnet_parse_address(address) &&
                host_port_parse_range(text + strnlen(text, strlen("tcp ")), 0, &first, &last))
                fprintf(out, "ip daddr %s meta l4proto %s th dport >= %u th dport <= %u drop\n",
                        address, *text == 'u' ? "udp" : "tcp", first, last);
    fputs("}\n", out);
    if (!network->own_bridge && !rules_share_bridge(network))
        return; // other hosts may be on this bridge, and can't be told apart from guests
    rules_begin_hook(out, "to_cluster", "filter", "input", "filter");
    fprintf(out, "iifname \"%s\" %sjump cluster\n}\n", network->bridge,
            rules_match_guests(network));
}

// Writes the chain that decides which destinations the machines may reach through the host.
static void rules_write_way_out(FILE *out, const struct network *network, const json_t *plan,
                                const struct rules_surroundings *surroundings)
{
    char subnet[SUBNET_TEXT_SIZE];
    struct net_reach reach;
    fputs("chain way_out {\n", out);
    if (network->own_bridge)
        fprintf(out, "ip saddr != %s drop\nct state invalid drop\n",
                subnet_format(&network->subnet, subnet));
    // After NAT, a guest's VXLAN packet would look like this host's own tunnel traffic.
    fprintf(out, "udp dport %d udp sport < 1024 drop\n", NETWORK_VXLAN_PORT);
    fputs("ct direction reply accept\njump cluster\n", out);
    if (!network->nat) {
        fputs("drop\n}\n", out);
        return;
    }
    fputs("ip daddr " NETWORK_PROBE_OUTSIDE " " IS_PROBE " accept\n", out);
    // Containers are reached only at the ports that they publish.
    if (surroundings->shields.containers)
        fprintf(out, "meta oifkind \"bridge\" oifname != { %s } ct status & dnat != dnat drop\n",
                surroundings->outer_bridges);
    if (network->cluster.is_isolated) {
        fputs("ip daddr @hosts drop\n", out);
        if (plan && net_reach_parse(&reach, json_field_text(plan, "reach"), NULL) == 0)
            net_reach_visit_ipv4(&reach, rules_write_range, out);
        fputs("drop\n", out);
    } else { // a cloud's metadata service would hand out the host's credentials
        reach = (struct net_reach){.internet = true, .private = true};
        net_reach_visit_ipv4(&reach, rules_write_range, out);
    }
    fputs("}\n", out);
}

// Blocks new connections from outside to the machines, unless a DNAT rule forwards them. With
// br_netfilter, frames within the network pass this hook, too. The other ports of the user's bridge
// are routed only if they would be without ferry.
static void rules_write_forward(FILE *out, const struct network *network, bool routes_others)
{
    const char *bridge = network->bridge;
    const bool routes = network_may_route(network);
    rules_begin_hook(out, "forward", "filter", "forward", "filter");
    fprintf(out, "iifname \"%s\" oifname \"%s\" accept\n", bridge, bridge);
    if (routes)
        fprintf(out, "iifname \"%s\" %sgoto way_out\n", bridge, rules_match_guests(network));
    if (!routes_others)
        fprintf(out, "iifname \"%s\" drop\noifname != \"%s\" accept\n%sdrop\n", bridge, bridge,
                routes ? ACCEPT_INVITED : "");
    fputs("}\n", out);
    if (routes_others)
        rules_mark_strangers(out, network);
}

// A guest sees a client's own address, if its answers to that address go through the host.
static void rules_write_nat(FILE *out, const struct network *network, bool is_tenant)
{
    char subnet[SUBNET_TEXT_SIZE];
    const char *bridge = network->bridge;
    subnet_format(&network->subnet, subnet);
    rules_begin_hook(out, "nat", "nat", "postrouting", "srcnat");
    if (network->nat && is_tenant) // leave the privileged and ephemeral ports to the host
        fprintf(out,
                "ip saddr %s oifname != \"%s\" %smeta l4proto { tcp, udp } "
                "masquerade to :1024-32767\n",
                subnet, bridge, rules_match_guests(network));
    if (network->nat)
        fprintf(out, "ip saddr %s oifname != \"%s\" %smasquerade\nip saddr != %s accept\n", subnet,
                bridge, rules_match_guests(network), subnet);
    fprintf(out, "oifname \"%s\" ct status dnat masquerade\n}\n", bridge);
    // Clients at a loopback address go through a socket (port_relay.h).
    fputs("chain published {\n}\n", out);
    rules_begin_hook(out, "to_ports", "nat", "prerouting", "dstnat");
    fputs("ip daddr != " LOOPBACK " jump published\n}\n", out);
    rules_begin_hook(out, "from_host_to_ports", "nat", "output", "-100");
    fputs("ip daddr != " LOOPBACK " jump published\n}\n", out);
    if (!network->own_bridge)
        return;
    // The kernel drops these packets itself, unless route_localnet is set: by version 0.3.0
    // (network_publish.h), or for all interfaces by another program.
    rules_begin_hook(out, "loopback", "filter", "prerouting", "raw");
    fprintf(out,
            "iifname \"%s\" ip saddr " LOOPBACK " drop\niifname \"%s\" ip daddr " LOOPBACK
            " drop\n}\n",
            bridge, bridge);
}

// A network without filters and addresses needs no nftables.
static bool rules_have_ip_table(const struct network *network)
{
    return network->vxlan || network->dhcp || network_may_route(network) ||
           (network->own_bridge && network->filters);
}

static int rules_write_ip(FILE *out, const struct network *network, const char *directory,
                          struct error *err)
{
    const struct network_in_cluster *cluster = &network->cluster;
    json_auto_t *plan = network_read_plan(directory), *peers = json_array();
    auto_host_links struct host_links host;
    char router[SUBNET_ADDRESS_SIZE];
    uint32_t address = 0;
    int r = host_links_read(&host, err);
    if (!r && (network->dhcp || network->own_bridge))
        r = network_find_router(network, &address, err);
    if (!r && network->vxlan)
        r = network_links_read_peers(network, peers, err);
    if (r)
        return r;
    const struct rules_surroundings surroundings = rules_read_surroundings(network, &host);
    const bool has_closed = access(surroundings.closed_ports, F_OK) == 0;
    json_auto_t *closed = json_load_file(surroundings.closed_ports, 0, NULL);
    if (has_closed && !closed && network_may_route(network))
        return error_set(err, EIO, "cannot read '%s'. Start ferryd to recreate it",
                         surroundings.closed_ports);
    subnet_format_address(address, router);
    rules_delete_table(out, "ip " TABLE_PREFIX, network);
    fprintf(out, "table ip ferry-%s {\n", network->name);
    rules_write_set(out, "hosts", cluster->id ? json_object_get(plan, "hosts") : peers);
    if (network->vxlan || (cluster->id && !cluster->uplink[0] && !cluster->is_encrypted))
        rules_protect_tunnel(out, network);
    if (network->dhcp)
        rules_redirect_dns(out, router);
    if (network->dhcp || network->nat)
        rules_note_probes(out, network);
    if (network->own_bridge && network->filters && network->subnet.prefix)
        rules_exclude_user_nets(out, network);
    if (network->dhcp && cluster->is_isolated)
        rules_check_errors(out, network);
    if ((network->dhcp && cluster->is_isolated) || surroundings.shields.host)
        rules_protect_host(out, network, router);
    if (rules_share_bridge(network))
        rules_collect_guests(out, network);
    if (network_may_route(network)) {
        rules_close_cluster_ports(out, network, closed);
        rules_write_way_out(out, network, plan, &surroundings);
        rules_write_nat(out, network, cluster->is_isolated);
    }
    if (network->own_bridge || network->nat)
        rules_write_forward(out, network, surroundings.routes_others);
    fputs("}\n", out);
    if (network->dhcp && cluster->is_isolated)
        rules_limit_connections(out, network);
    host_filter_write_seal(out, SEAL_OF(network, NFPROTO_IPV4), surroundings.comment);
    return 0;
}

// ---- nft ----

struct rules_job {
    const struct network *network;
    const char *directory;
};

static int rules_write_ports(FILE *out, const void *opaque, struct error *err)
{
    const struct rules_job *job = opaque;
    json_auto_t *ports = network_ports_list(job->network, job->directory);
    if (job->network->filters)
        rules_write_bridge(out, job->network, ports);
    if (network_may_route(job->network))
        network_publish_write_rules(out, job->network, ports);
    return ports ? 0 : error_set(err, ENOMEM, "out of memory");
}

static int rules_write_all(FILE *out, const void *opaque, struct error *err)
{
    const struct rules_job *job = opaque;
    int r = rules_have_ip_table(job->network)
                ? rules_write_ip(out, job->network, job->directory, err)
                : 0;
    return r ? r : rules_write_ports(out, job, err);
}

static int rules_write_removal(FILE *out, const void *opaque, struct error *err)
{
    const struct network *network = opaque;
    if (rules_have_ip_table(network))
        rules_delete_table(out, "ip " TABLE_PREFIX, network);
    if (network->filters)
        rules_delete_table(out, "bridge " TABLE_PREFIX, network);
    if (network->cluster.is_isolated)
        rules_delete_table(out, "ip " FLOWS_PREFIX, network);
    return 0;
}

int network_rules_set(const struct network *network, const char *directory, struct error *err)
{
    return host_filter_commit(rules_write_all, &(struct rules_job){network, directory}, err);
}

int network_rules_try(const struct network *network, const char *directory, struct error *err)
{
    return host_filter_try(rules_write_all, &(struct rules_job){network, directory}, err);
}

int network_rules_set_ports(const struct network *network, const char *directory, struct error *err)
{
    return host_filter_commit(rules_write_ports, &(struct rules_job){network, directory}, err);
}

int network_rules_remove(const struct network *network, struct error *err)
{
    return host_filter_commit(rules_write_removal, network, err);
}

// An emptied table has lost the rules of its seal, too.
bool network_rules_are_lost(const struct network *network)
{
    return (network->filters &&
            !host_filter_has_rule(SEAL_OF(network, NFPROTO_BRIDGE), NULL, NULL)) ||
           (rules_have_ip_table(network) &&
            !host_filter_has_rule(SEAL_OF(network, NFPROTO_IPV4), NULL, NULL));
}

bool network_rules_are_current(const struct network *network, const struct host_links *host)
{
    if (network->filters && !host_filter_is_sealed(SEAL_OF(network, NFPROTO_BRIDGE), NULL))
        return false;
    const struct filter_chain *flows = CHAIN_OF(network, NFPROTO_IPV4, FLOWS_PREFIX, NULL);
    if (network->dhcp && network->cluster.is_isolated && !host_filter_has_rule(flows, NULL, NULL))
        return false;
    const struct filter_chain *published =
        CHAIN_OF(network, NFPROTO_IPV4, TABLE_PREFIX, "published");
    if (network_may_route(network) && !host_filter_has_rule(published, NULL, NULL))
        return false;
    return !rules_have_ip_table(network) ||
           host_filter_is_sealed(SEAL_OF(network, NFPROTO_IPV4),
                                 rules_read_surroundings(network, host).comment);
}

static int rules_write_revived_removal(FILE *out, const void *opaque, struct error *err)
{
    json_auto_t *chains = host_filter_list_chains();
    const json_t *chain;
    size_t i;
    json_array_foreach (chains, i, chain) {
        const char *table = json_field_text(chain, "table");
        struct network revived = {0};
        if (strcmp(json_field_text(chain, "family"), "ip") != 0 ||
            strcmp(json_field_text(chain, "name"), SEAL_CHAIN) != 0 ||
            strncmp(table, TABLE_PREFIX, strlen(TABLE_PREFIX)) != 0 ||
            !network_name_is_valid(table + strlen(TABLE_PREFIX)))
            continue;
        snprintf(revived.name, sizeof(revived.name), "%s", table + strlen(TABLE_PREFIX));
        // A network that exists may be up, and the rule set may have been loaded just now.
        if (host_filter_is_sealed(SEAL_OF(&revived, NFPROTO_IPV4), NULL) ||
            network_read(&(struct network){0}, revived.name, NULL) != -ENOENT)
            continue;
        rules_delete_table(out, "ip " TABLE_PREFIX, &revived);
        rules_delete_table(out, "bridge " TABLE_PREFIX, &revived);
        rules_delete_table(out, "ip " FLOWS_PREFIX, &revived);
    }
    return 0;
}

void network_rules_remove_revived(void)
{
    host_filter_commit(rules_write_revived_removal, NULL, &(struct error){0});
}

int network_rules_list_probes(const struct network *network, char **text, struct error *err)
{
    return host_filter_list("--numeric", text, err, "list set bridge ferry-%s probes",
                            network->name);
}
