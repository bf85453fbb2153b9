#include "vmm/control/console_hub.h"

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/control/local_socket.h"
#include "base/log.h"

enum {
    CLIENT_QUEUE_SIZE = 256 * 1024, // bytes that a slow client may lag behind
    CLIENT_INPUT_SIZE = 1024,
    PUMP_LIMIT = 4 * CONSOLE_RING_SIZE, // forwarded in one iteration of the loop
    DRAIN_CLIENTS_MS = 1000,
    // A guest writes single bytes. The first one is forwarded immediately, and later ones are
    // collected for this time. Otherwise each byte would wake the loop, the foreground's writer and
    // every client.
    COLLECT_MS = 2,
};
_Static_assert((CONSOLE_RING_SIZE & (CONSOLE_RING_SIZE - 1)) == 0, "positions wrap by a mask");

struct client {
    struct console_hub *hub;
    struct client *next;
    uv_poll_t poll;
    int fd;
    uint8_t *queue; // ring of CLIENT_QUEUE_SIZE bytes
    size_t queue_start, queue_length;
    uint64_t dropped; // since the last marker
    uint8_t input[CLIENT_INPUT_SIZE];
    size_t input_start, input_end; // input that the guest has not accepted yet
    bool input_closed;             // the client has closed its writing end
    bool hung_up;                  // the client has disconnected; its input still goes to the guest
};

struct console_hub {
    uv_loop_t *loop;
    uv_async_t wake;
    uv_timer_t drain_timer, collect_timer;
    uv_poll_t listener;
    int listen_fd, log_fd, earlier_fd;
    unsigned open_handles; // wake, both timers, listener: freed when all are closed

    // The output ring. Producers hold `producers`. The main loop is the only consumer and needs no
    // lock. Both positions only increase, and head - tail bytes are in the ring.
    pthread_mutex_t producers;
    _Atomic size_t head, tail;
    atomic_bool starved; // a producer could not write everything since the last output_ready()
    atomic_bool input_ready;
    atomic_bool collecting; // collect_timer forwards the output: producers need not wake the loop
    uint8_t ring[CONSOLE_RING_SIZE];

    const struct console_guest *guest;
    void *guest_opaque;
    const struct console_foreground *foreground;
    void *foreground_opaque;
    struct client *clients;
    unsigned client_count;

    size_t boot_position; // `head` at the last reset
    off_t log_size, earlier_size;
    bool log_failed; // a write error was logged
    uint8_t log_block[64 * 1024];
    void (*drained)(void *opaque);
    void *drained_opaque;
};

// ---- console.log ----

// Moves the newer half of the log to its start. This needs only one descriptor and no path, so it
// works in a sandbox. A reader that follows the file sees it shrink by exactly half of the limit.
static int log_drop_older_half(struct console_hub *hub)
{
    enum { HALF = CONSOLE_LOG_LIMIT / 2, BLOCK = sizeof(hub->log_block) };
    _Static_assert(HALF % BLOCK == 0, "moved in whole blocks");
    for (off_t at = 0; at < HALF; at += BLOCK) {
        if (pread(hub->log_fd, hub->log_block, BLOCK, at + HALF) != BLOCK ||
            pwrite(hub->log_fd, hub->log_block, BLOCK, at) != BLOCK)
            return -EIO;
    }
    if (ftruncate(hub->log_fd, HALF) != 0)
        return -errno;
    hub->log_size = HALF;
    // What was before the log would leave a gap.
    if (hub->earlier_size && ftruncate(hub->earlier_fd, 0) == 0)
        hub->earlier_size = 0;
    return 0;
}

static void log_append(struct console_hub *hub, const uint8_t *bytes, size_t length)
{
    while (hub->log_fd >= 0 && length) {
        if (hub->log_size >= CONSOLE_LOG_LIMIT && log_drop_older_half(hub) != 0)
            goto failed;
        size_t capacity = (size_t)(CONSOLE_LOG_LIMIT - hub->log_size);
        ssize_t n =
            pwrite(hub->log_fd, bytes, length < capacity ? length : capacity, hub->log_size);
        if (n < 0 && errno == EINTR)
            continue;
        if (n <= 0)
            goto failed;
        hub->log_size += n;
        hub->log_failed = false;
        bytes += n;
        length -= (size_t)n;
    }
    return;
failed:
    if (!hub->log_failed)
        log_warning("cannot write console.log (%s); the log will be incomplete", strerror(errno));
    hub->log_failed = true;
}

void console_hub_mark_boot(struct console_hub *hub)
{
    hub->boot_position = atomic_load(&hub->head);
}

uint64_t console_hub_boot_offset(const struct console_hub *hub)
{
    const int64_t logged_since = (int64_t)(atomic_load(&hub->tail) - hub->boot_position);
    return (uint64_t)MAX(hub->log_size - logged_since, 0);
}

// ---- console.earlier ----

void console_hub_set_earlier(struct console_hub *hub, int fd)
{
    hub->earlier_fd = fd;
}

// Writes the last `length` bytes of a file.
static void save_end(struct console_hub *hub, int fd, off_t size, size_t length,
                     struct byte_writer *writer)
{
    _Static_assert(sizeof(hub->log_block) >= CONSOLE_EARLIER_LIMIT, "one block is enough");
    ssize_t n = length ? pread(fd, hub->log_block, length, size - (off_t)length) : 0;
    if (n > 0)
        byte_writer_bytes(writer, hub->log_block, (size_t)n);
}

void console_hub_save(struct console_hub *hub, struct byte_writer *writer)
{
    _Static_assert(CONSOLE_EARLIER_LIMIT >= CONSOLE_RING_SIZE, "the ring fits");
    size_t tail = atomic_load(&hub->tail), waiting = atomic_load(&hub->head) - tail;
    size_t left = CONSOLE_EARLIER_LIMIT - waiting, logged = MIN(left, (size_t)hub->log_size);
    size_t at = tail & (CONSOLE_RING_SIZE - 1);
    size_t first = CONSOLE_RING_SIZE - at < waiting ? CONSOLE_RING_SIZE - at : waiting;
    save_end(hub, hub->earlier_fd, hub->earlier_size, MIN(left - logged, (size_t)hub->earlier_size),
             writer);
    save_end(hub, hub->log_fd, hub->log_size, logged, writer);
    byte_writer_bytes(writer, hub->ring + at, first);
    byte_writer_bytes(writer, hub->ring, waiting - first);
}

void console_hub_load(struct console_hub *hub, struct byte_reader *reader)
{
    size_t length = byte_reader_left(reader);
    if (hub->earlier_fd < 0 || length > CONSOLE_EARLIER_LIMIT)
        return;
    byte_reader_bytes(reader, hub->log_block, length);
    ssize_t n = pwrite(hub->earlier_fd, hub->log_block, length, 0);
    hub->earlier_size = n > 0 ? n : 0;
}

// ---- clients ----

static void on_client(uv_poll_t *poll, int status, int events);

static void console_hub_client_free(uv_handle_t *handle)
{
    struct client *client = handle->data;
    free(client->queue);
    free(client);
}

static void client_close(struct client *client)
{
    struct client **link = &client->hub->clients;
    while (*link != client)
        link = &(*link)->next;
    *link = client->next;
    client->hub->client_count--;
    uv_poll_stop(&client->poll);
    close(client->fd);
    uv_close((uv_handle_t *)&client->poll, console_hub_client_free);
}

static bool client_has_input(const struct client *client)
{
    return client->input_start < client->input_end;
}

// Waits for the next event of the client, or closes the client if none can come. UV_PRIORITIZED
// never occurs on such a socket, but polling for it reports a hang-up. So a disconnect is noticed
// even when nothing is sent or received.
static void client_settle(struct client *client)
{
    if (client->hung_up && client->input_closed && !client_has_input(client)) {
        client_close(client);
        return;
    }
    int events = client->hung_up ? 0 : UV_PRIORITIZED;
    if (client->queue_length)
        events |= UV_WRITABLE;
    if (!client->input_closed && !client_has_input(client))
        events |= UV_READABLE;
    if (events)
        uv_poll_start(&client->poll, events, on_client);
    else
        uv_poll_stop(&client->poll);
}

static void client_hang_up(struct client *client)
{
    client->hung_up = true;
    client->queue_length = 0;
}

static size_t client_enqueue(struct client *client, const uint8_t *bytes, size_t length)
{
    size_t capacity = CLIENT_QUEUE_SIZE - client->queue_length;
    size_t taken = length < capacity ? length : capacity;
    size_t at = (client->queue_start + client->queue_length) % CLIENT_QUEUE_SIZE;
    size_t first = CLIENT_QUEUE_SIZE - at < taken ? CLIENT_QUEUE_SIZE - at : taken;
    memcpy(client->queue + at, bytes, first);
    memcpy(client->queue, bytes + first, taken - first);
    client->queue_length += taken;
    return taken;
}

static void client_output(struct client *client, const uint8_t *bytes, size_t length)
{
    if (client->hung_up)
        return;
    // After a gap, drop everything up to the marker, so that there is only one gap.
    size_t taken = client->dropped ? 0 : client_enqueue(client, bytes, length);
    client->dropped += length - taken;
}

static void client_send(struct client *client)
{
    while (client->queue_length) {
        size_t to_end = CLIENT_QUEUE_SIZE - client->queue_start;
        size_t length = client->queue_length < to_end ? client->queue_length : to_end;
        ssize_t n = TEMP_FAILURE_RETRY(send(client->fd, client->queue + client->queue_start, length,
                                            MSG_NOSIGNAL | MSG_DONTWAIT));
        if (n < 0 && errno != EAGAIN)
            client_hang_up(client);
        if (n < 0)
            break;
        client->queue_start = (client->queue_start + (size_t)n) % CLIENT_QUEUE_SIZE;
        client->queue_length -= (size_t)n;
        if (!client->queue_length && client->dropped) {
            char marker[80];
            int marker_length =
                snprintf(marker, sizeof(marker), "\r\n[ferry: %llu bytes dropped]\r\n",
                         (unsigned long long)client->dropped);
            client->dropped = 0;
            client_enqueue(client, (const uint8_t *)marker, (size_t)marker_length);
        }
    }
}

size_t console_hub_input(struct console_hub *hub, const uint8_t *bytes, size_t length)
{
    return hub->guest ? hub->guest->input(hub->guest_opaque, bytes, length) : length;
}

static void client_offer_input(struct client *client)
{
    if (client_has_input(client))
        client->input_start += console_hub_input(client->hub, client->input + client->input_start,
                                                 client->input_end - client->input_start);
}

static void client_receive(struct client *client)
{
    ssize_t n = recv(client->fd, client->input, sizeof(client->input), MSG_DONTWAIT);
    if (n < 0 && (errno == EAGAIN || errno == EINTR))
        return;
    if (n < 0)
        client_hang_up(client);
    client->input_start = 0;
    client->input_end = n > 0 ? (size_t)n : 0;
    client->input_closed = n <= 0; // after a normal end of input, the client may still read
    client_offer_input(client);
}

static void console_hub_drain_check(struct console_hub *hub);

static void on_client(uv_poll_t *poll, int status, int events)
{
    struct client *client = poll->data;
    struct console_hub *hub = client->hub;
    if (status < 0 || events & UV_PRIORITIZED)
        client_hang_up(client);
    if (status < 0)
        client->input_closed = true;
    if (events & UV_READABLE)
        client_receive(client);
    client_send(client);
    client_settle(client);
    console_hub_drain_check(hub);
}

// Returns NULL after it has refused the client.
static struct client *client_add(struct console_hub *hub, int fd)
{
    static const char refusal[] = "[ferry: too many console clients]\r\n";
    struct client *client = NULL;
    if (hub->client_count < CONSOLE_CLIENTS_LIMIT)
        client = calloc(1, sizeof(*client));
    if (client)
        client->queue = malloc(CLIENT_QUEUE_SIZE);
    if (!client || !client->queue || uv_poll_init(hub->loop, &client->poll, fd) != 0) {
        if (send(fd, refusal, sizeof(refusal) - 1, MSG_NOSIGNAL | MSG_DONTWAIT) < 0)
            log_debug("console client disconnected before it could be rejected");
        if (client)
            free(client->queue);
        free(client);
        close(fd);
        return NULL;
    }
    client->hub = hub;
    client->fd = fd;
    client->poll.data = client;
    client->next = hub->clients;
    hub->clients = client;
    hub->client_count++;
    client_settle(client);
    return client;
}

// All output up to here is in the log. The client gets what follows from the ring, so that nothing
// is missing or comes twice.
void console_hub_connect(struct console_hub *hub, int fd, size_t scrollback)
{
    struct client *client = client_add(hub, fd);
    off_t size =
        scrollback < CONSOLE_SCROLLBACK_LIMIT ? (off_t)scrollback : CONSOLE_SCROLLBACK_LIMIT;
    off_t at = hub->log_size > size ? hub->log_size - size : 0;
    bool whole_line = at == 0;
    while (client && hub->log_fd >= 0 && at < hub->log_size) {
        off_t left = hub->log_size - at;
        size_t length =
            left < (off_t)sizeof(hub->log_block) ? (size_t)left : sizeof(hub->log_block);
        ssize_t n = pread(hub->log_fd, hub->log_block, length, at);
        if (n <= 0)
            break;
        at += n;
        const uint8_t *from = hub->log_block, *end = from + n;
        const uint8_t *newline = whole_line ? NULL : memchr(from, '\n', (size_t)n);
        whole_line = whole_line || newline;
        from = newline ? newline + 1 : from;
        if (whole_line)
            client_output(client, from, (size_t)(end - from));
    }
    if (client)
        client_settle(client);
}

static void console_hub_on_listener(uv_poll_t *poll, int status, int events)
{
    struct console_hub *hub = poll->data;
    int fd;
    while ((fd = local_socket_accept(hub->listen_fd)) >= 0)
        client_add(hub, fd);
}

// ---- output of the guest ----

static size_t ring_put(struct console_hub *hub, const uint8_t *bytes, size_t length)
{
    size_t head = atomic_load_explicit(&hub->head, memory_order_relaxed);
    size_t capacity = CONSOLE_RING_SIZE - (head - atomic_load(&hub->tail));
    size_t taken = length < capacity ? length : capacity;
    size_t at = head & (CONSOLE_RING_SIZE - 1);
    size_t first = CONSOLE_RING_SIZE - at < taken ? CONSOLE_RING_SIZE - at : taken;
    memcpy(hub->ring + at, bytes, first);
    memcpy(hub->ring, bytes + first, taken - first);
    // Release: without it the consumer could see the new position before the bytes.
    atomic_store_explicit(&hub->head, head + taken, memory_order_release);
    return taken;
}

size_t console_hub_write(struct console_hub *hub, const uint8_t *bytes, size_t length)
{
    pthread_mutex_lock(&hub->producers);
    size_t taken = ring_put(hub, bytes, length);
    if (taken < length) {
        // Set the flag first and check again afterwards. The consumer frees space first and checks
        // the flag afterwards. In any other order both could miss each other, and output_ready()
        // would never come.
        atomic_store(&hub->starved, true);
        taken += ring_put(hub, bytes + taken, length - taken);
    }
    size_t held = atomic_load(&hub->head) - atomic_load(&hub->tail);
    pthread_mutex_unlock(&hub->producers);
    // Full barrier: without it this thread could read the flag before its bytes are visible. The
    // loop would find the ring empty and stop collecting, and nothing would wake it.
    atomic_thread_fence(memory_order_seq_cst);
    if (!atomic_load(&hub->collecting) || held > CONSOLE_RING_SIZE / 2)
        uv_async_send(&hub->wake);
    return taken;
}

void console_hub_input_ready(struct console_hub *hub)
{
    atomic_store(&hub->input_ready, true);
    uv_async_send(&hub->wake);
}

// ---- forwarding ----

// Forwards one contiguous piece of the ring. Returns its length, or 0 if nothing can be forwarded.
static size_t pump_piece(struct console_hub *hub)
{
    size_t tail = atomic_load_explicit(&hub->tail, memory_order_relaxed);
    size_t length = atomic_load_explicit(&hub->head, memory_order_acquire) - tail;
    size_t at = tail & (CONSOLE_RING_SIZE - 1);
    if (length > CONSOLE_RING_SIZE - at)
        length = CONSOLE_RING_SIZE - at;
    if (length && hub->foreground)
        length = hub->foreground->output(hub->foreground_opaque, hub->ring + at, length);
    if (!length)
        return 0;
    log_append(hub, hub->ring + at, length);
    for (struct client *client = hub->clients; client; client = client->next)
        client_output(client, hub->ring + at, length);
    atomic_store(&hub->tail, tail + length);
    if (atomic_exchange(&hub->starved, false) && hub->guest)
        hub->guest->output_ready(hub->guest_opaque);
    return length;
}

static bool ring_is_empty(const struct console_hub *hub)
{
    return atomic_load(&hub->head) == atomic_load(&hub->tail);
}

static void on_collect_timer(uv_timer_t *timer);

void console_hub_pump(struct console_hub *hub)
{
    size_t moved = 0, piece;
    while (moved < PUMP_LIMIT && (piece = pump_piece(hub)))
        moved += piece;
    if (moved >= PUMP_LIMIT)
        uv_async_send(&hub->wake);
    if (moved) {
        atomic_store(&hub->collecting, true);
        uv_timer_start(&hub->collect_timer, on_collect_timer, COLLECT_MS, 0);
        for (struct client *client = hub->clients, *next; client; client = next) {
            next = client->next;
            client_send(client);
            client_settle(client);
        }
    }
    console_hub_drain_check(hub);
}

static void on_collect_timer(uv_timer_t *timer)
{
    struct console_hub *hub = timer->data;
    atomic_store(&hub->collecting, false);
    // Bytes written before the flag was seen are forwarded now. A later producer wakes the loop.
    atomic_thread_fence(memory_order_seq_cst);
    console_hub_pump(hub);
}

static void offer_input(struct console_hub *hub)
{
    for (struct client *client = hub->clients, *next; client; client = next) {
        next = client->next;
        client_offer_input(client);
        client_settle(client);
    }
    if (hub->foreground)
        hub->foreground->input_ready(hub->foreground_opaque);
}

static void console_hub_on_wake(uv_async_t *wake)
{
    struct console_hub *hub = wake->data;
    if (atomic_exchange(&hub->input_ready, false))
        offer_input(hub);
    console_hub_pump(hub);
}

// ---- draining at the end ----

static void drain_end(struct console_hub *hub)
{
    void (*done)(void *) = hub->drained;
    uv_timer_stop(&hub->drain_timer);
    hub->drained = NULL;
    done(hub->drained_opaque);
}

static void console_hub_drain_check(struct console_hub *hub)
{
    if (!hub->drained || !ring_is_empty(hub))
        return;
    for (struct client *client = hub->clients; client; client = client->next) {
        if (client->queue_length && uv_is_active((uv_handle_t *)&hub->drain_timer))
            return;
    }
    drain_end(hub);
}

static void console_hub_on_drain_timer(uv_timer_t *timer)
{
    console_hub_drain_check(
        timer->data); // the timer has expired, so this no longer waits for clients
}

void console_hub_drain(struct console_hub *hub, void (*done)(void *opaque), void *opaque)
{
    hub->drained = done;
    hub->drained_opaque = opaque;
    uv_timer_start(&hub->drain_timer, console_hub_on_drain_timer, DRAIN_CLIENTS_MS, 0);
    // Not called directly, because the caller may be in the middle of a change.
    uv_async_send(&hub->wake);
}

// ---- connections ----

void console_hub_set_guest(struct console_hub *hub, const struct console_guest *guest, void *opaque)
{
    hub->guest = guest;
    hub->guest_opaque = opaque;
    console_hub_input_ready(hub);
}

void console_hub_set_foreground(struct console_hub *hub,
                                const struct console_foreground *foreground, void *opaque)
{
    hub->foreground = foreground;
    hub->foreground_opaque = opaque;
    uv_async_send(&hub->wake);
}

// ---- creation and end ----

static void console_hub_on_closed(uv_handle_t *handle)
{
    struct console_hub *hub = handle->data;
    if (--hub->open_handles)
        return;
    pthread_mutex_destroy(&hub->producers);
    free(hub);
}

static void close_handles(struct console_hub *hub)
{
    uv_close((uv_handle_t *)&hub->wake, console_hub_on_closed);
    uv_close((uv_handle_t *)&hub->drain_timer, console_hub_on_closed);
    uv_close((uv_handle_t *)&hub->collect_timer, console_hub_on_closed);
    if (hub->listen_fd >= 0)
        uv_close((uv_handle_t *)&hub->listener, console_hub_on_closed);
}

int console_hub_create(struct console_hub **out, uv_loop_t *loop, int log_fd, int listen_fd,
                       struct error *err)
{
    struct stat log_state = {0};
    if (log_fd >= 0 && fstat(log_fd, &log_state) != 0)
        return error_set_errno(err, errno, "console.log");
    struct console_hub *hub = calloc(1, sizeof(*hub));
    if (!hub)
        return error_set(err, ENOMEM, "console: out of memory");
    hub->loop = loop;
    hub->log_fd = log_fd;
    hub->listen_fd = listen_fd;
    hub->earlier_fd = -1;
    hub->log_size = log_state.st_size;
    pthread_mutex_init(&hub->producers, NULL);

    int r = uv_async_init(loop, &hub->wake, console_hub_on_wake);
    if (r)
        goto fail;
    uv_timer_init(loop, &hub->drain_timer);
    uv_timer_init(loop, &hub->collect_timer);
    hub->wake.data = hub->drain_timer.data = hub->collect_timer.data = hub->listener.data = hub;
    hub->open_handles = 3;
    if (listen_fd >= 0) {
        r = uv_poll_init(loop, &hub->listener, listen_fd);
        if (r) {
            hub->listen_fd = -1;
            close_handles(hub);
            return error_set_errno(err, -r, "cannot set up the console");
        }
        hub->open_handles++;
        uv_poll_start(&hub->listener, UV_READABLE, console_hub_on_listener);
    }
    *out = hub;
    return 0;
fail:
    pthread_mutex_destroy(&hub->producers);
    free(hub);
    return error_set_errno(err, -r, "cannot set up the console");
}

void console_hub_destroy(struct console_hub *hub)
{
    if (!hub)
        return;
    while (hub->clients)
        client_close(hub->clients);
    if (hub->listen_fd >= 0) {
        uv_poll_stop(&hub->listener);
        close(hub->listen_fd);
    }
    cleanup_close(&hub->log_fd);
    cleanup_close(&hub->earlier_fd);
    close_handles(hub);
}
