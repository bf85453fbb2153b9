#include "host/networks/network_cluster.h"

#include <ctype.h>
#include <ifaddrs.h>
#include <net/ethernet.h>
#include <netpacket/packet.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/net/host_port.h"
#include "base/net/resolve.h"
#include "base/retry.h"
#include "devices/net/net_tap.h"
#include "host/networks/network_check.h"
#include "host/networks/network_dns.h"
#include "host/networks/network_internal.h"
#include "host/networks/network_links.h"
#include "host/networks/network_rules.h"
#include "host/networks/network_state.h"
#include "host/networks/wireguard.h"

enum { VXLAN_OVERHEAD_IPV4 = 50, VXLAN_OVERHEAD_IPV6 = 70, NIC_WAIT_MS = 20000, NIC_POLL_MS = 20 };

// ---- the network between the hosts ----

unsigned network_tunnel_overhead(bool is_encrypted)
{
    return is_encrypted ? WIREGUARD_OVERHEAD + VXLAN_OVERHEAD_IPV6 : VXLAN_OVERHEAD_IPV4;
}

int network_find_underlay(const char *address, struct network_underlay *underlay, struct error *err)
{
    struct host_port parsed;
    struct resolved found;
    struct ifaddrs *all;
    char other[INET6_ADDRSTRLEN];
    *underlay = (struct network_underlay){.mtu = ETHERMTU};
    // Only a cluster of one host has no address.
    const char *host = host_port_parse(address, &parsed) ? parsed.host : "127.0.0.1";
    if (!resolve_host(host, NULL, 0, &found))
        return error_set(err, EHOSTUNREACH, "cannot resolve local hostname '%s': %s", host,
                         found.failure);
    unsigned ipv4 = 0;
    while (ipv4 < found.count && found.addresses[ipv4].any.sa_family != AF_INET)
        ipv4++;
    resolve_format(&found.addresses[ipv4 < found.count ? ipv4 : 0].any, underlay->address);
    // Debian's /etc/hosts gives the host's own name such an address.
    if (subnet_parse_address(underlay->address) >> 24 == IN_LOOPBACKNET &&
        !subnet_parse_address(host) && strcmp(host, "localhost") != 0)
        return error_set(err, EADDRNOTAVAIL,
                         "local hostname '%s' resolves to %s, which other hosts can't reach. Fix "
                         "/etc/hosts, or pass an IP address to ferryd with --advertise-client",
                         host, underlay->address);
    if (getifaddrs(&all) != 0)
        return error_set_errno(err, errno, "cannot list host addresses");
    for (const struct ifaddrs *one = all; one; one = one->ifa_next)
        if (resolve_format(one->ifa_addr, other) && strcmp(other, underlay->address) == 0 &&
            net_tap_mtu(one->ifa_name))
            underlay->mtu = net_tap_mtu(one->ifa_name);
    freeifaddrs(all);
    return 0;
}

// ---- checks ----

bool network_uplink_is_valid(const char *name)
{
    for (const char *at = name; *at; at++)
        if (!isalnum((unsigned char)*at) && (at == name || !strchr("._-", *at)))
            return false;
    return strlen(name) < IFNAMSIZ;
}

static int network_cluster_check_tunnel(const struct network_in_cluster *cluster,
                                        const struct network_underlay *underlay, struct error *err)
{
    const unsigned needed = cluster->mtu + network_tunnel_overhead(cluster->is_encrypted);
    if (underlay->mtu < needed)
        return error_set(err, EMSGSIZE,
                         "the interface with address %s has an MTU of %u, but the tunnel requires "
                         "%u. Raise the MTU, or create the network with a smaller --mtu",
                         underlay->address, underlay->mtu, needed);
    if (!cluster->is_encrypted && strchr(underlay->address, ':'))
        return error_set(err, EAFNOSUPPORT, "unencrypted tunnels require IPv4 addresses");
    return 0;
}

// Returns 1 if the network exists on this host, and 0 if it can be created.
static int network_cluster_check_free(const struct network *network, struct error *err)
{
    struct network other;
    if (network_read(&other, network->name, NULL) != -ENOENT) {
        if (other.cluster.id == network->cluster.id &&
            strcmp(other.cluster.host, network->cluster.host) == 0)
            return 1;
        return error_set(err, EEXIST,
                         "the host already has a network with this name. To remove it, run on that "
                         "host: ferry net rm %s --cluster none",
                         network->name);
    }
    other = *network;
    other.bridge[0] = 0;
    return network_settle(&other, err);
}

int network_cluster_check(const struct network *network, const struct network_underlay *underlay,
                          struct error *err)
{
    int r = network_check_right(err);
    if (!r)
        r = program_check_installed("ip", "iproute2", err);
    if (!r)
        r = program_check_installed("nft", "nftables", err);
    if (!r && network->dhcp)
        r = program_check_installed("dnsmasq", "dnsmasq-base", err);
    if (!r)
        r = network_cluster_check_free(network, err);
    if (r >= 0)
        r = network_links_check_name(network, err);
    if (r)
        return r;
    return network->cluster.uplink[0]
               ? network_links_check_uplink(network, err)
               : network_cluster_check_tunnel(&network->cluster, underlay, err);
}

// ---- following the plan ----

static bool network_plans_differ(const json_t *old, const json_t *plan, const char *key)
{
    return !json_equal(json_object_get(old, key), json_object_get(plan, key));
}

static int network_cluster_save(const struct network *network, const char *directory,
                                const json_t *old, const json_t *plan, struct error *err)
{
    auto_free char *text = json_dumps(plan, JSON_COMPACT);
    int r = network->dhcp && network_plans_differ(old, plan, "cards")
                ? network_dns_write_nics(network, directory, json_object_get(plan, "cards"), err)
                : 0;
    return r ? r : network_write_file(directory, "plan.json", text, err);
}

static int network_cluster_follow(const struct network *network, const char *directory,
                                  const json_t *old, const json_t *plan, struct error *err)
{
    const bool has_other_nics = network_plans_differ(old, plan, "cards");
    int r = 0;
    if (!network->cluster.uplink[0] && network_plans_differ(old, plan, "peers"))
        r = network_links_set_peers(network, json_object_get(plan, "peers"), err);
    if (!r && (has_other_nics || network_plans_differ(old, plan, "hosts") ||
               network_plans_differ(old, plan, "reach")))
        r = network_rules_set(network, directory, err);
    if (!r && has_other_nics && network->dhcp)
        r = network_dns_reload(network, directory, json_object_get(plan, "cards"), err);
    return r;
}

int network_cluster_apply(const struct network *network, const json_t *plan, bool all,
                          struct error *err)
{
    char directory[PATH_MAX];
    auto_close int lock = network_lock(false, err);
    int r = lock < 0 ? lock : network_find_directory(network->name, directory, err);
    if (!r)
        r = network_cluster_check_free(network, err);
    if (!r)
        r = network_write(network, directory, err);
    if (r < 0)
        return r;
    json_auto_t *old = network_read_plan(directory);
    // A tunnel's local address is fixed at its creation, so recreate the links if it has changed.
    r = old && network_plans_differ(old, plan, "local") ? network_links_down(network, err) : 0;
    if (!r && !json_equal(old, plan))
        r = network_cluster_save(network, directory, old, plan, err);
    if (r)
        return r;
    if (old && !all && network_is_up(network, directory)) {
        r = network_cluster_follow(network, directory, old, plan, err);
        return r ? r : network_apply(network, directory, NETWORK_TRUST_FORWARDING, err);
    }
    r = network_apply(network, directory, NETWORK_LINKS | NETWORK_RULES, err);
    return r ? r : network_dns_reload(network, directory, json_object_get(plan, "cards"), err);
}

int network_cluster_remove(const char *name, struct error *err)
{
    char directory[PATH_MAX];
    struct network network;
    auto_close int lock = network_open(name, false, &network, directory, err);
    return lock < 0 ? lock : network_destroy(&network, directory, err);
}

int network_cluster_await_nic(const char *name, const char *mac, struct error *err)
{
    char directory[PATH_MAX];
    int r = network_find_directory(name, directory, err);
    if (r)
        return r;
    struct retry retry = retry_begin(NIC_WAIT_MS, NIC_POLL_MS);
    do {
        json_auto_t *plan = network_read_plan(directory);
        if (json_list_find(json_object_get(plan, "cards"), "mac", mac))
            return 0;
    } while (retry_pause(&retry));
    return error_set(err, ETIMEDOUT,
                     "timed out waiting for the host to set up the network. For details, run: "
                     "ferry net inspect %s",
                     name);
}

// ---- probes ----

static int network_cluster_send_probe(const struct network *network, const char *sender,
                                      bool largest, struct error *err)
{
    char link[IFNAMSIZ];
    const size_t length = largest ? ETH_HLEN + network->cluster.mtu : ETH_ZLEN;
    auto_free struct ether_header *frame = calloc(1, length);
    auto_close int fd = socket(AF_PACKET, SOCK_RAW | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0 || !frame)
        return error_set_errno(err, errno, "cannot open a packet socket");
    *frame = (struct ether_header){.ether_dhost = {NETWORK_PROBE_TARGET},
                                   .ether_type = htons(ETH_P_802_EX1)};
    net_mac_derive(sender, largest, frame->ether_shost);
    network_link_name(network, link);
    const struct sockaddr_ll to = {.sll_family = AF_PACKET,
                                   .sll_protocol = frame->ether_type,
                                   .sll_ifindex = (int)if_nametoindex(link)};
    // Ignore errors: the receivers notice the missing frame, as with any other loss.
    sendto(fd, frame, length, 0, (const struct sockaddr *)&to, sizeof(to));
    return 0;
}

int network_cluster_probe(const char *name, const char *sender, char **heard, struct error *err)
{
    struct network network;
    char text[sizeof(err->message)];
    if (network_read(&network, name, NULL) || !network.cluster.id ||
        !network_links_are_up(&network))
        return error_refuse(err, "wrong-state", EBUSY, "the network isn't set up on the host");
    json_auto_t *differences = json_array();
    int r = network_check(name, NETWORK_LOCK_WAIT, differences, err);
    if (r < 0)
        return r;
    const json_t *fault = network_check_find_fault(differences);
    if (fault)
        return error_refuse(err, "failed", ENETDOWN, "%s",
                            network_check_format(fault, text, sizeof(text)));
    r = network_cluster_send_probe(&network, sender, false, err);
    if (!r)
        r = network_cluster_send_probe(&network, sender, true, err);
    return r ? r : network_rules_list_probes(&network, heard, err);
}

bool network_cluster_has_heard(const char *heard, const char *sender, bool largest)
{
    char text[NET_MAC_TEXT_SIZE];
    uint8_t mac[6];
    net_mac_derive(sender, largest, mac);
    return strstr(heard, net_mac_format(mac, text));
}
