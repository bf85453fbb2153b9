#include "cluster/api/web/web.h"

#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "base/background.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/share.h"
#include "cluster/api/web/events.h"
#include "cluster/api/web/web_internal.h"
#include "cluster/store/net/connection.h"

bool web_reserve(struct web *web, struct web_share *share, size_t bytes)
{
    size_t used = atomic_fetch_add(&web->buffered, bytes);
    size_t own = share ? atomic_fetch_add(&share->buffered, bytes) : 0;
    if (share ? share_allows(WEB_BUFFERS_MAX, used, own, bytes) : used + bytes <= WEB_BUFFERS_MAX)
        return true;
    web_release(web, share, bytes);
    return false;
}

void web_release(struct web *web, struct web_share *share, size_t bytes)
{
    atomic_fetch_sub(&web->buffered, bytes);
    if (share)
        atomic_fetch_sub(&share->buffered, bytes);
}

// ---- requests ----

static bool has_body(const struct web_request *request)
{
    const char *length = web_request_header(request, "Content-Length");
    return web_request_header(request, "Transfer-Encoding") || (length && strcmp(length, "0") != 0);
}

static enum MHD_Result send_answer(struct web_request *request)
{
    request->peer->answered_early = request->stage != WEB_WORKING && has_body(request);
    request->stage = WEB_ANSWERED;
    if (!request->response)
        return MHD_NO; // closes the connection
    enum MHD_Result result =
        MHD_queue_response(request->connection, request->status, request->response);
    MHD_destroy_response(request->response); // the connection has its own reference
    request->response = NULL;
    return result;
}

static enum MHD_Result server_submit(struct web_request *request, enum web_stage stage)
{
    request->stage = stage;
    if (web_submit(request))
        return MHD_YES;
    web_answer_problem(request, MHD_HTTP_SERVICE_UNAVAILABLE, "busy",
                       "ferryd is shutting down. Try another host");
    return send_answer(request);
}

// Prepares for the body. A body without a length that turns out to be too long ends the connection.
static enum MHD_Result expect_body(struct web_request *request, size_t max)
{
    const char *length = web_request_header(request, "Content-Length");
    request->stage = WEB_RECEIVING;
    request->body_max = max;
    if (!length || strtoull(length, NULL, 10) <= max)
        return MHD_YES;
    web_answer_problem(request, MHD_HTTP_CONTENT_TOO_LARGE, "too-large",
                       "the request body is too large (maximum: %zu bytes)", max);
    return send_answer(request);
}

// The headers have arrived.
static enum MHD_Result server_begin(struct web_request *request)
{
    if (request->web->only_metrics) {
        bool found = strcmp(request->path, "/metrics") == 0;
        if (found && strcmp(request->verb, "GET") == 0 && !has_body(request))
            return expect_body(request, 0);
        web_answer_problem(request, found ? MHD_HTTP_METHOD_NOT_ALLOWED : MHD_HTTP_NOT_FOUND,
                           "not-found", "this port only serves GET /metrics");
        return send_answer(request);
    }
    bool api = web_path_is_api(request->path);
    if (!api && has_body(request)) {
        web_answer_file(request); // with an error; the connection is closed
        return send_answer(request);
    }
    // Authenticate before accepting a body, so that unauthenticated clients can't fill the memory.
    if (api && has_body(request) && !web_is_login(request))
        return server_submit(request, WEB_AUTHENTICATING);
    return expect_body(request, WEB_UNAUTHENTICATED_BODY_MAX);
}

static enum MHD_Result take_body(struct web_request *request, const char *bytes, size_t *length)
{
    size_t needed = request->length + *length + 1; // including the terminating zero
    if (needed > request->body_max + 1)
        return MHD_NO;
    if (needed > request->capacity) {
        size_t capacity = needed > 2 * request->capacity ? needed : 2 * request->capacity;
        char *body = NULL;
        if (web_reserve(request->web, request->share, capacity - request->capacity)) {
            request->charged += capacity - request->capacity;
            body = realloc(request->body, capacity);
        }
        if (!body)
            return MHD_NO;
        request->body = body;
        request->capacity = capacity;
    }
    memcpy(request->body + request->length, bytes, *length);
    request->length += *length;
    request->body[request->length] = 0;
    *length = 0;
    return MHD_YES;
}

// The first line of a request has arrived. The path is decoded here, because libmicrohttpd would
// turn a "%2F" in a name into a path separator.
static void *begin_request(void *opaque, const char *url, struct MHD_Connection *connection)
{
    struct web *web = opaque;
    struct web_peer *peer =
        MHD_get_connection_info(connection, MHD_CONNECTION_INFO_SOCKET_CONTEXT)->socket_context;
    struct web_request *request = peer ? calloc(1, sizeof(*request) + strlen(url) + 1) : NULL;
    if (!request)
        return NULL;
    request->web = web;
    request->connection = connection;
    request->peer = peer;
    request->begun_ns = clock_monotonic_ns();
    if (!web_decode_path(url, request->path))
        request->path[0] = 0; // the empty path matches no route
    web_path_join_name(request->path);
    pthread_mutex_lock(&web->lock);
    if (peer->share)
        peer->deadline_ns = request->begun_ns + WEB_REQUEST_SECONDS * NSEC_PER_SEC;
    pthread_mutex_unlock(&web->lock);
    return request;
}

// libmicrohttpd calls this when the headers are here, for each piece of the body, and at the end.
// After each server_submit() it does so again.
static enum MHD_Result handle(void *opaque, struct MHD_Connection *connection, const char *url,
                              const char *verb, const char *version, const char *bytes,
                              size_t *length, void **context)
{
    struct web_request *request = *context;
    if (!request)
        return MHD_NO;
    if (request->stage == WEB_BEGUN) {
        request->verb = verb;
        return server_begin(request);
    }
    if (request->response || request->stage == WEB_WORKING)
        return send_answer(request);
    if (request->stage == WEB_AUTHENTICATING)
        return expect_body(request, WEB_BODY_MAX);
    if (*length)
        return take_body(request, bytes, length);
    if (web_path_is_api(request->path))
        return server_submit(request, WEB_WORKING);
    web_answer_file(request);
    return send_answer(request);
}

static void server_completed(void *opaque, struct MHD_Connection *connection, void **context,
                             enum MHD_RequestTerminationCode code)
{
    struct web *web = opaque;
    struct web_request *request = *context;
    if (!request)
        return;
    *context = NULL;
    struct web_peer *peer = request->peer;
    pthread_mutex_lock(&web->lock);
    struct web_identity *identity = peer->identity;
    struct web_stream *stream = peer->stream;
    peer->identity = NULL;
    peer->stream = NULL;
    if (peer->share) // set the deadline for the next request
        peer->deadline_ns = clock_monotonic_ns() + WEB_REQUEST_SECONDS * NSEC_PER_SEC;
    pthread_mutex_unlock(&web->lock);
    if (stream)
        web_stream_disconnected(stream);
    if (request->response)
        MHD_destroy_response(request->response);
    web_release(web, request->share, request->charged);
    web_identity_release(web, identity);
    web_identity_release(web, request->identity);
    if (request->body)
        explicit_bzero(request->body, request->length); // it may hold a token
    free(request->body);
    free(request);
}

// ---- the request, for others ----

const char *web_request_part(const struct web_request *request)
{
    return request->part;
}

const char *web_request_query(const struct web_request *request, const char *name)
{
    return MHD_lookup_connection_value(request->connection, MHD_GET_ARGUMENT_KIND, name);
}

const char *web_request_header(const struct web_request *request, const char *name)
{
    return MHD_lookup_connection_value(request->connection, MHD_HEADER_KIND, name);
}

struct backend_call web_request_call(const struct web_request *request,
                                     enum front_request_kind kind)
{
    return backend_call_begin(kind, request->identity ? request->identity->token : "",
                              request->peer->peer_address);
}

// ---- the process ----

// Connections may use half of the descriptors. The rest is for consoles, and for connections that
// are being closed.
static unsigned connection_limit(const struct web *web)
{
    struct rlimit limit;
    unsigned most = web->only_metrics ? WEB_METRICS_CONNECTIONS : LIMITS_CONNECTIONS;
    return getrlimit(RLIMIT_NOFILE, &limit) == 0 && limit.rlim_cur / 2 < most
               ? (unsigned)limit.rlim_cur / 2
               : most;
}

// Some current proxies, such as Debian 12's nginx, connect with TLS 1.2. For TLS 1.2, only ciphers
// as strong as those of TLS 1.3 are allowed. Finite field groups would make a handshake expensive.
#define PRIORITIES                                                                                 \
    "SECURE128:-VERS-ALL:+VERS-TLS1.3:+VERS-TLS1.2:-RSA:-DHE-RSA:-AES-256-CBC:-AES-128-CBC:"       \
    "-GROUP-DH-ALL:%PROFILE_MEDIUM"

static int server_start_transfers(struct web *web, struct error *err)
{
    unsigned connections = connection_limit(web);
    unsigned flags = MHD_USE_EPOLL_INTERNAL_THREAD | MHD_ALLOW_SUSPEND_RESUME;
    struct MHD_OptionItem tls[] = {{MHD_OPTION_HTTPS_CERT_CALLBACK, 0, web_certificate_choose},
                                   {MHD_OPTION_HTTPS_PRIORITIES, 0, PRIORITIES},
                                   {MHD_OPTION_END, 0, NULL}};
    if (web->only_metrics)
        tls[0].option = MHD_OPTION_END;
    else
        flags |= MHD_USE_TLS;
    limits_init(&web->limits, connections);
    web->daemon = MHD_start_daemon(
        flags, 0, web_peer_admit, web, handle, web, MHD_OPTION_URI_LOG_CALLBACK, begin_request, web,
        MHD_OPTION_LISTEN_SOCKET, (MHD_socket)HELPER_FIRST_FD, MHD_OPTION_NOTIFY_CONNECTION,
        web_peer_notice, web, MHD_OPTION_NOTIFY_COMPLETED, server_completed, web,
        MHD_OPTION_CONNECTION_MEMORY_LIMIT, (size_t)WEB_CONNECTION_MEMORY,
        MHD_OPTION_CONNECTION_LIMIT, connections, MHD_OPTION_CONNECTION_TIMEOUT,
        (unsigned)WEB_IDLE_SECONDS, MHD_OPTION_STRICT_FOR_CLIENT, 1, MHD_OPTION_ARRAY, tls,
        MHD_OPTION_END);
    return web->daemon ? 0 : error_set(err, EIO, "libmicrohttpd failed to start");
}

static int server_start(struct web *web, struct error *err)
{
    pthread_mutex_init(&web->lock, NULL);
    pthread_mutex_init(&web->access_lock, NULL);
    pthread_mutex_init(&web->queue_lock, NULL);
    pthread_cond_init(&web->queue_changed, NULL);
    TAILQ_INIT(&web->queue);
    web->sockets_stop = eventfd(0, EFD_CLOEXEC);
    if (web->sockets_stop < 0)
        return error_set_errno(err, errno, "cannot start the web server");
    int r = backend_open(&web->backend, HELPER_SOCKET, web_channel_count(web->only_metrics), err);
    if (!r)
        r = sleeper_open(&web->watchdog_sleeper, err);
    if (!r)
        r = web_workers_start(web, err);
    background_begin(); // lowers the priority of the threads that start from here on
    if (!r && !web->only_metrics)
        r = events_start(&web->events, &web->backend, err);
    return r ? r : server_start_transfers(web, err);
}

// Answers the requests that have begun, and ends all connections.
static void server_stop(struct web *web)
{
    events_stop(web->events);
    web_workers_stop(web);
    web_streams_cut(web);
    web_sockets_stop(web);
    MHD_stop_daemon(web->daemon);
    web_unread_discard(web, true);
}

struct server_arguments {
    bool only_metrics;
    struct web *web; // server_prepare() makes it, and it stays until the process exits
};

static int server_prepare(void *opaque, struct error *err)
{
    struct server_arguments *arguments = opaque;
    struct web *web = arguments->web = calloc(1, sizeof(*web));
    if (!web)
        return error_set(err, ENOMEM, "out of memory");
    log_open(HELPER_SOCKET, LOG_LEVEL_WARNING);
    web->only_metrics = arguments->only_metrics;
    web->page = web->only_metrics ? NULL : web_page_load();
    int r = gnutls_library_load(err);
    log_open(HELPER_SOCKET, LOG_LEVEL_ERROR); // no sandbox warnings: `ferry doctor` reports them
    return r ? r : helper_enter_sandbox(NULL, err);
}

static int server_run(void *opaque, struct error *err)
{
    struct web *web = ((struct server_arguments *)opaque)->web;
    log_open(HELPER_SOCKET, LOG_LEVEL_INFO);
    if (!web->page && !web->only_metrics)
        log_info("the web UI isn't installed; serving the API only");
    int r = server_start(web, err);
    if (r)
        return r;
    while (TEMP_FAILURE_RETRY(read(HELPER_SOCKET, &(char){0}, 1)) > 0)
        events_notify(web->events);
    server_stop(web);
    return 0;
}

HELPER_KIND(server_kind, .name = "ferry-front", .prepare = server_prepare, .run = server_run);

int web_process_start(int listener, bool only_metrics, struct helper_child *child,
                      struct error *err)
{
    struct server_arguments arguments;
    memset(&arguments, 0, sizeof(arguments)); // the padding must not carry bytes of ferryd's stack
    arguments.only_metrics = only_metrics;
    const struct helper_request request = {.kind = &server_kind,
                                           .arguments = &arguments,
                                           .size = sizeof(arguments),
                                           .fds = {listener},
                                           .fd_count = 1};
    return helper_child_start(&request, child, err);
}
