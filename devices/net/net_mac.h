// Persistent MAC addresses.
#pragma once

#include <stdint.h>

enum { NET_MAC_TEXT_SIZE = 18 };

// Derives a locally administered unicast address from the machine's name and the index of the NIC.
// The result is always the same.
void net_mac_derive(const char *machine, unsigned index, uint8_t mac[6]);
// Writes "02:00:00:00:00:01" to `out`, and returns `out`.
const char *net_mac_format(const uint8_t mac[6], char out[NET_MAC_TEXT_SIZE]);
