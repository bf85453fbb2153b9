// The list of all kinds of virtio devices. virtio_device_init() refuses others.
#pragma once

#include "devices/virtio/pci_transport.h"

extern const struct virtio_device_ops virtio_blk_ops;
extern const struct virtio_device_ops virtio_net_ops;
extern const struct virtio_device_ops virtio_console_ops;
extern const struct virtio_device_ops virtio_serial_ops;
extern const struct virtio_device_ops virtio_rng_ops;
extern const struct virtio_device_ops virtio_balloon_ops;
extern const struct virtio_device_ops virtio_vsock_ops;
extern const struct virtio_device_ops virtio_fs_ops;
extern const struct virtio_device_ops virtio_gpu_ops;
extern const struct virtio_device_ops virtio_input_ops;

extern const struct virtio_device_ops *const virtio_device_kinds[];
