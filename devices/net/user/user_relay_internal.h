// Shared by the relay's frames and loop (user_relay.c), its links, and its sockets.
#pragma once

#include "devices/net/user/host_address.h"
#include "devices/net/user/user_datagrams.h"
#include "devices/net/user/user_dns.h"
#include "devices/net/user/user_links.h"
#include "devices/net/user/user_port_share.h"
#include "devices/net/user/user_ports.h"
#include "devices/net/user/user_relay.h"

// Frames from and for links are dropped if a queue is longer. Several TCP windows fit, because
// the engine needs a second to repeat a lost segment.
enum { USER_RELAY_QUEUE = 8 << 20 };

struct user_relay {
    const struct user_relay_options *options;
    uint64_t id;
    uint32_t now;      // seconds of CLOCK_MONOTONIC, in this turn of the loop
    uint32_t check_at; // without a machine: when to check whether anything is left to forward
    struct user_stream machine, engine;
    int calls;  // the socket for the engine's struct user_call, or -1
    int unread; // the socket of USER_REQUEST_UNREAD, or -1
    bool has_refused;
    uint32_t report_connections_at, report_buffers_at;
    bool has_former_hosts; // now or earlier; else all flows are its own
    bool is_away;          // the machine has migrated away, and hasn't completed a return
    json_t *closed;        // the contents of NET_CLOSED_PORTS_FILE, or NULL
    struct user_guest guest;
    struct user_flows flows;
    struct host_addresses host;
    struct user_dns dns;
    struct user_datagrams datagrams;
    struct user_ports ports;
    struct user_links links;
    struct user_port_share port_share;
};

// Takes ownership of the sockets to the machine and to the engine. Returns NULL on failure.
struct user_relay *user_relay_create(const struct user_relay_options *options);
// One turn of the loop. Returns false when the relay should exit.
bool user_relay_serve(struct user_relay *relay, bool may_wait);
void user_relay_free(struct user_relay *relay);

// Whether the guest's rule allows an address outside of the guest's own network.
bool user_relay_may_reach(struct user_relay *relay, const uint8_t address[NET_ADDRESS_SIZE]);
void user_relay_tell_helper(struct user_relay *relay, enum user_request_kind kind,
                            const char *text);
// Logs `text` at most once every ten minutes. *report_at starts at 0 and tracks the next time.
void user_relay_report_limit(struct user_relay *relay, uint32_t *report_at, const char *text);
// Records that `origin` carries a flow, with the bits `closed`. Returns false if the flow belongs
// to another origin, or can't come from there.
bool user_relay_claim(struct user_relay *relay, const struct user_frame *frame, uint64_t origin,
                      uint8_t closed);
// Whether frames for the guest are waiting, so that no more should be made. `allowance` is the
// bytes that may gather for one write to the machine, up to 64 KiB.
bool user_relay_is_congested(struct user_relay *relay, size_t allowance);
// Sends a frame of this host to the guest, wherever the guest runs. May change the frame.
void user_relay_from_host(struct user_relay *relay, uint8_t *frame, size_t length);
void user_relay_send_datagram(struct user_relay *relay, const struct user_ends *ends,
                              const uint8_t *payload, size_t length);
// A frame for the guest that has come up a link. May change the frame.
void user_relay_from_former_host(struct user_relay *relay, uint64_t origin, uint8_t *frame,
                                 size_t length);
// A frame of the guest that has come down a link, for a flow of this host.
void user_relay_from_later_host(struct user_relay *relay, const uint8_t *frame, size_t length);
