// The WireGuard interface that carries the tunnels of all encrypted networks of a cluster.
//
// The private key is made with the interface, and only the kernel has it. So no backup or copy of a
// host's disk reveals it. Functions return 0, or -errno with a message.
#pragma once

#include <jansson.h>
#include <netinet/in.h>
#include <stdbool.h>

#include "base/error.h"
#include "base/text/base64.h"

#define WIREGUARD_INTERFACE "ferry-wg"
enum {
    WIREGUARD_PORT = 7003,
    WIREGUARD_OVERHEAD = 80, // bytes for each packet, with IPv6 between the hosts
    WIREGUARD_KEY_BYTES = 32,
    WIREGUARD_KEY_SIZE = BASE64_SIZE(WIREGUARD_KEY_BYTES) + 1,
};

// Whether this host has WireGuard in its kernel, and the program wg.
int wireguard_check(struct error *err);
// Makes the interface if it is missing, and returns its public key. `mtu` is that of the network
// between the hosts.
int wireguard_up(const char *host, unsigned mtu, char key[WIREGUARD_KEY_SIZE], struct error *err);
int wireguard_down(struct error *err);
// Replaces the peers, and keeps the sessions of those that stay. Each peer is an object with the
// host's "name", its public "key" and its IP "address".
int wireguard_set_peers(const json_t *peers, struct error *err);
bool wireguard_key_is_valid(const char *key);
// Writes a host's address within WireGuard, and returns `out`. The address is link-local, so the
// kernel accepts packets for it from no other interface.
char *wireguard_address(const char *host, char out[INET6_ADDRSTRLEN]);
