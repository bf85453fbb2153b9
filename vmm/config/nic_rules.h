// What a NIC may send and receive in a named network. The host enforces these rules
// (host/networks/network_rules.h). Addresses are IPv4 addresses in host byte order.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "devices/net/net_addressing.h"

enum { NIC_OPEN_LIMIT = 16 };

// Ports of the guest that others may reach: "tcp:22", "udp:5000-5010@10.1.0.0/16".
struct open_ports {
    uint32_t source;
    uint16_t first, last;
    uint8_t source_prefix; // 0: any source
    bool is_udp;
};

// All zero is the default: the network chooses the address, and all ports are open.
struct nic_rules {
    uint32_t address;
    bool is_router;    // the guest may use any address, and answer DHCP
    bool limits_ports; // only the ports in `open` can be reached
    uint8_t open_count;
    struct open_ports open[NIC_OPEN_LIMIT];
};

static inline bool nic_rules_are_default(const struct nic_rules *rules)
{
    return !rules->address && !rules->is_router && !rules->limits_ports;
}

// Takes those of the three settings that `given` has. So another address opens no ports.
void nic_rules_override(struct nic_rules *rules, const struct nic_rules *given);

// Whether `key` is "ip", "router" or "open". Options of --net and members in JSON have these names.
bool nic_rules_have_key(const char *key);
// Set one of these keys from an option, or from a member. Return 0, or -EINVAL with a message.
int nic_rules_set_option(struct nic_rules *rules, const char *key, const char *value,
                         struct error *err);
int nic_rules_set_member(struct nic_rules *rules, const char *key, const json_t *value,
                         struct error *err);
// Reads the rules among the members of an object. Returns 0, or -EINVAL with a message.
int nic_rules_from_json(struct nic_rules *rules, const json_t *object, struct error *err);
// Adds the rules that differ from the default to an object.
void nic_rules_to_json(const struct nic_rules *rules, json_t *object);
// Appends them to a list of options with commas, which has `size` bytes.
void nic_rules_format(const struct nic_rules *rules, char *list, size_t size);

// Returns a NIC's addressing as a new object, for another process of ferry.
json_t *nic_addressing_to_json(const struct net_addressing *addressing);
// Reads such an object. Anything else, also NULL, gives NET_ADDRESSING_UNKNOWN.
struct net_addressing nic_addressing_from_json(const json_t *object);
