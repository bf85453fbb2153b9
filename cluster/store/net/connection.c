#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/control/local_socket.h"
#include "base/crc32c.h"
#include "base/net/host_port.h"
#include "base/net/pending_clients.h"
#include "base/net/resolve.h"
#include "base/net/tcp.h"
#include "cluster/store/net/connection_internal.h"

enum { TURNS_AHEAD = 6 };

static void connection_flush(struct connection *c);
static void net_connection_fail(struct connection *c, const char *reason);
static void start_reading(struct connection *c);

long connection_frame_check(const uint8_t *bytes, size_t length, uint16_t *type)
{
    if (length < CONNECTION_HEADER)
        return 0;
    uint32_t payload = bytes_get_u32(bytes);
    if (bytes_get_u16(bytes + 8) != CONNECTION_VERSION)
        return -EPROTONOSUPPORT;
    if (payload > CONNECTION_FRAME_MAX)
        return -EBADMSG;
    size_t total = CONNECTION_HEADER + (size_t)payload;
    if (length < total)
        return 0;
    if (crc32c(0, bytes + 8, total - 8) != bytes_get_u32(bytes + 4))
        return -EBADMSG;
    *type = bytes_get_u16(bytes + 10);
    return (long)total;
}

// ---- Sets ----

static void flush_all(uv_prepare_t *prepare)
{
    struct connection_set *set = prepare->data;
    if (set->before_flush)
        set->before_flush(set->context);
    while (set->dirty) {
        struct connection *c = set->dirty;
        set->dirty = c->next_dirty;
        c->is_dirty = false;
        if (c->broken)
            net_connection_fail(c, c->broken_reason);
        else
            connection_flush(c);
    }
}

int connection_set_init(struct connection_set *set, uv_loop_t *loop)
{
    *set = (struct connection_set){.loop = loop};
    int r = uv_prepare_init(loop, &set->flush);
    if (r)
        return r;
    set->flush.data = set->turns.data = set;
    TAILQ_INIT(&set->waiting);
    uv_idle_init(loop, &set->turns); // never fails
    return uv_prepare_start(&set->flush, flush_all);
}

void connection_set_close(struct connection_set *set, uv_close_cb closed)
{
    while (set->all)
        connection_close(set->all);
    // libuv completes the last closed handle first.
    uv_close((uv_handle_t *)&set->flush, closed);
    uv_close((uv_handle_t *)&set->turns, NULL);
}

static void make_dirty(struct connection *c)
{
    if (c->is_dirty || c->closing)
        return;
    c->is_dirty = true;
    c->next_dirty = c->set->dirty;
    c->set->dirty = c;
}

static void break_off(struct connection *c, const char *reason)
{
    if (!c->broken) {
        c->broken = true;
        if (!c->broken_reason)
            c->broken_reason = reason;
    }
    make_dirty(c);
}

static struct connection *connection_create(struct connection_set *set,
                                            const struct connection_callbacks *callbacks,
                                            void *owner)
{
    struct connection *c = calloc(1, sizeof(*c));
    if (!c)
        return NULL;
    c->set = set;
    c->callbacks = callbacks;
    c->owner = owner;
    c->uv.handle.data = c;
    c->frame_max = CONNECTION_FRAME_MAX;
    byte_writer_init(&c->out);
    byte_writer_init(&c->wire);
    byte_writer_init(&c->sending);
    byte_writer_init(&c->in);
    return c;
}

static void link_in(struct connection *c)
{
    c->next = c->set->all;
    c->previous = &c->set->all;
    if (c->next)
        c->next->previous = &c->next;
    c->set->all = c;
}

static void net_connection_free(struct connection *c)
{
    byte_writer_free(&c->out);
    byte_writer_free(&c->wire);
    byte_writer_free(&c->sending);
    byte_writer_free(&c->in);
    free(c);
}

static void connection_handle_closed(uv_handle_t *handle)
{
    struct connection *c = handle->data;
    // If name resolution is still in progress, it frees the connection when it ends.
    if (!c->resolving_now)
        net_connection_free(c);
    else
        c->uv.handle.data = NULL;
}

void connection_identified(struct connection *c)
{
    if (!c->is_unauthenticated)
        return;
    c->is_unauthenticated = false;
    c->set->unauthenticated--;
    c->set->crowds[c->crowd]--;
}

void connection_close(struct connection *c)
{
    if (c->closing)
        return;
    connection_identified(c);
    c->closing = true;
    if (c->waits)
        TAILQ_REMOVE(&c->set->waiting, c, waiting_link);
    *c->previous = c->next;
    if (c->next)
        c->next->previous = c->previous;
    for (struct connection **p = &c->set->dirty; *p; p = &(*p)->next_dirty) {
        if (*p == c) {
            *p = c->next_dirty;
            break;
        }
    }
    if (c->resolving_now)
        uv_cancel((uv_req_t *)&c->resolving);
    // Free the session now, not in connection_handle_closed(): the credentials may be freed before
    // that.
    tls_session_free(c->tls);
    c->tls = NULL;
    uv_close(&c->uv.handle, connection_handle_closed);
}

static void net_connection_fail(struct connection *c, const char *reason)
{
    // choose_unauthenticated() always finds a connection.
    // NOLINTNEXTLINE(clang-analyzer-core.NullDereference)
    if (c->closing)
        return;
    void (*closed)(void *, struct connection *, const char *) = c->callbacks->closed;
    void *owner = c->owner;
    connection_close(c);
    closed(owner, c, reason ? reason : "broken");
}

static void net_connection_shut(uv_shutdown_t *request, int status)
{
}

void connection_shut(struct connection *c)
{
    if (!c->closing && c->connected)
        uv_shutdown(&c->shutting, &c->uv.stream, net_connection_shut);
}

static void ignore_closed(void *owner, struct connection *c, const char *reason)
{
}

void connection_finish(struct connection *c)
{
    // If connection_flush() fails, it would call the owner, which no longer expects that.
    static const struct connection_callbacks no_owner = {.closed = ignore_closed};
    connection_set_owner(c, NULL, &no_owner);
    connection_flush(c);
    connection_close(c);
}

void connection_set_owner(struct connection *c, void *owner,
                          const struct connection_callbacks *callbacks)
{
    c->owner = owner;
    c->callbacks = callbacks;
}

// ---- Writing ----

void connection_send2(struct connection *c, uint16_t type, const void *head, size_t head_length,
                      const void *rest, size_t rest_length)
{
    struct byte_writer *w = &c->out;
    size_t start = w->length;
    if (c->closing)
        return;
    byte_writer_u32(w, (uint32_t)(head_length + rest_length));
    byte_writer_u32(w, 0);
    byte_writer_u16(w, CONNECTION_VERSION);
    byte_writer_u16(w, type);
    byte_writer_bytes(w, head, head_length);
    byte_writer_bytes(w, rest, rest_length);
    if (w->failed || head_length + rest_length > CONNECTION_FRAME_MAX) {
        break_off(c, "out of memory or frame too large");
        return;
    }
    byte_writer_patch_u32(w, start + 4, crc32c(0, w->data + start + 8, w->length - start - 8));
    make_dirty(c);
}

void connection_send(struct connection *c, uint16_t type, const void *payload, size_t length)
{
    connection_send2(c, type, payload, length, NULL, 0);
}

void connection_send_bytes(struct connection *c, const void *bytes, size_t length)
{
    byte_writer_bytes(&c->out, bytes, length);
    if (c->out.failed)
        break_off(c, "out of memory");
    else
        make_dirty(c);
}

size_t connection_queued(const struct connection *c)
{
    return c->out.length + c->wire.length + c->sending.length;
}

static void forget_bytes(struct byte_writer *w)
{
    byte_writer_reset(w);
    if (w->capacity > (1 << 20)) // free the memory of one large frame
        byte_writer_free(w);
}

static void connection_written(uv_write_t *request, int status)
{
    struct connection *c = request->data;
    c->in_flight = false;
    forget_bytes(&c->sending);
    if (c->closing)
        return;
    if (status < 0)
        net_connection_fail(c, uv_strerror(status));
    else
        make_dirty(c);
}

static void connection_flush(struct connection *c)
{
    if (!c->connected || c->in_flight || c->closing)
        return;
    if (c->tls && c->ready && tls_session_send(c->tls)) {
        net_connection_fail(c, "TLS write failed");
        return;
    }
    struct byte_writer *from = c->tls ? &c->wire : &c->out;
    if (from->length == 0)
        return;
    // Usually the socket takes everything in one call, and the loop has nothing more to do.
    uv_buf_t all = uv_buf_init((char *)from->data, (unsigned)from->length);
    int sent = uv_try_write(&c->uv.stream, &all, 1);
    if (sent < 0 && sent != UV_EAGAIN) {
        net_connection_fail(c, uv_strerror(sent));
        return;
    }
    if (sent > 0 && (size_t)sent == from->length) {
        forget_bytes(from);
        return;
    }
    if (sent > 0) {
        memmove(from->data, from->data + sent, from->length - (size_t)sent);
        from->length -= (size_t)sent;
    }
    struct byte_writer empty = c->sending;
    c->sending = *from;
    *from = empty;
    uv_buf_t buffer = uv_buf_init((char *)c->sending.data, (unsigned)c->sending.length);
    c->writing.data = c;
    int r = uv_write(&c->writing, &c->uv.stream, &buffer, 1, connection_written);
    if (r)
        net_connection_fail(c, uv_strerror(r));
    else
        c->in_flight = true;
}

// ---- Reading ----

static void connection_allocate(uv_handle_t *handle, size_t suggested, uv_buf_t *buffer)
{
    struct connection *c = handle->data;
    *buffer = uv_buf_init((char *)c->set->buffer, sizeof(c->set->buffer));
}

static void deliver_bytes(struct connection *c)
{
    struct byte_writer all = c->in;
    if (!all.length || c->closing || c->paused)
        return;
    // Detach the data first: the callback may close the connection or change its owner.
    byte_writer_init(&c->in);
    c->callbacks->bytes(c->owner, c, all.data, all.length);
    byte_writer_free(&all);
}

static void connection_deliver(struct connection *c)
{
    size_t taken = 0;
    if (c->callbacks->bytes) {
        deliver_bytes(c);
        return;
    }
    while (!c->closing && !c->paused) {
        uint16_t type;
        const uint8_t *bytes = c->in.data + taken;
        if (c->in.length - taken >= CONNECTION_HEADER && bytes_get_u32(bytes) > c->frame_max) {
            net_connection_fail(c, "frame too large for an unauthenticated peer");
            return;
        }
        long length = connection_frame_check(bytes, c->in.length - taken, &type);
        if (length == 0)
            break;
        if (length < 0) {
            net_connection_fail(c, length == -EPROTONOSUPPORT ? "unsupported protocol version"
                                                              : "corrupt frame");
            return;
        }
        taken += (size_t)length;
        if (!c->callbacks->frame(c->owner, c, type, bytes + CONNECTION_HEADER,
                                 (size_t)length - CONNECTION_HEADER)) {
            net_connection_fail(c, "invalid frame");
            return;
        }
    }
    if (c->closing || taken == 0)
        return;
    memmove(c->in.data, c->in.data + taken, c->in.length - taken);
    c->in.length -= taken;
    c->in_since = uv_now(c->set->loop);
    if (c->in.length == 0)
        forget_bytes(&c->in);
}

// Each frame has a size limit. All incomplete frames of a set together have one too. When that is
// exceeded, the connection whose frame has taken the longest is closed. A correct sender sends its
// frames without a pause.
static void limit_incoming(struct connection_set *set)
{
    struct connection *slowest = NULL;
    size_t total = 0;
    for (struct connection *c = set->all; c; c = c->next) {
        if (c->broken || c->in.capacity <= CONNECTION_FRAME_UNKNOWN)
            continue;
        total += c->in.capacity;
        if (!slowest || c->in_since < slowest->in_since)
            slowest = c;
    }
    if (total > CONNECTION_INCOMING_MAX)
        break_off(slowest, "the receive buffers are full, and this peer was the slowest sender");
}

static bool connection_become_ready(struct connection *c)
{
    if (c->tls) {
        int r = tls_session_handshake(c->tls);
        make_dirty(c);
        if (r == -EAGAIN)
            return false;
        if (r) {
            connection_flush(c); // sends the TLS alert
            net_connection_fail(c, c->broken_reason);
            return false;
        }
    }
    c->ready = true;
    make_dirty(c);
    if (c->callbacks->ready)
        c->callbacks->ready(c->owner, c);
    return !c->closing;
}

// Handles what has been received. `r` is an error that has occurred with it, or 0.
static void connection_process(struct connection *c, int r)
{
    if (!r && c->tls && !c->ready && !connection_become_ready(c))
        return;
    if (!r && c->tls)
        r = tls_session_receive(c->tls);
    connection_deliver(c);
    if (!c->closing && c->in.length > CONNECTION_FRAME_UNKNOWN)
        limit_incoming(c->set);
    if (r && !c->closing)
        net_connection_fail(c, c->broken_reason ? c->broken_reason : strerror(-r));
}

// Returns 1 if the peer has sent something that the loop hasn't read yet, 0 if it has closed the
// connection, and otherwise -1.
static int connection_peek(const struct connection *c)
{
    uv_os_fd_t fd;
    char byte;
    return uv_fileno(&c->uv.handle, &fd) ? -1 : (int)recv(fd, &byte, 1, MSG_PEEK | MSG_DONTWAIT);
}

static void connection_give_turns(uv_idle_t *turns)
{
    struct connection_set *set = turns->data;
    uint64_t end = clock_monotonic_ns() + CONNECTION_HANDSHAKES_NS;
    struct connection *c;
    while ((c = TAILQ_FIRST(&set->waiting))) {
        TAILQ_REMOVE(&set->waiting, c, waiting_link);
        c->waits = false;
        if (!c->turns++ && connection_peek(c) == 0) {
            net_connection_fail(c, "the peer disconnected while it was waiting to be served");
            continue;
        }
        start_reading(c);
        connection_process(c, 0);
        if (clock_monotonic_ns() >= end)
            return;
    }
    uv_idle_stop(turns);
}

static void connection_await_turn(struct connection *c)
{
    uv_read_stop(&c->uv.stream);
    c->reading = false;
    c->waits = true;
    // A handshake needs two turns, or a few more if its data comes in pieces.
    if ((c->turns || c->goes_first) && c->turns < TURNS_AHEAD)
        TAILQ_INSERT_HEAD(&c->set->waiting, c, waiting_link);
    else
        TAILQ_INSERT_TAIL(&c->set->waiting, c, waiting_link);
    uv_idle_start(&c->set->turns, connection_give_turns);
}

void connection_take_turns(struct connection *c, bool first)
{
    c->takes_turns = true;
    c->goes_first = first;
}

bool connection_awaits_turn(const struct connection *c)
{
    return c->waits && !c->turns;
}

static void received(uv_stream_t *stream, ssize_t length, const uv_buf_t *buffer)
{
    struct connection *c = stream->data;
    if (length == 0)
        return;
    if (length < 0) {
        net_connection_fail(c, length == UV_EOF ? "connection closed by peer"
                                                : uv_strerror((int)length));
        return;
    }
    c->heard = true;
    if (c->in.length == 0)
        c->in_since = uv_now(c->set->loop);
    if (!c->tls) {
        byte_writer_bytes(&c->in, buffer->base, (size_t)length);
        connection_process(c, c->in.failed ? -ENOMEM : 0);
        return;
    }
    int r = tls_session_feed(c->tls, buffer->base, (size_t)length);
    if (!r && !c->ready && c->takes_turns)
        connection_await_turn(c);
    else
        connection_process(c, r);
}

static void start_reading(struct connection *c)
{
    if (c->reading || c->closing)
        return;
    int r = uv_read_start(&c->uv.stream, connection_allocate, received);
    if (r)
        break_off(c, uv_strerror(r));
    else
        c->reading = true;
}

void connection_pause(struct connection *c, bool paused)
{
    if (c->paused == paused || c->closing || !c->connected)
        return;
    c->paused = paused;
    if (paused) {
        uv_read_stop(&c->uv.stream);
        c->reading = false;
    } else {
        start_reading(c);
        connection_deliver(c);
    }
}

// ---- Information about the peer ----

bool connection_is_ready(const struct connection *c)
{
    return c->ready;
}

bool connection_is_remote(const struct connection *c)
{
    return c->uv.handle.type == UV_TCP;
}

const char *connection_peer_address(const struct connection *c)
{
    return c->address;
}

void connection_format_address(const struct sockaddr *address, char text[CONNECTION_ADDRESS_TEXT])
{
    char host[48] = "?";
    uv_ip_name(address, host, sizeof(host));
    bool v6 = address->sa_family == AF_INET6;
    uint16_t port = v6 ? ((const struct sockaddr_in6 *)address)->sin6_port
                       : ((const struct sockaddr_in *)address)->sin_port;
    snprintf(text, CONNECTION_ADDRESS_TEXT, "%s%s%s:%u", v6 ? "[" : "", host, v6 ? "]" : "",
             ntohs(port));
}

// Stores the peer's address, because the socket can no longer report it after it is closed.
static void note_address(struct connection *c)
{
    struct sockaddr_storage address;
    int length = sizeof(address);
    strcpy(c->address, "?");
    if (c->uv.handle.type == UV_TCP &&
        uv_tcp_getpeername(&c->uv.tcp, (struct sockaddr *)&address, &length) == 0)
        connection_format_address((struct sockaddr *)&address, c->address);
}

// ---- Establishing connections ----

static void net_connection_begin(struct connection *c)
{
    c->connected = true;
    note_address(c);
    if (c->uv.handle.type == UV_TCP)
        uv_tcp_nodelay(&c->uv.tcp, 1);
    start_reading(c);
    if (!c->tls || !c->ready)
        connection_become_ready(c);
}

// A connection that is being opened has no socket until its address is resolved. Then this is
// called again.
static void apply_silence(struct connection *c)
{
    uv_os_fd_t fd;
    if (c->silence_ns && c->uv.handle.type == UV_TCP && uv_fileno(&c->uv.handle, &fd) == 0)
        tcp_limit_silence(fd, (unsigned)(c->silence_ns / NSEC_PER_MSEC), c->may_pause);
}

void connection_limit_silence(struct connection *c, uint64_t limit_ns, bool may_pause)
{
    c->silence_ns = limit_ns;
    c->may_pause = may_pause;
    apply_silence(c);
}

void connection_delay_probes(struct connection *c, int seconds)
{
    uv_os_fd_t fd;
    if (uv_fileno(&c->uv.handle, &fd) == 0)
        tcp_delay_probes(fd, seconds);
}

bool connection_is_connected(const struct connection *c)
{
    return c->connected;
}

void connection_limit_frames(struct connection *c, uint32_t max)
{
    c->frame_max = max;
}

// Whether `one` has to make place rather than `other`, which is newer: the address with more
// unauthenticated peers, and there a silent one, which isn't in the middle of a handshake.
static bool goes_first(const struct connection *one, const struct connection *other)
{
    unsigned count = one->set->crowds[one->crowd], others = one->set->crowds[other->crowd];
    if (count != others)
        return count > others;
    return !one->heard || other->heard;
}

static struct connection *choose_unauthenticated(const struct connection *new)
{
    struct connection *first = NULL;
    for (struct connection *one = new->set->all; one; one = one->next)
        if (one->is_unauthenticated && one != new && (!first || goes_first(one, first)))
            first = one;
    return first;
}

// Counts a new connection, and ends another one if there are too many.
static void count_unauthenticated(struct connection *c)
{
    struct connection_set *set = c->set;
    struct connection *first;
    struct sockaddr_storage address = {0};
    uint8_t network[CLIENT_NETWORK_SIZE];
    int length = sizeof(address);
    uv_tcp_getpeername(&c->uv.tcp, (struct sockaddr *)&address, &length);
    client_network_of((struct sockaddr *)&address, network);
    c->crowd = crc32c(0, network, sizeof(network)) % (sizeof(set->crowds) / sizeof(*set->crowds));
    c->is_unauthenticated = true;
    set->unauthenticated++;
    set->crowds[c->crowd]++;
    if (set->unauthenticated <= CONNECTION_UNAUTHENTICATED_MAX + set->expected)
        return;
    while ((first = choose_unauthenticated(c)) && !first->heard && connection_peek(first) > 0)
        first->heard = true;
    net_connection_fail(first, "too many unauthenticated connections");
}

struct connection *connection_accept(struct connection_set *set, uv_stream_t *listener,
                                     const struct tls_credentials *tls,
                                     const struct connection_callbacks *callbacks, void *owner)
{
    struct connection *c = connection_create(set, callbacks, owner);
    if (!c)
        return NULL;
    int r = listener->type == UV_TCP ? uv_tcp_init(set->loop, &c->uv.tcp)
                                     : uv_pipe_init(set->loop, &c->uv.pipe, 0);
    if (r) {
        net_connection_free(c);
        return NULL;
    }
    c->uv.handle.data = c;
    link_in(c);
    if (tls && listener->type == UV_TCP)
        r = tls_session_create(c, tls, true);
    if (!r)
        r = uv_accept(listener, &c->uv.stream);
    if (r) {
        connection_close(c);
        return NULL;
    }
    c->connected = true;
    note_address(c);
    if (c->uv.handle.type == UV_TCP)
        uv_tcp_nodelay(&c->uv.tcp, 1);
    if (c->uv.handle.type == UV_TCP)
        count_unauthenticated(c);
    c->frame_max = CONNECTION_FRAME_UNKNOWN;
    c->ready = !c->tls; // `ready` is not called for accepted connections without TLS
    start_reading(c);
    return c;
}

static void connected(uv_connect_t *request, int status)
{
    struct connection *c = request->data;
    if (c->closing)
        return;
    if (status < 0)
        net_connection_fail(c, uv_strerror(status));
    else
        net_connection_begin(c);
}

static void resolved(uv_getaddrinfo_t *request, int status, struct addrinfo *found)
{
    struct connection *c = request->data;
    c->resolving_now = false;
    if (c->closing) {
        uv_freeaddrinfo(found);
        if (!c->uv.handle.data)
            net_connection_free(c);
        return;
    }
    if (status == 0) {
        c->connecting.data = c;
        status = uv_tcp_connect(&c->connecting, &c->uv.tcp, found->ai_addr, connected);
        apply_silence(c);
    }
    uv_freeaddrinfo(found);
    if (status < 0)
        net_connection_fail(c, uv_strerror(status));
}

struct connection *connection_dial(struct connection_set *set, const char *address,
                                   const struct tls_credentials *tls,
                                   const struct connection_callbacks *callbacks, void *owner)
{
    static const struct addrinfo hints = {.ai_socktype = SOCK_STREAM};
    struct host_port endpoint;
    bool is_unix = strncmp(address, "unix:", 5) == 0;
    if (!is_unix && !host_port_parse(address, &endpoint))
        return NULL;
    struct connection *c = connection_create(set, callbacks, owner);
    if (!c)
        return NULL;
    int r = is_unix ? uv_pipe_init(set->loop, &c->uv.pipe, 0) : uv_tcp_init(set->loop, &c->uv.tcp);
    if (r) {
        net_connection_free(c);
        return NULL;
    }
    c->uv.handle.data = c;
    link_in(c);
    if (tls && !is_unix)
        r = tls_session_create(c, tls, false);
    c->connecting.data = c;
    c->resolving.data = c;
    if (!r && is_unix) {
        uv_pipe_connect(&c->connecting, &c->uv.pipe, address + 5, connected);
    } else if (!r) {
        r = uv_getaddrinfo(set->loop, &c->resolving, resolved, endpoint.host, endpoint.port,
                           &hints);
        c->resolving_now = r == 0;
    }
    if (r) {
        connection_close(c);
        return NULL;
    }
    return c;
}

// ---- Listening ----

static void connection_free_handle(uv_handle_t *handle)
{
    free(handle);
}

void connection_unlisten(uv_stream_t *listener)
{
    if (listener)
        uv_close((uv_handle_t *)listener, connection_free_handle);
}

static int listen_tcp(uv_tcp_t *tcp, const char *address, struct error *err)
{
    struct host_port endpoint;
    struct resolved found;
    if (!host_port_parse(address, &endpoint))
        return error_set(err, EINVAL, "invalid address '%s': expected HOST:PORT or unix:PATH",
                         address);
    if (!resolve_host(endpoint.host, endpoint.port, RESOLVE_LISTEN, &found))
        return error_set(err, EINVAL, "cannot listen on '%s': %s", address, found.failure);
    int code = uv_tcp_bind(tcp, &found.addresses[0].any, 0);
    if (code)
        return error_set(err, -code, "cannot bind to '%s': %s", address, uv_strerror(code));
    return 0;
}

static int listen_unix(uv_pipe_t *pipe, const char *path, struct error *err)
{
    int r = local_socket_clear(path, err);
    if (r)
        return r;
    mode_t mask = umask(0177);
    int code = uv_pipe_bind(pipe, path);
    umask(mask);
    if (code)
        return error_set(err, -code, "cannot bind to 'unix:%s': %s", path, uv_strerror(code));
    return 0;
}

int connection_listen(uv_loop_t *loop, const char *address, uv_connection_cb callback, void *data,
                      uv_stream_t **listener, struct error *err)
{
    bool is_unix = strncmp(address, "unix:", 5) == 0;
    uv_stream_t *stream = calloc(1, is_unix ? sizeof(uv_pipe_t) : sizeof(uv_tcp_t));
    if (!stream)
        return error_set(err, ENOMEM, "out of memory");
    int code = is_unix ? uv_pipe_init(loop, (uv_pipe_t *)stream, 0)
                       : uv_tcp_init(loop, (uv_tcp_t *)stream);
    if (code) {
        free(stream);
        return error_set(err, -code, "cannot listen on '%s': %s", address, uv_strerror(code));
    }
    stream->data = data;
    int r = is_unix ? listen_unix((uv_pipe_t *)stream, address + 5, err)
                    : listen_tcp((uv_tcp_t *)stream, address, err);
    if (!r) {
        code = uv_listen(stream, SOMAXCONN, callback);
        if (code)
            r = error_set(err, -code, "cannot listen on '%s': %s", address, uv_strerror(code));
    }
    if (r) {
        connection_unlisten(stream);
        return r;
    }
    *listener = stream;
    return 0;
}
