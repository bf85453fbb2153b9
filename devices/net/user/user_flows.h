// The guest's TCP connections and UDP exchanges, and which host carries each of them.
//
// The table grows rather than forget a live flow, up to 131,072 entries. A flow that has closed
// stays until its entry is needed. Times are seconds of CLOCK_MONOTONIC.
#pragma once

#include "devices/net/user/user_frame.h"

enum {
    USER_FLOW_UDP_SECONDS = 180,  // a UDP flow ends this long after its last incoming datagram
    USER_FLOW_LINGER_SECONDS = 5, // a closed connection may still repeat its last segments
};

enum { USER_FLOW_GUEST_CLOSED = 1, USER_FLOW_REMOTE_CLOSED = 2, USER_FLOW_CLOSED = 3 };

struct user_flow {
    uint8_t remote[NET_ADDRESS_SIZE];
    uint16_t remote_port, guest_port;
    uint8_t protocol; // 0: a free entry. This is the key's last member
    uint8_t closed;   // USER_FLOW_...
    uint32_t seconds; // when the last frame came in, or the guest closed the connection
    uint64_t origin;  // the ID of the relay whose host carries the flow
};

struct user_flows {
    struct user_flow *entries;
    size_t count;
    uint64_t seed; // of the hash function
};

// Returns false without memory. The caller frees `entries`.
bool user_flows_init(struct user_flows *flows, uint64_t seed);
// Both return an entry that is valid until the next user_flows_add(). Find returns NULL if there is
// none. Add is for a flow that the table doesn't have, and leaves its origin 0.
struct user_flow *user_flows_find(const struct user_flows *flows, const struct user_frame *frame);
struct user_flow *user_flows_add(struct user_flows *flows, const struct user_frame *frame,
                                 uint32_t now);
// When the flow ends without further frames: UINT32_MAX for an open connection.
uint32_t user_flow_end(const struct user_flow *flow);
