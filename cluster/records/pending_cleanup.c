#include "cluster/records/pending_cleanup.h"

#include <stdio.h>
#include <string.h>

static void drop_at(struct cleanup_hosts *hosts, unsigned at)
{
    hosts->count--;
    memmove(&hosts->hosts[at], &hosts->hosts[at + 1],
            (hosts->count - at) * sizeof(hosts->hosts[0]));
}

static bool is_lost(const struct record_view *view, const struct cleanup_host *one)
{
    const struct host_entry *host = record_view_host(view, one->host);
    return host && host->status.mod && host->status.fenced;
}

static void evict_host(const struct record_view *view, struct cleanup_hosts *hosts)
{
    unsigned at = 0;
    while (at < hosts->count && is_lost(view, &hosts->hosts[at]))
        at++;
    drop_at(hosts, at < hosts->count ? at : 0);
}

void cleanup_hosts_add(const struct record_view *view, struct cleanup_hosts *hosts,
                       const char *host, uint64_t incarnation)
{
    if (!host[0] || host_is_cluster(host))
        return;
    for (unsigned i = 0; i < hosts->count; i++) {
        struct cleanup_host *one = &hosts->hosts[i];
        if (strcmp(one->host, host) != 0)
            continue;
        if (one->incarnation < incarnation)
            one->incarnation = incarnation;
        return;
    }
    if (hosts->count == CLEANUP_HOSTS_LIMIT)
        evict_host(view, hosts);
    struct cleanup_host *one = &hosts->hosts[hosts->count++];
    one->incarnation = incarnation;
    snprintf(one->host, sizeof(one->host), "%s", host);
}

void cleanup_hosts_add_migration(const struct record_view *view, struct cleanup_hosts *hosts,
                                 const struct migration_record *migration)
{
    if (migration->stage == MIGRATION_DONE)
        cleanup_hosts_add(view, hosts, migration->source, migration->source_incarnation);
    else if (migration->stage != MIGRATION_NONE)
        cleanup_hosts_add(view, hosts, migration->target, migration->target_incarnation);
}

void cleanup_hosts_add_owner(const struct record_view *view, struct cleanup_hosts *hosts,
                             const struct owner_record *owner)
{
    for (unsigned i = 0; i < owner->pending_cleanup.count; i++)
        cleanup_hosts_add(view, hosts, owner->pending_cleanup.hosts[i].host,
                          owner->pending_cleanup.hosts[i].incarnation);
    cleanup_hosts_add_migration(view, hosts, &owner->migration);
    cleanup_hosts_add(view, hosts, owner->replica.host, 0);
    if (owner->stage == OWNER_STARTED || (owner->stage == OWNER_ASSIGNED && !owner->ran))
        cleanup_hosts_add(view, hosts, owner->host, owner->incarnation);
}

bool cleanup_hosts_has(const struct cleanup_hosts *hosts, const char *host, uint64_t incarnation)
{
    for (unsigned i = 0; i < hosts->count; i++)
        if (strcmp(hosts->hosts[i].host, host) == 0)
            return hosts->hosts[i].incarnation <= incarnation;
    return false;
}

void cleanup_hosts_remove(struct cleanup_hosts *hosts, const char *host, uint64_t incarnation)
{
    for (unsigned i = 0; i < hosts->count; i++) {
        if (strcmp(hosts->hosts[i].host, host) != 0)
            continue;
        if (hosts->hosts[i].incarnation <= incarnation)
            drop_at(hosts, i);
        return;
    }
}

const char *cleanup_host_excuse(const struct record_view *view, const struct cleanup_host *one)
{
    const struct host_entry *host = record_view_host(view, one->host);
    // A lower incarnation means that the host was removed, and a new host has taken its name.
    if (!host || !host->status.mod || host->status.incarnation < one->incarnation)
        return "was removed from the cluster";
    return host->status.declared_dead ? "was declared dead" : NULL;
}

void cleanup_hosts_remove_excused(const struct record_view *view, struct cleanup_hosts *hosts)
{
    for (unsigned i = hosts->count; i-- > 0;)
        if (cleanup_host_excuse(view, &hosts->hosts[i]))
            drop_at(hosts, i);
}

void change_delete_machine(struct change *change, const struct machine_entry *entry,
                           const struct cleanup_hosts *hosts)
{
    const struct tombstone_record *old = &entry->tombstone;
    char name[RECORD_NAME_SIZE];
    record_name_of(old->tenant, old->name, name);
    change_compare(change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    change_compare(change, RECORD_TOMBSTONE, entry->uuid, entry->tombstone.mod);
    change_remove(change, RECORD_OWNER, entry->uuid);
    change_remove(change, RECORD_MACHINE, entry->uuid);
    change_remove(change, RECORD_STATE, entry->uuid);
    change_remove(change, RECORD_NAME, name);
    if (!hosts->count) {
        change_remove(change, RECORD_TOMBSTONE, entry->uuid);
        return;
    }
    struct tombstone_record *new = &change_put(change, RECORD_TOMBSTONE, entry->uuid)->tombstone;
    *new = *old;
    new->epoch = entry->owner.epoch;
    new->pending_cleanup = *hosts;
}
