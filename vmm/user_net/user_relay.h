// Passes frames between a machine and passt, and refuses those to addresses that the guest may not
// reach. passt itself connects to every address that its user can reach, also to the host's
// loopback address.
//
// It runs in a process of its own, outside of the machine's sandbox. So the rule also holds for a
// guest that has taken over the machine's process. A firewall would need root's rights.
//
// What comes from outside may be answered, whatever the rule says: forwarded ports work for all.
#pragma once

#include "vmm/net_reach.h"

struct user_relay_options {
    int machine, passt; // stream sockets, each frame after its length (devices/net/net_stream.h)
    struct net_reach reach;
    const char *resolver_configuration;
    // Called with the first address that the guest may not reach.
    void (*refused)(void *opaque, const char *address);
    void *opaque;
};

// Returns when either side has closed its socket.
void user_relay_run(const struct user_relay_options *options);
