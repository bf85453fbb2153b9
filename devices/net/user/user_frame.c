#include "devices/net/user/user_frame.h"

#include <linux/if_ether.h>
#include <netinet/in.h>
#include <string.h>

enum {
    IPV4_HEADER = 20,
    IPV6_HEADER = 40,
    UDP_HEADER = 8,
    ICMP_HEADER = 8,
    DHCP_SERVER = 67,
    DHCPV6_SERVER = 547,
    TCP_FLAGS = 13, // offset in the TCP header
    TCP_HEADER = 20,
    TCP_FIN = 1,
    TCP_SYN = 2,
    TCP_RST = 4,
    TCP_ACK = 16,
    ROUTER_SOLICITATION = 133, // the first message of neighbour discovery
    NEIGHBOUR_ADVERTISEMENT = 136,
    QUOTED = 120, // bytes of a refused packet that come back
    TTL = 64,
};

static uint16_t get_u16(const uint8_t *p)
{
    return (uint16_t)(p[0] << 8 | p[1]);
}

static void put_u16(uint8_t *p, size_t value)
{
    p[0] = (uint8_t)(value >> 8);
    p[1] = (uint8_t)value;
}

// ---- reading ----

static void read_ports(struct user_frame *f, const uint8_t *frame, size_t length, size_t at,
                       uint8_t protocol, bool from_guest)
{
    size_t header = protocol == IPPROTO_TCP ? TCP_FLAGS + 1 : UDP_HEADER;
    if ((protocol != IPPROTO_TCP && protocol != IPPROTO_UDP) || length < at + header)
        return;
    f->protocol = protocol;
    f->guest_port = get_u16(frame + at + (from_guest ? 0 : 2));
    f->remote_port = get_u16(frame + at + (from_guest ? 2 : 0));
    f->payload = at + UDP_HEADER;
    const uint8_t flags = protocol == IPPROTO_TCP ? frame[at + TCP_FLAGS] : 0;
    f->opens = (flags & (TCP_SYN | TCP_ACK)) == TCP_SYN;
    f->synchronizes = flags & TCP_SYN;
    f->finishes = flags & TCP_FIN;
    f->resets = flags & TCP_RST;
    if (protocol != IPPROTO_TCP)
        return;
    const size_t data = at + (size_t)(frame[at + 12] >> 4) * 4;
    f->sequence = (uint32_t)get_u16(frame + at + 4) << 16 | get_u16(frame + at + 6);
    f->data_length = length > data ? (uint32_t)(length - data) : 0;
}

static void read_ipv4(struct user_frame *f, const uint8_t *frame, size_t length, bool from_guest)
{
    static const uint8_t everyone[4] = {255, 255, 255, 255};
    const uint8_t *ip = frame + ETH_HLEN;
    size_t header = (ip[0] & 15) * 4U;
    if (length < ETH_HLEN + IPV4_HEADER || ip[0] >> 4 != 4 || header < IPV4_HEADER)
        return;
    f->kind = USER_FRAME_PACKET;
    net_address_map(ip + (from_guest ? 16 : 12), f->remote);
    if ((get_u16(ip + 6) & 0x3fff) == 0) // no fragment
        read_ports(f, frame, length, ETH_HLEN + header, ip[9], from_guest);
    if (f->protocol == IPPROTO_UDP && f->remote_port == DHCP_SERVER &&
        memcmp(ip + 16, everyone, sizeof(everyone)) == 0)
        f->kind = USER_FRAME_PASST;
}

static void read_ipv6(struct user_frame *f, const uint8_t *frame, size_t length, bool from_guest)
{
    static const uint8_t dhcp_servers[16] = {0xff, 2, [13] = 1, 0, 2}; // ff02::1:2
    const uint8_t *ip = frame + ETH_HLEN;
    size_t at = ETH_HLEN + IPV6_HEADER;
    if (length < at || ip[0] >> 4 != 6)
        return;
    f->kind = USER_FRAME_PACKET;
    memcpy(f->remote, ip + (from_guest ? 24 : 8), NET_ADDRESS_SIZE);
    if (net_address_is_ipv4(f->remote)) { // an IPv4 address may not come in disguise
        f->kind = USER_FRAME_OTHER;
        return;
    }
    read_ports(f, frame, length, at, ip[6], from_guest);
    if ((ip[6] == IPPROTO_ICMPV6 && length > at && frame[at] >= ROUTER_SOLICITATION &&
         frame[at] <= NEIGHBOUR_ADVERTISEMENT) ||
        (f->protocol == IPPROTO_UDP && f->remote_port == DHCPV6_SERVER &&
         memcmp(ip + 24, dhcp_servers, sizeof(dhcp_servers)) == 0))
        f->kind = USER_FRAME_PASST;
}

struct user_frame user_frame_read(const uint8_t *frame, size_t length, bool from_guest)
{
    struct user_frame f = {0};
    uint16_t type = length > ETH_HLEN ? get_u16(frame + ETH_HLEN - 2) : 0;
    if (type == ETH_P_ARP || type == ETH_P_RARP) // RARP announces the card after a migration
        f.kind = USER_FRAME_PASST;
    else if (type == ETH_P_IP)
        read_ipv4(&f, frame, length, from_guest);
    else if (type == ETH_P_IPV6)
        read_ipv6(&f, frame, length, from_guest);
    return f;
}

// ---- answers ----

// Adds up words for the Internet checksum (RFC 1071).
static uint32_t add_words(uint32_t sum, const uint8_t *p, size_t length)
{
    for (; length > 1; p += 2, length -= 2)
        sum += get_u16(p);
    return length ? sum + ((uint32_t)*p << 8) : sum;
}

static uint16_t fold(uint32_t sum)
{
    sum = (sum >> 16) + (sum & 0xffff);
    return (uint16_t)~(sum + (sum >> 16));
}

// Writes the headers of a packet back to the sender of `frame`. Returns where its contents begin.
static size_t write_headers(const uint8_t *frame, uint8_t protocol, size_t length, uint8_t *out)
{
    const uint8_t *ip = frame + ETH_HLEN;
    uint8_t *to = out + ETH_HLEN;
    bool old = get_u16(frame + ETH_HLEN - 2) == ETH_P_IP;
    size_t header = old ? IPV4_HEADER : IPV6_HEADER;
    memcpy(out, frame + ETH_ALEN, ETH_ALEN);
    memcpy(out + ETH_ALEN, frame, ETH_ALEN);
    memcpy(out + 2 * ETH_ALEN, frame + 2 * ETH_ALEN, 2);
    memset(to, 0, header);
    if (old) {
        to[0] = 0x45;
        put_u16(to + 2, header + length);
        to[8] = TTL;
        to[9] = protocol;
        memcpy(to + 12, ip + 16, 4);
        memcpy(to + 16, ip + 12, 4);
        put_u16(to + 10, fold(add_words(0, to, header)));
    } else {
        to[0] = 0x60;
        put_u16(to + 4, length);
        to[6] = protocol;
        to[7] = TTL;
        memcpy(to + 8, ip + 24, 16);
        memcpy(to + 24, ip + 8, 16);
    }
    return ETH_HLEN + header;
}

// The checksum of TCP, UDP and ICMPv6, which covers the addresses, too.
static uint16_t checksum_of(const uint8_t *out, size_t at, uint8_t protocol, size_t length)
{
    bool old = at == ETH_HLEN + IPV4_HEADER;
    size_t addresses = old ? 8 : 32;
    uint32_t sum = add_words((uint32_t)length + protocol, out + at - addresses, addresses);
    uint16_t checksum = fold(add_words(sum, out + at, length));
    return checksum ? checksum : 0xffff;
}

size_t user_frame_answer(const uint8_t head[USER_FRAME_HEAD], const void *payload, size_t length,
                         uint8_t *out, size_t size)
{
    const struct user_frame f = user_frame_read(head, USER_FRAME_HEAD, true);
    if (ETH_HLEN + IPV6_HEADER + UDP_HEADER + length > size ||
        IPV6_HEADER + UDP_HEADER + length > UINT16_MAX)
        return 0;
    size_t at = write_headers(head, IPPROTO_UDP, UDP_HEADER + length, out);
    put_u16(out + at, f.remote_port);
    put_u16(out + at + 2, f.guest_port);
    put_u16(out + at + 4, UDP_HEADER + length);
    put_u16(out + at + 6, 0);
    memcpy(out + at + UDP_HEADER, payload, length);
    put_u16(out + at + 6, checksum_of(out, at, IPPROTO_UDP, UDP_HEADER + length));
    return at + UDP_HEADER + length;
}

size_t user_frame_refuse(const uint8_t *frame, size_t length, uint8_t out[USER_FRAME_REFUSAL])
{
    const struct user_frame f = user_frame_read(frame, length, true);
    bool old = net_address_is_ipv4(f.remote);
    bool is_group = old ? f.remote[12] >= 224 : f.remote[0] == 0xff;
    if (!f.protocol || is_group)
        return 0;
    size_t quoted = length - ETH_HLEN < QUOTED ? length - ETH_HLEN : QUOTED;
    uint8_t protocol = old ? IPPROTO_ICMP : IPPROTO_ICMPV6;
    size_t at = write_headers(frame, protocol, ICMP_HEADER + quoted, out);
    memset(out + at, 0, ICMP_HEADER);
    out[at] = old ? 3 : 1;      // destination unreachable
    out[at + 1] = old ? 13 : 1; // administratively prohibited
    memcpy(out + at + ICMP_HEADER, frame + ETH_HLEN, quoted);
    put_u16(out + at + 2, old ? fold(add_words(0, out + at, ICMP_HEADER + quoted))
                              : checksum_of(out, at, protocol, ICMP_HEADER + quoted));
    return at + ICMP_HEADER + quoted;
}

size_t user_frame_reset(const uint8_t *frame, size_t length, uint8_t out[USER_FRAME_REFUSAL])
{
    const struct user_frame f = user_frame_read(frame, length, true);
    if (f.protocol != IPPROTO_TCP || f.resets)
        return 0;
    const uint8_t *segment = frame + f.payload - UDP_HEADER;
    size_t at = write_headers(frame, IPPROTO_TCP, TCP_HEADER, out);
    memset(out + at, 0, TCP_HEADER);
    put_u16(out + at, f.remote_port);
    put_u16(out + at + 2, f.guest_port);
    memcpy(out + at + 4, segment + 8, 4); // the sequence number that the guest expects
    out[at + 12] = TCP_HEADER / 4 << 4;
    out[at + TCP_FLAGS] = TCP_RST;
    put_u16(out + at + 16, checksum_of(out, at, IPPROTO_TCP, TCP_HEADER));
    return at + TCP_HEADER;
}

// ---- the guest's addresses ----

static const uint8_t no_address[NET_ADDRESS_SIZE];

void user_guest_learn(struct user_guest *guest, const uint8_t *frame)
{
    const uint8_t *ip = frame + ETH_HLEN;
    const uint16_t type = get_u16(ip - 2);
    memcpy(guest->mac, frame + ETH_ALEN, ETH_ALEN);
    if (type == ETH_P_IP && memcmp(ip + 12, no_address, 4) != 0)
        memcpy(guest->ipv4, ip + 12, 4);
    else if (type == ETH_P_IPV6 && memcmp(ip + 8, no_address, NET_ADDRESS_SIZE) != 0)
        memcpy(guest->ipv6[(get_u16(ip + 8) & 0xffc0) == 0xfe80], ip + 8, NET_ADDRESS_SIZE);
}

// The frame is an ICMP echo reply, which passt never sends on.
size_t user_guest_introduce(const struct user_guest *guest, unsigned address,
                            uint8_t out[USER_FRAME_REFUSAL])
{
    enum { ICMPV6_ECHO_REPLY = 129 };
    uint8_t request[ETH_HLEN + IPV6_HEADER] = {0};
    const bool old = address == 0;
    const uint8_t *own = old ? guest->ipv4 : guest->ipv6[address - 1];
    const size_t size = old ? 4 : NET_ADDRESS_SIZE;
    if (memcmp(own, no_address, size) == 0)
        return 0;
    memcpy(request, guest->mac, ETH_ALEN);
    put_u16(request + ETH_HLEN - 2, old ? ETH_P_IP : ETH_P_IPV6);
    memcpy(request + ETH_HLEN + (old ? 16 : 24), own, size);
    size_t at = write_headers(request, old ? IPPROTO_ICMP : IPPROTO_ICMPV6, ICMP_HEADER, out);
    memset(out + at, 0, ICMP_HEADER);
    out[at] = old ? 0 : ICMPV6_ECHO_REPLY;
    return at + ICMP_HEADER;
}
