#include "devices/virtio/virtio_vsock.h"

#include <assert.h>
#include <errno.h>
#include <linux/vm_sockets.h>
#include <stdlib.h>
#include <string.h>
#include <sys/uio.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/ids.h"
#include "devices/virtio/pci_transport.h"
#include "devices/virtio/virtio_vsock_parts.h"

enum {
    QUEUES = 3,
    QUEUE_SIZE = 128,
    TURN = 64, // packets: up to 4 MiB
};

static struct vsock *virtio_vsock_from_virtio(struct virtio_device *d)
{
    return (struct vsock *)d; // its first member
}

static struct virtqueue *ring_of(struct vsock *v, unsigned queue)
{
    return virtio_device_ring(&v->virtio, queue);
}

// Headers (5.10.6)

static void get_header(const uint8_t *p, struct vsock_header *h)
{
    *h = (struct vsock_header){
        .source_cid = bytes_get_u64(p),
        .destination_cid = bytes_get_u64(p + 8),
        .source_port = bytes_get_u32(p + 16),
        .destination_port = bytes_get_u32(p + 20),
        .length = bytes_get_u32(p + 24),
        .type = bytes_get_u16(p + 28),
        .operation = bytes_get_u16(p + 30),
        .flags = bytes_get_u32(p + 32),
        .buffer = bytes_get_u32(p + 36),
        .forwarded = bytes_get_u32(p + 40),
    };
}

static void put_header(uint8_t *p, const struct vsock_header *h)
{
    bytes_put_u64(p, h->source_cid);
    bytes_put_u64(p + 8, h->destination_cid);
    bytes_put_u32(p + 16, h->source_port);
    bytes_put_u32(p + 20, h->destination_port);
    bytes_put_u32(p + 24, h->length);
    bytes_put_u16(p + 28, h->type);
    bytes_put_u16(p + 30, h->operation);
    bytes_put_u32(p + 32, h->flags);
    bytes_put_u32(p + 36, h->buffer);
    bytes_put_u32(p + 40, h->forwarded);
}

// To the guest

uint32_t vsock_credit(const struct vsock_connection *c)
{
    // The byte counters wrap (5.10.6.3). A guest that shrinks its buffer below the bytes in flight
    // has no credit.
    uint32_t in_flight = c->sent - c->guest_forwarded;
    return in_flight < c->guest_buffer ? c->guest_buffer - in_flight : 0;
}

static bool has_data(const struct vsock_connection *c)
{
    return c->state == VSOCK_OPEN && c->readable && !c->host_closed &&
           !(c->guest_shutdown & VIRTIO_VSOCK_SHUTDOWN_RCV);
}

void vsock_make_ready(struct vsock_connection *c)
{
    struct vsock *v = c->vsock;
    if (c->is_ready)
        return;
    c->is_ready = true;
    c->next_ready = NULL;
    *v->ready_end = c;
    v->ready_end = &c->next_ready;
}

void vsock_queue_operation(struct vsock_connection *c, enum virtio_vsock_op operation)
{
    c->due_operations |= (uint8_t)(1u << operation);
    vsock_make_ready(c);
}

static struct vsock_connection *take_ready(struct vsock *v)
{
    struct vsock_connection *c = v->ready;
    v->ready = c->next_ready;
    if (!v->ready)
        v->ready_end = &v->ready;
    c->is_ready = false;
    return c;
}

// Writes the packet's header into v->chain and returns the chain to the guest. `length` bytes of
// payload follow the header.
static void virtio_vsock_deliver(struct vsock *v, struct vsock_header *h, uint32_t length)
{
    uint8_t bytes[VSOCK_HEADER_SIZE];
    h->source_cid = VMADDR_CID_HOST;
    h->destination_cid = v->cid;
    h->type = VIRTIO_VSOCK_TYPE_STREAM;
    h->length = length;
    put_header(bytes, h);
    virtqueue_chain_write(&v->chain, 0, bytes, sizeof(bytes));
    virtqueue_push(ring_of(v, VSOCK_RECEIVE), &v->chain, VSOCK_HEADER_SIZE + length);
    virtio_queue_count_bytes(&v->virtio.queues[VSOCK_RECEIVE], length);
}

static void deliver_for(struct vsock_connection *c, enum virtio_vsock_op operation, uint32_t flags,
                        uint32_t length)
{
    struct vsock_header h = {
        .source_port = c->host_port,
        .destination_port = c->guest_port,
        .operation = (uint16_t)operation,
        .flags = flags,
        .buffer = VSOCK_BUFFER,
        .forwarded = c->forwarded,
    };
    c->forwarded_reported = c->forwarded;
    c->due_operations &= (uint8_t)~(1u << VIRTIO_VSOCK_OP_CREDIT_UPDATE | 1u << operation);
    virtio_vsock_deliver(c->vsock, &h, length);
}

// Reads from the host's socket into v->chain and delivers it. False if there was no data; then the
// caller keeps the chain.
static bool deliver_data(struct vsock_connection *c)
{
    struct vsock *v = c->vsock;
    struct iovec iov[VIRTQUEUE_CHAIN_LIMIT];
    size_t capacity = v->chain.in_bytes - VSOCK_HEADER_SIZE;
    uint32_t credit = vsock_credit(c);
    capacity = capacity < credit ? capacity : credit;
    capacity = capacity < VSOCK_PACKET ? capacity : VSOCK_PACKET;
    unsigned count = virtqueue_chain_slice(&v->chain, true, VSOCK_HEADER_SIZE, capacity, iov);
    const ssize_t n = TEMP_FAILURE_RETRY(readv(c->fd, iov, (int)count));
    if (n > 0) {
        c->sent += (uint32_t)n;
        deliver_for(c, VIRTIO_VSOCK_OP_RW, 0, (uint32_t)n);
        return true;
    }
    c->readable = false;
    if (n == 0) {
        c->host_closed = true;
        vsock_queue_operation(c, VIRTIO_VSOCK_OP_SHUTDOWN);
    } else if (errno != EAGAIN) {
        vsock_queue_operation(c, VIRTIO_VSOCK_OP_RST);
    }
    return false;
}

// Writes one packet of the connection into v->chain. False if it had none. Afterwards the
// connection may be gone.
static bool deliver_next(struct vsock_connection *c)
{
    static const enum virtio_vsock_op before_data[] = {VIRTIO_VSOCK_OP_REQUEST,
                                                       VIRTIO_VSOCK_OP_RESPONSE};
    if (c->due_operations >> VIRTIO_VSOCK_OP_RST & 1) {
        deliver_for(c, VIRTIO_VSOCK_OP_RST, 0, 0);
        vsock_connection_free(c);
        return true;
    }
    for (unsigned i = 0; i < 2; i++) {
        if (c->due_operations >> before_data[i] & 1) {
            deliver_for(c, before_data[i], 0, 0);
            return true;
        }
    }
    if (has_data(c) && vsock_credit(c) > 0 && c->vsock->chain.in_bytes > VSOCK_HEADER_SIZE &&
        deliver_data(c))
        return true;
    if (c->due_operations >> VIRTIO_VSOCK_OP_RST & 1)
        return false; // follows next
    if (has_data(c) && vsock_credit(c) == 0 && !c->asked_credit) {
        c->asked_credit = true;
        deliver_for(c, VIRTIO_VSOCK_OP_CREDIT_REQUEST, 0, 0);
        return true;
    }
    if (c->due_operations >> VIRTIO_VSOCK_OP_SHUTDOWN & 1) {
        deliver_for(c, VIRTIO_VSOCK_OP_SHUTDOWN, VIRTIO_VSOCK_SHUTDOWN_SEND, 0);
        return true;
    }
    if (c->due_operations >> VIRTIO_VSOCK_OP_CREDIT_UPDATE & 1) {
        deliver_for(c, VIRTIO_VSOCK_OP_CREDIT_UPDATE, 0, 0);
        return true;
    }
    return false;
}

static bool has_something(const struct vsock_connection *c)
{
    return c->due_operations || (has_data(c) && (vsock_credit(c) > 0 || !c->asked_credit));
}

// Pops a buffer of the guest for the next packet. False if there is none.
static bool pop_buffer(struct vsock *v)
{
    struct virtqueue *ring = ring_of(v, VSOCK_RECEIVE);
    bool again;
    if (!virtqueue_next(ring, &v->chain, &again))
        return false;
    if (v->chain.in_bytes > VSOCK_HEADER_SIZE)
        return true;
    virtqueue_rewind(ring, 1);
    virtqueue_break(ring, "receive buffer too small");
    return false;
}

static void deliver_reset(struct vsock *v)
{
    struct vsock_header h = {.source_port = v->resets[v->reset_start].host_port,
                             .destination_port = v->resets[v->reset_start].guest_port,
                             .operation = VIRTIO_VSOCK_OP_RST};
    v->reset_start = (v->reset_start + 1) % VSOCK_RESETS;
    v->reset_count--;
    virtio_vsock_deliver(v, &h, 0);
}

// Sends the event that the connections are closed (5.10.6.7), as soon as the guest has a buffer for
// it.
static void serve_event(struct vsock *v)
{
    struct virtqueue *ring = ring_of(v, VSOCK_EVENT);
    uint8_t event[sizeof(struct virtio_vsock_event)];
    if (!v->reset_event_due || !ring->enabled || virtqueue_pop(ring, &v->chain) <= 0)
        return;
    if (v->chain.in_bytes < sizeof(struct virtio_vsock_event)) {
        virtqueue_rewind(ring, 1);
        virtqueue_break(ring, "event buffer too small");
        return;
    }
    bytes_put_u32(event, VIRTIO_VSOCK_EVENT_TRANSPORT_RESET);
    virtqueue_chain_write(&v->chain, 0, event, sizeof(event));
    virtqueue_push(ring, &v->chain, sizeof(event));
    virtqueue_publish(ring);
    v->reset_event_due = false;
}

bool vsock_serve_receive(struct vsock *v)
{
    struct virtqueue *ring = ring_of(v, VSOCK_RECEIVE);
    unsigned n = 0;
    if (!v->virtio.features || !ring->enabled)
        return false;
    // This comes before the first packet of a new connection. Otherwise the guest would assign the
    // packet to an old one.
    serve_event(v);
    bool waited = v->reset_count == VSOCK_RESETS;
    virtqueue_disable_notifications(ring);
    for (; n < TURN && (v->reset_count || v->ready); n++) {
        if (!pop_buffer(v))
            break;
        if (v->reset_count) {
            deliver_reset(v);
            continue;
        }
        struct vsock_connection *c = take_ready(v);
        uint32_t host_port = c->host_port, guest_port = c->guest_port;
        if (!deliver_next(c))
            virtqueue_rewind(ring, 1);
        c = vsock_connection_find(v, host_port, guest_port); // the connection may be gone
        if (!c)
            continue;
        if (has_something(c))
            vsock_make_ready(c); // after the others
        if (vsock_connection_watch(c) < 0)
            vsock_queue_operation(c, VIRTIO_VSOCK_OP_RST);
    }
    virtqueue_publish(ring);
    // While resets waited for buffers, nothing was accepted from the guest.
    if (waited && v->reset_count < VSOCK_RESETS)
        virtio_queue_ring(&v->virtio.queues[VSOCK_TRANSMIT]);
    return n == TURN;
}

// From the guest

static void virtio_vsock_refuse(struct vsock *v, const struct vsock_header *h)
{
    unsigned at = (v->reset_start + v->reset_count) % VSOCK_RESETS;
    assert(v->reset_count < VSOCK_RESETS); // packets are only accepted while a reset fits
    v->resets[at].host_port = h->destination_port;
    v->resets[at].guest_port = h->source_port;
    v->reset_count++;
}

static void on_request(struct vsock *v, const struct vsock_header *h)
{
    struct vsock_connection *c =
        vsock_connection_new(v, VSOCK_CONNECTING, -1, h->destination_port, h->source_port);
    if (!c) {
        virtio_vsock_refuse(v, h);
        return;
    }
    c->guest_buffer = h->buffer;
    c->guest_forwarded = h->forwarded;
    if (!vsock_host_connect(c)) {
        vsock_connection_free(c);
        virtio_vsock_refuse(v, h);
    }
}

static void on_data(struct vsock_connection *c, const struct vsock_header *h)
{
    struct vsock *v = c->vsock;
    struct iovec iov[VIRTQUEUE_CHAIN_LIMIT];
    // The guest sent more than allowed, or sent data after its shutdown.
    if (c->state != VSOCK_OPEN || (c->guest_shutdown & VIRTIO_VSOCK_SHUTDOWN_SEND) ||
        h->length > VSOCK_BUFFER - c->kept_length) {
        vsock_queue_operation(c, VIRTIO_VSOCK_OP_RST);
        return;
    }
    unsigned count = virtqueue_chain_slice(&v->chain, false, VSOCK_HEADER_SIZE, h->length, iov);
    virtio_queue_count_bytes(&v->virtio.queues[VSOCK_TRANSMIT], h->length);
    if (!vsock_host_send(c, iov, count, h->length))
        vsock_queue_operation(c, VIRTIO_VSOCK_OP_RST);
}

static void on_packet(struct vsock_connection *c, const struct vsock_header *h)
{
    switch (h->operation) {
    case VIRTIO_VSOCK_OP_RESPONSE:
        if (c->state == VSOCK_REQUESTED)
            vsock_host_accepted(c);
        else
            vsock_queue_operation(c, VIRTIO_VSOCK_OP_RST);
        break;
    case VIRTIO_VSOCK_OP_SHUTDOWN:
        c->guest_shutdown |= h->flags & (VIRTIO_VSOCK_SHUTDOWN_RCV | VIRTIO_VSOCK_SHUTDOWN_SEND);
        vsock_host_shutdown(c);
        break;
    case VIRTIO_VSOCK_OP_RW:
        on_data(c, h);
        break;
    case VIRTIO_VSOCK_OP_CREDIT_UPDATE:
        break; // every packet updates the credit
    case VIRTIO_VSOCK_OP_CREDIT_REQUEST:
        vsock_queue_operation(c, VIRTIO_VSOCK_OP_CREDIT_UPDATE);
        break;
    default: // a second REQUEST, or an unknown operation
        vsock_queue_operation(c, VIRTIO_VSOCK_OP_RST);
        break;
    }
}

// Processes one packet of the guest in v->chain.
static void take_packet(struct vsock *v)
{
    uint8_t bytes[VSOCK_HEADER_SIZE];
    struct vsock_header h;
    if (virtqueue_chain_read(&v->chain, 0, bytes, sizeof(bytes)) < sizeof(bytes))
        return; // there would be no address for an answer
    get_header(bytes, &h);
    if (h.source_cid != v->cid || h.destination_cid != VMADDR_CID_HOST)
        return; // 5.10.6.4.1: unknown addresses are dropped
    struct vsock_connection *c = vsock_connection_find(v, h.destination_port, h.source_port);
    if (c && c->state == VSOCK_READING_CONNECT)
        c = NULL; // the guest does not know this connection yet
    if (h.operation == VIRTIO_VSOCK_OP_RST) {
        if (c)
            vsock_connection_free(c);
        return;
    }
    bool whole = h.length <= VSOCK_PACKET && h.length <= v->chain.out_bytes - VSOCK_HEADER_SIZE;
    if (h.type != VIRTIO_VSOCK_TYPE_STREAM || (!whole && !c)) {
        virtio_vsock_refuse(v, &h);
    } else if (!whole) {
        vsock_queue_operation(c, VIRTIO_VSOCK_OP_RST);
    } else if (c) {
        uint32_t before = vsock_credit(c);
        c->guest_buffer = h.buffer;
        c->guest_forwarded = h.forwarded;
        if (vsock_credit(c) > before)
            c->asked_credit = false;
        on_packet(c, &h);
        if (has_something(c))
            vsock_make_ready(c);
    } else if (h.operation == VIRTIO_VSOCK_OP_REQUEST) {
        on_request(v, &h);
    } else {
        virtio_vsock_refuse(v, &h);
    }
}

static bool virtio_vsock_serve_transmit(struct vsock *v)
{
    struct virtqueue *ring = ring_of(v, VSOCK_TRANSMIT);
    bool again = true;
    virtqueue_disable_notifications(ring);
    for (unsigned n = 0; n < TURN; n++) {
        if (v->reset_count == VSOCK_RESETS) { // until the guest accepts its resets
            again = false;
            break;
        }
        if (!virtqueue_next(ring, &v->chain, &again))
            break;
        take_packet(v); // answers are queued, because v->chain is in use
        virtqueue_push(ring, &v->chain, 0);
    }
    virtqueue_publish(ring);
    return again;
}

static bool vsock_serve(struct virtio_device *d, unsigned index)
{
    struct vsock *v = virtio_vsock_from_virtio(d);
    if (index == VSOCK_EVENT) {
        serve_event(v);
        return virtqueue_enable_notifications(ring_of(v, VSOCK_EVENT)) && v->reset_event_due;
    }
    bool again = index == VSOCK_TRANSMIT && virtio_vsock_serve_transmit(v);
    if (vsock_serve_receive(v))
        virtio_queue_ring(&d->queues[VSOCK_RECEIVE]);
    return again;
}

// Creation and state

static void drop_all(struct vsock *v)
{
    for (unsigned i = 0; i < VSOCK_BUCKETS; i++)
        while (v->buckets[i])
            vsock_connection_free(v->buckets[i]);
    v->reset_count = 0;
}

static int vsock_start(struct virtio_device *d)
{
    return vsock_host_start(virtio_vsock_from_virtio(d));
}

static void vsock_stop(struct virtio_device *d)
{
    vsock_host_stop(virtio_vsock_from_virtio(d));
}

static void vsock_reset(struct virtio_device *d)
{
    struct vsock *v = virtio_vsock_from_virtio(d);
    drop_all(v);
    v->reset_event_due = false;
}

struct vsock_device_state {
    uint64_t guest_cid;
    // Linux keeps a reset socket until its owner closes it, and rejects a new connection that has
    // the same ports. So the host's port numbers must not start over.
    uint32_t next_port;
};

static const struct state_field vsock_fields[] = {
    STATE_FIELD(STATE_U64, struct vsock_device_state, guest_cid),
    STATE_OPTIONAL(STATE_U32, struct vsock_device_state, next_port),
    {.name = NULL},
};

static const struct state_section vsock_section = {
    .name = "virtio-vsock", .version = 1, .fields = vsock_fields};

static void vsock_save(struct virtio_device *d, struct byte_writer *writer)
{
    const struct vsock *v = virtio_vsock_from_virtio(d);
    const struct vsock_device_state state = {.guest_cid = v->cid, .next_port = v->next_port};
    state_section_save(&vsock_section, &state, writer);
}

static int vsock_load(struct virtio_device *d, struct byte_reader *reader, struct error *err)
{
    struct vsock *v = virtio_vsock_from_virtio(d);
    struct vsock_device_state state = {0};
    // 0.4.0 didn't save the port, and a random one out of 2^30 is very unlikely to be in use.
    int r = random_bytes(&state.next_port, sizeof(state.next_port));
    if (r < 0)
        return error_set_errno(err, -r, "cannot allocate a vsock port");
    r = state_section_load(&vsock_section, &state, reader, err);
    if (r < 0)
        return r;
    if (state.guest_cid != v->cid)
        return error_set(err, EBADMSG, "the saved state has a different guest CID");
    v->next_port = state.next_port; // any value is safe, because it is masked before use
    // The connections ended in another process.
    v->reset_event_due = true;
    return 0;
}

static void close_host(struct vsock *v)
{
    cleanup_close(&v->listen_fd);
    cleanup_close(&v->connector_fd);
}

static void vsock_destroy(struct virtio_device *d)
{
    struct vsock *v = virtio_vsock_from_virtio(d);
    drop_all(v);
    close_host(v);
    free(v);
}

static const struct virtio_device_ops virtio_vsock_ops = {
    .kind = "virtio-vsock",
    .virtio_id = 19,
    .class_code = 0x078000,
    .start = vsock_start,
    .stop = vsock_stop,
    .serve = vsock_serve,
    .reset = vsock_reset,
    .save = vsock_save,
    .load = vsock_load,
    .destroy = vsock_destroy,
};

int virtio_vsock_create(struct device **device, const struct virtio_environment *env,
                        const struct virtio_vsock_options *config, struct error *err)
{
    if (config->cid < VIRTIO_VSOCK_GUEST_CID_MIN || config->cid == UINT32_MAX)
        return error_set(err, EINVAL, "vsock '%s': the guest CID must be between 3 and 4294967294",
                         env->id);
    struct vsock *v = calloc(1, sizeof(*v));
    if (!v)
        return error_set(err, ENOMEM, "vsock '%s': out of memory", env->id);
    v->cid = config->cid;
    v->listen_fd = config->listen_fd;
    v->connector_fd = config->connector_fd;
    v->ready_end = &v->ready;
    v->next_port = UINT32_C(1) << 30;
    bytes_put_u64(v->virtio.config, config->cid);
    v->virtio.config_size = sizeof(struct virtio_vsock_config);
    int r = virtio_device_init(&v->virtio, &virtio_vsock_ops, env, 0, QUEUES, QUEUE_SIZE, err);
    if (r < 0) {
        free(v);
        return r;
    }
    *device = &v->virtio.device;
    return 0;
}

unsigned virtio_vsock_connections(const struct device *device)
{
    struct vsock *v = (struct vsock *)device;
    assert(v->virtio.ops == &virtio_vsock_ops);
    return atomic_load_explicit(&v->count, memory_order_relaxed);
}
