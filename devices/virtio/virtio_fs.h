// virtio-fs (virtio 1.2, 5.11): a folder of the host in the guest. The guest sends requests of FUSE
// (linux/fuse.h), and virtiofsd answers them. The device checks and copies both
// (devices/virtio/fs_server.h).
//
// Requests have no state in the device. But virtiofsd knows which files the guest has open, so the
// device cannot be migrated. After a reset, the device ends the session in virtiofsd, and the guest
// can mount the folder again.
//
// If virtiofsd exits or violates the protocol, all requests fail with ENOTCONN from then on, until
// the machine is stopped and started again: a new virtiofsd wouldn't know the files that the guest
// has open. The machine continues.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "devices/connection_state.h"
#include "devices/virtio/fs_server.h"
#include "devices/virtio/virtio.h"

enum { VIRTIO_FS_TAG_LIMIT = 36 }; // bytes, without a terminating zero

struct virtio_fs_options {
    const char *tag;              // the name by which the guest mounts the folder
    struct fs_server_files files; // on success they belong to the device
    // All requests are made as this user, and as the group with the same number, because virtiofsd
    // can act as no others. 0: as the user in the guest that makes them.
    uint32_t user;
};

int virtio_fs_create(struct device **device, const struct virtio_environment *env,
                     const struct virtio_fs_options *options, struct error *err);
// Whether the device is still connected to virtiofsd.
struct connection_state *virtio_fs_connection(struct device *device);
