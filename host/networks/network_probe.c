#include "host/networks/network_probe.h"

#include <endian.h>
#include <linux/virtio_net.h>
#include <net/ethernet.h>
#include <netinet/ip.h>
#include <netinet/udp.h>
#include <poll.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/ids.h"
#include "devices/net/net_tap.h"
#include "host/networks/host_filter.h"
#include "host/networks/network_firewall.h"
#include "host/networks/network_internal.h"
#include "host/networks/network_links.h"

enum {
    ROUND_MS = 50,
    ROUNDS_LIMIT =
        200, // a new port of a bridge forwards only after the kernel has seen its carrier
    LOSSES_LIMIT = 3,
    DISCARD_PORT = 9,
    DNS_PORT = 53,
    FIRST_SOURCE_PORT = 40000,
    SOURCE_PORTS = 20000,
};

// For networks without a subnet (RFC 5737).
#define EXAMPLE_SUBNET 0xc0000200u // 192.0.2.0

struct probe_frame {
    struct virtio_net_hdr tap;
    struct ether_header ethernet;
    struct iphdr ip;
    struct udphdr udp;
    uint64_t magic;
} __attribute__((packed));

struct probe_end {
    int fd;
    uint8_t mac[6];
    uint32_t address;
};

struct probe {
    struct probe_end sender, receiver;
    uint16_t port; // the first source port
};

static int probe_connect(const struct network *network, struct probe_end *end, struct error *err)
{
    char tap[IFNAMSIZ] = NETWORK_PROBE_TAPS "%d";
    int r = random_bytes(end->mac, sizeof(end->mac));
    if (r)
        return error_set_errno(err, -r, "getrandom() failed");
    end->mac[0] = 0x02;
    r = net_tap_make(tap, 1, &end->fd, err);
    return r ? r : network_links_attach(network, tap, false, err);
}

static uint16_t probe_checksum(const struct iphdr *ip)
{
    uint16_t words[sizeof(*ip) / 2];
    uint32_t sum = 0;
    memcpy(words, ip, sizeof(words));
    for (size_t i = 0; i < sizeof(words) / 2; i++)
        sum += words[i];
    sum = (sum & 0xffff) + (sum >> 16);
    return (uint16_t)~(sum + (sum >> 16));
}

// Sends a UDP packet, or with another `type` a frame that no IP filter sees. A failure looks like
// any other loss.
static void probe_send(const struct probe_end *from, const struct probe_end *to, uint16_t type,
                       uint16_t source_port, uint16_t port)
{
    const uint16_t udp_size = sizeof(struct udphdr) + sizeof(uint64_t);
    struct iphdr ip = {.version = 4,
                       .ihl = sizeof(ip) / 4,
                       .tot_len = htons(sizeof(ip) + udp_size),
                       .ttl = IPDEFTTL,
                       .protocol = IPPROTO_UDP,
                       .saddr = htonl(from->address),
                       .daddr = htonl(to->address)};
    ip.check = probe_checksum(&ip);
    struct probe_frame frame = {
        .ethernet.ether_type = htons(type),
        .ip = ip,
        .udp = {.source = htons(source_port), .dest = htons(port), .len = htons(udp_size)},
        .magic = htobe64(strtoull(NETWORK_PROBE_MAGIC, NULL, 0))};
    memcpy(frame.ethernet.ether_dhost, to->mac, sizeof(to->mac));
    memcpy(frame.ethernet.ether_shost, from->mac, sizeof(from->mac));
    (void)!write(from->fd, &frame, sizeof(frame));
}

// Returns the type of the next frame from the sender, or 0 if none comes in this round.
static uint16_t probe_receive(const struct probe *probe)
{
    const uint64_t end = clock_monotonic_ns() + ROUND_MS * NSEC_PER_MSEC;
    struct pollfd readable = {.fd = probe->receiver.fd, .events = POLLIN};
    struct probe_frame frame;
    while (poll(&readable, 1, ROUND_MS) > 0) {
        if (read(readable.fd, &frame, sizeof(frame)) >= (ssize_t)sizeof(frame) &&
            memcmp(frame.ethernet.ether_shost, probe->sender.mac, ETH_ALEN) == 0)
            return ntohs(frame.ethernet.ether_type);
        if (clock_monotonic_ns() > end)
            break;
    }
    return 0;
}

// Each IP packet is followed by another frame. If only that one arrives, a filter has dropped the
// packet, however slow the host is.
static bool probe_crosses_bridge(const struct probe *probe)
{
    unsigned losses = 0;
    for (unsigned round = 0; round < ROUNDS_LIMIT && losses < LOSSES_LIMIT; round++) {
        // The bridge learns where the receiver is, and doesn't flood the network.
        probe_send(&probe->receiver, &probe->receiver, ETH_P_802_EX1, 0, 0);
        probe_send(&probe->sender, &probe->receiver, ETH_P_IP, probe->port, DISCARD_PORT);
        probe_send(&probe->sender, &probe->receiver, ETH_P_802_EX1, 0, 0);
        const uint16_t type = probe_receive(probe);
        if (type == ETH_P_IP)
            return true;
        losses += type != 0;
    }
    return false;
}

static void probe_report(const struct network *network, const char *hook, const char *what,
                         json_t *differences)
{
    char suspects[600],
        action[700] = "check the host's routes (ip rule) and filters (nft list ruleset)";
    if (network_firewall_name_suspects(network, hook, suspects, sizeof(suspects)))
        snprintf(action, sizeof(action), "allow the traffic in %s", suspects);
    network_report(differences, NETWORK_FAULT, action, "the host is dropping %s", what);
}

static bool probe_has_arrived(const char *noted, unsigned port)
{
    char text[8];
    snprintf(text, sizeof(text), " %u", port);
    return strstr(noted, text);
}

// The kernel has passed a packet through all chains when write() returns. Returns 1 if DHCP
// requests are dropped.
static int probe_host(const struct network *network, const struct probe *probe,
                      const struct host_links *host, json_t *differences, struct error *err)
{
    const struct probe_end all = {.mac = {0xff, 0xff, 0xff, 0xff, 0xff, 0xff},
                                  .address = INADDR_BROADCAST};
    struct probe_end unnamed = probe->sender, gateway = {0};
    const bool has_outside = network->nat && host->has_default_route;
    auto_free char *noted = NULL;
    int r = network_find_router(network, &gateway.address, err);
    if (r)
        return r;
    memcpy(gateway.mac, network_links_find_bridge(network, host)->mac, sizeof(gateway.mac));
    unnamed.address = INADDR_ANY;
    if (network->dhcp) {
        probe_send(&unnamed, &all, ETH_P_IP, probe->port, NETWORK_DHCP_PORT);
        probe_send(&probe->sender, &gateway, ETH_P_IP, probe->port + 1, DNS_PORT);
    }
    gateway.address = subnet_parse_address(NETWORK_PROBE_OUTSIDE);
    if (has_outside)
        probe_send(&probe->sender, &gateway, ETH_P_IP, probe->port + 2, DISCARD_PORT);
    r = host_filter_list("--numeric", &noted, err, "list set ip ferry-%s probes", network->name);
    if (r)
        return r;
    const bool lacks_dhcp = network->dhcp && !probe_has_arrived(noted, probe->port);
    if (lacks_dhcp)
        probe_report(network, "input", "DHCP requests from guests", differences);
    else if (network->dhcp && !probe_has_arrived(noted, probe->port + 1u))
        probe_report(network, "input", "DNS requests from guests", differences);
    if (has_outside && !probe_has_arrived(noted, probe->port + 2u))
        probe_report(network, "forward", "outbound guest traffic", differences);
    return lacks_dhcp;
}

int network_probe(const struct network *network, json_t *differences, struct error *err)
{
    const uint32_t subnet = network->subnet.prefix ? network->subnet.address : EXAMPLE_SUBNET;
    struct probe probe = {.sender = {.fd = -1, .address = subnet + 2},
                          .receiver = {.fd = -1, .address = subnet + 3}};
    auto_host_links struct host_links host;
    int r = host_links_read(&host, err);
    const struct host_link *bridge = network_links_find_bridge(network, &host);
    if (r || !bridge)
        return r ? r : error_set(err, ENODEV, "bridge '%s' not found", network->bridge);
    if (!bridge->is_up) // network_compare() reports that
        return 1;
    // A new port would be blocked for half a minute, and make all switches relearn their addresses.
    if (bridge->has_stp)
        return 0;
    r = probe_connect(network, &probe.sender, err);
    auto_close int sender __attribute__((unused)) = probe.sender.fd;
    if (!r)
        r = probe_connect(network, &probe.receiver, err);
    auto_close int receiver __attribute__((unused)) = probe.receiver.fd;
    if (r)
        return r;
    probe.port =
        FIRST_SOURCE_PORT + (probe.sender.mac[1] << 8 | probe.sender.mac[2]) % SOURCE_PORTS;
    const bool is_cut = !probe_crosses_bridge(&probe);
    if (is_cut)
        probe_report(network, "forward", "traffic between guests", differences);
    if (network->dhcp || network->nat)
        r = probe_host(network, &probe, &host, differences, err);
    return r ? r : is_cut;
}
