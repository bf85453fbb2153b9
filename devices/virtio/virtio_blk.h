// virtio-blk (virtio 1.2, 5.2): a disk whose data is in a block backend.
#pragma once

#include "devices/block/block_backend.h"
#include "devices/rate_limiter.h"
#include "devices/virtio/latency.h"
#include "devices/virtio/virtio.h"

enum { VIRTIO_BLK_SERIAL_SIZE = 20, VIRTIO_BLK_QUEUES_LIMIT = 64 };

struct virtio_blk_options {
    struct block_backend *backend; // belongs to the device after a successful create
    const char *serial;            // the answer to GET_ID, truncated to 20 bytes; NULL = env->id
    unsigned queues;               // 0 = 1
    bool write_through;            // a write completes only when it's durable
    struct rate_limits limits;
};

int virtio_blk_create(struct device **device, const struct virtio_environment *env,
                      const struct virtio_blk_options *config, struct error *err);
// The size in bytes, as the guest sees it. Any thread.
uint64_t virtio_blk_size(const struct device *device);
// Reads the size of the image again after it has changed, and notifies the guest. On the main
// thread.
int virtio_blk_refresh_size(struct device *device, struct error *err);
// Makes the backend read its own data again (block_backend_ops.reload). On the main thread, while
// the device is quiesced.
int virtio_blk_reload(struct device *device, struct error *err);

// Marks everything in `changes` that the guest writes from now on; NULL ends that. The guest can
// add only so many marked bytes per second; 0: no limit. On the main thread.
void virtio_blk_track(struct device *device, struct block_changes *changes,
                      uint64_t bytes_per_second);
// The same for the write-back of the host's cache, independently of that. A write is marked when it
// starts. Any thread.
void virtio_blk_track_cache(struct device *device, struct block_changes *changes,
                            uint64_t bytes_per_second);
// The same as virtio_blk_track() for the disk's map of changes, independently of the others.
struct change_map;
void virtio_blk_set_change_map(struct device *device, struct change_map *map,
                               uint64_t bytes_per_second);

enum virtio_blk_latency { VIRTIO_BLK_READS, VIRTIO_BLK_WRITES, VIRTIO_BLK_FLUSHES };
// The latency of requests, from the pop of a chain until it is pushed back. Flushes include
// discards and write zeroes. Any thread.
void virtio_blk_latency(const struct device *device, enum virtio_blk_latency kind,
                        struct latency_snapshot *snapshot);

// The number of requests that failed on the host. Each one was an I/O error for the guest. Any
// thread.
uint64_t virtio_blk_errors(const struct device *device);
// Returns the latest (positive) errno if, at `now_ns` (CLOCK_MONOTONIC), the host's storage has
// been failing some or all requests for `duration_ns`. Otherwise returns 0. Any thread.
int virtio_blk_lasting_error(const struct device *device, uint64_t now_ns, uint64_t duration_ns);
// The number of requests that wait for the host's storage now. Any thread.
unsigned virtio_blk_waiting(const struct device *device);

// Every request counts as an operation. The data of reads and writes counts as bytes. On the main
// thread; 0 or -errno.
int virtio_blk_set_limits(struct device *device, const struct rate_limits *limits);
// How many times requests had to wait for the limits. Any thread.
uint64_t virtio_blk_throttled(const struct device *device);
