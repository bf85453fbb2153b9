#include "cluster/manager/deletion.h"

#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "cluster/records/own_disks.h"
#include "cluster/records/pending_cleanup.h"
#include "cluster/records/whereabouts.h"

// Chooses a host to remove each of the machine's disks. It must have the disk itself rather than a
// copy, so a disk that only a lost host has is removed when that host returns.
static void add_cleaner(const struct record_view *view, struct cleanup_hosts *hosts,
                        const struct machine_entry *entry)
{
    auto_whereabouts struct whereabouts where = {0};
    const char *home = entry->owner.home[0] ? entry->owner.home : NULL;
    if (!entry->tombstone.files[0] || (!home && !own_disks_may_have_data(entry)))
        return;
    whereabouts_declared(&where, view, entry, entry->machine.config_text,
                         entry->owner.ran ? NULL : home);
    const unsigned count = MAX(where.count, 1);
    where.count = 1;
    for (unsigned i = 0; i < count; i++) {
        where.resources[0] = where.resources[i];
        const struct host_entry *host = whereabouts_find_host(&where, view, RESOURCES_DATA, "")
                                            ?: record_view_host(view, where.holder);
        if (host &&
            (strcmp(host->name, where.holder) == 0 || where.resources[0].kind & RESOURCES_DATA))
            cleanup_hosts_add(view, hosts, host->name, host->status.incarnation);
    }
}

void deletion_remove_machine(const struct record_view *view, const struct machine_entry *entry,
                             struct change *change)
{
    struct cleanup_hosts pending_cleanup = {0};
    cleanup_hosts_add_owner(view, &pending_cleanup, &entry->owner);
    cleanup_hosts_remove_excused(view, &pending_cleanup);
    add_cleaner(view, &pending_cleanup, entry);
    change_delete_machine(change, entry, &pending_cleanup);
}

// Returns the first host that will never confirm its cleanup, or NULL if there is none.
static const struct cleanup_host *deletion_find_excused(const struct record_view *view,
                                                        const struct cleanup_hosts *hosts)
{
    for (unsigned i = 0; i < hosts->count; i++)
        if (cleanup_host_excuse(view, &hosts->hosts[i]))
            return &hosts->hosts[i];
    return NULL;
}

bool deletion_tombstone_is_outdated(const struct record_view *view,
                                    const struct tombstone_record *tombstone)
{
    return !tombstone->pending_cleanup.count ||
           deletion_find_excused(view, &tombstone->pending_cleanup);
}

void deletion_update_tombstone(const struct record_view *view, const struct machine_entry *entry,
                               struct change *change)
{
    const struct tombstone_record *old = &entry->tombstone;
    const struct cleanup_host *gone = deletion_find_excused(view, &old->pending_cleanup);
    change_compare(change, RECORD_TOMBSTONE, entry->uuid, entry->tombstone.mod);
    if (!gone) {
        change_remove(change, RECORD_TOMBSTONE, entry->uuid);
        return;
    }
    const struct host_entry *host = record_view_host(view, gone->host);
    change_compare(change, RECORD_HOST_STATUS, gone->host, host ? host->status.mod : 0);
    struct tombstone_record *new = &change_put(change, RECORD_TOMBSTONE, entry->uuid)->tombstone;
    *new = *old;
    cleanup_hosts_remove(&new->pending_cleanup, gone->host, gone->incarnation);
    snprintf(new->reason, sizeof(new->reason), "host '%s' %s", gone->host,
             cleanup_host_excuse(view, gone));
}
