#include "base/net/net_reach.h"

#include <arpa/inet.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/net/host_port.h"
#include "base/units.h"

// NEVER: no rule allows it. SPECIAL: only a range of the rule does. TRANSLATED: a router may send
// it on to the IPv4 address in it.
enum kind { NEVER, SPECIAL, PRIVATE, INTERNET, TRANSLATED };

enum { IPV4_PREFIX = 96 };
static const uint8_t mapped_prefix[12] = {[10] = 0xff, [11] = 0xff};

#define V4(a, b, c, d, bits) {{[10] = 0xff, 0xff, a, b, c, d}, IPV4_PREFIX + (bits)}

// The first match counts. Clouds give their machines credentials at the addresses of metadata
// services, which are meant for the host.
static const struct {
    struct net_range range;
    enum kind kind;
} kinds[] = {
    {V4(0, 0, 0, 0, 8), NEVER},
    {V4(127, 0, 0, 0, 8), NEVER},
    {V4(224, 0, 0, 0, 4), NEVER}, // multicast
    {V4(240, 0, 0, 0, 4), NEVER}, // reserved, and broadcast
    {V4(169, 254, 0, 0, 16), SPECIAL},
    {V4(168, 63, 129, 16, 32), SPECIAL},   // Azure's
    {V4(100, 100, 100, 200, 32), SPECIAL}, // Alibaba's
    {V4(100, 96, 0, 96, 32), SPECIAL},     // Volcengine's
    {V4(192, 0, 0, 0, 24), SPECIAL},       // Oracle's
    {V4(10, 0, 0, 0, 8), PRIVATE},
    {V4(100, 64, 0, 0, 10), PRIVATE},
    {V4(172, 16, 0, 0, 12), PRIVATE},
    {V4(192, 168, 0, 0, 16), PRIVATE},
    {V4(198, 18, 0, 0, 15), PRIVATE},
    {V4(0, 0, 0, 0, 0), INTERNET},
    {{{0x00, 0x64, 0xff, 0x9b, [11] = 0}, 96}, TRANSLATED}, // NAT64
    {{{0x00, 0x64, 0xff, 0x9b, 0x00, 0x01}, 48}, SPECIAL},
    {{{0}, 8}, NEVER}, // loopback, and IPv4 addresses in other forms
    {{{0xff}, 8}, NEVER},
    {{{0xfe, 0x80}, 9}, SPECIAL},                                  // link-local and site-local
    {{{0xfd, 0x00, 0x0e, 0xc2}, 32}, SPECIAL},                     // Amazon's
    {{{0xfd, 0x20, 0x00, 0xce}, 32}, SPECIAL},                     // Google's
    {{{0xfd, 0x00, 0xa9, 0xfe, 0xa9, 0xfe}, 48}, SPECIAL},         // Akamai's
    {{{0xfd, 0x00, 0x00, 0x42, [15] = 0x42}, 128}, SPECIAL},       // Scaleway's
    {{{0xfd, 0x00, 0x00, 0xc1, [12] = 0xa9, 0xfe}, 112}, SPECIAL}, // Oracle's
    {{{0xfd, 0x00, 0x01, 0x00, [12] = 1, 0, 2, 0}, 128}, SPECIAL}, // Alibaba's
    {{{0xfc}, 7}, PRIVATE},
    {{{0x20, 0x02}, 16}, SPECIAL}, // 6to4, with an IPv4 address in it
    {{{0x20, 0x01}, 32}, SPECIAL}, // Teredo, likewise
    {{{0}, 0}, INTERNET},
};

void net_address_map(const uint8_t ipv4[4], uint8_t address[NET_ADDRESS_SIZE])
{
    memcpy(address, mapped_prefix, sizeof(mapped_prefix));
    memcpy(address + sizeof(mapped_prefix), ipv4, 4);
}

bool net_address_is_ipv4(const uint8_t address[NET_ADDRESS_SIZE])
{
    return memcmp(address, mapped_prefix, sizeof(mapped_prefix)) == 0;
}

const char *net_address_format(const uint8_t address[NET_ADDRESS_SIZE], char *text)
{
    return net_address_is_ipv4(address) ? inet_ntop(AF_INET, address + 12, text, INET_ADDRSTRLEN)
                                        : inet_ntop(AF_INET6, address, text, INET6_ADDRSTRLEN);
}

static bool net_reach_is_in(const uint8_t *address, const struct net_range *range)
{
    unsigned bytes = range->bits / 8, rest = range->bits % 8;
    return memcmp(address, range->address, bytes) == 0 &&
           (!rest || !((address[bytes] ^ range->address[bytes]) >> (8 - rest)));
}

static enum kind net_reach_find_kind(const uint8_t *address)
{
    unsigned i = 0;
    while (!net_reach_is_in(address, &kinds[i].range))
        i++; // the last one has all addresses
    return kinds[i].kind;
}

bool net_address_translate(const uint8_t address[NET_ADDRESS_SIZE],
                           uint8_t translated[NET_ADDRESS_SIZE])
{
    if (net_reach_find_kind(address) != TRANSLATED)
        return false;
    net_address_map(address + 12, translated);
    return true;
}

static bool net_reach_allows_kind(const struct net_reach *reach, enum kind kind)
{
    return (kind == INTERNET && reach->internet) || (kind == PRIVATE && reach->private);
}

bool net_reach_allows(const struct net_reach *reach, const uint8_t address[NET_ADDRESS_SIZE])
{
    uint8_t inner[NET_ADDRESS_SIZE];
    enum kind kind = net_reach_find_kind(address);
    if (net_address_translate(address, inner))
        return net_reach_allows(reach, inner);
    if (kind == NEVER)
        return false;
    for (unsigned i = 0; i < reach->range_count; i++)
        if (net_address_is_ipv4(address) == net_address_is_ipv4(reach->ranges[i].address) &&
            net_reach_is_in(address, &reach->ranges[i]))
            return true; // ::/0 has no IPv4 addresses
    return net_reach_allows_kind(reach, kind);
}

void net_reach_visit_ipv4(const struct net_reach *reach,
                          void (*visit)(void *opaque, const struct net_range *range,
                                        bool is_allowed),
                          void *opaque)
{
    for (unsigned i = 0; i < reach->range_count; i++)
        if (net_address_is_ipv4(reach->ranges[i].address) && reach->ranges[i].bits >= IPV4_PREFIX)
            visit(opaque, &reach->ranges[i], true);
    for (unsigned i = 0; net_address_is_ipv4(kinds[i].range.address); i++)
        visit(opaque, &kinds[i].range, net_reach_allows_kind(reach, kinds[i].kind));
}

// Whether one range contains the other one.
static bool net_reach_overlap(const struct net_range *a, const struct net_range *b)
{
    return a->bits < b->bits ? net_reach_is_in(b->address, a) : net_reach_is_in(a->address, b);
}

bool net_reach_is_usual(const char *list)
{
    struct net_reach reach;
    if (net_reach_parse(&reach, list, NULL) != 0)
        return false;
    for (unsigned i = 0; i < reach.range_count; i++)
        for (unsigned k = 0; k < sizeof(kinds) / sizeof(kinds[0]); k++)
            if ((kinds[k].kind == SPECIAL || kinds[k].kind == TRANSLATED) &&
                net_reach_overlap(&reach.ranges[i], &kinds[k].range))
                return false;
    return !reach.host;
}

static int add_range(struct net_reach *reach, const char *entry, struct error *err)
{
    char text[NET_REACH_TEXT];
    struct net_range range = {0};
    uint64_t bits;
    if (reach->range_count == NET_REACH_RANGES)
        return error_set(err, E2BIG, "too many addresses and networks (maximum: %d)",
                         NET_REACH_RANGES);
    snprintf(text, sizeof(text), "%s", entry);
    char *slash = strchr(text, '/');
    if (slash)
        *slash++ = 0;
    uint8_t ipv4[4];
    unsigned size = 0;
    if (inet_pton(AF_INET, text, ipv4) == 1) {
        size = 32;
        net_address_map(ipv4, range.address);
    } else if (inet_pton(AF_INET6, text, range.address) == 1 &&
               !net_address_is_ipv4(range.address)) {
        size = 128;
    }
    if (!size || (slash && units_parse_number(slash, size, &bits) != 0))
        return error_set(err, EINVAL,
                         "invalid network '%s': expected internet, private, host, none, an "
                         "address, or a subnet such as 10.1.0.0/16",
                         entry);
    range.bits = (uint8_t)((slash ? bits : size) + (size == 32 ? IPV4_PREFIX : 0));
    reach->ranges[reach->range_count++] = range;
    return 0;
}

int net_reach_parse(struct net_reach *reach, const char *list, struct error *err)
{
    *reach = list && *list ? (struct net_reach){0}
                           : (struct net_reach){.internet = true, .private = true};
    while (list && *list) {
        char entry[NET_REACH_TEXT];
        size_t length = strcspn(list, ",");
        snprintf(entry, sizeof(entry), "%.*s", (int)length, list);
        if (length >= sizeof(entry))
            return error_set(err, EINVAL, "invalid network '%s...'", entry);
        int r = 0;
        if (strcmp(entry, "internet") == 0)
            reach->internet = true;
        else if (strcmp(entry, "private") == 0)
            reach->private = true;
        else if (strcmp(entry, "host") == 0)
            reach->host = true;
        else if (strcmp(entry, "none") != 0)
            r = add_range(reach, entry, err);
        if (r)
            return r;
        list += length + (list[length] == ',');
    }
    return 0;
}

bool net_reach_allows_port(const struct net_reach *reach, const json_t *closed,
                           const uint8_t address[NET_ADDRESS_SIZE], const char *protocol,
                           uint16_t port)
{
    uint8_t inner[NET_ADDRESS_SIZE];
    char text[INET6_ADDRSTRLEN];
    if (net_address_translate(address, inner))
        address = inner;
    for (unsigned i = 0; i < reach->range_count; i++)
        if (reach->ranges[i].bits == 128 && net_reach_is_in(address, &reach->ranges[i]))
            return true;
    json_t *entries = closed ? json_object_get(closed, net_address_format(address, text)) : NULL;
    for (void *at = json_object_iter(entries); at; at = json_object_iter_next(entries, at)) {
        const char *key = json_object_iter_key(at);
        uint16_t first, last;
        if (strncmp(key, protocol, strlen(protocol)) == 0 &&
            host_port_parse_range(key + strnlen(key, strlen("tcp ")), 0, &first, &last) &&
            port >= first && port <= last)
            return false;
    }
    return true;
}
