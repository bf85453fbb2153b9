#include "devices/virtio/virtio_blk.h"

#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <linux/virtio_blk.h>
#include <stddef.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#include "base/clock.h"
#include "base/log.h"
#include "devices/block/change_map.h"
#include "devices/virtio/pci_transport.h"

enum {
    SECTOR_SHIFT = 9,
    SECTOR = 1 << SECTOR_SHIFT,
    QUEUE_SIZE = 256,
    // The largest number of requests in flight for a disk with all its queues.
    REQUESTS = 256,
    // With this many bytes in flight, no further request is started. A pause, migration or reset
    // waits for all of them, and a guest may request 4 GiB at a time.
    BYTES_IN_FLIGHT = 128 << 20,
    // After this many requests, new ones are submitted to the host and completed ones are published
    // to the guest. So all three sides work at the same time, instead of waiting for each other's
    // batch.
    REQUESTS_A_PART = 8,
    // The longest time to poll for the next request. It saves the guest an exit for the
    // notification, and this thread a sleep and a wake-up.
    LINGER_LIMIT_NS = 20000,
    LINGER_LEAST_NS = 2000,

    // Request format (virtio 1.2, 5.2.6): header, data, status byte.
    HEADER_SIZE = 16,
    RANGE_SIZE = 16, // struct virtio_blk_discard_write_zeroes

    CONFIG_SIZE = 60, // of the device configuration (5.2.4)

    // The largest number of sectors in one such request. A file system can deallocate any length
    // quickly. Zeroes may have to be written, so those requests are limited to 32 MiB.
    DISCARD_SECTORS = 1 << 22,
    WRITE_ZEROES_SECTORS = 1 << 16,
};

#define CONFIG(field) offsetof(struct virtio_blk_config, field)

#define ERRORS_APART_NS (10 * NSEC_PER_SEC)
#define RECOVERY_NS     (5 * NSEC_PER_SEC) // without errors, before a failing disk counts as working

#define F_SEG_MAX      VIRTIO_FEATURE(VIRTIO_BLK_F_SEG_MAX)
#define F_RO           VIRTIO_FEATURE(VIRTIO_BLK_F_RO)
#define F_BLK_SIZE     VIRTIO_FEATURE(VIRTIO_BLK_F_BLK_SIZE)
#define F_FLUSH        VIRTIO_FEATURE(VIRTIO_BLK_F_FLUSH)
#define F_TOPOLOGY     VIRTIO_FEATURE(VIRTIO_BLK_F_TOPOLOGY)
#define F_MQ           VIRTIO_FEATURE(VIRTIO_BLK_F_MQ)
#define F_DISCARD      VIRTIO_FEATURE(VIRTIO_BLK_F_DISCARD)
#define F_WRITE_ZEROES VIRTIO_FEATURE(VIRTIO_BLK_F_WRITE_ZEROES)

struct blk_request {
    struct block_request block; // first: completions get back from here
    struct blk_request *next;   // in the free list, or among the requests that share a flush
    struct blk_request *next_held;
    struct virtio_queue *queue;
    _Atomic uint64_t started; // when the device received it, in ns; 0 once it has completed
    uint32_t type;
    uint32_t written; // bytes of data for the guest, if the request succeeded
    uint32_t weight;  // its share of virtio_blk.bytes_in_flight
    struct virtqueue_chain chain;
    struct iovec iov[VIRTQUEUE_CHAIN_LIMIT]; // of the data; the backend may change it
};
#define REQUESTS_SIZE (REQUESTS * sizeof(struct blk_request))

struct virtio_blk {
    struct virtio_device virtio; // first
    struct block_backend *backend;
    char serial[VIRTIO_BLK_SERIAL_SIZE];
    // On the I/O thread. `fresh` requests are used only when `free` is empty, so that memory grows
    // with the queue depth that the guest really uses.
    struct blk_request *requests, *free;
    atomic_uint fresh;
    uint64_t bytes_in_flight;
    struct blk_request *held; // waiting for free space
    bool write_through;
    struct blk_request *flushing, *unflushed; // served by the current flush, and by the next one
    uint64_t flush_failed_ns;
    struct latency latencies[VIRTIO_BLK_FLUSHES + 1];
    bool starved; // chains wait in a queue because the limit of bytes or requests was reached
    // How long to poll for new requests, and since when there are none.
    uint64_t linger_ns, idle_since;
    struct rate_limiter limiter;
    struct rate_limiter changes;  // how fast the guest may change a disk that is being copied
    struct change_map *map;       // NULL: none
    struct rate_limiter backup;   // how fast the guest may add to the map's present generation
    struct block_changes *cached; // what is to be written back; NULL: it isn't tracked
    struct rate_limiter cache;    // how fast the guest may add to that
    _Atomic uint64_t errors;      // requests that failed on the host
    uint64_t errors_reported;     // time of the last log line, ns
    // The current series of errors. Only the I/O thread writes these.
    _Atomic uint64_t first_error_ns, last_error_ns;
    atomic_int last_error;
    atomic_uint failing; // a bit for each block_operation whose most recent request failed
};

static struct virtio_blk *blk_from_virtio(struct virtio_device *d)
{
    return (struct virtio_blk *)d; // its first member
}

static struct blk_request *blk_take_request(struct virtio_blk *blk)
{
    struct blk_request *r = blk->free;
    if (r)
        blk->free = r->next;
    else if (blk->fresh < REQUESTS)
        r = &blk->requests[blk->fresh++];
    return r;
}

static void free_request(struct virtio_blk *blk, struct blk_request *r)
{
    r->next = blk->free;
    blk->free = r;
}

// Completion

static void blk_finish(struct virtio_blk *blk, struct blk_request *r, uint8_t status)
{
    struct virtqueue *ring = &r->queue->ring;
    uint32_t in_bytes = r->chain.in_bytes;
    virtqueue_chain_write(&r->chain, in_bytes - 1, &status, 1);
    // A failed read may have written some of its data, so all of it is marked as dirty. The used
    // ring only reports bytes that are certain, counted from the start.
    virtqueue_chain_written(ring, &r->chain, 0, r->type == VIRTIO_BLK_T_IN ? in_bytes : r->written);
    virtqueue_chain_written(ring, &r->chain, in_bytes - 1, 1);
    uint32_t data = status == VIRTIO_BLK_S_OK ? r->written : 0;
    virtqueue_push_head(ring, r->chain.head, data == in_bytes - 1 ? in_bytes : data);
    if (status == VIRTIO_BLK_S_OK)
        virtio_queue_count_bytes(r->queue, r->block.length);
    atomic_store_explicit(&r->started, 0, memory_order_relaxed);
    free_request(blk, r);
}

static enum virtio_blk_latency latency_kind(uint32_t type)
{
    return type == VIRTIO_BLK_T_IN    ? VIRTIO_BLK_READS
           : type == VIRTIO_BLK_T_OUT ? VIRTIO_BLK_WRITES
                                      : VIRTIO_BLK_FLUSHES;
}

static void virtio_blk_submit(struct virtio_blk *blk, struct blk_request *r,
                              enum block_operation operation)
{
    const bool reads = operation == BLOCK_READ;
    r->block.operation = operation;
    r->block.kept_data = false;
    r->block.iov = r->iov;
    if (reads || operation == BLOCK_WRITE)
        r->block.iov_count =
            virtqueue_chain_slice(&r->chain, reads, reads ? 0 : HEADER_SIZE, r->weight, r->iov);
    blk->backend->ops->submit(blk->backend, &r->block);
}

// The same for a request whose duration depends on its size.
static void submit_bytes(struct virtio_blk *blk, struct blk_request *r,
                         enum block_operation operation)
{
    r->weight = (uint32_t)r->block.length; // the chain's length has 32 bits
    blk->bytes_in_flight += r->weight;
    if (operation != BLOCK_READ)
        block_trail_note(&blk->backend->trail, r->block.offset);
    if (operation != BLOCK_READ && blk->cached)
        rate_limiter_charge(&blk->cache, 0,
                            block_changes_mark(blk->cached, r->block.offset, r->block.length));
    virtio_blk_submit(blk, r, operation);
}

// Reports a failed request: the guest gets a status, and the user a log line and a counter. A disk
// that fails every request must not fill the log.
static void note_error(struct virtio_blk *blk, const struct block_request *block)
{
    static const char *const names[] = {
        [BLOCK_READ] = "reading",         [BLOCK_WRITE] = "writing",
        [BLOCK_FLUSH] = "flushing",       [BLOCK_DISCARD] = "discarding",
        [BLOCK_WRITE_ZEROES] = "zeroing",
    };
    uint64_t now = clock_monotonic_ns();
    atomic_fetch_add_explicit(&blk->errors, 1, memory_order_relaxed);
    if (blk->errors_reported && now - blk->errors_reported < ERRORS_APART_NS)
        return;
    blk->errors_reported = now;
    log_error("disk '%s': error %s %" PRIu64 " bytes at offset %" PRIu64
              ": %s; returned an I/O error to the guest (suppressing repeats for %d s; see `ferry "
              "stats` for a count)",
              blk->virtio.device.id, names[block->operation], block->length, block->offset,
              strerror(-block->result), (int)(ERRORS_APART_NS / NSEC_PER_SEC));
}

// Writes and flushes recover separately, because the host's page cache can serve one kind
// while another keeps failing. Misaligned requests and failed discards don't indicate an outage.
static void blk_track_health(struct virtio_blk *blk, const struct block_request *block, bool failed)
{
    const unsigned kind =
        1u << (block->operation == BLOCK_WRITE_ZEROES ? BLOCK_WRITE : block->operation);
    if (block->result == 0)
        blk->failing &= ~kind;
    if (!failed || block->result == -EINVAL || block->operation == BLOCK_DISCARD)
        return;
    const uint64_t now = clock_monotonic_ns();
    if (!blk->failing && now - blk->last_error_ns >= RECOVERY_NS)
        blk->first_error_ns = now;
    blk->last_error = -block->result;
    blk->last_error_ns = now;
    blk->failing |= kind & ~(1u << BLOCK_READ); // a read error expires, because no data was lost
}

static void blk_mark_changed(struct virtio_blk *blk, uint64_t offset, uint64_t length)
{
    if (blk->map)
        rate_limiter_charge(&blk->backup, 0, change_map_mark(blk->map, offset, length));
    if (blk->backend->changes)
        rate_limiter_charge(&blk->changes, 0,
                            block_changes_mark(blk->backend->changes, offset, length));
}

static bool blk_is_failure(int result)
{
    return result < 0 && result != -EOPNOTSUPP && result != -ECANCELED;
}

static void blk_report(struct virtio_blk *blk, struct blk_request *r, int result)
{
    r->block.result = result;
    blk->bytes_in_flight -= r->weight;
    const uint64_t now = clock_monotonic_ns(), latency_ns = now - r->started;
    latency_record(&blk->latencies[latency_kind(r->type)], latency_ns, r->weight);
    if (latency_ns >= NSEC_PER_SEC)
        blk->virtio.slow_completion_ns = now;
    if (blk_is_failure(result))
        note_error(blk, &r->block);
    blk_finish(blk, r,
               result == 0             ? VIRTIO_BLK_S_OK
               : result == -EOPNOTSUPP ? VIRTIO_BLK_S_UNSUPP
                                       : VIRTIO_BLK_S_IOERR);
}

// The kernel reports a write-back error to only one flush, no matter whose data it dropped. So
// write-through flushes never overlap, and a failed one fails every write that is in progress.
static void blk_begin_flush(struct virtio_blk *blk)
{
    if (blk->flushing || !blk->unflushed)
        return;
    blk->flushing = blk->unflushed;
    blk->unflushed = NULL;
    virtio_blk_submit(blk, blk->flushing, BLOCK_FLUSH);
}

static void blk_flush_in_turn(struct virtio_blk *blk, struct blk_request *r)
{
    r->next = blk->unflushed;
    blk->unflushed = r;
    blk_begin_flush(blk);
}

static void blk_end_flush(struct virtio_blk *blk, int result)
{
    if (result < 0)
        blk->flush_failed_ns = clock_monotonic_ns();
    while (blk->flushing) {
        struct blk_request *r = blk->flushing;
        blk->flushing = r->next;
        blk_report(blk, r, !result && r->started <= blk->flush_failed_ns ? -EIO : result);
    }
    blk_begin_flush(blk);
}

static void blk_completed(void *opaque, struct block_request *block)
{
    struct virtio_blk *blk = opaque;
    struct blk_request *r = (struct blk_request *)block; // its first member
    const bool writes = block->operation != BLOCK_READ && block->operation != BLOCK_FLUSH;
    if (writes)
        blk_mark_changed(blk, block->offset, block->length);
    // Retrying a flush that dropped data would report that data as durable.
    if (block_is_out_of_space(block->result) && blk->backend->no_space &&
        (block->operation != BLOCK_FLUSH || block->kept_data)) {
        r->next_held = blk->held;
        blk->held = r;
        blk->backend->no_space(blk->backend->no_space_opaque);
        return;
    }
    if (block->result || blk->failing)
        blk_track_health(blk, block, blk_is_failure(block->result));
    // A driver without FLUSH expects each write to be stable when it completes (5.2.6.2).
    if (writes && !block->result &&
        (blk->write_through || !virtio_device_has(&blk->virtio, F_FLUSH)))
        blk_flush_in_turn(blk, r);
    else if (r == blk->flushing)
        blk_end_flush(blk, block->result);
    else
        blk_report(blk, r, block->result);
}

static void blk_retry_held(struct virtio_blk *blk)
{
    struct blk_request *list = blk->held;
    if (!list)
        return;
    blk->held = NULL;
    while (list) {
        struct blk_request *r = list;
        list = r->next_held;
        virtio_blk_submit(blk, r, r->block.operation);
    }
    blk->backend->ops->kick(blk->backend);
}

static void settled(void *opaque)
{
    struct virtio_blk *blk = opaque;
    for (unsigned i = 0; i < blk->virtio.queue_count; i++) {
        struct virtio_queue *q = &blk->virtio.queues[i];
        virtqueue_publish(&q->ring);
        if (blk->starved && q->watch)
            virtio_queue_ring(q);
    }
    blk->starved = false;
}

// Requests

// Whether [sector, sector + sectors) lies on the disk. Computed without a sum, which could
// overflow.
static bool range_fits(const struct virtio_blk *blk, uint64_t sector, uint64_t sectors)
{
    uint64_t capacity = blk->backend->size >> SECTOR_SHIFT;
    return sector <= capacity && sectors <= capacity - sector;
}

static void blk_begin_transfer(struct virtio_blk *blk, struct blk_request *r, uint64_t sector)
{
    bool reads = r->type == VIRTIO_BLK_T_IN;
    uint32_t length = reads ? r->chain.in_bytes - 1 : r->chain.out_bytes - HEADER_SIZE;
    if (length % SECTOR != 0 || !range_fits(blk, sector, length / SECTOR) ||
        (!reads && blk->backend->read_only)) {
        blk_finish(blk, r, VIRTIO_BLK_S_IOERR);
        return;
    }
    rate_limiter_charge(&blk->limiter, 0, length);
    r->block.offset = sector << SECTOR_SHIFT;
    r->block.length = length;
    r->written = reads ? length : 0;
    submit_bytes(blk, r, reads ? BLOCK_READ : BLOCK_WRITE);
}

static void begin_range(struct virtio_blk *blk, struct blk_request *r)
{
    bool discard = r->type == VIRTIO_BLK_T_DISCARD;
    uint8_t range[RANGE_SIZE];
    uint8_t status = VIRTIO_BLK_S_IOERR;
    if (!virtio_device_has(&blk->virtio, discard ? F_DISCARD : F_WRITE_ZEROES)) {
        status = VIRTIO_BLK_S_UNSUPP;
        goto failed;
    }
    // The device offers one range for each request.
    if (r->chain.out_bytes != HEADER_SIZE + RANGE_SIZE || blk->backend->read_only)
        goto failed;
    virtqueue_chain_read(&r->chain, HEADER_SIZE, range, sizeof(range));
    uint64_t sector = bytes_get_u64(range);
    uint32_t sectors = bytes_get_u32(range + 8);
    uint32_t flags = bytes_get_u32(range + 12);
    if (flags & ~(discard ? 0u : VIRTIO_BLK_WRITE_ZEROES_FLAG_UNMAP)) {
        status = VIRTIO_BLK_S_UNSUPP; // unknown flags, or unmap for a discard (5.2.6.2)
        goto failed;
    }
    if (sectors > (discard ? DISCARD_SECTORS : WRITE_ZEROES_SECTORS) ||
        !range_fits(blk, sector, sectors))
        goto failed;
    r->block.offset = sector << SECTOR_SHIFT;
    r->block.length = (uint64_t)sectors << SECTOR_SHIFT;
    r->block.may_unmap = flags & VIRTIO_BLK_WRITE_ZEROES_FLAG_UNMAP;
    if (discard)
        virtio_blk_submit(blk, r, BLOCK_DISCARD);
    else
        submit_bytes(blk, r, BLOCK_WRITE_ZEROES);
    return;

failed:
    blk_finish(blk, r, status);
}

static void answer_id(struct virtio_blk *blk, struct blk_request *r)
{
    // 20 bytes, without a terminator if the string fills them (5.2.6).
    size_t length = r->chain.in_bytes - 1;
    r->written = (uint32_t)virtqueue_chain_write(
        &r->chain, 0, blk->serial, length < sizeof(blk->serial) ? length : sizeof(blk->serial));
    blk_finish(blk, r, VIRTIO_BLK_S_OK);
}

// Starts the request that was popped into r. -EPROTO if the chain is no valid request.
static int blk_begin(struct virtio_blk *blk, struct blk_request *r)
{
    uint8_t header[HEADER_SIZE];
    if (virtqueue_chain_read(&r->chain, 0, header, sizeof(header)) < sizeof(header) ||
        r->chain.in_bytes == 0)
        return -EPROTO;
    rate_limiter_charge(&blk->limiter, 1, 0);
    atomic_store_explicit(&r->started, clock_monotonic_ns(), memory_order_relaxed);
    r->type = bytes_get_u32(header);
    r->written = r->weight = 0;
    r->block.length = 0;
    r->block.offset = 0;
    r->block.iov_count = 0;
    r->block.may_unmap = false;
    switch (r->type) {
    case VIRTIO_BLK_T_IN:
    case VIRTIO_BLK_T_OUT:
        blk_begin_transfer(blk, r, bytes_get_u64(header + 8));
        break;
    case VIRTIO_BLK_T_FLUSH:
        if (blk->write_through)
            blk_flush_in_turn(blk, r);
        else
            virtio_blk_submit(blk, r, BLOCK_FLUSH);
        break;
    case VIRTIO_BLK_T_GET_ID:
        answer_id(blk, r);
        break;
    case VIRTIO_BLK_T_DISCARD:
    case VIRTIO_BLK_T_WRITE_ZEROES:
        begin_range(blk, r);
        break;
    default:
        blk_finish(blk, r, VIRTIO_BLK_S_UNSUPP);
        break;
    }
    return 0;
}

static void ring_all(void *opaque)
{
    struct virtio_blk *blk = opaque;
    for (unsigned i = 0; i < blk->virtio.queue_count; i++)
        if (blk->virtio.queues[i].watch)
            virtio_queue_ring(&blk->virtio.queues[i]);
}

// Submits new requests to the host, and publishes completed ones to the guest.
static void submit_and_publish(struct virtio_blk *blk, struct virtio_queue *q)
{
    blk->backend->ops->kick(blk->backend);
    virtqueue_publish(&q->ring);
}

// Whether no queue has a request, in flight or waiting.
static bool blk_is_idle(const struct virtio_blk *blk)
{
    for (unsigned i = 0; i < blk->virtio.queue_count; i++) {
        const struct virtqueue *ring = &blk->virtio.queues[i].ring;
        if (ring->enabled && (virtqueue_in_flight(ring) || virtqueue_waiting(ring)))
            return false;
    }
    return true;
}

// Adapts the polling time, by how long the last request took to arrive.
static void adapt_linger(struct virtio_blk *blk)
{
    uint64_t gap = clock_monotonic_ns() - blk->idle_since;
    blk->idle_since = 0;
    if (gap > LINGER_LIMIT_NS)
        blk->linger_ns = blk->linger_ns / 2 < LINGER_LEAST_NS ? 0 : blk->linger_ns / 2;
    else if (gap > blk->linger_ns)
        blk->linger_ns = gap < LINGER_LIMIT_NS / 2 ? 2 * gap : LINGER_LIMIT_NS;
}

// Polls for the next request for a moment, when all are done. Notifications are disabled in that
// time.
static void linger(struct virtio_blk *blk)
{
    enum { POLLS_PER_CLOCK = 16 };
    blk->idle_since = clock_monotonic_ns();
    if (blk->linger_ns == 0)
        return;
    do
        for (unsigned i = 0; i < POLLS_PER_CLOCK; i++) {
            if (!blk_is_idle(blk))
                return;
            __builtin_ia32_pause();
        }
    while (clock_monotonic_ns() - blk->idle_since < blk->linger_ns);
}

static bool blk_serve(struct virtio_device *d, unsigned index)
{
    struct virtio_blk *blk = blk_from_virtio(d);
    struct virtio_queue *q = &d->queues[index];
    bool again = true;
    virtqueue_disable_notifications(&q->ring);
    blk_retry_held(blk);
    for (unsigned n = 0; n < VIRTQUEUE_TURN; n++) {
        bool none = virtqueue_waiting(&q->ring) == 0;
        if (none || (n && n % REQUESTS_A_PART == 0))
            submit_and_publish(blk, q);
        if (none && n && blk_is_idle(blk))
            linger(blk);
        if (!rate_limiter_allows(&blk->limiter) || !rate_limiter_allows(&blk->changes) ||
            !rate_limiter_allows(&blk->backup) || !rate_limiter_allows(&blk->cache)) {
            again =
                false; // the limiter serves every queue later; no notification is needed until then
            break;
        }
        struct blk_request *r =
            blk->bytes_in_flight < BYTES_IN_FLIGHT ? blk_take_request(blk) : NULL;
        if (!r) {
            // The next completion serves every queue. No notification is needed until then.
            blk->starved = true;
            again = false;
            break;
        }
        if (!virtqueue_next(&q->ring, &r->chain, &again)) {
            free_request(blk, r);
            break;
        }
        r->queue = q;
        if (blk->idle_since)
            adapt_linger(blk);
        if (blk_begin(blk, r) < 0) {
            // There is no place for a status: the chain returns to the queue unanswered.
            virtqueue_rewind(&q->ring, 1);
            free_request(blk, r);
            virtqueue_break(&q->ring, "block request is missing its header or status byte");
            again = false;
            break;
        }
    }
    submit_and_publish(blk, q);
    return again;
}

// Creation and state

static void blk_drain(struct virtio_blk *blk)
{
    struct block_backend *backend = blk->backend;
    backend->ops->drain(backend);
    const int error = blk->held ? blk->held->block.result : backend->unsaved;
    backend->lacking = block_is_out_of_space(error) ? error : 0;
    for (unsigned i = 0; i < blk->virtio.queue_count; i++)
        virtqueue_publish(&blk->virtio.queues[i].ring);
}

static void blk_stop(struct virtio_device *d)
{
    struct virtio_blk *blk = blk_from_virtio(d);
    blk_retry_held(blk);
    rate_limiter_stop(&blk->limiter);
    rate_limiter_stop(&blk->changes);
    rate_limiter_stop(&blk->backup);
    rate_limiter_stop(&blk->cache);
    blk_drain(blk);
    d->holding = blk->backend->holding || blk->backend->lacking;
    blk->starved = false;
}

// Files held requests because the lease was lost. It holds again, or the machine couldn't be reset,
// so these can be done now.
static void blk_cancel(struct virtio_device *d)
{
    struct virtio_blk *blk = blk_from_virtio(d);
    do {
        while (blk->held) {
            struct blk_request *r = blk->held;
            blk->held = r->next_held;
            r->block.result = -ECANCELED;
            blk_completed(blk, &r->block);
        }
        if (blk->backend->ops->cancel)
            blk->backend->ops->cancel(blk->backend);
        blk_drain(blk);
    } while (blk->held);
    blk->backend->lacking = 0; // only a running device retries, so the guest has to continue
}

static void blk_detach(void *opaque)
{
    struct block_backend *backend = opaque;
    backend->ops->detach(backend);
}

// Most disks use few of their requests. A huge page would take memory for all of them together.
static struct blk_request *allocate_requests(void)
{
    void *requests =
        mmap(NULL, REQUESTS_SIZE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (requests == MAP_FAILED)
        return NULL;
    madvise(requests, REQUESTS_SIZE, MADV_NOHUGEPAGE);
    return requests;
}

static void blk_free(struct virtio_blk *blk)
{
    rate_limiter_destroy(&blk->limiter);
    rate_limiter_destroy(&blk->changes);
    rate_limiter_destroy(&blk->backup);
    rate_limiter_destroy(&blk->cache);
    munmap(blk->requests, REQUESTS_SIZE);
    free(blk);
}

static void blk_destroy(struct virtio_device *d)
{
    struct virtio_blk *blk = blk_from_virtio(d);
    io_thread_call(d->io_thread, blk_detach, blk->backend);
    blk->backend->ops->destroy(blk->backend);
    blk_free(blk);
}

static uint64_t blk_oldest_request(struct virtio_device *d)
{
    const struct virtio_blk *blk = blk_from_virtio(d);
    uint64_t oldest = UINT64_MAX;
    for (unsigned i = 0; i < blk->fresh; i++) {
        const uint64_t started = blk->requests[i].started;
        if (started && started < oldest)
            oldest = started;
    }
    return oldest;
}

static const struct virtio_device_ops virtio_blk_ops = {
    .kind = "virtio-blk",
    .virtio_id = 2,
    .class_code = 0x010000, // mass storage
    .stop = blk_stop,
    .cancel = blk_cancel,
    .serve = blk_serve,
    .oldest_request = blk_oldest_request,
    .destroy = blk_destroy,
};

static uint64_t blk_fill_config(struct virtio_blk *blk, unsigned queues)
{
    const struct block_backend *b = blk->backend;
    uint8_t *config = blk->virtio.config;
    uint32_t logical_sectors = b->logical_block_size >> SECTOR_SHIFT;
    uint32_t physical_blocks = b->physical_block_size / b->logical_block_size ?: 1;
    uint64_t features = F_SEG_MAX | F_BLK_SIZE | F_FLUSH | F_TOPOLOGY;
    bytes_put_u64(config + CONFIG(capacity), b->size >> SECTOR_SHIFT);
    bytes_put_u32(config + CONFIG(seg_max),
                  VIRTQUEUE_CHAIN_LIMIT - 2); // without those for header and status
    bytes_put_u32(config + CONFIG(blk_size), b->logical_block_size);
    config[CONFIG(physical_block_exp)] = (uint8_t)__builtin_ctz(physical_blocks);
    bytes_put_u16(config + CONFIG(min_io_size), (uint16_t)physical_blocks);
    bytes_put_u16(config + CONFIG(num_queues), (uint16_t)queues);
    if (b->read_only)
        features |= F_RO;
    if (b->can_discard) {
        features |= F_DISCARD;
        bytes_put_u32(config + CONFIG(max_discard_sectors), DISCARD_SECTORS);
        bytes_put_u32(config + CONFIG(max_discard_seg), 1);
        bytes_put_u32(config + CONFIG(discard_sector_alignment), logical_sectors);
    }
    if (b->can_write_zeroes) {
        features |= F_WRITE_ZEROES;
        bytes_put_u32(config + CONFIG(max_write_zeroes_sectors), WRITE_ZEROES_SECTORS);
        bytes_put_u32(config + CONFIG(max_write_zeroes_seg), 1);
        config[CONFIG(write_zeroes_may_unmap)] = 1;
    }
    blk->virtio.config_size = CONFIG_SIZE;
    return features;
}

struct backend_call {
    struct block_backend *backend;
    struct io_thread *thread;
    struct error *err;
    int result;
};

static void blk_attach(void *opaque)
{
    struct backend_call *call = opaque;
    call->result = call->backend->ops->attach(call->backend, call->thread);
}

int virtio_blk_create(struct device **device, const struct virtio_environment *env,
                      const struct virtio_blk_options *config, struct error *err)
{
    unsigned queues = config->queues ? config->queues : 1;
    if (queues > VIRTIO_BLK_QUEUES_LIMIT)
        return error_set(err, EINVAL, "disk '%s': too many queues (maximum: %d)", env->id,
                         VIRTIO_BLK_QUEUES_LIMIT);
    struct virtio_blk *blk = calloc(1, sizeof(*blk));
    struct blk_request *requests = blk ? allocate_requests() : NULL;
    if (!requests) {
        free(blk);
        return error_set(err, ENOMEM, "disk '%s': out of memory", env->id);
    }
    blk->requests = requests;
    blk->backend = config->backend;
    blk->write_through = config->write_through;
    blk->backend->completed = blk_completed;
    blk->backend->settled = settled;
    blk->backend->opaque = blk;
    rate_limiter_init(&blk->limiter, env->io_thread, ring_all, blk);
    rate_limiter_init(&blk->changes, env->io_thread, ring_all, blk);
    rate_limiter_init(&blk->backup, env->io_thread, ring_all, blk);
    rate_limiter_init(&blk->cache, env->io_thread, ring_all, blk);
    int rc = rate_limiter_set(&blk->limiter, &config->limits);
    if (rc < 0) {
        error_set_errno(err, -rc, "disk '%s': cannot set up rate limits", env->id);
        goto free_blk;
    }
    const char *serial = config->serial ? config->serial : env->id;
    memcpy(blk->serial, serial, strnlen(serial, sizeof(blk->serial)));
    struct backend_call call = {.backend = blk->backend, .thread = env->io_thread};
    io_thread_call(env->io_thread, blk_attach, &call);
    rc = call.result;
    if (rc < 0) {
        error_set_errno(err, -rc, "disk '%s': cannot attach the image", env->id);
        goto free_blk;
    }
    uint64_t features = blk_fill_config(blk, queues) | (queues > 1 ? F_MQ : 0);
    rc = virtio_device_init(&blk->virtio, &virtio_blk_ops, env, features, queues, QUEUE_SIZE, err);
    if (rc < 0)
        goto detach_backend;
    *device = &blk->virtio.device;
    return 0;

detach_backend:
    io_thread_call(env->io_thread, blk_detach, blk->backend);
free_blk:
    blk_free(blk);
    return rc;
}

static struct virtio_blk *blk_from_device(const struct device *device)
{
    struct virtio_blk *blk = (struct virtio_blk *)device; // its first member
    assert(blk->virtio.ops == &virtio_blk_ops);
    return blk;
}

static void refresh(void *opaque)
{
    struct backend_call *call = opaque;
    call->result = call->backend->ops->refresh(call->backend);
}

int virtio_blk_refresh_size(struct device *device, struct error *err)
{
    struct virtio_blk *blk = blk_from_device(device);
    struct backend_call call = {.backend = blk->backend};
    virtio_device_call(&blk->virtio, refresh, &call);
    if (call.result < 0)
        return error_set_errno(err, -call.result, "cannot determine the size of disk '%s'",
                               device->id);
    uint8_t capacity[8];
    bytes_put_u64(capacity, blk->backend->size >> SECTOR_SHIFT);
    virtio_device_config_change(&blk->virtio, CONFIG(capacity), capacity, sizeof(capacity));
    return 0;
}

struct track_call {
    struct rate_limiter *limiter;
    struct block_changes **tracked, *changes;
    struct rate_limits limits;
};

static void blk_track(void *opaque)
{
    struct track_call *call = opaque;
    // After a failure there is no limit, and the migration takes longer.
    rate_limiter_set(call->limiter, &call->limits);
    *call->tracked = call->changes;
}

void virtio_blk_track(struct device *device, struct block_changes *changes,
                      uint64_t bytes_per_second)
{
    struct virtio_blk *blk = blk_from_device(device);
    struct track_call call = {
        &blk->changes, &blk->backend->changes, changes, {.bytes_per_second = bytes_per_second}};
    virtio_device_call(&blk->virtio, blk_track, &call);
}

void virtio_blk_track_cache(struct device *device, struct block_changes *changes,
                            uint64_t bytes_per_second)
{
    struct virtio_blk *blk = blk_from_device(device);
    struct track_call call = {
        &blk->cache, &blk->cached, changes, {.bytes_per_second = bytes_per_second}};
    virtio_device_call(&blk->virtio, blk_track, &call);
}

int virtio_blk_lasting_error(const struct device *device, uint64_t now_ns, uint64_t duration_ns)
{
    const struct virtio_blk *blk = blk_from_device(device);
    const uint64_t until = blk->failing ? now_ns : blk->last_error_ns;
    const bool is_current = now_ns < until + RECOVERY_NS;
    return is_current && until >= blk->first_error_ns + duration_ns ? blk->last_error : 0;
}

struct map_call {
    struct virtio_blk *blk;
    struct change_map *map;
    struct rate_limits limits;
};

static void blk_set_change_map(void *opaque)
{
    struct map_call *call = opaque;
    rate_limiter_set(&call->blk->backup, &call->limits);
    call->blk->map = call->map;
}

void virtio_blk_set_change_map(struct device *device, struct change_map *map,
                               uint64_t bytes_per_second)
{
    struct virtio_blk *blk = blk_from_device(device);
    struct map_call call = {.blk = blk, .map = map, .limits.bytes_per_second = bytes_per_second};
    virtio_device_call(&blk->virtio, blk_set_change_map, &call);
}

static void blk_reload(void *opaque)
{
    struct backend_call *call = opaque;
    call->result = call->backend->ops->reload(call->backend, call->err);
}

int virtio_blk_reload(struct device *device, struct error *err)
{
    struct virtio_blk *blk = blk_from_device(device);
    struct backend_call call = {.backend = blk->backend, .err = err};
    if (blk->backend->ops->reload)
        virtio_device_call(&blk->virtio, blk_reload, &call);
    return call.result;
}

uint64_t virtio_blk_size(const struct device *device)
{
    struct virtio_blk *blk = blk_from_device(device);
    uint8_t capacity[8];
    virtio_device_config_copy(&blk->virtio, CONFIG(capacity), capacity, sizeof(capacity));
    return bytes_get_u64(capacity) << SECTOR_SHIFT;
}

void virtio_blk_latency(const struct device *device, enum virtio_blk_latency kind,
                        struct latency_snapshot *snapshot)
{
    latency_read(&blk_from_device(device)->latencies[kind], snapshot);
}

struct limits_call {
    struct rate_limiter *limiter;
    const struct rate_limits *limits;
    int result;
};

static void blk_set_limits(void *opaque)
{
    struct limits_call *call = opaque;
    call->result = rate_limiter_set(call->limiter, call->limits);
}

int virtio_blk_set_limits(struct device *device, const struct rate_limits *limits)
{
    struct virtio_blk *blk = blk_from_device(device);
    struct limits_call call = {.limiter = &blk->limiter, .limits = limits};
    virtio_device_call(&blk->virtio, blk_set_limits, &call);
    return call.result;
}

unsigned virtio_blk_waiting(const struct device *device)
{
    const struct virtio_blk *blk = blk_from_device(device);
    unsigned waiting = 0;
    for (unsigned i = 0; i < blk->fresh; i++)
        waiting += blk->requests[i].started != 0;
    return waiting;
}

uint64_t virtio_blk_errors(const struct device *device)
{
    return atomic_load_explicit(&blk_from_device(device)->errors, memory_order_relaxed);
}

uint64_t virtio_blk_throttled(const struct device *device)
{
    return rate_limiter_throttled(&blk_from_device(device)->limiter);
}
