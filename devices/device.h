// A device, as the machine sees it.
//
// Life cycle: created (the constructor registers address ranges, vectors and doorbells) -> reset ->
// used -> [quiesce -> save | resume]... -> destroy. The machine calls these functions on its main
// thread while no vCPU runs.
#pragma once

#include <stdint.h>

#include "base/bytes.h"
#include "base/error.h"

struct device;

struct device_ops {
    const char *kind; // "serial", "virtio-blk"
    // Returns to the power-on state. Drops requests in flight; waits for those that cannot be
    // canceled.
    void (*reset)(struct device *device);
    // Returns when the I/O threads are idle and nothing is in flight. NULL if there is nothing to
    // do.
    void (*quiesce)(struct device *device);
    // After quiesce or load: serves each enabled queue once, as if the driver had notified it.
    void (*resume)(struct device *device);
    // Appends the state. NULL for a device without state. Only between quiesce and resume.
    void (*save)(struct device *device, struct byte_writer *writer);
    // Loads what save wrote. The source may be hostile: 0 or -errno.
    int (*load)(struct device *device, struct byte_reader *reader, struct error *err);
    void (*destroy)(struct device *device);
};

// The first member of each device's struct.
struct device {
    const struct device_ops *ops;
    char id[24];         // "serial0", "disk0": unique in the machine and in the saved state
    struct device *next; // list of the machine
};
