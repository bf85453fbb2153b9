#include "devices/virtio/virtio_fs.h"

#include <linux/fuse.h>
#include <linux/virtio_fs.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "base/bytes.h"
#include "base/clock.h"
#include "base/log.h"
#include "devices/virtio/pci_transport.h"

enum {
    QUEUES = 2,       // one for urgent requests, one for the others; virtiofsd gets both in one
    QUEUE_SIZE = 256, // Linux sends requests of up to this many pages
    // While the machine stops, it waits this long for answers. Writing a large file back to a slow
    // disk takes long.
    DRAIN_SECONDS = 60,
    NONE = -1,
};

#define BIT(n) (UINT64_C(1) << (n))

// A request of the guest. Its index is also its number in the server's queue.
struct request {
    struct virtqueue_chain chain;
    struct virtio_queue *queue;   // NULL: the device's own request
    struct fuse_in_header header; // as it was checked
    int large_buffer;             // NONE: it uses its small one
    uint8_t *answer;              // in the server's memory
    struct request *next;         // waits for a large buffer too
};

struct virtio_fs {
    struct virtio_device virtio; // first
    struct fs_server server;
    struct io_watch *answers, *helper;
    struct connection_state connection;
    uint32_t user;

    struct request *requests;
    _Atomic uint64_t started[FS_SERVER_REQUESTS]; // when each arrived, in ns; 0 while it's free
    uint64_t free_requests, free_large;           // one bit for each
    struct request *waiting, **waiting_end;
    bool starved;      // the guest's queues have more, but all requests are in use
    bool has_session;  // virtiofsd has seen an INIT without a DESTROY
    bool disconnected; // for good
};

static struct virtio_fs *virtio_fs_from_virtio(struct virtio_device *d)
{
    return (struct virtio_fs *)d; // its first member
}

static unsigned index_of(const struct virtio_fs *fs, const struct request *r)
{
    return (unsigned)(r - fs->requests);
}

// ---- the end of a request ----

// Returns the request's chain to the guest, with `length` bytes in it.
static void virtio_fs_finish(struct virtio_fs *fs, struct request *r, uint32_t length)
{
    if (r->queue) {
        virtqueue_push(&r->queue->ring, &r->chain, length);
        virtio_queue_count_bytes(r->queue, r->chain.out_bytes + (uint64_t)length);
    }
    atomic_store_explicit(&fs->started[index_of(fs, r)], 0, memory_order_relaxed);
    fs->free_requests |= BIT(index_of(fs, r));
    if (r->large_buffer != NONE)
        fs->free_large |= BIT(r->large_buffer);
}

// `error` is a positive errno, or 0 for success.
static void finish_with_error(struct virtio_fs *fs, struct request *r, int error)
{
    const struct fuse_out_header answer = {
        .len = sizeof(answer), .error = -error, .unique = r->header.unique};
    size_t length = r->chain.in_bytes < sizeof(answer)
                        ? 0 // it expects no answer
                        : virtqueue_chain_write(&r->chain, 0, &answer, sizeof(answer));
    virtio_fs_finish(fs, r, (uint32_t)length);
}

// Copies the answer to the guest. False if it is none for this request.
static bool finish_with_answer(struct virtio_fs *fs, struct request *r, uint32_t length)
{
    struct fuse_out_header answer;
    if (r->chain.in_bytes < sizeof(answer)) {
        virtio_fs_finish(fs, r, 0);
        return true;
    }
    // Debian 13's virtiofsd ends the session without an answer.
    if (length == 0 && r->header.opcode == FUSE_DESTROY) {
        finish_with_error(fs, r, 0);
        return true;
    }
    if (length < sizeof(answer))
        return false;
    // virtiofsd may change the header meanwhile, so the guest gets the copy that was checked.
    memcpy(&answer, r->answer, sizeof(answer));
    if (answer.len < sizeof(answer) || answer.len > length || answer.unique != r->header.unique)
        return false;
    size_t written = virtqueue_chain_write(&r->chain, 0, &answer, sizeof(answer));
    written += virtqueue_chain_write(&r->chain, sizeof(answer), r->answer + sizeof(answer),
                                     answer.len - sizeof(answer));
    virtio_fs_finish(fs, r, (uint32_t)written); // less than the answer, if the guest has less space
    return true;
}

// Shows the finished requests to the guest, and continues with those that waited for a place.
static void virtio_fs_publish(struct virtio_fs *fs)
{
    for (unsigned i = 0; i < QUEUES; i++) {
        virtqueue_publish(&fs->virtio.queues[i].ring);
        if (fs->starved && fs->free_requests)
            virtio_queue_ring(&fs->virtio.queues[i]);
    }
    if (fs->free_requests)
        fs->starved = false;
}

// ---- virtiofsd's exit ----

static void virtio_fs_unwatch(struct virtio_fs *fs)
{
    io_thread_unwatch(fs->answers);
    io_thread_unwatch(fs->helper);
    fs->answers = fs->helper = NULL;
}

// Another virtiofsd can't continue. The guest names files by numbers, and only the one that has
// exited knew which files these are.
static void virtio_fs_disconnect(struct virtio_fs *fs, const char *why)
{
    log_warning("%s: %s. The guest's file handles were lost, so the shared folder is unavailable "
                "until you run `ferry restart` (rebooting the guest isn't enough)",
                fs->virtio.device.id, why);
    connection_state_set(&fs->connection, why);
    uint64_t in_flight = fs->server.in_flight;
    fs->disconnected = true;
    virtio_fs_unwatch(fs);
    fs_server_disconnect(&fs->server);
    for (unsigned i = 0; i < FS_SERVER_REQUESTS; i++)
        if (in_flight & BIT(i))
            finish_with_error(fs, &fs->requests[i], ENOTCONN);
    for (struct request *r = fs->waiting; r; r = r->next)
        finish_with_error(fs, r, ENOTCONN);
    fs->waiting = NULL;
    fs->waiting_end = &fs->waiting;
    virtio_fs_publish(fs);
}

static void on_helper(void *opaque)
{
    struct virtio_fs *fs = opaque;
    char why[FS_SERVER_REASON];
    ssize_t n = recv(fs->server.files.helper, why, sizeof(why) - 1, MSG_DONTWAIT);
    if (n < 0 && (errno == EAGAIN || errno == EINTR))
        return;
    why[n > 0 ? n : 0] = 0;
    virtio_fs_disconnect(fs, n > 0 ? why : "the virtiofsd helper process exited");
}

// ---- requests ----

static void virtio_fs_submit(struct virtio_fs *fs, struct request *r, uint8_t *buffer,
                             uint32_t answer_offset)
{
    virtqueue_chain_read(&r->chain, 0, buffer, r->chain.out_bytes);
    // The guest may have changed the header since it was checked.
    memcpy(buffer, &r->header, sizeof(r->header));
    if (r->header.opcode == FUSE_INIT)
        fs->has_session = true;
    if (r->header.opcode == FUSE_DESTROY)
        fs->has_session = false;
    r->answer = buffer + answer_offset;
    fs_server_submit(&fs->server, index_of(fs, r), buffer, r->chain.out_bytes, answer_offset,
                     r->chain.in_bytes);
}

// The answer starts at a multiple of 8 bytes, as its header has numbers of 64 bits.
static uint64_t answer_offset_of(const struct request *r)
{
    return (r->chain.out_bytes + UINT64_C(7)) & ~UINT64_C(7);
}

// Submits the requests that have waited for a large buffer, as far as there are any.
static void submit_waiting(struct virtio_fs *fs)
{
    while (fs->waiting && fs->free_large) {
        struct request *r = fs->waiting;
        fs->waiting = r->next;
        if (!fs->waiting)
            fs->waiting_end = &fs->waiting;
        r->large_buffer = __builtin_ctzll(fs->free_large);
        fs->free_large &= ~BIT(r->large_buffer);
        virtio_fs_submit(fs, r, fs_server_large_buffer(&fs->server, (unsigned)r->large_buffer),
                         (uint32_t)answer_offset_of(r));
    }
}

// Checks the request in r->chain. Large ones wait for one of the few large buffers, and small ones
// overtake them.
static void virtio_fs_take_request(struct virtio_fs *fs, struct request *r)
{
    atomic_store_explicit(&fs->started[index_of(fs, r)], clock_monotonic_ns(),
                          memory_order_relaxed);
    r->large_buffer = NONE;
    r->header = (struct fuse_in_header){0};
    size_t length = virtqueue_chain_read(&r->chain, 0, &r->header, sizeof(r->header));
    uint64_t size = answer_offset_of(r) + r->chain.in_bytes;
    if (fs->disconnected) {
        finish_with_error(fs, r, ENOTCONN);
        return;
    }
    // virtiofsd would exit at some of these. A number of 0 is for requests without an answer.
    if (length < sizeof(r->header) || r->header.len != r->chain.out_bytes ||
        size > FS_SERVER_LARGE || (r->chain.in_bytes && !r->header.unique)) {
        finish_with_error(fs, r, EINVAL);
        return;
    }
    if (fs->user)
        r->header.uid = r->header.gid = fs->user;
    if (size <= FS_SERVER_SMALL) {
        virtio_fs_submit(fs, r, fs_server_small_buffer(&fs->server, index_of(fs, r)),
                         (uint32_t)answer_offset_of(r));
        return;
    }
    r->next = NULL;
    *fs->waiting_end = r;
    fs->waiting_end = &r->next;
    submit_waiting(fs);
}

static bool fs_serve(struct virtio_device *d, unsigned index)
{
    struct virtio_fs *fs = virtio_fs_from_virtio(d);
    struct virtio_queue *q = &d->queues[index];
    bool again = true;
    virtqueue_disable_notifications(&q->ring);
    for (unsigned n = 0; n < VIRTQUEUE_TURN; n++) {
        if (!fs->free_requests) {
            fs->starved = true;
            again = false;
            break;
        }
        struct request *r = &fs->requests[__builtin_ctzll(fs->free_requests)];
        if (!virtqueue_next(&q->ring, &r->chain, &again))
            break;
        r->queue = q;
        fs->free_requests &= ~BIT(index_of(fs, r));
        virtio_fs_take_request(fs, r);
    }
    virtqueue_publish(&q->ring);
    return again;
}

static void on_answers(void *opaque)
{
    struct virtio_fs *fs = opaque;
    unsigned index;
    uint32_t length;
    int r = 0;
    if (!fs_server_clear_call(&fs->server)) {
        io_thread_unwatch(fs->answers);
        fs->answers = NULL; // the helper will say why virtiofsd exited
        return;
    }
    // A turn is limited by the number of requests in flight, as new ones are submitted later.
    while ((r = fs_server_take(&fs->server, &index, &length)) > 0)
        if (!finish_with_answer(fs, &fs->requests[index], length)) {
            finish_with_error(fs, &fs->requests[index], EIO);
            r = -EPROTO;
            break;
        }
    if (r < 0) {
        virtio_fs_disconnect(fs, "virtiofsd sent an unexpected response");
        return;
    }
    submit_waiting(fs);
    virtio_fs_publish(fs);
}

static uint64_t fs_oldest_request(struct virtio_device *d)
{
    uint64_t oldest = UINT64_MAX;
    for (unsigned i = 0; i < FS_SERVER_REQUESTS; i++) {
        const uint64_t started = virtio_fs_from_virtio(d)->started[i];
        if (started && started < oldest)
            oldest = started;
    }
    return oldest;
}

// ---- start, stop and reset ----

static int fs_start(struct virtio_device *d)
{
    struct virtio_fs *fs = virtio_fs_from_virtio(d);
    if (fs->disconnected)
        return 0;
    int r = io_thread_watch(d->io_thread, fs->server.files.call, on_answers, fs, &fs->answers);
    if (r)
        return r;
    return io_thread_watch(d->io_thread, fs->server.files.helper, on_helper, fs, &fs->helper);
}

// Waits until virtiofsd has answered everything. On the I/O thread.
static void virtio_fs_drain(struct virtio_fs *fs)
{
    uint64_t end = clock_monotonic_ns() + DRAIN_SECONDS * NSEC_PER_SEC;
    bool exited = false;
    while (fs->server.in_flight) {
        struct pollfd fds[] = {{.fd = fs->server.files.helper, .events = POLLIN},
                               {.fd = exited ? -1 : fs->server.files.call, .events = POLLIN}};
        uint64_t now = clock_monotonic_ns();
        if (now >= end) {
            virtio_fs_disconnect(fs, "virtiofsd didn't respond within a minute");
            return;
        }
        if (poll(fds, 2, clock_poll_ms(end - now)) <= 0)
            continue;
        exited = exited || (fds[1].revents & (POLLHUP | POLLIN)) == POLLHUP;
        if (fds[1].revents & POLLIN)
            on_answers(fs);
        else if (fds[0].revents)
            on_helper(fs);
    }
}

static void fs_stop(struct virtio_device *d)
{
    struct virtio_fs *fs = virtio_fs_from_virtio(d);
    virtio_fs_unwatch(fs);
    virtio_fs_drain(fs);
}

// Sends the DESTROY that the guest did not send, and waits for its end. virtiofsd then closes the
// guest's files and accepts a new INIT.
static void end_session(void *opaque)
{
    struct virtio_fs *fs = opaque;
    struct request *r = &fs->requests[0]; // all are free
    r->queue = NULL;
    r->large_buffer = NONE;
    r->header =
        (struct fuse_in_header){.len = sizeof(r->header), .opcode = FUSE_DESTROY, .unique = 1};
    r->chain = (struct virtqueue_chain){.out_bytes = sizeof(r->header),
                                        .in_bytes = sizeof(struct fuse_out_header)};
    fs->free_requests &= ~BIT(0);
    virtio_fs_submit(fs, r, fs_server_small_buffer(&fs->server, 0), (uint32_t)answer_offset_of(r));
    virtio_fs_drain(fs);
}

static void fs_reset(struct virtio_device *d)
{
    struct virtio_fs *fs = virtio_fs_from_virtio(d);
    if (fs->has_session && !fs->disconnected)
        io_thread_call(d->io_thread, end_session, fs);
}

static void fs_destroy(struct virtio_device *d)
{
    struct virtio_fs *fs = virtio_fs_from_virtio(d);
    fs_server_close(&fs->server);
    connection_state_destroy(&fs->connection);
    free(fs->requests);
    free(fs);
}

struct connection_state *virtio_fs_connection(struct device *device)
{
    return &((struct virtio_fs *)device)->connection; // the device is its first member
}

static const struct virtio_device_ops virtio_fs_ops = {
    .kind = "virtio-fs",
    .virtio_id = 26,
    .class_code = 0x018000,
    .start = fs_start,
    .stop = fs_stop,
    .serve = fs_serve,
    .oldest_request = fs_oldest_request,
    .reset = fs_reset,
    .destroy = fs_destroy,
};

int virtio_fs_create(struct device **device, const struct virtio_environment *env,
                     const struct virtio_fs_options *options, struct error *err)
{
    struct virtio_fs *fs = calloc(1, sizeof(*fs));
    struct request *requests = calloc(FS_SERVER_REQUESTS, sizeof(*requests));
    int r = fs && requests ? fs_server_open(&fs->server, &options->files) : -ENOMEM;
    if (r) {
        free(requests);
        free(fs);
        return error_set_errno(err, -r, "cannot set up shared folder '%s'", env->id);
    }
    fs->requests = requests;
    fs->user = options->user;
    fs->free_requests = ~UINT64_C(0);
    fs->free_large = BIT(FS_SERVER_LARGE_BUFFERS) - 1;
    fs->waiting_end = &fs->waiting;
    memcpy(fs->virtio.config + offsetof(struct virtio_fs_config, tag), options->tag,
           strnlen(options->tag, VIRTIO_FS_TAG_LIMIT));
    bytes_put_u32(fs->virtio.config + offsetof(struct virtio_fs_config, num_request_queues), 1);
    fs->virtio.config_size = sizeof(struct virtio_fs_config);
    r = virtio_device_init(&fs->virtio, &virtio_fs_ops, env, 0, QUEUES, QUEUE_SIZE, err);
    if (r) {
        fs_server_unmap(&fs->server); // the files are the caller's
        free(requests);
        free(fs);
        return r;
    }
    connection_state_init(&fs->connection);
    *device = &fs->virtio.device;
    return 0;
}
