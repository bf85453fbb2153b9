// virtio-console (virtio 1.2, 5.3) with one port.
//
// Output: the device passes bytes to the sink on its I/O thread. If the sink accepts only part of
// them, it gets no more until virtio_console_output_ready() is called. In the meantime the data
// stays in the guest's buffers. So a slow reader slows the guest, and nothing is lost or buffered
// without limit.
//
// Input: virtio_console_input() accepts what fits into a small buffer and returns the number of
// bytes.
#pragma once

#include "devices/virtio/virtio.h"

struct virtio_console_options {
    // Accepts up to `length` bytes of output and returns how many. On the I/O thread.
    size_t (*output)(void *opaque, const void *bytes, size_t length);
    // Input can be accepted again, after virtio_console_input() did not accept everything. On the
    // I/O thread. May be NULL.
    void (*input_ready)(void *opaque);
    void *opaque;
};

int virtio_console_create(struct device **device, const struct virtio_environment *env,
                          const struct virtio_console_options *config, struct error *err);
// The sink has capacity again. Any thread; an extra call does no harm.
void virtio_console_output_ready(struct device *device);
// Input for the guest. Returns how many bytes were accepted. Any thread.
size_t virtio_console_input(struct device *device, const void *bytes, size_t length);
