// Receives datagrams on a UDP listener and replies to their senders. A listener on a wildcard
// address must reply from the address that the client sent to, or the client discards the reply, so
// enable IP_PKTINFO or IPV6_RECVPKTINFO on it.
#pragma once

#include <netinet/in.h>
#include <sys/socket.h>

union socket_address {
    struct sockaddr any;
    struct sockaddr_in ipv4;
    struct sockaddr_in6 ipv6;
};

static inline socklen_t socket_address_size(const union socket_address *address)
{
    return address->any.sa_family == AF_INET ? sizeof(address->ipv4) : sizeof(address->ipv6);
}

// Where a datagram came from, and where it arrived. Unused bytes are zero, so you can hash and
// compare the struct as bytes, provided that you copy it with memcpy().
struct udp_client {
    int listener;
    union socket_address address;
    union {
        struct in_pktinfo ipv4;
        struct in6_pktinfo ipv6;
    } arrival;
};

// Receives one datagram without blocking. Returns its length, or -1 with errno.
ssize_t udp_client_receive(struct udp_client *client, int listener, void *payload, size_t size);
// Sends a datagram to the client without blocking, and drops it on errors.
void udp_client_reply(const struct udp_client *client, const void *payload, size_t length);
