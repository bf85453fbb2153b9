// A machine's permission to run and to do I/O. It ends automatically at a deadline.
//
// The whole state is one word: an absolute time of CLOCK_BOOTTIME, which also counts while the host
// is suspended; LEASE_UNBOUNDED if there is no deadline; or LEASE_LOST. Each thread compares the
// deadline before it acts. The first thread that finds it passed stores LEASE_LOST. After that,
// only lease_reinstate() restores the lease, and renewals fail. A deadline never becomes earlier.
//
// Any thread may call these functions. They take no lock, and make no system call if the clock can
// be read without one.
#pragma once

#include <errno.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/clock.h"

#define LEASE_LOST      UINT64_C(0)
#define LEASE_UNBOUNDED UINT64_MAX

struct lease {
    _Atomic uint64_t deadline_ns;
};

static inline uint64_t lease_deadline(const struct lease *lease)
{
    return atomic_load_explicit(&lease->deadline_ns, memory_order_acquire);
}

// Whether the lease is valid at `now`. If it has expired, this marks it as lost.
static inline bool lease_holds_at(struct lease *lease, uint64_t now)
{
    uint64_t deadline = lease_deadline(lease);
    while (now >= deadline) {
        // If a renewal came in between, the loop compares again with the new deadline.
        if (deadline == LEASE_LOST ||
            atomic_compare_exchange_weak(&lease->deadline_ns, &deadline, LEASE_LOST))
            return false;
    }
    return true;
}

// Whether the lease is valid now.
static inline bool lease_holds(struct lease *lease)
{
    return lease_deadline(lease) == LEASE_UNBOUNDED || lease_holds_at(lease, clock_boottime_ns());
}

// Extends the deadline. An earlier deadline is ignored. Returns 0, or -ETIMEDOUT if the lease is
// lost.
static inline int lease_renew(struct lease *lease, uint64_t deadline_ns, uint64_t now)
{
    uint64_t before = lease_deadline(lease);
    do {
        if (!lease_holds_at(lease, now))
            return -ETIMEDOUT;
        if (deadline_ns <= before)
            return 0;
    } while (!atomic_compare_exchange_weak(&lease->deadline_ns, &before, deadline_ns));
    return 0;
}

// Gives a deadline to a lease that has none. Returns false if it has one, or is lost.
static inline bool lease_limit(struct lease *lease, uint64_t deadline_ns)
{
    uint64_t unbounded = LEASE_UNBOUNDED;
    return atomic_compare_exchange_strong(&lease->deadline_ns, &unbounded, deadline_ns);
}

// Restores a lost lease with a new deadline. Returns 0, -ETIMEDOUT if the new deadline has passed
// too, or -EALREADY if the lease is not lost.
static inline int lease_reinstate(struct lease *lease, uint64_t deadline_ns, uint64_t now)
{
    uint64_t lost = LEASE_LOST;
    if (now >= deadline_ns)
        return -ETIMEDOUT;
    return atomic_compare_exchange_strong(&lease->deadline_ns, &lost, deadline_ns) ? 0 : -EALREADY;
}
