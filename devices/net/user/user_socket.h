// The host's sockets of a `user` network. Only the relay opens them.
#pragma once

#include "base/net/net_reach.h"
#include "base/net/udp_client.h"

enum { USER_BUFFER_MINIMUM = 32 << 10, USER_BUFFER_NORMAL = 128 << 10 }; // in bytes

// Convert between a socket's address and the form of base/net/net_reach.h. Reading returns the
// port.
union socket_address user_address_make(const uint8_t address[NET_ADDRESS_SIZE], uint16_t port);
uint16_t user_address_read(const union socket_address *from, uint8_t address[NET_ADDRESS_SIZE]);

// Opens a non-blocking socket and starts connecting it from the local `port`, or from one that the
// kernel chooses if `port` is 0. `protocol` is IPPROTO_TCP, IPPROTO_UDP, or IPPROTO_ICMP for pings
// of both families. Returns the socket or -errno: -EADDRINUSE or -EADDRNOTAVAIL if the port is
// taken.
int user_socket_connect(const union socket_address *to, int protocol, uint16_t port);
// Sets the options of a TCP socket that carries a connection of the guest.
void user_socket_prepare_tcp(int fd);
