#include "base/net/byte_pump.h"

#include <errno.h>
#include <limits.h>
#include <poll.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/cleanup.h"

enum { BUFFER = 256 << 10 };

// Data from one end: [start, end) is still to be sent to the other one.
struct flow {
    uint8_t bytes[BUFFER];
    size_t start, end;
    size_t skip;
    bool over; // the end sends no more, but still reads
};

// What a step has done. WAITS: nothing now.
enum step { WAITS, MOVED, CLOSED };

static bool byte_pump_is_ready(int fd, short events)
{
    struct pollfd state = {.fd = fd, .events = events};
    return poll(&state, 1, 0) > 0;
}

// Pipes and terminals may block, and a pipe that is ready takes at least PIPE_BUF bytes.
static ssize_t byte_pump_transfer(const struct byte_pump_end *end, void *in, const void *out,
                                  size_t length)
{
    if (end->session)
        return in ? gnutls_record_recv(end->session, in, length)
                  : gnutls_record_send(end->session, out, length);
    ssize_t n = in ? recv(end->in, in, length, MSG_DONTWAIT)
                   : send(end->out, out, length, MSG_DONTWAIT | MSG_NOSIGNAL);
    if (n >= 0 || errno != ENOTSOCK)
        return n;
    errno = EAGAIN;
    if (!byte_pump_is_ready(in ? end->in : end->out, in ? POLLIN : POLLOUT))
        return -1;
    return in ? read(end->in, in, length)
              : write(end->out, out, length < PIPE_BUF ? length : PIPE_BUF);
}

static enum step step_of(const struct byte_pump_end *end, ssize_t n)
{
    if (n >= 0)
        return n ? MOVED : CLOSED;
    bool waits = end->session ? !gnutls_error_is_fatal((int)n) : errno == EAGAIN || errno == EINTR;
    return waits ? WAITS : CLOSED;
}

static bool flow_is_empty(const struct flow *f)
{
    return f->start == f->end;
}

// At the end of data, a socket may be closed, or its other side only sends no more.
static enum step byte_pump_finish(const struct byte_pump_end *end, struct flow *f,
                                  const struct flow *back)
{
    f->over = true;
    bool is_closed = end->in == end->out ? byte_pump_is_ready(end->in, 0) : flow_is_empty(back);
    return is_closed ? CLOSED : WAITS;
}

// `back` is what goes to this end.
static enum step byte_pump_read(const struct byte_pump_end *end, struct flow *f,
                                const struct flow *back)
{
    if (f->over)
        return byte_pump_finish(end, f, back);
    ssize_t n = byte_pump_transfer(end, f->bytes, NULL, f->skip ? f->skip : BUFFER);
    if (n == 0 && !end->session)
        return byte_pump_finish(end, f, back);
    f->start = 0;
    f->end = n > 0 && !f->skip ? (size_t)n : 0;
    if (n > 0 && f->skip)
        f->skip -= (size_t)n;
    return step_of(end, n);
}

static enum step byte_pump_write(const struct byte_pump_end *end, struct flow *f)
{
    ssize_t n = byte_pump_transfer(end, NULL, f->bytes + f->start, f->end - f->start);
    if (n > 0)
        f->start += (size_t)n;
    return step_of(end, n);
}

// Returns false at `stop`, or if an end is closed while the other one takes nothing.
static bool byte_pump_wait(const struct byte_pump_end ends[2], const struct flow flows[2], int stop)
{
    struct pollfd fds[5] = {{.fd = stop, .events = POLLIN | POLLRDHUP}};
    bool goes_on = false;
    for (int i = 0; i < 2; i++) {
        bool reads = flow_is_empty(&flows[i]), writes = !flow_is_empty(&flows[!i]);
        // A closed socket would be reported again and again, until all from there is sent.
        bool shows_end = reads || writes || ends[i].session || ends[i].in != ends[i].out;
        fds[1 + i] =
            (struct pollfd){.fd = reads ? ends[i].in : -1, .events = flows[i].over ? 0 : POLLIN};
        fds[3 + i] =
            (struct pollfd){.fd = shows_end ? ends[i].out : -1, .events = writes ? POLLOUT : 0};
    }
    if (poll(fds, 5, -1) < 0)
        return errno == EINTR;
    for (int i = 1; i < 5; i++)
        goes_on = goes_on || (fds[i].events && fds[i].revents);
    return goes_on && !fds[0].revents;
}

// Moves data from the end with this index to the other one.
static enum step byte_pump_step(const struct byte_pump_end ends[2], struct flow flows[2], int from)
{
    return flow_is_empty(&flows[from]) ? byte_pump_read(&ends[from], &flows[from], &flows[!from])
                                       : byte_pump_write(&ends[!from], &flows[from]);
}

void byte_pump_run(const struct byte_pump_end ends[2], int stop)
{
    auto_free struct flow *flows = calloc(2, sizeof(*flows));
    if (!flows)
        return;
    for (int i = 0; i < 2; i++) {
        struct flow *to = &flows[!i];
        if (ends[i].first_length)
            memcpy(to->bytes, ends[i].first, ends[i].first_length);
        to->end = ends[i].first_length;
        flows[i].skip = ends[i].skip;
    }
    enum step steps[2] = {MOVED, MOVED};
    while (!byte_pump_is_ready(stop, POLLIN | POLLRDHUP)) {
        for (int i = 0; i < 2; i++)
            steps[i] = byte_pump_step(ends, flows, i);
        if (steps[0] == CLOSED || steps[1] == CLOSED ||
            (steps[0] == WAITS && steps[1] == WAITS && !byte_pump_wait(ends, flows, stop)))
            break;
    }
    // A failed write can reveal that a socket has closed before its last bytes have been read.
    for (int i = 0; i < 2; i++)
        while (ends[i].in == ends[i].out && steps[!i] == CLOSED && !flow_is_empty(&flows[!i]) &&
               !byte_pump_is_ready(stop, POLLIN | POLLRDHUP) &&
               byte_pump_step(ends, flows, i) == MOVED)
            continue;
}

void byte_pump_stdio(int fd)
{
    const struct byte_pump_end ends[2] = {{.in = STDIN_FILENO, .out = STDOUT_FILENO},
                                          {.in = fd, .out = fd}};
    byte_pump_run(ends, -1);
}
