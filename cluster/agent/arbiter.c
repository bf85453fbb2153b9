// Decides which side owns a machine at the end of its migration (agent.h).
#include <stdio.h>
#include <string.h>

#include "cluster/agent/agent.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/replicas.h"
#include "cluster/records/usage.h"

enum switch_decision arbiter_step(const struct record_view *view, const struct machine_entry *entry,
                                  uint64_t epoch, const char *migration_id, enum arbiter_role role,
                                  enum arbiter_ask ask, struct change *change)
{
    if (!entry || !entry->owner.mod)
        return SWITCH_UNKNOWN;
    const struct owner_record *owner = &entry->owner;
    const struct migration_record *migration = &owner->migration;
    uint64_t source_epoch = role == ARBITER_SOURCE ? epoch : epoch - 1;
    bool named = owner->stage == OWNER_STARTED && migration->stage != MIGRATION_NONE &&
                 strcmp(migration->id, migration_id) == 0;
    if (named && migration->stage == MIGRATION_DONE && owner->epoch == source_epoch + 1)
        return SWITCH_TO_TARGET;
    // The record no longer waits for this migration. Then the target can never become the
    // owner. The source may only continue if it still is the owner. Otherwise it stays paused until
    // its agent decides.
    if (!named || owner->epoch != source_epoch || migration->stage == MIGRATION_ABORTED) {
        bool still_source = owner->stage == OWNER_STARTED && owner->epoch == source_epoch;
        return role == ARBITER_TARGET || still_source ? SWITCH_TO_SOURCE : SWITCH_UNKNOWN;
    }
    const struct host_entry *source = record_view_host(view, owner->host);
    if (role == ARBITER_TARGET || ask == ASK_OUTCOME || migration->stage != MIGRATION_SWITCHING ||
        !source || incarnation_is_over(&source->status, owner->incarnation))
        return SWITCH_UNKNOWN;
    change_clear(change);
    change_compare(change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    change_compare(change, RECORD_HOST_STATUS, owner->host, source->status.mod);
    struct owner_record *new = &change_put(change, RECORD_OWNER, entry->uuid)->owner;
    *new = *owner;
    if (ask == ASK_ABORT) {
        bool cancelled = strcmp(entry->machine.cancel_migration, migration->id) == 0;
        migration_abort(&new->migration,
                        cancelled ? "canceled on request" : "the switchover was interrupted");
        return SWITCH_NEEDS_COMMIT;
    }
    const struct host_entry *target = record_view_host(view, migration->target);
    if (!target || !target->status.mod ||
        incarnation_is_over(&target->status, migration->target_incarnation))
        return SWITCH_UNKNOWN; // the source will then ask for an abort
    change_compare(change, RECORD_HOST_STATUS, migration->target, target->status.mod);
    new->migration.stage = MIGRATION_DONE;
    snprintf(new->migration.source, sizeof(new->migration.source), "%s", owner->host);
    new->migration.source_incarnation = owner->incarnation;
    snprintf(new->host, sizeof(new->host), "%s", migration->target);
    new->incarnation = migration->target_incarnation;
    new->epoch = owner->epoch + 1;
    memcpy(new->pid_ns, migration->pid_ns, sizeof(new->pid_ns));
    new->kept_epoch = owner->epoch; // the source's copy is current until the target has run
    new->copied = migration->copies;
    if (owner->offline) // no guest will run there to record this
        memcpy(new->disks.last_host, migration->target, sizeof(new->disks.last_host));
    replica_follow_holder(new, migration->target);
    own_disks_set_holder(new, migration->copies ? target : NULL);
    usage_follow(view, change, NULL);
    return SWITCH_NEEDS_COMMIT;
}

enum switch_decision arbiter_outcome(enum arbiter_ask ask, enum change_outcome outcome)
{
    if (outcome != CHANGE_COMMITTED)
        return SWITCH_UNKNOWN;
    return ask == ASK_ABORT ? SWITCH_TO_SOURCE : SWITCH_TO_TARGET;
}
