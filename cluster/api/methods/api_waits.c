#include "cluster/api/methods/api_waits.h"

#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/text/message.h"
#include "cluster/records/host_health.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/shared_view.h"
#include "cluster/records/whereabouts.h"

// Builds the migration queue on first use, because usually no listed machine is waiting.
static bool api_waits_have_queue(struct waits *waits)
{
    if (waits->has_queue)
        return true;
    auto_free const struct machine_entry **unsettled =
        waits->call->shares ? shared_view_unsettled(waits->call->api->shared)
                            : machines_unsettled(&waits->call->view);
    waits->has_queue = migration_queue_read(&waits->queue, &waits->call->view, unsettled) == 0;
    return waits->has_queue;
}

void waits_free(struct waits *waits)
{
    migration_queue_free(&waits->queue);
}

static bool api_waits_have_placement(struct waits *waits)
{
    if (!waits->placement)
        waits->placement = api_placement(waits->call, NULL);
    return waits->placement != NULL;
}

void waits_name_machine(const struct record_view *view, char *text, size_t size)
{
    enum { UUID_LENGTH = UUID_TEXT_SIZE - 1 };
    char uuid[UUID_TEXT_SIZE], after[PLACEMENT_REASON_SIZE];
    size_t length = strlen(text);
    for (size_t at = 0; at + UUID_LENGTH <= length; at++) {
        memcpy(uuid, text + at, UUID_LENGTH);
        uuid[UUID_LENGTH] = 0;
        const struct machine_entry *entry = record_view_machine(view, uuid);
        if (!entry || !entry->machine.mod)
            continue;
        snprintf(after, sizeof(after), "%s", text + at + UUID_LENGTH);
        snprintf(text + at, size - at, "'%s'%s", entry->machine.name, after);
        return;
    }
}

// Describes the wait of a machine whose migration an operator has requested.
static void describe_queued(struct waits *waits, const struct machine_entry *entry,
                            char text[RECORD_TEXT_SIZE])
{
    const struct record_view *view = &waits->call->view;
    const char *to = entry->machine.migrate_to;
    struct placement_verdict verdict;
    char reason[RECORD_TEXT_SIZE], turn[48] = "";
    if (!api_waits_have_queue(waits))
        return;
    size_t position = migration_queue_position(&waits->queue, view, entry);
    if (waits->queue.waiting_count > 1 && position)
        snprintf(turn, sizeof(turn), " (%u of %u in the queue)", (unsigned)position,
                 (unsigned)waits->queue.waiting_count);
    if (!migration_may_begin(&waits->queue, view, migration_source_of(&entry->owner), to, reason))
        message_format(text, RECORD_TEXT_SIZE, "to migrate to '%s'%s: %s", to, turn, reason);
    else if (api_waits_have_placement(waits) &&
             placement_explain_host(waits->placement, entry->uuid, to, &verdict) == 0 &&
             verdict.reason != PLACEMENT_FITS) {
        waits_name_machine(view, verdict.text, sizeof(verdict.text));
        message_format(text, RECORD_TEXT_SIZE, "to migrate to '%s'%s, which can't take it yet: %s",
                       to, turn, verdict.text);
    } else {
        snprintf(text, RECORD_TEXT_SIZE, "to migrate to '%s'%s", to, turn);
    }
}

// Describes the wait of a machine on a drained host. Returns true if an operator has to act.
static bool describe_draining(struct waits *waits, const struct machine_entry *entry,
                              char text[RECORD_TEXT_SIZE])
{
    const struct owner_record *owner = &entry->owner;
    const char *from = migration_source_of(owner);
    struct placement_decision decision;
    char reason[RECORD_TEXT_SIZE];
    bool again = owner->migration.stage == MIGRATION_ABORTED;
    if (migration_failed_tries(&waits->call->view, owner) >= DRAIN_TRIES_LIMIT) {
        message_format(reason, 110, "%s",
                       owner->migration.reason[0] ? owner->migration.reason : "see the logs");
        message_format(text, RECORD_TEXT_SIZE,
                       "%u migrations were aborted (%s). To retry, run `ferry migrate` or `ferry "
                       "cluster drain`",
                       owner->migration.tries, reason);
        return true;
    }
    if (api_waits_have_queue(waits) &&
        !migration_may_begin(&waits->queue, &waits->call->view, from, NULL, reason)) {
        message_format(text, RECORD_TEXT_SIZE, "to leave '%s': %s", from, reason);
        return false;
    }
    if (api_waits_have_placement(waits) &&
        placement_decide(waits->placement, entry->uuid, &decision) == 0 && !decision.host) {
        placement_summary(&decision, reason, sizeof(reason));
        message_format(text, RECORD_TEXT_SIZE, "it can't leave '%s': %s", from, reason);
        return true;
    }
    snprintf(text, RECORD_TEXT_SIZE, "to leave '%s'%s", from,
             again ? " (retrying after an aborted migration)" : "");
    return false;
}

// Returns true if an operator has to do something.
static bool describe_cross_cluster(const struct owner_record *owner, char text[RECORD_TEXT_SIZE])
{
    bool failed = owner->migration.stage == MIGRATION_ABORTED;
    if (owner_is_transferred(owner) && !owner->migration.id[0]) {
        snprintf(text, RECORD_TEXT_SIZE,
                 "it migrated to '%s' after the backup was taken. Remove it with `ferry vm delete`",
                 owner->host);
        return true;
    }
    snprintf(
        text, RECORD_TEXT_SIZE,
        owner_is_transferred(owner) ? "for '%s' to confirm whether it took over the machine"
        : failed
            ? "'%s' hasn't withdrawn the incomplete migration yet. Wait, or use `ferry vm delete`"
            : "to be migrated from '%s'",
        owner->host);
    return failed;
}

// Returns true if a stopped machine has its only disks on a drained host, and no migration can copy
// them.
static bool describe_stranded_disks(const struct record_view *view,
                                    const struct machine_entry *entry, char text[RECORD_TEXT_SIZE])
{
    const struct host_entry *host = record_view_host(view, whereabouts_holder(&entry->owner));
    if (entry->owner.stage != OWNER_NONE || entry->tombstone.mod || !host ||
        !own_disks_are_drained(host) || own_disks_must_leave(view, entry))
        return false;
    auto_whereabouts struct whereabouts where = {0};
    if (!whereabouts_tie_to(&where, view, entry, host->name))
        return false;
    bool is_down = host->status.fenced || host_is_stopping(host);
    const char *when =
        "until the machine has run there. Undrain the host and start the machine once";
    if (is_down)
        when = "while that host is down";
    else if (where.lacks_pool)
        when = "because their pool is missing from that host's ferryd.conf";
    snprintf(text, RECORD_TEXT_SIZE, "its files can't be moved off '%s' %s", host->name, when);
    return true;
}

bool waits_may(const struct record_view *view, const struct machine_entry *entry)
{
    const struct owner_record *owner = &entry->owner;
    const struct host_entry *host = record_view_host(view, migration_source_of(owner));
    return entry->machine.mod && owner->stage != OWNER_ASSIGNED &&
           (entry->machine.migrate_to[0] || (host && host->host.draining));
}

// Returns true if an operator has to do something.
static bool waits_text(struct waits *waits, const struct machine_entry *entry,
                       char text[RECORD_TEXT_SIZE])
{
    const struct record_view *view = &waits->call->view;
    const struct owner_record *owner = &entry->owner;
    const struct host_entry *host = record_view_host(view, owner->host);
    text[0] = 0;
    if (host_is_cluster(owner->host) && !entry->tombstone.mod)
        return describe_cross_cluster(owner, text);
    if (entry->tombstone.mod && owner->unbounded && record_view_owner_is_over(view, owner)) {
        snprintf(
            text, RECORD_TEXT_SIZE,
            "its host is lost, and it may still be running there. If you're sure it has stopped, "
            "use `ferry vm declare-dead`");
        return true;
    }
    if (describe_stranded_disks(view, entry, text))
        return true;
    if (owner->offline && migration_is_under_way(owner))
        message_format(text, RECORD_TEXT_SIZE, "for its disks to be copied to '%s'%s%s",
                       owner->migration.target, entry->state.reason[0] ? ": " : "",
                       entry->state.reason);
    if (own_disks_must_leave(view, entry)) {
        if (!entry->machine.migrate_to[0])
            return describe_draining(waits, entry, text);
        describe_queued(waits, entry, text);
    }
    if (owner->offline || entry->tombstone.mod || !entry->machine.mod ||
        owner->stage != OWNER_STARTED || migration_is_under_way(owner) ||
        owner->migration.stage == MIGRATION_DONE || record_view_owner_is_over(view, owner))
        return false;
    if (entry->machine.migrate_to[0]) {
        describe_queued(waits, entry, text);
        return false;
    }
    return host && host->host.draining && entry->machine.desired == DESIRED_RUNNING &&
           describe_draining(waits, entry, text);
}

struct verdict waits_judge(struct waits *waits, const struct machine_entry *entry)
{
    struct verdict verdict = verdict_of_machine(&waits->call->view, entry);
    waits->is_stuck = waits_text(waits, entry, waits->text);
    if (!waits->text[0] || verdict_is_bad(verdict.kind))
        return verdict;
    return waits->is_stuck ? verdict_make(VERDICT_STUCK, "%s", waits->text)
                           : verdict_make(VERDICT_IN_PROGRESS, "it is waiting %s", waits->text);
}
