#include "cluster/records/host_health.h"

#include "base/text/text_list.h"

const struct failed_start *host_health_failed_start(const struct host_record *about)
{
    for (unsigned i = 0; i < about->failed_starts.count; i++)
        if (about->failed_starts.list[i].is_confirmed)
            return &about->failed_starts.list[i];
    return NULL;
}

static bool host_health_is_last_resort(const struct host_record *about)
{
    return about->disk_full || host_health_failed_start(about);
}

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
    if (about->failed_pools[0] || host_health_is_last_resort(about))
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
        .is_last_resort = host_health_is_last_resort(&host->host),
        .failed_pools = host->host.failed_pools,
    };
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
        text_list_add(text, size, "; ", "it doesn't renew its lease");
    if (condition >= HOST_SILENT)
        return text;
    if (about->unattended)
        text_list_add(text, size, "; ", "ferryd is dead or hangs");
    else if (about->stalled)
        text_list_add(text, size, "; ", "ferryd hangs, or can't read the store");
    if (about->disk_full)
        text_list_add(text, size, "; ", "the disk of ferryd's data directory is full");
    if (about->failed_pools[0])
        text_list_add(text, size, "; ", "pools that fail or are full: %s", about->failed_pools);
    const struct failed_start *failed = host_health_failed_start(about);
    if (failed)
        text_list_add(text, size, "; ", "'%s' started on another host, but not there: %s",
                      failed->name, failed->reason);
    return text;
}

// ---- the manager's part ----

// Whether a failed start may still say something about the host.
static bool failed_start_is_current(const struct record_view *view, const struct host_entry *host,
                                    const struct failed_start *failed,
                                    const struct machine_entry *entry)
{
    if (!entry || !entry->machine.mod || failed->incarnation != host->status.incarnation ||
        view->time_ms > failed->time_ms + FAILED_START_MINUTES * 60 * 1000)
        return false;
    if (failed->is_confirmed)
        return true;
    // If a changed machine starts elsewhere, the change may be the reason.
    if (failed->machine_mod != entry->machine.mod)
        return false;
    // Placement returns the machine to a host that has failed only if no other host is left.
    const struct owner_record *owner = &entry->owner;
    const bool is_back =
        owner->stage != OWNER_NONE && (strcmp(owner->host, host->name) == 0 ||
                                       text_list_has(owner->failed_hosts, ' ', owner->host));
    return entry->machine.desired == DESIRED_RUNNING && !owner->fails_everywhere && !is_back;
}

// Sets *next to the host's failed starts that are current, and returns whether it differs.
static bool failed_starts_follow(const struct record_view *view, const struct host_entry *host,
                                 struct failed_starts *next)
{
    const struct failed_starts *old = &host->host.failed_starts;
    bool confirms = false;
    next->count = 0;
    for (unsigned i = 0; i < old->count; i++) {
        struct failed_start failed = old->list[i];
        const struct machine_entry *entry = record_view_machine(view, failed.uuid);
        if (!failed_start_is_current(view, host, &failed, entry))
            continue;
        failed.is_confirmed |= entry->owner.stage == OWNER_STARTED && !entry->owner.failed_hosts[0];
        confirms |= failed.is_confirmed != old->list[i].is_confirmed;
        next->list[next->count++] = failed;
    }
    return confirms || next->count != old->count;
}

bool host_health_follow(const struct record_view *view, const struct host_entry *host,
                        bool is_silent, struct host_record *next)
{
    const struct host_record *old = &host->host;
    const bool is_registered = host->status.mod && !host->status.fenced;
    const bool has_renewed = is_registered && host->renewal.incarnation == host->status.incarnation;
    *next = *old;
    next->silent = is_registered && is_silent;
    next->unattended = has_renewed && host->renewal.unattended;
    next->stalled = has_renewed && host->renewal.stalled;
    next->disk_full = has_renewed && host->renewal.disk_full;
    return failed_starts_follow(view, host, &next->failed_starts) || next->silent != old->silent ||
           next->unattended != old->unattended || next->stalled != old->stalled ||
           next->disk_full != old->disk_full;
}
