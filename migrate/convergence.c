#include "migrate/convergence.h"

#include "base/clock.h"

enum {
    // Thousandths of what the round transferred that the guest wrote in the meantime.
    FLAT = 750,   // from here on rounds hardly get smaller
    WANTED = 400, // a slowed guest may write as much as this share of the link's rate
    LEAST_WANTED = 50,
    FLAT_ROUNDS = 2, // this many in a row, where single rounds are too short to be significant
    LEAST_DISK_LIMIT = 64 << 10,
    MOST_DISK_STEPS = 16,
    STALLED_ROUNDS = 10, // however long rounds take, slowing the guest needs several to work
};
#define SIGNIFICANT_ROUND (100 * NSEC_PER_MSEC)
#define PATIENCE          (5 * NSEC_PER_SEC) // without progress, before the downtime grows

static uint64_t time_for(uint64_t bytes, uint64_t bandwidth)
{
    if (bytes == 0)
        return 0;
    if (bandwidth == 0)
        return UINT64_MAX;
    unsigned __int128 ns = (unsigned __int128)bytes * NSEC_PER_SEC / bandwidth;
    return ns > UINT64_MAX ? UINT64_MAX : (uint64_t)ns;
}

// The expected downtime for that many bytes.
static uint64_t downtime_for(const struct convergence *c, uint64_t bytes, uint64_t bandwidth)
{
    uint64_t transfer = time_for(bytes, bandwidth);
    return transfer > UINT64_MAX - c->fixed_cost_ns ? UINT64_MAX : transfer + c->fixed_cost_ns;
}

// The guest's writes during the round, in thousandths of what the link transferred. A page counts
// once, however often it was written: for a fast writer in little memory the value is lower than
// the real rate.
static uint64_t written_share(const struct convergence_sample *sample)
{
    uint64_t sent = sample->sent ? sample->sent : 1;
    unsigned __int128 share = (unsigned __int128)sample->remaining * 1000 / sent;
    return share > UINT32_MAX ? UINT32_MAX : (uint64_t)share;
}

// Whether the guest must be slowed: another round would also leave too much, and hardly less than
// now.
static bool is_flat(struct convergence *c, const struct convergence_sample *sample, uint64_t share)
{
    uint64_t left = (uint64_t)((unsigned __int128)sample->remaining * share / 1000);
    bool enough = share < 1000 && downtime_for(c, left, sample->bandwidth) <= c->downtime_ns;
    if (share <= FLAT || enough) {
        c->flat_rounds = 0;
        return false;
    }
    return sample->round_ns >= SIGNIFICANT_ROUND || ++c->flat_rounds >= FLAT_ROUNDS;
}

// Slows the guest down. Its writes are assumed to be proportional to its CPU time. If less time has
// changed nothing, the guest writes far more than the dirty log shows, the same pages again and
// again. Then the step is doubled.
static void slow_down(struct convergence *c, const struct convergence_sample *sample,
                      uint64_t share)
{
    unsigned has = 1000 - c->throttle;
    unsigned used = sample->cpu_share && sample->cpu_share < has ? sample->cpu_share : has;
    unsigned wanted = WANTED;
    for (unsigned i = 0; i < c->steps && wanted > LEAST_WANTED; i++)
        wanted /= 2;
    uint64_t left = (uint64_t)used * wanted / share;
    unsigned throttle = left < 1 ? 999 : 1000 - (unsigned)left;
    c->throttle = throttle < c->throttle_limit ? throttle : c->throttle_limit;
    c->flat_rounds = 0;
    c->steps++;
}

// Unlike the guest's CPU time, this is exact: the limit counts what has to be sent again.
static void slow_disks(struct convergence *c, const struct convergence_sample *sample)
{
    uint64_t limit = sample->bandwidth / 1000 * WANTED >> c->disk_steps;
    c->disk_limit = limit > LEAST_DISK_LIMIT ? limit : LEAST_DISK_LIMIT;
    c->disk_steps += c->disk_steps < MOST_DISK_STEPS;
    c->flat_rounds = 0;
}

// Progress is a round that leaves a quarter less than the last such round.
static void convergence_note_progress(struct convergence *c,
                                      const struct convergence_sample *sample)
{
    if (!c->least_remaining || sample->remaining < c->least_remaining / 4 * 3) {
        c->least_remaining = sample->remaining;
        c->progress_ns = sample->elapsed_ns;
        c->stalled_rounds = 0;
        return;
    }
    c->stalled_rounds++;
    if (c->downtime_ns < c->downtime_limit_ns && sample->elapsed_ns - c->progress_ns >= PATIENCE) {
        bool fits = c->downtime_ns && c->downtime_ns < c->downtime_limit_ns / 2;
        c->downtime_ns = fits ? 2 * c->downtime_ns : c->downtime_limit_ns;
        c->progress_ns = sample->elapsed_ns;
    }
}

enum convergence_decision convergence_decide(struct convergence *c,
                                             const struct convergence_sample *sample)
{
    convergence_note_progress(c, sample);
    c->expected_downtime_ns = downtime_for(c, sample->remaining, sample->bandwidth);
    if (c->expected_downtime_ns <= c->downtime_ns || sample->remaining == 0)
        return CONVERGENCE_SWITCH;
    if (c->timeout_ns && sample->elapsed_ns >= c->timeout_ns)
        return c->force_on_timeout ? CONVERGENCE_FORCE : CONVERGENCE_TIMEOUT;
    uint64_t share = written_share(sample);
    // After a burst of writes, rounds may shrink quickly and still be larger than an earlier one.
    if (c->stall_timeout_ns && share > FLAT && c->downtime_ns >= c->downtime_limit_ns &&
        c->stalled_rounds >= STALLED_ROUNDS &&
        sample->elapsed_ns - c->progress_ns >= c->stall_timeout_ns)
        return CONVERGENCE_STALLED;
    bool disks = sample->disks > sample->remaining / 2;
    bool may_slow =
        c->throttle < c->throttle_limit && c->expected_downtime_ns > c->downtime_limit_ns;
    if ((disks || may_slow) && is_flat(c, sample, share)) {
        if (disks)
            slow_disks(c, sample);
        else
            slow_down(c, sample, share);
    }
    return CONVERGENCE_ROUND;
}
