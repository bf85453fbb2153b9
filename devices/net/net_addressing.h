// The IPv4 settings that a NIC's network expects of the guest. They are part of the NIC's state,
// so a machine that continues on another host finds out whether its guest must ask DHCP again.
#pragma once

#include <stdbool.h>
#include <stdint.h>

enum net_addressing_kind {
    NET_ADDRESSING_UNKNOWN, // the NIC's state doesn't say
    NET_ADDRESSING_FOREIGN, // ferry doesn't know the addresses: a tap, a socket, a bare bridge
    NET_ADDRESSING_SHARED,  // a foreign network of another host may be this network
    NET_ADDRESSING_PRIVATE, // the addresses are valid only in networks of ferry
};

// Addresses are in host byte order. Only the last two kinds have them.
struct net_addressing {
    uint8_t kind;     // enum net_addressing_kind
    uint8_t prefix;   // of the subnet
    bool has_route;   // the gateway leads out of the subnet
    uint32_t gateway; // the host's address in the subnet
    uint32_t address; // 0 if ferry doesn't choose the NIC's address
};

// Those of `--net user`, on every host: 10.0.2.15/24 with the gateway 10.0.2.2.
extern const struct net_addressing net_addressing_of_user;

static inline bool net_addressing_has_subnet(const struct net_addressing *addressing)
{
    return addressing->kind == NET_ADDRESSING_SHARED || addressing->kind == NET_ADDRESSING_PRIVATE;
}

// Whether a guest with the settings `former` needs new ones in the network of `present`.
bool net_addressing_has_changed(const struct net_addressing *former,
                                const struct net_addressing *present);
