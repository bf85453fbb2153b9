#include "cluster/records/machine_counts.h"

#include <stdlib.h>
#include <string.h>

#include "base/json_fields.h"
#include "cluster/records/host_health.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/pending_cleanup.h"
#include "cluster/records/replicas.h"
#include "cluster/records/verdict.h"
#include "cluster/records/whereabouts.h"

const char *machine_state_of(const struct record_view *view, const struct machine_entry *entry)
{
    const struct owner_record *owner = &entry->owner;
    const struct state_record *state = &entry->state;
    if (entry->is_unreadable)
        return "unreadable";
    if (entry->tombstone.mod)
        return "deleting";
    if (record_view_owner_is_over(view, owner) && !owner->offline)
        return "lost";
    if (host_is_cluster(owner->host))
        return "pending";
    if (!owner_is_for_guest(owner) && entry->machine.desired == DESIRED_RUNNING)
        return "pending";
    // The machine has no owner, so a state such as "running" from a lost host is outdated.
    if (!owner_is_for_guest(owner))
        return entry->state.mod && strcmp(state->state, "failed") == 0 ? "failed" : "stopped";
    const struct host_entry *host = record_view_host(view, owner->host);
    // The last report of an agent that no longer works says nothing about the current state.
    if (host && host->status.mod && !host_health_of(host).takes_machines)
        return "unknown";
    return entry->state.mod && strcmp(state->host, owner->host) == 0 ? state->state : "starting";
}

// Inbound migrations from another cluster bypass the queue. If they took slots, they could block
// the queue for ever.
bool migration_takes_a_slot(const struct machine_entry *entry)
{
    return entry->owner.mod && migration_is_under_way(&entry->owner) &&
           !owner_is_arriving(&entry->owner);
}

bool machine_may_migrate_live(const struct record_view *view, const struct machine_entry *entry)
{
    const struct machine_record *machine = &entry->machine;
    const struct owner_record *owner = &entry->owner;
    return entry->machine.mod && entry->owner.mod && !entry->tombstone.mod &&
           !machine_record_ends_guest(machine) && owner->stage == OWNER_STARTED &&
           !owner->offline && !host_is_cluster(owner->host) &&
           (owner->migration.stage == MIGRATION_NONE ||
            owner->migration.stage == MIGRATION_ABORTED) &&
           !record_view_owner_is_over(view, owner);
}

bool migration_is_waiting(const struct record_view *view, const struct machine_entry *entry)
{
    const char *to = entry->machine.migrate_to;
    return to[0] && strcmp(to, entry->owner.host) != 0 && machine_may_migrate_live(view, entry);
}

const char *migration_source_of(const struct owner_record *owner)
{
    return owner->stage == OWNER_NONE ? whereabouts_holder(owner) : owner->host;
}

uint32_t migration_failed_tries(const struct record_view *view, const struct owner_record *owner)
{
    const struct host_entry *host = record_view_host(view, migration_source_of(owner));
    // Revisions start again after a restore, so `drain_revision` can be from the future.
    const bool is_of_earlier_drain = host && owner->mod <= host->host.drain_revision &&
                                     host->host.drain_revision < host->host.mod;
    return owner->migration.stage != MIGRATION_ABORTED || is_of_earlier_drain
               ? 0
               : owner->migration.tries;
}

bool machine_involves_host(const struct record_view *view, const struct machine_entry *entry,
                           const char *host)
{
    const struct owner_record *owner = &entry->owner;
    if (strcmp(owner->host, host) == 0)
        return true;
    const char *other = migration_is_under_way(owner)              ? owner->migration.target
                        : owner->migration.stage == MIGRATION_DONE ? owner->migration.source
                                                                   : NULL;
    return other && strcmp(other, host) == 0 && !record_view_owner_is_over(view, owner);
}

// The target's process outlasts an offline migration by a moment. Until it has exited, the machine
// can't be changed, restored or migrated again.
static bool machine_ends_offline_migration(const struct record_view *view,
                                           const struct owner_record *owner, const char *source)
{
    return owner->offline && owner->migration.stage == MIGRATION_NONE &&
           !record_view_owner_is_over(view, owner) &&
           cleanup_hosts_has(&owner->pending_cleanup, source, UINT64_MAX);
}

bool machine_occupies_host(const struct record_view *view, const struct machine_entry *entry,
                           const char *host)
{
    const struct host_entry *drained = record_view_host(view, host);
    if (!drained || !drained->host.draining)
        return strcmp(own_disks_occupied_host(view, entry), host) == 0;
    auto_whereabouts struct whereabouts where = {0};
    return machine_involves_host(view, entry, host) ||
           machine_ends_offline_migration(view, &entry->owner, host) ||
           (own_disks_are_drained(drained) && whereabouts_tie_to(&where, view, entry, host));
}

bool machine_is_unsettled(const struct record_view *view, const struct machine_entry *entry)
{
    const struct machine_record *machine = &entry->machine;
    const struct owner_record *owner = &entry->owner;
    if (!machine->mod || !owner->mod || entry->tombstone.mod || !owner->usage.since_ms ||
        machine->migrate_to[0] || migration_is_under_way(owner) ||
        replica_is_unsettled(view, entry))
        return true;
    const struct host_entry *host = record_view_host(view, migration_source_of(owner));
    if (host && host->host.draining)
        return true;
    return owner->stage == OWNER_NONE ? machine->desired == DESIRED_RUNNING
                                      : record_view_owner_is_over(view, owner);
}

const struct machine_entry **machines_unsettled(const struct record_view *view)
{
    const struct machine_entry **list = calloc(view->machine_count + 1, sizeof(void *));
    size_t count = 0;
    for (size_t i = 0; list && i < view->machine_count; i++)
        if (machine_is_unsettled(view, &view->machines[i]))
            list[count++] = &view->machines[i];
    return list;
}

void machine_counts_add(struct machine_counts *counts, const struct record_view *view,
                        const struct machine_entry *entry, int sign)
{
    if (!entry)
        return;
    bool exists = entry->machine.mod;
    counts->machines += exists ? sign : 0;
    const char *state = exists ? machine_state_of(view, entry) : "";
    counts->running += strcmp(state, "running") == 0 ? sign : 0;
    counts->pending +=
        strcmp(state, "pending") == 0 && !host_is_cluster(entry->owner.host) ? sign : 0;
    counts->deleted += !exists && entry->tombstone.mod ? sign : 0;
    counts->migrating += migration_takes_a_slot(entry) ? sign : 0;
    counts->waiting += migration_is_waiting(view, entry) ? sign : 0;
    // An unsettled machine may wait for a migration. If out of memory, the status omits a machine.
    if (sign < 0)
        json_set_change(counts->doubtful, entry->uuid, false);
    else if (exists && (machine_is_unsettled(view, entry) || verdict_of_machine(view, entry).kind))
        json_set_change(counts->doubtful, entry->uuid, true);
}

struct machine_counts machine_counts_of(const struct record_view *view)
{
    struct machine_counts counts = {.doubtful = json_object()};
    for (size_t i = 0; i < view->machine_count; i++)
        machine_counts_add(&counts, view, &view->machines[i], 1);
    return counts;
}
