// Frames between a guest and passt: where a frame goes, and answers to it.
//
// passt reads the destination at the same place: IP options, extension headers and fragments don't
// change it. It knows no VLAN tags, so frames with them go nowhere.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/net/net_reach.h"

enum {
    USER_FRAME_HEAD = 14 + 60 + 8, // Ethernet, IP and UDP headers
    USER_FRAME_REFUSAL = 200,      // limit of the frames that the relay writes, except DNS answers
};

enum user_frame_kind {
    USER_FRAME_OTHER,  // goes nowhere
    USER_FRAME_PASST,  // for passt itself: ARP, RARP, DHCP, neighbour discovery
    USER_FRAME_PACKET, // an IP packet
};

struct user_frame {
    enum user_frame_kind kind;
    uint8_t remote[NET_ADDRESS_SIZE]; // the other end of the guest's connection
    // Only for TCP and UDP, and without fragments and extension headers. Otherwise 0.
    uint8_t protocol;
    uint16_t remote_port, guest_port;
    bool opens;                          // the first packet of a TCP connection
    bool synchronizes, finishes, resets; // TCP's flags SYN, FIN and RST
    uint32_t sequence, data_length;      // of a TCP segment; the data may include padding
    size_t payload;                      // where UDP's payload begins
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
// Writes the reset that answers a TCP segment of the guest. Returns its length, or 0 if such a
// frame has none.
size_t user_frame_reset(const uint8_t *frame, size_t length, uint8_t out[USER_FRAME_REFUSAL]);

// The addresses from which the guest has sent last; zeroes if there is none. passt learns them in
// the same way, and sends incoming connections there.
struct user_guest {
    uint8_t mac[6], ipv4[4], ipv6[2][NET_ADDRESS_SIZE]; // global, then link-local
};
enum { USER_GUEST_ADDRESSES = 3 };
// `frame` comes from the guest, and its kind isn't USER_FRAME_OTHER.
void user_guest_learn(struct user_guest *guest, const uint8_t *frame);
// Writes a frame from which passt learns one of the IP addresses, and which goes no further.
// Returns its length, or 0 if the guest has no such address.
size_t user_guest_introduce(const struct user_guest *guest, unsigned address,
                            uint8_t out[USER_FRAME_REFUSAL]);
