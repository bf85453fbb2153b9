// Which addresses a guest may reach through its host: the rule behind `--net user,allow=...`.
//
// Addresses have 16 bytes. IPv4 ones are in the mapped form, ::ffff:a.b.c.d.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"

enum {
    NET_REACH_RANGES = 32,
    NET_REACH_TEXT = 64, // limit of one entry, with its terminating zero
    NET_ADDRESS_SIZE = 16,
};

struct net_range {
    uint8_t address[NET_ADDRESS_SIZE];
    uint8_t bits; // length of the prefix
};

struct net_reach {
    bool internet; // public addresses
    bool private;  // private networks, such as 10.0.0.0/8 and fd00::/8
    bool host;     // the host's own addresses, except loopback
    unsigned range_count;
    struct net_range ranges[NET_REACH_RANGES]; // may also name link-local and metadata addresses
};

// Parses a comma-separated list of "internet", "private", "host", "none", addresses and networks.
// An empty or NULL list means "internet,private". Returns 0, or -errno with a message.
int net_reach_parse(struct net_reach *reach, const char *list, struct error *err);
// Whether the rule names an address. Loopback, multicast and unspecified addresses are never
// allowed. The caller finds out whether the address is the host's own, which needs `host`, too.
bool net_reach_allows(const struct net_reach *reach, const uint8_t address[NET_ADDRESS_SIZE]);
// Describes the rule for a packet filter, as IPv4 ranges of which the first match counts.
void net_reach_visit_ipv4(const struct net_reach *reach,
                          void (*visit)(void *opaque, const struct net_range *range,
                                        bool is_allowed),
                          void *opaque);
// Whether the list is valid, and allows no address that the default rejects.
bool net_reach_is_usual(const char *list);
// Writes an IPv4 address in its 16-byte form.
void net_address_map(const uint8_t ipv4[4], uint8_t address[NET_ADDRESS_SIZE]);
bool net_address_is_ipv4(const uint8_t address[NET_ADDRESS_SIZE]);
// Returns `text`, which must have INET6_ADDRSTRLEN bytes.
const char *net_address_format(const uint8_t address[NET_ADDRESS_SIZE], char *text);
// Whether a router may send packets for this IPv6 address on to an IPv4 address (NAT64). Returns
// that one.
bool net_address_translate(const uint8_t address[NET_ADDRESS_SIZE],
                           uint8_t translated[NET_ADDRESS_SIZE]);

// Guests have their host's address, so they could crowd out its connections to other hosts. This
// file in the data directory lists the ports to close: {"10.0.0.2": {"tcp 7100-7163": true}}.
#define NET_CLOSED_PORTS_FILE "closed-ports-v1.json"
// Rejects the ports in `closed` (that file, or NULL), unless `reach` lists the exact address.
bool net_reach_allows_port(const struct net_reach *reach, const json_t *closed,
                           const uint8_t address[NET_ADDRESS_SIZE], const char *protocol,
                           uint16_t port);
