// The inside of virtio-net, shared by the device and its receivers. Users include virtio_net.h.
#pragma once

#include <linux/if_ether.h>
#include <linux/virtio_net.h>

#include "devices/virtio/pci_transport.h"
#include "devices/virtio/virtio_net.h"

#define NET_F_CSUM           VIRTIO_FEATURE(VIRTIO_NET_F_CSUM)
#define NET_F_GUEST_CSUM     VIRTIO_FEATURE(VIRTIO_NET_F_GUEST_CSUM)
#define NET_F_MTU            VIRTIO_FEATURE(VIRTIO_NET_F_MTU)
#define NET_F_MAC            VIRTIO_FEATURE(VIRTIO_NET_F_MAC)
#define NET_F_GUEST_TSO4     VIRTIO_FEATURE(VIRTIO_NET_F_GUEST_TSO4)
#define NET_F_GUEST_TSO6     VIRTIO_FEATURE(VIRTIO_NET_F_GUEST_TSO6)
#define NET_F_GUEST_ECN      VIRTIO_FEATURE(VIRTIO_NET_F_GUEST_ECN)
#define NET_F_HOST_TSO4      VIRTIO_FEATURE(VIRTIO_NET_F_HOST_TSO4)
#define NET_F_HOST_TSO6      VIRTIO_FEATURE(VIRTIO_NET_F_HOST_TSO6)
#define NET_F_HOST_ECN       VIRTIO_FEATURE(VIRTIO_NET_F_HOST_ECN)
#define NET_F_MRG_RXBUF      VIRTIO_FEATURE(VIRTIO_NET_F_MRG_RXBUF)
#define NET_F_STATUS         VIRTIO_FEATURE(VIRTIO_NET_F_STATUS)
#define NET_F_CTRL_VQ        VIRTIO_FEATURE(VIRTIO_NET_F_CTRL_VQ)
#define NET_F_GUEST_ANNOUNCE VIRTIO_FEATURE(VIRTIO_NET_F_GUEST_ANNOUNCE)
#define NET_F_MQ             VIRTIO_FEATURE(VIRTIO_NET_F_MQ)
#define NET_F_CTRL_MAC_ADDR  VIRTIO_FEATURE(VIRTIO_NET_F_CTRL_MAC_ADDR)

// Header of a frame (virtio 1.2, 5.1.6).
enum {
    HEADER_FLAGS = offsetof(struct virtio_net_hdr_v1, flags),
    HEADER_GSO_TYPE = offsetof(struct virtio_net_hdr_v1, gso_type),
    HEADER_NUM_BUFFERS = offsetof(struct virtio_net_hdr_v1, num_buffers),
};

enum {
    NET_QUEUE_SIZE = 256,
    // Each receiver keeps popped buffers for at least the largest frame. So each descriptor is read
    // only once, even if its buffer is used after several reads.
    NET_RECEIVE_BUFFERS = 128,
    NET_RECEIVE_SEGMENTS = 2 * VIRTQUEUE_CHAIN_LIMIT,
};

struct virtio_net;

// A receive buffer of the guest that was popped and is not used yet.
struct net_buffer {
    uint16_t head;
    uint16_t segments; // its entries in net_receiver.iov, after those of earlier buffers
    uint32_t bytes;
};

// A receive queue and its queue of the backend. On the I/O thread.
struct net_receiver {
    struct virtio_net *net;
    unsigned pair;
    struct io_watch *watch; // NULL while the pair is disabled
    bool paused;            // the watch is paused: there are no buffers
    unsigned buffer_count, segment_count;
    size_t bytes; // in all buffers
    struct net_buffer buffers[NET_RECEIVE_BUFFERS];
    struct iovec iov[NET_RECEIVE_SEGMENTS + 1]; // plus one entry for the spill
    uint64_t gpa[NET_RECEIVE_SEGMENTS];
    // The spill: data that did not fit into the buffers. A frame that needs more buffers waits
    // here. It has `held` bytes, of which `held_in_buffers` are already in the guest's buffers.
    size_t held, held_in_buffers;
    uint8_t spill[NET_HEADER_SIZE + NET_FRAME_LIMIT];
};

struct virtio_net {
    struct virtio_device virtio; // first
    struct net_backend *backend;
    // On the I/O thread.
    struct net_receiver *receivers; // backend->queue_pairs of them
    struct virtqueue_chain chain;   // the frame that is sent, or the command that runs
    uint16_t active_pairs;
    bool link_up;
    struct net_addressing addressing;
    bool needs_renewal; // the loaded state is from a network with other addresses
    bool is_renewing;   // the link is down for that reason
    uint8_t mac[6]; // the NIC's own address. The driver may set another one until the next reset
    // One limiter for each direction, shared by all pairs.
    struct rate_limiter receive_limiter, send_limiter;
    _Atomic uint64_t receive_drops, send_drops;
};

// Starts and stops receiving on a pair. 0 or -errno.
int net_receiver_start(struct net_receiver *receiver);
void net_receiver_stop(struct net_receiver *receiver);
// Receives the frames that have arrived, and then waits for more. True: there may be more now.
bool net_receiver_serve(struct net_receiver *receiver);
