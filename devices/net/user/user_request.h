// The messages by which a migration hands over the connections of a `user` network. A machine sends
// them to its NIC's helper (vmm/helpers/helper_user_net.c), which passes them on to the relay.
//
// Both ends may be different versions of ferry. So the layout is fixed, and kinds are only added.
#pragma once

#include <stdint.h>

#include "base/ids.h"
#include "devices/net/user/user_stream.h"

enum user_request_kind {
    // From the machine.
    USER_REQUEST_TO_TARGET = 1, // with a connection to the migration's target, and all members
    USER_REQUEST_FROM_SOURCE,   // with a connection from the migration's source, and `key`
    USER_REQUEST_AWAIT,         // with a pipe, which gets a byte when the target's relay is ready
    USER_REQUEST_CANCEL,        // the migration has failed
    USER_REQUEST_DEPART, // the guest runs on the target; with the file of net_stream_detach()
    // From the helper to the relay.
    USER_REQUEST_UNREAD,   // before DEPART, with the machine's end of the relay's socket
    USER_REQUEST_MACHINE,  // with a socket to the process of the returning machine
    USER_REQUEST_LISTENER, // with a listening socket for direct links
    USER_REQUEST_COUNT,    // with a pipe, which gets a struct user_counts
    // From the relay to the helper.
    USER_REQUEST_REPORT, // `text` is for the machine's log
    USER_REQUEST_LISTEN, // asks for LISTENER
    USER_REQUEST_HOME,   // the machine has returned, and the relay no longer forwards
    // From the helper to the relay.
    // With the socket for a new engine's frames; or without, before the engine is stopped. This
    // host's connections end, and its published ports close.
    USER_REQUEST_ENGINE,
    USER_REQUEST_ENGINE_CALLS, // after ENGINE, with the socket for struct user_call
    USER_REQUEST_TCP_PORT,     // with the socket of a published port, and `guest_port`
    USER_REQUEST_UDP_PORT,
    USER_REQUEST_CLOSED_PORTS, // with NET_CLOSED_PORTS_FILE, unless it was deleted
};

// What a relay carries.
struct user_counts {
    uint32_t connections, udp_flows; // of this host
    uint32_t former_hosts;           // that reach the machine through this relay
};

struct user_request {
    uint32_t kind;
    union {
        uint32_t nic; // its number
        uint32_t guest_port;
    };
    uint8_t key[USER_STREAM_KEY_SIZE];
    struct uuid uuid; // of the machine
    char name[80];    // of the machine in its cluster, or ""
    char text[200];   // for TO_TARGET: the target, for people
};
