#include "cluster/records/host_health.h"

#include "base/text/text_list.h"

static enum host_condition host_health_condition(const struct host_entry *host)
{
    const struct host_record *about = &host->host;
    if (!host->status.mod)
        return HOST_UNKNOWN;
    if (host->status.fenced)
        return HOST_DEAD;
    if (about->silent)
        return HOST_SILENT;
    if (about->unattended || about->stalled)
        return HOST_UNMANAGED;
    if (about->failed_pools[0] || about->disk_full)
        return HOST_DEGRADED;
    return HOST_HEALTHY;
}

struct host_health host_health_of(const struct host_entry *host)
{
    const enum host_condition condition = host_health_condition(host);
    return (struct host_health){
        .condition = condition,
        .is_up = condition <= HOST_UNMANAGED,
        .takes_machines = condition <= HOST_DEGRADED,
        .is_last_resort = host->host.disk_full,
        .failed_pools = host->host.failed_pools,
    };
}

bool host_is_stopping(const struct host_entry *host)
{
    return host && host->host.stop_incarnation &&
           host->host.stop_incarnation == host->status.incarnation;
}

const char *host_condition_name(enum host_condition condition)
{
    static const char *const names[] = {
        [HOST_HEALTHY] = "healthy", [HOST_DEGRADED] = "degraded", [HOST_UNMANAGED] = "unmanaged",
        [HOST_SILENT] = "silent",   [HOST_DEAD] = "dead",         [HOST_UNKNOWN] = "unknown",
    };
    return names[condition];
}

const char *host_health_describe(const struct host_entry *host, char text[HOST_PROBLEM_SIZE])
{
    const struct host_record *about = &host->host;
    const enum host_condition condition = host_health_condition(host);
    const size_t size = HOST_PROBLEM_SIZE;
    text[0] = 0;
    if (condition == HOST_SILENT)
        text_list_add(text, size, "; ", "it isn't renewing its lease");
    if (condition >= HOST_SILENT)
        return text;
    if (about->unattended)
        text_list_add(text, size, "; ", "ferryd is down or hung");
    else if (about->stalled)
        text_list_add(text, size, "; ", "ferryd is hung or can't read the store");
    if (about->disk_full)
        text_list_add(text, size, "; ", "ferryd's data directory is out of disk space");
    if (about->failed_pools[0])
        text_list_add(text, size, "; ", "failing or full pools: %s", about->failed_pools);
    return text;
}

bool host_health_follow(const struct host_entry *host, bool is_silent, struct host_record *next)
{
    const struct host_record *old = &host->host;
    const bool is_registered = host->status.mod && !host->status.fenced;
    const bool has_renewed = is_registered && host->renewal.incarnation == host->status.incarnation;
    *next = *old;
    next->silent = is_registered && is_silent;
    next->unattended = has_renewed && host->renewal.unattended;
    next->stalled = has_renewed && host->renewal.stalled;
    next->disk_full = has_renewed && host->renewal.disk_full;
    return next->silent != old->silent || next->unattended != old->unattended ||
           next->stalled != old->stalled || next->disk_full != old->disk_full;
}
