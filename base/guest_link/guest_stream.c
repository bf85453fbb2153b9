#include "base/guest_link/guest_stream.h"

#include <errno.h>
#include <sys/param.h>
#include <sys/socket.h>

enum { WINDOW = GUEST_STREAM_WINDOW };

// How many of the bytes from offset `from` to `to` are contiguous in a ring.
static size_t guest_stream_span(uint64_t from, uint64_t to)
{
    return MIN(to - from, WINDOW - from % WINDOW);
}

struct pollfd guest_stream_poll(const struct guest_stream *s)
{
    const int events = (!s->has_closed && s->taken < s->acknowledged + WINDOW ? POLLIN : 0) |
                       (s->delivered < s->received ? POLLOUT : 0);
    return (struct pollfd){.fd = events ? s->fd : -1, .events = (short)events};
}

void guest_stream_transfer(struct guest_stream *s)
{
    size_t length = guest_stream_span(s->delivered, s->received);
    ssize_t n = 0;
    if (length)
        n = send(s->fd, s->in + s->delivered % WINDOW, length, MSG_DONTWAIT | MSG_NOSIGNAL);
    if (n < 0 && (errno == EPIPE || errno == ECONNRESET))
        n = (ssize_t)length; // the reader has exited, and needs no more
    if (n > 0) {
        s->delivered += (size_t)n;
        s->owes_ack = true;
    }
    length = guest_stream_span(s->taken, s->acknowledged + WINDOW);
    if (!length || s->has_closed)
        return;
    n = recv(s->fd, s->out + s->taken % WINDOW, length, MSG_DONTWAIT);
    if (n > 0)
        s->taken += (size_t)n;
    else
        s->has_closed = n == 0 || errno != EAGAIN;
}

void guest_stream_receive(struct guest_stream *s, const struct guest_frame *frame)
{
    if (frame->type == GUEST_FRAME_ACK && frame->number <= s->taken) {
        s->acknowledged = MAX(s->acknowledged, frame->number);
        s->sent = MAX(s->sent, s->acknowledged);
    }
    // Bytes after a gap will come again.
    if (frame->type != GUEST_FRAME_DATA || frame->number > s->received)
        return;
    const uint64_t end = MIN(frame->number + frame->length, s->delivered + WINDOW);
    while (s->received < end) {
        const size_t length = guest_stream_span(s->received, end);
        memcpy(s->in + s->received % WINDOW, frame->bytes + (s->received - frame->number), length);
        s->received += length;
    }
}

bool guest_stream_next(struct guest_stream *s, struct guest_frame *frame)
{
    if (s->owes_ack) {
        s->owes_ack = false;
        *frame = (struct guest_frame){
            .type = GUEST_FRAME_ACK, .session = s->session, .number = s->delivered};
        return true;
    }
    const size_t length = guest_stream_span(s->sent, s->taken);
    *frame = (struct guest_frame){.type = GUEST_FRAME_DATA,
                                  .session = s->session,
                                  .number = s->sent,
                                  .bytes = s->out + s->sent % WINDOW,
                                  .length = MIN(length, GUEST_FRAME_DATA_LIMIT)};
    s->sent += frame->length;
    return length != 0;
}

void guest_stream_rewind(struct guest_stream *s)
{
    s->sent = s->acknowledged;
    s->owes_ack = true;
}
