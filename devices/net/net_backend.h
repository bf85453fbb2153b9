// The interface between virtio-net and the host's network.
//
// Each frame starts with a 12-byte virtio-net header (virtio 1.2, 5.1.6, little-endian), whichever
// offloads are on. All functions except create and destroy run on the device's I/O thread.
#pragma once

#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>
#include <sys/uio.h>

#include "base/error.h"
#include "devices/connection_state.h"

enum {
    NET_HEADER_SIZE = 12,
    NET_QUEUE_PAIRS_LIMIT = 8,
    NET_FRAME_LIMIT = 65550,
    NET_MTU_LEAST = 68
};

// Work on frames that one side may leave to the other.
enum net_offload {
    NET_OFFLOAD_CHECKSUM = 1 << 0, // frames with partial checksums
    NET_OFFLOAD_TSO4 = 1 << 1,     // large TCP segments over IPv4
    NET_OFFLOAD_TSO6 = 1 << 2,
    NET_OFFLOAD_ECN = 1 << 3, // with TSO: segments with ECN
};

struct net_backend;

struct net_backend_ops {
    // The descriptor that becomes readable when frames arrive on this queue.
    int (*receive_fd)(struct net_backend *backend, unsigned queue);
    // Receives one frame with its header: bytes, or -errno; -EAGAIN if there is none. A frame that
    // does not fit is truncated.
    ssize_t (*receive)(struct net_backend *backend, unsigned queue, const struct iovec *iov,
                       unsigned count);
    // Makes the frame that receive() has just returned the next one again; NULL if it can't.
    void (*put_back)(struct net_backend *backend);
    // Queues a copy of a frame with its header, which receive() returns on queue 0 before all new
    // frames. Drops it if too many wait. NULL if the backend can't.
    void (*inject)(struct net_backend *backend, const uint8_t *frame, size_t length);
    // Sends one frame with its header: bytes, or -errno.
    ssize_t (*send)(struct net_backend *backend, unsigned queue, const struct iovec *iov,
                    unsigned count);
    // Sets which offloads received frames may use (enum net_offload). 0 or -errno.
    int (*set_receive_offloads)(struct net_backend *backend, unsigned offloads);
    // Enables or disables one queue; NULL for a backend with a single queue. 0 or -errno.
    int (*enable_queue)(struct net_backend *backend, unsigned queue, bool enabled);
    // Updates `connection` without a transfer; NULL if it is always up to date. Any thread.
    void (*probe)(struct net_backend *backend);
    // Frees the backend and closes its descriptors.
    void (*destroy)(struct net_backend *backend);
};

struct net_backend {
    const struct net_backend_ops *ops;
    unsigned queue_pairs;      // >= 1
    unsigned send_offloads;    // offloads that frames passed to send() may use (enum net_offload)
    unsigned receive_offloads; // offloads that set_receive_offloads() accepts
    uint16_t mtu;              // 0 = unknown
    struct connection_state *connection; // NULL if the backend needs no connection
};
