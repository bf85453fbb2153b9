// Decides whether a data connection compresses what it sends. A pure policy over measured times.
//
// A connection starts without compression, so a fast link pays nothing. It compresses when a byte
// takes longer to send than it would take to compress. The level follows whichever of the link and
// the compressor waits for the other. It stops when compression turns out to be slower, for example
// because the target or this host's CPU is the limit. Both decisions are checked again from time to
// time, because links and loads change.
#pragma once

#include <stdint.h>

struct packing_work {
    uint64_t plain_bytes; // before compression
    uint64_t wire_bytes;  // after it
    uint64_t packing_ns;  // spent on compression
    uint64_t idle_ns;     // the part of that time in which the link may have had nothing to send
    uint64_t sending_ns;  // spent on sending, and on waiting for the link
    uint64_t host_ns;     // roughly the part of that time in which either host was the limit
};

// Initialize with zeros.
struct packing_policy {
    int level;         // of zstd, for the next data; 0: no compression
    unsigned siblings; // the migration's other active connections; set by the caller
    // The policy's internal state. Costs are in ns for each KiB before compression.
    int effort;                 // by how many steps the level is above or below the first one
    unsigned failures;          // how often in a row compression was given up
    struct packing_work window; // since the last decision
    uint64_t plain_cost;        // without compression
    uint64_t packed_cost;       // with it, when that was last given up; 0: unknown
    uint64_t unchecked_ns;      // for how long the other choice may have been better
};

// Counts some work, and may change `level`.
void packing_policy_add(struct packing_policy *policy, const struct packing_work *work);
