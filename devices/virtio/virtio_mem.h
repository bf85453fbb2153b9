// virtio-mem (virtio 1.2, 5.15): the host requests an amount of additional memory, and the guest's
// driver plugs or unplugs blocks of the pluggable RAM region until it has that amount.
//
// The region records which blocks are plugged (devices/guest_memory.h), so the device's only state
// is the requested size. Unplugging halts the machine, which an I/O thread can't do. A request
// therefore remains in the ring until the main thread has handled it, and is never in flight.
//
// Threads: call all functions on the main thread.
#pragma once

#include "devices/virtio/virtio.h"

struct virtio_mem_options {
    uint64_t requested; // bytes, in whole blocks; a loaded state can't request more
    // Asks for a call of virtio_mem_serve(). Runs on the I/O thread.
    void (*wake)(void *opaque);
    // Plugs or unplugs `count` blocks from `first` on, and may quiesce the device to do so. Returns
    // 0, or -errno if nothing changed and the driver should try again later.
    int (*change)(void *opaque, unsigned first, unsigned count, bool plug);
    void *opaque;
};

// The machine's memory must have a pluggable region.
int virtio_mem_create(struct device **device, const struct virtio_environment *env,
                      const struct virtio_mem_options *options, struct error *err);
// Handles the driver's next request, if there is one and the device isn't quiesced.
void virtio_mem_serve(struct device *device);
// Sets the requested size in bytes, which is whole blocks within the region. This also interrupts
// the driver, so repeating a request makes it retry immediately.
void virtio_mem_request(struct device *device, uint64_t bytes);
uint64_t virtio_mem_requested(struct device *device);
bool virtio_mem_has_driver(struct device *device);
