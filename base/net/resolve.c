#include "base/net/resolve.h"

#include <netdb.h>
#include <string.h>

bool resolve_host(const char *host, const char *port, enum resolve_flags flags,
                  struct resolved *found)
{
    // The type of socket only keeps an address from being listed once for each protocol.
    struct addrinfo *list, hints = {.ai_flags = AI_NUMERICSERV, .ai_socktype = SOCK_STREAM};
    if (flags & RESOLVE_NUMERIC)
        hints.ai_flags |= AI_NUMERICHOST;
    if (flags & RESOLVE_IPV4)
        hints.ai_family = AF_INET;
    if (flags & RESOLVE_LISTEN && strcmp(host, "*") == 0) {
        hints.ai_flags |= AI_PASSIVE;
        host = NULL;
    }
    const int code = getaddrinfo(host, port, &hints, &list);
    *found = (struct resolved){.failure = gai_strerror(code ? code : EAI_FAMILY)};
    if (code)
        return false;
    for (const struct addrinfo *at = list; at && found->count < RESOLVE_LIMIT; at = at->ai_next) {
        struct resolved_address *address = &found->addresses[found->count];
        if (at->ai_addrlen > sizeof(address->ipv6))
            continue;
        memcpy(&address->ipv6, at->ai_addr, at->ai_addrlen);
        address->length = at->ai_addrlen;
        found->count++;
    }
    freeaddrinfo(list);
    return found->count > 0;
}

bool resolve_format(const struct sockaddr *address, char out[INET6_ADDRSTRLEN])
{
    return address && getnameinfo(address, sizeof(struct sockaddr_in6), out, INET6_ADDRSTRLEN, NULL,
                                  0, NI_NUMERICHOST) == 0;
}
