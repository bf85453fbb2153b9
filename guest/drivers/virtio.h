// The driver's side of virtio 1.x over PCI: finds and opens devices (4.1) and their split queues
// (2.7).
//
// The order of calls is virtio_open, virtqueue_open for each queue, virtio_ready. A queue belongs
// to the vCPU that opened it, which also gets its interrupts.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "guest/drivers/pci.h"
#include "guest/lib/cpu.h"

enum virtio_type {
    VIRTIO_NET = 1,
    VIRTIO_BLK = 2,
    VIRTIO_CONSOLE = 3,
    VIRTIO_RNG = 4,
    VIRTIO_BALLOON = 5,
    VIRTIO_GPU = 16,
    VIRTIO_VSOCK = 19,
    VIRTIO_MEM = 24,
};

#define VIRTIO_F_INDIRECT  (1ul << 28)
#define VIRTIO_F_EVENT_IDX (1ul << 29)
#define VIRTIO_F_VERSION_1 (1ul << 32)

struct virtio_common;

struct virtio_device {
    struct pci_device pci;
    struct pci_msix msix;
    volatile struct virtio_common *common;
    volatile uint8_t *notify, *config;
    uint32_t notify_multiplier;
    uint64_t offered, features;
};

bool virtio_is(const struct pci_device *device, enum virtio_type type);

// Opens the index-th device of a type. Negotiates those features of `wanted` that the device
// offers, and INDIRECT and EVENT_IDX unless `indirect=0` or `event_idx=0` is on the command line.
// Prints the reason if it fails.
bool virtio_open(struct virtio_device *device, enum virtio_type type, unsigned index,
                 uint64_t wanted);
void virtio_ready(struct virtio_device *device);
bool virtio_needs_reset(const struct virtio_device *device);

// Reads device configuration, and repeats the read if the generation changes meanwhile.
void virtio_config_read(const struct virtio_device *device, unsigned offset, void *to,
                        unsigned size);

enum { VIRTQUEUE_INDIRECT_MAX = 16 };

struct virtqueue_descriptor {
    uint64_t address;
    uint32_t size;
    uint16_t flags, next;
};

struct virtqueue {
    struct virtio_device *device;
    struct cpu *owner; // the vCPU that gets its interrupts
    uint16_t index, size;
    volatile struct virtqueue_descriptor *descriptors;
    volatile uint16_t *available, *used;                             // flags, index, ring...
    struct virtqueue_descriptor (*indirect)[VIRTQUEUE_INDIRECT_MAX]; // one table per head
    void **tokens;                                                   // indexed by head
    uint16_t *chain_length;                                          // indexed by head
    uint16_t free_head, free_count;
    uint16_t available_index, kicked_index, used_index;
    volatile uint16_t *notify;
    uint8_t vector;
    bool event_index, use_indirect, poll;
    uint64_t notifications; // sent
};

struct virtqueue_buffer {
    void *address;
    uint32_t size;
    bool device_writes;
};

// Sets up a queue with at most `size` entries (0: as many as the device offers), and an MSI-X
// vector of its own that interrupts this vCPU.
bool virtqueue_open(struct virtqueue *queue, struct virtio_device *device, uint16_t index,
                    uint16_t size);

// Adds a chain of buffers, of which those that the device reads come first. virtqueue_take()
// returns `token` with them. Returns false if the queue is full.
bool virtqueue_add(struct virtqueue *queue, const struct virtqueue_buffer *buffers, unsigned count,
                   void *token);

// Notifies the device of new buffers, unless it has disabled notifications.
void virtqueue_kick(struct virtqueue *queue);

// Takes back a chain that the device has used. Returns false if there is none.
bool virtqueue_take(struct virtqueue *queue, void **token, uint32_t *written);

// Sleeps (with poll=1: spins) until the device has used a chain, until the TSC passes `until` (0:
// no limit), or until any other interrupt arrives. Returns true if there is a used chain.
bool virtqueue_wait(struct virtqueue *queue, uint64_t until);
bool virtqueue_has_used(const struct virtqueue *queue);
uint64_t virtqueue_interrupts(const struct virtqueue *queue);
