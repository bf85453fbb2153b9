// A macvtap: a NIC of a machine in the LAN at an interface of the host, without a bridge.
//
// Unlike a tap, a macvtap doesn't vanish with its descriptors. So each one lives in a network
// namespace of its own, which only those descriptors keep alive. Then none is left behind, however
// the machine stops, and the host's programs don't see it. Functions return 0, or -errno with a
// message. They need root.
#pragma once

#include <stdint.h>

#include "base/error.h"

// Checks that this process may make a macvtap, and that the host has the interface.
int macvtap_check(const char *interface, struct error *err);
// Makes a macvtap with a random MAC address, and opens 1 or more queues. On failure nothing stays
// open.
int macvtap_open(const char *interface, unsigned queues, int *fds, struct error *err);
// Gives the macvtap the guest's MAC address. Returns -EADDRINUSE if another machine has it there.
int macvtap_set_address(const char *interface, int fd, const uint8_t mac[6], struct error *err);
