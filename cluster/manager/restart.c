#include "cluster/manager/restart.h"

#include "cluster/records/host_health.h"

bool restart_misses_host(const struct host_entry *host)
{
    return host->host.stops_with_cluster && host->host.drain_incarnation;
}

void restart_observe(struct restart *restart, const struct record_view *view, uint64_t now)
{
    bool misses = false, one_is_back = false;
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *host = &view->hosts[i];
        misses |= restart_misses_host(host);
        one_is_back |=
            host->host.mod && !host->host.draining && host_health_of(host).takes_machines;
    }
    if (!misses || !one_is_back)
        restart->began_at = 0;
    else if (!restart->began_at)
        restart->began_at = now;
    restart->is_overdue =
        restart->began_at && now >= restart->began_at + RESTART_LEASES * view->settings.lease_ns;
    restart->waits = misses && !restart->is_overdue;
}
