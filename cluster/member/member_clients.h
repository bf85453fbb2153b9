// Connections with clients: requests, their answers, and watches.
#pragma once

#include "cluster/member/member_internal.h"

struct client;

// A request that isn't answered yet.
struct request {
    struct client *client; // NULL: the client has gone, or the member itself made the proposal
    uint64_t id;
    enum protocol_request kind;
    bool may_pass_on; // a transaction with PROTOCOL_MAY_PASS_ON
};

// Handles a request, and answers it now or later. If it returns a status other than STORE_OK, the
// caller answers with that status.
typedef enum store_status request_handler(struct member *member, const struct request *request,
                                          struct byte_reader *body);

bool member_clients_create(struct member *member);
void member_clients_close(struct member *member);
void member_client_accept(uv_stream_t *listener, int status);
void member_clients_tick(struct member *member);
// Whether no request has come since the last tick.
bool member_clients_are_idle(const struct member *member);
void member_serve_watches(struct member *member);
// Stops sending snapshots, because the state machine is about to be replaced.
void member_clients_stop_snapshots(struct member *member);

// Returns STORE_OK, or STORE_BUSY if the writer has failed. Then nothing was sent.
enum store_status member_answer(const struct request *request, const struct byte_writer *answer);
void member_answer_status(const struct request *request, enum store_status status);
// Starts an answer with STORE_OK in the member's buffer for frames.
struct byte_writer *member_begin_answer(struct member *member);

// Whether the client may get further answers. That depends on how much this client and all clients
// together have left unread.
bool member_client_has_capacity(const struct client *client);
// Whether the unread answers of all clients together are below their common limit.
bool member_clients_keep_up(const struct member *member);
// Counts a request in progress, with the bytes that it occupies. Returns false if the client, or
// all clients with its certificate, already occupy too many.
bool member_client_begin(struct client *client, size_t bytes);
void member_client_end(struct client *client, size_t bytes);
// Returns the subject of the client's certificate, or NULL if it has none.
const struct tls_subject *member_client_subject(const struct client *client);
// Whether the client may get a new certificate now. It may get the next one a second later.
bool member_client_may_renew(struct client *client);
// Calls member_end_token() at each poll of a client host, until its join token is deleted. So a
// failed removal is retried, and later polls don't have to search the tokens.
void member_client_end_token(struct client *client, uint64_t id);
// Returns member_access_sum(), usually from a cache. A member's new address may take a second to
// show.
uint32_t member_clients_access_sum(struct member *member);

// Whether no leader has been known for so long that clients should no longer wait.
bool member_lacks_leader(const struct member *member);

request_handler member_request_txn; // member_requests.c
