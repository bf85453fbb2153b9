// The io_uring engine. Each disk has one ring, which its I/O thread uses. The ring's own descriptor
// becomes readable with a completion: the thread's loop waits for that, and no eventfd is needed.
// The image is a registered file. Guest RAM is not registered, because that would pin pages that
// the guest has given back.

#include <assert.h>
#include <errno.h>
#include <liburing.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "devices/block/block_file.h"

// Invariant: in_flight <= entries of the completion queue, so it never overflows.
struct block_uring {
    struct block_rings *rings;
    struct block_ring ring;
    struct io_watch *watch;
    unsigned in_flight;
    // Requests that wait for a free entry.
    struct block_request *waiting, **waiting_end;
    bool reaping; // completions are being reported: this does not nest
};

static struct block_file *uring_from_backend(struct block_backend *backend)
{
    return (struct block_file *)backend; // its first member
}

// Returns an entry of the submission queue. Submits the queue first if it is full. NULL if it is
// full and the lease is lost, so that nothing may be submitted.
static struct io_uring_sqe *uring_next_entry(struct block_file *f)
{
    struct io_uring *ring = &f->uring->ring.uring;
    struct io_uring_sqe *sqe = io_uring_get_sqe(ring);
    while (!sqe && block_file_may_submit(f)) {
        io_uring_submit(ring);
        sqe = io_uring_get_sqe(ring);
    }
    return sqe;
}

// False if there is no free entry.
static bool uring_prepare(struct block_file *f, struct block_request *request)
{
    struct block_uring *u = f->uring;
    struct io_uring_sqe *sqe =
        u->in_flight < u->ring.params.cq_entries ? uring_next_entry(f) : NULL;
    if (!sqe)
        return false;
    const int file_index = (int)request->file_role; // of the registered files
    uint64_t at = request->offset + request->progress;
    switch (request->operation) {
    case BLOCK_READ:
        io_uring_prep_readv(sqe, file_index, request->iov, request->iov_count, at);
        break;
    case BLOCK_WRITE:
        io_uring_prep_writev(sqe, file_index, request->iov, request->iov_count, at);
        break;
    case BLOCK_FLUSH:
        io_uring_prep_fsync(sqe, file_index, IORING_FSYNC_DATASYNC);
        break;
    case BLOCK_DISCARD:
    case BLOCK_WRITE_ZEROES:
        io_uring_prep_fallocate(sqe, file_index, block_file_fallocate_mode(request),
                                (off_t)request->offset, (off_t)request->length);
        break;
    }
    io_uring_sqe_set_flags(sqe, IOSQE_FIXED_FILE);
    io_uring_sqe_set_data(sqe, request);
    u->in_flight++;
    return true;
}

// Whether the ring cannot do the request, so that it runs on this thread.
static bool must_run_here(const struct block_file *f, const struct block_request *request)
{
    switch (request->operation) {
    case BLOCK_READ:
    case BLOCK_WRITE:
        return !block_file_fits(f, request);
    case BLOCK_DISCARD:
    case BLOCK_WRITE_ZEROES:
        return block_file_fallocate_mode(request) < 0;
    default:
        return false;
    }
}

// False if the request must wait, for a free entry or for other requests to end.
static bool uring_start(struct block_file *f, struct block_request *request)
{
    if (!must_run_here(f, request))
        return uring_prepare(f, request);
    if (f->uring->in_flight > 0 && block_file_must_be_alone(f, request))
        return false;
    int rc = block_file_run(f, request);
    if (rc <= 0)
        block_file_complete(f, request, rc);
    return true;
}

// As soon as one request waits, all later ones wait too. Otherwise a request that must run alone
// could wait for ever.
static void uring_begin(struct block_file *f, struct block_request *request)
{
    struct block_uring *u = f->uring;
    if (!u->waiting && !f->held && uring_start(f, request))
        return;
    request->next = NULL;
    *u->waiting_end = request;
    u->waiting_end = &request->next;
}

// Handles one completion: the request is done, or continues.
static void uring_finish(struct block_file *f, struct block_request *request, int result)
{
    if (request->operation == BLOCK_FLUSH && result == 0)
        result = block_file_end_flush(f, request);
    if (result == -EINTR || result == -EAGAIN) {
        uring_begin(f, request);
        return;
    }
    bool transfers = request->operation == BLOCK_READ || request->operation == BLOCK_WRITE;
    if (transfers && result >= 0) {
        result = block_file_advance(request, result);
        if (result == 0 && request->progress < request->length) {
            uring_begin(f, request); // a short transfer: continue with the rest
            return;
        }
    }
    if (request->operation == BLOCK_WRITE_ZEROES && block_file_lacks_fallocate(request, result)) {
        request->attempt++;
        uring_begin(f, request);
        return;
    }
    if (request->operation == BLOCK_DISCARD && block_file_lacks_fallocate(request, result))
        result = 0; // only a hint, which this file system does not support
    block_file_complete(f, request, result < 0 ? result : 0);
}

static void uring_start_waiting(struct block_file *f)
{
    struct block_uring *u = f->uring;
    if (f->held && u->in_flight == 0) // some of these must run alone
        block_file_release(f);
    while (u->waiting && !f->held) {
        // Take the list first: a request that completes immediately may add new ones.
        struct block_request *first = u->waiting;
        u->waiting = first->next;
        if (!u->waiting)
            u->waiting_end = &u->waiting;
        if (uring_start(f, first))
            continue;
        first->next = u->waiting;
        u->waiting = first;
        if (!first->next)
            u->waiting_end = &first->next;
        break;
    }
}

static void uring_reap(struct block_file *f)
{
    struct block_uring *u = f->uring;
    struct io_uring_cqe *cqe;
    if (u->reaping)
        return;
    u->reaping = true;
    while (io_uring_peek_cqe(&u->ring.uring, &cqe) == 0) {
        struct block_request *request = io_uring_cqe_get_data(cqe);
        int result = cqe->res;
        io_uring_cqe_seen(&u->ring.uring, cqe);
        u->in_flight--;
        uring_finish(f, request, result);
    }
    uring_start_waiting(f);
    u->reaping = false;
    f->backend.settled(f->backend.opaque);
}

static void submit_queued(struct block_file *f)
{
    struct block_uring *u = f->uring;
    // After EBUSY or EAGAIN, entries stay in the queue. The next call submits them, at the latest
    // after a completion.
    while (io_uring_sq_ready(&u->ring.uring) > 0 && block_file_may_submit(f)) {
        int rc = io_uring_submit(&u->ring.uring);
        if (rc < 0 && rc != -EINTR)
            break;
    }
}

static void ring_readable(void *opaque)
{
    struct block_file *f = opaque;
    uring_reap(f);
    submit_queued(f);
}

static void uring_submit(struct block_backend *backend, struct block_request *request)
{
    struct block_file *f = uring_from_backend(backend);
    int rc = block_file_check(f, request);
    if (rc > 0)
        uring_begin(f, request);
    else
        block_file_complete(f, request, rc);
}

static void uring_kick(struct block_backend *backend)
{
    struct block_file *f = uring_from_backend(backend);
    uring_start_waiting(f);
    submit_queued(f);
    // Reads from the page cache have completed already: no need to wait for the loop.
    uring_reap(f);
    submit_queued(f);
}

static void uring_drain(struct block_backend *backend)
{
    struct block_file *f = uring_from_backend(backend);
    struct block_uring *u = f->uring;
    uring_start_waiting(f);
    while (u->in_flight > 0 || u->waiting) {
        struct io_uring_cqe *cqe;
        if (u->in_flight == 0 && !block_file_may_submit(f))
            break;
        if (u->in_flight == 0)
            uring_start_waiting(f); // the lease was reinstated in this moment
        else if (block_file_may_submit(f))
            io_uring_submit_and_wait(&u->ring.uring, 1);
        else if (u->in_flight > io_uring_sq_ready(&u->ring.uring))
            io_uring_wait_cqe(&u->ring.uring, &cqe); // submits nothing
        else
            break; // entries that were not submitted stay in the ring
        uring_reap(f);
    }
    backend->holding = u->in_flight > 0 || u->waiting || f->held;
}

static int uring_attach(struct block_backend *backend, struct io_thread *thread)
{
    struct block_file *f = uring_from_backend(backend);
    return io_thread_watch(thread, f->uring->ring.fd, ring_readable, f, &f->uring->watch);
}

static void uring_detach(struct block_backend *backend)
{
    struct block_uring *u = uring_from_backend(backend)->uring;
    if (!u->watch)
        return;
    uring_drain(backend);
    io_thread_unwatch(u->watch);
    u->watch = NULL;
}

static void uring_destroy(struct block_backend *backend)
{
    struct block_uring *u = uring_from_backend(backend)->uring;
    assert(!u->watch);
    block_rings_release(u->rings, &u->ring, u->in_flight == 0);
    free(u);
    block_file_destroy(backend);
}

static const struct block_backend_ops block_uring_ops = {
    .attach = uring_attach,
    .detach = uring_detach,
    .submit = uring_submit,
    .kick = uring_kick,
    .drain = uring_drain,
    .refresh = block_file_refresh,
    .find = block_file_find,
    .sync = block_file_sync,
    .destroy = uring_destroy,
};

int block_uring_create(struct block_file *f, struct block_rings *rings)
{
    struct block_uring *u = calloc(1, sizeof(*u));
    unsigned files = f->fds[BLOCK_IN_MAP] < 0 ? 1 : BLOCK_FILE_ROLES;
    int rc = u ? block_rings_acquire(rings, f->fds, files, &u->ring) : -ENOMEM;
    if (rc < 0) {
        free(u);
        return rc;
    }
    u->rings = rings;
    u->waiting_end = &u->waiting;
    f->uring = u;
    f->backend.ops = &block_uring_ops;
    return 0;
}
