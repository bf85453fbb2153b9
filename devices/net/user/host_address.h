// Which addresses are this host's own. The kernel's routing table knows it for each address, even
// after the host has got another one.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/net/net_reach.h"

enum { HOST_ADDRESSES_KEPT = 256 };

struct host_addresses {
    int socket;
    struct {
        uint8_t address[NET_ADDRESS_SIZE];
        uint64_t until; // monotonic; the answer is asked for again then
        bool is_own;
    } kept[HOST_ADDRESSES_KEPT];
};

// Returns 0 or -errno. The caller closes `socket`.
int host_addresses_open(struct host_addresses *addresses);
// Whether packets to this address would stay on the host. Also returns true if the kernel doesn't
// answer.
bool host_addresses_have(struct host_addresses *addresses, const uint8_t address[NET_ADDRESS_SIZE]);
