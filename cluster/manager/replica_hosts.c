#include "cluster/manager/replica_hosts.h"

#include <stdio.h>
#include <string.h>

#include "cluster/records/own_disks.h"
#include "cluster/records/pending_cleanup.h"
#include "cluster/records/replicas.h"

// Catching up after a reboot is much cheaper than making a new replica.
enum { PATIENCE_MS = 30 * 60 * 1000 };

// Returns false if the replica should stay where it is.
static bool replica_hosts_choose(const struct manager *manager, const struct record_view *view,
                                 const struct machine_entry *entry, struct replica_record *chosen)
{
    const struct owner_record *owner = &entry->owner;
    const struct host_entry *current = strcmp(owner->replica.host, owner->holder.host) != 0
                                           ? record_view_host(view, owner->replica.host)
                                           : NULL;
    const char *named = replica_named_host(entry);
    if (named || !entry->machine.replica[0]) {
        snprintf(chosen->host, sizeof(chosen->host), "%s", named ?: "");
        return true;
    }
    if (current && view->time_ms < current->status.stopped_ms + PATIENCE_MS)
        return false;
    if (manager->place_replica &&
        manager->place_replica(manager->opaque, view, entry, chosen->host, chosen->reason))
        return true;
    return !current;
}

bool replica_hosts_settle(const struct manager *manager, const struct record_view *view,
                          const struct machine_entry *entry, struct owner_record *next)
{
    const struct replica_record *old = &entry->owner.replica;
    // The earlier replica is only deleted once a process uses the disks, so it must be protected
    // until then.
    const bool is_in_use = own_disks_expect(view, entry, old->host).is_in_use;
    struct replica_record chosen = {.is_new = old->is_new || is_in_use, .failover = old->failover};
    if (!replica_hosts_choose(manager, view, entry, &chosen) ||
        (strcmp(chosen.host, old->host) == 0 &&
         (chosen.host[0] || strcmp(chosen.reason, old->reason) == 0)))
        return false;
    *next = entry->owner;
    next->replica = chosen;
    next->copied = true;
    cleanup_hosts_add(view, &next->pending_cleanup, old->host, 0); // which deletes its replica
    return true;
}
