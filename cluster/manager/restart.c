#include "cluster/manager/restart.h"

#include "cluster/records/host_health.h"

bool restart_misses_host(const struct host_entry *host)
{
    return host->host.stops_with_cluster && host->host.drain_incarnation;
}

static bool restart_host_is_back(const struct host_entry *host)
{
    return host && host->host.mod && !host->host.draining && host_health_of(host).takes_machines;
}

const char *restart_former_host(const struct record_view *view, const struct machine_entry *entry)
{
    const struct owner_record *owner = &entry->owner;
    const bool has_stopped = owner->stage == OWNER_STARTED
                                 ? !owner->offline && record_view_owner_is_over(view, owner)
                                 : owner->stage == OWNER_NONE && owner->stopped_with_cluster;
    const char *last = owner_last_host(owner);
    return has_stopped && owner->ran && restart_host_is_back(record_view_host(view, last)) ? last
                                                                                           : NULL;
}

void restart_observe(struct restart *restart, const struct record_view *view, uint64_t now)
{
    bool misses = false, one_is_back = false, one_is_stopped = false;
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *host = &view->hosts[i];
        misses |= restart_misses_host(host);
        one_is_stopped |= restart_misses_host(host) && host_health_of(host).is_up;
        one_is_back |= restart_host_is_back(host);
    }
    if (!misses || !one_is_back || one_is_stopped)
        restart->began_at = 0;
    else if (!restart->began_at)
        restart->began_at = now;
    restart->is_overdue =
        restart->began_at && now >= restart->began_at + RESTART_LEASES * view->settings.lease_ns;
    restart->waits = misses && !restart->is_overdue;
}
