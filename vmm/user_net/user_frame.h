// Frames between a guest and passt: where a frame goes, and answers to it.
//
// passt reads the destination at the same place: IP options, extension headers and fragments don't
// change it. It knows no VLAN tags, so frames with them go nowhere.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "vmm/net_reach.h"

enum {
    USER_FRAME_HEAD = 14 + 60 + 8, // Ethernet, IP and UDP headers
    USER_FRAME_REFUSAL = 200,      // limit of user_frame_refuse()
};

enum user_frame_kind {
    USER_FRAME_OTHER,  // goes nowhere
    USER_FRAME_PASST,  // passt answers it itself: ARP, DHCP, neighbour discovery
    USER_FRAME_PACKET, // an IP packet
};

struct user_frame {
    enum user_frame_kind kind;
    uint8_t remote[NET_ADDRESS_SIZE]; // the other end of the guest's connection
    // Only for TCP and UDP, and without fragments and extension headers. Otherwise 0.
    uint8_t protocol;
    uint16_t remote_port, guest_port;
    bool opens;     // the first packet of a TCP connection
    size_t payload; // where UDP's payload begins
};

// Reads a frame that the guest sends, or one that it receives.
struct user_frame user_frame_read(const uint8_t *frame, size_t length, bool from_guest);
// Writes the answer to a UDP packet, whose first USER_FRAME_HEAD bytes are in `head`. Returns its
// length, or 0 if it is longer than `size`.
size_t user_frame_answer(const uint8_t head[USER_FRAME_HEAD], const void *payload, size_t length,
                         uint8_t *out, size_t size);
// Writes the ICMP message that the packet may not go there, so that the guest doesn't wait for an
// answer. Returns its length, or 0 if such a packet has none.
size_t user_frame_refuse(const uint8_t *frame, size_t length, uint8_t out[USER_FRAME_REFUSAL]);
