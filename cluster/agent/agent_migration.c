// The agent's steps on the source and the target of a migration, until the arbiter decides.
#include <stdio.h>
#include <string.h>

#include "cluster/agent/agent_step.h"
#include "cluster/records/host_health.h"

enum agent_action agent_commit_migration(struct step *s, enum migration_stage stage)
{
    struct owner_record *owner = agent_change_owner(s);
    if (stage == MIGRATION_NONE)
        agent_forget_migration(s, owner);
    else
        owner->migration.stage = stage;
    // The source starts to send without reading the records again, so it could miss a new drain.
    const struct host_entry *target = record_view_host(s->view, owner->migration.target);
    if (stage == MIGRATION_SWITCHING && target)
        change_compare(s->change, RECORD_HOST, target->name, target->host.mod);
    return agent_commit(s);
}

static enum agent_action commit_abort(struct step *s, const char *reason)
{
    migration_abort(&agent_change_owner(s)->migration, reason);
    return agent_commit(s);
}

// ---- the source ----

static bool target_is_over(const struct step *s)
{
    const struct migration_record *migration = &s->owner->migration;
    const struct host_entry *target = record_view_host(s->view, migration->target);
    if (host_is_cluster(migration->target))
        return false; // the other cluster tracks its own hosts
    return !target || !target->status.mod ||
           incarnation_is_over(&target->status, migration->target_incarnation);
}

// Returns why the source has to cancel its migration, or NULL.
static const char *reason_to_cancel(const struct step *s)
{
    const struct migration_record *migration = &s->owner->migration;
    const struct host_entry *target = record_view_host(s->view, migration->target);
    if (strcmp(s->entry->machine.cancel_migration, migration->id) == 0)
        return "canceled on request";
    if (!agent_should_run(s->entry))
        return "it was canceled by a request to stop the machine";
    if (!agent_guest_may_go_on(s->entry))
        return "the machine is being restarted";
    // Copying disks can take hours, and the guest has to shut down before its host does.
    if (migration->copies && agent_host_is_stopping(s))
        return "the source host is shutting down";
    if (target && target->host.draining)
        return "the destination host is drained";
    // Such a target starts no receiver. It isn't fenced either, so the source would wait forever.
    const enum host_condition condition = target ? host_health_of(target).condition : HOST_UNKNOWN;
    if (condition == HOST_UNMANAGED && migration->stage == MIGRATION_RESERVED)
        return "ferryd isn't running on the destination";
    if (condition == HOST_SILENT && migration->stage == MIGRATION_RESERVED)
        return "the destination isn't responding";
    return NULL;
}

enum agent_action agent_step_source(struct step *s)
{
    const struct migration_record *migration = &s->owner->migration;
    bool started = strcmp(s->local->migration_id, migration->id) == 0;
    const char *cancelled = reason_to_cancel(s);
    const char *obstacle =
        !cancelled && target_is_over(s) ? "the destination host was lost" : cancelled;
    switch (migration->stage) {
    case MIGRATION_RESERVED:
    case MIGRATION_INCOMING:
        if (obstacle)
            return commit_abort(s, obstacle);
        if (migration->awaits_source && s->local->ran) {
            agent_change_owner(s)->migration.awaits_source = false;
            return agent_commit(s);
        }
        return migration->stage == MIGRATION_INCOMING && s->owner->ran
                   ? agent_commit_migration(s, MIGRATION_SWITCHING)
                   : AGENT_WAIT;
    case MIGRATION_SWITCHING:
        if (s->local->migrating && started)
            return cancelled ? AGENT_CANCEL_MIGRATION
                             : AGENT_WAIT; // the machine asks the arbiter at the end
        if (!started && !obstacle)
            return AGENT_MIGRATE;
        return commit_abort(s, obstacle ? obstacle : s->local->failure);
    default:
        return AGENT_WAIT;
    }
}

// ---- the target ----

bool agent_is_target(const struct agent_self *self, const struct owner_record *owner)
{
    const struct migration_record *migration = &owner->migration;
    return !self->over && owner->stage == OWNER_STARTED && migration_is_under_way(owner) &&
           strcmp(migration->target, self->host) == 0 &&
           migration->target_incarnation == self->incarnation;
}

// A receiver whose deadline has passed is left from an earlier migration, or it has the guest and
// the view is outdated. Only in the first case does the store accept the unchanged record.
static enum agent_action step_expired_receiver(struct step *s)
{
    if (s->machine->never_switched)
        return AGENT_DESTROY;
    agent_change_owner(s);
    s->machine->committing_check = true;
    return agent_commit(s);
}

enum agent_action agent_step_target(struct step *s)
{
    const struct migration_record *migration = &s->owner->migration;
    const struct local_view *local = s->local;
    bool ours = strcmp(local->migration_id, migration->id) == 0;
    if (local->process == LOCAL_STARTING || local->is_tidying)
        return AGENT_WAIT;
    // The guest only runs here after the switch, so if it has run, the view is outdated. A process
    // whose deadline has passed doesn't report whether it ran. If it didn't, the source aborts the
    // migration.
    const bool may_have_run =
        (local->process == LOCAL_LIVE && local->ran) || local->process == LOCAL_IN_DOUBT ||
        (local->process == LOCAL_LOST && migration->stage != MIGRATION_RESERVED);
    if (may_have_run && local->epoch == s->owner->epoch + 1)
        return AGENT_WAIT;
    if (local->process == LOCAL_LOST && local->epoch == s->owner->epoch + 1)
        return step_expired_receiver(s);
    // A source in another cluster would ask this cluster to take a machine whose memory is lost.
    if (local->process == LOCAL_NONE &&
        (migration->stage != MIGRATION_RESERVED || migration->awaits_source))
        return owner_is_arriving(s->owner) ? commit_abort(s, s->local->failure) : AGENT_WAIT;
    // If the receiver has failed to start, abort the migration. The source would wait for ever.
    if (local->process == LOCAL_NONE)
        return ours ? commit_abort(s, s->local->failure) : AGENT_SPAWN_INCOMING;
    if (local->process != LOCAL_INCOMING || !ours)
        return AGENT_DESTROY;
    if (migration->stage != MIGRATION_RESERVED || !local->address[0])
        return AGENT_WAIT;
    struct owner_record *owner = agent_change_owner(s);
    owner->migration.stage = MIGRATION_INCOMING;
    snprintf(owner->migration.address, sizeof(owner->migration.address), "%s", local->address);
    snprintf(owner->migration.token, sizeof(owner->migration.token), "%s", local->token);
    snprintf(owner->migration.pid_ns, sizeof(owner->migration.pid_ns), "%s", s->self->pid_ns);
    owner->migration.copies = local->copies;
    owner->copied |= local->copies; // the copies stay here if the source keeps the machine
    return agent_commit(s);
}
