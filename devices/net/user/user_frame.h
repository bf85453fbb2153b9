// The frames of a `user` network: where a frame goes, and the frames that ferry writes itself.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/net/net_reach.h"

// The guest's network is the same on every host and in every version of ferry, because a guest
// keeps its configuration when it migrates. The DNS server's addresses can't belong to another
// computer: 169.254.0.0/24 is reserved (RFC 3927).
#define USER_IPV4(a, b, c, d) ((const uint8_t[NET_ADDRESS_SIZE]){[10] = 0xff, 0xff, a, b, c, d})
#define USER_IPV6(subnet, host)                                                                    \
    ((const uint8_t[NET_ADDRESS_SIZE]){0xfd, 0x66, 0x65, 0x72, 0x72, 0x79, 0, subnet, [15] = host})
#define USER_GUEST_IPV4    USER_IPV4(10, 0, 2, 15)
#define USER_GATEWAY_IPV4  USER_IPV4(10, 0, 2, 2) // also stands for clients at the host's loopback
#define USER_GATEWAY_IPV6  USER_IPV6(2, 2)
#define USER_STAND_IN_IPV4 USER_IPV4(10, 0, 2, 3) // for clients whose address the guest can't use
#define USER_STAND_IN_IPV6 USER_IPV6(2, 3)
#define USER_DNS_IPV4      USER_IPV4(169, 254, 0, 53)
#define USER_DNS_IPV6      USER_IPV6(0, 0x53)
#define USER_GATEWAY_MAC   ((const uint8_t[6]){0x52, 0x55, 10, 0, 2, 2})

enum {
    USER_MTU = 65520,
    USER_DHCP_SERVER = 67,
    USER_DHCP_CLIENT = 68,
    USER_FRAME_HEADERS = 14 + 40 + 8, // limit of Ethernet, IP and UDP headers that ferry writes
    USER_FRAME_SMALL = 200,           // limit of the frames that ferry writes, except datagrams
};

// Whether an address belongs to the guest's own network, or to its DNS server.
bool user_address_is_inner(const uint8_t address[NET_ADDRESS_SIZE]);
bool user_address_equals(const uint8_t a[NET_ADDRESS_SIZE], const uint8_t b[NET_ADDRESS_SIZE]);

// The two ends of a connection, as the guest sees them. Both addresses have the same family.
struct user_ends {
    uint8_t remote[NET_ADDRESS_SIZE], guest[NET_ADDRESS_SIZE];
    uint16_t remote_port, guest_port;
};

enum user_frame_kind {
    USER_FRAME_OTHER,  // goes nowhere: other protocols, VLAN tags, IP options and fragments
    USER_FRAME_LINK,   // stays in the guest's network: ARP, RARP, DHCP, neighbor discovery
    USER_FRAME_PACKET, // an IP packet
};

struct user_frame {
    enum user_frame_kind kind;
    struct user_ends ends;               // a ping has its identifier as the guest's port
    uint8_t protocol;                    // TCP or UDP, without extension headers. Otherwise 0
    bool is_ping;                        // an ICMP echo request of the guest
    bool opens;                          // the first packet of a TCP connection
    bool synchronizes, finishes, resets; // TCP's flags SYN, FIN and RST
    uint32_t sequence, acknowledged;     // of a TCP segment
    uint16_t window;                     // of a TCP segment, before scaling
    size_t header;                       // where the header of TCP, UDP or ICMP starts
    uint32_t data_length;                // after that header. The frame contains these bytes
};

// Reads a frame that the guest sends, or one that it receives.
struct user_frame user_frame_read(const uint8_t *frame, size_t length, bool from_guest);
// Turns the urgent data of a TCP segment into ordinary data. `f` describes `frame`.
void user_frame_clear_urgent(const struct user_frame *f, uint8_t *frame);
// Replaces a TCP segment's window, up to the field's maximum.
void user_frame_set_window(const struct user_frame *f, uint8_t *frame, uint32_t window);
// Returns the value of a TCP option whose total `size` is 3 or 4 bytes, or -1 if it's missing.
int user_frame_option(const struct user_frame *f, const uint8_t *frame, uint8_t kind, uint8_t size);

// These write a frame for the guest, and return its length, or 0 if there is no such frame. The
// destination is USER_GATEWAY_MAC, which the relay replaces with the guest's MAC address.
//
// A UDP datagram. `out` has space for USER_FRAME_HEADERS + `length` bytes.
size_t user_frame_write_datagram(const struct user_ends *ends, const void *payload, size_t length,
                                 uint8_t *out);
// A copy of libslirp's DHCP response that also offers USER_MTU, which makes the network several
// times faster. It keeps its destination. `out` must hold USER_FRAME_HEADERS + USER_DHCP_LIMIT.
enum { USER_DHCP_LIMIT = 1476 };
size_t user_frame_add_dhcp_mtu(const struct user_frame *f, const uint8_t *frame, uint8_t *out);
// The reply to a ping. `message` is an ICMP echo request or reply. `out` is as for a datagram.
size_t user_frame_write_echo(const struct user_ends *ends, const void *message, size_t length,
                             uint8_t *out);
// An empty TCP segment with TH_ACK and `flags`. With `from_guest`, it goes the other way.
size_t user_frame_write_segment(const struct user_ends *ends, uint8_t flags, uint32_t sequence,
                                uint32_t acknowledged, bool from_guest,
                                uint8_t out[USER_FRAME_SMALL]);
// A copy of libslirp's SYN, without any data, that offers this MSS and window scale.
size_t user_frame_write_syn(const struct user_frame *f, const uint8_t *frame, uint16_t mss,
                            uint8_t shift, uint8_t out[USER_FRAME_SMALL]);
// The reset that answers a TCP segment of the guest.
size_t user_frame_reset(const uint8_t *frame, size_t length, uint8_t out[USER_FRAME_SMALL]);
// The ICMP "destination unreachable" for the errno `code`, about the guest's packet in `frame`.
size_t user_frame_write_error(const struct user_ends *ends, int code, const uint8_t *frame,
                              size_t length, uint8_t out[USER_FRAME_SMALL]);
// The ICMP message that a packet of the guest is prohibited, so that the guest doesn't wait.
size_t user_frame_refuse(const uint8_t *frame, size_t length, uint8_t out[USER_FRAME_SMALL]);
// The ICMP message that a datagram of the guest has failed with the errno `code`.
size_t user_frame_write_unreachable(const struct user_ends *ends, int code,
                                    uint8_t out[USER_FRAME_SMALL]);
// The answer to an ARP request or a neighbor solicitation: every address is at USER_GATEWAY_MAC.
// The probes with which a guest checks that its own address is unique get no answer.
size_t user_frame_answer_neighbour(const uint8_t *frame, size_t length,
                                   uint8_t out[USER_FRAME_SMALL]);

// The addresses that the guest has used last; zeroes if there is none. Published ports lead there.
struct user_guest {
    uint8_t mac[6], ipv4[4], ipv6[2][NET_ADDRESS_SIZE]; // global, then link-local
};
// `frame` comes from the guest, and its kind isn't USER_FRAME_OTHER.
void user_guest_learn(struct user_guest *guest, const uint8_t *frame, size_t length);
// Returns false if the guest has no IPv6 address. For IPv4, the default is the address of DHCP.
bool user_guest_address(const struct user_guest *guest, bool is_ipv4,
                        uint8_t address[NET_ADDRESS_SIZE]);
