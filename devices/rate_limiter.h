// Limits a device's bytes and operations per second, each with a burst. Two token buckets
// (base/token_bucket.h), and a timer that resumes a device that had to wait.
//
// Threads: all functions run on the device's I/O thread, except rate_limiter_init() and
// rate_limiter_throttled().
//
// Use: call rate_limiter_allows() before each operation. If it returns false, `resume` is called
// once the operation is allowed. Call rate_limiter_charge() afterwards. Without a limit this costs
// one comparison. There is no waiting thread and no polling, only one timer, which runs only while
// something waits.
#pragma once

#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/io_thread.h"
#include "base/token_bucket.h"

struct rate_limits {
    uint64_t bytes_per_second; // 0: no limit
    uint64_t operations_per_second;
    uint64_t burst_ns; // the size of a burst, as time at the full rate; 0: the default
};

enum { RATE_LIMIT_BURST_MS = 100, RATE_LIMIT_BURST_LIMIT_S = 3600 };
// For shorter bursts, the timer's own delay would reduce the rate.
#define RATE_LIMIT_BURST_LEAST_NS UINT64_C(1000000)

struct rate_limiter {
    struct io_thread *thread;
    void (*resume)(void *opaque);
    void *opaque;
    bool limited; // there is a rate
    bool waiting;
    struct token_bucket bytes, operations;
    int timer_fd; // -1 until it is first needed
    struct io_watch *watch;
    _Atomic uint64_t throttled; // how many times something had to wait
};

void rate_limiter_init(struct rate_limiter *limiter, struct io_thread *thread,
                       void (*resume)(void *opaque), void *opaque);
// Sets new limits. A waiting device checks again immediately. 0, or -errno: then the old limits
// remain.
int rate_limiter_set(struct rate_limiter *limiter, const struct rate_limits *limits);
// Whether the next operation is allowed now.
static inline bool rate_limiter_allows(struct rate_limiter *limiter);
static inline void rate_limiter_charge(struct rate_limiter *limiter, uint64_t operations,
                                       uint64_t bytes);
// Call it when the device stops: `resume` is not called until something has to wait again. Past
// operations still count.
void rate_limiter_stop(struct rate_limiter *limiter);
// Only while the device is stopped. Any thread.
void rate_limiter_destroy(struct rate_limiter *limiter);
// Any thread.
uint64_t rate_limiter_throttled(const struct rate_limiter *limiter);

// ---- inside ----

bool rate_limiter_allows_limited(struct rate_limiter *limiter);

static inline bool rate_limiter_allows(struct rate_limiter *limiter)
{
    return !limiter->limited || rate_limiter_allows_limited(limiter);
}

static inline void rate_limiter_charge(struct rate_limiter *limiter, uint64_t operations,
                                       uint64_t bytes)
{
    if (!limiter->limited)
        return;
    token_bucket_take(&limiter->operations, operations);
    token_bucket_take(&limiter->bytes, bytes);
}
