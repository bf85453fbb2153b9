// Shared by the relay's frames and loop (user_relay.c) and its links (user_links.c).
#pragma once

#include "devices/net/user/host_address.h"
#include "devices/net/user/user_dns.h"
#include "devices/net/user/user_links.h"
#include "devices/net/user/user_relay.h"

// Frames from and for links are dropped if a queue is longer. Several TCP windows fit, because
// passt needs two seconds to repeat a lost segment.
enum { USER_RELAY_QUEUE = 8 << 20 };

struct user_relay {
    const struct user_relay_options *options;
    uint64_t id;
    uint32_t now;      // seconds of CLOCK_MONOTONIC, in this turn of the loop
    uint32_t check_at; // without a machine: when to check whether anything is left to forward
    struct user_stream machine, passt;
    int unread; // the socket of USER_REQUEST_UNREAD, or -1
    bool has_refused;
    bool has_former_hosts; // now or earlier; else all flows are its own
    bool is_away;          // the machine has migrated away, and hasn't completed a return
    struct user_guest guest;
    struct user_flows flows;
    struct host_addresses host;
    struct user_dns dns;
    struct user_links links;
};

// Takes ownership of the sockets to the machine and to passt. Returns NULL on failure.
struct user_relay *user_relay_create(const struct user_relay_options *options);
// One turn of the loop. Returns false when the relay should end.
bool user_relay_serve(struct user_relay *relay, bool may_wait);
void user_relay_free(struct user_relay *relay);

bool user_relay_may_reach(struct user_relay *relay, const uint8_t address[NET_ADDRESS_SIZE]);
void user_relay_tell_helper(struct user_relay *relay, enum user_request_kind kind,
                            const char *text);
// Records that `origin` carries a flow, with the bits `closed`. Returns false if the flow belongs
// to another origin, or can't come from there.
bool user_relay_claim(struct user_relay *relay, const struct user_frame *frame, uint64_t origin,
                      uint8_t closed);
// A frame for the guest that has come up a link. May change the frame.
void user_relay_from_former_host(struct user_relay *relay, uint64_t origin, uint8_t *frame,
                                 size_t length);
// A frame of the guest that has come down a link, for this host's passt.
void user_relay_from_later_host(struct user_relay *relay, const uint8_t *frame, size_t length);
