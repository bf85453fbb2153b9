#include "api/web/web.h"

#include <netdb.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "api/web/web_internal.h"
#include "base/background.h"
#include "base/clock.h"
#include "base/log.h"
#include "base/net/host_port.h"
#include "base/share.h"
#include "store/net/connection.h"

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
                       "this ferryd stops: ask another host");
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
                       "a body may have at most %zu bytes here", max);
    return send_answer(request);
}

// The headers have arrived.
static enum MHD_Result server_begin(struct web_request *request)
{
    if (request->web->options.only_metrics) {
        bool found = strcmp(request->path, "/metrics") == 0;
        if (found && strcmp(request->verb, "GET") == 0 && !has_body(request))
            return expect_body(request, 0);
        web_answer_problem(request, found ? MHD_HTTP_METHOD_NOT_ALLOWED : MHD_HTTP_NOT_FOUND,
                           "not-found", "here is only GET /metrics");
        return send_answer(request);
    }
    bool api = web_path_is_api(request->path);
    if (!api && has_body(request)) {
        web_answer_file(request); // with an error; the connection is closed
        return send_answer(request);
    }
    // A body is only accepted from clients with access. So others can't fill the memory.
    if (api && has_body(request) && !web_is_login(request))
        return server_submit(request, WEB_AUTHENTICATING);
    return expect_body(request, WEB_STRANGERS_BODY_MAX);
}

static enum MHD_Result take_body(struct web_request *request, const char *bytes, size_t *length)
{
    size_t needed = request->length + *length + 1; // with a zero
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

// The first line of a request has arrived. libmicrohttpd would decode the path as a whole, and then
// a "/" in a name would look like one between the parts.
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
        request->path[0] = 0; // which is nowhere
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
    if (peer->share) // the time until the next request has arrived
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

// ---- start and stop ----

static int parse_address(const char *text, struct sockaddr_storage *place, struct error *err)
{
    struct host_port parsed;
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = AI_PASSIVE}, *found;
    if (!host_port_parse(text, &parsed))
        return error_set(err, EINVAL, "'%s': not an address of the form ADDRESS:PORT", text);
    int code = getaddrinfo(parsed.host, parsed.port, &hints, &found);
    if (code)
        return error_set(err, EINVAL, "'%s': %s", text, gai_strerror(code));
    memcpy(place, found->ai_addr, found->ai_addrlen);
    freeaddrinfo(found);
    return 0;
}

static void log_message(void *opaque, const char *format, va_list arguments)
{
    char text[300];
    vsnprintf(text, sizeof(text), format, arguments);
    text[strcspn(text, "\r\n")] = 0;
    log_debug("web server: %s", text);
}

// The rest of the descriptors is for the store, the machines and the leases.
static unsigned connection_limit(const struct web *web)
{
    struct rlimit limit;
    unsigned most = web->options.only_metrics ? WEB_METRICS_CONNECTIONS : LIMITS_CONNECTIONS;
    return getrlimit(RLIMIT_NOFILE, &limit) == 0 && limit.rlim_cur / 2 < most
               ? (unsigned)limit.rlim_cur / 2
               : most;
}

// Proxies of present distributions ask with TLS 1.2, such as Debian 12's nginx. Of that, only what
// is as good as in TLS 1.3.
#define PRIORITIES                                                                                 \
    "SECURE128:-VERS-ALL:+VERS-TLS1.3:+VERS-TLS1.2:-RSA:-DHE-RSA:-AES-256-CBC:-AES-128-CBC:"       \
    "%PROFILE_MEDIUM"

struct start {
    struct web *web;
    struct sockaddr_storage place;
    int error;
};

// Runs on a thread of its own, because libmicrohttpd's thread inherits its priority. Those that
// keep leases then come first when there is too much to do.
static void *start_transfers(void *opaque)
{
    struct start *start = opaque;
    struct web *web = start->web;
    unsigned connections = connection_limit(web);
    limits_init(&web->limits, connections);
    background_begin();
    unsigned flags = MHD_USE_EPOLL_INTERNAL_THREAD | MHD_ALLOW_SUSPEND_RESUME | MHD_USE_ERROR_LOG;
    if (start->place.ss_family == AF_INET6)
        flags |= MHD_USE_DUAL_STACK;
    struct MHD_OptionItem tls[] = {
        {MHD_OPTION_HTTPS_CERT_CALLBACK, 0, web_certificate_choose},
        {MHD_OPTION_HTTPS_PRIORITIES, 0, PRIORITIES},
        {web->trust ? MHD_OPTION_HTTPS_MEM_TRUST : MHD_OPTION_END, 0, web->trust},
        {MHD_OPTION_END, 0, NULL}};
    if (web->options.only_metrics)
        tls[0].option = MHD_OPTION_END;
    else
        flags |= MHD_USE_TLS;
    errno = 0;
    web->daemon = MHD_start_daemon(
        flags, 0, web_peer_admit, web, handle, web, MHD_OPTION_EXTERNAL_LOGGER, log_message, NULL,
        MHD_OPTION_URI_LOG_CALLBACK, begin_request, web, MHD_OPTION_SOCK_ADDR,
        (struct sockaddr *)&start->place, MHD_OPTION_NOTIFY_CONNECTION, web_peer_notice, web,
        MHD_OPTION_NOTIFY_COMPLETED, server_completed, web, MHD_OPTION_CONNECTION_MEMORY_LIMIT,
        (size_t)WEB_HEADER_MAX, MHD_OPTION_CONNECTION_LIMIT, connections,
        MHD_OPTION_CONNECTION_TIMEOUT, (unsigned)WEB_IDLE_SECONDS, MHD_OPTION_LISTEN_BACKLOG_SIZE,
        1024u, MHD_OPTION_STRICT_FOR_CLIENT, 1, MHD_OPTION_ARRAY, tls, MHD_OPTION_END);
    start->error = web->daemon ? 0 : errno ? errno : EIO;
    return NULL;
}

static int start_daemon(struct web *web, struct error *err)
{
    struct start start = {.web = web};
    pthread_t thread;
    int r = parse_address(web->options.address, &start.place, err);
    if (r)
        return r;
    r = pthread_create(&thread, NULL, start_transfers, &start);
    if (r)
        return error_set_errno(err, r, "starting the web server");
    pthread_join(thread, NULL);
    if (start.error)
        return error_set_errno(err, start.error, "the web server can't listen at '%s'",
                               web->options.address);
    return 0;
}

int web_check(const struct web_options *options, struct error *err)
{
    struct sockaddr_storage place;
    int r = parse_address(options->address, &place, err);
    if (!r && !options->certificate != !options->key)
        r = error_set(err, EINVAL, "--web-certificate and --web-key belong together");
    return !r && options->certificate ? web_certificate_check(options, err) : r;
}

static void end_locks(struct web *web)
{
    pthread_mutex_destroy(&web->lock);
    pthread_mutex_destroy(&web->access_lock);
    pthread_mutex_destroy(&web->queue_lock);
    pthread_cond_destroy(&web->queue_changed);
}

static struct web *server_create(const struct web_options *options, uv_loop_t *loop)
{
    struct web *web = calloc(1, sizeof(*web));
    if (!web)
        return NULL;
    web->options = *options;
    web->page = -1;
    web->sockets_stop = eventfd(0, EFD_CLOEXEC);
    pthread_mutex_init(&web->lock, NULL);
    pthread_mutex_init(&web->access_lock, NULL);
    pthread_mutex_init(&web->queue_lock, NULL);
    pthread_cond_init(&web->queue_changed, NULL);
    LIST_INIT(&web->peers);
    LIST_INIT(&web->identities);
    LIST_INIT(&web->shares);
    TAILQ_INIT(&web->queue);
    if (web->sockets_stop < 0 || loop_call_create(&web->calls, loop)) {
        end_locks(web);
        free(web);
        return NULL;
    }
    return web;
}

int web_start(struct web **out, const struct web_options *options, uv_loop_t *loop,
              struct error *err)
{
    struct web *web = server_create(options, loop);
    if (!web)
        return error_set(err, ENOMEM, "out of memory");
    bool all = !options->only_metrics;
    if (all)
        web->page = web_page_open();
    int r = sleeper_open(&web->guard_sleeper, err);
    if (!r && all)
        r = web_certificate_load(web, err);
    if (!r)
        r = start_daemon(web, err);
    if (!r)
        r = web_workers_start(web, err);
    if (r) {
        web_stop(web);
        web_free(web);
        return r;
    }
    log_info("the web server listens at %s://%s%s", all ? "https" : "http", options->address,
             !all            ? "/metrics"
             : web->page < 0 ? ", without the page, which isn't installed"
                             : "");
    *out = web;
    return 0;
}

void web_stop(struct web *web)
{
    if (!web)
        return;
    web_workers_stop(web);
    web_streams_cut(web);
    web_sockets_stop(web);
    if (web->daemon)
        MHD_stop_daemon(web->daemon);
    web_unread_discard(web, true);
}

void web_free(struct web *web)
{
    if (!web)
        return;
    loop_call_close(web->calls);
    sleeper_close(&web->guard_sleeper);
    web_identities_forget(web, true);
    web_certificate_free(web->certificate);
    free(web->trust);
    if (web->page >= 0)
        close(web->page);
    end_locks(web);
    free(web);
}
