#include "base/guest_link/guest_message.h"

#include <poll.h>
#include <string.h>
#include <sys/param.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/message_header.h"

enum { ERROR_LIMIT = 400 };

void guest_channel_open(struct guest_channel *c, int fd)
{
    *c = (struct guest_channel){
        .fd = fd, .stop_fd = -1, .deadline_ns = UINT64_MAX, .silence_ms = -1};
}

void guest_channel_close(struct guest_channel *c)
{
    if (c->fd >= 0)
        close(c->fd);
    byte_writer_free(&c->buffer);
    guest_channel_open(c, -1);
}

// Comes before each transfer, so that the limits also hold for a guest that sends without end.
int guest_channel_await(const struct guest_channel *c, int fd, short events, struct error *err)
{
    struct pollfd fds[] = {{.fd = fd, .events = events}, {.fd = c->stop_fd, .events = POLLIN}};
    uint64_t now = clock_monotonic_ns(), end = c->deadline_ns;
    if (c->silence_ms >= 0)
        end = MIN(end, now + (uint64_t)c->silence_ms * NSEC_PER_MSEC);
    for (; now < end; now = clock_monotonic_ns())
        if (poll(fds, 2, end == UINT64_MAX ? -1 : clock_poll_ms(end - now)) > 0)
            return fds[1].revents ? error_set(err, EINTR, "interrupted") : 0;
    return error_set(err, ETIMEDOUT, "timed out waiting for the guest");
}

int guest_message_refuse(struct error *err)
{
    return error_set(err, EPROTO, "invalid guest agent message");
}

// Receives until the buffer has `length` bytes.
static int guest_channel_fill(struct guest_channel *c, size_t length, struct error *err)
{
    if (c->buffer.length < length && !byte_writer_reserve(&c->buffer, length - c->buffer.length))
        return error_set(err, ENOMEM, "out of memory");
    while (c->filled < length) {
        int r = guest_channel_await(c, c->fd, POLLIN, err);
        if (r)
            return r;
        ssize_t n = recv(c->fd, c->buffer.data + c->filled, length - c->filled, MSG_DONTWAIT);
        if (n > 0)
            c->filled += (size_t)n;
        else if (n == 0 || errno != EAGAIN)
            return error_set(err, ECONNRESET, "the session was closed");
    }
    return 0;
}

int guest_message_receive(struct guest_channel *c, struct error *err)
{
    int r = guest_channel_fill(c, MESSAGE_HEADER_SIZE, err);
    if (r)
        return r;
    const struct message_header header = message_header_decode(c->buffer.data);
    const size_t length = header.length;
    if (length > GUEST_MESSAGE_LIMIT)
        return guest_message_refuse(err);
    r = guest_channel_fill(c, MESSAGE_HEADER_SIZE + length, err);
    if (r)
        return r;
    c->filled = 0;
    c->type = header.type;
    byte_reader_init(&c->body, c->buffer.data + MESSAGE_HEADER_SIZE, length);
    if (c->type != GUEST_MESSAGE_ERROR)
        return 0;
    const char *text = (const char *)c->body.data, *end = text + MIN(length, ERROR_LIMIT);
    const char *reason = end; // the last colon, because a file name may contain one too
    for (const char *at = text; (at = memmem(at, (size_t)(end - at), ": ", 2)); at++)
        reason = at;
    return error_set(err, EREMOTEIO, "%.*s in the guest%.*s", (int)(reason - text), text,
                     (int)(end - reason), reason);
}

int guest_message_expect(struct guest_channel *c, uint8_t type, struct error *err)
{
    int r = guest_message_receive(c, err);
    return r || c->type == type ? r : guest_message_refuse(err);
}

static int guest_channel_write(struct guest_channel *c, const uint8_t *bytes, size_t length,
                               struct error *err)
{
    for (size_t done = 0; done < length;) {
        int r = guest_channel_await(c, c->fd, POLLOUT, err);
        if (r)
            return r;
        ssize_t n = send(c->fd, bytes + done, length - done, MSG_DONTWAIT | MSG_NOSIGNAL);
        if (n < 0 && errno != EAGAIN)
            return error_set(err, ECONNRESET, "the session was closed");
        done += n > 0 ? (size_t)n : 0;
    }
    return 0;
}

int guest_message_send(struct guest_channel *c, uint8_t type, const void *bytes, size_t length,
                       struct error *err)
{
    // Most messages take one write. They then need one frame, and no interruption can split them.
    uint8_t first[MESSAGE_HEADER_SIZE + GUEST_CHUNK_SIZE];
    const size_t part = MIN(length, GUEST_CHUNK_SIZE);
    if (length > GUEST_MESSAGE_LIMIT)
        return error_set(err, E2BIG, "the request is too long");
    message_header_encode(first, type, length);
    if (part)
        memcpy(first + MESSAGE_HEADER_SIZE, bytes, part);
    int r = guest_channel_write(c, first, MESSAGE_HEADER_SIZE + part, err);
    return r || part == length
               ? r
               : guest_channel_write(c, (const uint8_t *)bytes + part, length - part, err);
}

int guest_message_send_writer(struct guest_channel *c, uint8_t type, struct byte_writer *body,
                              struct error *err)
{
    int r = body->failed ? error_set(err, ENOMEM, "out of memory")
                         : guest_message_send(c, type, body->data, body->length, err);
    byte_writer_free(body);
    return r;
}
