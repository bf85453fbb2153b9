// Tries something until it works or a time limit has passed, for code that may block:
//
//     struct retry retry = retry_begin(LIMIT_MS, PAUSE_MS);
//     while ((r = lock_try(fd)) == -EAGAIN && retry_pause(&retry))
//         continue;
//
// Use it only if there is no event to wait for. base/wait_ready.h waits for events.
#pragma once

#include <stdbool.h>

#include "base/clock.h"

#define RETRY_FOREVER UINT64_MAX

struct retry {
    uint64_t deadline_ns; // on CLOCK_MONOTONIC, or RETRY_FOREVER
    uint64_t pause_ns;
    uint64_t longest_pause_ns; // if it is set, each pause is a quarter longer, up to this length
};

// The limit counts from now, and includes the time of the attempts. It may be RETRY_FOREVER.
static inline struct retry retry_begin(uint64_t limit_ms, uint64_t pause_ms)
{
    struct retry retry = {.deadline_ns = RETRY_FOREVER, .pause_ns = pause_ms * NSEC_PER_MSEC};
    if (limit_ms != RETRY_FOREVER)
        retry.deadline_ns = clock_monotonic_ns() + limit_ms * NSEC_PER_MSEC;
    return retry;
}

// Call it after a failed attempt. Returns false immediately if the limit has passed, and leaves
// errno as it is. Otherwise it sleeps, and returns true. A signal shortens the pause, but not the
// limit.
static inline bool retry_pause(struct retry *retry)
{
    if (clock_monotonic_ns() >= retry->deadline_ns)
        return false;
    clock_sleep_ns(retry->pause_ns);
    if (retry->pause_ns < retry->longest_pause_ns) {
        const uint64_t longer = retry->pause_ns + retry->pause_ns / 4;
        retry->pause_ns = longer < retry->longest_pause_ns ? longer : retry->longest_pause_ns;
    }
    return true;
}
