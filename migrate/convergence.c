#include "migrate/convergence.h"

#include <sys/param.h>

enum {
    // Thousandths of what the round transferred that the guest wrote in the meantime.
    FLAT = 750,   // from here on rounds hardly get smaller
    STEEP = 500,  // up to here another round is worth its time
    WANTED = 400, // a slowed guest may write as much as this share of the link's rate
    LEAST_WANTED = 50,
    FLAT_ROUNDS = 2, // this many in a row, where single rounds are too short to be significant
    LEAST_DISK_LIMIT = 64 << 10,
    MOST_DISK_STEPS = 16,
    STALLED_ROUNDS = 5, // however long rounds take, a step needs several to work
    // The search for a low point may take this many times the pause that it could save.
    PATIENCE_FACTOR = 20,
};
#define SIGNIFICANT_ROUND (100 * NSEC_PER_MSEC)
#define PATIENCE_LIMIT    NSEC_PER_SEC

static uint64_t add_saturated(uint64_t a, uint64_t b)
{
    return a > UINT64_MAX - b ? UINT64_MAX : a + b;
}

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
static uint64_t downtime_for(const struct convergence_sample *sample, uint64_t bytes,
                             uint64_t bandwidth)
{
    return add_saturated(time_for(bytes, bandwidth),
                         add_saturated(sample->latency_ns, CONVERGENCE_FIXED_COST));
}

// The guest's writes during the round, in thousandths of what the link transferred. A page counts
// once, however often it was written: for a fast writer in little memory the value is lower than
// the real rate.
static uint64_t written_share(const struct convergence_sample *sample)
{
    uint64_t sent = sample->sent ? sample->sent : 1;
    uint64_t written = add_saturated(sample->remaining, sample->sent_at_once);
    unsigned __int128 share = (unsigned __int128)written * 1000 / sent;
    return share > UINT32_MAX ? UINT32_MAX : (uint64_t)share;
}

// Gives the rounds new time, after progress or a step.
static void convergence_restart_wait(struct convergence *c, const struct convergence_sample *sample)
{
    c->progress_ns = sample->elapsed_ns;
    c->stalled_rounds = 0;
}

// Progress is a round that leaves a quarter less than the last such round.
static bool convergence_note_progress(struct convergence *c,
                                      const struct convergence_sample *sample)
{
    bool is_first = c->rounds++ == 0;
    if (is_first || c->expected_downtime_ns < c->lowest_downtime_ns)
        c->lowest_downtime_ns = c->expected_downtime_ns;
    if (!is_first && sample->remaining >= c->least_remaining / 4 * 3) {
        c->stalled_rounds++;
        return false;
    }
    c->least_remaining = sample->remaining;
    convergence_restart_wait(c, sample);
    return true;
}

// Allows a little more than the lowest downtime so far, and twice as much with each further step.
static void convergence_grow_downtime(struct convergence *c,
                                      const struct convergence_sample *sample)
{
    uint64_t lowest = c->lowest_downtime_ns;
    uint64_t patience = MIN(lowest, PATIENCE_LIMIT / PATIENCE_FACTOR) * PATIENCE_FACTOR;
    if (c->grown_downtime_ns >= c->downtime_limit_ns ||
        sample->elapsed_ns - c->progress_ns < patience)
        return;
    uint64_t grown = MAX(add_saturated(lowest, lowest / 4),
                         add_saturated(c->grown_downtime_ns, c->grown_downtime_ns));
    c->grown_downtime_ns = MIN(grown, c->downtime_limit_ns);
    convergence_restart_wait(c, sample);
}

// Whether the guest must be slowed: another round would also leave too much, and hardly less than
// now.
static bool is_flat(struct convergence *c, const struct convergence_sample *sample, uint64_t share)
{
    uint64_t left = sample->remaining;
    if (share < 1000)
        left = (uint64_t)((unsigned __int128)left * share / 1000);
    bool enough = downtime_for(sample, left, sample->bandwidth) <= c->downtime_limit_ns;
    // Then the limit is below the cost of any switch, and slowing would only harm the guest.
    bool is_negligible = time_for(left, sample->bandwidth) <= CONVERGENCE_FIXED_COST &&
                         downtime_for(sample, 0, 0) > c->downtime_limit_ns;
    if (share <= FLAT || enough || is_negligible) {
        c->flat_rounds = 0;
        return false;
    }
    return sample->round_ns >= SIGNIFICANT_ROUND || ++c->flat_rounds >= FLAT_ROUNDS;
}

// Slows the guest down. Its writes are assumed to be proportional to its CPU time. If less time has
// changed nothing, the guest writes far more than the dirty log shows, the same pages again and
// again. Then the step is doubled. Returns false if the limit was reached already.
static bool slow_down(struct convergence *c, const struct convergence_sample *sample,
                      uint64_t share)
{
    if (c->throttle >= c->throttle_limit)
        return false;
    unsigned has = 1000 - c->throttle;
    unsigned used = sample->cpu_share && sample->cpu_share < has ? sample->cpu_share : has;
    unsigned wanted = WANTED;
    for (unsigned i = 0; i < c->steps && wanted > LEAST_WANTED; i++)
        wanted /= 2;
    uint64_t left = (uint64_t)used * wanted / share;
    unsigned most = c->throttle_limit;
    if (c->throttle < CONVERGENCE_STRONG_THROTTLE)
        most = MIN(most, CONVERGENCE_STRONG_THROTTLE);
    c->throttle = MIN(1000 - (unsigned)left, most);
    c->steps++;
    return true;
}

// Unlike the guest's CPU time, this is exact: the limit counts what has to be sent again. Returns
// false if the disks aren't the reason, or can't be slowed further.
static bool slow_disks(const struct convergence_sample *sample, uint64_t *limit, unsigned *steps)
{
    if (sample->disks <= sample->remaining / 2 || *limit == LEAST_DISK_LIMIT ||
        *steps == MOST_DISK_STEPS)
        return false;
    *limit = MAX(sample->bandwidth / 1000 * WANTED >> *steps, LEAST_DISK_LIMIT);
    ++*steps;
    return true;
}

// Returns false if no step is left.
static bool convergence_slow_guest(struct convergence *c, const struct convergence_sample *sample,
                                   uint64_t share)
{
    if (c->is_storage_slower)
        return slow_disks(sample, &c->storage_limit, &c->storage_steps);
    return slow_disks(sample, &c->disk_limit, &c->disk_steps) || slow_down(c, sample, share);
}

// Returns the figures of the link or of the storage, whichever needs more time in the pause. The
// time of the other one counts as latency.
static struct convergence_sample convergence_choose_slower(struct convergence *c,
                                                           const struct convergence_sample *round)
{
    const struct convergence_storage *storage = &round->storage;
    const uint64_t link_ns = time_for(round->remaining, round->sure_bandwidth ?: round->bandwidth);
    const uint64_t storage_ns =
        storage->bandwidth ? time_for(storage->remaining, storage->bandwidth) : 0;
    struct convergence_sample slower = *round;
    c->is_storage_slower = storage_ns > link_ns;
    if (c->is_storage_slower)
        slower = (struct convergence_sample){.elapsed_ns = round->elapsed_ns,
                                             .remaining = storage->remaining,
                                             .disks = storage->remaining,
                                             .sent = storage->written,
                                             .round_ns = storage->pass_ns,
                                             .bandwidth = storage->bandwidth};
    slower.latency_ns = add_saturated(round->latency_ns, MIN(link_ns, storage_ns));
    return slower;
}

enum convergence_decision convergence_decide(struct convergence *c,
                                             const struct convergence_sample *round)
{
    const struct convergence_sample slower = convergence_choose_slower(c, round), *sample = &slower;
    const uint64_t share = written_share(sample);
    // Each round takes a round trip, in which the guest writes on. So a long link needs some slack.
    const uint64_t latency = add_saturated(round->latency_ns, round->latency_ns / 4);
    const uint64_t aim = MIN(add_saturated(c->downtime_aim_ns, latency), c->downtime_limit_ns);
    const bool is_late = c->timeout_ns && sample->elapsed_ns >= c->timeout_ns;
    c->expected_downtime_ns =
        downtime_for(sample, sample->remaining, sample->sure_bandwidth ?: sample->bandwidth);
    const bool progressed = convergence_note_progress(c, sample);
    // After a burst of writes, rounds may shrink quickly and still be larger than an earlier one.
    const bool shrinks = sample->remaining > 0 && share <= FLAT &&
                         (c->rounds == 1 || sample->remaining < c->last_remaining);
    c->last_remaining = sample->remaining;
    if (progressed || !shrinks)
        c->is_stuck = share > FLAT || !progressed;
    if (!progressed)
        convergence_grow_downtime(c, sample);

    const bool falls_steeply = progressed && share <= STEEP;
    const bool fits = c->expected_downtime_ns <= aim ||
                      (c->expected_downtime_ns <= c->grown_downtime_ns && !falls_steeply) ||
                      (c->expected_downtime_ns <= c->downtime_limit_ns && is_late);
    const bool is_storage_known = round->storage.bandwidth || !round->storage.remaining;
    if (fits && is_storage_known)
        return CONVERGENCE_SWITCH;
    if (is_late)
        return c->force_on_timeout ? CONVERGENCE_FORCE : CONVERGENCE_TIMEOUT;

    if (is_flat(c, sample, share) && convergence_slow_guest(c, sample, share)) {
        c->flat_rounds = 0;
        c->grown_downtime_ns = c->downtime_limit_ns;
        convergence_restart_wait(c, sample);
    }
    const bool will_force = c->timeout_ns && c->force_on_timeout;
    if (c->stall_timeout_ns && !will_force && !shrinks &&
        c->grown_downtime_ns >= c->downtime_limit_ns && c->stalled_rounds >= STALLED_ROUNDS &&
        sample->elapsed_ns - c->progress_ns >= c->stall_timeout_ns)
        return CONVERGENCE_STALLED;
    return CONVERGENCE_ROUND;
}
