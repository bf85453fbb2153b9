// Limits for the clients of the web server, by their addresses. Pure: no clock, no threads.
//
// A client is unauthenticated until it has shown a valid token. Unauthenticated clients get few
// connections, for a short time, and few attempts. A new connection is always accepted: if there
// are too many, the address with the most unauthenticated connections loses its oldest. All
// addresses in an IPv6 /64 count as one, because one client can have them all.
#pragma once

#include <stdbool.h>
#include <stdint.h>
#include <sys/socket.h>

#include "base/token_bucket.h"

enum {
    LIMITS_UNKNOWN = 512,      // connections of unauthenticated clients
    LIMITS_UNKNOWN_EACH = 128, // unauthenticated connections from one address
    LIMITS_KNOWN = 2560,       // connections of authenticated clients
    // Including connections that are being closed.
    LIMITS_CONNECTIONS = LIMITS_KNOWN + 2 * LIMITS_UNKNOWN,
    LIMITS_ADDRESSES = 4096,    // tracked addresses; more than can have connections
    LIMITS_CONNECTS_RATE = 100, // new connections a second from one address
    LIMITS_CONNECTS_BURST = 1500,
    LIMITS_FAILURES_RATE = 1, // refused tokens and cookies a second
    LIMITS_FAILURES_BURST = 20,
};

struct limits_address {
    uint8_t network[16]; // an IPv4 address is mapped into IPv6
    bool used;
    unsigned unknown, known; // connections
    struct token_bucket connects, failures;
    uint64_t last_ns;
};

struct limits {
    struct limits_address addresses[LIMITS_ADDRESSES];
    unsigned unknown, known;
    unsigned unknown_max, known_max;
};

// Prepares for `connections` at a time, at most LIMITS_CONNECTIONS.
void limits_init(struct limits *limits, unsigned connections);
// Returns the address's entry, which stays valid while it has connections. NULL if it connects too
// often.
struct limits_address *limits_admit(struct limits *limits, const struct sockaddr *address,
                                    uint64_t now_ns);
// Returns the address that must lose its oldest unauthenticated connection before `address` gets
// another one, or NULL.
struct limits_address *limits_crowded(struct limits *limits, struct limits_address *address);
// Counts a connection that limits_admit() has allowed.
void limits_connected(struct limits *limits, struct limits_address *address);
// Counts a connection as authenticated. Returns false if there are too many authenticated
// connections.
bool limits_authenticated(struct limits *limits, struct limits_address *address);
void limits_disconnected(struct limits *limits, struct limits_address *address, bool known);
// Check whether this address may try to authenticate now, and record a failed attempt.
bool limits_may_try(struct limits_address *address, uint64_t now_ns);
void limits_failed(struct limits_address *address);
