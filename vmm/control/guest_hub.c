#include "vmm/control/guest_hub.h"

#include <fcntl.h>
#include <sys/epoll.h>
#include <sys/param.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/descriptor_message.h"
#include "base/net/tcp.h"
#include "base/wait_ready.h"
#include "vmm/panic_watch.h"

enum {
    CLIENTS_LIMIT = 64,
    ROUTES_LIMIT = 256,
    QUEUE_LIMIT = 10 << 20, // for the guest: more than the windows of all clients
    READ_SIZE = 32 << 10,
    LINK_SILENCE_MS = 120000,
    LAST_FRAMES_MS = 1000,
    SWITCH_MS = 10000,
};

// What goes to the forwarder with each socket. The link comes first.
struct hub_socket {
    uint8_t has_tls;
    uint8_t ends_machine; // a client: when it goes. The link: immediately
    uint8_t key[USER_STREAM_KEY_SIZE];
};

struct hub_peer {
    struct user_stream stream;
    short events; // that the epoll descriptor waits for
    struct hub_socket socket;
    bool is_switching;     // between GUEST_FRAME_SWITCH and the new process's first frame
    bool must_reopen;      // when the answer to that frame has been sent
    uint64_t lost_session; // another client took over this session and the machine; 0: none
};

struct guest_hub {
    const struct guest_hub_machine *machine; // NULL after the machine has stopped
    void *opaque;
    const char *end_reason;
    char panic[PANIC_REASON_SIZE]; // see guest_hub_suspect_panic()
    int epoll;
    int forwarder, next_link; // from guest_hub_prepare_forwarding(), or -1
    struct hub_socket next_socket;
    struct hub_peer *clients[CLIENTS_LIMIT], *link;
    unsigned client_count, route_count;
    uint64_t reconnect_ms;
    bool has_started;
    bool is_open;     // the port, as the clients know it
    bool has_dropped; // clients must send frames again when the queue is empty
    bool must_kill, has_succeeded, has_had_client, awaits_successor;
    struct guest_port_output output;
    struct hub_route {
        uint64_t session;
        struct hub_peer *client;
    } routes[ROUTES_LIMIT];
    struct guest_port_input input;
};

// ---- sockets ----

void guest_hub_put(struct user_stream *stream, const struct guest_frame *frame)
{
    uint8_t *to = user_stream_reserve(stream, GUEST_FRAME_HEADER_SIZE + frame->length);
    if (to)
        guest_frame_encode(frame, to);
}

static struct hub_socket hub_socket_with(const uint8_t *key)
{
    struct hub_socket socket = {.has_tls = key != NULL};
    if (key)
        memcpy(socket.key, key, sizeof(socket.key));
    return socket;
}

static struct hub_peer *hub_peer_open(struct guest_hub *hub, int fd, struct hub_socket socket,
                                      bool is_server)
{
    struct hub_peer *peer = calloc(1, sizeof(*peer));
    if (!peer || epoll_ctl(hub->epoll, EPOLL_CTL_ADD, fd, &(struct epoll_event){0}) != 0) {
        free(peer);
        close(fd);
        return NULL;
    }
    tcp_limit_silence(fd, LINK_SILENCE_MS, true);
    user_stream_open(&peer->stream, fd, GUEST_FRAME_SOCKET_LIMIT);
    peer->socket = socket;
    if (socket.has_tls)
        user_stream_secure(&peer->stream, socket.key, is_server);
    return peer;
}

static void hub_peer_close(struct guest_hub *hub, struct hub_peer *peer)
{
    epoll_ctl(hub->epoll, EPOLL_CTL_DEL, peer->stream.fd, NULL);
    user_stream_close(&peer->stream);
    free(peer);
}

static bool hub_peer_next(struct hub_peer *peer, struct guest_frame *frame)
{
    size_t length;
    for (const uint8_t *bytes; (bytes = user_stream_next(&peer->stream, &length));)
        if (guest_frame_decode(frame, bytes, length))
            return true;
    return false;
}

static void hub_peer_flush(struct guest_hub *hub, struct hub_peer *peer)
{
    user_stream_flush(&peer->stream);
    // The next guest_hub_serve() removes a broken peer, and the shutdown causes that call.
    if (peer->stream.is_broken)
        shutdown(peer->stream.fd, SHUT_RDWR);
    const short events = user_stream_events(&peer->stream, true);
    if (events != peer->events)
        epoll_ctl(hub->epoll, EPOLL_CTL_MOD, peer->stream.fd,
                  &(struct epoll_event){.events = (uint32_t)events});
    peer->events = events;
}

// A TLS session can't change its process. The other end's new process starts the next one.
static void hub_reopen_link(struct guest_hub *hub)
{
    struct hub_peer *old = hub->link;
    hub->link = hub_peer_open(hub, fcntl(old->stream.fd, F_DUPFD_CLOEXEC, 0), old->socket, true);
    hub_peer_close(hub, old);
    if (!hub->link)
        return;
    hub->link->is_switching = true;
    hub_peer_flush(hub, hub->link);
}

static void hub_flush(struct guest_hub *hub)
{
    for (unsigned i = 0; i < hub->client_count; i++)
        hub_peer_flush(hub, hub->clients[i]);
    if (hub->link)
        hub_peer_flush(hub, hub->link);
    if (hub->link && hub->link->must_reopen && !user_stream_queued(&hub->link->stream))
        hub_reopen_link(hub);
}

// ---- toward the clients ----

static void hub_broadcast(struct guest_hub *hub, const struct guest_frame *frame)
{
    for (unsigned i = 0; i < hub->client_count; i++)
        guest_hub_put(&hub->clients[i]->stream, frame);
}

// A client answers this frame by resuming its session.
static struct guest_frame hub_state(const struct guest_hub *hub)
{
    return (struct guest_frame){.type = GUEST_FRAME_STATE,
                                .number = hub->is_open,
                                .bytes = (const uint8_t *)hub->panic,
                                .length = strlen(hub->panic)};
}

static void hub_broadcast_state(struct guest_hub *hub)
{
    const struct guest_frame state = hub_state(hub);
    hub_broadcast(hub, &state);
}

static struct hub_route *hub_find_route(struct guest_hub *hub, uint64_t session)
{
    for (unsigned i = 0; i < hub->route_count; i++)
        if (hub->routes[i].session == session)
            return &hub->routes[i];
    return NULL;
}

static void hub_send_to_client(struct guest_hub *hub, const struct guest_frame *frame)
{
    const struct hub_route *route = hub_find_route(hub, frame->session);
    if (route)
        guest_hub_put(&route->client->stream, frame);
}

// The guest can't send the machine's frames, so it can't fake counters or the machine's exit.
static void hub_read_port(struct guest_hub *hub)
{
    uint8_t bytes[READ_SIZE];
    struct byte_reader reader;
    struct guest_frame frame;
    bool is_ready = false;
    byte_reader_init(&reader, bytes, hub->machine->read(hub->opaque, bytes, sizeof(bytes)));
    while (guest_port_next(&hub->input, &reader, &frame)) {
        is_ready |= frame.type == GUEST_FRAME_READY;
        if (frame.type == GUEST_FRAME_ACK)
            hub->panic[0] = 0;
        if (frame.type < GUEST_FRAME_READY)
            hub_send_to_client(hub, &frame);
    }
    if (is_ready)
        hub_broadcast_state(hub);
}

static void hub_read_link(struct guest_hub *hub)
{
    struct guest_frame frame;
    user_stream_fill(&hub->link->stream);
    while (hub_peer_next(hub->link, &frame)) {
        hub->link->is_switching = hub->link->must_reopen = frame.type == GUEST_FRAME_SWITCH;
        if (frame.type == GUEST_FRAME_SWITCH)
            guest_hub_put(&hub->link->stream, &frame);
        else if (frame.type < GUEST_FRAME_READY)
            hub_send_to_client(hub, &frame);
        else
            hub_broadcast(hub, &frame);
    }
    if (hub->link->stream.is_broken) {
        hub_peer_close(hub, hub->link);
        hub->link = NULL;
    }
}

// ---- toward the guest ----

static void hub_send_to_guest(struct guest_hub *hub, const struct guest_frame *frame)
{
    // Nobody would repeat the end of a session, so small frames have a reserve.
    const size_t limit = QUEUE_LIMIT + (frame->length ? 0 : 1 << 20);
    if (hub->link && !hub->link->is_switching)
        guest_hub_put(&hub->link->stream, frame);
    else if (guest_port_queued(&hub->output) > limit)
        hub->has_dropped = true;
    else if (hub->is_open)
        guest_port_put(&hub->output, frame);
}

static void hub_check_port(struct guest_hub *hub)
{
    const bool is_open = hub->machine->is_open(hub->opaque);
    if (hub->has_started ? is_open == hub->is_open : !hub->machine->has_started(hub->opaque))
        return;
    hub->has_started = true;
    hub->is_open = is_open;
    guest_port_advance(&hub->output, guest_port_queued(&hub->output));
    hub_send_to_guest(
        hub, &(struct guest_frame){.type = GUEST_FRAME_NEW_PROCESS, .number = hub->reconnect_ms});
    hub_broadcast_state(hub);
}

static void hub_write_port(struct guest_hub *hub)
{
    struct guest_port_output *out = &hub->output;
    while (guest_port_queued(out)) {
        const size_t length = MIN(guest_port_queued(out), GUEST_HUB_WRITE_SIZE);
        if (!hub->machine->write(hub->opaque, out->bytes.data + out->sent, length))
            return;
        guest_port_advance(out, length);
    }
    if (hub->has_dropped || out->bytes.failed)
        hub_broadcast_state(hub);
    hub->has_dropped = out->bytes.failed = false;
    if (!hub->client_count)
        byte_writer_free(&out->bytes);
}

static void hub_take_session_frame(struct guest_hub *hub, struct hub_peer *client,
                                   const struct guest_frame *frame)
{
    struct hub_route *route = hub_find_route(hub, frame->session);
    if (frame->type == GUEST_FRAME_OPEN || frame->type == GUEST_FRAME_RESUME) {
        if (!route && hub->route_count == ROUTES_LIMIT) {
            client->stream.is_broken = true;
            return;
        }
        route = route ? route : &hub->routes[hub->route_count++];
        *route = (struct hub_route){frame->session, client};
    } else if (route && (frame->type == GUEST_FRAME_CLOSE || frame->type == GUEST_FRAME_GONE)) {
        *route = hub->routes[--hub->route_count];
    }
    if (frame->length <= GUEST_FRAME_DATA_LIMIT)
        hub_send_to_guest(hub, frame);
}

static void hub_answer(struct guest_hub *hub, struct hub_peer *client, struct guest_frame frame)
{
    auto_free char *stats = NULL;
    if (frame.type == GUEST_FRAME_STATE) {
        frame = hub_state(hub);
    } else if (frame.type == GUEST_FRAME_STATS) {
        stats = hub->machine->stats(hub->opaque);
        if (!stats)
            return;
        frame.bytes = (const uint8_t *)stats;
        frame.length = strnlen(stats, GUEST_FRAME_SOCKET_LIMIT - GUEST_FRAME_HEADER_SIZE);
    } else {
        return;
    }
    guest_hub_put(&client->stream, &frame);
}

// After RELEASE, neither the session nor the machine ends when the client disconnects.
static void hub_relay_handover(struct guest_hub *hub, struct hub_peer *client,
                               const struct guest_frame *frame)
{
    struct hub_route *route = hub_find_route(hub, frame->session);
    hub->awaits_successor &= frame->type != GUEST_FRAME_TAKEN;
    if (frame->type == GUEST_FRAME_RELEASE) {
        client->socket.ends_machine = false;
        if (route)
            *route = hub->routes[--hub->route_count];
    }
    if (hub->link)
        hub_send_to_guest(hub, frame);
    for (unsigned i = 0; hub->machine && i < hub->client_count; i++) {
        struct hub_peer *other = hub->clients[i];
        if (other != client)
            guest_hub_put(&other->stream, frame);
        if (other != client && frame->type == GUEST_FRAME_RELEASE)
            other->lost_session = 0; // a late TAKEN may have locked out the successor
        if (other != client && frame->type == GUEST_FRAME_TAKEN) {
            other->socket.ends_machine = false;
            other->lost_session = frame->session;
        }
    }
}

static void hub_read_client(struct guest_hub *hub, struct hub_peer *client)
{
    struct guest_frame frame;
    user_stream_fill(&client->stream);
    while (hub_peer_next(client, &frame)) {
        const bool needs_owner = frame.type == GUEST_FRAME_OWN || frame.type == GUEST_FRAME_KILL;
        if (client->lost_session && (needs_owner || frame.session == client->lost_session))
            continue;
        client->socket.ends_machine |= frame.type == GUEST_FRAME_OWN;
        hub->has_succeeded |= frame.type == GUEST_FRAME_KILL && frame.number == 1;
        if (frame.type < GUEST_FRAME_READY || frame.type == GUEST_FRAME_GONE)
            hub_take_session_frame(hub, client, &frame);
        else if (frame.type == GUEST_FRAME_KILL)
            hub->must_kill = true;
        else if (frame.type == GUEST_FRAME_SWITCH)
            client->is_switching = true;
        else if (frame.type >= GUEST_FRAME_SUCCESSOR && frame.type <= GUEST_FRAME_TAKEN)
            hub_relay_handover(hub, client, &frame);
        else if (hub->machine && hub->has_started)
            hub_answer(hub, client, frame);
        else
            hub_send_to_guest(hub, &frame);
    }
}

static void hub_remove_client(struct guest_hub *hub, unsigned index)
{
    struct hub_peer *client = hub->clients[index];
    for (unsigned i = hub->route_count; i-- > 0;) {
        const struct guest_frame gone = {.type = GUEST_FRAME_GONE,
                                         .session = hub->routes[i].session};
        if (hub->routes[i].client == client)
            hub_take_session_frame(hub, client, &gone);
    }
    hub->must_kill |= client->socket.ends_machine && !hub->awaits_successor;
    hub->clients[index] = hub->clients[--hub->client_count];
    hub_peer_close(hub, client);
}

void guest_hub_serve(struct guest_hub *hub)
{
    if (hub->machine)
        hub_check_port(hub);
    if (hub->machine && hub->has_started)
        hub_read_port(hub);
    if (hub->link)
        hub_read_link(hub);
    for (unsigned i = hub->client_count; i-- > 0;) {
        hub_read_client(hub, hub->clients[i]);
        if (hub->clients[i]->stream.is_broken)
            hub_remove_client(hub, i);
    }
    if (hub->machine)
        hub_write_port(hub);
    if (hub->must_kill && hub->machine && hub->has_started) {
        hub->machine->kill(hub->opaque);
    } else if (hub->must_kill && hub->link && !hub->link->is_switching) {
        hub->must_kill = false;
        hub_send_to_guest(
            hub, &(struct guest_frame){.type = GUEST_FRAME_KILL, .number = hub->has_succeeded});
    }
    hub_flush(hub);
}

// ---- the machine's calls ----

bool guest_hub_has_succeeded(const struct guest_hub *hub)
{
    return hub && hub->has_succeeded;
}

struct guest_hub *guest_hub_create(const struct guest_hub_machine *machine, void *opaque)
{
    struct guest_hub *hub = calloc(1, sizeof(*hub));
    if (!hub)
        return NULL;
    hub->epoll = epoll_create1(EPOLL_CLOEXEC);
    if (hub->epoll < 0) {
        free(hub);
        return NULL;
    }
    hub->machine = machine;
    hub->opaque = opaque;
    hub->forwarder = hub->next_link = -1;
    return hub;
}

int guest_hub_descriptor(const struct guest_hub *hub)
{
    return hub->epoll;
}

bool guest_hub_add_client(struct guest_hub *hub, int fd, const uint8_t *key)
{
    if (hub->client_count == CLIENTS_LIMIT) {
        close(fd);
        return false;
    }
    struct hub_peer *client = hub_peer_open(hub, fd, hub_socket_with(key), true);
    if (client)
        hub->clients[hub->client_count++] = client;
    hub_flush(hub);
    hub->has_had_client |= client != NULL;
    return client != NULL;
}

bool guest_hub_has_owner(const struct guest_hub *hub)
{
    for (unsigned i = 0; hub && i < hub->client_count; i++)
        if (hub->clients[i]->socket.ends_machine)
            return true;
    return false;
}

bool guest_hub_has_had_client(const struct guest_hub *hub)
{
    return hub->has_had_client;
}

void guest_hub_suspect_panic(struct guest_hub *hub, const char *reason)
{
    if (!hub->machine || !hub->has_started || strcmp(hub->panic, reason) == 0)
        return;
    snprintf(hub->panic, sizeof(hub->panic), "%s", reason);
    hub_broadcast_state(hub);
    hub_flush(hub);
}

void guest_hub_announce(struct guest_hub *hub, uint8_t type)
{
    if (type == GUEST_FRAME_RESET)
        hub->panic[0] = 0;
    hub_broadcast(hub, &(struct guest_frame){.type = type});
    hub_flush(hub);
}

void guest_hub_send_last_stats(struct guest_hub *hub)
{
    for (unsigned i = 0; hub->machine && i < hub->client_count; i++)
        hub_answer(hub, hub->clients[i], (struct guest_frame){.type = GUEST_FRAME_STATS});
}

void guest_hub_set_guest_clock(struct guest_hub *hub)
{
    hub_check_port(hub);
    hub_send_to_guest(
        hub, &(struct guest_frame){.type = GUEST_FRAME_TIME, .number = clock_realtime_ns()});
}

void guest_hub_expect_clients(struct guest_hub *hub, bool awaits_successor)
{
    hub->awaits_successor = awaits_successor;
    hub->reconnect_ms = GUEST_RECONNECT_MS;
}

void guest_hub_detach(struct guest_hub *hub, const char *reason)
{
    hub->end_reason = hub->machine ? reason : hub->end_reason;
    hub->machine = NULL;
    hub->is_open = false;
}

// `limit_ms` may be -1 for none.
static void hub_serve_while(struct guest_hub *hub, bool (*goes_on)(const struct guest_hub *hub),
                            int limit_ms)
{
    const uint64_t end =
        limit_ms < 0 ? UINT64_MAX : clock_monotonic_ns() + (uint64_t)limit_ms * NSEC_PER_MSEC;
    do
        guest_hub_serve(hub);
    while (goes_on(hub) && clock_monotonic_ns() < end && wait_ready(hub->epoll, POLLIN, end) == 0);
}

// The clients close first, because closing a socket with unread data can drop its last frames.
static bool hub_has_last_frames(const struct guest_hub *hub)
{
    return hub->client_count || (hub->link && user_stream_queued(&hub->link->stream));
}

void guest_hub_finish(struct guest_hub *hub)
{
    if (!hub)
        return;
    hub->machine = NULL;
    if (hub->end_reason)
        hub_broadcast(hub, &(struct guest_frame){.type = GUEST_FRAME_STOPPED,
                                                 .bytes = (const uint8_t *)hub->end_reason,
                                                 .length = strlen(hub->end_reason)});
    hub_serve_while(hub, hub_has_last_frames, hub->link ? SWITCH_MS : LAST_FRAMES_MS);
    while (hub->client_count)
        hub_remove_client(hub, 0);
    if (hub->link)
        hub_peer_close(hub, hub->link);
    guest_hub_prepare_forwarding(hub, -1, -1, NULL);
    byte_writer_free(&hub->output.bytes);
    close(hub->epoll);
    free(hub);
}

// ---- the forwarder ----

void guest_hub_prepare_forwarding(struct guest_hub *hub, int forwarder, int link,
                                  const uint8_t *key)
{
    cleanup_close(&hub->forwarder);
    cleanup_close(&hub->next_link);
    hub->forwarder = forwarder;
    hub->next_link = link;
    hub->next_socket = hub_socket_with(key);
}

static bool hub_awaits_switch(const struct guest_hub *hub)
{
    for (unsigned i = 0; i < hub->client_count; i++)
        if (!hub->clients[i]->is_switching)
            return true;
    return false;
}

// A client that is suspended can't answer, but its socket is usually between two frames.
static bool hub_can_pass(const struct hub_peer *client)
{
    const struct user_stream *stream = &client->stream;
    return client->is_switching ||
           (!stream->tls && stream->in_start == stream->in_end && !user_stream_queued(stream));
}

static bool hub_pass_socket(const struct guest_hub *hub, const struct hub_socket *socket, int fd)
{
    return descriptor_message_send(hub->forwarder, socket, sizeof(*socket), &fd, 1, MSG_DONTWAIT) >
           0;
}

void guest_hub_pass_clients(struct guest_hub *hub)
{
    if (hub->next_link < 0 || (!hub->client_count && !hub->must_kill))
        return;
    hub_broadcast(hub, &(struct guest_frame){.type = GUEST_FRAME_SWITCH});
    hub_serve_while(hub, hub_awaits_switch, SWITCH_MS);
    for (unsigned i = 0; i < hub->client_count; i++)
        hub->must_kill |= hub->clients[i]->socket.ends_machine && !hub_can_pass(hub->clients[i]);
    hub->next_socket.ends_machine = hub->must_kill;
    if (!hub_pass_socket(hub, &hub->next_socket, hub->next_link))
        return;
    for (unsigned i = hub->client_count; i-- > 0;) {
        const struct hub_peer *client = hub->clients[i];
        if (hub_can_pass(client) && hub_pass_socket(hub, &client->socket, client->stream.fd))
            hub_remove_client(hub, i);
    }
    guest_hub_prepare_forwarding(hub, -1, -1, NULL);
}

static bool hub_forwards(const struct guest_hub *hub)
{
    return hub->link && hub->client_count;
}

void guest_hub_forward(int from)
{
    struct guest_hub *hub = guest_hub_create(NULL, NULL);
    struct hub_socket socket;
    int fd;
    while (hub && hub->client_count < CLIENTS_LIMIT && wait_ready(from, POLLIN, UINT64_MAX) == 0 &&
           descriptor_message_receive(from, &socket, sizeof(socket), &fd, 0) == sizeof(socket)) {
        struct hub_peer *peer = hub_peer_open(hub, fd, socket, false);
        if (!peer)
            break;
        if (hub->link)
            hub->clients[hub->client_count++] = peer;
        else
            hub->link = peer;
    }
    if (hub && hub->link) {
        hub->must_kill = hub->link->socket.ends_machine;
        hub_broadcast(hub, &(struct guest_frame){.type = GUEST_FRAME_MIGRATED});
        hub_send_to_guest(hub, &(struct guest_frame){.type = GUEST_FRAME_STATE});
        hub_serve_while(hub, hub_forwards, -1);
    }
    guest_hub_finish(hub);
}
