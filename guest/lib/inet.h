// A small IPv4 stack over Ethernet for tests: ARP, ICMP echo and UDP, with one address, and without
// fragments and options.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "guest/drivers/virtio_net.h"

struct inet_datagram {
    uint32_t source;
    uint8_t source_mac[6];
    uint8_t protocol; // INET_UDP, INET_ICMP (an echo reply), INET_TCP
    uint16_t source_port, port;
    const uint8_t *payload;
    uint32_t size;  // size of the payload
    uint32_t total; // size of the frame
};

enum {
    INET_ICMP = 1,
    INET_TCP = 6,
    INET_UDP = 17,
    INET_UDP_HEADERS = 14 + 20 + 8,
    INET_TCP_HEADERS = 14 + 20 + 20,
};

struct inet {
    struct net *net;
    uint32_t address, mask, gateway, name_server; // host order; 0: not known
    void (*datagram)(struct inet *inet, const struct inet_datagram *datagram, void *argument);
    void *argument;
    uint16_t mirror_port; // TCP connections to this port get their own data back; 0: none
    uint32_t resolving;   // the address that inet_resolve waits for
    uint8_t resolved[6];
    bool has_resolved;
    uint64_t received, sent; // numbers of frames
};

// Takes the address from ip=, mask= and gateway= on the command line, and announces it by ARP. With
// ip=dhcp there is none yet: call dhcp_configure() (guest/lib/dhcp.h).
void inet_start(struct inet *inet, struct net *net);
void inet_set_address(struct inet *inet, uint32_t address);

// Handles all frames that have arrived: answers ARP and ICMP echo requests, and passes the others
// to inet->datagram. Returns the number of frames.
unsigned inet_poll(struct inet *inet);

// Sleeps until there may be new frames, or until the TSC passes `until` (0: no limit).
void inet_wait(struct inet *inet, uint64_t until);

// Finds the MAC address of a destination or of its gateway. Returns false after five seconds
// without an answer.
bool inet_resolve(struct inet *inet, uint32_t address, uint8_t *mac);

// Returns the place for a datagram's payload, or NULL if all frames are in flight. Then call
// inet_udp_send() with the payload's size.
uint8_t *inet_udp_begin(struct inet *inet);
void inet_udp_send(struct inet *inet, uint8_t *payload, uint32_t size, uint32_t to,
                   const uint8_t *mac, uint16_t source_port, uint16_t port);

// The same for an ICMP echo request. The port becomes its identifier.
void inet_ping_send(struct inet *inet, uint8_t *payload, uint32_t size, uint32_t to,
                    const uint8_t *mac, uint16_t identifier);

// The same for a segment of a TCP stream, without a connection. The device splits it if it is
// larger than `segment`.
uint8_t *inet_tcp_begin(struct inet *inet);
void inet_tcp_send(struct inet *inet, uint8_t *payload, uint32_t size, uint32_t to,
                   const uint8_t *mac, uint16_t port, uint32_t sequence, uint16_t segment);
