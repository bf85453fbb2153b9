#include "cluster/records/common_clock.h"

#include <stdlib.h>

#include "base/clock.h"

enum { TOLERANCE_MS = 60000, RECENT_RENEWALS = 3 };
#define RECENT_MANAGER_NS (TOLERANCE_MS / 2 * NSEC_PER_MSEC)

static bool counts(const struct common_clock *clock, const struct host_entry *host)
{
    return host->status.mod && !host->status.fenced && host->renewal.time_ms &&
           host->renewal.mod > clock->since;
}

static size_t count_before(const struct common_clock *clock, const struct record_view *view,
                           uint64_t time_ms)
{
    size_t count = 0;
    for (size_t i = 0; i < view->host_count; i++)
        count += counts(clock, &view->hosts[i]) && view->hosts[i].renewal.time_ms < time_ms;
    return count;
}

// The median of the hosts' times. With two hosts, the earlier time wins. `own` is one of the times.
static uint64_t median_time(const struct common_clock *clock, const struct record_view *view,
                            uint64_t own)
{
    uint64_t low = own, high = own;
    size_t all = 0;
    for (size_t i = 0; i < view->host_count; i++) {
        uint64_t time_ms = view->hosts[i].renewal.time_ms;
        if (!counts(clock, &view->hosts[i]))
            continue;
        all++;
        low = time_ms < low ? time_ms : low;
        high = time_ms > high ? time_ms : high;
    }
    while (low < high) {
        uint64_t middle = high - (high - low) / 2;
        if (count_before(clock, view, middle) <= (all - 1) / 2)
            low = middle;
        else
            high = middle - 1;
    }
    return low;
}

// Drops hosts that have stopped renewing their leases. After a pause, all hosts must renew again to
// count.
static void forget_old(struct common_clock *clock, const struct record_view *view,
                       uint64_t boottime_ns)
{
    uint64_t age = boottime_ns - clock->changed_at;
    uint64_t limit = RECENT_RENEWALS * view->settings.renew_ns;
    if (clock->changed_at && age <= limit)
        return;
    bool paused = !clock->changed_at || age > 2 * limit;
    clock->since = paused ? view->revision : clock->next_since;
    clock->next_since = view->revision;
    if (paused)
        clock->learned = 0;
    clock->changed_at = boottime_ns;
}

// `error` is by how much this host's clock is ahead.
static void clock_correct(struct common_clock *clock, long error, uint64_t boottime_ns,
                          uint64_t realtime_ms)
{
    clock->error_ms = labs(error) < TOLERANCE_MS ? 0 : error;
    clock->offset_ms =
        (long)(realtime_ms - (uint64_t)clock->error_ms - boottime_ns / NSEC_PER_MSEC);
}

// Takes the common time from the manager's record. Its time is fresh enough only if the record has
// changed since the previous call, and that call was recent.
static void clock_follow_manager(struct common_clock *clock, const struct manager_record *manager,
                                 uint64_t boottime_ns, uint64_t realtime_ms)
{
    if (clock->learned && manager->mod != clock->learned &&
        boottime_ns - clock->changed_at <= RECENT_MANAGER_NS)
        clock_correct(clock, (long)(realtime_ms - manager->time_ms), boottime_ns, realtime_ms);
    clock->learned = manager->mod;
    clock->changed_at = boottime_ns;
}

void common_clock_learn(struct common_clock *clock, const struct record_view *view,
                        const char *host, uint64_t boottime_ns, uint64_t realtime_ms)
{
    const struct host_entry *own = record_view_host(view, host);
    if (own && own->host.client && view->manager.time_ms) {
        clock_follow_manager(clock, &view->manager, boottime_ns, realtime_ms);
        return;
    }
    forget_old(clock, view, boottime_ns);
    if (!own || !counts(clock, own) || own->renewal.mod == clock->learned)
        return;
    bool complete = clock->learned; // at first, not all other hosts may have renewed yet
    clock->learned = own->renewal.mod;
    if (!complete)
        return;
    if (labs((long)(realtime_ms - own->renewal.time_ms)) > TOLERANCE_MS)
        return; // this host's clock was set after the renewal
    clock_correct(clock,
                  (long)(own->renewal.time_ms - median_time(clock, view, own->renewal.time_ms)),
                  boottime_ns, realtime_ms);
}
