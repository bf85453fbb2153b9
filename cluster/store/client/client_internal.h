// What the parts of the store's client share. No other code may include this file.
//
// Deadlines are on CLOCK_MONOTONIC, in nanoseconds.
#pragma once

#include <string.h>

#include "base/tls/tls_stream.h"
#include "cluster/store/client/client.h"
#include "cluster/store/client/txn_patch.h"

enum { ADDRESSES_MAX = 16 };

// A connection to one member.
struct store_link {
    char address[MEMBER_ADDRESS_SIZE];
    struct tls_stream stream; // plain to the member of this host
    bool is_shaking;          // its TLS handshake isn't complete
    uint64_t opened_at;
    uint64_t owed_until;   // an answer is late, and is given up at this time; 0: none is
    uint64_t request;      // the id of the last one
    uint64_t earlier;      // so many requests before it wait for their answers, too
    uint64_t answered;     // the id in the last returned frame
    struct byte_writer in; // received bytes
    size_t taken;          // length of the last returned frame in `in`
    struct txn_base base;  // what the member has kept for a patch
    bool was_patch;        // the last request was one
    bool refuses_patches;  // the member has refused one, so it gets whole transactions
    bool is_no_member;     // its certificate is a client host's, so it may only name a member
    bool is_spare;         // it was kept while another member answered
};

struct store_client {
    char addresses[ADDRESSES_MAX][MEMBER_ADDRESS_SIZE];
    unsigned count, next;
    char hint[MEMBER_ADDRESS_SIZE]; // address of the leader, if a member has named one
    struct store_link link;         // the one in use
    // Links to members that were slow or have refused a request, until one member answers, and
    // spare links. The oldest comes first.
    struct store_link kept[ADDRESSES_MAX];
    unsigned kept_count;
    uint64_t failing_since; // no member has accepted a request since then; 0: one has
    unsigned patience;      // doublings of the time for a late answer
    uint64_t gave_up_at;    // when the last one was given up
    uint64_t timeout;
    bool sticky, patches, allows_detours;
    // With `allows_detours`: the last member whose network path has failed, and when that happened.
    char unreached[MEMBER_ADDRESS_SIZE];
    uint64_t unreached_at;
    struct store_route *route; // or NULL
    bool keeps_spares;
    uint64_t spare_at;   // no spare link is opened before this time; 0: it isn't chosen yet
    unsigned next_spare; // counts through the addresses
    struct tls_credentials *credentials;
    char *tls_files[3]; // the certificate, key and CA that are loaded when TLS is needed, or NULL
    bool pinned;
    uint8_t pin[TLS_FINGERPRINT_BYTES];
    char *tls_name; // required name in the member's certificate, or NULL
};

static inline bool store_address_is_local(const char *address)
{
    return strncmp(address, "unix:", 5) == 0;
}

// client.c
// Notes that a connection to this address was lost or refused. `route` may be NULL.
void store_route_doubt(struct store_route *route, const char *address);
// Returns 0 with the member's address, -EAGAIN while the next route is awaited, or -ENOENT.
int store_route_read(struct store_route *route, char where[MEMBER_ADDRESS_SIZE]);

// client_link.c
void store_link_init(struct store_link *link);
// The address and the reason of a failure of TLS stay.
void store_link_close(struct store_link *link);
bool store_link_is_closed_by_member(const struct store_link *link);
// Whether the member's kernel hasn't confirmed data in time. After a broken network, TCP needs
// longer to repeat them than to connect.
bool store_link_repeats_data(const struct store_link *link);
// Closes the link, and connects it with the client's settings for TLS. store_link_await() must
// follow. After an error, the link is closed.
int store_link_open(struct store_client *client, struct store_link *link, const char *where,
                    uint64_t deadline);
// Continues with the handshake, if that isn't complete. Errors but -ETIMEDOUT close the link.
int store_link_await(struct store_link *link, uint64_t deadline);
// Sends a request with the id `link->request`.
int store_link_send(struct store_link *link, enum protocol_request kind, const void *body,
                    size_t length, uint64_t deadline);
// Does store_client_next() for any link. If the connection is lost, `route` is doubted.
int store_link_next(struct store_link *link, struct store_route *route, uint64_t timeout_ns,
                    uint16_t *type, struct byte_reader *payload, struct error *err);

// client_members.c
// Makes one attempt to connect the link in use, unless it is connected.
int store_client_connect_any(struct store_client *client, uint64_t deadline, struct error *err);
// Lets the next attempt use another member. The link is kept, unless its network is broken.
void store_client_set_aside(struct store_client *client, struct store_link *link);
// Sets the link in use aside, because its answer hasn't come in time.
void store_client_note_late_answer(struct store_client *client);
// Sets it aside because of an answer with STORE_NOT_LEADER. The next attempt follows its hint.
void store_client_take_hint(struct store_client *client, struct byte_reader answer);
// Whether an answer with STORE_NOT_LEADER refers to a leader that this client can't reach.
bool store_client_misses_leader(const struct store_client *client, struct byte_reader answer);
// A member has answered, so the kept links are closed, or become spare ones.
void store_client_settle_kept(struct store_client *client);
