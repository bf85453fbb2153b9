#include "cluster/records/cross_cluster.h"

#include <stdio.h>
#include <string.h>

#include "cluster/records/pending_cleanup.h"
#include "cluster/records/tombstones.h"

// The source chooses the epoch, which must stay below the epochs of this cluster's next generation.
#define EPOCH_MASK UINT64_C(0x3fffffff)

const char *cross_cluster_decision_name(enum cross_cluster_decision decision)
{
    static const char *const names[] = {"unknown", "source", "target"};
    return names[decision];
}

bool cross_cluster_name(const char *host, char name[NAME_LIMIT + 1])
{
    snprintf(name, NAME_LIMIT + 1, "%.*s", (int)strlen(host) - 1, host);
    return host_is_cluster(host) && name_is_valid(name);
}

static struct owner_record *cross_cluster_change_owner(const struct machine_entry *entry,
                                                       struct change *change)
{
    change_compare(change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    struct owner_record *owner = &change_put(change, RECORD_OWNER, entry->uuid)->owner;
    *owner = entry->owner;
    return owner;
}

// ---- the source's cluster ----

enum outbound_action outbound_step(const struct machine_entry *entry, const char *id)
{
    if (!entry || !entry->owner.mod || strcmp(entry->owner.migration.id, id) != 0)
        return OUTBOUND_WITHDRAW;
    if (owner_is_transferred(&entry->owner))
        return entry->tombstone.mod ? OUTBOUND_OVER : OUTBOUND_ASK;
    if (!migration_is_under_way(&entry->owner) || entry->tombstone.mod)
        return OUTBOUND_WITHDRAW;
    return entry->owner.migration.stage == MIGRATION_RESERVED ? OUTBOUND_OFFER : OUTBOUND_WAIT;
}

void outbound_begin(const struct record_view *view, const struct machine_entry *entry,
                    const char *to, const char *id, struct change *change)
{
    struct owner_record *owner = cross_cluster_change_owner(entry, change);
    struct migration_record *migration = &owner->migration;
    if (migration->copies) // an aborted migration's target may have stale copies
        cleanup_hosts_add_migration(view, &owner->pending_cleanup, migration);
    *migration = (struct migration_record){.stage = MIGRATION_RESERVED};
    snprintf(migration->id, sizeof(migration->id), "%s", id);
    snprintf(migration->target, sizeof(migration->target), "%s", to);
}

void outbound_accept(const struct machine_entry *entry, const char *ticket, const char *address,
                     const char *token, struct change *change)
{
    struct migration_record *migration = &cross_cluster_change_owner(entry, change)->migration;
    migration->stage = MIGRATION_INCOMING;
    snprintf(migration->ticket, sizeof(migration->ticket), "%s", ticket);
    snprintf(migration->address, sizeof(migration->address), "%s", address);
    snprintf(migration->token, sizeof(migration->token), "%s", token);
}

void outbound_abort(const struct machine_entry *entry, const char *reason, struct change *change)
{
    migration_abort(&cross_cluster_change_owner(entry, change)->migration, reason);
}

// The epoch doesn't change, so the paused process can resume if the machine is given back.
bool outbound_transfer(const struct record_view *view, const struct machine_entry *entry,
                       uint64_t epoch, const char *id, struct change *change)
{
    if (outbound_step(entry, id) != OUTBOUND_WAIT)
        return false;
    const struct owner_record *old = &entry->owner;
    const struct host_entry *source = record_view_host(view, old->host);
    if (!host_is_cluster(old->migration.target) || old->migration.stage != MIGRATION_SWITCHING ||
        old->epoch != epoch || !source || incarnation_is_over(&source->status, old->incarnation))
        return false;
    struct owner_record *owner = cross_cluster_change_owner(entry, change);
    change_compare(change, RECORD_HOST_STATUS, old->host, source->status.mod);
    owner->migration.stage = MIGRATION_DONE;
    owner->migration.source_incarnation = old->incarnation;
    memcpy(owner->migration.source, old->host, sizeof(old->host));
    memcpy(owner->home, old->host, sizeof(old->host));
    memcpy(owner->host, old->migration.target, sizeof(owner->host));
    return true;
}

bool outbound_settle(const struct machine_entry *entry, enum cross_cluster_decision decision,
                     const char *reason, struct change *change)
{
    const struct migration_record *migration = &entry->owner.migration;
    if (decision == DECISION_UNKNOWN)
        return false;
    if (decision == DECISION_TO_TARGET) {
        struct tombstone_record *tombstone =
            change_add_tombstone(change, entry, DELETE_PRESENT_DISKS);
        snprintf(tombstone->reason, sizeof(tombstone->reason), TOMBSTONE_DEPARTED "'%s'",
                 migration->target);
        return true;
    }
    struct owner_record *owner = cross_cluster_change_owner(entry, change);
    memcpy(owner->host, migration->source, sizeof(owner->host));
    migration_abort(&owner->migration, reason);
    return true;
}

// ---- the target's cluster ----

void inbound_begin(const struct record_view *view, const char *uuid,
                   const struct inbound_offer *offer, struct change *change)
{
    const struct host_entry *target = record_view_host(view, offer->target);
    change_compare(change, RECORD_OWNER, uuid, 0);
    change_compare(change, RECORD_TOMBSTONE, uuid, 0);
    // Fails if the target starts to drain, or a machine on it grows.
    change_compare(change, RECORD_HOST, target->name, target->host.mod);
    change_compare(change, RECORD_HOST_STATUS, target->name, target->status.mod);
    struct owner_record *owner = &change_put(change, RECORD_OWNER, uuid)->owner;
    owner->stage = OWNER_STARTED;
    owner->epoch =
        generation_first_epoch(view->settings.generation) + (offer->epoch & EPOCH_MASK) + 1;
    owner->ran = true; // the disks are copied, so a start must never create empty ones
    owner->migration.stage = MIGRATION_RESERVED;
    owner->migration.target_incarnation = target->status.incarnation;
    snprintf(owner->host, sizeof(owner->host), "%s", offer->from);
    snprintf(owner->migration.id, sizeof(owner->migration.id), "%s", offer->id);
    memcpy(owner->migration.target, target->name, sizeof(target->name));
    change_put(change, RECORD_ADMISSION, ""); // invalidates concurrent capacity checks
}

// An old offer can arrive late. If it replaced the records of a newer offer, the source would never
// get a decision for the newer offer.
bool inbound_is_replaced(const struct machine_entry *entry, uint64_t revision)
{
    return entry->machine.migrate_revision < revision;
}

bool inbound_has_ticket(const struct machine_entry *entry, const char *ticket)
{
    return entry && entry->owner.mod && entry->machine.mod && ticket[0] &&
           strcmp(entry->machine.ticket, ticket) == 0;
}

// Returns why the machine can't be taken, or NULL.
static const char *inbound_find_obstacle(const struct machine_entry *entry,
                                         const struct host_entry *target, bool agreed)
{
    const struct migration_record *migration = &entry->owner.migration;
    if (!agreed)
        return "the destination cluster no longer accepts machines from this cluster";
    if (entry->machine.desired != DESIRED_RUNNING)
        return "the machine was stopped in the destination cluster";
    if (!target || !target->status.mod ||
        incarnation_is_over(&target->status, migration->target_incarnation))
        return "the destination host was lost";
    return migration->stage == MIGRATION_INCOMING ? NULL : "the destination received no data";
}

enum cross_cluster_decision inbound_decide(const struct record_view *view,
                                           const struct machine_entry *entry, const char *ticket,
                                           bool agreed, struct change *change)
{
    if (!inbound_has_ticket(entry, ticket))
        return DECISION_UNKNOWN;
    const struct owner_record *old = &entry->owner;
    const struct migration_record *migration = &old->migration;
    if (!owner_is_arriving(old))
        return DECISION_TO_TARGET;
    if (old->restored) // the machine may have arrived after the backup
        return DECISION_UNKNOWN;
    if (entry->tombstone.mod || migration->stage == MIGRATION_ABORTED)
        return DECISION_TO_SOURCE;
    const struct host_entry *target = record_view_host(view, migration->target);
    const char *obstacle = inbound_find_obstacle(entry, target, agreed);
    struct owner_record *owner = cross_cluster_change_owner(entry, change);
    if (obstacle) {
        migration_abort(&owner->migration, obstacle);
        return DECISION_TO_SOURCE;
    }
    change_compare(change, RECORD_HOST_STATUS, target->name, target->status.mod);
    owner->migration.stage = MIGRATION_DONE;
    memcpy(owner->migration.source, old->host, sizeof(old->host));
    memcpy(owner->host, migration->target, sizeof(owner->host));
    memcpy(owner->pid_ns, migration->pid_ns, sizeof(owner->pid_ns));
    owner->incarnation = migration->target_incarnation;
    owner->kept_epoch = ++owner->epoch;
    owner->copied = false; // no other host of this cluster has its disks
    return DECISION_TO_TARGET;
}
