// The virtio PCI transport (virtio 1.2, 4.1; modern devices only), and the interface that each kind
// of device implements.
//
//   BAR 0   0x0000 common configuration   0x1000 ISR   0x2000 device configuration
//           0x3000 notifications, 4 bytes a queue      0x4000 MSI-X table   0x6000 pending bits
//
// Threads and locks:
// - `lock` guards the registers, that is what the driver has programmed. vCPU threads take it for
//   register accesses, and the main thread for resets and similar calls.
// - While the device is `started`, its queues and all data for serving them belong to the I/O
//   thread. To change them, other threads hold `lock` and call io_thread_call(). So the I/O thread
//   never takes `lock`: the registers that it needs (status, vectors) are atomic, or copied at the
//   start.
// - `config_lock` guards the bytes of the device configuration, which both sides write. Nothing is
//   called while it is held.
// Lock order: pci_bus.lock, lock, config_lock.
//
// Life cycle of the queues: the driver enables them -> DRIVER_OK starts the device -> quiesce stops
// it, with nothing in flight -> resume starts it again ... -> reset stops it and disables the
// queues.
#pragma once

#include <linux/virtio_config.h>
#include <linux/virtio_pci.h>
#include <pthread.h>
#include <stdatomic.h>

#include "base/log.h"
#include "devices/virtio/queue.h"
#include "devices/virtio/virtio.h"

enum {
    VIRTIO_BAR = 0,
    VIRTIO_BAR_SIZE = 0x8000,
    VIRTIO_COMMON_OFFSET = 0x0000,
    VIRTIO_ISR_OFFSET = 0x1000,
    VIRTIO_DEVICE_OFFSET = 0x2000,
    VIRTIO_NOTIFY_OFFSET = 0x3000,
    VIRTIO_NOTIFY_MULTIPLIER = 4,
    VIRTIO_MSIX_TABLE_OFFSET = 0x4000,
    VIRTIO_MSIX_PENDING_OFFSET = 0x6000,

    VIRTIO_QUEUES_LIMIT = 128,
    VIRTIO_CONFIG_LIMIT = 128,
};

#define VIRTIO_FEATURE(bit) (UINT64_C(1) << (bit))
// Features that the transport offers for every device (virtio 1.2, 6).
#define VIRTIO_FEATURE_INDIRECT    VIRTIO_FEATURE(VIRTIO_RING_F_INDIRECT_DESC)
#define VIRTIO_FEATURE_EVENT_INDEX VIRTIO_FEATURE(VIRTIO_RING_F_EVENT_IDX)
#define VIRTIO_FEATURE_VERSION_1   VIRTIO_FEATURE(VIRTIO_F_VERSION_1)
#define VIRTIO_FEATURE_RING_RESET  VIRTIO_FEATURE(VIRTIO_F_RING_RESET)
#define VIRTIO_TRANSPORT_FEATURES                                                                  \
    (VIRTIO_FEATURE_INDIRECT | VIRTIO_FEATURE_EVENT_INDEX | VIRTIO_FEATURE_VERSION_1 |             \
     VIRTIO_FEATURE_RING_RESET)

struct virtio_device;

// Implements one kind of device. `kind`, `virtio_id` and `class_code` are constants.
struct virtio_device_ops {
    const char *kind;
    uint16_t virtio_id;  // virtio 1.2, 5
    uint32_t class_code; // PCI base class, subclass, interface

    // Under `lock`. Whether the device supports this combination of features, all of which were
    // offered. NULL = always.
    bool (*features_fit)(struct virtio_device *device, uint64_t features);
    // Under `lock`. The driver wrote device configuration. NULL: such writes are ignored.
    void (*config_write)(struct virtio_device *device, uint32_t offset, unsigned length,
                         uint64_t value);

    // On the I/O thread, when the features are negotiated and the queues are enabled. Starts
    // watching descriptors other than the queues'. After an -errno the device needs a reset. NULL =
    // nothing to do.
    int (*start)(struct virtio_device *device);
    // On the I/O thread. Returns when nothing is in flight (every popped chain was completed or
    // rewound) and no watch is left. Also called after a failed start. NULL = nothing to do.
    void (*stop)(struct virtio_device *device);
    // On the I/O thread, before a reset, if the device is stopped and `holding`. Completes the
    // requests that are held. NULL if it can't.
    void (*cancel)(struct virtio_device *device);
    // On the I/O thread, after a notification. Serves at most VIRTQUEUE_TURN chains. True: there
    // may be more, call it again.
    bool (*serve)(struct virtio_device *device, unsigned queue);
    // Implements virtio_device_oldest_request(). NULL if `stop` never waits for storage.
    uint64_t (*oldest_request)(struct virtio_device *device);

    // Resets the device's own data, while it is stopped. Transport and queues are reset elsewhere.
    // NULL = nothing to do.
    void (*reset)(struct virtio_device *device);
    // Forgets what belongs to a queue that is reset, alone or with the device, while the device is
    // stopped. NULL = nothing to do.
    void (*reset_queue)(struct virtio_device *device, unsigned queue);
    // The device's own state, while it is stopped. Both are NULL for a device without state.
    void (*save)(struct virtio_device *device, struct byte_writer *writer);
    int (*load)(struct virtio_device *device, struct byte_reader *reader, struct error *err);
    // Frees the device's struct and what it owns. The device is stopped and unplugged.
    void (*destroy)(struct virtio_device *device);
};

struct virtio_queue {
    struct virtqueue ring; // first: the owner's callbacks get back from here
    struct virtio_device *device;
    uint16_t index;
    uint16_t size_maximum;
    int event_fd; // signaled by the doorbell, by register writes and by the device itself
    struct io_watch *watch;
    bool doorbell; // registered with the machine, at device->bar_address; guarded by device->lock
    bool rung;     // the device itself signaled event_fd: not counted as a notification. On the I/O
                   // thread.
    _Atomic uint16_t vector;
    _Atomic uint64_t notifications, bytes;
};

// The first member of each virtio device's struct.
struct virtio_device {
    struct device device;
    struct device_ops device_ops; // device.ops points here
    struct pci_function function;
    const struct virtio_device_ops *ops;
    struct machine_bus *machine;
    struct pci_bus *pci;
    struct io_thread *io_thread;
    uint64_t offered; // features

    pthread_mutex_t lock;
    // Guarded by `lock`.
    uint32_t device_feature_select, driver_feature_select;
    uint64_t driver_features; // as written; valid from FEATURES_OK on
    uint16_t queue_select;
    bool started;
    bool holding; // since it was stopped: requests are held (devices/block/block_backend.h)
    bool bar_is_mapped;
    uint64_t bar_address;
    _Atomic uint64_t slow_completion_ns; // when a request that took a second or more last completed
    struct log_limit doorbell_log_limit;

    _Atomic uint8_t status;
    _Atomic uint8_t isr;
    _Atomic uint16_t config_vector;
    uint64_t features; // negotiated; fixed while started

    pthread_mutex_t config_lock;
    // Guarded by `config_lock`.
    uint8_t config[VIRTIO_CONFIG_LIMIT];
    uint8_t config_generation;
    uint32_t config_size; // fixed

    struct virtio_queue *queues;
    unsigned queue_count;
    uint8_t pci_config_window; // config offset of the PCI configuration access capability
    _Atomic unsigned failures; // number of failures that were logged
};

// Creates everything up to the PCI slot. The device's struct starts with `device` and is zeroed,
// except its own members and device->config (with config_size), which must be set before: the
// device is in use when this returns. Offers `features` in addition to the transport's. There are
// `queue_count` queues of up to `queue_size` entries. On failure nothing is left.
int virtio_device_init(struct virtio_device *device, const struct virtio_device_ops *ops,
                       const struct virtio_environment *env, uint64_t features,
                       unsigned queue_count, uint16_t queue_size, struct error *err);

static inline bool virtio_device_has(const struct virtio_device *device, uint64_t feature)
{
    return (device->features & feature) != 0;
}
// Changes device configuration bytes and notifies a running driver. Any thread.
void virtio_device_config_change(struct virtio_device *device, uint32_t offset, const void *bytes,
                                 uint32_t length);
// Copies device configuration bytes. Any thread.
void virtio_device_config_copy(struct virtio_device *device, uint32_t offset, void *out,
                               uint32_t length);
// Sets NEEDS_RESET and interrupts the driver. Any thread.
void virtio_device_fail(struct virtio_device *device, const char *why);
// Runs function(opaque) on the I/O thread and waits for it. For commands of the main thread. The
// device cannot start or stop in the meantime; device->started holds its state.
void virtio_device_call(struct virtio_device *device, void (*function)(void *opaque), void *opaque);

// Makes the I/O thread serve the queue again soon.
void virtio_queue_ring(struct virtio_queue *queue);
// Counts transferred bytes. On the I/O thread.
void virtio_queue_count_bytes(struct virtio_queue *queue, uint64_t bytes);
static inline struct virtqueue *virtio_device_ring(struct virtio_device *device, unsigned queue)
{
    return &device->queues[queue].ring;
}
