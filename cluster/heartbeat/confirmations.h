// The confirmation requests ("questions") of the failsafe mode and their answers, which heartbeats
// exchange as UDP datagrams. docs/internals/failsafe.md has the format. Nothing here blocks, except
// confirmations_resolve().
#pragma once

#include "cluster/heartbeat/messages.h"

struct confirmation_peer {
    const struct heartbeat_host *host; // in the view
    union heartbeat_address address;
    unsigned unanswered; // consecutive unanswered probes
};

struct confirmations {
    int asking, answering; // sockets; `answering` may be -1
    uint64_t nonce;        // so that answers to an earlier process don't count
    struct heartbeat_page *page;
    struct heartbeat_view *view; // owned; NULL: none yet
    struct failsafe failsafe;
    struct confirmation_peer *peers; // in the order of failsafe.peers
    struct owner_claim claim;        // sent with each question of this host
    uint64_t promised_at; // when this heartbeat last confirmed any host, or else when it started
    uint64_t probe_at;    // when to probe all peers next (CLOCK_BOOTTIME)
};

// Turns "HOST:PORT" into an address, or into AF_UNSPEC. It may wait for a name server.
void confirmations_resolve(const char *text, union heartbeat_address *address);
// Returns the hosts of the view that must be asked, which the caller frees; NULL if out of memory.
// It may wait for a name server.
struct confirmation_peer *confirmations_find_peers(const struct heartbeat_view *view);

// These return 0 or -errno.
int confirmations_open(struct confirmations *confirmations, struct heartbeat_page *page);
int confirmations_listen(struct confirmations *confirmations,
                         const union heartbeat_address *address);
void confirmations_close(struct confirmations *confirmations);
// Takes ownership of the view and its peers. Earlier confirmations no longer count.
void confirmations_set_view(struct confirmations *confirmations, struct heartbeat_view *view,
                            struct confirmation_peer *peers);

// Makes this machine's owner record the claim of later questions (owner_claim.h), if it is newer
// than the current claim. Then answers to earlier questions no longer count.
void confirmations_claim(struct confirmations *confirmations, const struct lease_target *target);

// Asks all peers to confirm this host, whose name is `self`.
void confirmations_ask(struct confirmations *confirmations, const char *self);
// Checks now and then whether the peers would answer. Call it with each renewal. Returns the name
// of a peer that doesn't, or "".
const char *confirmations_probe(struct confirmations *confirmations, const char *self);
// Answers questions, and notes answers in `failsafe`. Returns true if more may be waiting.
bool confirmations_receive(struct confirmations *confirmations, const char *self);
