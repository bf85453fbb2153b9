// virtio-net (virtio 1.2, 5.1): a NIC that sends and receives frames through a net
// backend. It has as many queue pairs as the backend.
#pragma once

#include "base/bytes.h"
#include "devices/net/net_addressing.h"
#include "devices/net/net_backend.h"
#include "devices/rate_limiter.h"
#include "devices/virtio/virtio.h"

struct virtio_net_options {
    struct net_backend *backend; // belongs to the device after a successful create
    uint8_t mac[6];
    bool link_down;
    struct rate_limits limits;
    struct net_addressing addressing;
};

int virtio_net_create(struct device **device, const struct virtio_environment *env,
                      const struct virtio_net_options *config, struct error *err);
// Plugs the cable in or out. While it is out, frames are dropped. On the main thread.
void virtio_net_set_link(struct device *device, bool up);
// Whether the cable is plugged in. On the main thread.
bool virtio_net_link_is_up(struct device *device);
// The backend, which the device owns.
struct net_backend *virtio_net_backend(struct device *device);
// NULL where the backend needs none. As long as the device lives.
struct connection_state *virtio_net_connection(struct device *device);
// Asks the guest's driver to announce its addresses after a migration. On the main thread. False if
// the driver cannot do it.
bool virtio_net_announce(struct device *device);
// Announces the NIC's address, in place of the guest, and makes the host's gateway announce its
// own address to the guest. On the main thread.
void virtio_net_announce_for_guest(struct device *device);
// Takes the link down if the loaded state is from a network with other addresses, and returns
// whether it has done so. Call virtio_net_end_renewal() when the guest has had time to notice. The
// saved state never has a link that is down for this reason. On the main thread.
bool virtio_net_begin_renewal(struct device *device);
// Brings the link up again, unless virtio_net_set_link() was called meanwhile.
void virtio_net_end_renewal(struct device *device);

// Whether the driver has chosen offloads or an MTU, which only a tap offers. On the main thread.
bool virtio_net_needs_tap(struct device *device);

// These two carry the frames that wait at a tap to the target of a migration. They do nothing for
// other backends. A frame has its virtio header, and follows its length (u32). On the main thread.
//
// Appends the waiting frames for the NIC itself, until `frames` has `limit` bytes or more. The
// device is quiesced.
void virtio_net_take_waiting(struct device *device, struct byte_writer *frames, size_t limit);
// Passes frames to the guest, before those that wait here. Ignores malformed ones.
void virtio_net_inject(struct device *device, struct byte_reader *frames);

// Frames that did not reach the guest or the network. Any thread.
struct virtio_net_drops {
    uint64_t received, sent;
};
void virtio_net_drops(const struct device *device, struct virtio_net_drops *drops);

// Each frame counts as an operation, also a large one that is segmented later. The limits apply to
// each direction separately. Incoming frames wait in the backend. On the main thread; 0 or -errno.
int virtio_net_set_limits(struct device *device, const struct rate_limits *limits);
// How many times frames had to wait for the limits. Any thread.
uint64_t virtio_net_throttled(const struct device *device);
