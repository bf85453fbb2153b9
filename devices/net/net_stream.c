#include "devices/net/net_stream.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/control/descriptor_message.h"
#include "base/files/file_range.h"
#include "base/log.h"

enum {
    LENGTH_SIZE = 4,
    FRAME_SIZE = LENGTH_SIZE + NET_FRAME_LIMIT,
    INPUT_SIZE = 2 * FRAME_SIZE,
    SOCKET_BUFFER = 1 << 20, // large enough that a burst is not dropped
};

struct net_stream {
    struct net_backend backend; // first
    struct connection_state connection;
    char name[24];
    int epoll_fd; // contains both sockets; virtio-net watches it
    int control_fd;
    int stream_fd; // -1 without a connection
    bool has_lost_helper, waits_to_write;
    uint8_t *input; // INPUT_SIZE: bytes from input_start up to input_end
    uint32_t input_start, input_end;
    uint32_t last_size; // of the frame before input_start; 0 if the input no longer has it
    uint8_t *output;    // FRAME_SIZE: the rest of a frame that was sent in part
    uint32_t output_start, output_end;
};

static struct net_stream *net_stream_from_backend(struct net_backend *backend)
{
    return (struct net_stream *)backend; // its first member
}

static void net_stream_watch(struct net_stream *s, int fd, int operation, uint32_t events)
{
    struct epoll_event event = {.events = events, .data.fd = fd};
    epoll_ctl(s->epoll_fd, operation, fd, &event);
}

static void net_stream_forget_connection(struct net_stream *s)
{
    if (s->stream_fd < 0)
        return;
    net_stream_watch(s, s->stream_fd, EPOLL_CTL_DEL, 0);
    close(s->stream_fd);
    s->stream_fd = -1;
    s->input_start = s->input_end = s->last_size = s->output_start = s->output_end = 0;
    s->waits_to_write = false;
}

static void drop_connection(struct net_stream *s)
{
    if (s->stream_fd >= 0) // the helper has a copy of the socket and must see its end
        shutdown(s->stream_fd, SHUT_RDWR);
    net_stream_forget_connection(s);
}

static void lose_connection(struct net_stream *s, const char *why)
{
    drop_connection(s);
    connection_state_set(&s->connection, why);
}

// Sends the rest of a frame. True if there is a connection and the next frame can be sent.
static bool net_stream_flush(struct net_stream *s)
{
    while (s->stream_fd >= 0 && s->output_start < s->output_end) {
        ssize_t n = send(s->stream_fd, s->output + s->output_start, s->output_end - s->output_start,
                         MSG_NOSIGNAL | MSG_DONTWAIT);
        if (n < 0 && errno == EINTR)
            continue;
        if (n < 0 && errno != EAGAIN)
            lose_connection(s, "connection closed by peer");
        if (n < 0)
            break;
        s->output_start += (uint32_t)n;
    }
    bool waits = s->output_start < s->output_end;
    if (s->stream_fd >= 0 && waits != s->waits_to_write) {
        net_stream_watch(s, s->stream_fd, EPOLL_CTL_MOD, EPOLLIN | (waits ? EPOLLOUT : 0));
        s->waits_to_write = waits;
    }
    return s->stream_fd >= 0 && !waits;
}

// Receives a new connection, or the reason why there is none.
static void net_stream_take_control(struct net_stream *s)
{
    char text[NET_STREAM_TEXT];
    int fd;
    if (s->has_lost_helper)
        return;
    ssize_t n =
        descriptor_message_receive(s->control_fd, text, sizeof(text) - 1, &fd, MSG_DONTWAIT);
    if (n < 0)
        return;
    if (n == 0) { // no other connection will arrive
        net_stream_watch(s, s->control_fd, EPOLL_CTL_DEL, 0);
        s->has_lost_helper = true;
        log_warning(
            "%s: the helper process exited, so the network won't reconnect if the connection drops",
            s->name);
        if (s->stream_fd < 0)
            connection_state_set(&s->connection, "the helper process exited");
        return;
    }
    if (fd < 0) {
        text[n] = 0;
        // Log only a new reason: the helper keeps trying, and usually fails in the same way.
        if (s->stream_fd >= 0 || connection_state_set(&s->connection, text))
            log_warning("%s: %s", s->name, text);
        return;
    }
    drop_connection(s);
    int size = SOCKET_BUFFER;
    s->stream_fd = fd;
    setsockopt(s->stream_fd, SOL_SOCKET, SO_SNDBUF, &size, sizeof(size));
    net_stream_watch(s, s->stream_fd, EPOLL_CTL_ADD, EPOLLIN);
    log_info("%s: connected", s->name);
    connection_state_set(&s->connection, NULL);
}

static int stream_receive_fd(struct net_backend *backend, unsigned queue)
{
    return net_stream_from_backend(backend)->epoll_fd;
}

// The length of the frame at the start of the input; 0 if the frame is incomplete.
static uint32_t next_frame(struct net_stream *s)
{
    uint32_t there = s->input_end - s->input_start;
    const uint8_t *p = s->input + s->input_start;
    if (there < LENGTH_SIZE)
        return 0;
    uint32_t length = (uint32_t)p[0] << 24 | (uint32_t)p[1] << 16 | (uint32_t)p[2] << 8 | p[3];
    if (length == 0 || length > NET_FRAME_LIMIT) {
        log_warning("%s: disconnected: invalid frame length from peer (%u bytes)", s->name, length);
        lose_connection(s, "the peer sent an invalid frame");
        return 0;
    }
    return there - LENGTH_SIZE >= length ? length : 0;
}

// Reads what has arrived. False if there was nothing.
static bool net_stream_fill(struct net_stream *s)
{
    if (s->stream_fd < 0)
        return false;
    memmove(s->input, s->input + s->input_start, s->input_end - s->input_start);
    s->input_end -= s->input_start;
    s->input_start = s->last_size = 0;
    ssize_t n;
    do
        n = recv(s->stream_fd, s->input + s->input_end, INPUT_SIZE - s->input_end, MSG_DONTWAIT);
    while (n < 0 && errno == EINTR);
    if (n == 0 || (n < 0 && errno != EAGAIN)) {
        log_info("%s: connection closed by peer", s->name);
        lose_connection(s, "connection closed by peer");
    }
    if (n <= 0)
        return false;
    s->input_end += (uint32_t)n;
    return true;
}

static ssize_t stream_receive(struct net_backend *backend, unsigned queue, const struct iovec *iov,
                              unsigned count)
{
    static const uint8_t header[NET_HEADER_SIZE];
    struct net_stream *s = net_stream_from_backend(backend);
    uint32_t length;
    while (!(length = next_frame(s))) {
        if (net_stream_fill(s))
            continue;
        net_stream_flush(s);
        net_stream_take_control(s); // rarely has anything, so it is checked last
        return -EAGAIN;
    }
    // Copies header and frame into the iovecs; what does not fit is dropped.
    const uint8_t *frame = s->input + s->input_start + LENGTH_SIZE;
    size_t done = 0, whole = NET_HEADER_SIZE + length;
    for (unsigned i = 0; i < count; i++) {
        uint8_t *to = iov[i].iov_base;
        for (size_t left = iov[i].iov_len; left > 0 && done < whole;) {
            bool in_header = done < NET_HEADER_SIZE;
            size_t piece = in_header ? NET_HEADER_SIZE - done : whole - done;
            piece = piece < left ? piece : left;
            memcpy(to, in_header ? header + done : frame + (done - NET_HEADER_SIZE), piece);
            to += piece;
            left -= piece;
            done += piece;
        }
    }
    s->last_size = LENGTH_SIZE + length;
    s->input_start += s->last_size;
    return (ssize_t)done;
}

static void net_stream_put_back(struct net_backend *backend)
{
    struct net_stream *s = net_stream_from_backend(backend);
    s->input_start -= s->last_size;
    s->last_size = 0;
}

// Stores the rest of a frame whose first `gone` bytes were sent.
static void keep_rest(struct net_stream *s, const struct iovec *iov, unsigned count, size_t gone)
{
    s->output_start = s->output_end = 0;
    for (unsigned i = 0; i < count; i++) {
        size_t skip = gone < iov[i].iov_len ? gone : iov[i].iov_len;
        gone -= skip;
        memcpy(s->output + s->output_end, (const uint8_t *)iov[i].iov_base + skip,
               iov[i].iov_len - skip);
        s->output_end += (uint32_t)(iov[i].iov_len - skip);
    }
}

// iov[0] is the complete virtio header, which this protocol does not use. The length replaces it.
static ssize_t stream_send(struct net_backend *backend, unsigned queue, const struct iovec *iov,
                           unsigned count)
{
    struct net_stream *s = net_stream_from_backend(backend);
    struct iovec parts[300];
    uint8_t bytes[LENGTH_SIZE];
    size_t length = 0;
    if (s->stream_fd < 0) // after a migration, the guest may send before anything is received
        net_stream_take_control(s);
    if (!net_stream_flush(s))
        return -EAGAIN;
    if (count > sizeof(parts) / sizeof(parts[0]) || iov[0].iov_len != NET_HEADER_SIZE)
        return -EINVAL;
    memcpy(parts, iov, count * sizeof(parts[0]));
    for (unsigned i = 1; i < count; i++)
        length += iov[i].iov_len;
    for (unsigned i = 0; i < LENGTH_SIZE; i++)
        bytes[i] = (uint8_t)(length >> (8 * (LENGTH_SIZE - 1 - i)));
    parts[0] = (struct iovec){bytes, LENGTH_SIZE};
    const struct msghdr message = {.msg_iov = parts, .msg_iovlen = count};
    ssize_t n;
    do
        n = sendmsg(s->stream_fd, &message, MSG_NOSIGNAL | MSG_DONTWAIT);
    while (n < 0 && errno == EINTR);
    if (n < 0) {
        int code = errno;
        if (code != EAGAIN)
            lose_connection(s, "connection closed by peer");
        return -code;
    }
    if ((size_t)n < LENGTH_SIZE + length) {
        keep_rest(s, parts, count, (size_t)n);
        net_stream_flush(s);
    }
    return n;
}

static int stream_set_receive_offloads(struct net_backend *backend, unsigned offloads)
{
    return offloads ? -ENOTSUP : 0;
}

static void stream_destroy(struct net_backend *backend)
{
    struct net_stream *s = net_stream_from_backend(backend);
    drop_connection(s);
    close(s->control_fd);
    close(s->epoll_fd);
    connection_state_destroy(&s->connection);
    free(s->input);
    free(s->output);
    free(s);
}

static const struct net_backend_ops stream_ops = {
    .receive_fd = stream_receive_fd,
    .receive = stream_receive,
    .put_back = net_stream_put_back,
    .send = stream_send,
    .set_receive_offloads = stream_set_receive_offloads,
    .destroy = stream_destroy,
};

static bool is_control(int fd)
{
    int type = -1;
    socklen_t size = sizeof(type);
    return getsockopt(fd, SOL_SOCKET, SO_TYPE, &type, &size) == 0 && type == SOCK_SEQPACKET;
}

int net_stream_create(struct net_backend **backend, int control_fd, const char *name,
                      struct error *err)
{
    if (!is_control(control_fd))
        return error_set(err, EINVAL,
                         "network '%s': the file descriptor must be a SOCK_SEQPACKET socket for "
                         "passing connections",
                         name);
    struct net_stream *s = calloc(1, sizeof(*s));
    if (!s)
        return error_set(err, ENOMEM, "network '%s': out of memory", name);
    s->backend.ops = &stream_ops;
    s->backend.queue_pairs = 1;
    s->stream_fd = -1;
    s->control_fd = control_fd;
    snprintf(s->name, sizeof(s->name), "%s", name);
    s->input = malloc(INPUT_SIZE);
    s->output = malloc(FRAME_SIZE);
    s->epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    if (!s->input || !s->output || s->epoll_fd < 0) {
        if (s->epoll_fd >= 0)
            close(s->epoll_fd);
        free(s->input);
        free(s->output);
        free(s);
        return error_set(err, ENOMEM, "network '%s': out of memory", name);
    }
    connection_state_init(&s->connection);
    s->backend.connection = &s->connection;
    net_stream_watch(s, control_fd, EPOLL_CTL_ADD, EPOLLIN);
    *backend = &s->backend;
    return 0;
}

int net_stream_tell_helper(struct net_backend *backend, const void *message, size_t length, int fd)
{
    ssize_t n = descriptor_message_send(net_stream_from_backend(backend)->control_fd, message,
                                        length, &fd, fd >= 0, MSG_DONTWAIT);
    return n < 0 ? (int)n : 0;
}

int net_stream_detach(struct net_backend *backend)
{
    struct net_stream *s = net_stream_from_backend(backend);
    net_stream_flush(s);
    int file = memfd_create("frames", MFD_CLOEXEC);
    if (file >= 0) // a failure only loses frames
        file_range_write(file, s->input + s->input_start, s->input_end - s->input_start, 0);
    net_stream_forget_connection(s);
    return file;
}
