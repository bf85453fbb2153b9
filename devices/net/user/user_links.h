// Links between the relays of one NIC on several hosts. docs/internals/forwarding.md has
// the design.
//
//   engine - relay A --link--> relay B --link--> relay C - machine
//                     engine -'         engine -'
//
// "Up" is toward the machine. Each relay has a random ID, and is the *origin* of the flows that
// its host carries. A message has a u8 type, the u64 ID of an origin, and contents. Numbers are
// little-endian. Unknown types are ignored.
#pragma once

#include <poll.h>

#include "devices/net/user/user_backlog.h"
#include "devices/net/user/user_flows.h"
#include "devices/net/user/user_request.h"
#include "devices/net/user/user_window.h"

enum user_link_type {
    USER_LINK_FRAME = 1, // both ways: an Ethernet frame
    // Up.
    USER_LINK_ROUTE, // u8: the number of links from the sender to the origin; USER_ROUTE_NONE: lost
    USER_LINK_FLOW,  // 16 bytes remote address, u16 its port, u16 guest's port, u8 protocol, u8
                     // closed
    USER_LINK_GUEST, // struct user_guest; the answer is READY
    USER_LINK_DEPARTED, // the sender has passed on all that its machine hadn't read
    // Down.
    USER_LINK_READY,
    USER_LINK_INVITE, // 16 bytes address, u16 port, the key: the origin may open a direct link
    USER_LINK_SWITCH, // the last message for the origin on this path: the direct link takes over
    // Both ways, and only to the next relay (user_window.h).
    USER_LINK_MARK,
    USER_LINK_MARK_SEEN, // returns the contents of MARK
};

enum user_link_role {
    USER_LINK_FREE,
    // To a later host. There is at most one each of the first three.
    USER_LINK_TO_TARGET, // of a migration that is under way
    USER_LINK_UP,        // frames for the guest go here
    USER_LINK_DIRECT,    // becomes UP after SWITCH
    USER_LINK_RETIRED,   // was UP, and ends when both sides have sent everything
    // To a former host.
    USER_LINK_FROM_SOURCE, // becomes DOWN after DEPARTED
    USER_LINK_ACCEPTED,    // becomes DOWN when a known origin has introduced itself
    USER_LINK_DOWN,
};

enum {
    USER_LINK_HEADER = 9,
    USER_LINKS_LIMIT = 32,
    USER_LINKS_POLLED = USER_LINKS_LIMIT + 1,
    USER_ROUTES_LIMIT = 128,
    USER_ROUTE_NONE = 32,
};

struct user_link {
    enum user_link_role role;
    struct user_stream stream;
    struct user_window window;
    struct user_backlog *backlog; // frames that wait for the window; NULL until one does
    uint64_t peer;                // the ID of a former host's relay, or 0
    uint32_t deadline;            // when the link is closed unless its role has changed; 0: never
    bool is_ready;                // TO_TARGET has got READY
    bool is_shut_down;            // RETIRED has sent everything
};

struct user_route {
    uint64_t origin;
    struct user_link *link;
    uint8_t distance; // as in ROUTE
};

struct user_links {
    unsigned count; // the entries from here on are free; 0 for a machine that never migrated
    unsigned route_count;
    int waiter;   // the pipe of USER_REQUEST_AWAIT, or -1
    int listener; // for direct links, or -1
    uint32_t listener_deadline;
    uint8_t listener_key[USER_STREAM_KEY_SIZE];
    struct user_link all[USER_LINKS_LIMIT];
    struct user_route routes[USER_ROUTES_LIMIT];
};

struct user_relay;

// Both return NULL if there is no such link.
struct user_link *user_links_find(struct user_links *links, enum user_link_role role);
struct user_link *user_links_route(struct user_links *links, uint64_t origin);
// Counts the hosts whose frames come up to this relay after a completed migration.
unsigned user_links_count_former_hosts(struct user_links *links);
// Queues a message. Ignores a NULL link, and drops frames if the link is congested.
void user_link_send(struct user_link *link, enum user_link_type type, uint64_t origin,
                    const void *contents, size_t length);
// The bytes that wait in this process for the link.
size_t user_link_queued(const struct user_link *link);
// Reports a new or changed flow to the target of a migration, if there is one.
void user_links_share_flow(struct user_relay *relay, const struct user_flow *flow);

// Adds a link without TLS. Takes ownership of `fd`. Returns NULL if there are too many links.
struct user_link *user_links_add(struct user_relay *relay, enum user_link_role role, int fd);
// Handles a request about links. Takes ownership of `fd`, which may be -1.
void user_links_take_request(struct user_relay *relay, const struct user_request *request, int fd);
// Makes the link to the target the way to the guest, and returns it; NULL if there is none.
struct user_link *user_links_depart(struct user_relay *relay);
// The machine has sent a frame, so its migration to this host is complete.
void user_links_machine_runs(struct user_relay *relay);

// Fills at most USER_LINKS_POLLED entries, and returns their number. Lowers *deadline.
unsigned user_links_prepare_poll(struct user_relay *relay, struct pollfd *fds, uint32_t *deadline);
void user_links_receive(struct user_relay *relay, const struct pollfd *fds, unsigned count);
// Sends what is queued, and closes the links that have closed.
void user_links_flush(struct user_relay *relay);
void user_links_close(struct user_links *links);
