#include "cluster/agent/agent.h"

#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "cluster/agent/agent_step.h"
#include "cluster/agent/failed_starts.h"
#include "cluster/records/host_health.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/pending_cleanup.h"
#include "cluster/records/replicas.h"
#include "cluster/records/usage.h"
#include "cluster/records/whereabouts.h"

enum { BACKOFF_DOUBLINGS = 7 };
#define BACKOFF_FIRST     (NSEC_PER_SEC / 2)
#define STABLE_AFTER      (600 * NSEC_PER_SEC) // earlier failures don't count after a run of this length
#define KILL_SILENT_AFTER (5 * NSEC_PER_SEC)

// A new process can't get its deadline extended until it listens on its control socket. So it is
// only started while at least half of the deadline period is left. That is true after the next
// renewal, unless the store is so slow that no process would survive anyway.
static bool is_time_to_start(const struct step *s)
{
    uint64_t wanted = s->view->settings.deadline_ns / 2;
    return s->now >= s->machine->not_before && s->self->deadline >= s->now + wanted;
}

static bool is_mine(const struct agent_self *self, const struct owner_record *owner)
{
    return !self->over && owner->stage != OWNER_NONE && strcmp(owner->host, self->host) == 0 &&
           owner->incarnation == self->incarnation;
}

bool agent_should_run(const struct machine_entry *entry)
{
    if (entry->owner.offline)
        return migration_is_under_way(&entry->owner);
    return entry->machine.mod && !entry->tombstone.mod && entry->machine.desired == DESIRED_RUNNING;
}

bool agent_guest_may_go_on(const struct machine_entry *entry)
{
    return agent_should_run(entry) && !entry->machine.end.is_requested;
}

bool agent_host_is_stopping(const struct step *s)
{
    const struct host_entry *host = record_view_host(s->view, s->self->host);
    return host && host->host.mod && host->host.stop_incarnation == s->self->incarnation;
}

static bool agent_stops_with_cluster(const struct step *s)
{
    return agent_host_is_stopping(s) &&
           record_view_host(s->view, s->self->host)->host.stop_boot_id[0];
}

// A machine that keeps failing can't migrate, so a drained host releases it instead.
static bool fails_on_drained_host(const struct step *s)
{
    const struct host_entry *host = record_view_host(s->view, s->self->host);
    return host && host->host.mod && host->host.draining && s->machine->failures > 1 &&
           s->local->process == LOCAL_NONE && !s->owner->offline;
}

// Whether the machine has no deadline, and belongs to an earlier incarnation of this host. No other
// host has taken it over, because only this host can know whether its process still runs.
// Incarnations before `first` don't count: they were another host with the same name, which may
// still run the machine.
static bool is_unbounded_from_before(const struct agent_self *self, const struct record_view *view,
                                     const struct owner_record *owner)
{
    const struct host_entry *host = record_view_host(view, self->host);
    return !self->over && host && owner->incarnation >= host->status.first &&
           owner->stage == OWNER_STARTED && owner->unbounded &&
           strcmp(owner->host, self->host) == 0 && owner->incarnation < self->incarnation;
}

bool agent_machine_starts_unbounded(const struct machine_entry *entry)
{
    return entry->owner.unbounded && entry->machine.no_ha;
}

// A process ignores renewals while its deadline is lifted, but needs them as soon as the deadline
// is restored.
bool agent_machine_is_renewed(const struct agent_self *self, const struct machine_entry *entry,
                              const struct local_view *local)
{
    if (!entry || !entry->owner.mod || agent_machine_starts_unbounded(entry))
        return false;
    const struct owner_record *owner = &entry->owner;
    // The target of a migration needs a valid deadline at the moment of its COMMIT.
    if (local->process == LOCAL_INCOMING && agent_is_target(self, owner))
        return local->epoch == owner->epoch + 1;
    return is_mine(self, owner) && owner->stage == OWNER_STARTED && owner->epoch == local->epoch;
}

// In the kernel's first PID namespace all processes of the computer can be seen.
#define FIRST_PID_NAMESPACE "4026531836"

bool agent_machine_is_out_of_sight(const struct agent_self *self, const struct machine_entry *entry,
                                   const struct local_view *local)
{
    const struct owner_record *owner = &entry->owner;
    size_t boot = strcspn(owner->pid_ns, "/");
    // The exit of a receiver that never ran proves nothing: the receiver of a later migration can
    // have the same epoch, and may be running.
    bool stopped = local->epoch == owner->epoch && local->end != END_NOT_STARTED;
    if (local->process != LOCAL_NONE || owner->stage != OWNER_STARTED || !owner->pid_ns[0] ||
        strcmp(owner->host, self->host) != 0 || stopped)
        return false;
    // A reboot has killed all processes of the previous boot.
    return strncmp(owner->pid_ns, self->pid_ns, boot + 1) == 0 &&
           strcmp(owner->pid_ns, self->pid_ns) != 0 &&
           strcmp(self->pid_ns + boot + 1, FIRST_PID_NAMESPACE) != 0;
}

// Whether a process that this agent can't see may still be running. This agent has never sent it a
// deadline. So its last deadline came from a renewal before this agent's first renewal, even if
// this host is a copy.
static bool may_run_out_of_sight(const struct step *s)
{
    if (!agent_machine_is_out_of_sight(s->self, s->entry, s->local))
        return false;
    if (!s->machine->unseen_at || !s->self->deadline)
        s->machine->unseen_at = s->now;
    const struct settings_record *settings = &s->view->settings;
    // While the lease times are being changed, the process may have a longer deadline than the
    // current one.
    const uint64_t longest =
        settings->next_lease_ns ? settings->lease_ns : settings->deadline_ns + settings->stop_ns;
    return s->owner->unbounded || s->now < s->machine->unseen_at + longest;
}

// ---- changes of the owner record ----

struct owner_record *agent_change_owner(struct step *s)
{
    change_clear(s->change);
    change_compare(s->change, RECORD_OWNER, s->entry->uuid, s->entry->owner.mod);
    change_compare(s->change, RECORD_HOST_STATUS, s->self->host, s->self->status_mod);
    struct owner_record *owner = &change_put(s->change, RECORD_OWNER, s->entry->uuid)->owner;
    *owner = *s->owner;
    return owner;
}

void agent_forget_migration(const struct step *s, struct owner_record *owner)
{
    cleanup_hosts_add_migration(s->view, &owner->pending_cleanup, &owner->migration);
    owner->migration = (struct migration_record){0};
}

enum agent_action agent_commit(struct step *s)
{
    s->machine->committing = true;
    return AGENT_COMMIT;
}

// Updates the record of a machine that has no process, so that pending changes can take effect and
// a requested restore can start. `stop` also changes the desired state.
static void change_machine(struct step *s, struct owner_record *owner, bool stop)
{
    const struct machine_record *old = &s->entry->machine;
    owner->new_disks = s->owner->new_disks;
    if (!old->mod || (!old->next && !stop && !old->restore[0] && !old->end.is_requested))
        return;
    change_compare(s->change, RECORD_MACHINE, s->entry->uuid, old->mod);
    struct machine_record *machine =
        &change_put(s->change, RECORD_MACHINE, s->entry->uuid)->machine;
    *machine = *old;
    if (stop)
        machine_record_set_desired(machine, DESIRED_STOPPED);
    // Only now is it known in which epoch the guest may have written to its disks last.
    if (machine->end.snapshot[0])
        machine_record_begin_restore(machine, old->end.snapshot, owner->epoch);
    if (machine_record_takes_next(machine, owner->ran))
        machine_record_apply_next(machine, owner);
    if (machine->end.is_requested)
        machine->end = (struct end_request){0};
}

static enum guest_end agent_describe_end(const struct step *s)
{
    const bool is_clean = s->local->end == END_CLEAN && s->local->epoch == s->owner->epoch;
    if (s->owner->stage != OWNER_STARTED || s->owner->offline)
        return s->owner->last_end;
    if (!is_clean)
        return GUEST_POWER_CUT;
    return agent_guest_may_go_on(s->entry) ? GUEST_STOPPED_UNASKED : GUEST_SHUT_DOWN;
}

static enum agent_action commit_release(struct step *s, bool stop_desired)
{
    s->machine->committing_release = true;
    struct owner_record *owner = agent_change_owner(s);
    agent_forget_migration(s, owner);
    // The process has exited, so nothing is left on this host, except stale disks: a copy, or the
    // disks of a machine that never ran and will get new disks on its next host. The host is only
    // listed so that deleting the machine also removes them.
    if (s->local->has_own_disks && !owner->ran)
        cleanup_hosts_add(s->view, &owner->pending_cleanup, s->self->host, s->self->incarnation);
    else if (!owner->copied || strcmp(whereabouts_holder(owner), s->self->host) == 0)
        cleanup_hosts_remove(&owner->pending_cleanup, s->self->host, s->self->incarnation);
    *owner = (struct owner_record){.epoch = s->owner->epoch,
                                   .ran = s->owner->ran,
                                   .holder = s->owner->holder,
                                   .disks = s->owner->disks,
                                   .copied = s->owner->copied,
                                   .replica = s->owner->replica,
                                   .restored = s->owner->restored,
                                   .last_end = agent_describe_end(s),
                                   .pending_cleanup = owner->pending_cleanup};
    replica_lapse(&owner->replica);
    owner->disks.is_forced &= agent_should_run(s->entry) && !stop_desired;
    snprintf(owner->home, sizeof(owner->home), "%s", s->owner->host);
    owner->stopped_with_cluster = agent_should_run(s->entry) && agent_stops_with_cluster(s);
    // An offline migration that has failed stays in the record, for clients and for the next try.
    enum migration_stage stage = s->owner->migration.stage;
    if (s->owner->offline && stage != MIGRATION_NONE && stage != MIGRATION_DONE) {
        owner->migration = s->owner->migration;
        if (stage != MIGRATION_ABORTED)
            migration_abort(&owner->migration, s->local->failure);
    }
    change_machine(s, owner, stop_desired);
    return agent_commit(s);
}

// The guest has stopped for a restart or a restore. The machine goes straight to the host on which
// its start was tried, so that no other machine takes its capacity.
static enum agent_action commit_requested_end(struct step *s)
{
    const struct host_entry *next = record_view_host(s->view, s->entry->machine.end.host);
    const enum agent_action action = commit_release(s, false);
    struct owner_record *owner = &s->change->puts[0].value.owner;
    s->machine->started_at = s->machine->not_before = 0; // this end is no failure
    s->machine->failures = 0;
    if (!next || !next->status.mod || next->host.draining || !host_health_of(next).takes_machines)
        return action;
    // A migration may have moved the disks since the trial, or returned them to its source.
    if (owner->holder.host[0] && strcmp(owner->holder.host, next->name) != 0)
        return action;
    if (strcmp(next->name, s->self->host) != 0)
        change_compare(s->change, RECORD_HOST_STATUS, next->name, next->status.mod);
    change_compare(s->change, RECORD_HOST, next->name, next->host.mod);
    owner->stage = OWNER_ASSIGNED;
    memcpy(owner->host, next->name, sizeof(owner->host));
    owner->incarnation = next->status.incarnation;
    owner->epoch++;
    return action;
}

// The snapshot has replaced the disks, which completes the request. So the stop gets no version of
// its own.
static enum agent_action commit_restored_disks(struct step *s)
{
    const enum agent_action action = commit_release(s, true);
    s->change->puts[1].value.machine.desired_version = s->entry->machine.desired_version;
    return action;
}

// Commits a new epoch for one start. `continues` is the epoch of the paused process that continues,
// or 0 for a new process.
static enum agent_action commit_start(struct step *s, uint64_t continues)
{
    // A start from the replica also completes a pending restart. Releasing the machine first would
    // mark the replica as behind.
    if (!continues && s->entry->machine.end.is_requested &&
        !agent_starts_from_replica(s->entry, s->self->host))
        return commit_requested_end(s);
    if (s->local->awaits_storage && !continues)
        return AGENT_WAIT;
    if (s->local->unprepared)
        return s->now >= s->machine->not_before ? AGENT_PREPARE : AGENT_WAIT;
    if (!continues && s->entry->machine.restore_mode == RESTORE_AND_STOP)
        return commit_restored_disks(s);
    if (!is_time_to_start(s))
        return AGENT_WAIT;
    struct owner_record *owner = agent_change_owner(s);
    // Without this note, a host on which the start fails would become the holder.
    if (owner->ran)
        snprintf(owner->disks.last_host, sizeof(owner->disks.last_host), "%s",
                 whereabouts_holder(s->owner));
    owner->stage = OWNER_STARTED;
    owner->epoch++;
    owner->kept_epoch = continues ? continues : owner->epoch;
    // A resuming process may still have its deadline lifted until it gets the new epoch, so the
    // record stays `unbounded`.
    owner->unbounded =
        (s->entry->machine.no_ha && !owner->offline) || (continues && owner->unbounded);
    snprintf(owner->pid_ns, sizeof(owner->pid_ns), "%s", s->self->pid_ns);
    owner->unseen = false;
    replica_lapse(&owner->replica);
    if (agent_starts_from_replica(s->entry, s->self->host))
        agent_take_over_replica(s, owner);
    if (!owner->offline)
        agent_forget_migration(s, owner);
    if (!continues)
        change_machine(s, owner, false);
    s->machine->committing_epoch = owner->epoch;
    s->machine->committing_continue = continues;
    return agent_commit(s);
}

static bool agent_starts_keep_failing(const struct step *s)
{
    return failed_starts_are_enough(s->self, s->view, s->entry, s->local, s->machine);
}

// Releases a machine that doesn't start here, so that the manager tries another host.
static enum agent_action commit_failed_starts(struct step *s)
{
    const enum agent_action action = commit_release(s, false);
    failed_starts_record(s->self, s->view, s->entry, s->machine, &s->change->puts[0].value.owner);
    return action;
}

// The owner confirms that nothing is left here of a deleted machine.
static enum agent_action commit_removal(struct step *s)
{
    struct cleanup_hosts pending_cleanup = {0};
    cleanup_hosts_add_owner(s->view, &pending_cleanup, s->owner);
    cleanup_hosts_remove(&pending_cleanup, s->self->host, s->self->incarnation);
    change_clear(s->change);
    change_compare(s->change, RECORD_HOST_STATUS, s->self->host, s->self->status_mod);
    change_delete_machine(s->change, s->entry, &pending_cleanup);
    return agent_commit(s);
}

// A host other than the owner confirms its cleanup. The last host to do so removes the tombstone.
static enum agent_action commit_cleanup(struct step *s)
{
    const struct tombstone_record *old = &s->entry->tombstone;
    struct cleanup_hosts pending_cleanup = old->pending_cleanup;
    cleanup_hosts_remove(&pending_cleanup, s->self->host, s->self->incarnation);
    change_clear(s->change);
    change_compare(s->change, RECORD_HOST_STATUS, s->self->host, s->self->status_mod);
    change_compare(s->change, RECORD_TOMBSTONE, s->entry->uuid, s->entry->tombstone.mod);
    if (!pending_cleanup.count) {
        change_remove(s->change, RECORD_TOMBSTONE, s->entry->uuid);
        return agent_commit(s);
    }
    struct tombstone_record *new =
        &change_put(s->change, RECORD_TOMBSTONE, s->entry->uuid)->tombstone;
    *new = *old;
    new->pending_cleanup = pending_cleanup;
    return agent_commit(s);
}

// Takes a machine over from an earlier incarnation of this host. This is neither a start nor a
// change of owner, so the epoch is unchanged, and a running process keeps running.
static enum agent_action commit_adoption(struct step *s)
{
    agent_change_owner(s)->incarnation = s->self->incarnation;
    return agent_commit(s);
}

static enum agent_action commit_unseen(struct step *s)
{
    agent_change_owner(s)->unseen = true;
    return agent_commit(s);
}

static bool disks_have_another_size(const struct step *s)
{
    const struct usage *usage = &s->owner->usage;
    return usage->since_ms && (usage->disk_mib != s->local->disk_mib ||
                               (s->local->disks[0] && strcmp(usage->disks, s->local->disks) != 0));
}

static bool has_another_holder(const struct step *s)
{
    const struct owner_record *owner = s->owner;
    if (!s->local->has_own_disks)
        return owner->holder.host[0] || (owner->copied && owner->migration.stage == MIGRATION_NONE);
    return strcmp(owner->holder.host, s->self->host) != 0 ||
           own_disks_holder_is_replaced(s->view, owner);
}

// Sets the storage of a machine whose guest has run here. Until this host has its proofs, those of
// the last host stay: that host has the same disks.
static void agent_note_storage(const struct step *s, struct disk_record *record)
{
    const struct local_view *local = s->local;
    snprintf(record->last_host, sizeof(record->last_host), "%s", s->self->host);
    if (local->proofs[0] || !local->has_shared_disks)
        memcpy(record->proofs, local->proofs, sizeof(record->proofs));
    else if (!s->owner->ran || s->owner->new_disks ||
             local->identities.count > s->owner->disks.list.count)
        strcpy(record->proofs, DISK_NO_PROOF); // the old proofs don't cover a new disk
    record->protection = local->protection;
}

// Whether the record is missing the disks that the process has claimed, or their new state.
static bool agent_disk_record_is_behind(const struct step *s)
{
    const struct disk_record *record = &s->owner->disks;
    struct disk_record next = *record;
    agent_note_storage(s, &next);
    return strcmp(next.last_host, record->last_host) != 0 ||
           strcmp(next.proofs, record->proofs) != 0 || record->is_forced ||
           next.protection != record->protection ||
           (s->local->writes_disks && record->epoch != s->owner->epoch) ||
           !recorded_disks_equal(&record->list, &s->local->identities);
}

// Records that the machine has run. From now on its disks must have epoch files.
static enum agent_action commit_ran(struct step *s)
{
    struct owner_record *owner = agent_change_owner(s);
    const struct machine_record *old = &s->entry->machine;
    owner->ran = true;
    owner->restored = false;
    owner->failed_hosts[0] = 0;
    owner->fails_everywhere = false;
    owner->new_disks = 0;
    owner->disks.epoch = owner->epoch;
    owner->disks.is_forced = false;
    owner->disks.list = s->local->identities;
    agent_note_storage(s, &owner->disks);
    // Clear `copied` once the machine has no local disks, or placement would bind it to this host.
    owner->copied &= s->local->has_own_disks;
    own_disks_set_holder(owner,
                         s->local->has_own_disks ? record_view_host(s->view, s->self->host) : NULL);
    snprintf(owner->pid_ns, sizeof(owner->pid_ns), "%s", s->self->pid_ns);
    owner->unseen = false;
    if (old->mod && old->restore[0]) {
        change_compare(s->change, RECORD_MACHINE, s->entry->uuid, old->mod);
        struct machine_record *machine =
            &change_put(s->change, RECORD_MACHINE, s->entry->uuid)->machine;
        *machine = *old;
        owner->restore_has_booted = s->local->has_booted;
        machine->restore[0] = 0;
        machine->restore_force = false;
        machine->restore_mode = RESTORE_AND_START;
    }
    return agent_commit(s);
}

// ---- machines that this host owns ----

bool agent_must_kill(const struct machine_entry *entry)
{
    const struct end_request *end = &entry->machine.end;
    return entry->tombstone.mod ||
           (machine_record_ends_guest(&entry->machine) && end->has_grace && !end->grace_ns);
}

// The machine is to be killed, and its process doesn't answer. Such a process reports no epoch, so
// the view might be older than the process. A change that only compares the records rules that out.
static enum agent_action step_silent_process(struct step *s)
{
    struct agent_machine *machine = s->machine;
    if (!machine->silent_at)
        machine->silent_at = s->now;
    if (s->now < machine->silent_at + KILL_SILENT_AFTER)
        return AGENT_WAIT;
    if (machine->is_view_confirmed)
        return AGENT_DESTROY;
    agent_change_owner(s);
    change_compare(s->change, RECORD_MACHINE, s->entry->uuid, s->entry->machine.mod);
    machine->committing_confirmation = true;
    return agent_commit(s);
}

static bool memory_is_current(const struct step *s)
{
    if (s->local->process != LOCAL_LOST && s->local->process != LOCAL_IN_DOUBT)
        return false;
    return s->local->epoch == s->owner->kept_epoch ||
           (s->owner->stage == OWNER_STARTED && s->local->epoch == s->owner->epoch);
}

// Records the implicit holder, because the next change makes this host the machine's last host. A
// stale copy here would then be mistaken for the current disk.
static enum agent_action commit_implied_holder(struct step *s, const char *holder)
{
    struct owner_record *owner = agent_change_owner(s);
    own_disks_set_holder(owner, record_view_host(s->view, holder));
    strcpy(owner->holder.host, holder); // even if that host was removed
    return agent_commit(s);
}

// The manager has assigned the machine to this host, which hasn't started it yet.
static enum agent_action step_assigned(struct step *s)
{
    if (s->local->process == LOCAL_STARTING)
        return AGENT_WAIT;
    const char *implied = s->owner->holder.host[0] ? "" : whereabouts_holder(s->owner);
    if (s->local->has_own_disks && implied[0] && strcmp(implied, s->self->host) != 0)
        return commit_implied_holder(s, implied);
    // The holder may have returned, in which case its own disks are used.
    const bool has_only_replica = agent_starts_from_replica(s->entry, s->self->host);
    if (!agent_should_run(s->entry) || fails_on_drained_host(s) ||
        (has_only_replica && !replica_takes_over(s->view, s->entry)))
        return s->local->process == LOCAL_NONE ? commit_release(s, false) : AGENT_DESTROY;
    if (s->entry->machine.end.is_requested && !has_only_replica)
        return s->local->process == LOCAL_NONE ? commit_requested_end(s) : AGENT_DESTROY;
    if (s->owner->offline && s->local->unprepared && s->machine->failed_starts > 1)
        return commit_release(s, false); // its disks can't be created, so the migration fails
    if (agent_starts_keep_failing(s) && !has_only_replica)
        return commit_failed_starts(s);
    if (memory_is_current(s))
        return commit_start(s, s->local->epoch);
    // The target has returned the machine, but the source still waits for the outcome. The wait
    // ends at the process's deadline at the latest, and then the guest can resume from its memory.
    if (s->local->process == LOCAL_LIVE && s->local->ran &&
        (s->local->can_lift || !s->local->is_lifted) && s->local->epoch == s->owner->kept_epoch)
        return s->local->is_lifted ? AGENT_LIMIT : AGENT_WAIT;
    return s->local->process == LOCAL_NONE ? commit_start(s, 0) : AGENT_DESTROY;
}

// The target owns the machine, but its process has exited without running it. The source still has
// its copy, so the machine returns there if the source is alive, or starts again here.
static enum agent_action return_to_source(struct step *s)
{
    const struct migration_record *migration = &s->owner->migration;
    const struct host_entry *source = record_view_host(s->view, migration->source);
    if (!source || !source->status.mod ||
        incarnation_is_over(&source->status, migration->source_incarnation))
        return commit_start(s, 0);
    struct owner_record *owner = agent_change_owner(s);
    change_compare(s->change, RECORD_HOST_STATUS, migration->source, source->status.mod);
    owner->stage = OWNER_ASSIGNED;
    snprintf(owner->host, sizeof(owner->host), "%s", migration->source);
    snprintf(owner->home, sizeof(owner->home), "%s", migration->source);
    strcpy(owner->disks.last_host, migration->source);
    replica_follow_holder(owner, migration->source);
    own_disks_set_holder(owner, migration->copies ? source : NULL);
    owner->incarnation = migration->source_incarnation;
    owner->epoch++;
    owner->unbounded = false; // no process of this epoch exists
    agent_forget_migration(s, owner);
    return agent_commit(s);
}

static void agent_count_failure(struct step *s)
{
    struct agent_machine *machine = s->machine;
    if (!machine->started_at)
        return; // the failure is already counted
    if (s->now - machine->started_at > STABLE_AFTER)
        machine->failures = 0;
    agent_machine_failed(machine, s->now);
    machine->started_at = 0;
    // Only a process that has started its guest leaves an exit record with its epoch.
    if (machine->has_run || s->local->epoch == s->owner->epoch)
        machine->failed_starts = 0;
}

// The record says "started", but there is no process: not yet, or no longer.
static enum agent_action step_without_process(struct step *s)
{
    const bool is_restart = s->entry->machine.end.is_requested;
    if (s->machine->to_start == s->owner->epoch && !s->machine->to_continue && !is_restart)
        return is_time_to_start(s) ? AGENT_SPAWN : AGENT_WAIT;
    if (s->owner->migration.stage == MIGRATION_DONE && s->local->end == END_NOT_STARTED &&
        s->local->epoch == s->owner->epoch &&
        !agent_machine_is_out_of_sight(s->self, s->entry, s->local))
        return return_to_source(s);
    // The guest has stopped before this agent saw it run. What it has written is only on this host.
    if ((s->local->has_own_disks || s->local->has_shared_disks) && s->local->end == END_CLEAN &&
        s->local->epoch == s->owner->epoch && (!s->owner->ran || has_another_holder(s)))
        return commit_ran(s);
    if (s->local->end == END_CLEAN && s->local->epoch == s->owner->epoch &&
        (s->owner->disks.is_forced || replica_is_starting(s->owner)))
        return commit_ran(s); // record that the forced start or failover took place
    if (!agent_should_run(s->entry) || agent_host_is_stopping(s) || s->owner->offline)
        return commit_release(s, false);
    if (is_restart)
        return commit_requested_end(s);
    if (s->machine->not_started && s->owner->epoch >= s->machine->not_started)
        return commit_start(s, 0); // no process was started
    // The stop was withdrawn while the guest shut down, or `ferry cluster shutdown` couldn't reach
    // the store. So the machine is still to run.
    if (s->local->has_stopped_on_request && s->local->epoch == s->owner->epoch)
        return commit_release(s, false);
    // The snapshot couldn't be restored. A start from the disks isn't what the user has asked for.
    if (s->entry->machine.restore[0])
        return commit_release(s, true);
    enum cluster_restart policy = s->entry->machine.restart;
    bool clean = s->local->end == END_CLEAN && !s->local->is_unexpected_shutdown;
    if (policy == CLUSTER_RESTART_NEVER || (clean && policy == CLUSTER_RESTART_ON_FAILURE))
        return commit_release(s, true);
    // Wait briefly, because the signal may be the first sign that this host is shutting down.
    if (s->local->is_unexpected_shutdown && s->now < s->machine->exited_at + 2 * NSEC_PER_SEC)
        return AGENT_WAIT;
    agent_count_failure(s);
    if (agent_starts_keep_failing(s))
        return commit_failed_starts(s);
    // With its pending changes, the machine may no longer fit here, so the manager places it.
    const bool is_placed =
        machine_record_takes_next(&s->entry->machine, s->owner->ran) || fails_on_drained_host(s);
    return is_placed ? commit_release(s, false) : commit_start(s, 0);
}

static enum agent_action step_started(struct step *s)
{
    bool same = s->local->epoch == s->owner->epoch;
    enum agent_action action;
    switch (s->local->process) {
    case LOCAL_NONE:
        return step_without_process(s);
    case LOCAL_STARTING:
        return AGENT_WAIT;
    case LOCAL_INCOMING:
        // The receiver waits for COMMIT from the source, or for the arbiter's answer.
        return same && s->owner->migration.stage == MIGRATION_DONE ? AGENT_WAIT : AGENT_DESTROY;
    case LOCAL_IN_DOUBT:
        // The source asks the arbiter, and gets new deadlines meanwhile.
        if (same && s->owner->migration.stage != MIGRATION_NONE)
            return AGENT_WAIT;
        break;
    case LOCAL_LIVE:
        if (!same)
            return AGENT_DESTROY;
        if (s->owner->migration.stage == MIGRATION_DONE)
            return agent_commit_migration(s, MIGRATION_NONE); // now the source may drop its copy
        // Lift a replica's limit in time, even during a shutdown, and before a migration stops the
        // updates.
        action = agent_replica_limits_process(s) ? agent_step_deadline(s) : AGENT_WAIT;
        if (action != AGENT_WAIT)
            return action;
        // Record this before a migration, too. Otherwise another start would create new disks.
        if (s->local->ran &&
            (!s->owner->ran || s->owner->restored || s->owner->new_disks ||
             s->owner->failed_hosts[0] || has_another_holder(s) || agent_disk_record_is_behind(s)))
            return commit_ran(s);
        if (s->owner->migration.stage != MIGRATION_NONE &&
            s->owner->migration.stage != MIGRATION_ABORTED)
            return agent_step_source(s);
        if (s->owner->offline)
            return AGENT_DESTROY; // its migration is over
        if (s->local->ran && (s->entry->machine.restore[0] || disks_have_another_size(s) ||
                              s->owner->unseen || strcmp(s->owner->pid_ns, s->self->pid_ns) != 0))
            return commit_ran(s);
        if (agent_guest_may_go_on(s->entry) && !agent_host_is_stopping(s))
            return agent_step_deadline(s);
        return AGENT_SHUT_DOWN;
    case LOCAL_LOST:
        break;
    }
    if (s->machine->to_start == s->owner->epoch && s->machine->to_continue == s->local->epoch)
        return AGENT_CONTINUE;
    // A process that keeps a deleted disk needs its lease for a backup. Its guest stays paused.
    const bool is_needed = agent_guest_may_go_on(s->entry) ||
                           (s->local->keeps_deleted_disk && !agent_must_kill(s->entry));
    if (!is_needed || !memory_is_current(s) || s->owner->offline)
        return AGENT_DESTROY;
    return commit_start(s, s->local->epoch);
}

// ---- machines that another host owns ----

// The source keeps its copy until the target runs the machine.
static bool is_kept_for_target(const struct step *s)
{
    const struct migration_record *migration = &s->owner->migration;
    return migration->stage == MIGRATION_DONE && strcmp(migration->source, s->self->host) == 0 &&
           migration->source_incarnation == s->self->incarnation &&
           s->local->epoch + 1 == s->owner->epoch;
}

static enum agent_action step_foreign(struct step *s)
{
    if (agent_is_target(s->self, s->owner))
        return agent_step_target(s);
    if (s->local->process == LOCAL_NONE || s->local->process == LOCAL_STARTING)
        return AGENT_WAIT;
    if (s->local->process == LOCAL_INCOMING)
        return AGENT_DESTROY; // the record has changed, so this migration can never finish
    if (is_kept_for_target(s))
        return AGENT_WAIT;
    // The process belongs to an earlier incarnation of this host. No host has taken the machine
    // since, so it may still continue here.
    if (s->owner->epoch <= s->local->epoch)
        return AGENT_WAIT;
    // A guest without a deadline is still running from before the cluster was restored.
    if (s->view->settings.held && s->local->process == LOCAL_LIVE && s->local->ran)
        return AGENT_SHUT_DOWN;
    // Keep the paused guest. If the new owner is lost before it starts a process, the guest can
    // still resume here.
    if (s->owner->stage == OWNER_ASSIGNED && memory_is_current(s))
        return AGENT_WAIT;
    // Also keep a process that hangs, and so hasn't reported yet that its deadline has passed.
    if (s->owner->stage == OWNER_ASSIGNED && s->local->ran && !s->local->is_lifted &&
        s->local->epoch == s->owner->kept_epoch)
        return AGENT_WAIT;
    return AGENT_DESTROY;
}

// Terminates the process of a deleted machine, the last epoch of which is `epoch`.
static enum agent_action end_local(const struct step *s, uint64_t epoch)
{
    if (s->local->process == LOCAL_STARTING)
        return AGENT_WAIT;
    // A process with a later epoch means that the store was rolled back.
    return s->local->process == LOCAL_INCOMING || s->local->epoch <= epoch ? AGENT_DESTROY
                                                                           : AGENT_ORPHAN;
}

static enum agent_action step_tombstone(struct step *s, bool mine)
{
    if (s->local->process != LOCAL_NONE) // a migration may have switched since this view
        return end_local(s, s->owner->epoch + agent_is_target(s->self, s->owner));
    if (mine && s->local->has_files)
        return AGENT_REMOVE_FILES;
    return mine ? commit_removal(s) : AGENT_WAIT;
}

// Only the tombstone remains. The hosts in its list have to confirm the cleanup.
static enum agent_action step_deleted(struct step *s)
{
    const struct tombstone_record *tombstone = &s->entry->tombstone;
    if (s->local->process != LOCAL_NONE)
        return end_local(s, tombstone->epoch);
    if (s->self->over ||
        !cleanup_hosts_has(&tombstone->pending_cleanup, s->self->host, s->self->incarnation))
        return AGENT_WAIT;
    return s->local->has_files ? AGENT_REMOVE_FILES : commit_cleanup(s);
}

// The first view of a restarted agent can be older than the start of a process, and says nothing
// about that process then. Only the target of a migration is one epoch ahead of the record.
static bool view_is_behind_process(const struct step *s, bool mine)
{
    return s->local->process != LOCAL_NONE && s->local->process != LOCAL_INCOMING &&
           s->local->epoch > s->owner->epoch + !mine;
}

static enum agent_action agent_step_machine(struct step *s)
{
    const struct machine_entry *entry = s->entry;
    if (s->machine->committing)
        return AGENT_WAIT;
    if (entry && !entry->owner.mod && entry->tombstone.mod)
        return step_deleted(s);
    if (!entry || !entry->owner.mod)
        return s->local->process == LOCAL_NONE ? AGENT_WAIT : AGENT_ORPHAN;
    s->owner = &entry->owner;
    if (is_unbounded_from_before(s->self, s->view, s->owner))
        return commit_adoption(s);
    bool mine = is_mine(s->self, s->owner);
    if (mine && may_run_out_of_sight(s))
        return s->owner->unbounded && !s->owner->unseen ? commit_unseen(s) : AGENT_WAIT;
    if (mine && s->local->process == LOCAL_STARTING && agent_must_kill(entry))
        return step_silent_process(s);
    s->machine->silent_at = 0;
    s->machine->is_view_confirmed = false;
    if (entry->tombstone.mod)
        return step_tombstone(s, mine);
    if (view_is_behind_process(s, mine) && !owner_is_arriving(s->owner))
        return AGENT_WAIT;
    if (s->local->process == LOCAL_NONE && !s->self->over &&
        strcmp(s->owner->holder.host, s->self->host) == 0 &&
        agent_replica_needs_last_update(s->view, entry))
        return agent_step_stopped_replica(s);
    if (agent_replica_is_damaged(s))
        return agent_lapse_replica(s);
    if (!mine)
        return step_foreign(s);
    return s->owner->stage == OWNER_ASSIGNED ? step_assigned(s) : step_started(s);
}

// Accounts for the machine's resource usage up to this step's change.
static void follow_usage(const struct step *s)
{
    const struct local_view *local = s->local;
    if (s->owner && (strcmp(s->owner->host, s->self->host) != 0 || s->owner->offline)) {
        usage_follow(s->view, s->change, NULL); // the guest isn't running on this host
        return;
    }
    struct usage_report report = {
        .stopped = (local->process == LOCAL_NONE || local->process == LOCAL_LOST) &&
                   !agent_machine_is_out_of_sight(s->self, s->entry, local),
        .knows_disks = local->ran,
        .disk_mib = local->disk_mib,
        .disks = local->disks,
    };
    uint64_t stopped = local->stopped_at && s->owner && local->epoch == s->owner->epoch
                           ? local->stopped_at
                           : s->machine->exited_at;
    // If the owner's incarnation is over, usage_follow() takes the time from the host's status
    // record.
    if (report.stopped && s->owner && !record_view_owner_is_over(s->view, s->owner))
        report.stopped_ms = s->view->time_ms - (s->now - stopped) / NSEC_PER_MSEC;
    usage_follow(s->view, s->change, &report);
}

// Whether the machine is running on another host, and isn't migrating.
static bool agent_runs_elsewhere(const struct agent_self *self, const struct owner_record *owner)
{
    return owner->stage == OWNER_STARTED && owner->disks.epoch == owner->epoch &&
           strcmp(owner->host, self->host) != 0 && !migration_is_under_way(owner);
}

enum agent_action agent_machine_step(const struct agent_self *self, const struct record_view *view,
                                     const struct machine_entry *entry,
                                     const struct local_view *local, struct agent_machine *machine,
                                     uint64_t now, struct change *change)
{
    struct step s = {
        .self = self,
        .view = view,
        .entry = entry,
        .local = local,
        .machine = machine,
        .now = now,
        .change = change,
    };
    if (local->process != LOCAL_NONE)
        machine->not_started = 0;
    if (local->process == LOCAL_LIVE && local->ran) {
        machine->has_run = true;
        machine->failed_starts = 0;
    }
    if (entry && agent_runs_elsewhere(self, &entry->owner))
        machine->failures = machine->failed_starts = 0; // they must not affect a later start here
    // Someone who changes or starts a failing machine may have fixed the cause, so retry now.
    if (entry && machine->record_mod && machine->record_mod != entry->machine.mod)
        machine->not_before = 0;
    machine->record_mod = entry ? entry->machine.mod : 0;
    if (entry && (!machine->turn_since || entry->owner.stage != OWNER_STARTED))
        machine->turn_since = entry->owner.mod;
    if (local->process != LOCAL_LOST)
        machine->never_switched = false;
    if (local->process != LOCAL_NONE || self->over)
        machine->unseen_at = 0;
    if ((local->process != LOCAL_NONE && local->process != LOCAL_LOST) ||
        (entry && agent_machine_is_out_of_sight(self, entry, local)))
        machine->exited_at = 0;
    else if (!machine->exited_at)
        machine->exited_at = now;
    enum agent_action action = agent_step_machine(&s);
    if (action == AGENT_COMMIT)
        follow_usage(&s);
    return action;
}

void agent_machine_outcome(struct agent_machine *machine, enum change_outcome outcome)
{
    machine->never_switched = machine->committing_check && outcome == CHANGE_COMMITTED;
    machine->is_view_confirmed = machine->committing_confirmation && outcome == CHANGE_COMMITTED;
    machine->committing_confirmation = false;
    if (machine->committing_release && outcome != CHANGE_REFUSED)
        machine->failed_starts = 0;
    machine->committing = machine->committing_check = machine->committing_release = false;
    machine->to_start = machine->to_continue = 0;
    if (outcome == CHANGE_COMMITTED)
        machine->not_started = 0;
    else if (outcome == CHANGE_UNKNOWN && !machine->committing_continue && !machine->not_started)
        machine->not_started = machine->committing_epoch;
    if (outcome == CHANGE_COMMITTED) {
        machine->to_start = machine->committing_epoch;
        machine->to_continue = machine->committing_continue;
    }
    machine->committing_epoch = machine->committing_continue = 0;
}

void agent_machine_started(struct agent_machine *machine, uint64_t now)
{
    machine->to_start = machine->to_continue = 0;
    machine->started_at = now;
    machine->has_run = false;
    machine->exited_at = 0;
}

void agent_machine_failed(struct agent_machine *machine, uint64_t now)
{
    unsigned doublings =
        machine->failures < BACKOFF_DOUBLINGS ? machine->failures : BACKOFF_DOUBLINGS;
    machine->failures++;
    machine->failed_starts++;
    machine->not_before = now + (BACKOFF_FIRST << doublings);
}
