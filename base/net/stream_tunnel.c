#include "base/net/stream_tunnel.h"

#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdlib.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/local_socket.h"
#include "base/net/tcp.h"

enum frame_type { FRAME_OPEN = 1, FRAME_DATA, FRAME_CREDIT, FRAME_CLOSE };
enum {
    SLOTS = 64,
    HEADER_SIZE = 8,
    WINDOW = 2 << 20,
    CHUNK = 64 << 10,
    // One turn of the loop sends at most one frame of each type for each slot.
    OUTPUT_SIZE = SLOTS * (CHUNK + FRAME_CLOSE * HEADER_SIZE),
    CONNECT_SECONDS = 10,
};

struct tunnel_slot {
    uint8_t *ring;        // WINDOW bytes for data from the peer; NULL if the slot is free
    size_t start, length; // of the data in the ring
    size_t delivered;     // bytes for which the peer has got no new credit yet
    size_t credit;        // bytes that the peer can still take
    int fd;               // negative after the connection's end
    bool sent_close, received_close;
};

struct tunnel {
    int input, output;
    int listener, owner;            // -1 at the connecting end, and `owner` also once it is closed
    const struct sockaddr *address; // NULL at the accepting end
    socklen_t address_length;
    struct tunnel_slot slots[SLOTS];
    uint8_t header[HEADER_SIZE]; // of the frame that is arriving
    size_t header_length, data_left;
    uint8_t *queue; // frames to send
    size_t queue_start, queue_end;
};

static bool tunnel_must_wait(ssize_t result)
{
    return result < 0 && (errno == EAGAIN || errno == EINTR);
}

// The contents of a data frame are in the queue already, behind the space for this header.
static void tunnel_queue_frame(struct tunnel *t, const struct tunnel_slot *slot,
                               enum frame_type type, size_t count)
{
    uint8_t *header = t->queue + t->queue_end;
    bytes_put_u16(header, type);
    bytes_put_u16(header + 2, (uint16_t)(slot - t->slots));
    bytes_put_u32(header + 4, (uint32_t)count);
    t->queue_end += HEADER_SIZE + (type == FRAME_DATA ? count : 0);
}

// ---- connections ----

static void tunnel_slot_free(struct tunnel_slot *slot)
{
    descriptor_close(&slot->fd);
    free(slot->ring);
    slot->ring = NULL;
}

static int tunnel_slot_open(struct tunnel_slot *slot, int fd)
{
    *slot = (struct tunnel_slot){.ring = malloc(WINDOW), .credit = WINDOW, .fd = fd};
    return slot->ring ? 0 : -ENOMEM;
}

static int tunnel_slot_connect(const struct tunnel *t, struct tunnel_slot *slot)
{
    const int on = 1;
    int fd = tcp_connect(t->address, t->address_length,
                         clock_monotonic_ns() + CONNECT_SECONDS * NSEC_PER_SEC);
    if (fd >= 0)
        setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof(on));
    return tunnel_slot_open(slot, fd);
}

static int tunnel_accept(struct tunnel *t)
{
    int fd = local_socket_accept(t->listener);
    if (fd < 0)
        return fd == -EAGAIN ? 0 : fd;
    for (struct tunnel_slot *slot = t->slots; slot < t->slots + SLOTS; slot++) {
        if (slot->ring)
            continue;
        tunnel_queue_frame(t, slot, FRAME_OPEN, 0);
        return tunnel_slot_open(slot, fd);
    }
    close(fd);
    return 0;
}

// After an error the data is dropped, but the socket stays open: its last message may say why.
static void tunnel_slot_deliver(struct tunnel *t, struct tunnel_slot *slot)
{
    size_t count = MIN(slot->length, WINDOW - slot->start);
    ssize_t n = write(slot->fd, slot->ring + slot->start, count);
    if (tunnel_must_wait(n))
        return;
    count = n < 0 ? count : (size_t)n;
    slot->length -= count;
    slot->start = slot->length ? (slot->start + count) % WINDOW : 0;
    slot->delivered += count;
    if (slot->delivered >= WINDOW / 4) {
        tunnel_queue_frame(t, slot, FRAME_CREDIT, slot->delivered);
        slot->delivered = 0;
    }
}

// Data for a closed connection is dropped, so that its writer gets to read the rest.
static size_t tunnel_slot_capacity(const struct tunnel_slot *slot)
{
    return slot->received_close ? CHUNK : MIN(slot->credit, CHUNK);
}

static void tunnel_slot_read(struct tunnel *t, struct tunnel_slot *slot)
{
    ssize_t n = read(slot->fd, t->queue + t->queue_end + HEADER_SIZE, tunnel_slot_capacity(slot));
    if (n > 0 && !slot->received_close) {
        slot->credit -= (size_t)n;
        tunnel_queue_frame(t, slot, FRAME_DATA, (size_t)n);
    } else if (n <= 0 && !tunnel_must_wait(n)) {
        descriptor_close(&slot->fd);
    }
}

static void tunnel_slot_serve(struct tunnel *t, struct tunnel_slot *slot, short events)
{
    if (!slot->ring || slot->sent_close)
        return;
    if (slot->fd >= 0 && slot->length)
        tunnel_slot_deliver(t, slot);
    if (slot->fd >= 0 && events & ~POLLOUT && tunnel_slot_capacity(slot))
        tunnel_slot_read(t, slot);
    if (slot->fd >= 0 && (!slot->received_close || slot->length))
        return;
    tunnel_queue_frame(t, slot, FRAME_CLOSE, 0);
    slot->sent_close = true;
    if (slot->received_close)
        tunnel_slot_free(slot);
}

// ---- the stream ----

static int tunnel_handle_header(struct tunnel *t)
{
    const unsigned type = bytes_get_u16(t->header), index = bytes_get_u16(t->header + 2);
    const size_t count = bytes_get_u32(t->header + 4);
    if (index >= SLOTS)
        return -EPROTO;
    struct tunnel_slot *slot = &t->slots[index];
    if (type == FRAME_OPEN && t->address && !slot->ring)
        return tunnel_slot_connect(t, slot);
    if (!slot->ring || slot->received_close)
        return -EPROTO;
    if (type == FRAME_DATA && count <= WINDOW - slot->length)
        t->data_left = count;
    else if (type == FRAME_CREDIT && count <= WINDOW - slot->credit)
        slot->credit += count;
    else if (type == FRAME_CLOSE && slot->sent_close)
        tunnel_slot_free(slot);
    else if (type == FRAME_CLOSE)
        slot->received_close = true;
    else
        return -EPROTO;
    return 0;
}

// Returns the number of bytes, or -errno: -EPIPE at the end of the stream.
static int tunnel_read(const struct tunnel *t, void *buffer, size_t size)
{
    ssize_t n = read(t->input, buffer, size);
    if (n > 0)
        return (int)n;
    if (n == 0)
        return -EPIPE;
    return tunnel_must_wait(n) ? 0 : -errno;
}

static int tunnel_receive_header(struct tunnel *t)
{
    int n = tunnel_read(t, t->header + t->header_length, HEADER_SIZE - t->header_length);
    if (n <= 0)
        return n;
    t->header_length = (t->header_length + (size_t)n) % HEADER_SIZE;
    return t->header_length ? 0 : tunnel_handle_header(t);
}

// The windows guarantee space for all data, so both ends always read, and can't block each other.
static int tunnel_receive(struct tunnel *t)
{
    int r = t->data_left ? 0 : tunnel_receive_header(t);
    if (r || !t->data_left)
        return r;
    struct tunnel_slot *slot = &t->slots[bytes_get_u16(t->header + 2)];
    const size_t end = (slot->start + slot->length) % WINDOW;
    int n = tunnel_read(t, slot->ring + end, MIN(t->data_left, WINDOW - end));
    if (n < 0)
        return n;
    slot->length += (size_t)n;
    t->data_left -= (size_t)n;
    return 0;
}

static int tunnel_send(struct tunnel *t)
{
    ssize_t n = write(t->output, t->queue + t->queue_start, t->queue_end - t->queue_start);
    if (n < 0)
        return tunnel_must_wait(n) ? 0 : -errno;
    t->queue_start += (size_t)n;
    if (t->queue_start == t->queue_end)
        t->queue_start = t->queue_end = 0;
    return 0;
}

// ---- the loop ----

// Connections are served only while the queue is empty, which bounds the queue.
static int tunnel_turn(struct tunnel *t)
{
    enum { INPUT = SLOTS, OUTPUT, LISTENER, OWNER, COUNT };
    const bool is_sending = t->queue_end;
    struct pollfd fds[COUNT] = {
        [INPUT] = {.fd = t->input, .events = POLLIN},
        [OUTPUT] = {.fd = is_sending ? t->output : -1, .events = POLLOUT},
        [LISTENER] = {.fd = is_sending ? -1 : t->listener, .events = POLLIN},
        [OWNER] = {.fd = t->owner, .events = POLLRDHUP},
    };
    for (unsigned i = 0; i < SLOTS; i++) {
        const struct tunnel_slot *slot = &t->slots[i];
        fds[i].events =
            (short)((tunnel_slot_capacity(slot) ? POLLIN : 0) | (slot->length ? POLLOUT : 0));
        fds[i].fd = fds[i].events && !is_sending ? slot->fd : -1;
    }
    if (poll(fds, COUNT, -1) < 0)
        return errno == EINTR ? 0 : -errno;
    if (fds[OWNER].revents)
        t->owner = -1;
    int r = fds[INPUT].revents ? tunnel_receive(t) : 0;
    if (!r && fds[OUTPUT].revents)
        r = tunnel_send(t);
    if (r || t->queue_end)
        return r;
    for (unsigned i = 0; i < SLOTS; i++)
        tunnel_slot_serve(t, &t->slots[i], fds[i].revents);
    r = fds[LISTENER].revents ? tunnel_accept(t) : 0;
    return r || !t->queue_end ? r : tunnel_send(t);
}

static bool tunnel_is_needed(const struct tunnel *t)
{
    bool is_needed = t->address || t->owner >= 0;
    for (unsigned i = 0; i < SLOTS && !is_needed; i++)
        is_needed = t->slots[i].ring;
    return is_needed;
}

static int tunnel_run(struct tunnel *t)
{
    fcntl(t->input, F_SETFL, O_NONBLOCK);
    fcntl(t->output, F_SETFL, O_NONBLOCK);
    for (unsigned i = 0; i < SLOTS; i++)
        t->slots[i].fd = -1;
    t->queue = malloc(OUTPUT_SIZE);
    int r = t->queue ? 0 : -ENOMEM;
    while (!r && tunnel_is_needed(t))
        r = tunnel_turn(t);
    for (unsigned i = 0; i < SLOTS; i++)
        tunnel_slot_free(&t->slots[i]);
    free(t->queue);
    return r == -EPIPE || r == -ECONNRESET ? 0 : r;
}

int stream_tunnel_accept(int stream, int listener, int owner)
{
    struct tunnel t = {.input = stream, .output = stream, .listener = listener, .owner = owner};
    return tunnel_run(&t);
}

int stream_tunnel_connect(int input, int output, const struct sockaddr *address, socklen_t length)
{
    struct tunnel t = {.input = input,
                       .output = output,
                       .listener = -1,
                       .owner = -1,
                       .address = address,
                       .address_length = length};
    return tunnel_run(&t);
}
