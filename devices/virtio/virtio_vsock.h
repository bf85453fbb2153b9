// virtio-vsock (virtio 1.2, 5.10) with stream sockets only: connections between the guest and Unix
// sockets of the host.
//
// Host to guest: a client connects to the listening socket and sends "CONNECT PORT\n". When the
// guest has accepted, the client reads "OK HOST_PORT\n" and then the guest's data.
//
// Guest to host: for a connection to port P of the host (CID 2), the device sends a request to the
// connector, which answers with a connected descriptor.
//
// Everything is limited: the number of connections, the data that is buffered for a slow reader on
// the host, and the resets that wait for the guest's buffers. While the limit of resets is reached,
// the device accepts nothing from the guest.
//
// Connections end with a migration. The transport reset event notifies the guest.
#pragma once

#include <stdint.h>

#include "devices/virtio/virtio.h"

enum {
    VIRTIO_VSOCK_GUEST_CID_MIN = 3,
    VIRTIO_VSOCK_CONNECTIONS = 256,
};

// Messages on the connector's descriptor, a SOCK_SEQPACKET socket. Each request is answered in
// order, with the same id and either 0 and a descriptor, or an errno.
struct virtio_vsock_connect {
    uint32_t id, port;
};
struct virtio_vsock_connected {
    uint32_t id;
    int32_t error;
};

struct virtio_vsock_options {
    uint32_t cid;  // the guest's address
    int listen_fd; // on success both belong to the device
    int connector_fd;
};

int virtio_vsock_create(struct device **device, const struct virtio_environment *env,
                        const struct virtio_vsock_options *config, struct error *err);
// The current number of connections. Any thread.
unsigned virtio_vsock_connections(const struct device *device);
