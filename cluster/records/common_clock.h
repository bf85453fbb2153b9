// The common clock: the median of the hosts' clocks, used for usage records
// (cluster/records/usage.h).
//
// Each renewal of a host's lease has the host's time. So a host sees by how much its own clock
// differs from that of most others. Only hosts that are currently renewing count, because after an
// outage the other hosts' records have stale times.
//
// Client hosts don't watch the renewals. They take the common time from the manager's record, which
// they receive every few seconds.
//
// This code has no clock. The caller passes times.
#pragma once

#include "cluster/records/view.h"

struct common_clock {
    // Store revisions. Only hosts that have renewed their leases after `since` count for the
    // median. `next_since` replaces `since` every few renewal intervals.
    uint64_t since, next_since;
    uint64_t changed_at; // time of the last such update (CLOCK_BOOTTIME)
    uint64_t learned;    // revision of the last own renewal, or manager record, that was evaluated
    // By how much this host's clock is ahead. 0 if it is less than a minute, because renewals
    // aren't sent at the same time.
    long error_ms;
    long offset_ms; // the common time, minus CLOCK_BOOTTIME; 0: not known yet
};

// Updates the clock from a view, once for each renewal of this host's lease. So when this host's
// clock is set, the offset follows only after a comparison with the other hosts' times.
// `realtime_ms` is CLOCK_REALTIME.
void common_clock_learn(struct common_clock *clock, const struct record_view *view,
                        const char *host, uint64_t boottime_ns, uint64_t realtime_ms);
