// The common clock: the median of the hosts' clocks, used for usage records
// (cluster/records/usage.h).
//
// Each renewal of a host's lease has the host's time. So a host sees by how much its own clock
// differs from that of most others. Only hosts that are currently renewing count, because after an
// outage the other hosts' records have stale times.
//
// Client hosts don't follow the renewals. The manager's record has the common time for them.
// They get it every few seconds.
//
// This code has no clock. The caller passes times.
#pragma once

#include "cluster/records/view.h"

struct common_clock {
    // Store revisions. A host counts if it has renewed its lease after `since`.
    uint64_t since, next_since;
    uint64_t changed_at; // when these were last changed (CLOCK_BOOTTIME)
    uint64_t learned;    // the revision of this host's renewal that was last taken into account
    // By how much this host's clock is ahead. 0 if it is less than a minute, because renewals
    // aren't sent at the same time.
    long error_ms;
    long offset_ms; // the common time, minus CLOCK_BOOTTIME; 0: not known yet
};

// Learns from a view, whenever this host has renewed its lease. So a clock that was set changes the
// offset only once the others' times show whether it is right. `realtime_ms` is CLOCK_REALTIME.
void common_clock_learn(struct common_clock *clock, const struct record_view *view,
                        const char *host, uint64_t boottime_ns, uint64_t realtime_ms);
