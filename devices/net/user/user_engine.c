#include "devices/net/user/user_engine.h"

#include <errno.h>
#include <linux/if_ether.h>
#include <malloc.h>
#include <slirp/libslirp.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/param.h>
#include <sys/resource.h>
#include <sys/syscall.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/descriptor_message.h"
#include "base/library.h"
#include "devices/net/net_backend.h"
#include "devices/net/user/user_engine_filter.h"
#include "devices/net/user/user_socket.h"
#include "devices/net/user/user_stream.h"

#define SLIRP_FUNCTIONS(X)                                                                         \
    X(slirp_add_hostxfwd)                                                                          \
    X(slirp_handle_timer)                                                                          \
    X(slirp_input)                                                                                 \
    X(slirp_new)                                                                                   \
    X(slirp_pollfds_fill)                                                                          \
    X(slirp_pollfds_poll)                                                                          \
    X(slirp_remove_hostxfwd)

static struct {
    SLIRP_FUNCTIONS(LIBRARY_MEMBER)
} library;

enum {
    SPARE_DESCRIPTORS = 32,
    DESCRIPTORS = USER_ENGINE_CONNECTIONS + SPARE_DESCRIPTORS,
    EVENTS = 32,
    ACCEPTS = 16,           // in one turn of the loop
    CONGESTED = 256 << 10,  // with a longer queue to the relay, the sockets must wait
    QUEUE_LIMIT = 8 << 20,  // with a longer one, frames are dropped, and TCP repeats them
    IDLE_TIMEOUT_MS = 1000, // libslirp asks for this timeout when it has no timer
    SEARCH_DOMAINS = 8,
    NEIGHBOUR_ANSWERS = 8,
};

// What the engine knows about one of libslirp's descriptors.
struct user_connection {
    uint32_t turn;      // of the loop, in which libslirp has asked for `wanted`
    uint8_t wanted;     // EPOLLIN and EPOLLOUT
    uint8_t registered; // what epoll reports. It may be more, until such an event comes
    uint8_t ready;      // what has happened in this turn
    bool is_open;       // it is a socket from the relay
    bool is_offered;    // a client's connection that the guest hasn't accepted yet
    bool has_sent_fin;
    uint32_t sent_end; // the sequence number after that FIN, or after the SYN of an offer
    struct user_ends ends;
    struct user_saved_frame *syn; // the guest's, while the socket connects
};

struct user_saved_frame {
    size_t length;
    uint8_t bytes[USER_FRAME_SMALL];
};

struct user_engine {
    Slirp *slirp;
    struct user_stream relay;
    int calls, epoll;
    uint32_t turn;
    unsigned count, limit; // of connections
    int highest;           // of their descriptors
    bool has_clients;      // they wait at the relay
    bool has_reported_limit;
    int64_t advertise_at_ms; // the next router advertisement

    // The guest's frame that libslirp is handling, and what that has led to.
    const uint8_t *input;
    size_t input_length;
    struct user_frame input_frame;
    int finished; // the socket that was shut down for writing, or -1

    // The client that libslirp is accepting.
    int client;
    union user_address client_address;

    unsigned answer_count;
    struct user_saved_frame answers[NEIGHBOUR_ANSWERS]; // for libslirp, which isn't reentrant
    struct user_connection connections[DESCRIPTORS];    // by descriptor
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

static bool user_engine_has_space(struct user_engine *e)
{
    const struct user_call call = {.kind = USER_CALL_AT_LIMIT};
    if (e->count < e->limit)
        return true;
    if (!e->has_reported_limit)
        send(e->calls, &call, sizeof(call), MSG_NOSIGNAL);
    e->has_reported_limit = true;
    return false;
}

static struct user_connection *user_engine_open(struct user_engine *e, int fd,
                                                const struct user_ends *ends)
{
    e->connections[fd] = (struct user_connection){.is_open = true, .ends = *ends};
    e->count++;
    e->highest = MAX(e->highest, fd);
    return &e->connections[fd];
}

// libslirp connects only while it handles the guest's SYN, which therefore names the destination.
static long user_engine_connect(struct user_engine *e, int fd)
{
    struct user_call call = {.kind = USER_CALL_CONNECT, .ends = e->input_frame.ends};
    if (!e->input || !user_engine_has_space(e))
        return -ECONNREFUSED;
    auto_close int socket = user_engine_call(e, &call);
    if (socket < 0)
        return socket;
    if (dup2(socket, fd) < 0)
        return -errno;
    struct user_connection *c = user_engine_open(e, fd, &e->input_frame.ends);
    c->syn = e->input_length <= USER_FRAME_SMALL ? malloc(sizeof(*c->syn)) : NULL;
    if (c->syn) {
        c->syn->length = e->input_length;
        memcpy(c->syn->bytes, e->input, e->input_length);
    }
    return -EINPROGRESS;
}

static void user_engine_give_address(const struct user_engine *e, const long arguments[3])
{
    socklen_t *size = (socklen_t *)arguments[2]; // NOLINT(performance-no-int-to-ptr)
    *size = MIN(*size, user_address_size(&e->client_address));
    memcpy((void *)arguments[1], &e->client_address, *size); // NOLINT(performance-no-int-to-ptr)
}

static long user_engine_emulate(void *opaque, long number, const long arguments[3])
{
    struct user_engine *e = opaque;
    const int fd = (int)arguments[0], client = e->client;
    switch (number) {
    case SYS_socket: { // a placeholder, until connect() replaces it
        const int placeholder = dup(e->epoll);
        return placeholder < 0 ? -errno : placeholder;
    }
    case SYS_connect:
        return user_engine_connect(e, fd);
    case SYS_shutdown:
        if (arguments[1] == SHUT_WR)
            e->finished = fd;
        return user_engine_filter_shutdown(fd, (int)arguments[1]);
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

// libslirp offers no MTU, so this inserts the option after the message type. Large frames make the
// network several times as fast.
static void user_engine_put_dhcp(struct user_engine *e, const struct user_frame *f,
                                 const uint8_t *frame)
{
    enum { UDP_HEADER = 8, INSERT_AT = 240 + 3, LIMIT = 1472 };
    static const uint8_t option[] = {26, 2, USER_MTU >> 8, USER_MTU & 255};
    uint8_t message[LIMIT + sizeof(option)], out[USER_FRAME_HEADERS + sizeof(message)];
    const uint8_t *payload = frame + f->header + UDP_HEADER;
    size_t length = f->data_length;
    if (length <= INSERT_AT || length > LIMIT)
        return;
    memcpy(message, payload, INSERT_AT);
    memcpy(message + INSERT_AT, option, sizeof(option));
    memcpy(message + INSERT_AT + sizeof(option), payload + INSERT_AT, length - INSERT_AT);
    if (memcmp(message + length, "\0\0\0", sizeof(option)) != 0)
        length += sizeof(option); // otherwise, the option takes the place of padding
    length = user_frame_write_datagram(&f->ends, message, length, out);
    memcpy(out, frame, ETH_ALEN);
    user_engine_put(e, out, length);
}

static void user_engine_note_sequence(struct user_engine *e, const struct user_frame *f)
{
    for (struct user_connection *c = e->connections; c <= e->connections + e->highest; c++) {
        if (c->is_open && memcmp(&c->ends, &f->ends, sizeof(f->ends)) == 0) {
            c->has_sent_fin = f->finishes;
            c->sent_end = f->sequence + f->data_length + 1;
        }
    }
}

// libslirp's questions for the guest's MAC address are answered here, because the guest may be on
// another host. The relay beside the guest puts the right address into each frame.
static ssize_t user_engine_send_packet(const void *frame, size_t length, void *opaque)
{
    struct user_engine *e = opaque;
    const struct user_frame f = user_frame_read(frame, length, false);
    struct user_saved_frame answer;
    answer.length = user_frame_answer_neighbour(frame, length, answer.bytes);
    if (f.finishes || f.opens)
        user_engine_note_sequence(e, &f);
    if (answer.length && e->answer_count < NEIGHBOUR_ANSWERS)
        e->answers[e->answer_count++] = answer;
    else if (f.protocol == IPPROTO_UDP)
        user_engine_put_dhcp(e, &f, frame);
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

// ---- frames of the guest ----

// libslirp would keep a closed connection and its socket for ten more seconds. That would limit the
// rate of short connections, and slow all others down.
static void user_engine_skip_time_wait(struct user_engine *e, const struct user_frame *fin)
{
    uint8_t reset[USER_FRAME_SMALL];
    const struct user_connection *c = e->finished < 0 ? NULL : &e->connections[e->finished];
    if (!c || !c->has_sent_fin || c->sent_end != fin->acknowledged)
        return;
    const size_t length = user_frame_write_reset(&fin->ends, fin->sequence + fin->data_length + 1,
                                                 c->sent_end, true, reset);
    library.slirp_input(e->slirp, reset, (int)length);
}

// Of the frames for the guest's own network, libslirp needs only these two kinds.
static bool user_engine_is_for_library(const struct user_frame *f, const uint8_t *frame)
{
    enum { ROUTER_SOLICITATION = 133 };
    return f->protocol || (f->header && frame[f->header] == ROUTER_SOLICITATION);
}

static void user_engine_take_frame(struct user_engine *e, const uint8_t *frame, size_t length)
{
    uint8_t answer[USER_FRAME_SMALL];
    e->input_frame = user_frame_read(frame, length, true);
    if (!user_engine_is_for_library(&e->input_frame, frame)) {
        user_engine_put(e, answer, user_frame_answer_neighbour(frame, length, answer));
        return;
    }
    e->input = frame;
    e->input_length = length;
    e->finished = -1;
    library.slirp_input(e->slirp, frame, (int)length);
    e->input = NULL;
    if (e->input_frame.finishes)
        user_engine_skip_time_wait(e, &e->input_frame);
    user_engine_answer_neighbours(e);
}

static void user_engine_read_frames(struct user_engine *e)
{
    size_t length;
    user_stream_fill(&e->relay);
    for (const uint8_t *frame; (frame = user_stream_next(&e->relay, &length));) {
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

// ---- libslirp's descriptors ----

static void user_engine_register(struct user_engine *e, int fd, uint8_t events)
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
        user_engine_register(e, fd, c->wanted);
    return fd;
}

static int user_engine_get_revents(int fd, void *opaque)
{
    const struct user_connection *c = &((struct user_engine *)opaque)->connections[fd];
    return (c->ready & EPOLLIN ? SLIRP_POLL_IN : 0) | (c->ready & EPOLLOUT ? SLIRP_POLL_OUT : 0);
}

// The client has given up before the guest has answered. libslirp would go on asking, and a guest
// that is booting would get all such connections at once.
static void user_engine_withdraw_offer(struct user_engine *e, int fd)
{
    uint8_t reset[USER_FRAME_SMALL];
    const struct user_connection *c = &e->connections[fd];
    const size_t length = user_frame_write_reset(&c->ends, 0, c->sent_end, true, reset);
    user_engine_register(e, fd, 0);
    library.slirp_input(e->slirp, reset, (int)length);
}

// An error counts as the events that libslirp waits for. With SLIRP_POLL_ERR, libslirp would read
// even if its buffer is full, and abort.
static void user_engine_take_event(struct user_engine *e, const struct epoll_event *event)
{
    struct user_connection *c = &e->connections[event->data.fd];
    const uint8_t wanted = c->turn == e->turn ? c->wanted : 0;
    if (c->is_offered) {
        user_engine_withdraw_offer(e, event->data.fd);
        return;
    }
    c->ready = event->events & (EPOLLERR | EPOLLHUP) ? wanted : (uint8_t)(event->events & wanted);
    if (c->ready != event->events)
        user_engine_register(e, event->data.fd, wanted);
}

// libslirp is about to close the descriptor.
static void user_engine_unregister(int fd, void *opaque)
{
    struct user_engine *e = opaque;
    uint8_t reset[USER_FRAME_SMALL];
    struct user_connection *c = fd < 0 ? NULL : &e->connections[fd];
    if (!c || !c->is_open)
        return;
    // The peer must not take an aborted connection for a complete one.
    const bool is_reset = e->input && e->input_frame.resets;
    const struct linger linger = {.l_onoff = is_reset || c->is_offered};
    setsockopt(fd, SOL_SOCKET, SO_LINGER, &linger, sizeof(linger));
    if (c->is_offered && !is_reset) // the guest hasn't answered; this ends the relay's flow
        user_engine_put(e, reset, user_frame_write_reset(&c->ends, 0, 0, false, reset));
    user_engine_register(e, fd, 0);
    free(c->syn);
    *c = (struct user_connection){0};
    e->count--;
}

// Returns libslirp's timeout in milliseconds.
static uint32_t user_engine_begin_turn(struct user_engine *e)
{
    uint32_t timeout_ms = UINT32_MAX;
    e->turn++;
    library.slirp_pollfds_fill(e->slirp, &timeout_ms, user_engine_add_poll, e);
    return timeout_ms;
}

// libslirp opens a connection to the guest only for a listener of its own. So each client gets a
// listener for one turn, whose accept() returns that client.
static void user_engine_offer(struct user_engine *e, int client, const struct user_ends *ends)
{
    const union user_address guest = user_address_make(ends->guest, ends->guest_port);
    const socklen_t size = user_address_size(&guest);
    e->client = client;
    e->client_address = user_address_make(ends->remote, ends->remote_port);
    user_engine_open(e, client, ends)->is_offered = true;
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
    for (unsigned i = 0; i < ACCEPTS && e->has_clients && user_engine_has_space(e); i++) {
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
    int64_t timeout_ms = MAX(e->advertise_at_ms - user_engine_now_ms(), 0);
    if (asked_ms < IDLE_TIMEOUT_MS)
        timeout_ms = MIN(timeout_ms, asked_ms);
    if (e->has_clients && e->count < e->limit)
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
        } else {
            user_engine_take_event(e, &events[i]);
            has_sockets = true;
        }
    }
    library.slirp_pollfds_poll(e->slirp, !has_sockets, user_engine_get_revents, e);
    for (int i = 0; i < count; i++)
        user_engine_repeat_syn(e, &e->connections[events[i].data.fd]);
    user_engine_answer_neighbours(e);
    if (has_frames)
        user_engine_read_frames(e);
    user_engine_accept(e);
    if (user_engine_now_ms() >= e->advertise_at_ms)
        library.slirp_handle_timer(e->slirp, SLIRP_TIMER_RA, NULL);
    user_stream_flush(&e->relay);
}

// ---- starting ----

static int64_t user_engine_clock(void *opaque)
{
    return (int64_t)clock_monotonic_ns();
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
    return library.slirp_new(&config, &callbacks, e);
}

// What this allocates stays until the process ends.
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
        epoll_ctl(polls[1], EPOLL_CTL_ADD, options->frames, &relay) != 0) {
        free(e);
        return error_set_errno(err, errno, "starting libslirp");
    }
    e->calls = options->calls;
    e->epoll = polls[0];
    e->limit = (unsigned)MIN(files.rlim_max, DESCRIPTORS) - SPARE_DESCRIPTORS;
    e->advertise_at_ms = INT64_MAX;
    user_stream_open(&e->relay, options->frames, NET_FRAME_LIMIT);
    e->slirp = user_engine_create_library(e, options->search);
    int r = e->slirp ? user_engine_filter_enter(user_engine_emulate, e, DESCRIPTORS) : -EINVAL;
    if (r)
        return error_set_errno(err, -r, "confining libslirp with a seccomp filter");
    send(e->calls, "", 1, MSG_NOSIGNAL);
    while (!e->relay.is_broken)
        user_engine_serve(e, polls);
    return 0;
}
