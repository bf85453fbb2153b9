// What a migration shows of its progress. A pure policy over its measurements.
//
// The guest changes what was sent already, so the measurements go up and down. What is shown never
// runs backwards: the percentage never falls, and what a round has left never grows. What the guest
// changes during a round belongs to the next one.
#pragma once

#include <stdint.h>

struct progress_sample {
    uint32_t round;         // from 1
    uint64_t sent;          // bytes, in all rounds
    uint64_t memory, disks; // bytes that are still to be sent
};

// Initialize with zeros.
struct progress {
    struct progress_sample shown;
    unsigned percent; // up to 99: only the switch completes a migration
};

void progress_update(struct progress *progress, const struct progress_sample *sample);
