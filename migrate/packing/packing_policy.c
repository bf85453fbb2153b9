#include "migrate/packing/packing_policy.h"

#include <stdbool.h>

#include "base/clock.h"

#define WINDOW (40 * NSEC_PER_MSEC) // of work for one decision
// Trying compression costs little. Trying without it fills the buffers of a link that may be slow.
#define RETRY_PACKED (500 * NSEC_PER_MSEC)
#define RETRY_PLAIN  (4 * NSEC_PER_SEC)

enum {
    FAST_LEVEL = 1,
    THOROUGH_LEVEL = 3,
    // Costs in ns for each KiB.
    ASSUMED_PACKED_COST = 2500, // 400 MB/s
    SLOW_LINK_COST = 25000,     // 40 MB/s: below that, there is time for the thorough level
    IDLE_FACTOR = 8, // a thread that waits this many times longer than it works loses nothing
};

static uint64_t cost_of(uint64_t ns, uint64_t bytes)
{
    return (uint64_t)((unsigned __int128)ns * 1024 / bytes);
}

static int packing_policy_level(const struct packing_policy *p)
{
    return p->plain_cost >= SLOW_LINK_COST ? THOROUGH_LEVEL : FAST_LEVEL;
}

static void packing_policy_judge_plain(struct packing_policy *p, const struct packing_work *w)
{
    p->plain_cost = cost_of(w->sending_ns, w->plain_bytes);
    p->unchecked_ns += w->sending_ns;
    bool is_known = p->packed_cost && p->unchecked_ns < RETRY_PACKED;
    uint64_t packed_cost = is_known ? p->packed_cost : ASSUMED_PACKED_COST;
    if (p->plain_cost <= packed_cost + packed_cost / 4)
        return;
    p->level = packing_policy_level(p);
    p->unchecked_ns = 0;
}

static void packing_policy_judge_packed(struct packing_policy *p, const struct packing_work *w)
{
    const uint64_t ns = w->packing_ns + w->sending_ns, cost = cost_of(ns, w->plain_bytes);
    // Then a CPU may be the limit, here or on the target.
    const bool is_busy = w->sending_ns / 2 < w->packing_ns;
    p->unchecked_ns = is_busy ? p->unchecked_ns + ns : 0;
    if (w->sending_ns / IDLE_FACTOR > w->packing_ns) {
        p->plain_cost = cost_of(ns, w->wire_bytes);
        p->level = packing_policy_level(p);
    } else if (cost > p->plain_cost || p->unchecked_ns >= RETRY_PLAIN) {
        p->packed_cost = cost;
        p->level = 0;
        p->unchecked_ns = 0;
    }
}

void packing_policy_add(struct packing_policy *p, const struct packing_work *work)
{
    struct packing_work *w = &p->window;
    w->plain_bytes += work->plain_bytes;
    w->wire_bytes += work->wire_bytes;
    w->packing_ns += work->packing_ns;
    w->sending_ns += work->sending_ns;
    if (w->packing_ns + w->sending_ns < WINDOW)
        return;
    if (w->wire_bytes && p->level)
        packing_policy_judge_packed(p, w);
    else if (w->wire_bytes)
        packing_policy_judge_plain(p, w);
    *w = (struct packing_work){0};
}
