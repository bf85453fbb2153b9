#include "host/networks/network_links.h"

#include <arpa/inet.h>
#include <fcntl.h>
#include <ifaddrs.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/ids.h"
#include "base/process/run_program.h"
#include "devices/net/net_tap.h"

// A packet in the tunnel has 50 bytes of headers before it.
enum { MTU = 1500, VXLAN_MTU = MTU - 50 };

#define IP(err, ...) run_program((const char *const[]){"ip", __VA_ARGS__, NULL}, "iproute2", err)

static void tunnel_name(const struct network *network, char name[IFNAMSIZ])
{
    snprintf(name, IFNAMSIZ, "vx-%s", network->name);
}

bool network_links_are_up(const struct network *network)
{
    struct ifreq request = {0};
    auto_close int fd = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    memcpy(request.ifr_name, network->bridge, sizeof(network->bridge));
    return fd >= 0 && ioctl(fd, SIOCGIFFLAGS, &request) == 0 && request.ifr_flags & IFF_UP;
}

int network_find_router(const struct network *network, uint32_t *address, struct error *err)
{
    const struct subnet *subnet = &network->subnet;
    struct ifaddrs *all;
    char text[SUBNET_TEXT_SIZE], first[SUBNET_ADDRESS_SIZE];
    *address = 0;
    if (getifaddrs(&all) != 0)
        return error_set_errno(err, errno, "reading the addresses of this host");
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
    return error_set(err, EADDRNOTAVAIL,
                     "the bridge '%s' has no address in %s: give it one (ip address add %s/%u dev "
                     "%s)",
                     network->bridge, subnet_format(subnet, text),
                     subnet_format_address(subnet->address + 1, first), subnet->prefix,
                     network->bridge);
}

// ---- the bridge ----

// Without an address of its own, a bridge takes that of one of its taps, and changes it when the
// tap goes. Then the machines lose their router for a while.
static int make_bridge(const struct network *network, struct error *err)
{
    uint8_t m[5];
    char mac[18], mtu[12];
    int r = random_bytes(m, sizeof(m));
    if (r)
        return error_set_errno(err, -r, "random bytes");
    snprintf(mac, sizeof(mac), "02:%02x:%02x:%02x:%02x:%02x", m[0], m[1], m[2], m[3], m[4]);
    snprintf(mtu, sizeof(mtu), "%d", network->vxlan ? VXLAN_MTU : MTU);
    return IP(err, "link", "add", network->bridge, "address", mac, "mtu", mtu, "type", "bridge");
}

static int network_links_add_address(const struct network *network, struct error *err)
{
    char address[SUBNET_TEXT_SIZE];
    const struct subnet first = {network->subnet.address + 1, network->subnet.prefix};
    subnet_format(&first, address);
    return IP(err, "address", "replace", address, "dev", network->bridge);
}

// ---- the tunnel ----

static int resolve(const char *peer, char address[SUBNET_ADDRESS_SIZE], struct error *err)
{
    const struct addrinfo hints = {.ai_family = AF_INET, .ai_socktype = SOCK_DGRAM};
    struct addrinfo *found;
    int r = getaddrinfo(peer, NULL, &hints, &found);
    if (r)
        return error_set(err, EHOSTUNREACH, "the peer '%s' has no IPv4 address: %s", peer,
                         gai_strerror(r));
    const struct sockaddr_in *in = (const struct sockaddr_in *)found->ai_addr;
    subnet_format_address(ntohl(in->sin_addr.s_addr), address);
    freeaddrinfo(found);
    return 0;
}

// `addresses` gets the peers' addresses, separated by commas.
static int make_tunnel(const struct network *network, char *addresses, size_t size,
                       struct error *err)
{
    char tunnel[IFNAMSIZ], id[12], mtu[12], address[SUBNET_ADDRESS_SIZE];
    size_t used = 0;
    tunnel_name(network, tunnel);
    snprintf(id, sizeof(id), "%u", network->vxlan);
    snprintf(mtu, sizeof(mtu), "%d", VXLAN_MTU);
    int r = if_nametoindex(tunnel) ? 0
                                   : IP(err, "link", "add", tunnel, "mtu", mtu, "type", "vxlan",
                                        "id", id, "dstport", "4789");
    if (!r)
        r = IP(err, "link", "set", tunnel, "master", network->bridge, "up");
    for (unsigned i = 0; i < network->peer_count && !r; i++) {
        r = resolve(network->peers[i], address, err);
        if (r)
            return r;
        used += (size_t)snprintf(addresses + used, size - used, "%s%s", i ? "," : "", address);
        // The kernel sends a frame to all these hosts until it has learned where its receiver is.
        r = run_program((const char *const[]){"bridge", "fdb", "append", "00:00:00:00:00:00", "dev",
                                              tunnel, "dst", address, NULL},
                        "iproute2", err);
    }
    return r;
}

// ---- rules ----

static bool has_rules(const struct network *network)
{
    return network->vxlan || network->dhcp || network->nat;
}

static int forward_packets(struct error *err)
{
    static const char path[] = "/proc/sys/net/ipv4/ip_forward";
    auto_close int fd = open(path, O_WRONLY | O_CLOEXEC);
    ssize_t n = fd < 0 ? -1 : write(fd, "1", 1);
    int code = errno;
    return n == 1 ? 0 : error_set_errno(err, code, "writing '%s'", path);
}

// Only the peers can send frames through the tunnel.
static void write_tunnel_rules(const struct network *network, const char *peers, char *out,
                               size_t size)
{
    snprintf(out, size,
             "chain tunnel {\n"
             "type filter hook input priority filter\n"
             "udp dport 4789 @th,96,24 %u ip saddr != { %s } drop\n"
             "}\n",
             network->vxlan, peers);
}

// The DNS server has another port, because a server of the host may use port 53 at all addresses.
static int write_dns_rules(const struct network *network, char *out, size_t size, struct error *err)
{
    char router[SUBNET_ADDRESS_SIZE];
    uint32_t address;
    int r = network_find_router(network, &address, err);
    if (r)
        return r;
    subnet_format_address(address, router);
    snprintf(out, size,
             "chain dns {\n"
             "type nat hook prerouting priority dstnat\n"
             "ip daddr %s meta l4proto { tcp, udp } th dport 53 dnat to %s:%d\n"
             "}\n",
             router, router, NETWORK_DNS_PORT);
    return 0;
}

// Machines reach what the host reaches, and nobody reaches them from there.
static void write_nat_rules(const struct network *network, char *out, size_t size)
{
    char subnet[SUBNET_TEXT_SIZE];
    const char *bridge = network->bridge;
    snprintf(out, size,
             "chain forward {\n"
             "type filter hook forward priority filter\n"
             "oifname != \"%s\" accept\n"
             "iifname \"%s\" accept\n"
             "ct state established,related accept\n"
             "ct status dnat accept\n"
             "drop\n"
             "}\n"
             "chain nat {\n"
             "type nat hook postrouting priority srcnat\n"
             "ip saddr %s oifname != \"%s\" masquerade\n"
             "}\n",
             bridge, bridge, subnet_format(&network->subnet, subnet), bridge);
}

// Replaces the network's table in one step.
static int set_rules(const struct network *network, const char *peers, struct error *err)
{
    const char *name = network->name;
    char tunnel[1024] = "", dns[512] = "", nat[1024] = "", rules[3072];
    int r = network->dhcp ? write_dns_rules(network, dns, sizeof(dns), err) : 0;
    if (r)
        return r;
    if (network->vxlan)
        write_tunnel_rules(network, peers, tunnel, sizeof(tunnel));
    if (network->nat)
        write_nat_rules(network, nat, sizeof(nat));
    snprintf(rules, sizeof(rules),
             "table ip ferry-%s\n"
             "delete table ip ferry-%s\n"
             "table ip ferry-%s {\n%s%s%s}",
             name, name, name, tunnel, dns, nat);
    return run_program((const char *const[]){"nft", rules, NULL}, "nftables", err);
}

// ---- all ----

int network_links_up(const struct network *network, struct error *err)
{
    char peers[NETWORK_PEERS_LIMIT * (SUBNET_ADDRESS_SIZE + 1)] = "";
    int r = 0;
    if (!if_nametoindex(network->bridge))
        r = network->own_bridge
                ? make_bridge(network, err)
                : error_set(err, ENODEV,
                            "there is no bridge '%s': make it first (ip link add %s type bridge)",
                            network->bridge, network->bridge);
    if (!r && network->own_bridge && network->subnet.prefix)
        r = network_links_add_address(network, err);
    if (!r && network->vxlan)
        r = make_tunnel(network, peers, sizeof(peers), err);
    if (!r && network->nat)
        r = forward_packets(err);
    if (!r && has_rules(network))
        r = set_rules(network, peers, err);
    // Last, because network_links_are_up() checks only this.
    return !r && network->own_bridge ? IP(err, "link", "set", network->bridge, "up") : r;
}

int network_links_down(const struct network *network, struct error *err)
{
    char tunnel[IFNAMSIZ], rules[80];
    int r = 0;
    tunnel_name(network, tunnel);
    snprintf(rules, sizeof(rules), "table ip ferry-%s\ndelete table ip ferry-%s", network->name,
             network->name);
    if (has_rules(network))
        r = run_program((const char *const[]){"nft", rules, NULL}, "nftables", err);
    if (!r && network->vxlan && if_nametoindex(tunnel))
        r = IP(err, "link", "delete", tunnel);
    return !r && network->own_bridge && if_nametoindex(network->bridge)
               ? IP(err, "link", "delete", network->bridge)
               : r;
}

int network_links_attach(const struct network *network, const char *tap, struct error *err)
{
    char mtu[12];
    snprintf(mtu, sizeof(mtu), "%u", net_tap_mtu(network->bridge));
    return IP(err, "link", "set", tap, "mtu", mtu, "master", network->bridge, "up");
}
