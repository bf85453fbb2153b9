// Finds the socket addresses of a host's name, or of a numeric address.
#pragma once

#include <netinet/in.h>
#include <stdbool.h>
#include <sys/socket.h>

enum resolve_flags {
    RESOLVE_NUMERIC = 1 << 0, // refuses names, so it never blocks, and works in a sandbox
    RESOLVE_LISTEN = 1 << 1,  // the host "*" means all addresses of this host
    RESOLVE_IPV4 = 1 << 2,    // finds only IPv4 addresses
};

enum { RESOLVE_LIMIT = 64 }; // further addresses of a name are left out

struct resolved_address {
    union {
        struct sockaddr any;
        struct sockaddr_in ipv4;
        struct sockaddr_in6 ipv6;
    };
    socklen_t length; // bytes
};

struct resolved {
    struct resolved_address addresses[RESOLVE_LIMIT]; // in the order in which to try them
    unsigned count;
    const char *failure; // the reason if `count` is 0, a constant text
};

// Returns whether there is at least one address. `port` is a number, or NULL for none. It may block
// while it waits for a DNS server, so event loops use uv_getaddrinfo() instead.
bool resolve_host(const char *host, const char *port, enum resolve_flags flags,
                  struct resolved *found);
// Writes an address in numeric form. Returns false if it's NULL or isn't an IP address.
bool resolve_format(const struct sockaddr *address, char out[INET6_ADDRSTRLEN]);
