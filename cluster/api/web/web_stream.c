#include "cluster/api/web/web_stream.h"

#include <gnutls/crypto.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/log.h"
#include "base/share.h"
#include "base/text/base64.h"
#include "cluster/api/web/web_internal.h"

enum { BLOCK = 1024, SHA1_BYTES = 20 };

struct web_stream {
    atomic_uint users; // references: the connection, the route, and briefly the watchdog
    struct web *web;
    struct web_share *share; // valid while the connection is open
    struct MHD_Connection *connection;
    struct api_caller caller;
    int client; // the connection's socket, which is open until `disconnected` is set
    int fd;     // the route's end of a WebSocket, or -1

    pthread_mutex_t lock; // guards the rest
    bool cut;             // the client is disconnected
    bool closed;          // the route has called web_stream_close()
    bool disconnected;    // the connection has closed; the server may have stopped, too
    bool waiting;         // the connection is suspended until there are bytes
    char *bytes;          // the queue of bytes for the client
    size_t begin, end, capacity;
};

// ---- for the routes ----

void web_stream_use(struct web_stream *stream)
{
    atomic_fetch_add(&stream->users, 1);
}

void web_stream_release(struct web_stream *stream)
{
    if (atomic_fetch_sub(&stream->users, 1) != 1)
        return;
    pthread_mutex_destroy(&stream->lock);
    free(stream->bytes);
    free(stream);
}

// Continues a suspended connection. Call it with the lock held.
static void wake_up(struct web_stream *stream)
{
    if (stream->waiting)
        MHD_resume_connection(stream->connection);
    stream->waiting = false;
}

// Disconnects the client. Call it with the lock held.
static void cut(struct web_stream *stream)
{
    stream->cut = true;
    if (!stream->disconnected)
        shutdown(stream->client, SHUT_RDWR); // libmicrohttpd may be waiting to send
    wake_up(stream);
}

// Makes space for more bytes. Returns false if the client reads too slowly, or if all of the
// server's memory for buffers is in use.
static bool make_space(struct web_stream *stream, size_t length)
{
    size_t queued = stream->end - stream->begin, needed = queued + length;
    if (stream->begin) {
        memmove(stream->bytes, stream->bytes + stream->begin, queued);
        stream->begin = 0;
        stream->end = queued;
    }
    if (needed <= stream->capacity)
        return true;
    size_t capacity = needed > 2 * stream->capacity ? needed : 2 * stream->capacity;
    if (needed > WEB_STREAM_QUEUE_MAX ||
        !web_reserve(stream->web, stream->share, capacity - stream->capacity))
        return false;
    char *bytes = realloc(stream->bytes, capacity);
    if (!bytes) {
        web_release(stream->web, stream->share, capacity - stream->capacity);
        return false;
    }
    stream->bytes = bytes;
    stream->capacity = capacity;
    return true;
}

int web_stream_write(struct web_stream *stream, const void *bytes, size_t length)
{
    pthread_mutex_lock(&stream->lock);
    bool open = !stream->cut && !stream->disconnected;
    if (open && !make_space(stream, length)) {
        log_info("disconnecting %s at %s: it is reading events too slowly", stream->caller.name,
                 stream->caller.peer_address);
        open = false;
        cut(stream);
    }
    if (open) {
        memcpy(stream->bytes + stream->end, bytes, length);
        stream->end += length;
        wake_up(stream);
    }
    pthread_mutex_unlock(&stream->lock);
    return open ? 0 : -EPIPE;
}

ssize_t web_stream_queued(struct web_stream *stream)
{
    pthread_mutex_lock(&stream->lock);
    ssize_t queued =
        stream->cut || stream->disconnected ? -EPIPE : (ssize_t)(stream->end - stream->begin);
    pthread_mutex_unlock(&stream->lock);
    return queued;
}

int web_stream_socket(const struct web_stream *stream)
{
    return stream->fd;
}

void web_stream_close(struct web_stream *stream)
{
    pthread_mutex_lock(&stream->lock);
    stream->closed = true;
    wake_up(stream);
    pthread_mutex_unlock(&stream->lock);
    if (stream->fd >= 0)
        close(stream->fd);
    web_stream_release(stream);
}

// ---- for the server ----

void web_stream_cut(struct web_stream *stream)
{
    pthread_mutex_lock(&stream->lock);
    cut(stream);
    pthread_mutex_unlock(&stream->lock);
}

// Releases the connection's reference.
void web_stream_disconnected(struct web_stream *stream)
{
    pthread_mutex_lock(&stream->lock);
    stream->disconnected = true;
    web_release(stream->web, stream->share, stream->capacity);
    free(stream->bytes);
    stream->bytes = NULL;
    stream->begin = stream->end = stream->capacity = 0;
    pthread_mutex_unlock(&stream->lock);
    web_stream_release(stream);
}

// Passes queued bytes to libmicrohttpd, or suspends the connection.
static ssize_t read_queue(void *opaque, uint64_t position, char *out, size_t max)
{
    struct web_stream *stream = opaque;
    ssize_t result = 0;
    pthread_mutex_lock(&stream->lock);
    size_t queued = stream->end - stream->begin;
    if (stream->cut) {
        result = MHD_CONTENT_READER_END_WITH_ERROR;
    } else if (queued) {
        result = (ssize_t)(queued < max ? queued : max);
        memcpy(out, stream->bytes + stream->begin, (size_t)result);
        stream->begin += (size_t)result;
    } else if (stream->closed) {
        result = MHD_CONTENT_READER_END_OF_STREAM;
    } else {
        stream->waiting = true;
        MHD_suspend_connection(stream->connection);
    }
    pthread_mutex_unlock(&stream->lock);
    return result;
}

// ---- opening ----

static struct web_stream *web_stream_create(struct web_request *request)
{
    struct web_stream *stream = calloc(1, sizeof(*stream));
    if (!stream)
        return NULL;
    pthread_mutex_init(&stream->lock, NULL);
    // One reference for the route, and one for the connection. Either may end first.
    stream->users = 2;
    stream->web = request->web;
    stream->share = request->share;
    stream->connection = request->connection;
    stream->caller = request->caller;
    stream->client = request->peer->fd;
    stream->fd = -1;
    return stream;
}

// Frees a stream whose route has refused the request.
static void discard(struct web_stream *stream)
{
    web_stream_release(stream);
    web_stream_release(stream); // NOLINT(clang-analyzer-unix.Malloc): it has two references
}

// Computes the answer to the client's key (RFC 6455, 4.2.2). Returns false if the request isn't one
// for a WebSocket.
static bool accept_key(const struct web_request *request, char text[BASE64_SIZE(SHA1_BYTES) + 1])
{
    const char *key = web_request_header(request, "Sec-WebSocket-Key");
    const char *version = web_request_header(request, "Sec-WebSocket-Version");
    const char *upgrade = web_request_header(request, "Upgrade");
    uint8_t digest[SHA1_BYTES];
    char joined[64];
    if (!key || strlen(key) != BASE64_SIZE(16) || !version || strcmp(version, "13") != 0 ||
        !upgrade || strcasecmp(upgrade, "websocket") != 0)
        return false;
    int length = snprintf(joined, sizeof(joined), "%s258EAFA5-E914-47DA-95CA-C5AB0DC85B11", key);
    if (gnutls_hash_fast(GNUTLS_DIG_SHA1, joined, (size_t)length, digest) < 0)
        return false;
    base64_encode(digest, sizeof(digest), text);
    return true;
}

static void answer_events(struct web_request *request, struct web_stream *stream)
{
    struct MHD_Response *response =
        MHD_create_response_from_callback(MHD_SIZE_UNKNOWN, BLOCK, read_queue, stream, NULL);
    if (response) {
        MHD_add_response_header(response, "Content-Type", "text/event-stream");
        // Otherwise nginx buffers the events.
        MHD_add_response_header(response, "X-Accel-Buffering", "no");
    }
    web_answer(request, MHD_HTTP_OK, response);
}

// From here on, the watchdog checks the stream.
static void web_stream_attach(struct web_request *request, struct web_stream *stream)
{
    struct web *web = request->web;
    struct web_peer *peer = request->peer;
    struct web_identity *identity = web_identity_use(web, request->identity);
    pthread_mutex_lock(&web->lock);
    peer->stream = stream;
    peer->identity = identity;
    peer->deadline_ns = 0;
    pthread_mutex_unlock(&web->lock);
}

// Connects the stream to a socket for its route. Returns the server's end, or a negative errno.
static int web_stream_connect_socket(struct web_stream *stream)
{
    int pair[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, pair) != 0)
        return -errno;
    stream->fd = pair[0];
    return pair[1];
}

static void open_socket(struct web_request *request, struct web_stream *stream,
                        const struct web_stream_route *route, const char *accept)
{
    struct error err = {0};
    int fd = web_stream_connect_socket(stream);
    int r = fd < 0 ? error_set_errno(&err, -fd, "cannot open a socket")
                   : route->open(stream, request, &err);
    if (!r) {
        web_stream_attach(request, stream);
        web_socket_accept(request, fd, accept);
        return;
    }
    if (fd >= 0) {
        close(fd);
        close(stream->fd);
    }
    discard(stream);
    web_answer_error(request, &err);
}

static void open_events(struct web_request *request, struct web_stream *stream,
                        const struct web_stream_route *route)
{
    struct error err = {0};
    if (route->open(stream, request, &err)) {
        discard(stream);
        web_answer_error(request, &err);
        return;
    }
    web_stream_attach(request, stream);
    answer_events(request, stream);
}

// Whether the client has so many WebSockets that it would leave too few for others.
static bool has_too_many_sockets(const struct web_request *request)
{
    struct web *web = request->web;
    const struct web_peer *peer;
    unsigned all = 0, own = 0;
    pthread_mutex_lock(&web->lock);
    LIST_FOREACH (peer, &web->peers, link) {
        if (!peer->stream || peer->stream->fd < 0)
            continue;
        all++;
        own += peer->stream->share == request->share;
    }
    pthread_mutex_unlock(&web->lock);
    return (request->caller.tenant[0] && own >= WEB_TENANT_SOCKETS_MAX) ||
           !share_allows(FRONT_SOCKETS_MAX, all, own, 1);
}

void web_stream_open(struct web_request *request, const struct web_stream_route *route)
{
    char accept[BASE64_SIZE(SHA1_BYTES) + 1];
    struct error err = {0};
    if (route->is_socket && !accept_key(request, accept)) {
        web_answer_problem(request, MHD_HTTP_UPGRADE_REQUIRED, "invalid-request",
                           "'%s' requires a WebSocket connection", request->path);
        return;
    }
    if (route->is_socket && has_too_many_sockets(request)) {
        web_answer_problem(request, MHD_HTTP_SERVICE_UNAVAILABLE, "busy",
                           "%s has too many open consoles. Close one and try again",
                           request->caller.name);
        return;
    }
    struct web_stream *stream = web_stream_create(request);
    if (!stream) {
        error_set(&err, ENOMEM, "out of memory");
        web_answer_error(request, &err);
    } else if (route->is_socket) {
        open_socket(request, stream, route, accept);
    } else {
        open_events(request, stream, route);
    }
}

// ---- the server stops ----

void web_streams_cut(struct web *web)
{
    struct web_stream *streams[64];
    unsigned count;
    do {
        struct web_peer *peer;
        count = 0;
        pthread_mutex_lock(&web->lock);
        LIST_FOREACH (peer, &web->peers, link) {
            if (!peer->stream || peer->was_cut || count == 64)
                continue;
            peer->was_cut = true;
            web_stream_use(peer->stream);
            streams[count++] = peer->stream;
        }
        pthread_mutex_unlock(&web->lock);
        for (unsigned i = 0; i < count; i++) {
            web_stream_cut(streams[i]);
            web_stream_release(streams[i]);
        }
    } while (count);
}
