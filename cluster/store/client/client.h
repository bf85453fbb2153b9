// A blocking client of the store, for the command line, for joining hosts and for tests.
//
// It knows several addresses, and follows hints to the leader. If a member refuses a request
// because it is not the leader, is busy or has no leader, the client tries again until the timeout.
// It never repeats a write that may have been executed: the result is STORE_UNKNOWN.
//
// A TLS handshake costs a member as much as 30 requests, so a busy one must not get more of them.
// Until some member answers, the client keeps its connections to those that were slow or have
// refused. When it comes back to one, it continues with the handshake, or drops the late answer.
#pragma once

#include <pthread.h>

#include "base/error.h"
#include "base/tls/tls.h"
#include "cluster/store/client/protocol.h"

struct store_client;

// The member that one client of a host has just used, for the host's other clients. Without it,
// each of them would search the leader separately, with a handshake for each member that it asks.
// It starts with zeros.
struct store_route {
    pthread_mutex_t lock; // guards the rest
    char address[MEMBER_ADDRESS_SIZE];
    // On CLOCK_MONOTONIC: the end of its validity, and when a connection to the member was lost
    // after it was written, or 0.
    uint64_t until, lost_at;
};

// `addresses` has one or more of "HOST:PORT" and "unix:PATH", separated by commas. The client
// connects at its first request.
int store_client_create(struct store_client **client, const char *addresses, struct error *err);
// Replaces them, and keeps the connection. After an error, the client can only be destroyed.
int store_client_set_addresses(struct store_client *client, const char *addresses,
                               struct error *err);
// Uses mutual TLS for TCP addresses.
int store_client_set_tls(struct store_client *client, const char *certificate, const char *key,
                         const char *ca, struct error *err);
// Uses TLS without a client certificate, for a host that does not have one yet. The member's CA
// must have this SHA-256 fingerprint. The member accepts only REQUEST_ENROL from such clients.
int store_client_set_pin(struct store_client *client,
                         const uint8_t fingerprint[TLS_FINGERPRINT_BYTES], struct error *err);
// Requires this name in the member's certificate. Without a name, the client accepts any
// certificate of the CA.
int store_client_set_tls_name(struct store_client *client, const char *name, struct error *err);
void store_client_set_timeout(struct store_client *client, uint64_t ns); // default: 5 s
// Keeps the client on the member that it is connected to: it ignores hints and other addresses.
void store_client_set_sticky(struct store_client *client, bool sticky);
// Sends only what differs, if a transaction is nearly the same as the last one (txn_patch.h).
void store_client_use_patches(struct store_client *client);
// If the client can't reach the leader, it asks another member to pass its transaction on. Members
// do that only for the renewals of hosts' leases.
void store_client_allow_detours(struct store_client *client);
// Keeps a spare connection to each member that has a numeric address. Then a change of the leader
// costs no handshake, while thousands of other clients wait for theirs. Call it after each request
// that has succeeded. Now and then it opens one connection, for an eighth of the timeout at most.
void store_client_keep_spares(struct store_client *client);
// Returns the address of the member that has just answered, which is valid until the next call.
const char *store_client_member(const struct store_client *client);
// Writes such an address into the route, where it is valid for `ns`.
void store_route_set(struct store_route *route, const char *address, uint64_t ns);
// While the route is valid, the client connects only to its member, or to a leader which that
// names. If that member is lost, it waits up to 5 s for the next route. Without a route, it waits
// up to 30 s for a handshake, before it starts one with another member. This is for work that can
// wait. The route must outlive the client.
void store_client_follow_route(struct store_client *client, struct store_route *route);
// Closes the connection. The next request uses another member.
void store_client_leave(struct store_client *client);
// Closes kept connections to local sockets that owe an answer. Such a socket may be a client host's
// proxy, whose connection leads to a dead member. A new one finds a member that is alive.
void store_client_leave_silent_proxy(struct store_client *client);
void store_client_destroy(struct store_client *client);

// Sends one request and returns the status. *answer is the whole answer with its status, and is
// valid until the next call. If no answer arrives, also for a read, the result is STORE_UNKNOWN
// with a message in `err`.
enum store_status store_client_request(struct store_client *client, enum protocol_request kind,
                                       const void *body, size_t length, struct byte_reader *answer,
                                       struct error *err);

// Does the same with a body that was written for this request, and frees it. Returns STORE_BUSY if
// memory was short for the body.
enum store_status store_client_send(struct store_client *client, enum protocol_request kind,
                                    struct byte_writer *body, struct byte_reader *answer,
                                    struct error *err);

struct store_watch {
    const char *prefix; // of the keys
    const char *except; // a prefix of keys to leave out, or NULL
    const char *lazy;   // a key for PROTOCOL_WATCH_LAZY, or NULL
    uint64_t from;      // the first revision
    bool progress;      // PROTOCOL_WATCH_PROGRESS
    // What follows PROTOCOL_WATCH_FILTERED, or NULL. `*state` gets the answer, until the next call.
    const struct byte_writer *filter;
    struct byte_reader *state;
};

// Asks for changes, which store_client_next() returns. Returns 0, -EINVAL if the part is too large,
// or -EAGAIN.
int store_client_watch(struct store_client *client, const struct store_watch *watch,
                       struct error *err);
// Asks the watch that was the last request to report when it is complete up to `revision`.
void store_client_ask_progress(struct store_client *client, uint64_t revision);
// Lets the socket become readable when REQUEST_ACCESS would have another answer than the one with
// this checksum. The next request skips what has arrived.
void store_client_await_access(struct store_client *client, uint32_t sum);

// Executes a transaction. result->status has its status. The caller must free the result.
int store_client_txn(struct store_client *client, const struct store_txn *txn, bool stale,
                     struct store_result *result, struct error *err);
// Executes transactions that don't depend on each other. It sends all before it waits, so that they
// share the writes to the log. Each has its own result, which the caller must free. If the member
// doesn't lead, only the first one is sent to another member.
void store_client_txns(struct store_client *client, const struct store_txn *txns, size_t count,
                       struct store_result *results, struct error *err);

// The socket. Something to read there may be the next frame. -1: not connected.
int store_client_descriptor(const struct store_client *client);
// Waits for the next frame that belongs to the last request (watch, snapshot). Returns 0 with its
// type and its payload (after the request's id), -ETIMEDOUT, or another error.
int store_client_next(struct store_client *client, uint64_t timeout_ns, uint16_t *type,
                      struct byte_reader *payload, struct error *err);
