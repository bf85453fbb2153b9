// Virtio devices, as the machine sees them: what it passes to create them, and their counters.
//
// Each virtio_*_create() creates a device, plugs it into the PCI bus and returns a `struct device`,
// which the machine treats like any other (devices/device.h). On success the device owns the
// backends and descriptors in its configuration. On failure nothing is left, and they stay the
// caller's.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "base/io_thread.h"
#include "devices/device.h"
#include "devices/machine_ops.h"
#include "devices/pci.h"

struct virtio_environment {
    struct machine_bus *machine;
    struct pci_bus *pci;
    struct io_thread *io_thread; // serves all queues of the device; must outlive it
    const char *id;              // "disk0": goes to device->id
    uint8_t slot;                // PCI slot; 0 = the lowest free one
};

// Counters of a queue since the device was created.
struct virtio_queue_counters {
    uint64_t requests;      // descriptor chains completed
    uint64_t bytes;         // payload, both directions
    uint64_t notifications; // notifications that reached the device
    uint64_t interrupts;    // sent to the driver
    uint64_t suppressed;    // not sent, because the driver had asked for none
};

// Whether a virtio_*_create() function returned this device.
bool virtio_device_is(const struct device *device);
unsigned virtio_device_queue_count(const struct device *device);
// Whether an enabled queue of a quiesced device has a ring in [gpa, gpa + length).
bool virtio_device_has_ring_in(const struct device *device, uint64_t gpa, uint64_t length);
// When the oldest request that's waiting for storage arrived, in ns of CLOCK_MONOTONIC, or
// UINT64_MAX if there is none. Any thread, even while the I/O thread hangs.
uint64_t virtio_device_oldest_request(const struct device *device);
// Like virtio_device_oldest_request(), but the time restarts whenever a slow request completes, so
// storage that is working through a long queue doesn't count as stalled.
uint64_t virtio_device_stalled_since(const struct device *device);
// Its PCI slot and the thread that serves its queues.
uint8_t virtio_device_slot(const struct device *device);
struct io_thread *virtio_device_thread(const struct device *device);
// Any thread. False if there is no such queue.
bool virtio_device_counters(const struct device *device, unsigned queue,
                            struct virtio_queue_counters *counters);
