#include "cluster/agent/hung_starts.h"

#include <signal.h>
#include <stdio.h>

#include "base/clock.h"
#include "base/log.h"

#define SLOW_NS (5 * NSEC_PER_SEC)  // after which a start has the pools checked
#define HUNG_NS (15 * NSEC_PER_SEC) // after which a start, and the check of the pools, hang

void hung_starts_check(struct agent_driver *driver, struct agent_slot *slot)
{
    const struct local_view *local = &slot->report.view;
    const uint64_t now = clock_boottime_ns();
    if (slot->start_has_hung && local->process == LOCAL_NONE)
        snprintf(slot->report.reason, sizeof(slot->report.reason),
                 "it hung during startup, and a pool on its host isn't responding");
    if (local->process == LOCAL_INCOMING)
        slot->start_has_hung = false;
    if (local->process != LOCAL_STARTING && (local->process != LOCAL_LIVE || local->ran))
        slot->spawned_at = 0;
    if (!slot->spawned_at || local->process != LOCAL_STARTING || now < slot->spawned_at + SLOW_NS)
        return;
    // A slow start alone proves nothing, because the host may only be busy.
    struct host_pools *pools = &driver->pools;
    if (!pools->process.pid && pools->started_at < slot->spawned_at)
        pools->is_stale = true;
    if (!pools->process.pid || now < pools->started_at + HUNG_NS ||
        now < slot->spawned_at + HUNG_NS)
        return;
    if (!slot->start_has_hung)
        log_warning("machine %s: startup is hung and a pool isn't responding; aborting",
                    slot->uuid);
    slot->start_has_hung = true;
    // A start has several processes, and each poll finds one of them.
    const pid_t pid = process_search_find(&driver->local.search, slot->uuid);
    if (pid > 0)
        kill(pid, SIGKILL);
}
