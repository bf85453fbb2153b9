// The DNS server of guests with `--net user`, for UDP and TCP. It passes each query to the servers
// that this host has at that moment, beginning with the first one. So the guest keeps its server's
// address when the host changes networks, and also reaches a resolver that listens only at the
// host's loopback address.
//
// Servers often allow their own host more than queries. So updates and zone transfers don't pass.
#pragma once

#include "devices/net/user/user_frame.h"

enum {
    USER_DNS_QUERIES = 128, // a further query replaces the oldest one, if that is overdue
    USER_DNS_TICK_MS = 250, // how often user_dns_serve() must run while `count` isn't 0
};

struct user_dns {
    int epoll; // is readable when user_dns_serve() has work
    unsigned count;
    uint64_t next_tick_ns;                        // monotonic
    struct user_query *queries[USER_DNS_QUERIES]; // the oldest one first
};

struct user_relay;

// Whether these are the address and port of this server.
bool user_dns_is_server(const struct user_ends *ends);
// Takes a query that the guest has sent by UDP.
void user_dns_ask(struct user_relay *relay, const struct user_ends *ends, const uint8_t *message,
                  size_t length);
// Returns a new stream socket that leads to this server, or -errno.
int user_dns_connect(struct user_relay *relay);
void user_dns_serve(struct user_relay *relay);
// Ends all queries.
void user_dns_clear(struct user_dns *dns);
