// The relay of a `user` network stands between the machine and the host's network. It checks each
// destination against the guest's rule, opens all of the host's sockets, and carries UDP, pings and
// DNS. TCP and DHCP are left to the engine (user_engine.h). The relay trusts neither the machine
// nor the engine.
//
// It runs in a process of its own, outside of the machine's sandbox. So the rule also holds for a
// guest that has taken over the machine's process. A firewall would need root privileges.
//
// What comes from outside may be answered, whatever the rule says: published ports work for all.
//
// After a migration the relay and the engine stay, and carry their connections to the machine's new
// host (user_links.h).
#pragma once

#include "base/net/net_reach.h"

struct user_relay_options {
    int machine, engine; // stream sockets, each frame after its length (devices/net/net_stream.h)
    int helper;          // for the messages of user_request.h
    struct net_reach reach;
    bool publishes_ports; // so there may be something to forward at any time
    const char *resolver_configuration;
    uint32_t port_seed; // selects the guest's ports (user_port_share.h)
};

// Returns when the engine or the machine has exited. After the machine has migrated, returns when
// there is nothing left to forward, or no link. While former hosts forward to the machine, the
// relay waits for the machine's next process.
void user_relay_run(const struct user_relay_options *options);
