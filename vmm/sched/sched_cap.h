// A cap allows so much CPU time in each period. Unused time can be kept up to a limit, the burst.
//
// The functions have no clock: the caller passes `now`. A run that uses more than its grant causes
// a debt, which later periods pay. A remainder that is too short for a run is kept for the next
// period, so that the average reaches the cap.
#pragma once

#include <stdbool.h>
#include <stdint.h>

struct sched_cap_limits {
    uint64_t quota;  // ns of CPU time in each period; 0 = no cap
    uint64_t period; // ns
    uint64_t burst;  // ns that unused periods may add
};

struct sched_cap {
    struct sched_cap_limits limits;
    uint64_t origin;  // when period 0 began
    uint64_t refills; // periods whose quota was added
    int64_t left;     // ns; negative: a debt
};

// Sets the limits and starts a period with one quota. If the limits are the same as before, nothing
// changes.
void sched_cap_set(struct sched_cap *cap, const struct sched_cap_limits *limits, uint64_t now);
// The CPU time that may be used now: 0 when it is too short for a run, UINT64_MAX without a cap.
uint64_t sched_cap_left(struct sched_cap *cap, uint64_t now);
// When sched_cap_left() will no longer be 0.
uint64_t sched_cap_release(const struct sched_cap *cap);
// Charges `ns` of CPU time. A negative value returns it.
void sched_cap_use(struct sched_cap *cap, int64_t ns);
