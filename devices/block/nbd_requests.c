// Requests of NBD disks: their commands, and what remains of them if the connection is lost.
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "devices/block/block_nbd_internal.h"

enum {
    PIECE_LIMIT = 32 << 20,  // bytes of a command: servers take this much (NBD's protocol)
    BOUNCE_LIMIT = 64 << 20, // bytes of a request whose buffers are not whole sectors
    COPY_LIMIT = 16 << 20,   // a larger write is not copied, but flushed before it completes
    FLUSH_AT = 16 << 20,     // with copies of so many bytes, ferry itself flushes the disk
    COPIES_LIMIT = 64 << 20, // with copies of so many bytes, writes wait for that flush
};

static bool has_lease(const struct block_nbd *n)
{
    return !n->backend.lease || lease_holds(n->backend.lease);
}

bool nbd_may_send(const struct block_nbd *n)
{
    return n->phase == NBD_READY && !n->ending && !n->is_full && has_lease(n);
}

static bool writes(const struct block_request *request)
{
    return request->operation != BLOCK_READ && request->operation != BLOCK_FLUSH;
}

// ---- answers: called by libnbd ----

// Whether the server has answered a command. `error` is positive.
static bool nbd_requests_is_answer(struct block_nbd *n, int error)
{
    if (error == ENOTCONN || error == ESHUTDOWN)
        n->ending = true;
    return error != ENOTCONN && error != ESHUTDOWN;
}

// Takes the outcome of a flush or a repeated write. Returns whether the copies are still needed.
static bool nbd_requests_note_space(struct block_nbd *n, int error)
{
    if (error == ENOSPC && n->backend.no_space) {
        n->is_full = true;
        n->backend.no_space(n->backend.no_space_opaque);
    }
    return n->is_full;
}

static int nbd_requests_command_finished(void *opaque, int *error)
{
    struct nbd_request *r = opaque;
    if (!nbd_requests_is_answer(r->nbd, *error) ||
        (r->is_flushing && nbd_requests_note_space(r->nbd, *error)))
        r->unanswered = true;
    else if (*error)
        r->error = -*error;
    if (--r->commands == 0)
        r->nbd->finished[r->nbd->finished_count++] = r;
    return 1; // libnbd may forget the command
}

static int own_flush_finished(void *opaque, int *error)
{
    struct block_nbd *n = opaque;
    n->flushing = false;
    if (!nbd_requests_is_answer(n, *error) || nbd_requests_note_space(n, *error))
        return 1;
    if (*error)
        n->flush_error = -*error;
    unflushed_drop(&n->unflushed, n->own_covered);
    return 1;
}

static int repeat_finished(void *opaque, int *error)
{
    struct unflushed_write *write = opaque;
    struct block_nbd *n = write->owner;
    if (!nbd_requests_is_answer(n, *error))
        return 1;
    if (*error && !nbd_requests_note_space(n, *error))
        n->flush_error = -*error;
    unflushed_repeated(&n->unflushed, write);
    return 1;
}

// ---- commands ----

// After an attempt to send a command. Returns whether its callback follows.
static bool was_sent(struct block_nbd *n, int64_t cookie)
{
    if (cookie < 0 &&
        (nbd_library.nbd_aio_is_dead(n->handle) || nbd_library.nbd_aio_is_closed(n->handle)))
        n->ending = true;
    return cookie >= 0;
}

static void note(struct nbd_request *r, int64_t cookie)
{
    if (was_sent(r->nbd, cookie))
        return; // nbd_requests_command_finished() follows
    r->commands--;
    if (r->nbd->ending)
        r->unanswered = true;
    else
        r->error = -EIO;
}

static nbd_completion_callback finished(struct nbd_request *r)
{
    r->commands++;
    return (nbd_completion_callback){.callback = nbd_requests_command_finished, .user_data = r};
}

// Sends the commands for a range of memory.
static void nbd_requests_transfer(struct nbd_request *r, uint8_t *buffer, size_t length,
                                  uint64_t offset)
{
    struct nbd_handle *handle = r->nbd->handle;
    while (length > 0 && r->error == 0 && !r->unanswered) {
        size_t piece = length < PIECE_LIMIT ? length : PIECE_LIMIT;
        if (r->request->operation == BLOCK_READ)
            note(r, nbd_library.nbd_aio_pread(handle, buffer, piece, offset, finished(r), 0));
        else
            note(r, nbd_library.nbd_aio_pwrite(handle, buffer, piece, offset, finished(r), 0));
        buffer += piece;
        offset += piece;
        length -= piece;
    }
}

static void gather(const struct block_request *request, uint8_t *to)
{
    for (unsigned i = 0; i < request->iov_count; to += request->iov[i++].iov_len)
        memcpy(to, request->iov[i].iov_base, request->iov[i].iov_len);
}

static bool are_whole_sectors(const struct block_request *request)
{
    for (unsigned i = 0; i < request->iov_count; i++)
        if (request->iov[i].iov_len % NBD_SECTOR)
            return false;
    return true;
}

static void nbd_requests_begin_transfer(struct nbd_request *r)
{
    struct block_request *request = r->request;
    uint64_t offset = request->offset;
    if (r->copy) {
        nbd_requests_transfer(r, r->copy->data, request->length, offset);
        return;
    }
    if (are_whole_sectors(request)) {
        for (unsigned i = 0; i < request->iov_count; offset += request->iov[i++].iov_len)
            nbd_requests_transfer(r, request->iov[i].iov_base, request->iov[i].iov_len, offset);
        return;
    }
    // Servers need whole blocks, so buffers of other sizes are copied.
    if (!r->bounce)
        r->bounce = request->length <= BOUNCE_LIMIT ? malloc(request->length) : NULL;
    if (!r->bounce) {
        r->error = -ENOMEM;
        return;
    }
    if (request->operation == BLOCK_WRITE)
        gather(request, r->bounce);
    nbd_requests_transfer(r, r->bounce, request->length, offset);
}

static void nbd_requests_begin_flush(struct nbd_request *r)
{
    struct block_nbd *n = r->nbd;
    if (n->flushing) {
        struct nbd_request **end = &n->next_flush;
        while (*end)
            end = &(*end)->next;
        *end = r;
        r->next = NULL;
        r->commands++;
        return;
    }
    r->error = n->flush_error;
    if (!n->next_flush) // the queued flushes cover the same lost writes
        n->flush_error = 0;
    if (r->error < 0)
        return;
    r->is_flushing = n->flushing = true;
    r->covered = n->unflushed.answered;
    note(r, nbd_library.nbd_aio_flush(n->handle, finished(r), 0));
}

// Whether a server that dies could lose this request after it has answered it. What a discard has
// deleted may come back, so discards do not count.
static bool can_be_lost(const struct block_nbd *n, const struct block_request *request)
{
    return n->can_flush && n->cache != BLOCK_CACHE_UNSAFE &&
           (request->operation == BLOCK_WRITE || request->operation == BLOCK_WRITE_ZEROES);
}

static void copy_write(struct nbd_request *r)
{
    const struct block_request *request = r->request;
    bool zeroes = request->operation == BLOCK_WRITE_ZEROES;
    if (!can_be_lost(r->nbd, request))
        return;
    if (zeroes || request->length <= COPY_LIMIT)
        r->copy = unflushed_create(&r->nbd->unflushed, request->offset, request->length, zeroes);
    r->flush_after = !r->copy;
    if (!r->copy)
        return;
    r->copy->owner = r->nbd;
    r->copy->may_unmap = request->may_unmap;
    if (!zeroes)
        gather(request, r->copy->data);
}

static int64_t nbd_requests_send_zeroes(struct block_nbd *n, uint64_t offset, uint64_t length,
                                        bool may_unmap, nbd_completion_callback callback)
{
    return nbd_library.nbd_aio_zero(n->handle, length, offset, callback,
                                    may_unmap ? 0 : LIBNBD_CMD_FLAG_NO_HOLE);
}

static void send_commands(struct nbd_request *r)
{
    struct block_nbd *n = r->nbd;
    const struct block_request *request = r->request;
    copy_write(r);
    switch (request->operation) {
    case BLOCK_READ:
    case BLOCK_WRITE:
        nbd_requests_begin_transfer(r);
        break;
    case BLOCK_FLUSH:
        if (n->can_flush)
            nbd_requests_begin_flush(r);
        break;
    case BLOCK_DISCARD:
        note(r,
             nbd_library.nbd_aio_trim(n->handle, request->length, request->offset, finished(r), 0));
        break;
    case BLOCK_WRITE_ZEROES:
        note(r, nbd_requests_send_zeroes(n, request->offset, request->length, request->may_unmap,
                                         finished(r)));
        break;
    }
}

static void nbd_requests_begin(struct nbd_request *r, void (*send)(struct nbd_request *r))
{
    r->commands = 1; // so that it doesn't end before its last command was sent
    r->error = 0;
    r->covered = 0;
    r->unanswered = r->is_flushing = false;
    r->nbd->in_flight++;
    send(r);
    if (--r->commands == 0)
        r->nbd->finished[r->nbd->finished_count++] = r;
}

// ---- requests ----

static void enqueue(struct nbd_request *r)
{
    r->next = NULL;
    *r->nbd->waiting_end = r;
    r->nbd->waiting_end = &r->next;
}

static struct nbd_request *dequeue(struct block_nbd *n)
{
    struct nbd_request *r = n->waiting;
    n->waiting = r->next;
    if (!n->waiting)
        n->waiting_end = &n->waiting;
    return r;
}

static void flush_or_enqueue(struct nbd_request *r)
{
    if (nbd_may_send(r->nbd))
        nbd_requests_begin(r, nbd_requests_begin_flush);
    else
        enqueue(r);
}

void nbd_requests_flush(struct block_nbd *n)
{
    const nbd_completion_callback callback = {.callback = own_flush_finished, .user_data = n};
    if (n->flushing || !n->unflushed.first || !nbd_may_send(n))
        return;
    if (!n->can_flush) { // the new server has no flush, so its answered writes are durable
        unflushed_drop(&n->unflushed, n->unflushed.answered);
        return;
    }
    n->own_covered = n->unflushed.answered;
    n->flushing = true;
    if (!was_sent(n, nbd_library.nbd_aio_flush(n->handle, callback, 0)))
        n->flushing = false;
}

static bool has_capacity(const struct block_nbd *n, const struct block_request *request)
{
    return request->operation != BLOCK_WRITE || request->length > COPY_LIMIT ||
           n->unflushed.bytes + request->length <= COPIES_LIMIT;
}

bool nbd_may_send_next(const struct block_nbd *n)
{
    return n->waiting && !n->paused && nbd_may_send(n);
}

static void send_waiting(struct block_nbd *n)
{
    while (n->next_flush && !n->flushing) {
        struct nbd_request *r = n->next_flush;
        n->next_flush = r->next;
        n->in_flight--;
        flush_or_enqueue(r);
    }
    while (nbd_may_send_next(n) && has_capacity(n, n->waiting->request)) {
        struct nbd_request *r = dequeue(n);
        if (n->backend.trace && writes(r->request))
            execution_trace_begin(n->backend.trace, clock_boottime_ns());
        nbd_requests_begin(r, send_commands);
    }
    bool full = n->waiting && !n->paused;
    if (full || n->unflushed.bytes >= FLUSH_AT || (n->draining && n->in_flight == 0))
        nbd_requests_flush(n);
}

static void nbd_requests_complete(struct nbd_request *r, int result)
{
    struct block_nbd *n = r->nbd;
    struct block_request *request = r->request;
    if (r->bounce && result == 0 && request->operation == BLOCK_READ) {
        const uint8_t *from = r->bounce;
        for (unsigned i = 0; i < request->iov_count; from += request->iov[i++].iov_len)
            memcpy(request->iov[i].iov_base, from, request->iov[i].iov_len);
    }
    if (r->copy && result == 0)
        unflushed_add(&n->unflushed, r->copy);
    else
        unflushed_free(&n->unflushed, r->copy);
    free(r->bounce);
    if (n->backend.trace && writes(request))
        execution_trace_end(n->backend.trace, clock_boottime_ns());
    request->result = result;
    r->request = NULL;
    n->backend.completed(n->backend.opaque, request);
}

static void handle_finished(struct nbd_request *r)
{
    struct block_nbd *n = r->nbd;
    n->in_flight--;
    if (r->is_flushing)
        n->flushing = false;
    if (r->unanswered) { // it waits for the next connection, or for space
        unflushed_free(&n->unflushed, r->copy);
        r->copy = NULL;
        enqueue(r);
        return;
    }
    if (r->is_flushing && r->error && n->next_flush)
        n->flush_error = r->error;
    if (r->covered) // even after an error, which is reported to the guest
        unflushed_drop(&n->unflushed, r->covered);
    if (r->flush_after && r->error == 0) {
        r->flush_after = false;
        flush_or_enqueue(r);
        return;
    }
    nbd_requests_complete(r, r->error);
}

void nbd_requests_end(struct block_nbd *n, int result)
{
    while (n->waiting)
        nbd_requests_complete(dequeue(n), result);
}

bool nbd_requests_serve(struct block_nbd *n)
{
    bool any = false;
    if (n->completing)
        return false; // the outer call continues
    n->completing = true;
    do {
        while (n->finished_count > 0) {
            handle_finished(n->finished[--n->finished_count]);
            any = true;
        }
        if (n->waiting && n->given_up && !n->paused) {
            nbd_requests_end(n, -EIO);
            any = true;
        }
        send_waiting(n);
    } while (n->finished_count > 0);
    n->completing = false;
    return any;
}

void nbd_requests_add(struct block_nbd *n, struct block_request *request)
{
    struct nbd_request *r = n->requests;
    while (r->request)
        r++; // one is always free: virtio-blk has no more requests
    assert(r < n->requests + NBD_IN_FLIGHT_LIMIT);
    *r = (struct nbd_request){.nbd = n, .request = request};
    enqueue(r);
}

// ---- after a lost connection ----

void nbd_requests_disconnected(struct block_nbd *n)
{
    n->flushing = n->is_full = n->was_full = false;
    n->next_flush = NULL;
    unflushed_repeat(&n->unflushed);
    for (unsigned i = 0; i < NBD_IN_FLIGHT_LIMIT; i++) {
        struct nbd_request *r = &n->requests[i];
        if (!r->request || r->commands == 0)
            continue;
        r->commands = 0;
        r->unanswered = true;
        n->finished[n->finished_count++] = r;
    }
}

bool nbd_requests_repeat(struct block_nbd *n)
{
    struct unflushed_write *write;
    while (!n->ending && has_lease(n) && (write = unflushed_next(&n->unflushed))) {
        const nbd_completion_callback callback = {.callback = repeat_finished, .user_data = write};
        int64_t cookie = write->zeroes
                             ? nbd_requests_send_zeroes(n, write->offset, write->length,
                                                        write->may_unmap, callback)
                             : nbd_library.nbd_aio_pwrite(n->handle, write->data, write->length,
                                                          write->offset, callback, 0);
        if (was_sent(n, cookie) || n->ending)
            continue;
        n->flush_error = -EIO;
        unflushed_repeated(&n->unflushed, write);
    }
    return !n->ending && unflushed_is_repeated(&n->unflushed);
}

void nbd_requests_free(struct block_nbd *n)
{
    for (unsigned i = 0; i < NBD_IN_FLIGHT_LIMIT; i++) {
        if (!n->requests[i].request)
            continue;
        free(n->requests[i].bounce);
        unflushed_free(&n->unflushed, n->requests[i].copy);
    }
    unflushed_drop(&n->unflushed, UINT64_MAX);
}
