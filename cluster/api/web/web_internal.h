// What the files of the web server share.
//
// Locks, in the order in which a thread may take them:
//   web_stream.lock    one stream
//   web.queue_lock     the requests that wait for a worker
//   libmicrohttpd's    its functions take it, and some callbacks run with it
//   web.lock           the list of connections, and the limits
//   web.access_lock    the list of identities
#pragma once

#include <bsd/sys/queue.h>
#include <microhttpd.h>
#include <pthread.h>
#include <stdatomic.h>

#include "base/ids.h"
#include "base/log.h"
#include "base/sleeper.h"
#include "cluster/api/web/backend.h"
#include "cluster/api/web/limits.h"
#include "cluster/api/web/parse.h"
#include "cluster/api/web/turns.h"
#include "cluster/api/web/web.h"
#include "cluster/api/web/web_stream.h"

// The cookie with the token of the web page's user. Browsers accept the prefix "__Host-" only with
// HTTPS and for one host.
#define WEB_COOKIE "__Host-ferry"

enum {
    WEB_WORKERS = TURNS,
    WEB_QUEUE_EACH_MAX = 64,    // requests of one caller that wait for a worker
    WEB_HEADER_MAX = 16 * 1024, // bytes of a request's line and headers
    // libmicrohttpd reads into half of this memory, and copies the cookies to the other half.
    WEB_CONNECTION_MEMORY = 2 * WEB_HEADER_MAX + 8192,
    WEB_BODY_MAX = 1024 * 1024,          // as on the Unix socket
    WEB_UNAUTHENTICATED_BODY_MAX = 4096, // for requests that need no token
    WEB_BUFFERS_MAX = 128 << 20,         // bodies, answers and queues of streams together
    WEB_STREAM_QUEUE_MAX = 1 << 20,      // for one client that reads slowly
    WEB_TENANT_SOCKETS_MAX = 16,         // WebSockets of one tenant; each needs a process
    WEB_IDLE_SECONDS = 60,               // without a byte in either direction
    WEB_UNAUTHENTICATED_SECONDS = 30,    // time allowed before a client must have authenticated
    WEB_REQUEST_SECONDS = 120,           // for a request and its answer
    WEB_UNREAD_MAX = 64,                 // connections whose body is thrown away after the answer
    WEB_METRICS_CONNECTIONS = 512,       // on the metrics port; an eighth for unauthenticated peers
};

// The server resources used by one caller. A caller is a tenant, or a token without a tenant.
struct web_share {
    LIST_ENTRY(web_share) link;
    unsigned users;         // reference count; guarded by access_lock
    unsigned connections;   // guarded by web.lock
    atomic_size_t buffered; // its part of web.buffered
    char name[TLS_NAME_SIZE + 16];
};

// The owner of one token. All connections and requests with that token share this struct.
struct web_identity {
    LIST_ENTRY(web_identity) link;
    unsigned users;               // reference count; access_lock guards it and the next two
    bool listed;                  // in web.identities: the token was valid at the last check
    uint64_t checked_ns;          // time of the last check
    char key[TLS_NAME_SIZE + 16]; // the token's digest
    char token[WEB_TOKEN_SIZE];
    struct api_caller caller; // without the peer address
    struct web_share *share;
};

// The TLS handshake of one connection.
struct web_handshake {
    struct web *web;
    gnutls_session_t session;
    struct web_certificate *certificate;
    gnutls_privkey_t key;          // a proxy that asks ferryd to sign
    struct byte_writer transcript; // the messages so far, until they are signed
    bool is_signed, has_failed;
};

// One connection of a client.
struct web_peer {
    LIST_ENTRY(web_peer) link;
    int fd;
    struct limits_address *address;
    char peer_address[CONNECTION_ADDRESS_TEXT];
    struct web_share *share; // the last authenticated caller's share, or NULL
    bool closed;             // closed to free a slot for other clients
    bool answered_early;     // answered before the request's body had arrived
    struct web_handshake handshake;
    uint64_t deadline_ns;          // the watchdog disconnects the client then; 0: never
    struct web_identity *identity; // who opened `stream`
    struct web_stream *stream;     // the open stream, or NULL
    bool was_cut;                  // the stream was ended because the server is stopping
};

enum web_stage {
    WEB_BEGUN,          // the request line has arrived
    WEB_AUTHENTICATING, // before the body is accepted
    WEB_RECEIVING,      // the body arrives
    WEB_WORKING,        // a worker has it
    WEB_ANSWERED,
};

struct web_request {
    TAILQ_ENTRY(web_request) link;
    struct web *web;
    struct web_peer *peer;
    struct MHD_Connection *connection;
    enum web_stage stage;
    const char *verb; // owned by libmicrohttpd
    char part[WEB_PART_SIZE];
    char *body;
    size_t length, capacity, body_max;
    size_t charged; // bytes in web.buffered
    uint64_t begun_ns;
    struct web_identity *identity;
    struct web_share *share; // the identity's share; NULL for unauthenticated requests
    bool is_explicit;        // authenticated by a bearer token, not by a cookie
    struct api_caller caller;
    struct turn turn; // guarded by queue_lock once it is in `turns`
    enum { WEB_NO_TURN, WEB_DEFERRED, WEB_RUNS } has_turn;
    struct MHD_Response *response;
    unsigned status;
    struct web_socket *socket; // the accepted WebSocket
    char path[];               // decoded (web_decode_path())
};

// A connection that libmicrohttpd has closed while the client still sent a body. See peers.c.
struct web_unread {
    int fd;
    uint64_t deadline_ns;
};

struct web {
    bool only_metrics;
    struct backend backend;
    struct events *events;
    struct MHD_Daemon *daemon;
    struct web_certificate *certificate; // only libmicrohttpd's thread uses this and the next
    struct log_limit old_tls_log;
    struct web_file *page; // NULL: the page isn't installed
    atomic_bool stopping;  // written with queue_lock
    atomic_size_t buffered;

    pthread_mutex_t lock;
    struct limits limits;
    struct limits_address *admitted; // the address of the connection being accepted
    LIST_HEAD(, web_peer) peers;
    struct web_unread unread[WEB_UNREAD_MAX];
    unsigned unread_count;

    pthread_mutex_t access_lock;
    LIST_HEAD(, web_identity) identities;
    LIST_HEAD(, web_share) shares;

    pthread_mutex_t queue_lock;
    pthread_cond_t queue_changed;
    TAILQ_HEAD(, web_request) queue;
    struct turns turns; // the requests that run
    pthread_t workers[WEB_WORKERS], watchdog;
    unsigned worker_count;
    bool guarded;
    struct sleeper watchdog_sleeper; // woken by new connections
    int sockets;                     // WebSockets that are open; guarded by queue_lock
    int sockets_stop;                // becomes readable to end all WebSockets
};

// ---- server.c ----

// Reserves memory within WEB_BUFFERS_MAX, and within the caller's share of that limit. Returns
// false if that isn't possible. `share` is NULL for unauthenticated clients, to which only the
// total limit applies.
bool web_reserve(struct web *web, struct web_share *share, size_t bytes);
void web_release(struct web *web, struct web_share *share, size_t bytes);

// Starts a request to ferryd in the name of this request's client.
struct backend_call web_request_call(const struct web_request *request,
                                     enum front_request_kind kind);

// ---- peers.c ----

// Callbacks of libmicrohttpd: one decides whether a client may connect, the other notes connects
// and disconnects.
enum MHD_Result web_peer_admit(void *opaque, const struct sockaddr *address, socklen_t length);
void web_peer_notice(void *opaque, struct MHD_Connection *connection, void **context,
                     enum MHD_ConnectionNotificationCode code);
// Throws away what clients still send after an early answer. With `all`, ends those connections.
void web_unread_discard(struct web *web, bool all);
// Charges the connection to the request's authenticated caller. Returns false if that exceeds a
// connection limit.
bool web_peer_know(struct web_request *request);

// ---- workers.c ----

int web_workers_start(struct web *web, struct error *err);
// Waits until the workers have answered all requests, and stops them and the watchdog.
void web_workers_stop(struct web *web);
// Suspends the connection until a worker has served the request. Returns false if the server stops.
bool web_submit(struct web_request *request);
// Whether the worker may serve this request of an authenticated client now. Otherwise the worker
// must leave it unanswered. It is served again from the beginning when it is its caller's turn.
bool web_take_turn(struct web_request *request, bool slow);

// ---- access.c ----

// Finds out who sends the request. Returns false after it has answered with an error.
bool web_authenticate(struct web_request *request);
// Returns whether an identity is still valid. Checks it again if the last check is old.
bool web_identity_is_valid(struct web *web, struct web_identity *identity);
struct web_identity *web_identity_use(struct web *web, struct web_identity *identity);
void web_identity_release(struct web *web, struct web_identity *identity);
struct web_share *web_share_use(struct web *web, struct web_share *share);
// NULL is allowed.
void web_share_release(struct web *web, struct web_share *share);
// Forgets identities that weren't used for a while, or all.
void web_identities_forget(struct web *web, bool all);
// Finds out whose token it is. Returns NULL if it isn't valid.
struct web_identity *web_identify_token(struct web_request *request, const char *token,
                                        struct error *err);
// Answers a request that isn't authenticated.
void web_refuse(struct web_request *request, const struct error *err);
// Whether a page of another origin may have caused the request. Browsers send cookies
// with such requests, too.
bool web_is_from_elsewhere(const struct web_request *request);

// ---- answer.c ----

// Each request is answered by one of these functions. They take ownership of `text` (malloc) and
// `body`.
void web_answer_text(struct web_request *request, unsigned status, const char *type, char *text);
void web_answer_json(struct web_request *request, unsigned status, json_t *body);
// An error as in RFC 9457. `code` may be NULL for "failed".
void web_answer_problem(struct web_request *request, unsigned status, const char *code,
                        const char *format, ...) __attribute__((format(printf, 4, 5)));
// An error of a method. Its code gives the status.
void web_answer_error(struct web_request *request, const struct error *err);
// Takes over a response of libmicrohttpd and adds the headers that all answers have.
void web_answer(struct web_request *request, unsigned status, struct MHD_Response *response);

// ---- files.c ----

// Reads the files of the page, which stay until the process exits. Returns NULL if there are none.
struct web_file *web_page_load(void);
// Answers with a file of the page.
void web_answer_file(struct web_request *request);

// ---- routes.c ----

// Whether the path belongs to the API. All others name files of the page.
bool web_path_is_api(const char *path);
// Turns /v1/machines/acme/web into the path of the machine acme/web, unless it is another route.
// Some proxies decode the "%2F" in such a name.
void web_path_join_name(char *path);
// Whether this is a login, the only API request that needs no prior authentication.
bool web_is_login(const struct web_request *request);
// Authenticates a request whose body is still to come, on a worker. If authentication fails, it
// answers immediately, so that the body is never buffered.
void web_serve_head(struct web_request *request);
// Authenticates and serves a request, on a worker.
void web_serve(struct web_request *request);

// ---- certificate.c ----

// `handshake` must stay until the connection ends. A zeroed one may be freed, too.
void web_handshake_begin(struct web_handshake *handshake, struct web *web,
                         gnutls_session_t session);
void web_handshake_free(struct web_handshake *handshake);
// The callback for MHD_OPTION_HTTPS_CERT_CALLBACK.
int web_certificate_choose(gnutls_session_t session, const gnutls_datum_t *names, int name_count,
                           const gnutls_pk_algorithm_t *algorithms, int algorithm_count,
                           gnutls_pcert_st **chain, unsigned *chain_length, gnutls_privkey_t *key);

// ---- sockets.c ----

// Ends all WebSockets.
void web_sockets_stop(struct web *web);
// Prepares request->socket, which transfers bytes between the client and `fd`, and owns `fd`.
void web_socket_accept(struct web_request *request, int fd, const char *accept);
// Starts the transfer. The connection then belongs to the WebSocket, and stays suspended until its
// end.
void web_socket_start(struct web_socket *socket);

// ---- web_stream.c ----

// Opens a stream for the request. Answers it.
void web_stream_open(struct web_request *request, const struct web_stream_route *route);
// Disconnects all clients with streams, because the server stops.
void web_streams_cut(struct web *web);
// Tells the stream that its connection has closed.
void web_stream_disconnected(struct web_stream *stream);
// Ends the stream from the server's side. The caller has a reference.
void web_stream_cut(struct web_stream *stream);
void web_stream_use(struct web_stream *stream);
void web_stream_release(struct web_stream *stream);
