#include <linux/virtio_mem.h>

#include "devices/virtio/virtio_mem.h"

#include <stdlib.h>
#include <string.h>

#include "devices/virtio/pci_transport.h"

enum {
    QUEUE_SIZE = 16,
    CONFIG_PLUGGED = offsetof(struct virtio_mem_config, plugged_size),
    CONFIG_REQUESTED = offsetof(struct virtio_mem_config, requested_size),
};

// Drivers may decline this feature, because reading an unplugged block is harmless.
#define F_UNPLUGGED_INACCESSIBLE VIRTIO_FEATURE(1)

struct virtio_mem {
    struct virtio_device virtio; // first
    struct virtio_mem_options options;
    const struct guest_memory_region *region;
    atomic_bool is_notified;
    atomic_bool has_request; // cleared by a queue reset, which cancels the response
    struct virtio_mem_req request;
    struct virtio_mem_resp response;
    struct virtqueue_chain chain;
};

// The standard has no interrupt for this change. The generation remains the same too, because the
// size only changes while the driver is waiting for a response or a reset.
static void virtio_mem_update_plugged(struct virtio_device *d)
{
    pthread_mutex_lock(&d->config_lock);
    bytes_put_u64(d->config + CONFIG_PLUGGED, guest_memory_plugged_size(d->machine->memory));
    pthread_mutex_unlock(&d->config_lock);
}

// ---- on the I/O thread ----

static bool virtio_mem_notified(struct virtio_device *d, unsigned queue)
{
    struct virtio_mem *v = (struct virtio_mem *)d;
    if (virtqueue_enable_notifications(virtio_device_ring(d, queue))) {
        v->is_notified = true;
        v->options.wake(v->options.opaque);
    }
    return false;
}

// Copies the next request, but leaves it in the ring.
static void virtio_mem_peek(void *opaque)
{
    struct virtio_mem *v = opaque;
    struct virtqueue *ring = virtio_device_ring(&v->virtio, 0);
    if (!v->virtio.started || virtqueue_pop(ring, &v->chain) <= 0)
        return;
    virtqueue_rewind(ring, 1);
    if (virtqueue_chain_read(&v->chain, 0, &v->request, sizeof(v->request)) < sizeof(v->request) ||
        v->chain.in_bytes < sizeof(v->response))
        virtqueue_break(ring, "request or response buffer is too short");
    else
        v->has_request = true;
}

// Pops the chain again, because its buffers may have been unplugged in the meantime.
static void virtio_mem_respond(void *opaque)
{
    struct virtio_mem *v = opaque;
    struct virtqueue *ring = virtio_device_ring(&v->virtio, 0);
    if (!atomic_exchange(&v->has_request, false) || !v->virtio.started ||
        virtqueue_pop(ring, &v->chain) <= 0)
        return;
    const size_t written = virtqueue_chain_write(&v->chain, 0, &v->response, sizeof(v->response));
    virtqueue_push(ring, &v->chain, (uint32_t)written);
    virtqueue_publish(ring);
    virtio_mem_notified(&v->virtio, 0);
}

// ---- requests (5.15.6) ----

static uint16_t virtio_mem_change(struct virtio_mem *v, unsigned first, unsigned count, bool plug)
{
    const int r = v->options.change(v->options.opaque, first, count, plug);
    virtio_mem_update_plugged(&v->virtio);
    return r ? VIRTIO_MEM_RESP_BUSY : VIRTIO_MEM_RESP_ACK;
}

// Returns the type of the response.
static uint16_t virtio_mem_handle(struct virtio_mem *v)
{
    const uint64_t size = guest_memory_plugged_size(v->virtio.machine->memory);
    const unsigned blocks = v->region->blocks, type = v->request.type;
    if (type == VIRTIO_MEM_REQ_UNPLUG_ALL)
        return size ? virtio_mem_change(v, 0, blocks, false) : VIRTIO_MEM_RESP_ACK;

    // The other requests share one layout. An address below the region wraps to a huge offset.
    const uint64_t offset = v->request.u.plug.addr - v->region->gpa;
    const unsigned count = v->request.u.plug.nb_blocks;
    if (offset % MEMORY_BLOCK_SIZE || !count || offset / MEMORY_BLOCK_SIZE + count > blocks)
        return VIRTIO_MEM_RESP_ERROR;
    const unsigned first = (unsigned)(offset / MEMORY_BLOCK_SIZE);
    unsigned plugged = 0;
    for (unsigned i = first; i < first + count; i++)
        plugged += v->region->plugged[i];

    if (type == VIRTIO_MEM_REQ_PLUG && !plugged) {
        if (size + count * MEMORY_BLOCK_SIZE > virtio_mem_requested(&v->virtio.device))
            return VIRTIO_MEM_RESP_NACK;
        return virtio_mem_change(v, first, count, true);
    }
    if (type == VIRTIO_MEM_REQ_UNPLUG && plugged == count)
        return virtio_mem_change(v, first, count, false);
    if (type != VIRTIO_MEM_REQ_STATE)
        return VIRTIO_MEM_RESP_ERROR;
    v->response.u.state.state = plugged == count ? VIRTIO_MEM_STATE_PLUGGED
                                : plugged        ? VIRTIO_MEM_STATE_MIXED
                                                 : VIRTIO_MEM_STATE_UNPLUGGED;
    return VIRTIO_MEM_RESP_ACK;
}

void virtio_mem_serve(struct device *device)
{
    struct virtio_mem *v = (struct virtio_mem *)device;
    if (atomic_exchange(&v->is_notified, false))
        virtio_device_call(&v->virtio, virtio_mem_peek, v);
    if (!v->has_request)
        return;
    v->response = (struct virtio_mem_resp){0};
    v->response.type = virtio_mem_handle(v);
    virtio_device_call(&v->virtio, virtio_mem_respond, v);
}

void virtio_mem_request(struct device *device, uint64_t bytes)
{
    virtio_device_config_change((struct virtio_device *)device, CONFIG_REQUESTED, &bytes,
                                sizeof(bytes));
}

uint64_t virtio_mem_requested(struct device *device)
{
    uint64_t bytes;
    virtio_device_config_copy((struct virtio_device *)device, CONFIG_REQUESTED, &bytes,
                              sizeof(bytes));
    return bytes;
}

bool virtio_mem_has_driver(struct device *device)
{
    return ((struct virtio_device *)device)->status & VIRTIO_CONFIG_S_DRIVER_OK;
}

// ---- creation and state ----

struct virtio_mem_state {
    uint64_t requested;
};

static const struct state_field virtio_mem_fields[] = {
    STATE_FIELD(STATE_U64, struct virtio_mem_state, requested),
    {.name = NULL},
};

static const struct state_section virtio_mem_section = {
    .name = "virtio-mem", .version = 1, .fields = virtio_mem_fields};

static void virtio_mem_save(struct virtio_device *d, struct byte_writer *writer)
{
    const struct virtio_mem_state state = {virtio_mem_requested(&d->device)};
    state_section_save(&virtio_mem_section, &state, writer);
}

static int virtio_mem_load(struct virtio_device *d, struct byte_reader *reader, struct error *err)
{
    const struct virtio_mem *v = (struct virtio_mem *)d;
    struct virtio_mem_state state = {0};
    int r = state_section_load(&virtio_mem_section, &state, reader, err);
    if (r)
        return r;
    if (state.requested > v->options.requested || state.requested % MEMORY_BLOCK_SIZE)
        return error_set(err, EBADMSG, "the requested size doesn't match the machine's memory");
    virtio_mem_request(&d->device, state.requested);
    return 0;
}

static void virtio_mem_reset_queue(struct virtio_device *d, unsigned queue)
{
    ((struct virtio_mem *)d)->has_request = false;
}

static void virtio_mem_destroy(struct virtio_device *d)
{
    free(d);
}

static const struct virtio_device_ops virtio_mem_ops = {
    .kind = "virtio-mem",
    .virtio_id = VIRTIO_ID_MEM,
    .class_code = 0x00ff00,
    .serve = virtio_mem_notified,
    .reset = virtio_mem_update_plugged, // a machine reset or an incoming state changes the blocks
    .reset_queue = virtio_mem_reset_queue,
    .save = virtio_mem_save,
    .load = virtio_mem_load,
    .destroy = virtio_mem_destroy,
};

int virtio_mem_create(struct device **device, const struct virtio_environment *env,
                      const struct virtio_mem_options *options, struct error *err)
{
    struct virtio_mem *v = calloc(1, sizeof(*v));
    if (!v)
        return error_set_errno(err, ENOMEM, "cannot create virtio-mem '%s'", env->id);
    v->options = *options;
    v->region = env->machine->memory->pluggable;
    const uint64_t size = v->region->blocks * MEMORY_BLOCK_SIZE;
    const struct virtio_mem_config config = {.block_size = MEMORY_BLOCK_SIZE,
                                             .addr = v->region->gpa,
                                             .region_size = size,
                                             .usable_region_size = size,
                                             .requested_size = options->requested};
    memcpy(v->virtio.config, &config, sizeof(config));
    v->virtio.config_size = sizeof(config);
    int r = virtio_device_init(&v->virtio, &virtio_mem_ops, env, F_UNPLUGGED_INACCESSIBLE, 1,
                               QUEUE_SIZE, err);
    if (r)
        free(v);
    else
        *device = &v->virtio.device;
    return r;
}
