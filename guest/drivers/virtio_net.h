// virtio-net (virtio 1.2, 5.1) with one pair of queues.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "guest/drivers/virtio.h"

enum {
    NET_QUEUE = 256,
    NET_HEADER = 12,
    NET_BUFFER = 4096,
    NET_FRAME_MAX = NET_BUFFER - NET_HEADER,
    NET_BIG_FRAME = 65536 - NET_HEADER, // size of a transmit buffer with segmentation
};

struct net {
    struct virtio_device device;
    struct virtqueue receive, transmit;
    uint8_t mac[6];
    uint16_t mtu;
    bool segments;     // TCP segmentation offload is negotiated, in both directions
    bool merges;       // a received frame can be spread over several buffers
    uint32_t capacity; // of a transmit buffer
    uint8_t *free_frames[NET_QUEUE];
    unsigned free_count;
};

struct net_frame {
    uint8_t *bytes; // the part in the first buffer
    uint32_t size;  // size of that part
    uint32_t total; // size of the whole frame
    void *buffers[17];
    unsigned buffer_count;
};

// Opens the index-th NIC. `gso=1` on the command line enables large frames, if the device
// can segment them.
bool net_open(struct net *net, unsigned index);

// Takes a received frame, which must be returned with net_release(). Returns false if there is
// none.
bool net_receive(struct net *net, struct net_frame *frame);
void net_release(struct net *net, const struct net_frame *frame);

// Returns a buffer for a frame to send, or NULL if all are in flight. Each buffer must be sent:
// otherwise it is lost.
uint8_t *net_frame_begin(struct net *net);

// Sends a frame from net_frame_begin(); call the queue's virtqueue_kick() afterwards. If `segment`
// isn't 0, the frame is TCP over IPv4 without options. The device then splits it into segments with
// that many bytes of payload, and fills in the checksums.
void net_send(struct net *net, uint8_t *frame, uint32_t size, uint16_t segment);
void net_kick(struct net *net);
