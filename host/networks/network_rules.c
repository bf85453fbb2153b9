#include "host/networks/network_rules.h"

#include <arpa/inet.h>
#include <linux/netfilter.h>
#include <linux/netfilter/nf_tables.h>
#include <linux/netfilter/nfnetlink.h>
#include <linux/netlink.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/process/run_program.h"
#include "host/networks/network_internal.h"
#include "host/networks/network_links.h"
#include "host/networks/network_ports.h"
#include "vmm/net_reach.h"

#define VLAN_TAGS    "ether type { 0x8100, 0x88a8, 0x9100 }"
#define FOR_SWITCHES "ether daddr & ff:ff:ff:ff:ff:f0 == 01:80:c2:00:00:00" // STP, LLDP, 802.1X
#define NOBODY       "65534"
#define RARP         "0x8035" // announces a machine after a migration

static void rules_begin_hook(FILE *out, const char *name, const char *type, const char *hook,
                             const char *priority)
{
    fprintf(out, "chain %s {\ntype %s hook %s priority %s\n", name, type, hook, priority);
}

// The first nft command creates the table if it is missing, so that the deletion can't fail.
static void rules_delete_table(FILE *out, const char *family, const struct network *network)
{
    fprintf(out, "table %s ferry-%s\ndelete table %s ferry-%s\n", family, network->name, family,
            network->name);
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

static void rules_check_mac(FILE *out, const char *mac)
{
    fprintf(out, "ether saddr != %s drop\n" VLAN_TAGS " drop\narp saddr ether != %s drop\n", mac,
            mac);
    fputs(FOR_SWITCHES " drop\n"
                       "udp dport { 68, 546 } drop\n"
                       "icmpv6 type { nd-router-advert, nd-redirect } drop\n",
          out);
    // A DHCP request must be unfragmented, for Ethernet, not relayed, and for the guest's own card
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

// A guest with several cards in one network may send from each of its addresses through any card.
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
    fputs("ip saddr 0.0.0.0 udp dport 67 accept\nether type " RARP " accept\ndrop\n", out);
}

// ---- what a guest receives ----

// The rules are stateless, because a migration would lose the connection tracking state. So they
// accept every packet that could be a reply.
static void rules_limit_ports(FILE *out, const struct card_rules *rules)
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
            fprintf(out, "udp dport >= %u udp dport <= %u drop\n", open->first, open->last);
    fputs("udp dport >= 32768 accept\ndrop\n", out);
}

// ---- the table `bridge` ----

// Rules refer to a tap by its interface index, because tap names are reused for later machines.
static void rules_write_port(FILE *out, const struct network *network, const json_t *ports,
                             const json_t *port)
{
    const unsigned tap = if_nametoindex(json_field_text(port, "interface"));
    const char *name = network->name;
    struct card_rules rules;
    if (!tap)
        return;
    // Drop all traffic of a card that is missing from the cluster's plan, because the cluster may
    // have given its address to another machine.
    const bool is_known = card_rules_from_json(&rules, port, NULL) == 0 &&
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
    fprintf(out, "add element bridge ferry-%s taps { %u }\n", name, tap);
    fprintf(out, "add element bridge ferry-%s senders { %u : jump from%u }\n", name, tap, tap);
    fprintf(out, "add element bridge ferry-%s receivers { %u : jump to%u }\n", name, tap, tap);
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
    fprintf(out, "iifname \"%s\" drop\niif @taps %sdrop\n}\n", link, unserved);
    rules_begin_hook(out, "from_host", "filter", "output", "filter");
    fprintf(out, "oifname \"%s\" drop\noif @taps %sdrop\n}\n", link, unserved);
}

// With br_netfilter, the host would track connections between guests. A guest could then invent a
// connection from a host or from another network, and send "answers" there.
static void rules_skip_tracking(FILE *out, const struct network *network)
{
    char link[IFNAMSIZ];
    network_link_name(network, link);
    rules_begin_hook(out, "untracked", "filter", "prerouting", "filter");
    fprintf(out, "iifname \"%s\" notrack\niif @taps %snotrack\n}\n", link,
            network->subnet.prefix ? "meta pkttype != host " : "");
}

static int rules_write_bridge(FILE *out, const struct network *network, const char *directory,
                              struct error *err)
{
    json_auto_t *ports = network_ports_list(network, directory);
    const json_t *port;
    size_t i;
    if (!network->filters)
        return 0;
    rules_delete_table(out, "bridge", network);
    fprintf(out,
            "table bridge ferry-%s {\nset taps { type iface_index; }\n"
            "map senders { type iface_index : verdict; }\n"
            "map receivers { type iface_index : verdict; }\n",
            network->name);
    rules_begin_hook(out, "from_guests", "filter", "prerouting", "filter");
    fputs("iif vmap @senders\n}\n", out);
    rules_begin_hook(out, "to_guests", "filter", "postrouting", "filter");
    fputs("oif vmap @receivers\n}\n", out);
    // A guest that may choose its source address must not pose as another host's tunnel.
    rules_begin_hook(out, "to_tunnels", "filter", "input", "filter");
    fprintf(out, "iif @taps udp dport %d udp sport < 1024 drop\n}\n", NETWORK_VXLAN_PORT);
    if (network->cluster.id) {
        rules_separate_hosts(out, network);
        rules_skip_tracking(out, network);
    }
    fputs("}\n", out);
    json_array_foreach (ports, i, port)
        rules_write_port(out, network, ports, port);
    return ports ? 0 : error_set(err, ENOMEM, "out of memory");
}

// ---- the table `ip` ----

// Lets only the other hosts send frames into an unencrypted tunnel. A cluster's tunnels also use
// privileged source ports, which ordinary users of those hosts and guests with --net user can't
// use.
static void rules_protect_tunnel(FILE *out, const struct network *network)
{
    rules_begin_hook(out, "tunnel", "filter", "input", "filter");
    const uint32_t id = network->cluster.id ? network->cluster.id : network->vxlan;
    fprintf(out, "udp dport %d @th,96,24 %u ip saddr != @hosts drop\n", NETWORK_VXLAN_PORT, id);
    if (network->cluster.id)
        fprintf(out, "udp dport %d @th,96,24 %u udp sport >= 1024 drop\n", NETWORK_VXLAN_PORT, id);
    fputs("}\n", out);
}

// The DNS server listens on another port, because a server of the host may use port 53 at all
// addresses.
static void rules_redirect_dns(FILE *out, const char *router)
{
    rules_begin_hook(out, "dns", "nat", "prerouting", "dstnat");
    fprintf(out, "ip daddr %s meta l4proto { tcp, udp } th dport 53 dnat to %s:%d\n}\n", router,
            router, NETWORK_DNS_PORT);
}

static void rules_protect_host(FILE *out, const struct network *network, const char *router)
{
    rules_begin_hook(out, "to_host", "filter", "input", "filter");
    fprintf(out,
            "iifname != \"%s\" accept\n"
            "ct direction reply accept\n"
            "ip daddr { %s, 255.255.255.255 } udp dport 67 accept\n"
            "ip daddr %s meta l4proto { tcp, udp } th dport %d accept\n"
            "ip daddr %s icmp type echo-request accept\n"
            "drop\n}\n",
            network->bridge, router, router, NETWORK_DNS_PORT, router);
}

// The packets of all guests with --net user come from the host itself: from passt, as `nobody`.
static void rules_exclude_user_nets(FILE *out, const struct network *network)
{
    rules_begin_hook(out, "from_host", "filter", "output", "filter");
    fprintf(out,
            "oifname != \"%s\" accept\n"
            "udp sport 67 udp dport 68 accept\n" // dnsmasq may have the same user
            "ct direction reply accept\n"
            "meta skuid " NOBODY " drop\n}\n",
            network->bridge);
}

static void rules_write_range(void *out, const struct net_range *range, bool is_allowed)
{
    char address[INET_ADDRSTRLEN];
    inet_ntop(AF_INET, range->address + 12, address, sizeof(address));
    fprintf(out, "ip daddr %s/%d %s\n", address, range->bits - 96, is_allowed ? "accept" : "drop");
}

// Writes the chain that decides which destinations the machines may reach through the host.
static void rules_write_way_out(FILE *out, const struct network *network, const json_t *plan)
{
    char subnet[SUBNET_TEXT_SIZE];
    struct net_reach reach;
    fprintf(out, "chain way_out {\n%s", network->nat ? "" : "drop\n");
    // After NAT, a guest's VXLAN packet would look like this host's own tunnel traffic.
    fprintf(out, "udp dport %d udp sport < 1024 drop\n", NETWORK_VXLAN_PORT);
    if (network->cluster.id)
        fprintf(out, "ip saddr != %s drop\nct state invalid drop\n",
                subnet_format(&network->subnet, subnet));
    if (network->cluster.is_isolated) {
        fputs("ct direction reply accept\nip daddr @hosts drop\n", out);
        if (plan && net_reach_parse(&reach, json_field_text(plan, "reach"), NULL) == 0)
            net_reach_visit_ipv4(&reach, rules_write_range, out);
        fputs("drop\n", out);
    }
    fputs("}\n", out);
}

// Blocks new connections from outside to the machines, unless a DNAT rule forwards them. With
// br_netfilter, frames within the network pass these hooks, too.
static void rules_write_routing(FILE *out, const struct network *network, const json_t *plan)
{
    char subnet[SUBNET_TEXT_SIZE];
    const char *bridge = network->bridge;
    rules_write_way_out(out, network, plan);
    rules_begin_hook(out, "forward", "filter", "forward", "filter");
    fprintf(out,
            "iifname \"%s\" oifname \"%s\" accept\n"
            "iifname \"%s\" goto way_out\n"
            "oifname != \"%s\" accept\n"
            "ct state established,related accept\n"
            "ct status dnat accept\n"
            "drop\n}\n",
            bridge, bridge, bridge, bridge);
    if (!network->nat)
        return;
    rules_begin_hook(out, "nat", "nat", "postrouting", "srcnat");
    fprintf(out, "ip saddr %s oifname != \"%s\" masquerade\n}\n",
            subnet_format(&network->subnet, subnet), bridge);
}

static bool rules_have_ip_table(const struct network *network)
{
    return network->vxlan || network->dhcp || network->nat || network->cluster.id;
}

static int rules_write_ip(FILE *out, const struct network *network, const char *directory,
                          struct error *err)
{
    const struct network_in_cluster *cluster = &network->cluster;
    json_auto_t *plan = network_read_plan(directory), *peers = NULL;
    char router[SUBNET_ADDRESS_SIZE];
    uint32_t address = 0;
    int r = network->dhcp ? network_find_router(network, &address, err) : 0;
    if (!r)
        r = network_resolve_peers(network, &peers, err);
    if (r)
        return r;
    subnet_format_address(address, router);
    rules_delete_table(out, "ip", network);
    fprintf(out, "table ip ferry-%s {\n", network->name);
    rules_write_set(out, "hosts", cluster->id ? json_object_get(plan, "hosts") : peers);
    if (network->vxlan || (cluster->id && !cluster->uplink[0] && !cluster->is_encrypted))
        rules_protect_tunnel(out, network);
    if (network->dhcp)
        rules_redirect_dns(out, router);
    if (network->dhcp && cluster->id)
        rules_exclude_user_nets(out, network);
    if (network->dhcp && cluster->is_isolated)
        rules_protect_host(out, network, router);
    if (network->nat || (network->dhcp && cluster->id))
        rules_write_routing(out, network, plan);
    fputs("}\n", out);
    return 0;
}

// ---- nft ----

typedef int rules_writer(FILE *out, const struct network *network, const char *directory,
                         struct error *err);

static int rules_write_all(FILE *out, const struct network *network, const char *directory,
                           struct error *err)
{
    int r = rules_have_ip_table(network) ? rules_write_ip(out, network, directory, err) : 0;
    return r ? r : rules_write_bridge(out, network, directory, err);
}

static int rules_write_removal(FILE *out, const struct network *network, const char *directory,
                               struct error *err)
{
    if (rules_have_ip_table(network))
        rules_delete_table(out, "ip", network);
    if (network->filters)
        rules_delete_table(out, "bridge", network);
    return 0;
}

static int rules_commit(rules_writer *writer, const struct network *network, const char *directory,
                        struct error *err)
{
    auto_free char *text = NULL;
    size_t length = 0;
    FILE *out = open_memstream(&text, &length);
    int r = out ? writer(out, network, directory, err) : 0;
    if (!out || fclose(out) != 0)
        return error_set(err, ENOMEM, "out of memory");
    if (r || !length)
        return r;
    return run_program_with_input((const char *const[]){"nft", "-f", "-", NULL}, "nftables", text,
                                  err);
}

int network_rules_set(const struct network *network, const char *directory, struct error *err)
{
    return rules_commit(rules_write_all, network, directory, err);
}

int network_rules_set_ports(const struct network *network, const char *directory, struct error *err)
{
    return rules_commit(rules_write_bridge, network, directory, err);
}

int network_rules_remove(const struct network *network, struct error *err)
{
    return rules_commit(rules_write_removal, network, NULL, err);
}

static bool rules_table_exists(int netlink, uint8_t family, const struct network *network)
{
    struct {
        struct nlmsghdr header;
        struct nfgenmsg message;
        struct nlattr attribute;
        char name[NLA_ALIGN(sizeof("ferry-") + NETWORK_NAME_LIMIT)];
    } request = {
        .header = {.nlmsg_len = sizeof(request),
                   .nlmsg_type = NFNL_SUBSYS_NFTABLES << 8 | NFT_MSG_GETTABLE,
                   .nlmsg_flags = NLM_F_REQUEST},
        .message.nfgen_family = family,
        .attribute = {.nla_len = NLA_HDRLEN + sizeof(request.name), .nla_type = NFTA_TABLE_NAME},
    };
    struct nlmsghdr answer;
    snprintf(request.name, sizeof(request.name), "ferry-%s", network->name);
    return send(netlink, &request, sizeof(request), 0) > 0 &&
           recv(netlink, &answer, sizeof(answer), MSG_DONTWAIT) == sizeof(answer) &&
           answer.nlmsg_type != NLMSG_ERROR;
}

bool network_rules_are_lost(const struct network *network)
{
    auto_close int netlink = socket(AF_NETLINK, SOCK_RAW | SOCK_CLOEXEC, NETLINK_NETFILTER);
    return (network->filters && !rules_table_exists(netlink, NFPROTO_BRIDGE, network)) ||
           (rules_have_ip_table(network) && !rules_table_exists(netlink, NFPROTO_IPV4, network));
}

int network_rules_watch(void)
{
    const struct sockaddr_nl changes = {.nl_family = AF_NETLINK,
                                        .nl_groups = 1u << (NFNLGRP_NFTABLES - 1)};
    int watch = socket(AF_NETLINK, SOCK_RAW | SOCK_CLOEXEC | SOCK_NONBLOCK, NETLINK_NETFILTER);
    if (watch < 0 || bind(watch, (const struct sockaddr *)&changes, sizeof(changes)) == 0)
        return watch;
    close(watch);
    return -1;
}

bool network_rules_have_changed(int watch)
{
    bool has_changed = false;
    char byte;
    while (recv(watch, &byte, 1, 0) >= 0 || errno == ENOBUFS)
        has_changed = true;
    return has_changed;
}

int network_rules_restore(const char *name, struct error *err)
{
    char directory[PATH_MAX];
    struct network network;
    auto_close int lock = network_open(name, false, &network, directory, err);
    if (lock < 0)
        return lock;
    return if_nametoindex(network.bridge) ? network_rules_set(&network, directory, err) : 0;
}

int network_rules_list_probes(const struct network *network, char **text, struct error *err)
{
    char command[64];
    snprintf(command, sizeof(command), "list set bridge ferry-%s probes", network->name);
    return run_program_within((const char *const[]){"nft", command, NULL}, "nftables",
                              NETWORK_PROGRAM_MS, text, err);
}
