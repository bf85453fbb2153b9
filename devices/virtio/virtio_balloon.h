// virtio-balloon (virtio 1.2, 5.5): the guest returns pages to the host, on request (inflating) and
// whenever pages are free (free page reporting).
//
// A returned page is discarded immediately (guest_memory_discard()). If the guest uses it again, it
// reads as zero, or as the snapshot file that it was restored from. So deflating needs no work on
// the host.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "devices/virtio/virtio.h"

// Statistics by their tags (5.5.6.3). Values are bytes, except for counters of events.
enum virtio_balloon_statistic {
    BALLOON_SWAPPED_IN,
    BALLOON_SWAPPED_OUT,
    BALLOON_MAJOR_FAULTS,
    BALLOON_MINOR_FAULTS,
    BALLOON_FREE,
    BALLOON_TOTAL,
    BALLOON_AVAILABLE,
    BALLOON_DISK_CACHES,
    BALLOON_HUGE_PAGES,
    BALLOON_HUGE_PAGES_FAILED,
    BALLOON_STATISTICS,
};

struct virtio_balloon_options {
    // The balloon's size or its statistics have changed. On the I/O thread. May be NULL.
    void (*changed)(void *opaque);
    void *opaque;
};

struct virtio_balloon_status {
    bool driver;               // the guest has a driver
    bool gives_statistics;     // the driver sends statistics
    bool reports_free_pages;   // the driver reports free pages
    uint64_t target, actual;   // bytes in the balloon: requested, and as reported by the driver
    uint64_t discarded;        // bytes discarded by inflating, since the start
    uint64_t reported;         // bytes discarded by free page reporting
    uint64_t statistics_count; // how many times statistics have arrived
    uint64_t statistics_ns;    // when they last arrived or were discarded (CLOCK_MONOTONIC)
    uint64_t known;            // bit N: statistics[N] is valid
    uint64_t statistics[BALLOON_STATISTICS];
};

int virtio_balloon_create(struct device **device, const struct virtio_environment *env,
                          const struct virtio_balloon_options *config, struct error *err);
// Requests a balloon of that many bytes (whole pages), and discards any queued target. On the main
// thread.
void virtio_balloon_set_target(struct device *device, uint64_t bytes);
// A queued target is hidden from the driver. The device only stores it, so that it survives resets,
// migrations and snapshots until the machine sets it. 0 means that there is none.
void virtio_balloon_queue_target(struct device *device, uint64_t bytes);
uint64_t virtio_balloon_queued_target(struct device *device);
// Requests new statistics. When they arrive, statistics_count changes. On the main thread. False if
// the driver sends none or has not answered the last request.
bool virtio_balloon_request_statistics(struct device *device);
// Any thread.
void virtio_balloon_status(struct device *device, struct virtio_balloon_status *status);
