#include "base/poll_policy.h"

#include <sys/param.h>

enum {
    POLLING_BATCHES = 64, // then one batch without polling shows whether it still helps
    RESTING_BATCHES = 32, // after a try that didn't help
};
// With requests further apart, a poll would mostly end before the next one.
#define SPARSE_NS (2 * POLL_WINDOW_NS * POLL_BATCH)
// One pause of the guest or of the host must not decide a comparison.
#define GAP_LIMIT_NS (4 * POLL_WINDOW_NS)

static void poll_policy_end_batch(struct poll_policy *p, uint64_t took)
{
    if (p->polls && took > p->sleeping_ns / 10 * 9) {
        p->polls = false;
        p->batches = RESTING_BATCHES;
    } else if (p->batches > 0) {
        p->batches--;
    } else if (p->polls) {
        p->polls = false;
    } else if (took < SPARSE_NS) {
        p->polls = true;
        p->sleeping_ns = took;
        p->batches = POLLING_BATCHES;
    }
}

bool poll_policy_count(struct poll_policy *p, uint64_t now)
{
    p->took += MIN(now - p->last, GAP_LIMIT_NS);
    p->last = now;
    if (++p->requests == POLL_BATCH) {
        poll_policy_end_batch(p, p->took);
        p->requests = 0;
        p->took = 0;
    }
    return p->polls;
}
