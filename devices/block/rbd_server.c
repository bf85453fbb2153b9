#include "devices/block/rbd_server.h"

#include <endian.h>
#include <errno.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "devices/block/rbd_library.h"

// NBD's protocol (fixed newstyle), as far as libnbd uses it for a plain disk. All numbers are
// big-endian.
#define NBD_MAGIC              UINT64_C(0x4e42444d41474943) // "NBDMAGIC"
#define NBD_OPTION_MAGIC       UINT64_C(0x49484156454f5054) // "IHAVEOPT"
#define NBD_OPTION_REPLY_MAGIC UINT64_C(0x3e889045565a9)
enum {
    NBD_REQUEST_MAGIC = 0x25609513,
    NBD_REPLY_MAGIC = 0x67446698,
    NBD_FIXED_NEWSTYLE = 1,
    NBD_NO_ZEROES = 2,
    NBD_OPTION_ABORT = 2,
    NBD_OPTION_GO = 7,
    NBD_REPLY_ACK = 1,
    NBD_REPLY_INFO = 3,
    NBD_HAS_FLAGS = 1 << 0,
    NBD_READ_ONLY = 1 << 1,
    NBD_SEND_FLUSH = 1 << 2,
    NBD_SEND_TRIM = 1 << 5,
    NBD_SEND_WRITE_ZEROES = 1 << 6,
    NBD_NO_HOLE = 1 << 1, // a request's flag
    OPTION_LIMIT = 8192,
    DATA_LIMIT = 32 << 20,
};
#define NBD_REPLY_UNSUPPORTED (UINT32_C(1) << 31 | 1)

enum nbd_command { NBD_READ, NBD_WRITE, NBD_DISCONNECT, NBD_FLUSH, NBD_TRIM, NBD_WRITE_ZEROES = 6 };

struct option {
    uint64_t magic;
    uint32_t number, length;
} __attribute__((packed));

struct option_reply {
    uint64_t magic;
    uint32_t option, type, length;
} __attribute__((packed));

struct export_info {
    uint16_t type; // 0: the export's size and flags
    uint64_t size;
    uint16_t flags;
} __attribute__((packed));

struct request {
    uint32_t magic;
    uint16_t flags, command;
    uint64_t handle, offset;
    uint32_t length;
} __attribute__((packed));

struct reply {
    uint32_t magic, error;
    uint64_t handle;
} __attribute__((packed));

struct connection {
    struct rbd_server *server;
    int fd;
};

// A request that librbd carries out.
struct flight {
    struct connection *connection;
    uint64_t handle;
    enum nbd_command command;
    uint32_t length;
    char data[]; // of reads and writes
};

// ---- the socket ----

static bool rbd_server_receive(int fd, void *buffer, size_t length)
{
    for (char *to = buffer; length > 0;) {
        ssize_t n = TEMP_FAILURE_RETRY(recv(fd, to, length, MSG_WAITALL));
        if (n <= 0)
            return false;
        to += n;
        length -= (size_t)n;
    }
    return true;
}

static bool transmit(int fd, const void *head, size_t head_length, const void *data, size_t length)
{
    struct iovec parts[2] = {{(void *)head, head_length}, {(void *)data, length}};
    struct msghdr message = {.msg_iov = parts, .msg_iovlen = 2};
    while (parts[0].iov_len + parts[1].iov_len > 0) {
        ssize_t n = TEMP_FAILURE_RETRY(sendmsg(fd, &message, MSG_NOSIGNAL));
        if (n < 0)
            return false;
        for (unsigned i = 0; i < 2; i++) {
            size_t part = (size_t)n < parts[i].iov_len ? (size_t)n : parts[i].iov_len;
            if (part) // a part without data has no address
                parts[i].iov_base = (char *)parts[i].iov_base + part;
            parts[i].iov_len -= part;
            n -= (ssize_t)part;
        }
    }
    return true;
}

// ---- the handshake ----

static bool answer_option(int fd, uint32_t option, uint32_t type, const void *data, uint32_t length)
{
    const struct option_reply reply = {htobe64(NBD_OPTION_REPLY_MAGIC), htobe32(option),
                                       htobe32(type), htobe32(length)};
    return transmit(fd, &reply, sizeof(reply), data, length);
}

static bool rbd_server_describe_image(const struct rbd_server *s, int fd)
{
    const struct rbd_image *image = s->image;
    uint64_t size;
    if (!image->image || rbd_library.rbd_get_size(image->image, &size) < 0)
        return false;
    const int flags = NBD_HAS_FLAGS | NBD_SEND_FLUSH | NBD_SEND_TRIM | NBD_SEND_WRITE_ZEROES |
                      (image->read_only ? NBD_READ_ONLY : 0);
    const struct export_info info = {0, htobe64(size), htobe16((uint16_t)flags)};
    return answer_option(fd, NBD_OPTION_GO, NBD_REPLY_INFO, &info, sizeof(info)) &&
           answer_option(fd, NBD_OPTION_GO, NBD_REPLY_ACK, NULL, 0);
}

static bool shake_hands(const struct rbd_server *s, int fd)
{
    const struct {
        uint64_t magic, option_magic;
        uint16_t flags;
    } __attribute__((packed)) hello = {htobe64(NBD_MAGIC), htobe64(NBD_OPTION_MAGIC),
                                       htobe16(NBD_FIXED_NEWSTYLE | NBD_NO_ZEROES)};
    uint32_t client_flags;
    struct option option;
    static char ignored[OPTION_LIMIT];
    if (!transmit(fd, &hello, sizeof(hello), NULL, 0) ||
        !rbd_server_receive(fd, &client_flags, sizeof(client_flags)))
        return false;
    while (rbd_server_receive(fd, &option, sizeof(option)) &&
           be64toh(option.magic) == NBD_OPTION_MAGIC && be32toh(option.length) <= sizeof(ignored) &&
           rbd_server_receive(fd, ignored, be32toh(option.length))) {
        uint32_t number = be32toh(option.number);
        if (number == NBD_OPTION_GO)
            return rbd_server_describe_image(s, fd);
        if (number == NBD_OPTION_ABORT ||
            !answer_option(fd, number, NBD_REPLY_UNSUPPORTED, NULL, 0))
            return false;
    }
    return false;
}

// ---- requests ----

static uint32_t error_for_nbd(ssize_t result)
{
    switch (result) {
    case -EPERM:
    case -EROFS:
        return EPERM;
    case -ENOMEM:
    case -EINVAL:
    case -ENOSPC:
        return (uint32_t)-result;
    default:
        return result < 0 ? EIO : 0;
    }
}

// Answers a request, and counts it as ended. Any thread.
static void end_flight(struct flight *f, ssize_t result)
{
    struct rbd_server *s = f->connection->server;
    const struct reply reply = {htobe32(NBD_REPLY_MAGIC), htobe32(error_for_nbd(result)),
                                f->handle};
    bool has_data = f->command == NBD_READ && result >= 0;
    // librbd shortens a read across the image's end. The rest of the buffer is what this process
    // had there before, such as Ceph's key.
    if (has_data && (size_t)result < f->length)
        memset(f->data + result, 0, f->length - (size_t)result);
    if (result == -ESHUTDOWN && s->refused)
        s->refused(s->opaque);
    pthread_mutex_lock(&s->mutex);
    // If this fails, the reading thread finds the connection's end too.
    transmit(f->connection->fd, &reply, sizeof(reply), f->data, has_data ? f->length : 0);
    if (--s->in_flight == 0)
        pthread_cond_broadcast(&s->idle);
    pthread_mutex_unlock(&s->mutex);
    free(f);
}

static void rbd_server_on_completed(rbd_completion_t completion, void *opaque)
{
    ssize_t result = rbd_library.rbd_aio_get_return_value(completion);
    rbd_library.rbd_aio_release(completion);
    end_flight(opaque, result);
}

static int rbd_server_begin(struct flight *f, const struct request *request)
{
    rbd_image_t image = f->connection->server->image->image;
    uint64_t offset = be64toh(request->offset);
    rbd_completion_t completion;
    int r = image ? rbd_library.rbd_aio_create_completion(f, rbd_server_on_completed, &completion)
                  : -EIO;
    if (r < 0)
        return r;
    switch (f->command) {
    case NBD_READ:
        r = rbd_library.rbd_aio_read(image, offset, f->length, f->data, completion);
        break;
    case NBD_WRITE:
        r = rbd_library.rbd_aio_write(image, offset, f->length, f->data, completion);
        break;
    case NBD_FLUSH:
        r = rbd_library.rbd_aio_flush(image, completion);
        break;
    case NBD_TRIM:
        r = rbd_library.rbd_aio_discard(image, offset, f->length, completion);
        break;
    case NBD_WRITE_ZEROES:
        r = rbd_library.rbd_aio_write_zeroes(
            image, offset, f->length, completion,
            be16toh(request->flags) & NBD_NO_HOLE ? RBD_WRITE_ZEROES_FLAG_THICK_PROVISION : 0, 0);
        break;
    default:
        r = -EINVAL;
    }
    if (r < 0)
        rbd_library.rbd_aio_release(completion);
    return r;
}

// Waits until requests may start, and counts one. Returns whether it may be carried out.
static bool rbd_server_enter(struct rbd_server *s, enum nbd_command command)
{
    bool writes = command != NBD_READ && command != NBD_FLUSH;
    pthread_mutex_lock(&s->mutex);
    if (writes && !s->may_write && s->locks_itself) {
        pthread_mutex_unlock(&s->mutex);
        s->lock(s->opaque);
        pthread_mutex_lock(&s->mutex);
    }
    while (s->suspended)
        pthread_cond_wait(&s->continued, &s->mutex);
    s->in_flight++;
    bool allowed = !writes || (s->may_write && !s->is_old);
    pthread_mutex_unlock(&s->mutex);
    return allowed;
}

// Returns false at the connection's end.
static bool rbd_server_serve_request(struct connection *c)
{
    struct request request;
    if (!rbd_server_receive(c->fd, &request, sizeof(request)) ||
        be32toh(request.magic) != NBD_REQUEST_MAGIC)
        return false;
    enum nbd_command command = be16toh(request.command);
    uint32_t length = be32toh(request.length);
    bool has_data = command == NBD_READ || command == NBD_WRITE;
    if (command == NBD_DISCONNECT || (has_data && length > DATA_LIMIT))
        return false;
    struct flight *f = malloc(sizeof(*f) + (has_data ? length : 0));
    if (!f)
        return false;
    *f = (struct flight){c, request.handle, command, length};
    if (command == NBD_WRITE && !rbd_server_receive(c->fd, f->data, length)) {
        free(f);
        return false;
    }
    int r = rbd_server_enter(c->server, command) ? rbd_server_begin(f, &request) : -EPERM;
    if (r < 0)
        end_flight(f, r);
    return true;
}

// ---- the server ----

void rbd_server_init(struct rbd_server *s, struct rbd_image *image)
{
    pthread_condattr_t monotonic;
    *s = (struct rbd_server){.image = image, .fd = -1};
    pthread_condattr_init(&monotonic);
    pthread_condattr_setclock(&monotonic, CLOCK_MONOTONIC);
    pthread_mutex_init(&s->mutex, NULL);
    pthread_cond_init(&s->idle, &monotonic);
    pthread_cond_init(&s->continued, &monotonic);
    pthread_condattr_destroy(&monotonic);
}

void rbd_server_run(struct rbd_server *s, int fd)
{
    struct connection c = {s, fd};
    pthread_mutex_lock(&s->mutex);
    s->fd = fd;
    s->is_old = false;
    pthread_mutex_unlock(&s->mutex);
    if (shake_hands(s, fd))
        while (rbd_server_serve_request(&c))
            continue;
    pthread_mutex_lock(&s->mutex);
    while (s->in_flight > 0)
        pthread_cond_wait(&s->idle, &s->mutex);
    s->fd = -1;
    pthread_mutex_unlock(&s->mutex);
    close(fd);
}

bool rbd_server_suspend(struct rbd_server *s, unsigned limit_ms)
{
    uint64_t end = clock_monotonic_ns() + limit_ms * NSEC_PER_MSEC;
    const struct timespec limit = {.tv_sec = (time_t)(end / NSEC_PER_SEC),
                                   .tv_nsec = (long)(end % NSEC_PER_SEC)};
    int r = 0;
    pthread_mutex_lock(&s->mutex);
    s->suspended = true;
    while (s->in_flight > 0 && r == 0)
        r = pthread_cond_timedwait(&s->idle, &s->mutex, &limit);
    bool is_idle = s->in_flight == 0;
    pthread_mutex_unlock(&s->mutex);
    return is_idle;
}

void rbd_server_lock_on_request(struct rbd_server *s)
{
    pthread_mutex_lock(&s->mutex);
    s->locks_itself = false;
    pthread_mutex_unlock(&s->mutex);
}

void rbd_server_continue(struct rbd_server *s, bool may_write)
{
    pthread_mutex_lock(&s->mutex);
    struct pollfd machine = {.fd = s->fd, .events = POLLRDHUP};
    s->is_old |= poll(&machine, 1, 0) > 0;
    s->suspended = false;
    s->may_write = may_write;
    pthread_cond_broadcast(&s->continued);
    pthread_mutex_unlock(&s->mutex);
}
