// Clocks, in nanoseconds. Deadlines of leases must also expire while the host is suspended, so they
// use the boottime clock. All other measurements use the monotonic clock. Code that is tested in
// simulated time takes `now` as an argument instead.
#pragma once

#include <limits.h>
#include <stdint.h>
#include <time.h>

#define NSEC_PER_SEC  UINT64_C(1000000000)
#define NSEC_PER_MSEC UINT64_C(1000000)
#define NSEC_PER_USEC UINT64_C(1000)

// Converts a duration to a timeout for poll() and similar calls: milliseconds, rounded up and
// limited to their range. The caller must check afterwards whether the time has passed.
static inline int clock_poll_ms(uint64_t ns)
{
    return ns / NSEC_PER_MSEC < INT_MAX ? (int)(ns / NSEC_PER_MSEC) + 1 : INT_MAX;
}

static inline struct timespec clock_timespec(uint64_t ns)
{
    return (struct timespec){(time_t)(ns / NSEC_PER_SEC), (long)(ns % NSEC_PER_SEC)};
}

// A signal ends the sleep. Threads that wait for an event use base/sleeper.h instead.
static inline void clock_sleep_ns(uint64_t ns)
{
    const struct timespec t = clock_timespec(ns);
    nanosleep(&t, NULL);
}

static inline uint64_t clock_read_ns(clockid_t id)
{
    struct timespec t;
    clock_gettime(id, &t);
    return (uint64_t)t.tv_sec * NSEC_PER_SEC + (uint64_t)t.tv_nsec;
}
static inline uint64_t clock_monotonic_ns(void)
{
    return clock_read_ns(CLOCK_MONOTONIC);
}
static inline uint64_t clock_boottime_ns(void)
{
    return clock_read_ns(CLOCK_BOOTTIME);
}
static inline uint64_t clock_realtime_ns(void)
{
    return clock_read_ns(CLOCK_REALTIME);
}
