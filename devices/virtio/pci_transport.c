#include "devices/virtio/pci_transport.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/log.h"
#include "devices/virtio/pci_registers.h"

enum {
    PCI_VENDOR_VIRTIO = 0x1af4,
    PCI_DEVICE_BASE = 0x1040, // + virtio id (4.1.2.1)
    PCI_REVISION_MODERN = 1,
    ISR_QUEUE = 1,
    FAILURES_LOGGED = 8,
};

static struct virtio_device *transport_from_device(const struct device *device)
{
    return (struct virtio_device *)device; // its first member
}

static struct virtio_queue *from_ring(struct virtqueue *ring)
{
    return (struct virtio_queue *)ring; // its first member
}

// Interrupts, on any thread

static void raise_config_interrupt(struct virtio_device *d)
{
    atomic_fetch_or(&d->isr, VIRTIO_PCI_ISR_CONFIG); // must be set before the interrupt (4.1.4.5.1)
    pci_msix_notify(&d->function, atomic_load(&d->config_vector));
}

static void raise_queue_interrupt(struct virtqueue *ring)
{
    struct virtio_queue *q = from_ring(ring);
    struct virtio_device *d = q->device;
    if (!pci_msix_enabled(&d->function)) {
        // There are no interrupt lines: a driver without MSI-X polls this register.
        atomic_fetch_or(&d->isr, ISR_QUEUE);
        return;
    }
    pci_msix_notify(&d->function, atomic_load(&q->vector));
}

void virtio_device_fail(struct virtio_device *d, const char *why)
{
    uint8_t old = atomic_fetch_or(&d->status, VIRTIO_CONFIG_S_NEEDS_RESET);
    if (old & VIRTIO_CONFIG_S_NEEDS_RESET)
        return;
    // A guest can trigger this as often as it likes and must not fill the log.
    unsigned n = atomic_fetch_add(&d->failures, 1);
    if (n < FAILURES_LOGGED)
        log_warning("%s '%s': %s; the guest driver must reset the device%s", d->ops->kind,
                    d->device.id, why, n + 1 == FAILURES_LOGGED ? " (suppressing repeats)" : "");
    if (old & VIRTIO_CONFIG_S_DRIVER_OK)
        raise_config_interrupt(d);
}

static void ring_broken(struct virtqueue *ring, const char *why)
{
    virtio_device_fail(from_ring(ring)->device, why);
}

static const struct virtqueue_owner ring_owner = {.interrupt = raise_queue_interrupt,
                                                  .broken = ring_broken};

// Serving, on the I/O thread

void virtio_queue_ring(struct virtio_queue *q)
{
    q->rung = true;
    eventfd_write(q->event_fd, 1);
}

void virtio_queue_count_bytes(struct virtio_queue *q, uint64_t bytes)
{
    atomic_fetch_add_explicit(&q->bytes, bytes, memory_order_relaxed);
}

static void transport_serve(struct virtio_queue *q)
{
    if (q->device->ops->serve(q->device, q->index))
        virtio_queue_ring(q);
}

static void queue_notified(void *opaque)
{
    struct virtio_queue *q = opaque;
    eventfd_t notifications;
    // Clear the eventfd before reading the ring: a later notification then wakes this thread again.
    if (eventfd_read(q->event_fd, &notifications) < 0)
        return;
    if (!q->rung)
        atomic_fetch_add_explicit(&q->notifications, 1, memory_order_relaxed);
    q->rung = false;
    transport_serve(q);
}

static void unwatch_queues(struct virtio_device *d)
{
    for (unsigned i = 0; i < d->queue_count; i++) {
        io_thread_unwatch(d->queues[i].watch);
        d->queues[i].watch = NULL;
    }
}

static int watch_queues(struct virtio_device *d)
{
    for (unsigned i = 0; i < d->queue_count; i++) {
        struct virtio_queue *q = &d->queues[i];
        if (!q->ring.enabled)
            continue;
        int r = io_thread_watch(d->io_thread, q->event_fd, queue_notified, q, &q->watch);
        if (r < 0) {
            unwatch_queues(d);
            return r;
        }
    }
    return 0;
}

struct start_call {
    struct virtio_device *device;
    int result;
};

static void start_on_thread(void *opaque)
{
    struct start_call *call = opaque;
    struct virtio_device *d = call->device;
    call->result = watch_queues(d);
    if (call->result < 0)
        return;
    call->result = d->ops->start ? d->ops->start(d) : 0;
    if (call->result < 0) {
        if (d->ops->stop)
            d->ops->stop(d);
        unwatch_queues(d);
        return;
    }
    // Serve each queue as if it had been notified. Buffers that were added before DRIVER_OK came
    // without a notification, and after a load it is unknown whether there was one.
    for (unsigned i = 0; i < d->queue_count; i++) {
        struct virtqueue *ring = &d->queues[i].ring;
        if (!ring->enabled)
            continue;
        if (ring->interrupt_due)
            virtqueue_publish(ring);
        transport_serve(&d->queues[i]);
    }
}

static void stop_on_thread(void *opaque)
{
    struct virtio_device *d = opaque;
    unwatch_queues(d);
    if (d->ops->stop)
        d->ops->stop(d);
    for (unsigned i = 0; i < d->queue_count; i++)
        assert(d->holding || virtqueue_in_flight(&d->queues[i].ring) == 0);
}

// Doorbells; under `lock`

static struct doorbell doorbell_of(const struct virtio_queue *q)
{
    // Drivers may write with any width, so the value is not matched. That also is the shortest path
    // in the kernel.
    return (struct doorbell){.address = q->device->bar_address + VIRTIO_NOTIFY_OFFSET +
                                        (uint64_t)q->index * VIRTIO_NOTIFY_MULTIPLIER,
                             .event_fd = q->event_fd};
}

static void remove_doorbell(struct virtio_queue *q)
{
    if (!q->doorbell)
        return;
    struct machine_bus *machine = q->device->machine;
    const struct doorbell doorbell = doorbell_of(q);
    machine->ops->doorbell_remove(machine->machine, &doorbell);
    q->doorbell = false;
}

static void add_doorbell(struct virtio_queue *q)
{
    struct virtio_device *d = q->device;
    if (q->doorbell || !q->ring.enabled || !d->bar_is_mapped)
        return;
    const struct doorbell doorbell = doorbell_of(q);
    int r = d->machine->ops->doorbell_add(d->machine->machine, &doorbell);
    q->doorbell = r == 0;
    // Without a doorbell, notifications arrive through the BAR's handler, which is only slower. A
    // guest that keeps moving the BAR must not fill the log.
    bool last;
    if (r < 0 && log_limit_allows(&d->doorbell_log_limit, clock_monotonic_ns(), &last))
        log_warning("%s '%s': cannot set up the doorbell for queue %u: %s%s", d->ops->kind,
                    d->device.id, q->index, strerror(-r), LOG_LIMIT_NOTE(last));
}

static void add_doorbells(struct virtio_device *d)
{
    for (unsigned i = 0; i < d->queue_count; i++)
        add_doorbell(&d->queues[i]);
}

static void remove_doorbells(struct virtio_device *d)
{
    for (unsigned i = 0; i < d->queue_count; i++)
        remove_doorbell(&d->queues[i]);
}

static void bar_mapped(struct pci_function *function, unsigned index, uint64_t address, bool mapped)
{
    struct virtio_device *d =
        (struct virtio_device *)((uint8_t *)function - offsetof(struct virtio_device, function));
    pthread_mutex_lock(&d->lock);
    remove_doorbells(d);
    d->bar_is_mapped = mapped;
    d->bar_address = address;
    if (mapped && (atomic_load(&d->status) & VIRTIO_CONFIG_S_DRIVER_OK))
        add_doorbells(d);
    pthread_mutex_unlock(&d->lock);
}

// Status changes; under `lock`

bool virtio_transport_accept_features(struct virtio_device *d)
{
    uint64_t features = d->driver_features;
    if ((features & ~d->offered) || !(features & VIRTIO_FEATURE_VERSION_1))
        return false;
    if (d->ops->features_fit && !d->ops->features_fit(d, features))
        return false;
    d->features = features;
    return true;
}

void virtio_transport_start(struct virtio_device *d)
{
    if (d->started)
        return;
    struct start_call call = {.device = d};
    add_doorbells(d);
    io_thread_call(d->io_thread, start_on_thread, &call);
    if (call.result < 0) {
        char why[80];
        snprintf(why, sizeof(why), "failed to start (errno %d)", -call.result);
        virtio_device_fail(d, why);
        return;
    }
    d->started = true;
}

static void transport_stop(struct virtio_device *d)
{
    if (!d->started)
        return;
    io_thread_call(d->io_thread, stop_on_thread, d);
    d->started = false;
}

static void cancel_on_thread(void *opaque)
{
    struct virtio_device *d = opaque;
    d->ops->cancel(d);
    d->holding = false;
}

// Stops the device for a reset of its queues. No request may use them afterwards.
static void stop_and_cancel(struct virtio_device *d)
{
    transport_stop(d);
    if (d->holding && d->ops->cancel)
        io_thread_call(d->io_thread, cancel_on_thread, d);
}

static void disable_queue(struct virtio_queue *q)
{
    remove_doorbell(q);
    virtqueue_disable(&q->ring);
    q->ring.size = q->size_maximum;
    atomic_store(&q->vector, VIRTIO_MSI_NO_VECTOR);
    // Notifications for the old queue must not count for its successor.
    eventfd_t notifications;
    eventfd_read(q->event_fd, &notifications);
    q->rung = false;
    if (q->device->ops->reset_queue)
        q->device->ops->reset_queue(q->device, q->index);
}

void virtio_transport_reset(struct virtio_device *d)
{
    stop_and_cancel(d);
    for (unsigned i = 0; i < d->queue_count; i++)
        disable_queue(&d->queues[i]);
    d->device_feature_select = d->driver_feature_select = 0;
    d->driver_features = d->features = 0;
    d->queue_select = 0;
    // Before the device's own reset, whose changes of the configuration must not interrupt.
    atomic_store(&d->config_vector, VIRTIO_MSI_NO_VECTOR);
    if (d->ops->reset)
        d->ops->reset(d);
    atomic_store(&d->isr, 0);
    atomic_store(&d->status, 0);
}

static void set_ring_features(struct virtio_device *d, struct virtqueue *ring)
{
    ring->event_index = virtio_device_has(d, VIRTIO_FEATURE_EVENT_INDEX);
    ring->indirect = virtio_device_has(d, VIRTIO_FEATURE_INDIRECT);
}

void virtio_transport_enable_queue(struct virtio_device *d, struct virtio_queue *q)
{
    uint8_t status = atomic_load(&d->status);
    if (!(status & VIRTIO_CONFIG_S_FEATURES_OK))
        return;
    bool running = status & VIRTIO_CONFIG_S_DRIVER_OK;
    // While DRIVER_OK is set, only a queue that was reset may be enabled again (2.6.1.2).
    if (running && !virtio_device_has(d, VIRTIO_FEATURE_RING_RESET))
        return;
    if (running)
        transport_stop(d);
    set_ring_features(d, &q->ring);
    if (q->ring.size > q->size_maximum || virtqueue_enable(&q->ring) < 0)
        virtio_device_fail(d, "invalid queue size or ring address");
    if (running)
        virtio_transport_start(d);
}

void virtio_transport_reset_queue(struct virtio_device *d, struct virtio_queue *q)
{
    if (!virtio_device_has(d, VIRTIO_FEATURE_RING_RESET) || !q->ring.enabled)
        return;
    bool running = d->started;
    stop_and_cancel(d);
    disable_queue(q);
    if (running)
        virtio_transport_start(d);
}

// Device configuration

void virtio_device_config_change(struct virtio_device *d, uint32_t offset, const void *bytes,
                                 uint32_t length)
{
    assert(offset + length <= d->config_size);
    pthread_mutex_lock(&d->config_lock);
    memcpy(d->config + offset, bytes, length);
    d->config_generation++;
    pthread_mutex_unlock(&d->config_lock);
    if (atomic_load(&d->status) & VIRTIO_CONFIG_S_DRIVER_OK)
        raise_config_interrupt(d);
}

void virtio_device_config_copy(struct virtio_device *d, uint32_t offset, void *out, uint32_t length)
{
    assert(offset + length <= d->config_size);
    pthread_mutex_lock(&d->config_lock);
    memcpy(out, d->config + offset, length);
    pthread_mutex_unlock(&d->config_lock);
}

void virtio_device_call(struct virtio_device *d, void (*function)(void *opaque), void *opaque)
{
    pthread_mutex_lock(&d->lock);
    io_thread_call(d->io_thread, function, opaque);
    pthread_mutex_unlock(&d->lock);
}

// Called by the machine

static void device_reset(struct device *device)
{
    struct virtio_device *d = transport_from_device(device);
    pthread_mutex_lock(&d->lock);
    virtio_transport_reset(d);
    pthread_mutex_unlock(&d->lock);
    // This takes pci_bus.lock, which comes before `lock`.
    pci_function_reset(&d->function);
}

static void device_quiesce(struct device *device)
{
    struct virtio_device *d = transport_from_device(device);
    pthread_mutex_lock(&d->lock);
    transport_stop(d);
    pthread_mutex_unlock(&d->lock);
}

static void device_resume(struct device *device)
{
    struct virtio_device *d = transport_from_device(device);
    pthread_mutex_lock(&d->lock);
    if (atomic_load(&d->status) & VIRTIO_CONFIG_S_DRIVER_OK)
        virtio_transport_start(d);
    pthread_mutex_unlock(&d->lock);
}

struct transport_state {
    uint8_t status, isr, config_generation;
    uint16_t config_vector, queue_select, queue_count;
    uint32_t device_feature_select, driver_feature_select;
    uint64_t driver_features, features;
};

static const struct state_field transport_fields[] = {
    STATE_FIELD(STATE_U8, struct transport_state, status),
    STATE_FIELD(STATE_U8, struct transport_state, isr),
    STATE_FIELD(STATE_U8, struct transport_state, config_generation),
    STATE_FIELD(STATE_U16, struct transport_state, config_vector),
    STATE_FIELD(STATE_U16, struct transport_state, queue_select),
    STATE_FIELD(STATE_U16, struct transport_state, queue_count),
    STATE_FIELD(STATE_U32, struct transport_state, device_feature_select),
    STATE_FIELD(STATE_U32, struct transport_state, driver_feature_select),
    STATE_FIELD(STATE_U64, struct transport_state, driver_features),
    STATE_FIELD(STATE_U64, struct transport_state, features),
    {.name = NULL},
};

static const struct state_section transport_section = {
    .name = "virtio-pci", .version = 1, .fields = transport_fields};

static void device_save(struct device *device, struct byte_writer *writer)
{
    struct virtio_device *d = transport_from_device(device);
    pci_function_save(&d->function, writer);
    pthread_mutex_lock(&d->lock);
    assert(!d->started);
    struct transport_state state = {
        .status = atomic_load(&d->status),
        .isr = atomic_load(&d->isr),
        .config_generation = (uint8_t)d->config_generation,
        .config_vector = atomic_load(&d->config_vector),
        .queue_select = d->queue_select,
        .queue_count = (uint16_t)d->queue_count,
        .device_feature_select = d->device_feature_select,
        .driver_feature_select = d->driver_feature_select,
        .driver_features = d->driver_features,
        .features = d->features,
    };
    state_section_save(&transport_section, &state, writer);
    for (unsigned i = 0; i < d->queue_count; i++) {
        byte_writer_u16(writer, atomic_load(&d->queues[i].vector));
        virtqueue_save(&d->queues[i].ring, writer);
    }
    if (d->ops->save)
        d->ops->save(d, writer);
    pthread_mutex_unlock(&d->lock);
}

// Refuses states that no saved device can have.
static int transport_check_state(const struct virtio_device *d, const struct transport_state *s,
                                 struct error *err)
{
    bool features_ok = s->status & VIRTIO_CONFIG_S_FEATURES_OK;
    if (s->queue_count != d->queue_count)
        return error_set(err, ENOTSUP, "the saved device has %u queues, but this device has %u",
                         s->queue_count, d->queue_count);
    if (s->features & ~d->offered)
        return error_set(err, ENOTSUP,
                         "the guest uses features that aren't available on this host (0x%llx)",
                         (unsigned long long)(s->features & ~d->offered));
    if ((s->features != 0) != features_ok ||
        (features_ok &&
         (s->features != s->driver_features || !(s->features & VIRTIO_FEATURE_VERSION_1))))
        return error_set(err, EBADMSG, "the device status doesn't match the negotiated features");
    if ((s->status & VIRTIO_CONFIG_S_DRIVER_OK) && !features_ok)
        return error_set(err, EBADMSG, "the status bits are inconsistent");
    if (features_ok && d->ops->features_fit && !d->ops->features_fit((void *)d, s->features))
        return error_set(err, EBADMSG, "incompatible feature combination");
    if (s->config_vector > d->queue_count && s->config_vector != VIRTIO_MSI_NO_VECTOR)
        return error_set(err, EBADMSG, "interrupt vector out of range");
    return 0;
}

static int load_queue(struct virtio_device *d, struct virtio_queue *q, struct byte_reader *reader,
                      struct error *err)
{
    uint16_t vector = byte_reader_u16(reader);
    if (vector > d->queue_count && vector != VIRTIO_MSI_NO_VECTOR)
        return error_set(err, EBADMSG, "interrupt vector out of range");
    set_ring_features(d, &q->ring);
    int r = virtqueue_load(&q->ring, reader, err);
    if (r < 0)
        return r;
    if (q->ring.enabled &&
        (d->features == 0 ||
         q->ring.size > q->size_maximum)) // otherwise it would be served without negotiation
        return error_set(err, EBADMSG,
                         "an enabled queue is too large, or features were not negotiated");
    atomic_store(&q->vector, vector);
    return 0;
}

static int load_locked(struct virtio_device *d, struct byte_reader *reader, struct error *err)
{
    struct transport_state state = {0};
    int r = state_section_load(&transport_section, &state, reader, err);
    if (r == 0)
        r = transport_check_state(d, &state, err);
    if (r < 0)
        return r;
    d->device_feature_select = state.device_feature_select;
    d->driver_feature_select = state.driver_feature_select;
    d->driver_features = state.driver_features;
    d->features = state.features;
    d->queue_select = state.queue_select;
    for (unsigned i = 0; i < d->queue_count && r == 0; i++)
        r = load_queue(d, &d->queues[i], reader, err);
    if (r == 0 && d->ops->load)
        r = d->ops->load(d, reader, err);
    if (r < 0)
        return r;
    // After device->load(), which may have changed configuration bytes and thus the counter.
    d->config_generation = state.config_generation;
    atomic_store(&d->config_vector, state.config_vector);
    atomic_store(&d->isr, state.isr & (ISR_QUEUE | VIRTIO_PCI_ISR_CONFIG));
    atomic_store(&d->status, state.status);
    return 0;
}

static int device_load(struct device *device, struct byte_reader *reader, struct error *err)
{
    struct virtio_device *d = transport_from_device(device);
    pthread_mutex_lock(&d->lock);
    virtio_transport_reset(d);
    pthread_mutex_unlock(&d->lock);
    int r = pci_function_load(&d->function, reader, err);
    if (r == 0) {
        pthread_mutex_lock(&d->lock);
        r = load_locked(d, reader, err);
        if (r < 0)
            virtio_transport_reset(d);
        pthread_mutex_unlock(&d->lock);
    }
    if (r < 0)
        error_prefix(err, "%s '%s'", d->ops->kind, d->device.id);
    return r;
}

static void free_queues(struct virtio_queue *queues, unsigned count)
{
    for (unsigned i = 0; queues && i < count; i++)
        if (queues[i].event_fd >= 0)
            close(queues[i].event_fd);
    free(queues);
}

static void device_destroy(struct device *device)
{
    struct virtio_device *d = transport_from_device(device);
    pthread_mutex_lock(&d->lock);
    transport_stop(d);
    remove_doorbells(d);
    pthread_mutex_unlock(&d->lock);
    pci_bus_unplug(d->pci, &d->function);
    pthread_mutex_destroy(&d->config_lock);
    pthread_mutex_destroy(&d->lock);
    // The I/O thread may still handle an event of the device's backend, which looks at the queues.
    struct virtio_queue *queues = d->queues;
    unsigned queue_count = d->queue_count;
    d->ops->destroy(d);
    free_queues(queues, queue_count);
}

// Creation

static const struct pci_function_ops function_ops = {
    .bar_mapped = bar_mapped,
    .config_read = virtio_registers_config_read,
    .config_written = virtio_registers_config_written,
};

static int make_queues(struct virtio_device *d, unsigned queue_count, uint16_t queue_size)
{
    d->queues = calloc(queue_count, sizeof(*d->queues));
    if (!d->queues)
        return -ENOMEM;
    d->queue_count = queue_count;
    for (unsigned i = 0; i < queue_count; i++)
        d->queues[i].event_fd = -1;
    for (unsigned i = 0; i < queue_count; i++) {
        struct virtio_queue *q = &d->queues[i];
        virtqueue_init(&q->ring, d->machine->memory, &ring_owner);
        q->device = d;
        q->index = (uint16_t)i;
        q->size_maximum = q->ring.size = queue_size;
        atomic_store(&q->vector, VIRTIO_MSI_NO_VECTOR);
        q->event_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
        if (q->event_fd < 0)
            return -errno;
    }
    return 0;
}

static int make_function(struct virtio_device *d, uint8_t slot)
{
    const struct pci_identity identity = {
        .vendor = PCI_VENDOR_VIRTIO,
        .device = (uint16_t)(PCI_DEVICE_BASE + d->ops->virtio_id),
        .subsystem_vendor = PCI_VENDOR_VIRTIO,
        .subsystem = (uint16_t)(PCI_DEVICE_BASE + d->ops->virtio_id), // >= 0x40 (4.1.2.1)
        .revision = PCI_REVISION_MODERN,
        .class_code = d->ops->class_code,
    };
    pci_function_init(&d->function, &function_ops, d->device.id, &identity);
    pci_function_add_bar(&d->function, VIRTIO_BAR, VIRTIO_BAR_SIZE, &virtio_bar_handler, d);
    // One vector for each queue, and one for configuration changes.
    int r = pci_function_add_msix(&d->function, d->machine, d->queue_count + 1, VIRTIO_BAR,
                                  VIRTIO_MSIX_TABLE_OFFSET, VIRTIO_MSIX_PENDING_OFFSET);
    if (r == 0)
        r = virtio_registers_add_capabilities(d);
    if (r == 0)
        r = pci_bus_plug(d->pci, &d->function, slot);
    return r;
}

int virtio_device_init(struct virtio_device *d, const struct virtio_device_ops *ops,
                       const struct virtio_environment *env, uint64_t features,
                       unsigned queue_count, uint16_t queue_size, struct error *err)
{
    assert(queue_count > 0 && queue_count <= VIRTIO_QUEUES_LIMIT &&
           queue_size <= VIRTQUEUE_SIZE_LIMIT && d->config_size <= VIRTIO_CONFIG_LIMIT);
    d->ops = ops;
    d->device_ops = (struct device_ops){.kind = ops->kind,
                                        .reset = device_reset,
                                        .quiesce = device_quiesce,
                                        .resume = device_resume,
                                        .save = device_save,
                                        .load = device_load,
                                        .destroy = device_destroy};
    d->device.ops = &d->device_ops;
    snprintf(d->device.id, sizeof(d->device.id), "%s", env->id);
    d->machine = env->machine;
    d->pci = env->pci;
    d->io_thread = env->io_thread;
    d->offered = features | VIRTIO_TRANSPORT_FEATURES;
    atomic_store(&d->config_vector, VIRTIO_MSI_NO_VECTOR);
    pthread_mutex_init(&d->lock, NULL);
    pthread_mutex_init(&d->config_lock, NULL);
    int r = make_queues(d, queue_count, queue_size);
    if (r == 0)
        r = make_function(d, env->slot);
    if (r == 0)
        return 0;
    pci_bus_unplug(d->pci, &d->function);
    free_queues(d->queues, d->queue_count);
    pthread_mutex_destroy(&d->config_lock);
    pthread_mutex_destroy(&d->lock);
    return error_set_errno(err, -r, "cannot create %s '%s'", ops->kind, env->id);
}

// Public functions

bool virtio_device_is(const struct device *device)
{
    return device->ops->destroy == device_destroy;
}

unsigned virtio_device_queue_count(const struct device *device)
{
    return virtio_device_is(device) ? transport_from_device(device)->queue_count : 0;
}

bool virtio_device_has_ring_in(const struct device *device, uint64_t gpa, uint64_t length)
{
    for (unsigned i = 0; i < virtio_device_queue_count(device); i++)
        if (virtqueue_overlaps(&transport_from_device(device)->queues[i].ring, gpa, length))
            return true;
    return false;
}

uint64_t virtio_device_oldest_request(const struct device *device)
{
    struct virtio_device *d = virtio_device_is(device) ? transport_from_device(device) : NULL;
    return d && d->ops->oldest_request ? d->ops->oldest_request(d) : UINT64_MAX;
}

uint64_t virtio_device_stalled_since(const struct device *device)
{
    const uint64_t oldest = virtio_device_oldest_request(device);
    if (oldest == UINT64_MAX)
        return oldest;
    const uint64_t completed = transport_from_device(device)->slow_completion_ns;
    return MAX(oldest, completed);
}

uint8_t virtio_device_slot(const struct device *device)
{
    return transport_from_device(device)->function.slot;
}

struct io_thread *virtio_device_thread(const struct device *device)
{
    return transport_from_device(device)->io_thread;
}

bool virtio_device_counters(const struct device *device, unsigned queue,
                            struct virtio_queue_counters *counters)
{
    if (queue >= virtio_device_queue_count(device))
        return false;
    const struct virtio_queue *q = &transport_from_device(device)->queues[queue];
    *counters = (struct virtio_queue_counters){
        .requests = atomic_load_explicit(&q->ring.requests, memory_order_relaxed),
        .bytes = atomic_load_explicit(&q->bytes, memory_order_relaxed),
        .notifications = atomic_load_explicit(&q->notifications, memory_order_relaxed),
        .interrupts = atomic_load_explicit(&q->ring.interrupts, memory_order_relaxed),
        .suppressed = atomic_load_explicit(&q->ring.suppressed, memory_order_relaxed),
    };
    return true;
}
