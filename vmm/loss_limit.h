// The upper bound on the writes that a failover to a machine's replica can lose
// (docs/internals/replication.md). While a machine has such a limit, its deadline is at most the
// time of the last state that the replica confirmed, plus the allowed loss.
//
// This code is pure, and the simulator runs it. Times are on CLOCK_BOOTTIME.
#pragma once

#include <stdint.h>
#include <string.h>

#include "base/ids.h"

struct loss_limit {
    char replica[NAME_LIMIT + 1]; // the replica's host; "": there's no limit
    uint64_t max_loss_ns;
    uint64_t confirmed_ns; // the replica has every write that finished before this time
};

// Returns the deadline that applies if the host's lease would allow `deadline_ns`.
static inline uint64_t loss_limit_apply(const struct loss_limit *limit, uint64_t deadline_ns)
{
    const uint64_t latest = limit->confirmed_ns + limit->max_loss_ns;
    return limit->replica[0] && latest < deadline_ns ? latest : deadline_ns;
}

// Ignores a confirmation from any other replica, or one that was overtaken by a later one.
static inline void loss_limit_confirm(struct loss_limit *limit, const char *replica,
                                      uint64_t confirmed_ns)
{
    if (strcmp(limit->replica, replica) == 0 && confirmed_ns > limit->confirmed_ns)
        limit->confirmed_ns = confirmed_ns;
}
