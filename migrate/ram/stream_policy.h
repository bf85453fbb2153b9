// Decides how many of a migration's data connections carry data. A pure policy over measured rates.
//
// More connections help where each one is limited: by a cloud's network, by a bond of interfaces,
// or by the CPU that encrypts it. Elsewhere they only cost CPU time. So a migration starts with
// one, and doubles the number for as long as that raises the rate. After a trial without a gain, it
// returns to the number before, and tries again later, because links and loads change.
#pragma once

#include <stdint.h>

// Initialize the first two members, and the rest with zeros.
struct stream_policy {
    unsigned active; // connections that carry data now
    unsigned most;   // connections that can be had
    // The policy's internal state.
    unsigned active_before; // during a trial; else 0
    uint64_t rate_before;   // bytes a second
    unsigned failures;      // trials in a row without a gain
    uint64_t rest_ns;       // until the next trial
};

// Counts the bytes that `active` connections have delivered in a time in which all of them had
// work. May change `active`.
void stream_policy_add(struct stream_policy *policy, uint64_t bytes, uint64_t ns);
