// What member_clients.c and member_watches.c share. No other code may include this file.
#pragma once

#include "base/tls/tls.h"
#include "cluster/member/member_clients.h"
#include "cluster/store/client/txn_patch.h"

struct client {
    LIST_ENTRY(client) link;
    LIST_ENTRY(client) attended_link;
    bool attended; // the client is in the list `attended`
    bool paused;   // its requests aren't read
    bool lags;     // a watch has events that aren't sent yet
    struct member *member;
    struct connection *connection;
    bool asked;       // has sent at least one request
    bool denied;      // its certificate isn't valid here
    uint64_t since;   // the tick in which it connected
    uint64_t active;  // the tick of its last request, or in which it connected
    bool has_subject; // it has a certificate, described by `subject`
    struct tls_subject subject;
    unsigned *host_counter; // points into `of_hosts`, or NULL
    unsigned requests;      // in progress
    size_t reading_bytes, watch_bytes;
    unsigned watch_count;
    LIST_HEAD(, watch) watches;
    uint64_t renewal_again; // no new certificate for a client host before this tick
    uint64_t without_token; // the id of a client host whose token is known to be gone, or 0
    size_t queued_before;   // unread bytes at the last check, which shows whether it reads
    uint32_t stalled_ticks;
    struct store_snapshot *streaming; // a snapshot being sent
    struct request stream_request;
    // A pending REQUEST_ACCESS_WAIT (if its `client` is set), and the checksum that the client
    // knows.
    struct request access_request;
    uint32_t access_sum;
    struct txn_base base; // its last transaction, to which a REQUEST_TXN_PATCH applies
};

enum { HOST_COUNTERS = 1 << 14 };

struct clients {
    LIST_HEAD(, client) list;
    unsigned count;
    unsigned client_hosts; // number of client hosts in the store
    unsigned passed;       // handshakes that have skipped the queue in this second
    // Connections of client hosts, by a hash of the name. Several hosts may share a counter.
    unsigned of_hosts[HOST_COUNTERS];
    // The clients that a tick may have work for. Ticks skip all other clients.
    LIST_HEAD(, client) attended;
    LIST_HEAD(, watch) watches; // of all clients
    // Bytes that clients had not read at the last tick, and those added since.
    size_t queued_bytes;
    size_t waiting_bytes;
    uint64_t turn_ns;          // time spent on requests since the last tick
    uint64_t watched_revision; // watches are served up to this revision
    uint64_t access_revision;  // certificates in use were checked up to this revision
    bool led;                  // this member was the leader at that check
    uint32_t access_sum;       // member_access_sum() at that check, if `led`
    uint64_t leaderless_ticks;
};

// member_clients.c: Adds the client to the list `attended`. Each tick then serves the client, until
// it has read everything and waits for nothing.
void member_client_attend(struct client *client);
// Whether a request of this size may be queued for the client. Each certificate has its own share
// of the limit.
bool member_client_may_wait(const struct client *client, size_t bytes);

// member_watches.c
request_handler member_request_watch, member_request_watch_cancel, member_request_progress;
// Sends the events that had to wait for capacity.
void member_watches_continue(struct client *client);
void member_watches_free(struct client *client);
void member_watches_tick(struct member *member);
