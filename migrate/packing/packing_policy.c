#include "migrate/packing/packing_policy.h"

#include <stdbool.h>
#include <sys/param.h>

#include "base/clock.h"

// A decision follows this much work, or sooner if the link has been idle for that long.
#define WINDOW      (40 * NSEC_PER_MSEC)
#define IDLE_WINDOW (8 * NSEC_PER_MSEC)
// Until the other choice is tried. The first time doubles whenever compression has failed again.
#define RETRY_PACKED (250 * NSEC_PER_MSEC)
#define RETRY_PLAIN  (4 * NSEC_PER_SEC)

enum {
    // Costs in ns for each KiB.
    ASSUMED_PACKED_COST = 2500, // 400 MB/s
    MOST_FAILURES = 4,
    FREE_FACTOR = 8, // a thread that waits this many times longer than it works loses nothing
};

// From fast to thorough. Each is about one and a half times as slow as the one before.
static const int levels[] = {-10, -2, 1, 3};
enum { FIRST_LEVEL = 2, LEVELS = sizeof(levels) / sizeof(levels[0]) };

static uint64_t cost_of(uint64_t ns, uint64_t bytes)
{
    return (uint64_t)((unsigned __int128)ns * 1024 / bytes);
}

static void packing_policy_judge_plain(struct packing_policy *p, const struct packing_work *w)
{
    p->plain_cost = cost_of(w->sending_ns, w->plain_bytes);
    p->unchecked_ns += w->sending_ns;
    bool is_known = p->packed_cost && p->unchecked_ns < RETRY_PACKED << p->failures;
    uint64_t packed_cost = is_known ? p->packed_cost : ASSUMED_PACKED_COST;
    // Connections that compete for the hosts' CPUs slow each other down. That looks like a slow
    // link, but their compressors would be slowed just as much.
    if (w->host_ns > w->sending_ns / 4)
        packed_cost = MAX(packed_cost, ASSUMED_PACKED_COST * (p->siblings + 1));
    if (p->plain_cost <= packed_cost + packed_cost / 4)
        return;
    p->level = levels[FIRST_LEVEL + p->effort];
    p->unchecked_ns = 0;
}

static void packing_policy_give_up(struct packing_policy *p, uint64_t cost)
{
    p->packed_cost = cost;
    p->level = 0;
    p->unchecked_ns = 0;
    p->failures += p->failures < MOST_FAILURES;
}

static void packing_policy_judge_packed(struct packing_policy *p, const struct packing_work *w)
{
    const uint64_t ns = w->packing_ns + w->sending_ns, cost = cost_of(ns, w->plain_bytes);
    const bool link_waits = w->idle_ns > w->packing_ns / 2 && w->sending_ns < w->packing_ns / 4;
    const bool can_hurry = link_waits && FIRST_LEVEL + p->effort > 0;
    const bool is_free = w->sending_ns / FREE_FACTOR > w->packing_ns;
    if (is_free)
        p->plain_cost = cost_of(ns, w->wire_bytes);
    // A CPU may be the limit, here or on the target.
    p->unchecked_ns = w->sending_ns / 2 < w->packing_ns ? p->unchecked_ns + ns : 0;
    // While the link works off its buffers, the time for compression costs nothing.
    const bool is_hidden = !link_waits && w->sending_ns < w->packing_ns / 4;
    const bool is_slower = !is_free && !is_hidden && cost > p->plain_cost * (can_hurry ? 2 : 1);

    if (can_hurry)
        p->effort--;
    else if (!is_slower && w->sending_ns > w->packing_ns && FIRST_LEVEL + p->effort < LEVELS - 1)
        p->effort++;
    p->level = levels[FIRST_LEVEL + p->effort];
    if (is_slower || p->unchecked_ns >= RETRY_PLAIN)
        packing_policy_give_up(p, cost);
    else if (cost < p->plain_cost)
        p->failures = 0;
}

void packing_policy_add(struct packing_policy *p, const struct packing_work *work)
{
    struct packing_work *w = &p->window;
    w->plain_bytes += work->plain_bytes;
    w->wire_bytes += work->wire_bytes;
    w->packing_ns += work->packing_ns;
    w->sending_ns += work->sending_ns;
    w->host_ns += work->host_ns;
    w->idle_ns += work->idle_ns;
    if (w->packing_ns + w->sending_ns < WINDOW && w->idle_ns < IDLE_WINDOW)
        return;
    if (w->wire_bytes && p->level)
        packing_policy_judge_packed(p, w);
    else if (w->wire_bytes)
        packing_policy_judge_plain(p, w);
    *w = (struct packing_work){0};
}
