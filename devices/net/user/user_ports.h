// The published TCP ports of a `user` network. The relay accepts a client when the engine asks for
// one, and decides how the guest sees that client.
#pragma once

#include "devices/net/user/user_frame.h"
#include "devices/net/user/user_socket.h"

enum { USER_PORTS_ATTEMPTS = 256 };

// A client that has come by IPv6. Many servers listen only for IPv4, so if the guest refuses the
// connection, it is offered again by the other IP version.
struct user_attempt {
    int fd;                // a copy of the client's socket
    struct user_ends ends; // of the first offer
    union socket_address client;
    uint32_t deadline;
    bool is_refused;
};

struct user_ports {
    int epoll; // is readable when a client waits
    int *listeners;
    unsigned listener_count, attempt_count;
    struct user_attempt *attempts;
    bool has_notified;   // the engine knows that a client waits, and will ask for it
    uint32_t expires_at; // when user_ports_expire() must run; UINT32_MAX: never
};

struct user_relay;

// Takes ownership of a listening socket, whose clients go to this port of the guest.
void user_ports_publish(struct user_ports *ports, int fd, uint16_t guest_port);
// Tells the engine that a client waits.
void user_ports_notify(struct user_relay *relay);
// Returns the next client's socket and *ends, or -EAGAIN. The caller closes the socket.
int user_ports_accept(struct user_relay *relay, struct user_ends *ends);
// Takes note of the guest's answers to offered connections.
void user_ports_observe(struct user_relay *relay, const struct user_frame *from_guest);
void user_ports_expire(struct user_relay *relay);
// Closes the ports.
void user_ports_clear(struct user_ports *ports);

// How the guest sees a client of a published TCP or UDP port. A client keeps its address and IP
// version where that is possible. With `is_second`, it gets the other version.
struct user_ends user_ports_show_client(const struct user_relay *relay,
                                        const union socket_address *client, uint16_t guest_port,
                                        bool is_second);
// The next port to try for a client that would look like another one.
static inline uint16_t user_ports_next(uint16_t port)
{
    return port < IPPORT_RESERVED || port == UINT16_MAX ? IPPORT_RESERVED : (uint16_t)(port + 1);
}
