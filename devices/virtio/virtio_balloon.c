#include <linux/virtio_balloon.h>

#include "base/clock.h"
#include "devices/virtio/virtio_balloon.h"

#include <assert.h>
#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"
#include "devices/virtio/pci_transport.h"

enum {
    QUEUE_INFLATE = 0,
    QUEUE_DEFLATE = 1,
    QUEUE_STATISTICS = 2,
    QUEUES = 5,
    QUEUE_SIZE = 128,

    // Device configuration (virtio 1.2, 5.5.4), in pages of 4 KiB.
    CONFIG_NUM_PAGES = offsetof(struct virtio_balloon_config, num_pages),
    CONFIG_ACTUAL = offsetof(struct virtio_balloon_config, actual),
    CONFIG_SIZE = CONFIG_ACTUAL + 4, // the rest is for features that the device hasn't

    PAGE_NUMBER_SIZE = 4,
    NUMBERS_A_READ = 256, // a driver sends this many in one chain
    // The number of page numbers that are processed, for one chain and in one turn. A chain may
    // contain a billion numbers, even the same one repeatedly, and each can cost a system call.
    // Pages beyond the limit stay allocated.
    NUMBERS_LIMIT = 16 * 1024,
    STATISTIC_SIZE = 10, // tag (u16), value (u64)
    TURN = 64,           // chains
};

#define F_STATS_VQ       VIRTIO_FEATURE(VIRTIO_BALLOON_F_STATS_VQ)
#define F_DEFLATE_ON_OOM VIRTIO_FEATURE(VIRTIO_BALLOON_F_DEFLATE_ON_OOM)
#define F_REPORTING      VIRTIO_FEATURE(VIRTIO_BALLOON_F_REPORTING)

struct virtio_balloon {
    struct virtio_device virtio; // first
    struct virtio_balloon_options config;
    struct virtqueue_chain chain; // on the I/O thread
    bool buffer_waits;            // the statistics buffer is in the ring. On the I/O thread.
    _Atomic uint64_t discarded, reported;
    _Atomic uint32_t queued_pages; // a target that the driver can't see yet, or 0

    pthread_mutex_t lock; // guards the rest; the innermost lock, so nothing is called under it
    uint64_t statistics_count, statistics_ns, known;
    uint64_t statistics[BALLOON_STATISTICS];
};

static struct virtio_balloon *balloon_from_virtio(struct virtio_device *d)
{
    return (struct virtio_balloon *)d; // its first member
}

static void notify_changed(struct virtio_balloon *b)
{
    if (b->config.changed)
        b->config.changed(b->config.opaque);
}

// Finds out what a queue is for. The standard numbers the queues as if all existed (5.5.2), but
// Linux skips those without a negotiated feature. So drivers use different numbers for the
// reporting queue. No other queue can have them, so both are accepted.
static bool is_statistics_queue(const struct virtio_device *d, unsigned index)
{
    return index == QUEUE_STATISTICS && virtio_device_has(d, F_STATS_VQ);
}

static bool is_reporting_queue(const struct virtio_device *d, unsigned index)
{
    return index >= QUEUE_STATISTICS && !is_statistics_queue(d, index) &&
           virtio_device_has(d, F_REPORTING);
}

// Inflating

static uint64_t balloon_take_pages(struct guest_memory *memory, uint64_t first, uint64_t count)
{
    guest_memory_keep_hole(memory, first << GUEST_PAGE_SHIFT, count << GUEST_PAGE_SHIFT);
    return guest_memory_discard(memory, first << GUEST_PAGE_SHIFT, count << GUEST_PAGE_SHIFT);
}

// Discards the pages whose numbers are in the chain, neighboring pages with one call. Returns the
// number of page numbers that it has read.
static size_t discard_listed(struct virtio_balloon *b, struct virtio_queue *q)
{
    struct guest_memory *memory = b->virtio.machine->memory;
    uint8_t numbers[NUMBERS_A_READ * PAGE_NUMBER_SIZE];
    uint64_t first = 0, count = 0, total = 0;
    size_t offset = 0, got;
    do {
        got = virtqueue_chain_read(&b->chain, offset, numbers, sizeof(numbers));
        offset += got;
        for (size_t i = 0; i + PAGE_NUMBER_SIZE <= got; i += PAGE_NUMBER_SIZE) {
            uint64_t page = bytes_get_u32(numbers + i);
            if (count && (page == first + count || page + 1 == first)) {
                first = page < first ? page : first; // allocators return runs in either direction
                count++;
                continue;
            }
            total += balloon_take_pages(memory, first, count);
            first = page;
            count = 1;
        }
    } while (got == sizeof(numbers) && offset < (size_t)NUMBERS_LIMIT * PAGE_NUMBER_SIZE);
    total += balloon_take_pages(memory, first, count);
    atomic_fetch_add_explicit(&b->discarded, total, memory_order_relaxed);
    virtio_queue_count_bytes(q, total);
    return offset / PAGE_NUMBER_SIZE;
}

// Free page reporting

// Discards the pages of the chain's buffers. Only whole pages: the rest of a page may be in use.
static void discard_buffers(struct virtio_balloon *b, struct virtio_queue *q)
{
    const struct virtqueue_chain *chain = &b->chain;
    uint64_t total = 0;
    for (unsigned i = chain->out_count; i < chain->out_count + chain->in_count; i++) {
        uint64_t start = (chain->gpa[i] + GUEST_PAGE_SIZE - 1) & ~(uint64_t)(GUEST_PAGE_SIZE - 1);
        uint64_t end = (chain->gpa[i] + chain->iov[i].iov_len) & ~(uint64_t)(GUEST_PAGE_SIZE - 1);
        if (start < end)
            total += guest_memory_discard(b->virtio.machine->memory, start, end - start);
    }
    atomic_fetch_add_explicit(&b->reported, total, memory_order_relaxed);
    virtio_queue_count_bytes(q, total);
}

// Statistics

static void take_statistics(struct virtio_balloon *b)
{
    uint64_t values[BALLOON_STATISTICS] = {0}, known = 0;
    uint8_t entry[STATISTIC_SIZE];
    for (size_t offset = 0;
         offset < (size_t)BALLOON_STATISTICS * 2 * STATISTIC_SIZE &&
         virtqueue_chain_read(&b->chain, offset, entry, STATISTIC_SIZE) == STATISTIC_SIZE;
         offset += STATISTIC_SIZE) {
        uint16_t tag = bytes_get_u16(entry);
        if (tag >= BALLOON_STATISTICS)
            continue; // unknown, from a newer driver
        values[tag] = bytes_get_u64(entry + 2);
        known |= UINT64_C(1) << tag;
    }
    pthread_mutex_lock(&b->lock);
    memcpy(b->statistics, values, sizeof(values));
    b->known = known;
    b->statistics_count++;
    b->statistics_ns = clock_monotonic_ns();
    pthread_mutex_unlock(&b->lock);
    notify_changed(b);
}

// The driver's only buffer stays in the ring until new statistics are requested. So nothing is in
// flight when the device is stopped.
static bool serve_statistics(struct virtio_balloon *b, struct virtio_queue *q)
{
    int r = virtqueue_pop(&q->ring, &b->chain);
    if (r <= 0)
        return r == 0 && virtqueue_enable_notifications(&q->ring);
    virtqueue_rewind(&q->ring, 1);
    if (!b->buffer_waits)
        take_statistics(b);
    b->buffer_waits = true;
    return false;
}

static bool serve_pages(struct virtio_balloon *b, struct virtio_queue *q)
{
    bool again = true;
    size_t numbers = 0;
    virtqueue_disable_notifications(&q->ring);
    for (unsigned n = 0; n < TURN && numbers < NUMBERS_LIMIT; n++) {
        if (!virtqueue_next(&q->ring, &b->chain, &again))
            break;
        if (q->index == QUEUE_INFLATE)
            numbers += discard_listed(b, q);
        else if (is_reporting_queue(&b->virtio, q->index))
            discard_buffers(b, q);
        virtqueue_push(&q->ring, &b->chain, 0);
    }
    virtqueue_publish(&q->ring);
    return again;
}

static bool balloon_serve(struct virtio_device *d, unsigned index)
{
    struct virtio_balloon *b = balloon_from_virtio(d);
    if (is_statistics_queue(d, index))
        return serve_statistics(b, &d->queues[index]);
    return serve_pages(b, &d->queues[index]);
}

// Creation and state

static void balloon_config_write(struct virtio_device *d, uint32_t offset, unsigned length,
                                 uint64_t value)
{
    // The driver writes the balloon's actual size, and nothing else (5.5.4).
    if (offset != CONFIG_ACTUAL || length != 4)
        return;
    pthread_mutex_lock(&d->config_lock);
    bytes_put_u32(d->config + CONFIG_ACTUAL, (uint32_t)value);
    pthread_mutex_unlock(&d->config_lock);
    if ((uint32_t)value == 0)
        guest_memory_forget_holes(d->machine->memory);
    notify_changed(balloon_from_virtio(d));
}

static void forget_statistics(struct virtio_balloon *b)
{
    pthread_mutex_lock(&b->lock);
    b->known = b->statistics_count = 0;
    b->statistics_ns = clock_monotonic_ns();
    pthread_mutex_unlock(&b->lock);
}

static void balloon_reset(struct virtio_device *d)
{
    struct virtio_balloon *b = balloon_from_virtio(d);
    // Without a driver the guest has all its pages again. The requested size remains.
    pthread_mutex_lock(&d->config_lock);
    const bool was_inflated = bytes_get_u32(d->config + CONFIG_ACTUAL) != 0;
    bytes_put_u32(d->config + CONFIG_ACTUAL, 0);
    pthread_mutex_unlock(&d->config_lock);
    if (was_inflated) // loading a state starts with a reset, too, when the holes have just arrived
        guest_memory_forget_holes(d->machine->memory);
    forget_statistics(b);
}

static void balloon_reset_queue(struct virtio_device *d, unsigned queue)
{
    if (queue == QUEUE_STATISTICS)
        balloon_from_virtio(d)->buffer_waits = false;
}

struct balloon_state {
    uint32_t num_pages, actual, queued_pages;
};

static const struct state_field balloon_fields[] = {
    STATE_FIELD(STATE_U32, struct balloon_state, num_pages),
    STATE_FIELD(STATE_U32, struct balloon_state, actual),
    STATE_OPTIONAL(STATE_U32, struct balloon_state, queued_pages),
    {.name = NULL},
};

static const struct state_section balloon_section = {
    .name = "virtio-balloon", .version = 1, .fields = balloon_fields};

static void balloon_save(struct virtio_device *d, struct byte_writer *writer)
{
    const struct balloon_state state = {.num_pages = bytes_get_u32(d->config + CONFIG_NUM_PAGES),
                                        .actual = bytes_get_u32(d->config + CONFIG_ACTUAL),
                                        .queued_pages = balloon_from_virtio(d)->queued_pages};
    state_section_save(&balloon_section, &state, writer);
}

static int balloon_load(struct virtio_device *d, struct byte_reader *reader, struct error *err)
{
    struct virtio_balloon *b = balloon_from_virtio(d);
    struct balloon_state state = {0};
    int r = state_section_load(&balloon_section, &state, reader, err);
    if (r < 0)
        return r;
    bytes_put_u32(d->config + CONFIG_NUM_PAGES, state.num_pages);
    bytes_put_u32(d->config + CONFIG_ACTUAL, state.actual);
    b->queued_pages = state.queued_pages;
    // The buffer that waits in the ring is read again for its statistics.
    b->buffer_waits = false;
    forget_statistics(b);
    return 0;
}

static void balloon_destroy(struct virtio_device *d)
{
    struct virtio_balloon *b = balloon_from_virtio(d);
    pthread_mutex_destroy(&b->lock);
    free(b);
}

static const struct virtio_device_ops virtio_balloon_ops = {
    .kind = "virtio-balloon",
    .virtio_id = 5,
    .class_code = 0x00ff00,
    .config_write = balloon_config_write,
    .serve = balloon_serve,
    .reset = balloon_reset,
    .reset_queue = balloon_reset_queue,
    .save = balloon_save,
    .load = balloon_load,
    .destroy = balloon_destroy,
};

int virtio_balloon_create(struct device **device, const struct virtio_environment *env,
                          const struct virtio_balloon_options *config, struct error *err)
{
    struct virtio_balloon *b = calloc(1, sizeof(*b));
    if (!b)
        return error_set(err, ENOMEM, "balloon '%s': out of memory", env->id);
    b->config = *config;
    b->virtio.config_size = CONFIG_SIZE;
    pthread_mutex_init(&b->lock, NULL);
    int r =
        virtio_device_init(&b->virtio, &virtio_balloon_ops, env,
                           F_STATS_VQ | F_DEFLATE_ON_OOM | F_REPORTING, QUEUES, QUEUE_SIZE, err);
    if (r < 0) {
        pthread_mutex_destroy(&b->lock);
        free(b);
        return r;
    }
    *device = &b->virtio.device;
    return 0;
}

// Commands from the machine

static struct virtio_balloon *balloon_from_device(struct device *device)
{
    struct virtio_balloon *b = (struct virtio_balloon *)device; // the first member of the first
    assert(b->virtio.ops == &virtio_balloon_ops);
    return b;
}

void virtio_balloon_set_target(struct device *device, uint64_t bytes)
{
    struct virtio_balloon *b = balloon_from_device(device);
    uint8_t pages[4];
    bytes_put_u32(pages, (uint32_t)(bytes >> GUEST_PAGE_SHIFT));
    b->queued_pages = 0;
    virtio_device_config_change(&b->virtio, CONFIG_NUM_PAGES, pages, sizeof(pages));
}

void virtio_balloon_queue_target(struct device *device, uint64_t bytes)
{
    balloon_from_device(device)->queued_pages = (uint32_t)(bytes >> GUEST_PAGE_SHIFT);
}

uint64_t virtio_balloon_queued_target(struct device *device)
{
    return (uint64_t)balloon_from_device(device)->queued_pages << GUEST_PAGE_SHIFT;
}

struct ask_call {
    struct virtio_balloon *balloon;
    bool asked;
};

static void balloon_ask(void *opaque)
{
    struct ask_call *call = opaque;
    struct virtio_balloon *b = call->balloon;
    struct virtqueue *ring = virtio_device_ring(&b->virtio, QUEUE_STATISTICS);
    if (!b->virtio.started || !b->buffer_waits || virtqueue_pop(ring, &b->chain) <= 0)
        return;
    // Returning the buffer is the request. The driver answers by adding it to the ring again.
    b->buffer_waits = false;
    virtqueue_push(ring, &b->chain, 0);
    // The next buffer needs a notification.
    bool more = virtqueue_enable_notifications(ring);
    virtqueue_publish(ring);
    if (more)
        virtio_queue_ring(&b->virtio.queues[QUEUE_STATISTICS]);
    call->asked = true;
}

bool virtio_balloon_request_statistics(struct device *device)
{
    struct ask_call call = {.balloon = balloon_from_device(device)};
    virtio_device_call(&call.balloon->virtio, balloon_ask, &call);
    return call.asked;
}

void virtio_balloon_status(struct device *device, struct virtio_balloon_status *status)
{
    struct virtio_balloon *b = balloon_from_device(device);
    struct virtio_device *d = &b->virtio;
    uint8_t config[CONFIG_SIZE];
    virtio_device_config_copy(d, 0, config, sizeof(config));
    pthread_mutex_lock(&d->lock);
    bool driver = atomic_load(&d->status) & VIRTIO_CONFIG_S_DRIVER_OK;
    *status = (struct virtio_balloon_status){
        .driver = driver,
        .gives_statistics = driver && virtio_device_has(d, F_STATS_VQ),
        .reports_free_pages = driver && virtio_device_has(d, F_REPORTING),
        .target = (uint64_t)bytes_get_u32(config + CONFIG_NUM_PAGES) << GUEST_PAGE_SHIFT,
        .actual = (uint64_t)bytes_get_u32(config + CONFIG_ACTUAL) << GUEST_PAGE_SHIFT,
        .discarded = atomic_load_explicit(&b->discarded, memory_order_relaxed),
        .reported = atomic_load_explicit(&b->reported, memory_order_relaxed),
    };
    pthread_mutex_unlock(&d->lock);
    pthread_mutex_lock(&b->lock);
    status->statistics_count = b->statistics_count;
    status->statistics_ns = b->statistics_ns;
    status->known = b->known;
    memcpy(status->statistics, b->statistics, sizeof(b->statistics));
    pthread_mutex_unlock(&b->lock);
}
