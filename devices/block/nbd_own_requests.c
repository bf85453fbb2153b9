// What ferry itself asks of a disk's server and of its helper (block_nbd.h). Each request runs on
// the disk's I/O thread, if the disk has one. Most block that thread until their answer.
#include <errno.h>
#include <poll.h>
#include <sys/param.h>
#include <sys/socket.h>

#include "base/clock.h"
#include "base/retry.h"
#include "base/wait_ready.h"
#include "devices/block/block_nbd_internal.h"

enum {
    FILE_LIMIT_MS = 120000, // the server of a file is only slow if the host's storage is
    RANGE_LIMIT = 1 << 30,  // bytes of one command without data
};

// ---- requests to the server ----

struct own_request {
    struct block_nbd *nbd;
    enum { OWN_READ, OWN_WRITE, OWN_ZERO, OWN_FLUSH, OWN_STATUS } operation;
    void *buffer;
    uint64_t length, offset;
    bool finished;
    int error;
    // The result of OWN_STATUS: the first extent of the range.
    uint64_t extent;
    bool is_zero;
};

static int own_request_finished(void *opaque, int *error)
{
    struct own_request *own = opaque;
    own->finished = true;
    own->error = *error == ENOSPC ? -ENOSPC : -EIO;
    if (!*error)
        own->error = 0;
    return 1;
}

static int own_request_take_extent(void *opaque, const char *context, uint64_t offset,
                                   uint32_t *entries, size_t count, int *error)
{
    struct own_request *own = opaque;
    if (count >= 2) {
        own->extent = MIN(entries[0] / NBD_SECTOR * NBD_SECTOR, own->length);
        own->is_zero = entries[1] & LIBNBD_STATE_ZERO;
    }
    return 0;
}

static int64_t own_request_send(struct own_request *own)
{
    struct nbd_handle *handle = own->nbd->handle;
    const nbd_completion_callback finished = {.callback = own_request_finished, .user_data = own};
    const nbd_extent_callback extent = {.callback = own_request_take_extent, .user_data = own};
    switch (own->operation) {
    case OWN_READ:
        return nbd_library.nbd_aio_pread(handle, own->buffer, own->length, own->offset, finished,
                                         0);
    case OWN_WRITE:
        return nbd_library.nbd_aio_pwrite(handle, own->buffer, own->length, own->offset, finished,
                                          0);
    case OWN_ZERO:
        return nbd_library.nbd_aio_zero(handle, own->length, own->offset, finished, 0);
    case OWN_FLUSH:
        return nbd_library.nbd_aio_flush(handle, finished, 0);
    case OWN_STATUS:
        break;
    }
    return nbd_library.nbd_aio_block_status(handle, own->length, own->offset, extent, finished,
                                            LIBNBD_CMD_FLAG_REQ_ONE);
}

static void own_request_run(void *opaque)
{
    struct own_request *own = opaque;
    struct block_nbd *n = own->nbd;
    const uint64_t limit_ms =
        block_nbd_is_address(n->address) ? NBD_SILENCE_LIMIT_MS : FILE_LIMIT_MS;
    const uint64_t end = clock_monotonic_ns() + limit_ms * NSEC_PER_MSEC;
    const bool writes = own->operation == OWN_WRITE || own->operation == OWN_ZERO;
    own->error = -ENOTCONN;
    if (n->is_full) // the server may have dropped the guest's latest writes
        own->error = -ENOSPC;
    if (n->phase != NBD_READY || n->is_full ||
        ((writes || own->operation == OWN_FLUSH) && n->own_writes == NBD_OWN_LOST) ||
        own_request_send(own) < 0)
        return;
    if (writes)
        n->own_writes = NBD_OWN_WRITTEN;
    while (!own->finished && n->phase == NBD_READY) // a lost connection has no callback
        nbd_wait_for_answers(n, end);
    if (own->operation == OWN_FLUSH && !own->error)
        n->own_writes = NBD_OWN_FLUSHED;
    if (n->thread) // requests of the guest may have finished in the meantime
        n->backend.settled(n->backend.opaque);
}

static int own_request_call(struct block_backend *backend, struct own_request *own)
{
    own->nbd = (struct block_nbd *)backend; // its first member
    if (own->nbd->thread)
        io_thread_call(own->nbd->thread, own_request_run, own);
    else
        own_request_run(own);
    return own->error;
}

int block_nbd_read(struct block_backend *backend, void *buffer, size_t length, uint64_t offset)
{
    struct own_request own = {
        .operation = OWN_READ, .buffer = buffer, .length = length, .offset = offset};
    return own_request_call(backend, &own);
}

uint64_t block_nbd_find_data(struct block_backend *backend, uint64_t *offset, uint64_t end)
{
    while (*offset < end) {
        struct own_request own = {
            .operation = OWN_STATUS, .length = MIN(end - *offset, RANGE_LIMIT), .offset = *offset};
        if (own_request_call(backend, &own) != 0 || !own.extent)
            return own.length;
        if (!own.is_zero)
            return own.extent;
        *offset += own.extent;
    }
    return 0;
}

// Zeroes are only written over data, because they need space in a qcow2 file's tables.
int block_nbd_write(struct block_backend *backend, const void *buffer, uint64_t length,
                    uint64_t offset)
{
    const uint64_t end = offset + length;
    int r = 0;
    if (buffer)
        return own_request_call(backend, &(struct own_request){.operation = OWN_WRITE,
                                                               .buffer = (void *)buffer,
                                                               .length = length,
                                                               .offset = offset});
    while (!r && offset < end) {
        struct own_request own = {.operation = OWN_ZERO};
        own.length = block_nbd_find_data(backend, &offset, end);
        own.offset = offset;
        r = own.length ? own_request_call(backend, &own) : 0;
        offset += own.length;
    }
    return r;
}

int block_nbd_flush(struct block_backend *backend)
{
    return own_request_call(backend, &(struct own_request){.operation = OWN_FLUSH});
}

// ---- flushing the guest's writes, without blocking the I/O thread ----

struct own_sync {
    struct block_nbd *nbd;
    uint64_t last; // the number of the last write to flush; 0 at first
    int result;    // -EAGAIN while such writes are unflushed
};

// Without a connection there is nothing to wait for, as in a drain.
static void own_sync_advance(void *opaque)
{
    struct own_sync *sync = opaque;
    struct block_nbd *n = sync->nbd;
    sync->last = sync->last ?: n->unflushed.answered;
    sync->result = n->is_full ? -ENOSPC : n->flush_error;
    if (n->flush_error || !n->unflushed.first || n->unflushed.first->number > sync->last ||
        !nbd_may_send(n))
        return;
    nbd_requests_flush(n);
    nbd_watch_connection(n);
    sync->result = -EAGAIN;
}

int nbd_sync(struct block_backend *backend)
{
    struct own_sync sync = {.nbd = (struct block_nbd *)backend};
    struct retry retry = retry_begin(FILE_LIMIT_MS, 1);
    do
        io_thread_call(sync.nbd->thread, own_sync_advance, &sync);
    while (sync.result == -EAGAIN && retry_pause(&retry));
    return sync.result == -EAGAIN ? -ETIMEDOUT : sync.result;
}

// ---- pings ----

struct own_ping {
    struct block_nbd *nbd;
    uint64_t answers;
};

static int own_ping_finished(void *opaque, int *error)
{
    struct block_nbd *n = opaque;
    n->is_pinging = false;
    n->ping_answers += *error != ENOTCONN; // any other error comes from the server
    return 1;
}

static void own_ping_run(void *opaque)
{
    struct own_ping *ping = opaque;
    struct block_nbd *n = ping->nbd;
    const nbd_completion_callback finished = {.callback = own_ping_finished, .user_data = n};
    const size_t length = MIN(sizeof(n->ping_buffer), n->backend.size);
    ping->answers = n->ping_answers;
    if (n->phase != NBD_READY || n->is_pinging)
        return;
    n->is_pinging = true;
    if (nbd_library.nbd_aio_pread(n->handle, n->ping_buffer, length, 0, finished, 0) < 0)
        n->is_pinging = false;
    nbd_watch_connection(n);
}

uint64_t block_nbd_ping(struct block_backend *backend)
{
    struct own_ping ping = {.nbd = (struct block_nbd *)backend};
    io_thread_call(ping.nbd->thread, own_ping_run, &ping);
    return ping.answers;
}

// ---- commands for the helper ----

struct own_command {
    struct block_nbd *nbd;
    struct block_nbd_request request;
    struct error *err;
    int result;
};

// Returns 0 if the helper has answered.
static int own_command_exchange(struct block_nbd *n, const struct block_nbd_request *request,
                                struct block_nbd_answer *answer, uint64_t end, struct error *err)
{
    const bool is_sent = send(n->control_fd, request, sizeof(*request), MSG_NOSIGNAL) > 0;
    while (is_sent && n->control_watch) {
        if (wait_ready(n->control_fd, POLLIN, end) < 0)
            return error_set(err, ETIMEDOUT, "the helper process isn't responding");
        if (nbd_receive_control(n, answer) && answer->serial == request->serial)
            return 0;
    }
    return error_set(err, EPIPE, "the helper process exited. Stop and start the machine");
}

static int own_command_await_server(struct block_nbd *n, uint64_t end, struct error *err)
{
    while (n->handle && n->phase != NBD_READY)
        nbd_wait_for_answers(n, end);
    n->is_closed = false;
    return n->handle ? 0 : error_set(err, ENOTCONN, "cannot connect to the new server");
}

static int own_command_perform(struct block_nbd *n, struct block_nbd_request *request,
                               struct error *err)
{
    const uint64_t end = clock_monotonic_ns() + FILE_LIMIT_MS * NSEC_PER_MSEC;
    const enum block_nbd_command command = request->command;
    struct block_nbd_answer answer = {0};
    if (command == (n->is_closed ? BLOCK_NBD_CLOSE : BLOCK_NBD_OPEN))
        return 0;
    request->serial = ++n->serial;
    // The end of this server is no fault. But without its helper, the disk would get no other.
    if (command == BLOCK_NBD_GROW && n->control_watch)
        nbd_disconnect(n);
    int r = own_command_exchange(n, request, &answer, end, err);
    if (r)
        return r;
    if (command == BLOCK_NBD_CLOSE) {
        nbd_disconnect(n);
        n->is_closed = true;
    }
    if (answer.code)
        return error_set(err, answer.code, "%s", answer.message);
    return command == BLOCK_NBD_OPEN || command == BLOCK_NBD_GROW
               ? own_command_await_server(n, end, err)
               : 0;
}

static void own_command_run(void *opaque)
{
    struct own_command *own = opaque;
    struct block_nbd *n = own->nbd;
    own->result = own_command_perform(n, &own->request, own->err);
    n->backend.settled(n->backend.opaque);
}

int block_nbd_command(struct block_backend *backend, enum block_nbd_command command, uint64_t value,
                      struct error *err)
{
    struct own_command own = {.nbd = (struct block_nbd *)backend,
                              .request = {.command = command, .value = value},
                              .err = err};
    io_thread_call(own.nbd->thread, own_command_run, &own);
    if (own.result)
        error_prefix(err, "disk '%s'", own.nbd->address);
    return own.result;
}
