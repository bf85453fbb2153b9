#include "devices/net/user/user_frame.h"

#include <errno.h>
#include <linux/if_ether.h>
#include <netinet/icmp6.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <string.h>
#include <sys/param.h>

enum {
    IPV4_HEADER = 20,
    IPV6_HEADER = 40,
    UDP_HEADER = 8,
    ICMP_HEADER = 8,
    ARP_SIZE = 28,
    TCP_FLAGS = 13, // offset in the TCP header
    TCP_HEADER = 20,
    ECHO_REQUEST = 8,
    NEIGHBOUR_SIZE = ICMP_HEADER + NET_ADDRESS_SIZE, // of both messages, without options
    QUOTED = 120,                                    // bytes of a refused packet that come back
    HOP_LIMIT = 255,                                 // neighbor discovery requires this value
};

static const uint8_t no_address[NET_ADDRESS_SIZE];

static uint16_t get_u16(const uint8_t *p)
{
    return (uint16_t)(p[0] << 8 | p[1]);
}

static uint32_t get_u32(const uint8_t *p)
{
    return (uint32_t)get_u16(p) << 16 | get_u16(p + 2);
}

static void put_u16(uint8_t *p, size_t value)
{
    p[0] = (uint8_t)(value >> 8);
    p[1] = (uint8_t)value;
}

bool user_address_equals(const uint8_t a[NET_ADDRESS_SIZE], const uint8_t b[NET_ADDRESS_SIZE])
{
    return memcmp(a, b, NET_ADDRESS_SIZE) == 0;
}

bool user_address_is_inner(const uint8_t address[NET_ADDRESS_SIZE])
{
    return memcmp(address, USER_GATEWAY_IPV4, 15) == 0 ||
           memcmp(address, USER_GATEWAY_IPV6, 8) == 0 ||
           user_address_equals(address, USER_DNS_IPV4) ||
           user_address_equals(address, USER_DNS_IPV6);
}

// ---- reading ----

// `at` is the transport header, and `size` the length from there to the packet's end.
static void user_frame_read_ports(struct user_frame *f, const uint8_t *at, size_t size,
                                  uint8_t protocol, bool from_guest)
{
    if (protocol == IPPROTO_UDP && size >= UDP_HEADER) {
        const size_t stated = get_u16(at + 4);
        if (stated < UDP_HEADER || stated > size)
            return;
        f->data_length = (uint32_t)(stated - UDP_HEADER);
    } else if (protocol == IPPROTO_TCP && size >= TCP_HEADER) {
        const size_t header = (size_t)(at[12] >> 4) * 4;
        const uint8_t flags = at[TCP_FLAGS];
        if (header < TCP_HEADER || header > size)
            return;
        f->data_length = (uint32_t)(size - header);
        f->opens = (flags & (TH_SYN | TH_ACK)) == TH_SYN;
        f->synchronizes = flags & TH_SYN;
        f->finishes = flags & TH_FIN;
        f->resets = flags & TH_RST;
        f->sequence = get_u32(at + 4);
        f->acknowledged = get_u32(at + 8);
        f->window = get_u16(at + 14);
    } else {
        return;
    }
    f->protocol = protocol;
    f->ends.guest_port = get_u16(at + (from_guest ? 0 : 2));
    f->ends.remote_port = get_u16(at + (from_guest ? 2 : 0));
}

static void user_frame_read_ping(struct user_frame *f, const uint8_t *at, size_t size, uint8_t type)
{
    if (size < ICMP_HEADER || at[0] != type)
        return;
    f->is_ping = true;
    f->ends.guest_port = get_u16(at + 4);
    f->data_length = (uint32_t)(size - ICMP_HEADER);
}

// The code of libslirp for IP options and fragments has had many faults, so such packets go
// nowhere.
static void user_frame_read_ipv4(struct user_frame *f, const uint8_t *ip, size_t length,
                                 bool from_guest)
{
    if (length < IPV4_HEADER || ip[0] != 0x45 || get_u16(ip + 6) & 0x3fff)
        return;
    const size_t total = get_u16(ip + 2);
    if (total < IPV4_HEADER || total > length)
        return;
    f->kind = USER_FRAME_PACKET;
    f->header = ETH_HLEN + IPV4_HEADER;
    net_address_map(ip + (from_guest ? 16 : 12), f->ends.remote);
    net_address_map(ip + (from_guest ? 12 : 16), f->ends.guest);
    user_frame_read_ports(f, ip + IPV4_HEADER, total - IPV4_HEADER, ip[9], from_guest);
    if (ip[9] == IPPROTO_ICMP && from_guest)
        user_frame_read_ping(f, ip + IPV4_HEADER, total - IPV4_HEADER, ECHO_REQUEST);
    if (f->protocol == IPPROTO_UDP && f->ends.remote_port == USER_DHCP_SERVER &&
        (user_address_equals(f->ends.remote, USER_IPV4(255, 255, 255, 255)) ||
         user_address_equals(f->ends.remote, USER_GATEWAY_IPV4)))
        f->kind = USER_FRAME_LINK;
}

static void user_frame_read_ipv6(struct user_frame *f, const uint8_t *ip, size_t length,
                                 bool from_guest)
{
    if (length < IPV6_HEADER || ip[0] >> 4 != 6 || get_u16(ip + 4) > length - IPV6_HEADER)
        return;
    if (net_address_is_ipv4(ip + 8) || net_address_is_ipv4(ip + 24))
        return; // an IPv4 address may not come in disguise
    const uint8_t *at = ip + IPV6_HEADER;
    const size_t size = get_u16(ip + 4);
    f->kind = USER_FRAME_PACKET;
    f->header = ETH_HLEN + IPV6_HEADER;
    memcpy(f->ends.remote, ip + (from_guest ? 24 : 8), NET_ADDRESS_SIZE);
    memcpy(f->ends.guest, ip + (from_guest ? 8 : 24), NET_ADDRESS_SIZE);
    user_frame_read_ports(f, at, size, ip[6], from_guest);
    if (ip[6] != IPPROTO_ICMPV6 || size < ICMP_HEADER)
        return;
    if (from_guest)
        user_frame_read_ping(f, at, size, ICMP6_ECHO_REQUEST);
    if (at[0] >= ND_ROUTER_SOLICIT && at[0] <= ND_NEIGHBOR_ADVERT)
        f->kind = USER_FRAME_LINK;
}

static uint16_t user_frame_type(const uint8_t *frame, size_t length)
{
    return length > ETH_HLEN ? get_u16(frame + ETH_HLEN - 2) : 0;
}

struct user_frame user_frame_read(const uint8_t *frame, size_t length, bool from_guest)
{
    struct user_frame f = {0};
    const uint16_t type = user_frame_type(frame, length);
    if (type == ETH_P_ARP || type == ETH_P_RARP) // RARP announces the NIC after a migration
        f.kind = USER_FRAME_LINK;
    else if (type == ETH_P_IP)
        user_frame_read_ipv4(&f, frame + ETH_HLEN, length - ETH_HLEN, from_guest);
    else if (type == ETH_P_IPV6)
        user_frame_read_ipv6(&f, frame + ETH_HLEN, length - ETH_HLEN, from_guest);
    return f;
}

// The address that a neighbor solicitation asks for. NULL for other frames.
static const uint8_t *user_frame_solicited(const uint8_t *frame, size_t length)
{
    const uint8_t *ip = frame + ETH_HLEN;
    if (length < ETH_HLEN + IPV6_HEADER + NEIGHBOUR_SIZE ||
        user_frame_type(frame, length) != ETH_P_IPV6)
        return NULL;
    if (ip[6] != IPPROTO_ICMPV6 || ip[IPV6_HEADER] != ND_NEIGHBOR_SOLICIT)
        return NULL;
    const uint8_t *target = ip + IPV6_HEADER + ICMP_HEADER;
    return net_address_is_ipv4(target) ? NULL : target;
}

int user_frame_option(const struct user_frame *f, const uint8_t *frame, uint8_t kind, uint8_t size)
{
    const uint8_t *tcp = frame + f->header;
    const int end = (tcp[12] >> 4) * 4;
    for (int at = TCP_HEADER; at + size <= end && tcp[at] != TCPOPT_EOL;) {
        if (tcp[at] == kind && tcp[at + 1] == size)
            return size == 3 ? tcp[at + 2] : get_u16(tcp + at + 2);
        at += tcp[at] == TCPOPT_NOP ? 1 : MAX(tcp[at + 1], 2);
    }
    return -1;
}

// ---- writing ----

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

// Replaces a word of a TCP header, and updates the checksum (RFC 1624).
static void user_frame_patch(uint8_t *tcp, size_t offset, uint16_t value)
{
    const uint16_t sum = (uint16_t)~get_u16(tcp + 16), old = (uint16_t)~get_u16(tcp + offset);
    put_u16(tcp + 16, fold((uint32_t)sum + old + value));
    put_u16(tcp + offset, value);
}

void user_frame_set_window(const struct user_frame *f, uint8_t *frame, uint32_t window)
{
    user_frame_patch(frame + f->header, 14, (uint16_t)MIN(window, UINT16_MAX));
}

void user_frame_clear_urgent(const struct user_frame *f, uint8_t *frame)
{
    uint8_t *tcp = frame + f->header;
    if (f->protocol == IPPROTO_TCP && tcp[TCP_FLAGS] & TH_URG)
        user_frame_patch(tcp, TCP_FLAGS - 1, get_u16(tcp + TCP_FLAGS - 1) ^ TH_URG);
}

static void user_frame_write_ethernet(uint16_t type, uint8_t *out)
{
    memcpy(out, USER_GATEWAY_MAC, ETH_ALEN);
    memcpy(out + ETH_ALEN, USER_GATEWAY_MAC, ETH_ALEN);
    put_u16(out + 2 * ETH_ALEN, type);
}

// Writes the Ethernet and IP headers for `length` bytes of contents. Returns where those start.
static uint8_t *user_frame_begin(const struct user_ends *ends, uint8_t protocol, size_t length,
                                 uint8_t *out)
{
    const bool is_ipv4 = net_address_is_ipv4(ends->remote);
    const size_t header = is_ipv4 ? IPV4_HEADER : IPV6_HEADER;
    uint8_t *ip = out + ETH_HLEN;
    user_frame_write_ethernet(is_ipv4 ? ETH_P_IP : ETH_P_IPV6, out);
    memset(ip, 0, header);
    if (is_ipv4) {
        ip[0] = 0x45;
        put_u16(ip + 2, header + length);
        ip[8] = HOP_LIMIT;
        ip[9] = protocol;
        memcpy(ip + 12, ends->remote + 12, 4);
        memcpy(ip + 16, ends->guest + 12, 4);
        put_u16(ip + 10, fold(add_words(0, ip, header)));
    } else {
        ip[0] = 0x60;
        put_u16(ip + 4, length);
        ip[6] = protocol;
        ip[7] = HOP_LIMIT;
        memcpy(ip + 8, ends->remote, NET_ADDRESS_SIZE);
        memcpy(ip + 24, ends->guest, NET_ADDRESS_SIZE);
    }
    return ip + header;
}

// Writes the checksum at `offset` in the contents, and returns the length of the frame.
static size_t user_frame_finish(const uint8_t *frame, uint8_t *contents, size_t length,
                                size_t offset)
{
    const uint8_t *ip = frame + ETH_HLEN;
    const bool is_ipv4 = contents == ip + IPV4_HEADER;
    const uint8_t protocol = ip[is_ipv4 ? 9 : 6];
    const size_t addresses = is_ipv4 ? 8 : 32;
    uint32_t sum = 0;
    if (protocol != IPPROTO_ICMP) // all others cover the addresses, too
        sum = add_words((uint32_t)length + protocol, contents - addresses, addresses);
    put_u16(contents + offset, 0);
    const uint16_t checksum = fold(add_words(sum, contents, length));
    put_u16(contents + offset, checksum ? checksum : 0xffff);
    return (size_t)(contents - frame) + length;
}

static struct user_ends user_ends_reverse(const struct user_ends *ends)
{
    struct user_ends reverse = {.remote_port = ends->guest_port, .guest_port = ends->remote_port};
    memcpy(reverse.remote, ends->guest, NET_ADDRESS_SIZE);
    memcpy(reverse.guest, ends->remote, NET_ADDRESS_SIZE);
    return reverse;
}

size_t user_frame_write_datagram(const struct user_ends *ends, const void *payload, size_t length,
                                 uint8_t *out)
{
    if (USER_FRAME_HEADERS + length > ETH_HLEN + USER_MTU)
        return 0;
    uint8_t *udp = user_frame_begin(ends, IPPROTO_UDP, UDP_HEADER + length, out);
    put_u16(udp, ends->remote_port);
    put_u16(udp + 2, ends->guest_port);
    put_u16(udp + 4, UDP_HEADER + length);
    memcpy(udp + UDP_HEADER, payload, length);
    return user_frame_finish(out, udp, UDP_HEADER + length, 6);
}

size_t user_frame_add_dhcp_mtu(const struct user_frame *f, const uint8_t *frame, uint8_t *out)
{
    enum { INSERT_AT = 240 + 3 }; // after the message type
    static const uint8_t option[] = {26, 2, USER_MTU >> 8, USER_MTU & 255};
    uint8_t message[USER_DHCP_LIMIT];
    const uint8_t *payload = frame + f->header + UDP_HEADER;
    size_t length = f->data_length;
    if (length <= INSERT_AT || length + sizeof(option) > sizeof(message))
        return 0;
    memcpy(message, payload, INSERT_AT);
    memcpy(message + INSERT_AT, option, sizeof(option));
    memcpy(message + INSERT_AT + sizeof(option), payload + INSERT_AT, length - INSERT_AT);
    if (memcmp(message + length, "\0\0\0", sizeof(option)) != 0)
        length += sizeof(option); // otherwise, the option takes the place of padding
    length = user_frame_write_datagram(&f->ends, message, length, out);
    memcpy(out, frame, ETH_ALEN);
    return length;
}

size_t user_frame_write_echo(const struct user_ends *ends, const void *message, size_t length,
                             uint8_t *out)
{
    const bool is_ipv4 = net_address_is_ipv4(ends->remote);
    if (length < ICMP_HEADER || IPV6_HEADER + length > USER_MTU)
        return 0;
    uint8_t *icmp = user_frame_begin(ends, is_ipv4 ? IPPROTO_ICMP : IPPROTO_ICMPV6, length, out);
    memcpy(icmp, message, length);
    icmp[0] = is_ipv4 ? 0 : ICMP6_ECHO_REPLY;
    put_u16(icmp + 4, ends->guest_port);
    return user_frame_finish(out, icmp, length, 2);
}

size_t user_frame_write_segment(const struct user_ends *ends, uint8_t flags, uint32_t sequence,
                                uint32_t acknowledged, bool from_guest,
                                uint8_t out[USER_FRAME_SMALL])
{
    const struct user_ends own = from_guest ? user_ends_reverse(ends) : *ends;
    uint8_t *tcp = user_frame_begin(&own, IPPROTO_TCP, TCP_HEADER, out);
    memset(tcp, 0, TCP_HEADER);
    put_u16(tcp, own.remote_port);
    put_u16(tcp + 2, own.guest_port);
    put_u16(tcp + 4, sequence >> 16);
    put_u16(tcp + 6, sequence);
    put_u16(tcp + 8, acknowledged >> 16);
    put_u16(tcp + 10, acknowledged);
    tcp[12] = TCP_HEADER / 4 << 4;
    tcp[TCP_FLAGS] = flags | TH_ACK;
    return user_frame_finish(out, tcp, TCP_HEADER, 16);
}

size_t user_frame_write_syn(const struct user_frame *f, const uint8_t *frame, uint16_t mss,
                            uint8_t shift, uint8_t out[USER_FRAME_SMALL])
{
    uint8_t options[] = {TCPOPT_MAXSEG, 4, 0, 0, TCPOPT_NOP, TCPOPT_WINDOW, 3, shift};
    put_u16(options + 2, mss);
    uint8_t *tcp = user_frame_begin(&f->ends, IPPROTO_TCP, TCP_HEADER + sizeof(options), out);
    memcpy(tcp, frame + f->header, TCP_HEADER);
    memcpy(tcp + TCP_HEADER, options, sizeof(options));
    tcp[12] = (TCP_HEADER + sizeof(options)) / 4 << 4;
    return user_frame_finish(out, tcp, TCP_HEADER + sizeof(options), 16);
}

size_t user_frame_reset(const uint8_t *frame, size_t length, uint8_t out[USER_FRAME_SMALL])
{
    const struct user_frame f = user_frame_read(frame, length, true);
    if (f.protocol != IPPROTO_TCP || f.resets)
        return 0;
    return user_frame_write_segment(&f.ends, TH_RST, f.acknowledged,
                                    f.sequence + f.data_length + f.synchronizes, false, out);
}

size_t user_frame_write_error(const struct user_ends *ends, int code, const uint8_t *frame,
                              size_t length, uint8_t out[USER_FRAME_SMALL])
{
    const bool is_ipv4 = net_address_is_ipv4(ends->remote);
    const size_t size = ICMP_HEADER + MIN(length - ETH_HLEN, QUOTED);
    uint8_t *icmp = user_frame_begin(ends, is_ipv4 ? IPPROTO_ICMP : IPPROTO_ICMPV6, size, out);
    memset(icmp, 0, ICMP_HEADER); // the code 0 says that there is no route
    icmp[0] = is_ipv4 ? 3 : 1;
    if (code == EACCES)
        icmp[1] = is_ipv4 ? 13 : 1;
    else if (code == ECONNREFUSED)
        icmp[1] = is_ipv4 ? 3 : 4;
    else if (code == EHOSTUNREACH)
        icmp[1] = is_ipv4 ? 1 : 3;
    memcpy(icmp + ICMP_HEADER, frame + ETH_HLEN, size - ICMP_HEADER);
    return user_frame_finish(out, icmp, size, 2);
}

size_t user_frame_refuse(const uint8_t *frame, size_t length, uint8_t out[USER_FRAME_SMALL])
{
    const struct user_frame f = user_frame_read(frame, length, true);
    const uint8_t *remote = f.ends.remote;
    const bool is_group = net_address_is_ipv4(remote) ? remote[12] >= 224 : remote[0] == 0xff;
    if ((!f.protocol && !f.is_ping) || is_group ||
        user_address_equals(remote, USER_IPV4(10, 0, 2, 255)))
        return 0;
    return user_frame_write_error(&f.ends, EACCES, frame, length, out);
}

size_t user_frame_write_unreachable(const struct user_ends *ends, int code,
                                    uint8_t out[USER_FRAME_SMALL])
{
    uint8_t sent[USER_FRAME_HEADERS];
    const struct user_ends reverse = user_ends_reverse(ends);
    const size_t length = user_frame_write_datagram(&reverse, "", 0, sent);
    return user_frame_write_error(ends, code, sent, length, out);
}

static size_t user_frame_answer_arp(const uint8_t *request, uint8_t out[USER_FRAME_SMALL])
{
    static const uint8_t head[8] = {0, 1, 8, 0, ETH_ALEN, 4, 0, 1}; // a request for IPv4
    const uint8_t *sender = request + 14, *target = request + 24;
    uint8_t *reply = out + ETH_HLEN;
    if (memcmp(request, head, sizeof(head)) != 0 || !get_u32(sender) ||
        get_u32(sender) == get_u32(target))
        return 0;
    memset(out, 0, ETH_ZLEN);
    user_frame_write_ethernet(ETH_P_ARP, out);
    memcpy(reply, head, sizeof(head));
    reply[7] = 2;
    memcpy(reply + 8, USER_GATEWAY_MAC, ETH_ALEN);
    memcpy(reply + 14, target, 4);
    memcpy(reply + 18, request + 8, ETH_ALEN + 4);
    return ETH_ZLEN;
}

size_t user_frame_answer_neighbour(const uint8_t *frame, size_t length,
                                   uint8_t out[USER_FRAME_SMALL])
{
    enum { ROUTER_SOLICITED_OVERRIDE = 0xe0, TARGET_MAC = 2, SIZE = NEIGHBOUR_SIZE + 8 };
    if (user_frame_type(frame, length) == ETH_P_ARP && length >= ETH_HLEN + ARP_SIZE)
        return user_frame_answer_arp(frame + ETH_HLEN, out);
    const uint8_t *target = user_frame_solicited(frame, length);
    if (!target || user_address_equals(frame + ETH_HLEN + 8, no_address))
        return 0;
    struct user_ends ends = {0};
    memcpy(ends.remote, target, NET_ADDRESS_SIZE);
    memcpy(ends.guest, frame + ETH_HLEN + 8, NET_ADDRESS_SIZE);
    uint8_t *icmp = user_frame_begin(&ends, IPPROTO_ICMPV6, SIZE, out);
    memset(icmp, 0, ICMP_HEADER);
    icmp[0] = ND_NEIGHBOR_ADVERT;
    icmp[4] = ROUTER_SOLICITED_OVERRIDE;
    memcpy(icmp + ICMP_HEADER, target, NET_ADDRESS_SIZE);
    icmp[NEIGHBOUR_SIZE] = TARGET_MAC;
    icmp[NEIGHBOUR_SIZE + 1] = 1; // in units of 8 bytes
    memcpy(icmp + NEIGHBOUR_SIZE + 2, USER_GATEWAY_MAC, ETH_ALEN);
    return user_frame_finish(out, icmp, SIZE, 2);
}

// ---- the guest's addresses ----

// A guest with containers or a VPN now and then sends a packet from an address that isn't its own.
// So an address outside of its network replaces another one only by ARP or neighbor discovery.
void user_guest_learn(struct user_guest *guest, const uint8_t *frame, size_t length)
{
    const uint8_t *ip = frame + ETH_HLEN;
    const uint16_t type = user_frame_type(frame, length);
    memcpy(guest->mac, frame + ETH_ALEN, ETH_ALEN);
    if (type == ETH_P_ARP && length >= ETH_HLEN + ARP_SIZE && get_u32(ip + 14))
        memcpy(guest->ipv4, ip + 14, 4);
    if (type == ETH_P_IP && get_u32(ip + 12) &&
        (!get_u32(guest->ipv4) || memcmp(ip + 12, USER_GUEST_IPV4 + 12, 3) == 0))
        memcpy(guest->ipv4, ip + 12, 4);
    if (type != ETH_P_IPV6)
        return;
    // A guest that only serves sends nothing but the probe for its new address.
    const uint8_t *solicited = user_frame_solicited(frame, length);
    const uint8_t *own = user_address_equals(ip + 8, no_address) ? solicited : ip + 8;
    if (!own)
        return;
    uint8_t *known = guest->ipv6[(get_u16(own) & 0xffc0) == 0xfe80];
    if (solicited || user_address_is_inner(own) || user_address_equals(known, no_address))
        memcpy(known, own, NET_ADDRESS_SIZE);
}

bool user_guest_address(const struct user_guest *guest, bool is_ipv4,
                        uint8_t address[NET_ADDRESS_SIZE])
{
    if (is_ipv4) {
        net_address_map(get_u32(guest->ipv4) ? guest->ipv4 : USER_GUEST_IPV4 + 12, address);
        return true;
    }
    const bool has_global = !user_address_equals(guest->ipv6[0], no_address);
    memcpy(address, guest->ipv6[has_global ? 0 : 1], NET_ADDRESS_SIZE);
    return !user_address_equals(address, no_address) && !net_address_is_ipv4(address);
}
