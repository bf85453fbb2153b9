// A graphics card without 3D, with one screen and a cursor (virtio 1.2, 5.7).
//
// Threads: commands on the I/O thread; the functions below on any thread. The device's own mutex
// guards the pictures and what is shown. Nothing is called while it is held.
#pragma once

#include "devices/screen/picture.h"
#include "devices/virtio/virtio.h"

struct virtio_gpu_options {
    void (*changed)(void *opaque); // the screen may show something else now; any thread
    void *opaque;
};

int virtio_gpu_create(struct device **device, const struct virtio_environment *env,
                      const struct virtio_gpu_options *options, struct error *err);
// False until the driver shows its first picture after a reset.
bool virtio_gpu_size(struct device *device, struct picture_size *size);
// Copies the first `width` pixels of a row, with the cursor. What is outside the picture is black.
void virtio_gpu_read_row(struct device *device, uint32_t y, uint32_t width, uint32_t *row);
// Tells the driver which size the screen should have. The guest decides whether it changes.
void virtio_gpu_prefer_size(struct device *device, struct picture_size size);
