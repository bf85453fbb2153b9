// Measures the load of this host for balancing (cluster/placement/load.h).
#pragma once

#include <jansson.h>

#include "cluster/placement/load.h"
#include "vmm/runtime_dir.h"

// The counters of the CPUs that this process may use, and of the host's memory.
struct load_counters {
    uint64_t time_ns;          // CLOCK_MONOTONIC
    unsigned cpus;             // their number
    uint64_t busy_ns, nice_ns; // all that wasn't idle, and the part of it with a low priority
    uint64_t stalled_ns;       // tasks waited for memory; 0 if the kernel doesn't count that
};

// Starts as all zero, except for `dir`.
struct load_meter {
    const struct runtime_dir *dir;
    struct load_counters counters;
    json_t *machines;      // the last counters of each machine, by UUID; may be NULL
    struct load_host load; // `cpus` is 0 unless the machines are being measured
};

// Takes a sample, and updates meter->load. A host that is at most half busy only reads two files,
// unless its load `is_wanted`. `cpus` is what the host offers to machines; 0: all.
void load_meter_sample(struct load_meter *meter, unsigned cpus, bool is_wanted,
                       uint64_t patience_ms);
// Forgets all samples, and frees their memory.
void load_meter_reset(struct load_meter *meter);
// Computes a machine's `demand` and `waited` from two results of its method "stats".
struct load_machine load_meter_compare(const json_t *before, const json_t *now,
                                       uint64_t elapsed_ns);
