#include "cluster/records/restored.h"

#include <stdio.h>

#include "base/text/text_list.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/pending_cleanup.h"
#include "cluster/records/replicas.h"

// Placeholders for several hosts with the same name, and for clusters that don't fit into the list.
// They match no real host or cluster, so only an operator can end the wait for them.
#define SEVERAL_HOSTS "several"
#define MORE_CLUSTERS "..."

// ---- the restore ----

// The new epoch is larger than any that may be on a host's disk. Saved memory is no longer used,
// because it may be outdated.
void restored_edit_owner(struct owner_record *owner, const struct host_status_record *host,
                         uint32_t generation, uint64_t time_ms)
{
    const struct record_view none = {0}; // the hosts' states are unknown, so use an empty view
    const struct owner_record old = *owner;
    owner->epoch = generation_first_epoch(generation);
    owner->restored = true;
    replica_lapse(&owner->replica);
    // Another cluster may run the machine, so that cluster remains the owner (cross_cluster.h).
    if (host_is_cluster(old.host))
        return;
    // A process without a deadline may still run, and no host's report covers it if its agent can't
    // see it, or if its host was replaced. So the machine keeps its owner.
    if (old.unbounded && (old.unseen || old.incarnation < host->first))
        return;
    *owner = (struct owner_record){.epoch = owner->epoch,
                                   .ran = old.ran,
                                   .new_disks = old.new_disks,
                                   .holder = old.holder,
                                   .disks = own_disks_restore_record(&old.disks),
                                   .copied = old.copied,
                                   .replica = owner->replica,
                                   .restored = true,
                                   .usage = old.usage};
    // Only the last host has the machine's local disks.
    memcpy(owner->home, owner_last_host(&old), sizeof(owner->home));
    // The machine kept running after the backup for an unknown time, so its usage interval ends
    // now.
    if (owner->usage.since_ms && !owner->usage.stopped_ms)
        owner->usage.stopped_ms = time_ms;
    cleanup_hosts_add_owner(&none, &owner->pending_cleanup, &old);
}

void restored_edit_host(struct host_status_record *status, bool was_held)
{
    // A held cluster has started no machines. So if the backup is of a held cluster, keep waiting
    // for the host from before the first restore.
    if (!was_held || !status->former[0])
        memcpy(status->former, status->identity, sizeof(status->former));
    status->fenced = status->unreported = status->awaited = true;
    status->declared_dead = false;
}

// ---- hosts ----

bool restored_host_is_missing(const struct record_view *view, const struct host_entry *host)
{
    const struct host_status_record *status = &host->status;
    return (status->unreported && !status->declared_dead) ||
           (view->settings.held && status->awaited);
}

bool restored_is_complete(const struct record_view *view)
{
    for (size_t i = 0; i < view->host_count; i++)
        if (restored_host_is_missing(view, &view->hosts[i]))
            return false;
    return !view->settings.unasked[0];
}

bool restored_process_must_end(const struct record_view *view, const struct machine_entry *entry,
                               uint64_t epoch)
{
    return entry && entry->owner.mod && epoch < generation_first_epoch(view->settings.generation);
}

static struct host_status_record *restored_change_status(const char *name,
                                                         const struct host_status_record *old,
                                                         struct change *change)
{
    change_clear(change);
    change_compare(change, RECORD_HOST_STATUS, name, old->mod);
    struct host_status_record *status = &change_put(change, RECORD_HOST_STATUS, name)->host_status;
    *status = *old;
    status->since = host_status_since(old);
    return status;
}

void restored_report(const struct host_entry *host, struct change *change)
{
    struct host_status_record *status = restored_change_status(host->name, &host->status, change);
    status->awaited = status->unreported = false;
}

bool restored_name_host(const struct record_view *view, const struct host_entry *by,
                        const char *name, const char *identity, struct change *change)
{
    struct host_status_record unknown = {.incarnation = 1, .fenced = true, .unreported = true};
    snprintf(unknown.identity, sizeof(unknown.identity), "%s", identity);
    const struct host_entry *host = record_view_host(view, name);
    const struct host_status_record *old = host && host->status.mod ? &host->status : &unknown;
    if (strcmp(old->former, identity) == 0 || strcmp(old->former, SEVERAL_HOSTS) == 0)
        return false;
    struct host_status_record *status = restored_change_status(name, old, change);
    snprintf(status->former, sizeof(status->former), "%s",
             old->former[0] ? SEVERAL_HOSTS : identity);
    status->awaited = true;
    status->declared_dead = false;
    if (by != host) // as long as `by` hasn't reported, the cluster is still held
        change_compare(change, RECORD_HOST_STATUS, by->name, by->status.mod);
    return true;
}

// ---- other clusters ----

void restored_set_unasked(struct settings_record *settings, const char *cluster, bool unasked)
{
    char old[sizeof(settings->unasked)], *list = settings->unasked, *rest;
    memcpy(old, list, sizeof(old));
    list[0] = 0;
    for (const char *name = strtok_r(old, " ", &rest); name; name = strtok_r(NULL, " ", &rest)) {
        bool same = strcmp(name, cluster) == 0;
        if (!same || unasked)
            text_list_add(list, sizeof(old), " ", "%s", name);
        unasked = unasked && !same;
    }
    bool fits = strlen(list) + 1 + strlen(cluster) + sizeof(" " MORE_CLUSTERS) <= sizeof(old);
    if (unasked && (fits || !strstr(list, MORE_CLUSTERS)))
        text_list_add(list, sizeof(old), " ", "%s", fits ? cluster : MORE_CLUSTERS);
}

void restored_leave_machine(const struct machine_entry *entry, const char *to, const char *host,
                            struct change *change)
{
    change_clear(change);
    change_compare(change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    struct owner_record *owner = &change_put(change, RECORD_OWNER, entry->uuid)->owner;
    *owner = entry->owner;
    owner->stage = OWNER_STARTED;
    owner->migration = (struct migration_record){.stage = MIGRATION_DONE};
    snprintf(owner->host, sizeof(owner->host), "%s", to);
    snprintf(owner->migration.target, sizeof(owner->migration.target), "%s", to);
    snprintf(owner->migration.source, sizeof(owner->migration.source), "%s",
             entry->owner.home[0] ? entry->owner.home : host);
}
