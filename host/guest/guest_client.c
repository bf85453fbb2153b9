#include "host/guest/guest_client.h"

#include <signal.h>
#include <sys/eventfd.h>
#include <sys/file.h>
#include <sys/param.h>
#include <sys/socket.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/guest_link/guest_stream.h"
#include "base/json_fields.h"
#include "base/message_header.h"
#include "base/retry.h"
#include "base/text/printable.h"
#include "base/wait_ready.h"
#include "host/machines/machine_client.h"
#include "vmm/control/guest_hub.h"
#include "vmm/machine.h"
#include "vmm/panic_watch.h"

enum {
    REDIAL_MS = 100,
    STOP_CHECK_MS = 100,
    CAUSE_MS = 5000,  // from the end of a session to the machine's report of the cause
    PANIC_MS = 10000, // a guest that is unresponsive for this long after a panic message is dead
    QUEUE_LIMIT = 1 << 20,
    HANDOVER_LIMIT = 12 << 20,
    HANDOVER_MS = 600000,
    ADOPT_MS = 20000, // of silence from the old host; well below GUEST_RECONNECT_MS
    KEEPALIVE_MS = 1000,
    MOVABLE_SESSION = 1, // a fixed ID, so that a new host can find the session unaided
};

struct guest_client {
    guest_client_dial *dial; // NULL for a machine of this host
    void *opaque;
    pthread_t thread;
    int wake_fd;
    // Only the caller's thread uses these:
    struct guest_channel channel;
    int stop_fd;
    uint64_t deadline_ns;

    pthread_mutex_t lock; // guards all further members
    pthread_cond_t changed;
    struct user_stream socket;
    struct guest_state state;
    bool has_state, is_switching, is_closing;
    bool owns_machine, kills_machine, has_succeeded; // repeated for each new process of the machine
    struct guest_stream *stream;                     // of the session, or NULL
    int shutdown_lock;                               // see guest_client_own_machine()
    uint64_t patience_ms, keepalive_ns;
    // The request is sent only after the program has accepted the session, and OPEN never again. So
    // a program that has forgotten the session can't run a command twice.
    bool is_accepted;
    bool is_over;
    bool may_move, has_successor, is_released, is_taken, is_resumed, has_ack, has_progress;
    uint64_t message_start;       // the offset of the first message that isn't completely delivered
    struct byte_writer *handover; // collects the state during guest_client_take_over(), or NULL
    char panic[PANIC_REASON_SIZE]; // from the console, unless the guest has responded since
    uint64_t panic_deadline_ns;    // 0: none
    uint64_t stats_number;
    json_t *stats, *last_stats;
};

static void client_send(struct guest_client *c, uint8_t type, uint64_t number)
{
    const uint64_t session = c->stream ? c->stream->session : 0;
    if (!c->is_switching)
        guest_hub_put(&c->socket,
                      &(struct guest_frame){.type = type, .session = session, .number = number});
    eventfd_write(c->wake_fd, 1);
}

// ---- the thread ----

static void client_take_state(struct guest_client *c, bool program_runs)
{
    c->has_state = true;
    c->has_ack = false;
    c->state.program_runs = program_runs;
    c->is_over |= !program_runs;
    if (c->owns_machine)
        client_send(c, GUEST_FRAME_OWN, 0);
    if (c->kills_machine)
        client_send(c, GUEST_FRAME_KILL, c->has_succeeded);
    if (c->stats_number)
        client_send(c, GUEST_FRAME_STATS, c->stats_number);
    if (!c->stream || c->is_over)
        return;
    client_send(c, c->is_accepted ? GUEST_FRAME_RESUME : GUEST_FRAME_OPEN, c->patience_ms);
    guest_stream_rewind(c->stream);
}

// The reason outlives a closed port, because it explains the reset that closed the port.
static void client_take_panic(struct guest_client *c, const struct guest_frame *frame)
{
    if (!frame->length && !frame->number)
        return;
    snprintf(c->panic, sizeof(c->panic), "%.*s", (int)frame->length, frame->bytes);
    printable_make(c->panic, strlen(c->panic), false);
}

// Without the pvpanic driver, a panicked kernel simply hangs. A healthy guest would have
// acknowledged the OPEN or RESUME that followed the panic message.
static void client_confirm_panic(struct guest_client *c)
{
    if (!c->panic[0] || !c->stream || c->is_over)
        c->panic_deadline_ns = 0;
    else if (!c->panic_deadline_ns)
        c->panic_deadline_ns = clock_monotonic_ns() + PANIC_MS * NSEC_PER_MSEC;
    else if (clock_monotonic_ns() >= c->panic_deadline_ns)
        c->state.has_crashed = c->is_over = true;
}

static void client_take_end(struct guest_client *c, const struct guest_frame *frame)
{
    struct guest_state *state = &c->state;
    snprintf(state->reason, sizeof(state->reason), "%.*s", (int)frame->length, frame->bytes);
    state->has_stopped =
        strcmp(state->reason, machine_stop_reason_name(MACHINE_STOP_MIGRATED)) != 0;
    state->has_crashed |= strcmp(state->reason, machine_stop_reason_name(MACHINE_STOP_CRASH)) == 0;
    state->has_migrated |= !state->has_stopped;
    c->socket.is_broken = true;
}

// An adopted session learns its offsets from the guest, which responds to RESUME with an ACK and
// then sends everything that is unacknowledged.
static void client_learn_offsets(struct guest_client *c, const struct guest_frame *frame)
{
    struct guest_stream *s = c->stream;
    c->has_ack |= frame->type == GUEST_FRAME_ACK;
    if (frame->type == GUEST_FRAME_ACK && !s->acknowledged)
        s->taken = s->sent = s->acknowledged = frame->number;
    if (frame->type == GUEST_FRAME_DATA && c->has_ack && !s->received)
        s->received = s->delivered = c->message_start = frame->number;
}

// A movable session acknowledges only whole messages, so a successor never starts inside one.
static void client_skip_whole_messages(struct guest_client *c)
{
    uint8_t header[MESSAGE_HEADER_SIZE];
    for (uint64_t next = c->message_start; next <= c->stream->delivered;) {
        c->message_start = next;
        for (size_t i = 0; i < sizeof(header); i++)
            header[i] = c->stream->in[next++ % GUEST_STREAM_WINDOW];
        next += message_header_decode(header).length;
    }
}

static void client_take_frame(struct guest_client *c, const struct guest_frame *frame)
{
    switch (frame->type) {
    case GUEST_FRAME_STATE:
        client_take_panic(c, frame);
        client_take_state(c, frame->number != 0);
        break;
    case GUEST_FRAME_STATS:
        if (!frame->number && !c->last_stats)
            c->last_stats = json_loadb((const char *)frame->bytes, frame->length, 0, NULL);
        else if (frame->number == c->stats_number && !c->stats)
            c->stats = json_loadb((const char *)frame->bytes, frame->length, 0, NULL);
        break;
    case GUEST_FRAME_CRASHED:
        c->state.has_crashed = c->is_over = true;
        break;
    case GUEST_FRAME_RESET:
        c->state.was_reset = c->is_over = true;
        c->state.resets++;
        break;
    case GUEST_FRAME_SWITCH:
        client_send(c, GUEST_FRAME_SWITCH, 0);
        c->is_switching = c->state.has_migrated = true;
        break;
    case GUEST_FRAME_MIGRATED:
        c->is_switching = false;
        c->state.has_migrated = true;
        break;
    case GUEST_FRAME_SUCCESSOR:
    case GUEST_FRAME_NO_SUCCESSOR:
        c->has_successor |= frame->type == GUEST_FRAME_SUCCESSOR;
        if (c->shutdown_lock > 0)
            flock(c->shutdown_lock, c->has_successor ? LOCK_SH | LOCK_NB : LOCK_UN);
        break;
    case GUEST_FRAME_HANDOVER:
        c->has_progress = true;
        if (c->handover && c->handover->length < HANDOVER_LIMIT)
            byte_writer_bytes(c->handover, frame->bytes, frame->length);
        break;
    case GUEST_FRAME_RELEASE:
        c->is_released = true;
        break;
    case GUEST_FRAME_TAKEN:
        c->is_taken = true;
        break;
    case GUEST_FRAME_STOPPED:
        client_take_end(c, frame);
        break;
    default:
        if (!c->stream || frame->session != c->stream->session || c->is_over)
            break;
        c->is_accepted = true;
        if (frame->type == GUEST_FRAME_ACK) {
            c->panic[0] = 0;
            c->panic_deadline_ns = 0;
        }
        c->is_over = frame->type == GUEST_FRAME_CLOSE;
        if (c->is_resumed && frame->number <= INT64_MAX)
            client_learn_offsets(c, frame);
        guest_stream_receive(c->stream, frame);
    }
}

static void client_attach(struct guest_client *c, int fd)
{
    user_stream_open(&c->socket, fd, GUEST_FRAME_SOCKET_LIMIT);
    client_send(c, GUEST_FRAME_STATE, 0);
}

static void client_reconnect(struct guest_client *c)
{
    struct retry retry = retry_begin(GUEST_RECONNECT_MS, REDIAL_MS);
    int fd = c->dial && !c->state.has_stopped ? -EAGAIN : -ESRCH;
    user_stream_close(&c->socket);
    for (bool has_time = true; fd < 0 && fd != -ESRCH && !c->is_closing && has_time;) {
        pthread_mutex_unlock(&c->lock);
        has_time = retry_pause(&retry);
        if (has_time)
            fd = c->dial(c->opaque, &(struct error){0});
        pthread_mutex_lock(&c->lock);
    }
    if (fd >= 0)
        client_attach(c, fd);
    else
        c->state.is_lost = c->is_over = true;
}

static void client_serve(struct guest_client *c)
{
    struct guest_frame frame;
    size_t length;
    user_stream_fill(&c->socket);
    for (const uint8_t *bytes; (bytes = user_stream_next(&c->socket, &length));)
        if (guest_frame_decode(&frame, bytes, length))
            client_take_frame(c, &frame);
    if (c->socket.is_broken)
        client_reconnect(c);
    client_confirm_panic(c);
    if (!c->stream)
        return;
    guest_stream_transfer(c->stream);
    if (c->may_move)
        client_skip_whole_messages(c);
    // The successor can't repeat this client's bytes, so the guest must have all of them.
    const bool is_settled = c->stream->taken && c->stream->acknowledged == c->stream->taken;
    if (c->may_move && c->has_successor && !c->is_over && (is_settled || c->is_taken))
        c->state.is_moving = c->is_over = true;
    // A guest that asks for repetitions without end must not make the queue overflow.
    while (c->is_accepted && !c->is_over && !c->is_switching &&
           user_stream_queued(&c->socket) < QUEUE_LIMIT && guest_stream_next(c->stream, &frame)) {
        if (c->may_move && frame.type == GUEST_FRAME_ACK)
            frame.number = c->message_start;
        guest_hub_put(&c->socket, &frame);
    }
    if (c->is_over)
        shutdown(c->stream->fd, c->stream->delivered == c->stream->received ? SHUT_RDWR : SHUT_RD);
}

static void *client_thread(void *opaque)
{
    struct guest_client *c = opaque;
    pthread_mutex_lock(&c->lock);
    while (!c->is_closing) {
        const bool delays_successor = c->has_successor && !c->may_move && c->owns_machine;
        if (delays_successor && clock_monotonic_ns() >= c->keepalive_ns) { // while copying --out
            client_send(c, GUEST_FRAME_HANDOVER, 0);
            c->keepalive_ns = clock_monotonic_ns() + KEEPALIVE_MS * NSEC_PER_MSEC;
        }
        struct pollfd fds[] = {{.fd = c->wake_fd, .events = POLLIN},
                               {.fd = c->socket.fd, .events = user_stream_events(&c->socket, true)},
                               {.fd = -1}};
        if (c->stream)
            fds[2] = guest_stream_poll(c->stream);
        const bool has_timer = delays_successor || c->panic_deadline_ns;
        pthread_mutex_unlock(&c->lock);
        poll(fds, 3, has_timer ? KEEPALIVE_MS : -1);
        if (fds[0].revents)
            eventfd_read(c->wake_fd, &(eventfd_t){0});
        pthread_mutex_lock(&c->lock);
        // A failed write would break the stream before the machine's last frames are read.
        if (!(fds[1].revents & POLLHUP))
            user_stream_flush(&c->socket);
        client_serve(c);
        pthread_cond_broadcast(&c->changed);
    }
    user_stream_flush(&c->socket);
    pthread_mutex_unlock(&c->lock);
    return NULL;
}

// ---- the connection ----

// Waits until done(), or until the connection is lost. Returns 0, -ETIMEDOUT, or -EINTR if
// `stop_fd` is readable.
static int client_await(struct guest_client *c, bool (*done)(const struct guest_client *c),
                        int timeout_ms, int stop_fd)
{
    const uint64_t end = clock_monotonic_ns() + (uint64_t)timeout_ms * NSEC_PER_MSEC;
    int r = 0;
    pthread_mutex_lock(&c->lock);
    while (!r && !done(c) && !c->state.is_lost) {
        const uint64_t now = clock_monotonic_ns();
        if (stop_fd >= 0 && wait_ready(stop_fd, POLLIN, 0) == 0)
            r = -EINTR;
        else if (now >= end)
            r = -ETIMEDOUT;
        else
            wait_condition(&c->changed, &c->lock, MIN(end, now + STOP_CHECK_MS * NSEC_PER_MSEC));
    }
    pthread_mutex_unlock(&c->lock);
    return r;
}

static bool client_has_state(const struct guest_client *c)
{
    return c->has_state;
}

static void client_free(struct guest_client *c)
{
    user_stream_close(&c->socket);
    cleanup_close(&c->wake_fd);
    json_decref(c->stats);
    json_decref(c->last_stats);
    free(c);
}

static int client_create(struct guest_client **out, int fd, guest_client_dial *dial, void *opaque,
                         struct error *err)
{
    sigset_t all, before;
    struct guest_client *c = malloc(sizeof(*c));
    if (!c) {
        close(fd);
        return error_set(err, ENOMEM, "out of memory");
    }
    *c = (struct guest_client){.dial = dial,
                               .opaque = opaque,
                               .wake_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK),
                               .channel.fd = -1,
                               .stop_fd = -1,
                               .deadline_ns = UINT64_MAX,
                               .lock = PTHREAD_MUTEX_INITIALIZER,
                               .changed = PTHREAD_COND_INITIALIZER};
    client_attach(c, fd);
    sigfillset(&all);
    pthread_sigmask(SIG_BLOCK, &all, &before);
    int code = c->wake_fd < 0 ? EMFILE : pthread_create(&c->thread, NULL, client_thread, c);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    if (code) {
        client_free(c);
        return error_set_errno(err, code, "cannot start a thread");
    }
    if (client_await(c, client_has_state, ACCESS_TIMEOUT_MS, -1) != 0) {
        guest_client_close(c);
        return error_set(err, ETIMEDOUT, "the machine isn't responding");
    }
    *out = c;
    return 0;
}

static int guest_client_check_port(const struct control_client *control, struct error *err)
{
    return control_client_has_feature(control, "guest-program")
               ? 0
               : error_set(err, ENOTSUP,
                           "the machine doesn't have ferry's guest agent because it uses `--agent "
                           "off` or wasn't created from an image");
}

int guest_client_open(struct guest_client **client, const struct runtime_dir *dir, const char *name,
                      struct error *err)
{
    struct control_client *control;
    int r = machine_client_connect(dir, name, ACCESS_TIMEOUT_MS, &control, err);
    if (r)
        return r;
    int fd = guest_client_check_port(control, err)
                 ?: machine_client_open_stream(control, "guest.connect", ACCESS_TIMEOUT_MS, err);
    control_client_close(control);
    return fd < 0 ? fd : client_create(client, fd, NULL, NULL, err);
}

int guest_client_dial_proxy(struct control_client *proxy, struct error *err)
{
    const int r = guest_client_check_port(proxy, err)
                      ?: control_client_call(proxy, "guest.connect", NULL, NULL, 0,
                                             ACCESS_TIMEOUT_MS, NULL, err);
    if (r) {
        control_client_close(proxy);
        return r;
    }
    const int fd = control_client_release(proxy);
    send(fd, "", 1, MSG_NOSIGNAL); // the proxy waits for a byte. The client notices a failure
    return fd;
}

int guest_client_open_proxied(struct guest_client **client, struct control_client *proxy,
                              struct error *err)
{
    const int fd = guest_client_dial_proxy(proxy, err);
    return fd < 0 ? fd : client_create(client, fd, NULL, NULL, err);
}

int guest_client_open_dialing(struct guest_client **client, guest_client_dial *dial, void *opaque,
                              struct error *err)
{
    int fd = dial(opaque, err);
    return fd < 0 ? fd : client_create(client, fd, dial, opaque, err);
}

// The caller has the lock.
static void client_end_session(struct guest_client *c, uint8_t last_frame)
{
    if (!c->stream)
        return;
    client_send(c, last_frame, 0);
    c->may_move = c->is_resumed = c->state.is_moving = false;
    close(c->stream->fd);
    free(c->stream);
    c->stream = NULL;
    guest_channel_close(&c->channel);
}

void guest_client_close(struct guest_client *c)
{
    if (!c)
        return;
    pthread_mutex_lock(&c->lock);
    client_end_session(c, GUEST_FRAME_CLOSE);
    c->is_closing = true;
    eventfd_write(c->wake_fd, 1);
    pthread_mutex_unlock(&c->lock);
    pthread_join(c->thread, NULL);
    client_free(c);
}

void guest_client_limit(struct guest_client *c, int stop_fd, uint64_t deadline_ns)
{
    c->stop_fd = c->channel.stop_fd = stop_fd;
    c->deadline_ns = c->channel.deadline_ns = deadline_ns;
}

struct guest_state guest_client_state(struct guest_client *c)
{
    pthread_mutex_lock(&c->lock);
    const struct guest_state state = c->state;
    pthread_mutex_unlock(&c->lock);
    return state;
}

// ---- sessions ----

// The caller holds the lock.
static int client_explain_panic(const struct guest_client *c, struct error *err)
{
    if (strcasestr(c->panic, "out of memory") || strstr(c->panic, "deadlocked on memory"))
        return error_set(err, ECONNRESET,
                         "the guest ran out of memory and its kernel panicked (%s). Increase the "
                         "machine's --memory",
                         c->panic);
    return error_set(err, ECONNRESET, "the guest crashed with a kernel panic: %s", c->panic);
}

// Fails if the machine no longer accepts sessions. The caller holds the lock.
static int client_check_machine(const struct guest_client *c, struct error *err)
{
    const struct guest_state *state = &c->state;
    if (c->panic[0] && (state->has_crashed || state->has_stopped))
        return client_explain_panic(c, err);
    if (state->has_crashed)
        return error_set(err, ECONNRESET, "the guest crashed");
    if (state->has_stopped)
        return error_set(err, ECONNRESET, "the machine is no longer running (%s)", state->reason);
    if (state->is_lost)
        return error_set(err, ECONNRESET, "lost connection to the machine%s",
                         state->has_migrated ? " after it migrated" : "'s process");
    return 0;
}

static bool client_has_program(const struct guest_client *c)
{
    return c->state.program_runs || c->state.has_crashed;
}

int guest_client_await_program(struct guest_client *c, int timeout_ms, struct error *err)
{
    int r = client_await(c, client_has_program, timeout_ms, c->stop_fd);
    if (r)
        return error_set(err, -r, "the guest agent isn't running");
    pthread_mutex_lock(&c->lock);
    r = client_check_machine(c, err);
    pthread_mutex_unlock(&c->lock);
    return r;
}

static int client_begin_session(struct guest_client *c, struct error *err)
{
    int ends[2];
    struct guest_stream *stream = calloc(1, sizeof(*stream));
    if (!stream || random_bytes(&stream->session, sizeof(stream->session)) != 0 ||
        socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0) {
        free(stream);
        return error_set_errno(err, errno, "cannot start a session");
    }
    if (c->may_move)
        stream->session = MOVABLE_SESSION;
    stream->fd = ends[0];
    guest_channel_open(&c->channel, ends[1]);
    c->stream = stream;
    c->is_accepted = c->is_over = c->state.was_reset = false;
    return 0;
}

struct guest_channel *guest_client_begin(struct guest_client *c, int silence_ms, bool is_patient,
                                         struct error *err)
{
    pthread_mutex_lock(&c->lock);
    client_end_session(c, GUEST_FRAME_CLOSE);
    c->patience_ms = c->may_move || (c->dial && is_patient) ? GUEST_RECONNECT_MS : 0;
    int r = client_check_machine(c, err);
    if (!r && !c->state.program_runs)
        r = error_set(err, ENOTCONN, "the guest agent isn't running");
    if (!r)
        r = client_begin_session(c, err);
    if (!r)
        client_send(c, GUEST_FRAME_OPEN, c->patience_ms);
    pthread_mutex_unlock(&c->lock);
    guest_client_limit(c, c->stop_fd, c->deadline_ns);
    c->channel.silence_ms = silence_ms;
    return r ? NULL : &c->channel;
}

static bool client_knows_cause(const struct guest_client *c)
{
    return c->state.has_crashed || c->state.was_reset || c->state.is_moving;
}

int guest_client_explain(struct guest_client *c, int result, struct error *err)
{
    if (result != -ECONNRESET)
        return result;
    client_await(c, client_knows_cause, CAUSE_MS, c->stop_fd);
    pthread_mutex_lock(&c->lock);
    if (c->panic[0] && c->state.was_reset)
        client_explain_panic(c, err);
    else if (client_check_machine(c, err) == 0)
        error_set(err, ECONNRESET, "%s",
                  c->state.was_reset
                      ? "lost the connection because the guest rebooted or was reset"
                      : "the guest agent was stopped, or the guest is shutting down");
    pthread_mutex_unlock(&c->lock);
    return result;
}

// ---- moving a session to the machine's new host ----

void guest_client_allow_move(struct guest_client *c)
{
    pthread_mutex_lock(&c->lock);
    client_end_session(c, GUEST_FRAME_CLOSE);
    c->may_move = true;
    pthread_mutex_unlock(&c->lock);
}

static bool client_has_successor(const struct guest_client *c)
{
    return c->has_successor;
}

static bool client_is_handed_over(const struct guest_client *c)
{
    return c->handover ? c->is_released : c->is_taken;
}

bool guest_client_hand_over(struct guest_client *c, struct byte_writer *state)
{
    if (!c->stream || client_await(c, client_has_successor, CAUSE_MS, -1) != 0)
        return false;
    pthread_mutex_lock(&c->lock);
    byte_writer_u64(state, c->stream->session);
    byte_writer_u64(state, c->stream->acknowledged);
    byte_writer_u64(state, c->message_start);
    // If `state` failed, nothing is sent before RELEASE, and the successor adopts the session.
    struct guest_frame part = {.type = GUEST_FRAME_HANDOVER, .session = c->stream->session};
    for (size_t sent = 0; !state->failed && sent < state->length; sent += part.length) {
        part.bytes = state->data + sent;
        part.length = MIN(state->length - sent, GUEST_FRAME_DATA_LIMIT);
        guest_hub_put(&c->socket, &part);
    }
    c->owns_machine = false;
    client_end_session(c, GUEST_FRAME_RELEASE);
    pthread_mutex_unlock(&c->lock);
    return client_await(c, client_is_handed_over, HANDOVER_MS, -1) == 0 && c->is_taken;
}

void guest_client_take_over(struct guest_client *c, struct byte_writer *state)
{
    pthread_mutex_lock(&c->lock);
    c->handover = state;
    client_send(c, GUEST_FRAME_SUCCESSOR, 0);
    do {
        c->has_progress = false;
        pthread_mutex_unlock(&c->lock);
        client_await(c, client_is_handed_over, ADOPT_MS, -1);
        pthread_mutex_lock(&c->lock);
    } while (c->has_progress);
    c->handover = NULL;
    state->length = c->is_released ? state->length : 0;
    pthread_mutex_unlock(&c->lock);
}

struct guest_channel *guest_client_resume(struct guest_client *c, struct byte_reader *state,
                                          struct error *err)
{
    const uint64_t session = byte_reader_u64(state) ?: MOVABLE_SESSION;
    const uint64_t sent = byte_reader_u64(state);
    const uint64_t received = byte_reader_u64(state);
    pthread_mutex_lock(&c->lock);
    const int r =
        MAX(sent, received) > INT64_MAX ? guest_message_refuse(err) : client_begin_session(c, err);
    if (!r) {
        c->stream->session = session;
        c->stream->taken = c->stream->sent = c->stream->acknowledged = sent;
        c->stream->received = c->stream->delivered = c->message_start = received;
        c->is_accepted = c->owns_machine = c->may_move = c->is_resumed = true;
        c->is_taken = false;
        client_send(c, GUEST_FRAME_TAKEN, 0);
        client_take_state(c, c->state.program_runs && !c->state.is_lost);
    }
    pthread_mutex_unlock(&c->lock);
    return r ? NULL : &c->channel;
}

// ---- the machine ----

static bool client_has_stats(const struct guest_client *c)
{
    return c->stats || c->state.is_moving;
}

json_t *guest_client_stats(struct guest_client *c, int timeout_ms)
{
    pthread_mutex_lock(&c->lock);
    json_decref(c->stats);
    c->stats = NULL;
    c->stats_number = clock_monotonic_ns(); // after a migration, all clients get each answer
    client_send(c, GUEST_FRAME_STATS, c->stats_number);
    pthread_mutex_unlock(&c->lock);
    client_await(c, client_has_stats, timeout_ms, -1);
    pthread_mutex_lock(&c->lock);
    json_t *stats = c->stats ?: json_deep_copy(c->last_stats);
    c->stats_number = 0;
    c->stats = NULL;
    pthread_mutex_unlock(&c->lock);
    return stats;
}

void guest_client_own_machine(struct guest_client *c, int shutdown_lock)
{
    pthread_mutex_lock(&c->lock);
    c->owns_machine = true;
    c->shutdown_lock = shutdown_lock;
    client_send(c, GUEST_FRAME_OWN, 0);
    pthread_mutex_unlock(&c->lock);
}

static bool client_has_closed(const struct guest_client *c)
{
    return c->state.has_stopped;
}

bool guest_client_kill_machine(struct guest_client *c, bool has_succeeded, int timeout_ms)
{
    pthread_mutex_lock(&c->lock);
    c->kills_machine = true;
    c->has_succeeded = has_succeeded;
    client_send(c, GUEST_FRAME_KILL, c->has_succeeded);
    pthread_mutex_unlock(&c->lock);
    client_await(c, client_has_closed, timeout_ms, -1);
    return guest_client_state(c).has_stopped;
}

bool guest_program_can_answer(const json_t *summary)
{
    return json_is_true(json_object_get(summary, "guest_program")) &&
           strcmp(json_field_text(summary, "state"), "running") == 0;
}
