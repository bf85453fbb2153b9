#include "devices/net/user/user_engine.h"

#include <errno.h>
#include <linux/sockios.h>
#include <malloc.h>
#include <netinet/icmp6.h>
#include <netinet/tcp.h>
#include <slirp/libslirp.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/ioctl.h>
#include <sys/param.h>
#include <sys/resource.h>
#include <sys/syscall.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/descriptor_message.h"
#include "base/library.h"
#include "devices/net/net_backend.h"
#include "devices/net/user/user_buffers.h"
#include "devices/net/user/user_connection.h"
#include "devices/net/user/user_engine_filter.h"
#include "devices/net/user/user_socket.h"
#include "devices/net/user/user_usage.h"

// From GLib, which libslirp loads. Declaring it here avoids a dependency on GLib's headers.
typedef void glib_log_handler(const char *domain, int level, const char *message, void *opaque);
glib_log_handler *g_log_set_default_handler(glib_log_handler *handler, void *opaque);

#define SLIRP_FUNCTIONS(X)                                                                         \
    X(g_log_set_default_handler)                                                                   \
    X(slirp_add_hostxfwd)                                                                          \
    X(slirp_handle_timer)                                                                          \
    X(slirp_input)                                                                                 \
    X(slirp_new)                                                                                   \
    X(slirp_pollfds_fill)                                                                          \
    X(slirp_pollfds_poll)                                                                          \
    X(slirp_remove_hostxfwd)

// libslirp 4.9 deprecates slirp_pollfds_fill(), but older versions don't have its replacement.
#pragma GCC diagnostic ignored "-Wdeprecated-declarations"
static struct {
    SLIRP_FUNCTIONS(LIBRARY_MEMBER)
} library;

enum {
    DESCRIPTORS = USER_ENGINE_DESCRIPTORS,
    EVENTS = 32,
    ACCEPTS = 16,           // in one turn of the loop
    CONGESTED = 256 << 10,  // with a longer queue to the relay, the sockets must wait
    QUEUE_LIMIT = 8 << 20,  // with a longer one, frames are dropped, and TCP repeats them
    IDLE_TIMEOUT_MS = 1000, // libslirp asks for this timeout when it has no timer
    SEARCH_DOMAINS = 8,
    NEIGHBOUR_ANSWERS = 8,
    HINTS = 1 << 13,
    PROBE_INTERVAL_MS = 5000,
    CROWDED_TIMEOUT_MS = 10000, // for an orphan, while new clients are waiting for its slot
    DELIVERY_POLL_MS = 50,      // no event reports that a peer has acknowledged everything
    OUTGOING_SHARE = 16,        // one in so many places stays free of clients
};

struct user_saved_frame {
    size_t length;
    uint8_t bytes[USER_FRAME_SMALL];
};

struct user_engine {
    Slirp *slirp;
    struct user_stream relay;
    int calls, epoll;
    int drain[2]; // a socket pair for user_engine_take_rest()
    uint32_t turn;
    unsigned count, limit;      // of connections
    int highest;                // of their descriptors
    bool has_clients;           // they wait at the relay
    bool owes_acks;             // on at least one connection
    unsigned reached, reported; // USER_LIMIT_* bits, since the last round of probes
    int64_t advertise_at_ms;    // the next router advertisement
    int64_t probe_at_ms;
    int64_t library_time_ns;
    bool is_draining; // libslirp's time stands still, so that no timer closes a connection

    // The guest's frame that libslirp is handling, and what that has led to.
    uint8_t *input;
    size_t input_length;
    struct user_frame input_frame;
    int outgoing; // the socket for a SYN, until libslirp takes it; otherwise -1

    // The client that libslirp is accepting.
    int client;
    union socket_address client_address;

    unsigned answer_count;
    struct user_saved_frame answers[NEIGHBOUR_ANSWERS]; // for libslirp, which isn't reentrant
    struct user_connection connections[DESCRIPTORS];    // by descriptor
    uint16_t hints[HINTS]; // by ports: the descriptor that was found last
};

int user_engine_load(struct error *err)
{
    return library_load(LIBRARY_SLIRP, SLIRP_FUNCTIONS(LIBRARY_NAME), &library, err);
}

// ---- sockets from the relay ----

// Returns the socket of the relay's answer, or -errno.
static int user_engine_call(struct user_engine *e, struct user_call *call)
{
    int fd;
    if (send(e->calls, call, sizeof(*call), MSG_NOSIGNAL) != sizeof(*call) ||
        descriptor_message_receive(e->calls, call, sizeof(*call), &fd, 0) != sizeof(*call))
        return -ECONNREFUSED;
    if (fd >= 0)
        return fd;
    return call->error ? -call->error : -EMFILE;
}

// The machine's limit exceeds a NIC's, so that one full engine can't lock out the others.
static unsigned user_engine_limit(const struct user_engine *e)
{
    const int left = (int)e->limit * 5 / 4 - user_usage_exchange(USER_CONNECTIONS, (int)e->count);
    return MIN(e->limit, (unsigned)MAX(left, 0));
}

// Strangers must not take all places, or the guest couldn't connect anywhere.
static unsigned user_engine_limit_for_clients(const struct user_engine *e)
{
    const unsigned limit = user_engine_limit(e);
    return limit - limit / OUTGOING_SHARE;
}

static bool user_engine_has_space(struct user_engine *e, unsigned limit)
{
    if (e->count >= limit)
        e->reached |= USER_LIMIT_CONNECTIONS;
    return e->count < limit;
}

// With `resets`, closing the socket resets its connection, even if this process is killed.
static void user_engine_set_linger(int fd, bool resets)
{
    const struct linger linger = {.l_onoff = resets};
    setsockopt(fd, SOL_SOCKET, SO_LINGER, &linger, sizeof(linger));
}

// The peer must not take an aborted connection for a complete one. So it gets a reset, unless
// user_engine_finish() has passed on the guest's FIN.
static struct user_connection *user_engine_open(struct user_engine *e, int fd,
                                                const struct user_ends *ends)
{
    user_engine_set_linger(fd, true);
    e->connections[fd] = (struct user_connection){.is_open = true, .ends = *ends};
    user_buffers_add(fd);
    user_usage_exchange(USER_CONNECTIONS, (int)++e->count);
    e->highest = MAX(e->highest, fd);
    return &e->connections[fd];
}

// Returns the connection of a TCP segment, or NULL.
static struct user_connection *user_engine_find(struct user_engine *e, const struct user_frame *f)
{
    uint16_t *hint = &e->hints[(f->ends.guest_port * 31u + f->ends.remote_port) % HINTS];
    for (int i = -1; f->protocol == IPPROTO_TCP && i <= e->highest; i++) {
        struct user_connection *c = &e->connections[i < 0 ? *hint : i];
        if (c->is_open && memcmp(&c->ends, &f->ends, sizeof(f->ends)) == 0) {
            *hint = (uint16_t)(c - e->connections);
            return c;
        }
    }
    return NULL;
}

// Sends the guest's FIN to the peer. libslirp also comes here after a failed write, and would then
// send the guest a FIN.
static void user_engine_finish(struct user_engine *e, int fd)
{
    if (user_engine_filter_shutdown(fd, SHUT_WR) == 0)
        user_engine_set_linger(fd, false);
    else
        e->connections[fd].must_reset = true;
}

// libslirp connects only while it handles the guest's SYN, for which user_engine_admit() has
// already obtained a socket. Returns that socket, which then belongs to libslirp.
static int user_engine_hand_over(struct user_engine *e)
{
    const int fd = e->outgoing;
    struct user_connection *c = user_engine_open(e, fd, &e->input_frame.ends);
    user_connection_from_guest(c, &e->input_frame, e->input);
    c->syn = e->input_length <= USER_FRAME_SMALL ? malloc(sizeof(*c->syn)) : NULL;
    if (c->syn) {
        c->syn->length = e->input_length;
        memcpy(c->syn->bytes, e->input, e->input_length);
    }
    e->outgoing = -1;
    return fd;
}

static void user_engine_give_address(const struct user_engine *e, const long arguments[3])
{
    socklen_t *size = (socklen_t *)arguments[2]; // NOLINT(performance-no-int-to-ptr)
    *size = MIN(*size, socket_address_size(&e->client_address));
    memcpy((void *)arguments[1], &e->client_address, *size); // NOLINT(performance-no-int-to-ptr)
}

static long user_engine_emulate(void *opaque, long number, const long arguments[3])
{
    struct user_engine *e = opaque;
    const int fd = (int)arguments[0], client = e->client;
    switch (number) {
    case SYS_socket: // a listener only needs a placeholder, which uses a spare descriptor
        return e->outgoing >= 0 ? user_engine_hand_over(e) : dup(e->epoll);
    case SYS_connect: // never ECONNREFUSED, after which libslirp 4.7 frees the SYN twice
        return e->connections[fd].is_open ? -EINPROGRESS : -ENETUNREACH;
    case SYS_shutdown:
        if (arguments[1] != SHUT_WR)
            return user_engine_filter_shutdown(fd, (int)arguments[1]);
        if (!e->connections[fd].is_shut_down)
            user_engine_finish(e, fd);
        e->connections[fd].is_shut_down = true;
        return 0;
    case SYS_getsockname: // slirp_remove_hostxfwd() finds the listener by this address
        user_engine_give_address(e, arguments);
        return 0;
    default: // accept
        user_engine_give_address(e, arguments);
        e->client = -1;
        return client < 0 ? -EAGAIN : client;
    }
}

// ---- frames for the guest ----

static void user_engine_put(struct user_engine *e, const uint8_t *frame, size_t length)
{
    if (user_stream_queued(&e->relay) < QUEUE_LIMIT)
        user_stream_put(&e->relay, frame, length);
}

// libslirp's questions for the guest's MAC address are answered here, because the guest may be on
// another host. The relay beside the guest puts the right address into each frame.
static ssize_t user_engine_send_packet(const void *frame, size_t length, void *opaque)
{
    struct user_engine *e = opaque;
    const struct user_frame f = user_frame_read(frame, length, false);
    uint8_t dhcp[USER_FRAME_HEADERS + USER_DHCP_LIMIT];
    struct user_saved_frame answer;
    answer.length = user_frame_answer_neighbour(frame, length, answer.bytes);
    struct user_connection *c = user_engine_find(e, &f);
    // libslirp answers a reset for an unknown connection with another one, which TCP forbids.
    const bool answers_reset = f.resets && e->input && e->input_frame.resets;
    if (answers_reset || (c && !user_connection_note_segment(c, &f)))
        return (ssize_t)length;
    if (c && !user_buffers_count((int)(c - e->connections), USER_RECEIVE, f.data_length))
        e->reached |= USER_LIMIT_BUFFERS;
    if (answer.length && e->answer_count < NEIGHBOUR_ANSWERS)
        e->answers[e->answer_count++] = answer;
    else if (f.protocol == IPPROTO_UDP)
        user_engine_put(e, dhcp, user_frame_add_dhcp_mtu(&f, frame, dhcp));
    else if (c && user_stream_queued(&e->relay) < QUEUE_LIMIT)
        user_connection_to_guest(c, &f, frame, length, &e->relay);
    else if (!answer.length)
        user_engine_put(e, frame, length);
    return (ssize_t)length;
}

static void user_engine_answer_neighbours(struct user_engine *e)
{
    if (!e->answer_count)
        return;
    while (e->answer_count) {
        const struct user_saved_frame answer = e->answers[--e->answer_count];
        library.slirp_input(e->slirp, answer.bytes, (int)answer.length);
    }
    library.slirp_pollfds_poll(e->slirp, true, NULL, e); // sends the frames that have waited
}

// ---- libslirp's descriptors ----

static void user_engine_register(struct user_engine *e, int fd, uint32_t events)
{
    struct user_connection *c = &e->connections[fd];
    int operation = c->registered ? EPOLL_CTL_MOD : EPOLL_CTL_ADD;
    if (events == c->registered)
        return;
    if (!events)
        operation = EPOLL_CTL_DEL;
    epoll_ctl(e->epoll, operation, fd, &(struct epoll_event){.events = events, .data.fd = fd});
    c->registered = events;
}

// SLIRP_POLL_PRI is never reported, so libslirp takes urgent data as ordinary data.
static int user_engine_add_poll(int fd, int events, void *opaque)
{
    struct user_engine *e = opaque;
    struct user_connection *c = &e->connections[fd];
    c->turn = e->turn;
    c->wanted = (events & SLIRP_POLL_IN ? EPOLLIN : 0) | (events & SLIRP_POLL_OUT ? EPOLLOUT : 0);
    c->ready = c->is_open ? 0 : EPOLLIN; // a listener exists only while its client waits
    c->is_offered = false;
    if (c->is_open && c->wanted & ~c->registered)
        user_engine_register(e, fd, c->wanted | (c->rest.length ? EPOLLOUT : 0));
    return fd;
}

static int user_engine_get_revents(int fd, void *opaque)
{
    const struct user_connection *c = &((struct user_engine *)opaque)->connections[fd];
    return (c->ready & EPOLLIN ? SLIRP_POLL_IN : 0) | (c->ready & EPOLLOUT ? SLIRP_POLL_OUT : 0);
}

static void user_engine_forget(struct user_engine *e, int fd)
{
    struct user_connection *c = &e->connections[fd];
    user_engine_register(e, fd, 0);
    free(c->syn);
    byte_writer_free(&c->rest);
    *c = (struct user_connection){0};
    user_buffers_remove(fd);
    user_usage_exchange(USER_CONNECTIONS, (int)--e->count);
}

// The guest can't free an orphan's slot, so a peer that doesn't read must not keep it forever.
// After the machine stops, new clients may be waiting for its next run's engine.
static void user_engine_set_orphan_timeout(const struct user_engine *e, int fd)
{
    const bool is_crowded = e->connections[fd].is_client &&
                            (e->has_clients || e->relay.is_broken) &&
                            e->count >= user_engine_limit_for_clients(e);
    const int timeout_ms = is_crowded ? CROWDED_TIMEOUT_MS : USER_ENGINE_DELIVERY_MS;
    setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &timeout_ms, sizeof(timeout_ms));
}

// libslirp is about to close the descriptor. A copy stays until the peer has the guest's last
// bytes, which would otherwise occupy the kernel without counting toward any limit.
static void user_engine_unregister(int fd, void *opaque)
{
    struct user_engine *e = opaque;
    uint8_t reset[USER_FRAME_SMALL];
    struct user_connection *c = fd < 0 ? NULL : &e->connections[fd];
    if (!c || !c->is_open)
        return;
    if (c->is_offered && !(e->input && e->input_frame.resets)) // this ends the relay's flow
        user_engine_put(e, reset, user_frame_write_segment(&c->ends, TH_RST, 0, 0, false, reset));
    int queued = 0;
    if (c->is_shut_down && !c->must_reset)
        ioctl(fd, SIOCOUTQ, &queued);
    const int copy = c->rest.length || queued ? dup(fd) : -1;
    if (copy >= 0) {
        struct user_connection *orphan = user_engine_open(e, copy, &(struct user_ends){0});
        orphan->is_orphan = true;
        orphan->is_client = c->is_client;
        orphan->rest = c->rest;
        orphan->rest_written = c->rest_written;
        c->rest = (struct byte_writer){0};
        user_engine_set_linger(copy, orphan->rest.length);
        user_engine_set_orphan_timeout(e, copy);
        user_buffers_finish(copy, (int)orphan->rest.length);
        user_engine_register(e, copy, EPOLLIN | EPOLLOUT | EPOLLET);
    }
    user_engine_forget(e, fd);
}

// Returns libslirp's timeout in milliseconds.
static uint32_t user_engine_begin_turn(struct user_engine *e)
{
    uint32_t timeout_ms = UINT32_MAX;
    e->turn++;
    library.slirp_pollfds_fill(e->slirp, &timeout_ms, user_engine_add_poll, e);
    return timeout_ms;
}

// ---- the ends of connections ----

// Makes libslirp close the connection, as if the guest had reset it.
static void user_engine_drop(struct user_engine *e, struct user_connection *c)
{
    uint8_t reset[USER_FRAME_SMALL];
    const size_t length =
        user_frame_write_segment(&c->ends, TH_RST, c->guest_acknowledged, c->sent_end, true, reset);
    library.slirp_input(e->slirp, reset, (int)length);
}

// The guest must not take a broken connection for a complete one, nor wait for it.
static void user_engine_reset_if_broken(struct user_engine *e, struct user_connection *c)
{
    uint8_t reset[USER_FRAME_SMALL];
    if (!c->must_reset)
        return;
    user_engine_put(e, reset,
                    user_frame_write_segment(&c->ends, TH_RST, c->sent_end, c->guest_acknowledged,
                                             false, reset));
    user_engine_drop(e, c);
}

static void user_engine_write_rest(struct user_engine *e, int fd)
{
    struct user_connection *c = &e->connections[fd];
    const ssize_t n = send(fd, c->rest.data + c->rest_written, c->rest.length - c->rest_written,
                           MSG_DONTWAIT | MSG_NOSIGNAL);
    const bool has_failed = n < 0 && errno != EAGAIN;
    c->rest_written += (size_t)MAX(n, 0);
    if (!has_failed && c->rest_written < c->rest.length)
        return;
    byte_writer_free(&c->rest);
    if (has_failed)
        c->must_reset = true;
    else if (!c->is_cut_off)
        user_engine_finish(e, fd);
}

// Sends the guest's remaining bytes, and closes the socket once the peer has them all.
static void user_engine_deliver(struct user_engine *e, int fd)
{
    struct user_connection *c = &e->connections[fd];
    union socket_address peer;
    int queued = 0;
    if (c->rest.length)
        user_engine_write_rest(e, fd);
    // Nobody reads from an orphan, so incoming data must cause a reset, as it does after close().
    if (!c->is_orphan || recv(fd, &(char){0}, 1, MSG_DONTWAIT | MSG_PEEK) <= 0)
        ioctl(fd, SIOCOUTQ, &queued);
    const bool is_connected = getpeername(fd, &peer.any, &(socklen_t){sizeof(peer)}) == 0;
    if (is_connected && (c->rest.length || queued))
        return;
    user_engine_forget(e, fd);
    close(fd);
}

// Once both sides have sent their FIN, libslirp closes the socket, and drops the bytes that a slow
// peer hasn't taken yet. So after the guest's FIN, libslirp writes them to a socket pair that takes
// the socket's place for a moment, and the engine passes them on automatically.
static void user_engine_take_rest(struct user_engine *e, struct user_connection *c)
{
    uint8_t piece[16384];
    const int fd = (int)(c - e->connections);
    library.slirp_pollfds_poll(e->slirp, true, NULL, e); // runs the timers that are due
    if (!c->is_open)
        return;
    auto_close int socket = dup(fd);
    c->is_shut_down = e->is_draining = true;
    while (socket >= 0) {
        user_engine_begin_turn(e);
        if (c->turn != e->turn || !(c->wanted & EPOLLOUT))
            break;
        c->ready = EPOLLOUT;
        dup2(e->drain[0], fd);
        library.slirp_pollfds_poll(e->slirp, false, user_engine_get_revents, e);
        dup2(socket, fd);
        for (ssize_t n; (n = recv(e->drain[1], piece, sizeof(piece), MSG_DONTWAIT)) > 0;)
            byte_writer_bytes(&c->rest, piece, (size_t)n);
    }
    e->is_draining = false;
    if (socket >= 0 && c->rest.length && !c->rest.failed) {
        user_engine_register(e, fd, c->registered | EPOLLOUT);
        return;
    }
    byte_writer_free(&c->rest);
    c->must_reset = true;
}

// The guest forgets a closed connection after a while, even if the peer never closes its side. A
// keepalive probe then gets a reset, which frees the place. Otherwise, the guest's answer keeps
// libslirp from closing a half-closed connection after ten minutes of silence.
static void user_engine_probe_guest(struct user_engine *e)
{
    uint8_t probe[USER_FRAME_SMALL];
    for (struct user_connection *c = e->connections; c <= e->connections + e->highest; c++) {
        user_engine_reset_if_broken(e, c);
        // At the limit, also look for established connections that the guest lost in a reset.
        const bool may_be_lost = e->reached & USER_LIMIT_CONNECTIONS && c->sent_acknowledged;
        if (c->is_silent && (may_be_lost || c->has_sent_fin != c->has_guest_fin))
            user_engine_put(e, probe,
                            user_frame_write_segment(&c->ends, 0, c->sent_acknowledged - 1,
                                                     c->guest_acknowledged, false, probe));
        c->is_silent = c->is_open;
        if (c->is_orphan)
            user_engine_set_orphan_timeout(e, (int)(c - e->connections));
    }
}

// ---- events of the sockets ----

// An error counts as the events that libslirp waits for. With SLIRP_POLL_ERR, libslirp would read
// even if its buffer is full, and abort.
static void user_engine_take_event(struct user_engine *e, const struct epoll_event *event)
{
    const int fd = event->data.fd;
    struct user_connection *c = &e->connections[fd];
    const uint8_t wanted = c->turn == e->turn ? c->wanted : 0;
    // The client has given up before the guest has answered. libslirp would keep asking, and a
    // guest that is booting would get all such connections at the same time.
    if (c->is_offered) {
        user_engine_register(e, fd, 0);
        user_engine_drop(e, c);
        return;
    }
    c->has_error |= (event->events & EPOLLERR) != 0;
    if (c->rest.length)
        user_engine_write_rest(e, fd);
    c->ready = event->events & (EPOLLERR | EPOLLHUP) ? wanted : (uint8_t)(event->events & wanted);
    // libslirp only announces a window that grew by two segments, which never happens with a large
    // MTU, so the guest would wait 200 ms to probe it.
    if (!c->syn && c->library_window < UINT16_MAX && c->ready & EPOLLOUT && !c->is_shut_down)
        c->owes_ack = e->owes_acks = true;
    if (c->ready != event->events)
        user_engine_register(e, fd, wanted | (c->rest.length ? EPOLLOUT : 0));
}

// A segment far outside the window makes libslirp send an acknowledgment.
static void user_engine_force_ack(struct user_engine *e, const struct user_connection *c)
{
    uint8_t probe[USER_FRAME_SMALL];
    const size_t length = user_frame_write_segment(&c->ends, 0, c->guest_acknowledged + (1u << 30),
                                                   c->sent_acknowledged, true, probe);
    library.slirp_input(e->slirp, probe, (int)length);
}

// The same, but the guest only receives the acknowledgment if it moves the window.
static void user_engine_update_window(struct user_engine *e, struct user_connection *c)
{
    c->is_unsolicited = true;
    user_engine_force_ack(e, c);
    c->is_unsolicited = false;
}

// Runs at the start of a turn, when the events that libslirp wants reveal which buffers are empty.
static void user_engine_acknowledge(struct user_engine *e)
{
    for (struct user_connection *c = e->connections; c <= e->connections + e->highest; c++) {
        if (!c->owes_ack)
            continue;
        c->owes_ack = false;
        c->is_drained = c->turn != e->turn || !(c->wanted & EPOLLOUT);
        user_engine_update_window(e, c);
        c->is_drained = false;
    }
    e->owes_acks = false;
    user_engine_answer_neighbours(e);
    user_stream_flush(&e->relay);
}

// ---- frames of the guest ----

static void user_engine_after_guest_segment(struct user_engine *e, struct user_connection *c)
{
    if (!user_buffers_count((int)(c - e->connections), USER_SEND, e->input_frame.data_length))
        e->reached |= USER_LIMIT_BUFFERS;
    e->owes_acks |= c->owes_ack;
    const bool has_finished = c->has_guest_fin && c->guest_acknowledged == c->guest_end;
    if (has_finished && !c->is_shut_down)
        user_engine_take_rest(e, c);
    user_engine_reset_if_broken(e, c);
    // libslirp would keep a closed connection and its socket for ten more seconds. That would limit
    // the rate of short connections, and slow all others down.
    if (has_finished && c->has_sent_fin && c->sent_acknowledged == c->sent_end)
        user_engine_drop(e, c);
}

// Of the frames for the guest's own network, libslirp needs only these two kinds.
static bool user_engine_is_for_library(const struct user_frame *f, const uint8_t *frame)
{
    return f->protocol || (f->header && frame[f->header] == ND_ROUTER_SOLICIT);
}

// Obtains the socket for a SYN before libslirp sees it, because libslirp's error paths aren't safe.
// Returns false after rejecting the connection.
static bool user_engine_admit(struct user_engine *e, const uint8_t *frame, size_t length)
{
    uint8_t answer[USER_FRAME_SMALL];
    const struct user_frame *f = &e->input_frame;
    struct user_call call = {.kind = USER_CALL_CONNECT, .ends = f->ends};
    struct user_connection *c = user_engine_find(e, f);
    if (c && c->has_sent_fin && c->has_guest_fin) // the guest is reusing a closed connection's port
        user_engine_drop(e, c);
    if (c && c->is_open)
        return true;
    const int fd =
        user_engine_has_space(e, user_engine_limit(e)) ? user_engine_call(e, &call) : -ECONNREFUSED;
    if (fd >= 0)
        e->outgoing = fd;
    else if (fd == -ECONNREFUSED)
        user_engine_put(e, answer, user_frame_reset(frame, length, answer));
    else
        user_engine_put(e, answer, user_frame_write_error(&f->ends, -fd, frame, length, answer));
    return fd >= 0;
}

// Data beyond libslirp's own window would make it miscalculate all later windows, so ask it to
// extend the window first. That only fails after a loss, or if the guest exceeds our window too.
static bool user_engine_fit_segment(struct user_engine *e, struct user_connection *c)
{
    const struct user_frame *f = &e->input_frame;
    const uint32_t end = f->sequence + f->data_length;
    if (!f->data_length || f->synchronizes ||
        (int32_t)(end - c->guest_acknowledged) <= c->library_window)
        return true;
    user_engine_update_window(e, c);
    const bool fits = (int32_t)(end - c->guest_acknowledged) <= c->library_window;
    if (!fits) // TCP acknowledges every segment that it discards, including window probes
        user_engine_force_ack(e, c);
    return fits;
}

static void user_engine_take_frame(struct user_engine *e, uint8_t *frame, size_t length)
{
    uint8_t answer[USER_FRAME_SMALL];
    e->input_frame = user_frame_read(frame, length, true);
    if (!user_engine_is_for_library(&e->input_frame, frame)) {
        user_engine_put(e, answer, user_frame_answer_neighbour(frame, length, answer));
        return;
    }
    if (e->input_frame.opens && !user_engine_admit(e, frame, length))
        return;
    e->input = frame;
    e->input_length = length;
    struct user_connection *c = user_engine_find(e, &e->input_frame);
    if (c)
        user_connection_from_guest(c, &e->input_frame, frame);
    if (!c || user_engine_fit_segment(e, c))
        library.slirp_input(e->slirp, frame, (int)length);
    e->input = NULL;
    descriptor_close(&e->outgoing); // still open if libslirp discarded a malformed SYN
    user_engine_answer_neighbours(e);
    if (c && c->is_open && !c->is_orphan) // libslirp may have closed it
        user_engine_after_guest_segment(e, c);
}

static void user_engine_read_frames(struct user_engine *e)
{
    size_t length;
    user_stream_fill(&e->relay);
    for (uint8_t *frame; (frame = user_stream_next(&e->relay, &length));) {
        if (length == USER_ENGINE_NOTICE_SIZE)
            e->has_clients = true;
        else
            user_engine_take_frame(e, frame, length);
    }
}

// libslirp forgets the options of a SYN while it connects, and would send segments that are larger
// than the guest's MTU. It does read them in a repeated SYN.
static void user_engine_repeat_syn(struct user_engine *e, struct user_connection *c)
{
    auto_free struct user_saved_frame *syn = c->syn;
    c->syn = NULL;
    if (syn)
        library.slirp_input(e->slirp, syn->bytes, (int)syn->length);
}

// ---- clients of published ports ----

// libslirp opens a connection to the guest only for a listener of its own. So each client gets a
// listener for one turn, whose accept() returns that client.
static void user_engine_offer(struct user_engine *e, int client, const struct user_ends *ends)
{
    const union socket_address guest = user_address_make(ends->guest, ends->guest_port);
    const socklen_t size = socket_address_size(&guest);
    e->client = client;
    e->client_address = user_address_make(ends->remote, ends->remote_port);
    struct user_connection *c = user_engine_open(e, client, ends);
    c->is_client = c->is_offered = true;
    user_engine_register(e, client, EPOLLERR);
    if (library.slirp_add_hostxfwd(e->slirp, &e->client_address.any, size, &guest.any, size, 0) ==
        0) {
        user_engine_begin_turn(e);
        library.slirp_pollfds_poll(e->slirp, false, user_engine_get_revents, e);
        library.slirp_remove_hostxfwd(e->slirp, &e->client_address.any, size, 0);
        user_engine_answer_neighbours(e);
    }
    if (e->client >= 0) {
        user_engine_unregister(client, e);
        close(client);
    }
}

// At the limit, clients wait in the backlog of their port.
static void user_engine_accept(struct user_engine *e)
{
    const unsigned limit = user_engine_limit_for_clients(e); // also renews our usage entry
    for (unsigned i = 0; i < ACCEPTS && e->has_clients && user_engine_has_space(e, limit); i++) {
        struct user_call call = {.kind = USER_CALL_ACCEPT};
        const int client = user_engine_call(e, &call);
        if (client >= 0)
            user_engine_offer(e, client, &call.ends);
        e->has_clients = client >= 0;
    }
}

// ---- the loop ----

static int64_t user_engine_now_ms(void)
{
    return (int64_t)(clock_monotonic_ns() / NSEC_PER_MSEC);
}

// Waits for the next events, and returns their number. The sockets are left out while the relay
// doesn't take its frames.
static int user_engine_wait(struct user_engine *e, const int polls[2], struct epoll_event *events)
{
    const uint32_t asked_ms = user_engine_begin_turn(e);
    if (e->owes_acks)
        user_engine_acknowledge(e);
    int64_t timeout_ms = MAX(e->advertise_at_ms - user_engine_now_ms(), 0);
    if (e->count || e->has_clients) // no event covers orphans or other engines
        timeout_ms = MIN(timeout_ms, PROBE_INTERVAL_MS);
    if (asked_ms < IDLE_TIMEOUT_MS)
        timeout_ms = MIN(timeout_ms, asked_ms);
    if (e->has_clients && e->count < user_engine_limit_for_clients(e))
        timeout_ms = 0;
    const uint8_t for_relay = EPOLLIN | (user_stream_queued(&e->relay) ? EPOLLOUT : 0);
    user_engine_register(e, e->relay.fd, for_relay);
    const int count = epoll_wait(polls[user_stream_queued(&e->relay) > CONGESTED], events, EVENTS,
                                 (int)MIN(timeout_ms, INT32_MAX));
    return MAX(count, 0);
}

static void user_engine_serve(struct user_engine *e, const int polls[2])
{
    struct epoll_event events[EVENTS];
    bool has_frames = false, has_sockets = false;
    const int count = user_engine_wait(e, polls, events);
    for (int i = 0; i < count; i++) {
        if (events[i].data.fd == e->relay.fd) {
            has_frames = events[i].events & ~(uint32_t)EPOLLOUT;
        } else if (e->connections[events[i].data.fd].is_orphan) {
            user_engine_deliver(e, events[i].data.fd);
        } else {
            user_engine_take_event(e, &events[i]);
            has_sockets = true;
        }
    }
    library.slirp_pollfds_poll(e->slirp, !has_sockets, user_engine_get_revents, e);
    for (int i = 0; i < count; i++) {
        user_engine_repeat_syn(e, &e->connections[events[i].data.fd]);
        user_engine_reset_if_broken(e, &e->connections[events[i].data.fd]);
    }
    user_engine_answer_neighbours(e);
    if (has_frames)
        user_engine_read_frames(e);
    user_engine_accept(e);
    const struct user_call report = {.kind = USER_CALL_AT_LIMIT, .limits = e->reached};
    if (e->reported != e->reached)
        send(e->calls, &report, sizeof(report), MSG_NOSIGNAL);
    e->reported = e->reached;
    const int64_t now_ms = user_engine_now_ms();
    if (e->count && now_ms >= e->probe_at_ms && user_stream_queued(&e->relay) <= CONGESTED) {
        user_engine_probe_guest(e);
        if (user_usage_exchange(USER_CONNECTIONS, (int)e->count)) // another NIC is in use
            user_buffers_reclaim((uint64_t)now_ms);
        e->probe_at_ms = now_ms + PROBE_INTERVAL_MS;
        e->reached = e->reported = 0; // the relay decides when to log a limit again
    }
    if (now_ms >= e->advertise_at_ms)
        library.slirp_handle_timer(e->slirp, SLIRP_TIMER_RA, NULL);
    user_stream_flush(&e->relay);
}

// ---- the end ----

// The guest has seen its bytes acknowledged, so the peers get them before the FIN or the reset.
// `idle` is an epoll set without events.
static void user_engine_deliver_all(struct user_engine *e, int idle)
{
    const int64_t end_ms = user_engine_now_ms() + USER_ENGINE_DELIVERY_MS;
    for (struct user_connection *c = e->connections; c <= e->connections + e->highest; c++) {
        c->is_cut_off = c->is_open && !c->is_orphan && !c->is_shut_down;
        if (c->is_cut_off)
            user_engine_take_rest(e, c);
        if (c->is_open)
            user_buffers_finish((int)(c - e->connections), (int)c->rest.length);
    }
    while (e->count && user_engine_now_ms() < end_ms) {
        for (int fd = 0; fd <= e->highest; fd++)
            if (e->connections[fd].is_open) {
                user_engine_set_orphan_timeout(e, fd);
                user_engine_deliver(e, fd);
            }
        user_usage_exchange(USER_CONNECTIONS, (int)e->count);
        // Each pass checks every socket, so poll less often when there are many.
        epoll_wait(idle, &(struct epoll_event){0}, 1,
                   e->count ? DELIVERY_POLL_MS + (int)e->count / 4 : 0);
    }
    // Otherwise, the remaining data would stay in the kernel without counting toward any limit.
    for (int fd = 0; fd <= e->highest; fd++)
        user_engine_set_linger(fd, true);
}

// ---- starting ----

static int64_t user_engine_clock(void *opaque)
{
    struct user_engine *e = opaque;
    if (!e->is_draining)
        e->library_time_ns = (int64_t)clock_monotonic_ns();
    return e->library_time_ns;
}

// The only timer is that of router advertisements.
static void *user_engine_new_timer(SlirpTimerId id, void *timer_opaque, void *opaque)
{
    return id == SLIRP_TIMER_RA ? opaque : NULL;
}

static void user_engine_set_timer(void *timer, int64_t at_ms, void *opaque)
{
    if (timer)
        ((struct user_engine *)opaque)->advertise_at_ms = at_ms;
}

static void user_engine_ignore_error(const char *message, void *opaque)
{
}

// GLib's own handler needs system calls that the filter rejects, so any warning would be fatal.
static void user_engine_ignore_log(const char *domain, int level, const char *message, void *opaque)
{
}

static void user_engine_ignore_descriptor(int fd, void *opaque)
{
}

static void user_engine_ignore_notice(void *opaque)
{
}

static Slirp *user_engine_create_library(struct user_engine *e, const char *search)
{
    static const SlirpCb callbacks = {.send_packet = user_engine_send_packet,
                                      .guest_error = user_engine_ignore_error,
                                      .clock_get_ns = user_engine_clock,
                                      .timer_new_opaque = user_engine_new_timer,
                                      .timer_mod = user_engine_set_timer,
                                      .register_poll_fd = user_engine_ignore_descriptor,
                                      .unregister_poll_fd = user_engine_unregister,
                                      .notify = user_engine_ignore_notice};
    const char *domains[SEARCH_DOMAINS + 1] = {0};
    auto_free char *words = strdup(search);
    char *rest = words;
    for (unsigned i = 0; words && i < SEARCH_DOMAINS; i++)
        domains[i] = strtok_r(i ? NULL : words, " \t\n", &rest);
    SlirpConfig config = {.version = 4,
                          .in_enabled = true,
                          .vnetwork = user_address_make(USER_IPV4(10, 0, 2, 0), 0).ipv4.sin_addr,
                          .vnetmask.s_addr = htonl(0xffffff00),
                          .vhost = user_address_make(USER_GATEWAY_IPV4, 0).ipv4.sin_addr,
                          .vdhcp_start = user_address_make(USER_GUEST_IPV4, 0).ipv4.sin_addr,
                          .vnameserver = user_address_make(USER_DNS_IPV4, 0).ipv4.sin_addr,
                          .in6_enabled = true,
                          .vprefix_addr6 = user_address_make(USER_IPV6(2, 0), 0).ipv6.sin6_addr,
                          .vprefix_len = 64,
                          .vhost6 = user_address_make(USER_GATEWAY_IPV6, 0).ipv6.sin6_addr,
                          .vnameserver6 = user_address_make(USER_DNS_IPV6, 0).ipv6.sin6_addr,
                          .vdnssearch = domains[0] ? domains : NULL,
                          .if_mtu = USER_MTU,
                          .if_mru = USER_MTU,
                          .disable_host_loopback = true,
                          .disable_dns = true};
    library.g_log_set_default_handler(user_engine_ignore_log, NULL);
    return library.slirp_new(&config, &callbacks, e);
}

// What this allocates stays until the process exits.
int user_engine_run(const struct user_engine_options *options, struct error *err)
{
    struct rlimit files;
    // Each connection has two buffers of 128 KiB or more. As mappings, they take memory only as far
    // as they were used, and return it at their end.
    mallopt(M_MMAP_THRESHOLD, 100 << 10);
    mallopt(M_TRIM_THRESHOLD, 1 << 20);
    struct user_engine *e = calloc(1, sizeof(*e));
    // The second set has only the relay, for times of congestion.
    const int polls[2] = {epoll_create1(EPOLL_CLOEXEC), epoll_create1(EPOLL_CLOEXEC)};
    struct epoll_event relay = {.events = EPOLLIN | EPOLLOUT, .data.fd = options->frames};
    if (!e || polls[0] < 0 || getrlimit(RLIMIT_NOFILE, &files) != 0 ||
        socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0, e->drain) != 0 ||
        epoll_ctl(polls[1], EPOLL_CTL_ADD, options->frames, &relay) != 0) {
        free(e);
        return error_set_errno(err, errno, "cannot start libslirp");
    }
    e->calls = options->calls;
    e->epoll = polls[0];
    e->outgoing = -1;
    e->limit = (unsigned)MIN(files.rlim_max, DESCRIPTORS) - (DESCRIPTORS - USER_ENGINE_CONNECTIONS);
    e->advertise_at_ms = INT64_MAX;
    user_stream_open(&e->relay, options->frames, NET_FRAME_LIMIT);
    e->slirp = user_engine_create_library(e, options->search);
    int r = e->slirp ? user_engine_filter_enter(user_engine_emulate, e, DESCRIPTORS) : -EINVAL;
    if (r)
        return error_set_errno(err, -r, "cannot apply the seccomp filter for libslirp");
    send(e->calls, "", 1, MSG_NOSIGNAL);
    while (!e->relay.is_broken)
        user_engine_serve(e, polls);
    epoll_ctl(polls[1], EPOLL_CTL_DEL, options->frames, NULL);
    user_engine_deliver_all(e, polls[1]);
    return 0;
}
