#include "migrate/ram/ram_receiver.h"

#include <errno.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#include "base/filter/thread_filter.h"
#include "migrate/protocol.h"

struct stream {
    struct ram_receiver *receiver;
    struct unpacker unpacker;
    pthread_t thread;
    bool started;
    bool is_used;    // it was there from the start, or has carried a frame
    uint8_t *buffer; // for disks; NULL without any
};

struct ram_receiver {
    struct guest_memory *memory;
    struct host_memory *host;
    struct stream streams[MIGRATE_STREAMS_LIMIT];
    unsigned stream_count, initial_count;
    struct disk_receiver *disks; // NULL for none
    struct ram_receiver_events events;
    _Atomic uint64_t bytes;

    pthread_mutex_t lock; // guards what follows
    pthread_cond_t changed;
    uint32_t round;   // the last one that all streams have finished
    unsigned waiting; // streams at the barrier of round + 1
    unsigned awaited; // how many streams that barrier has, according to the waiting ones
    bool failed, ending;
};

static int bad(struct error *err, const char *what)
{
    return error_set(err, EPROTO, "corrupt RAM stream: %s", what);
}

static int receive_failed(int rc, struct error *err)
{
    return channel_exchange_error(rc, "cannot receive RAM from the source", err);
}

// The memory of whole pages at `gpa`, or NULL.
static uint8_t *find_pages(const struct ram_receiver *r, uint64_t gpa, uint64_t pages)
{
    if (gpa % GUEST_PAGE_SIZE || pages == 0 || pages > UINT64_MAX / GUEST_PAGE_SIZE)
        return NULL;
    return guest_memory_slice(r->memory, gpa, pages * GUEST_PAGE_SIZE);
}

// Allocates pages before the kernel copies into them. The kernel would do it automatically, but
// with the socket locked. Clearing 2 MiB takes long, in particular if this host is itself a guest
// that gets page by page from its own host. Meanwhile the sender receives no acknowledgment,
// assumes that packets were lost, and slows down.
static int ram_receiver_fill(const struct stream *t, uint8_t *hva, size_t length, struct error *err)
{
    if (t->receiver->memory->is_preallocated)
        return 0;
    return host_memory_fill(t->receiver->host, hva, length, err);
}

static int receive_pages(struct stream *t, uint32_t length, struct error *err)
{
    struct ram_receiver *r = t->receiver;
    uint8_t gpa[8];
    if (length < sizeof(gpa) || (length - sizeof(gpa)) % GUEST_PAGE_SIZE ||
        (length - sizeof(gpa)) / GUEST_PAGE_SIZE > MIGRATE_RUN_LIMIT)
        return bad(err, "invalid page range length");
    int rc = unpacker_receive(&t->unpacker, gpa, sizeof(gpa));
    if (rc < 0)
        return receive_failed(rc, err);
    uint64_t pages = (length - sizeof(gpa)) / GUEST_PAGE_SIZE;
    uint8_t *hva = find_pages(r, bytes_get_u64(gpa), pages);
    if (!hva)
        return bad(err, "page range is out of bounds");
    rc = ram_receiver_fill(t, hva, pages * GUEST_PAGE_SIZE, err);
    if (rc < 0)
        return rc;
    rc = unpacker_receive(&t->unpacker, hva, pages * GUEST_PAGE_SIZE);
    return rc < 0 ? receive_failed(rc, err) : 0;
}

// Ignores a hint from ferry 0.4.0. Allocating pages that far ahead is slower, because they drop out
// of the CPU's cache before their data arrives.
static int receive_coming(struct stream *t, uint32_t length, struct error *err)
{
    uint8_t range[16];
    if (length != sizeof(range))
        return bad(err, "invalid page announcement length");
    int rc = unpacker_receive(&t->unpacker, range, sizeof(range));
    return rc < 0 ? receive_failed(rc, err) : 0;
}

static int receive_zero(struct stream *t, uint32_t length, struct error *err)
{
    uint8_t run[16];
    if (length != sizeof(run))
        return bad(err, "invalid zero page range length");
    int rc = unpacker_receive(&t->unpacker, run, sizeof(run));
    if (rc < 0)
        return receive_failed(rc, err);
    uint64_t pages = bytes_get_u64(run + 8);
    uint8_t *hva = find_pages(t->receiver, bytes_get_u64(run), pages);
    if (!hva)
        return bad(err, "zero page range is out of bounds");
    // The pages may be in the balloon. If the state has an empty one, huge pages are allowed again.
    if (!t->receiver->memory->is_preallocated)
        guest_memory_keep_hole(t->receiver->memory, bytes_get_u64(run), pages * GUEST_PAGE_SIZE);
    // The memory is private and anonymous: discarded pages read as zero.
    if (t->receiver->memory->is_preallocated ||
        madvise(hva, pages * GUEST_PAGE_SIZE, MADV_DONTNEED) < 0)
        memset(hva, 0, pages * GUEST_PAGE_SIZE);
    return 0;
}

// Waits at the barrier of round `number`, in which the first `streams` connections take part.
static int pass_round(struct stream *t, uint32_t number, uint32_t streams, struct error *err)
{
    struct ram_receiver *r = t->receiver;
    int rc = 0;
    pthread_mutex_lock(&r->lock);
    if (!r->waiting)
        r->awaited = streams;
    if (number != r->round + 1) {
        rc = bad(err, "rounds are out of order");
    } else if (streams != r->awaited || streams < r->initial_count || streams > r->stream_count ||
               t >= r->streams + streams) {
        rc = bad(err, "wrong connection count in barrier");
    } else if (++r->waiting == streams) {
        r->waiting = 0;
        r->round = number;
        pthread_cond_broadcast(&r->changed);
        pthread_mutex_unlock(&r->lock);
        r->events.round_done(r->events.opaque, number);
        return 0;
    }
    while (rc == 0 && r->round < number && !r->failed && !r->ending)
        pthread_cond_wait(&r->changed, &r->lock);
    if (rc == 0 && r->round < number)
        rc = error_set(err, ECANCELED, "another connection failed");
    pthread_mutex_unlock(&r->lock);
    return rc;
}

static int receive_round(struct stream *t, uint32_t length, struct error *err)
{
    uint8_t barrier[8];
    bytes_put_u32(barrier + 4, t->receiver->initial_count);
    if (length != 4 && length != sizeof(barrier))
        return bad(err, "invalid barrier length");
    int rc = unpacker_receive(&t->unpacker, barrier, length);
    if (rc < 0)
        return receive_failed(rc, err);
    return pass_round(t, bytes_get_u32(barrier), bytes_get_u32(barrier + 4), err);
}

static int receive_one(struct stream *t, struct error *err)
{
    uint32_t type, length;
    int rc = unpacker_next(&t->unpacker, &type, &length, err);
    if (rc < 0)
        return rc;
    t->is_used = true;
    if (t->buffer && type == MIGRATE_DISK_DATA)
        return disk_receiver_take_data(t->receiver->disks, &t->unpacker, length, t->buffer, err);
    if (t->buffer && type == MIGRATE_DISK_ZERO)
        return disk_receiver_take_zeroes(t->receiver->disks, &t->unpacker, length, err);
    switch (type) {
    case MIGRATE_PAGES:
        return receive_pages(t, length, err);
    case MIGRATE_ZERO:
        return receive_zero(t, length, err);
    case MIGRATE_ROUND:
        return receive_round(t, length, err);
    case MIGRATE_COMING:
        return receive_coming(t, length, err);
    default:
        return error_set(err, EPROTO, "corrupt RAM stream: unexpectedly received %s",
                         migrate_frame_name(type));
    }
}

static void *ram_receiver_stream_main(void *opaque)
{
    struct stream *t = opaque;
    struct ram_receiver *r = t->receiver;
    struct error err = {0};
    pthread_setname_np(pthread_self(), "migrate-data");
    thread_filter_enter(THREAD_FILTER_MIGRATION);
    while (receive_one(t, &err) == 0)
        continue;
    if (!t->is_used) // the source has given this connection up, and no barrier counts it
        return NULL;
    pthread_mutex_lock(&r->lock);
    bool first = !r->failed && !r->ending;
    r->failed = true;
    pthread_cond_broadcast(&r->changed);
    pthread_mutex_unlock(&r->lock);
    if (first)
        r->events.failed(r->events.opaque, &err);
    return NULL;
}

static int ram_receiver_start_stream(struct ram_receiver *r, struct stream *t,
                                     struct channel *channel)
{
    t->receiver = r;
    t->is_used = t < r->streams + r->initial_count;
    t->unpacker = (struct unpacker){.channel = channel, .wire_bytes = &r->bytes};
    t->buffer = r->disks ? malloc(MIGRATE_DISK_DATA_LIMIT) : NULL;
    if (r->disks && !t->buffer)
        return -ENOMEM;
    int rc = -pthread_create(&t->thread, NULL, ram_receiver_stream_main, t);
    t->started = rc == 0;
    return rc;
}

int ram_receiver_start(struct ram_receiver **receiver, struct guest_memory *memory,
                       struct host_memory *host, struct disk_receiver *disks,
                       struct channel *channels, unsigned count,
                       const struct ram_receiver_events *events, struct error *err)
{
    struct ram_receiver *r = calloc(1, sizeof(*r));
    if (!r)
        return error_set_errno(err, ENOMEM, "cannot set up the RAM transfer");
    r->memory = memory;
    r->host = host;
    r->disks = disks;
    r->events = *events;
    r->stream_count = r->initial_count = count; // before the first thread reaches a barrier
    pthread_mutex_init(&r->lock, NULL);
    pthread_cond_init(&r->changed, NULL);
    int rc = 0;
    for (unsigned i = 0; i < count && rc == 0; i++)
        rc = ram_receiver_start_stream(r, &r->streams[i], &channels[i]);
    if (rc < 0) {
        ram_receiver_stop(r);
        return error_set_errno(err, -rc, "cannot start a migration thread");
    }
    *receiver = r;
    return 0;
}

int ram_receiver_add(struct ram_receiver *r, unsigned index, struct channel *channel)
{
    if (index != r->stream_count || index == MIGRATE_STREAMS_LIMIT)
        return -EINVAL;
    pthread_mutex_lock(&r->lock);
    r->stream_count++;
    pthread_mutex_unlock(&r->lock);
    return ram_receiver_start_stream(r, &r->streams[index], channel);
}

uint64_t ram_receiver_bytes(const struct ram_receiver *r)
{
    return atomic_load_explicit(&r->bytes, memory_order_relaxed);
}

void ram_receiver_stop(struct ram_receiver *r)
{
    if (!r)
        return;
    pthread_mutex_lock(&r->lock);
    r->ending = true;
    pthread_cond_broadcast(&r->changed);
    pthread_mutex_unlock(&r->lock);
    for (unsigned i = 0; i < r->stream_count; i++)
        if (r->streams[i].unpacker.channel)
            channel_shutdown(r->streams[i].unpacker.channel);
    for (unsigned i = 0; i < r->stream_count; i++) {
        if (r->streams[i].started)
            pthread_join(r->streams[i].thread, NULL);
        free(r->streams[i].buffer);
        unpacker_free(&r->streams[i].unpacker);
    }
    pthread_mutex_destroy(&r->lock);
    pthread_cond_destroy(&r->changed);
    free(r);
}
