#include "cluster/manager/brakes.h"

#include "base/clock.h"

enum { FEW_HOSTS = 2 };

// An election and the timeouts of requests to the lost leader can take this long, however short the
// deadline is.
#define ELECTION_NS (6 * NSEC_PER_SEC)

static void brakes_extend(struct brakes *brakes, uint64_t until)
{
    if (until > brakes->until)
        brakes->until = until;
}

static uint64_t brakes_time(const struct brakes *brakes, const struct settings_record *settings)
{
    return brakes->leases * settings->lease_ns;
}

// Returns the length of the store's outage that has just ended.
static uint64_t brakes_find_outage(const struct brakes *brakes, const struct record_view *view,
                                   uint64_t gap)
{
    const struct manager_record *record = &view->manager;
    if (!gap) // a new manager only has the time in its predecessor's record
        return record->time_ms && view->time_ms > record->time_ms
                   ? (view->time_ms - record->time_ms) * NSEC_PER_MSEC
                   : 0;
    // If a manager has renewed its record meanwhile, only this host was cut off.
    bool same =
        strcmp(record->instance, brakes->last.instance) == 0 && record->count >= brakes->last.count;
    uint64_t renewals = record->count - (same ? brakes->last.count : 0);
    return renewals * settings_pace_ns(&view->settings) < gap / 2 ? gap : 0;
}

void brakes_begin_view(struct brakes *brakes, const struct record_view *view, uint64_t gap,
                       uint64_t now)
{
    uint64_t outage = brakes_find_outage(brakes, view, gap);
    if (outage > view->settings.deadline_ns && outage > ELECTION_NS)
        brakes_extend(brakes, now + brakes_time(brakes, &view->settings));
    // A manager that didn't observe the outage adopts the previous manager's brakes.
    if (!gap || gap > view->settings.deadline_ns)
        brakes_extend(brakes, now + view->manager.brake_ms * NSEC_PER_MSEC);
    brakes->last = view->manager;
    brakes->unfenced = brakes->quiet = brakes->overdue = 0;
}

// The threshold is below a lease, because hosts that are cut off together have last renewed at
// different times. A healthy host doesn't reach it: it renews more than twice per lease.
static bool brakes_is_quiet(const struct settings_record *settings, uint64_t silence)
{
    return silence >= settings->lease_ns / 2;
}

void brakes_count_host(struct brakes *brakes, const struct settings_record *settings,
                       uint64_t silence)
{
    brakes->unfenced++;
    brakes->quiet += brakes_is_quiet(settings, silence);
    brakes->overdue += silence > settings->deadline_ns;
}

static bool brakes_majority_is_quiet(const struct brakes *brakes)
{
    return brakes->leases && 2 * brakes->quiet > brakes->unfenced;
}

void brakes_end_view(struct brakes *brakes, const struct settings_record *settings, uint64_t now)
{
    if (2 * brakes->overdue > brakes->unfenced)
        brakes_extend(brakes, now + brakes_time(brakes, settings));
}

bool brakes_is_one_of_many(const struct brakes *brakes, const struct settings_record *settings,
                           uint64_t silence)
{
    // An election makes all hosts quiet for a moment, which must not delay the lost leader's fence.
    return brakes->quiet > FEW_HOSTS && brakes->overdue && brakes_is_quiet(settings, silence);
}

bool brakes_delay_fence(const struct brakes *brakes, const struct settings_record *settings,
                        uint64_t silence, bool is_one_of_many, uint64_t now)
{
    if (now < brakes->until || brakes_majority_is_quiet(brakes))
        return true;
    return (is_one_of_many || brakes->quiet > FEW_HOSTS) &&
           silence < settings->lease_ns + brakes_time(brakes, settings);
}

void brakes_publish(const struct brakes *brakes, unsigned delayed, uint64_t now,
                    struct manager_record *record)
{
    record->overdue = delayed;
    record->brake_ms = now < brakes->until ? (uint32_t)((brakes->until - now) / NSEC_PER_MSEC) : 0;
    record->brake = !delayed                           ? BRAKE_NONE
                    : brakes_majority_is_quiet(brakes) ? BRAKE_MAJORITY
                    : record->brake_ms                 ? BRAKE_OUTAGE
                                                       : BRAKE_MANY;
}
