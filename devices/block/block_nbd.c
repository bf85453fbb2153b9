#include "devices/block/block_nbd.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/timerfd.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/descriptor_message.h"
#include "base/log.h"
#include "devices/block/block_nbd_internal.h"

enum {
    HANDSHAKE_LIMIT_MS = 5000, // when a disk is made: until it is usable
    HANDSHAKE_POLL_MS = 100,   // how often it checks for a cancellation
};

static struct block_nbd *nbd_from_backend(struct block_backend *backend)
{
    return (struct block_nbd *)backend; // its first member
}

// ---- connections ----

void nbd_watch_connection(struct block_nbd *n)
{
    if (!n->watch)
        return;
    unsigned direction = nbd_library.nbd_aio_get_direction(n->handle);
    io_watch_want(n->watch, direction & LIBNBD_AIO_DIRECTION_READ,
                  direction & LIBNBD_AIO_DIRECTION_WRITE);
}

void nbd_disconnect(struct block_nbd *n)
{
    if (!n->handle)
        return;
    io_thread_unwatch(n->watch);
    n->watch = NULL;
    shutdown(n->socket, SHUT_RDWR); // the helper has a copy of the socket and must see its end
    close(n->socket);
    nbd_library.nbd_close(n->handle); // no callback follows
    n->handle = NULL;
    n->phase = NBD_DISCONNECTED;
    n->ending = n->is_pinging = false;
    if (n->own_writes == NBD_OWN_WRITTEN)
        n->own_writes = NBD_OWN_LOST;
    nbd_requests_disconnected(n);
}

static void nbd_set_timer(struct block_nbd *n, uint64_t ns)
{
    const struct itimerspec when = {
        .it_value = {.tv_sec = (time_t)(ns / NSEC_PER_SEC), .tv_nsec = (long)(ns % NSEC_PER_SEC)}};
    if (n->timer_fd >= 0)
        timerfd_settime(n->timer_fd, 0, &when, NULL);
}

// The connection is lost, or the new one can't be used.
static void nbd_lose(struct block_nbd *n, const char *why)
{
    bool was_ready = n->phase == NBD_READY || n->was_full;
    nbd_disconnect(n);
    if (was_ready)
        nbd_set_timer(n, n->delay.ns);
    if ((n->delay.limited && n->delay.ns == 0) || !n->control_watch)
        n->given_up = true;
    if (!connection_state_set(&n->connection, why))
        return;
    if (n->given_up)
        log_warning("disk '%s': %s; I/O will fail until the server recovers", n->address, why);
    else
        log_warning("disk '%s': %s; I/O is on hold until the server recovers", n->address, why);
}

static int begin_handshake(struct block_nbd *n, int fd)
{
    n->phase = NBD_HANDSHAKE;
    n->socket = fcntl(fd, F_DUPFD_CLOEXEC, 0);
    n->handle = n->socket < 0 ? NULL : nbd_library.nbd_create();
    if (!n->handle) {
        cleanup_close(&n->socket);
        close(fd);
        return -ENOMEM;
    }
    if (!block_nbd_is_address(n->address))
        nbd_library.nbd_add_meta_context(n->handle, LIBNBD_CONTEXT_BASE_ALLOCATION);
    if (nbd_library.nbd_set_export_name(n->handle, n->endpoint.export_name) == 0 &&
        nbd_library.nbd_aio_connect_socket(n->handle, fd) == 0)
        return 0; // the handle owns the descriptor now
    nbd_disconnect(n);
    return -EIO;
}

// Checks the export after the handshake. NULL, or why it cannot be used.
static const char *check_export(struct block_nbd *n, bool first)
{
    int64_t size = nbd_library.nbd_get_size(n->handle);
    if (size < NBD_SECTOR)
        return "the export is empty";
    if (nbd_library.nbd_is_read_only(n->handle) > 0 && !n->backend.read_only)
        return "the export is read-only (add ',ro')";
    uint64_t whole = (uint64_t)size - (uint64_t)size % n->backend.logical_block_size;
    if (!first && whole < n->backend.size)
        return "the export is smaller than before";
    n->size_there = whole;
    n->can_flush = nbd_library.nbd_can_flush(n->handle) > 0;
    if (first) { // the guest keeps seeing the first values
        n->backend.size = whole;
        n->backend.can_discard = nbd_library.nbd_can_trim(n->handle) > 0;
        n->backend.can_write_zeroes = nbd_library.nbd_can_zero(n->handle) > 0;
    }
    return NULL;
}

static void nbd_become_ready(struct block_nbd *n)
{
    n->phase = NBD_READY;
    n->given_up = false;
    nbd_set_timer(n, 0);
    if (connection_state_set(&n->connection, NULL) && !n->is_closed)
        log_info("disk '%s': reconnected", n->address);
}

// Why the connection can't be used any longer, or NULL.
static const char *find_fault(struct block_nbd *n)
{
    if (!n->handle)
        return NULL;
    if (n->ending || nbd_library.nbd_aio_is_dead(n->handle) ||
        nbd_library.nbd_aio_is_closed(n->handle))
        return "lost connection to the server";
    if (n->phase != NBD_HANDSHAKE || !nbd_library.nbd_aio_is_ready(n->handle))
        return NULL;
    n->phase = NBD_REPEATING;
    unflushed_repeat(&n->unflushed);
    return check_export(n, false);
}

// Does everything that is possible now. Returns whether requests have completed.
static bool nbd_advance(struct block_nbd *n)
{
    bool any = false;
    do {
        const char *why = find_fault(n);
        if (why)
            nbd_lose(n, why);
        if (n->phase == NBD_REPEATING && nbd_requests_repeat(n))
            nbd_become_ready(n);
        any |= nbd_requests_serve(n);
    } while (n->ending);
    nbd_watch_connection(n);
    return any;
}

static void advance_and_settle(struct block_nbd *n)
{
    if (nbd_advance(n))
        n->backend.settled(n->backend.opaque);
}

static void connection_ready(void *opaque)
{
    struct block_nbd *n = opaque;
    while (nbd_library.nbd_poll(n->handle, 0) > 0)
        continue;
    advance_and_settle(n);
}

static void timer_ready(void *opaque)
{
    struct block_nbd *n = opaque;
    uint64_t count;
    if (read(n->timer_fd, &count, sizeof(count)) < 0 || n->phase == NBD_READY)
        return;
    log_warning("disk '%s': timed out reconnecting; I/O will fail until the server recovers",
                n->address);
    n->given_up = true;
    advance_and_settle(n);
}

// Returns the descriptor of a message; -EAGAIN with a text, or without a message; -EPIPE at the
// end.
static int nbd_take_message(int control_fd, char text[BLOCK_NBD_TEXT])
{
    int fd;
    memset(text, 0, BLOCK_NBD_TEXT);
    ssize_t length =
        descriptor_message_receive(control_fd, text, BLOCK_NBD_TEXT - 1, &fd, MSG_DONTWAIT);
    if (length < 0)
        return -EAGAIN;
    if (length == 0)
        return -EPIPE;
    text[length] = 0;
    return fd < 0 ? -EAGAIN : fd;
}

static bool nbd_parse_answer(const char text[BLOCK_NBD_TEXT], struct block_nbd_answer *answer)
{
    _Static_assert(sizeof(*answer) < BLOCK_NBD_TEXT, "an answer is a message");
    if (text[0] || text[offsetof(struct block_nbd_answer, is_answer)] != 1)
        return false;
    memcpy(answer, text, sizeof(*answer));
    answer->message[sizeof(answer->message) - 1] = 0;
    return true;
}

static void watch_connection(struct block_nbd *n)
{
    if (io_thread_watch(n->thread, n->socket, connection_ready, n, &n->watch) < 0)
        nbd_lose(n, "out of memory while connecting");
    nbd_watch_connection(n);
}

static void helper_is_gone(struct block_nbd *n)
{
    io_thread_unwatch(n->control_watch);
    n->control_watch = NULL;
    log_warning(
        "disk '%s': the helper process exited, so the disk won't reconnect if the connection drops",
        n->address);
    if (n->handle)
        return;
    n->given_up = true;
    connection_state_set(&n->connection, "the helper process exited");
    advance_and_settle(n);
}

bool nbd_receive_control(struct block_nbd *n, struct block_nbd_answer *answer)
{
    char text[BLOCK_NBD_TEXT];
    int fd = nbd_take_message(n->control_fd, text);
    if (fd == -EPIPE) {
        helper_is_gone(n);
    } else if (fd < 0) {
        // With a connection, the message is about something else.
        if (text[0] && (n->handle || connection_state_set(&n->connection, text)))
            log_warning("disk '%s': %s", n->address, text);
    } else {
        if (n->handle)
            nbd_lose(n, "connection closed");
        if (begin_handshake(n, fd) == 0)
            watch_connection(n);
        advance_and_settle(n);
    }
    return nbd_parse_answer(text, answer);
}

static void control_ready(void *opaque)
{
    struct block_nbd_answer late;
    nbd_receive_control(opaque, &late);
}

// ---- requests ----

// 1: carry it out; 0: nothing to do; -errno: the request is impossible.
static int nbd_check(const struct block_nbd *n, const struct block_request *request)
{
    const struct block_backend *b = &n->backend;
    if (request->operation == BLOCK_FLUSH)
        return n->cache != BLOCK_CACHE_UNSAFE;
    if (request->offset > b->size || request->length > b->size - request->offset)
        return -EINVAL;
    if (request->operation != BLOCK_READ && b->read_only)
        return -EROFS;
    return request->length > 0;
}

static void nbd_submit(struct block_backend *backend, struct block_request *request)
{
    struct block_nbd *n = nbd_from_backend(backend);
    int r = nbd_check(n, request);
    if (r <= 0) {
        request->result = r;
        backend->completed(backend->opaque, request);
        return;
    }
    nbd_requests_add(n, request);
    nbd_requests_serve(n);
}

static void nbd_kick(struct block_backend *backend)
{
    struct block_nbd *n = nbd_from_backend(backend);
    if (n->is_full && !n->in_flight && !n->flushing && !n->unflushed.being_repeated) {
        n->is_full = false;
        n->was_full = true;
        n->phase = NBD_REPEATING;
        unflushed_repeat(&n->unflushed);
    }
    n->paused = false;
    if (n->waiting || n->ending || n->phase == NBD_REPEATING)
        advance_and_settle(n);
    else
        nbd_watch_connection(n); // libnbd has already sent what the socket accepted
}

void nbd_wait_for_answers(struct block_nbd *n, uint64_t end)
{
    uint64_t now = clock_monotonic_ns();
    if (now >= end)
        nbd_lose(n, "the server isn't responding");
    else if (nbd_library.nbd_poll(n->handle, (int)((end - now) / NSEC_PER_MSEC) + 1) < 0)
        n->ending = true;
    nbd_advance(n);
}

// Whether a drain has to wait. Without a connection there is nothing to wait for.
static bool nbd_is_busy(const struct block_nbd *n)
{
    if (n->in_flight || n->flushing || n->unflushed.being_repeated)
        return true;
    return nbd_may_send_next(n) || (nbd_may_send(n) && n->unflushed.first);
}

static void nbd_drain(struct block_backend *backend)
{
    struct block_nbd *n = nbd_from_backend(backend);
    uint64_t end = clock_monotonic_ns() + NBD_SILENCE_LIMIT_MS * NSEC_PER_MSEC;
    n->draining = true;
    nbd_advance(n);
    while (nbd_is_busy(n))
        nbd_wait_for_answers(n, end);
    n->draining = false;
    n->paused = true;
    backend->holding = n->waiting || n->unflushed.first || n->flush_error;
    backend->unsaved = n->is_full ? -ENOSPC : 0;
}

static void nbd_cancel(struct block_backend *backend)
{
    nbd_requests_end(nbd_from_backend(backend), -ECANCELED);
}

// ---- life ----

static int nbd_attach(struct block_backend *backend, struct io_thread *thread)
{
    struct block_nbd *n = nbd_from_backend(backend);
    n->thread = thread;
    int r = io_thread_watch(thread, n->control_fd, control_ready, n, &n->control_watch);
    if (r == 0 && n->timer_fd >= 0)
        r = io_thread_watch(thread, n->timer_fd, timer_ready, n, &n->timer_watch);
    if (r < 0) {
        io_thread_unwatch(n->control_watch);
        n->control_watch = NULL;
        return r;
    }
    if (n->handle)
        watch_connection(n);
    return 0;
}

static void nbd_detach(struct block_backend *backend)
{
    struct block_nbd *n = nbd_from_backend(backend);
    nbd_drain(backend);
    io_thread_unwatch(n->control_watch);
    io_thread_unwatch(n->timer_watch);
    n->control_watch = n->timer_watch = NULL;
    nbd_disconnect(n);
}

static int nbd_refresh(struct block_backend *backend)
{
    struct block_nbd *n = nbd_from_backend(backend);
    backend->size = n->size_there;
    return 0;
}

// Frees everything except the control socket.
static void free_nbd(struct block_nbd *n)
{
    nbd_disconnect(n);
    nbd_requests_free(n);
    cleanup_close(&n->timer_fd);
    connection_state_destroy(&n->connection);
    free(n->address);
    free(n);
}

static void nbd_destroy(struct block_backend *backend)
{
    struct block_nbd *n = nbd_from_backend(backend);
    nbd_disconnect(n);
    // When the machine has stopped or has removed the disk, other programs expect to get the file.
    if (!block_nbd_is_address(n->address) && shutdown(n->control_fd, SHUT_WR) == 0)
        poll(&(struct pollfd){.fd = n->control_fd, .events = POLLRDHUP}, 1, NBD_SILENCE_LIMIT_MS);
    close(n->control_fd);
    free_nbd(n);
}

static const struct block_backend_ops nbd_ops = {
    .attach = nbd_attach,
    .detach = nbd_detach,
    .submit = nbd_submit,
    .kick = nbd_kick,
    .drain = nbd_drain,
    .cancel = nbd_cancel,
    .refresh = nbd_refresh,
    .sync = nbd_sync,
    .destroy = nbd_destroy,
};

// The time limit while a disk is made.
struct time_limit {
    uint64_t end;
    const atomic_bool *cancelled; // or NULL
};

// Milliseconds until the next check; 0: the time is over.
static int next_wait(const struct time_limit *limit)
{
    uint64_t now = clock_monotonic_ns();
    if (now >= limit->end || (limit->cancelled && atomic_load(limit->cancelled)))
        return 0;
    uint64_t left = (limit->end - now) / NSEC_PER_MSEC + 1;
    return left < HANDSHAKE_POLL_MS ? (int)left : HANDSHAKE_POLL_MS;
}

static void nbd_begin_closed(struct block_nbd *n, uint64_t size)
{
    n->is_closed = true;
    n->backend.size = n->size_there = size - size % n->backend.logical_block_size;
    n->backend.can_discard = n->backend.can_write_zeroes = true;
}

// Waits for the first connection and returns its descriptor, unless this sets `is_closed`.
static int wait_for_connection(struct block_nbd *n, const struct time_limit *limit,
                               struct error *err)
{
    char text[BLOCK_NBD_TEXT] = "";
    struct block_nbd_answer answer;
    int fd = -EAGAIN, wait;
    while (fd == -EAGAIN && !text[0] && (wait = next_wait(limit)) > 0) {
        struct pollfd ready = {.fd = n->control_fd, .events = POLLIN};
        if (poll(&ready, 1, wait) > 0)
            fd = nbd_take_message(n->control_fd, text);
        if (fd < 0 && nbd_parse_answer(text, &answer)) {
            nbd_begin_closed(n, answer.size);
            return 0;
        }
    }
    return fd >= 0 ? fd
                   : error_set(err, ENOTCONN, "cannot open disk '%s': %s", n->address,
                               text[0] ? text : "the server is unreachable");
}

static int handshake(struct block_nbd *n, const struct time_limit *limit, struct error *err)
{
    int fd = wait_for_connection(n, limit, err);
    if (fd < 0 || n->is_closed)
        return fd;
    if (begin_handshake(n, fd) < 0)
        return error_set(err, EIO, "cannot open disk '%s': libnbd reported \"%s\"", n->address,
                         nbd_library.nbd_get_error());
    while (!nbd_library.nbd_aio_is_ready(n->handle)) {
        int wait = next_wait(limit);
        if (wait == 0)
            return error_set(err, ETIMEDOUT,
                             "no response from the server for disk '%s'. Check that the address "
                             "points to an NBD server",
                             n->address);
        if (nbd_library.nbd_poll(n->handle, wait) < 0 || nbd_library.nbd_aio_is_dead(n->handle) ||
            nbd_library.nbd_aio_is_closed(n->handle)) {
            const char *why = nbd_library.nbd_get_error();
            return why ? error_set(err, EIO, "cannot open disk '%s': libnbd reported \"%s\"",
                                   n->address, why)
                       : error_set(err, EIO,
                                   "cannot open disk '%s': the server closed the connection",
                                   n->address);
        }
    }
    const char *why = check_export(n, true);
    return why ? error_set(err, EINVAL, "cannot use disk '%s': %s", n->address, why) : 0;
}

int block_nbd_create(struct block_backend **backend, int control_fd, const char *address,
                     const struct block_file_config *config, const atomic_bool *cancelled,
                     struct error *err)
{
    const struct time_limit limit = {clock_monotonic_ns() + HANDSHAKE_LIMIT_MS * NSEC_PER_MSEC,
                                     cancelled};
    int r = nbd_library_load(err);
    if (r < 0)
        return r;
    struct block_nbd *n = calloc(1, sizeof(*n));
    char *own = strdup(address);
    if (!n || !own) {
        free(own);
        free(n);
        return error_set(err, ENOMEM, "disk '%s': out of memory", address);
    }
    *n = (struct block_nbd){.backend = {.ops = &nbd_ops,
                                        .logical_block_size = NBD_SECTOR,
                                        .physical_block_size = 4096,
                                        .read_only = config->read_only,
                                        .connection = &n->connection},
                            .address = own,
                            .cache = config->cache,
                            .delay = config->reconnect_delay,
                            .control_fd = control_fd,
                            .timer_fd = -1,
                            .waiting_end = &n->waiting};
    connection_state_init(&n->connection);
    if (n->delay.limited)
        n->timer_fd = timerfd_create(CLOCK_MONOTONIC, TFD_CLOEXEC | TFD_NONBLOCK);
    if (n->delay.limited && n->timer_fd < 0)
        r = error_set_errno(err, errno, "disk '%s': cannot create a timer", address);
    if (!block_nbd_is_address(address) && config->sector_size)
        n->backend.logical_block_size = config->sector_size;
    if (r == 0 && block_nbd_is_address(address))
        r = block_nbd_parse(address, &n->endpoint, err);
    if (r == 0)
        r = handshake(n, &limit, err);
    if (r < 0) {
        free_nbd(n);
        return r;
    }
    n->phase = n->is_closed ? NBD_DISCONNECTED : NBD_READY;
    *backend = &n->backend;
    return 0;
}
