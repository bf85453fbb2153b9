// Keeps clients that haven't authenticated from crowding out the others. A server has a fixed
// number of slots for them, and when all are taken, the address with the most loses its oldest.
#pragma once

#include <stdint.h>
#include <sys/socket.h>

enum { CLIENT_NETWORK_SIZE = 16 };

struct pending_client {
    uint8_t network[CLIENT_NETWORK_SIZE];
    uint64_t since_ns; // when it connected, on CLOCK_MONOTONIC. 0: the slot is free
};

// Writes the part of an IP address that identifies a client: all of an IPv4 address, even one that
// is mapped into IPv6, or an IPv6 address's /64 prefix, because one client can use that whole
// range.
void client_network_of(const struct sockaddr *address, uint8_t network[CLIENT_NETWORK_SIZE]);
// Describes a client that has just connected from `address`.
struct pending_client pending_client_from(const struct sockaddr *address);
// Returns the index of a free slot. If there is none, returns that of the client that the caller
// must disconnect.
unsigned pending_clients_choose_slot(const struct pending_client *slots, unsigned count);
