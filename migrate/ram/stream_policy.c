#include "migrate/ram/stream_policy.h"

#include <sys/param.h>

#include "base/clock.h"

#define FIRST_REST NSEC_PER_SEC // doubles with each further failure

enum {
    LEAST_GAIN = 15, // percent; less may be noise
    MOST_FAILURES = 6,
};

static void stream_policy_end_trial(struct stream_policy *p, uint64_t rate)
{
    if (rate > p->rate_before + p->rate_before / 100 * LEAST_GAIN) {
        p->failures = 0;
    } else {
        p->active = p->active_before;
        p->rest_ns = FIRST_REST << p->failures;
        p->failures += p->failures < MOST_FAILURES;
    }
    p->active_before = 0;
}

void stream_policy_add(struct stream_policy *p, uint64_t bytes, uint64_t ns)
{
    const uint64_t rate = (uint64_t)((unsigned __int128)bytes * NSEC_PER_SEC / (ns | 1));
    p->rest_ns -= MIN(p->rest_ns, ns);
    if (p->active_before)
        stream_policy_end_trial(p, rate);
    if (p->rest_ns || p->active == p->most)
        return;
    p->active_before = p->active;
    p->rate_before = rate;
    // A bond may have put the next connections on the same interface, so each further trial has
    // more.
    p->active = MIN(p->active << (1 + p->failures), p->most);
}
