// UDP and pings of a guest with `--net user`.
//
// A flow that the guest starts has a connected socket of its own. So the relay chooses its port on
// the host, and only its peer can answer. Flows from outside start only at published ports.
#pragma once

#include "devices/net/user/user_frame.h"

enum {
    // For each direction. A further flow replaces the one that was silent for longest.
    USER_DATAGRAM_FLOWS = 1024,
    USER_DATAGRAM_BUCKETS = 256,
};

struct user_datagrams {
    int epoll;           // is readable when user_datagrams_serve() has work
    uint32_t expires_at; // when user_datagrams_expire() must run; UINT32_MAX: never
    unsigned counts[2];  // of outgoing and of incoming flows
    struct user_datagram_flow *by_ends[USER_DATAGRAM_BUCKETS], *by_client[USER_DATAGRAM_BUCKETS];
    struct user_datagram_flow *published; // the list of published ports
};

struct user_relay;

// Takes ownership of a bound UDP socket, whose datagrams go to this port of the guest.
void user_datagrams_publish(struct user_relay *relay, int fd, uint16_t guest_port);
// Sends a datagram or ping of the guest. Without `may_open`, it must belong to a flow that exists.
// Returns false if the guest may not send it.
bool user_datagrams_send(struct user_relay *relay, const struct user_frame *f, const uint8_t *frame,
                         bool may_open);
// Passes on what has arrived for the guest.
void user_datagrams_serve(struct user_relay *relay);
void user_datagrams_expire(struct user_relay *relay);
// Ends all flows, and closes the published ports.
void user_datagrams_clear(struct user_relay *relay);
