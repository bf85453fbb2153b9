// The agent's steps for a replicated machine: when its record may rely on the replica, and the
// start from a replica (docs/internals/replication.md).
#include <stdio.h>
#include <string.h>

#include "cluster/agent/agent_step.h"
#include "cluster/agent/deadline.h"
#include "cluster/records/host_health.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/pending_cleanup.h"
#include "cluster/records/replicas.h"

#define REASON_INTERVAL_NS (5 * NSEC_PER_SEC) // between store writes that only change the reason

// ---- on the holder ----

// The last third of the allowed loss is for recording that the machine is unprotected, before the
// limit would pause its guest.
uint64_t agent_replica_lapses_at(const struct machine_record *machine, uint64_t confirmed_ns)
{
    return confirmed_ns + machine->max_loss_ns / 3 * 2;
}

static bool agent_replica_limit_matches(const struct step *s)
{
    const struct loss_limit *limit = &s->local->limit;
    return strcmp(limit->replica, s->owner->replica.host) == 0 &&
           limit->max_loss_ns == s->entry->machine.max_loss_ns;
}

// Whether the running machine's record should say REPLICA_CURRENT.
static bool agent_replica_is_timely(const struct step *s)
{
    const struct machine_record *machine = &s->entry->machine;
    const struct owner_record *owner = s->owner;
    const struct host_entry *host = record_view_host(s->view, owner->replica.host);
    const uint64_t confirmed_ns = s->local->replica.confirmed_ns;
    // If the replica's host shuts down, the store may lose its quorum, so the lapse can't wait.
    if (!machine->replica[0] || !host || host->status.fenced || host_is_stopping(host) ||
        !confirmed_ns || migration_is_under_way(owner))
        return false;
    if (owner->replica.state == REPLICA_CURRENT)
        return s->now < agent_replica_lapses_at(machine, confirmed_ns) &&
               (machine->no_ha || agent_replica_limit_matches(s));
    // A deadline never moves back, so a process can only take a new limit while it has no deadline.
    return s->now < confirmed_ns + machine->max_loss_ns / 3 &&
           s->now >= s->machine->unprotected_until && owner->unbounded &&
           (s->local->is_lifted || agent_replica_limit_matches(s));
}

static const char *agent_replica_find_reason(const struct step *s)
{
    const struct replica_progress *progress = &s->local->replica;
    if (migration_is_under_way(s->owner) || !s->entry->machine.replica[0])
        return "";
    if (progress->problem[0])
        return progress->problem;
    return progress->confirmed_ns && s->owner->stage == OWNER_STARTED &&
                   (s->now >= agent_replica_lapses_at(&s->entry->machine, progress->confirmed_ns) ||
                    s->now < s->machine->unprotected_until)
               ? "updates have been too slow for --max-loss"
               : "";
}

static void agent_replica_set_state(struct step *s, struct replica_record *replica,
                                    enum replica_state state)
{
    // Wait after a lapse, so that a struggling replica doesn't keep writing to the store.
    if (replica->state == REPLICA_CURRENT && state == REPLICA_BEHIND &&
        agent_replica_find_reason(s)[0])
        s->machine->unprotected_until = s->now + s->entry->machine.max_loss_ns / 2;
    replica->state = state;
    replica->is_new &= !s->local->replica.confirmed_ns;
    replica->max_loss_ns = s->entry->machine.max_loss_ns;
    snprintf(replica->reason, sizeof(replica->reason), "%s",
             state == REPLICA_BEHIND ? agent_replica_find_reason(s) : "");
}

// Commits a state that doesn't involve the deadline, or a new reason.
static enum agent_action agent_replica_report(struct step *s, enum replica_state state)
{
    const struct replica_record *replica = &s->owner->replica;
    const bool has_new_reason = state == REPLICA_BEHIND && s->now >= s->machine->next_reason_at &&
                                strcmp(replica->reason, agent_replica_find_reason(s)) != 0;
    if (!replica->host[0] || (replica->state == state && !has_new_reason))
        return AGENT_WAIT;
    s->machine->next_reason_at = s->now + REASON_INTERVAL_NS;
    agent_replica_set_state(s, &agent_change_owner(s)->replica, state);
    return agent_commit(s);
}

bool agent_replica_limits_process(const struct step *s)
{
    return s->local->limit.replica[0] ||
           (s->owner->replica.state == REPLICA_CURRENT && s->local->can_lift);
}

enum agent_action agent_step_deadline(struct step *s)
{
    const bool is_timely = agent_replica_is_timely(s);
    struct local_view local = *s->local;
    local.is_bound = !is_timely && (local.is_bound || agent_replica_limits_process(s));
    const enum deadline_action action = deadline_step(s->owner, &local);
    if (action == DEADLINE_KEEP && s->entry->machine.no_ha)
        return agent_replica_report(s, is_timely ? REPLICA_CURRENT : REPLICA_BEHIND);
    if (action == DEADLINE_KEEP)
        return s->owner->replica.state == REPLICA_BEHIND ? agent_replica_report(s, REPLICA_BEHIND)
                                                         : AGENT_WAIT;
    if (action == DEADLINE_LIFT)
        return AGENT_LIFT;
    if (action == DEADLINE_LIMIT)
        return is_timely ? AGENT_LIMIT_LOSS : AGENT_LIMIT;
    struct owner_record *owner = agent_change_owner(s);
    owner->unbounded = action == DEADLINE_FORBID_TAKEOVER;
    agent_replica_set_state(s, &owner->replica,
                            is_timely && !owner->unbounded ? REPLICA_CURRENT : REPLICA_BEHIND);
    // A client that has just freed the machine from this host relies on the deadline that it saw.
    if (action == DEADLINE_FORBID_TAKEOVER)
        change_compare(s->change, RECORD_MACHINE, s->entry->uuid, s->entry->machine.mod);
    return agent_commit(s);
}

bool agent_replica_needs_last_update(const struct record_view *view,
                                     const struct machine_entry *entry)
{
    const struct owner_record *owner = &entry->owner;
    return owner->stage == OWNER_NONE && entry->machine.replica[0] && owner->replica.host[0] &&
           owner->replica.state != REPLICA_EXACT && !replica_takes_over(view, entry) &&
           !replica_holder_is_lost(view, owner);
}

enum agent_action agent_step_stopped_replica(struct step *s)
{
    const enum agent_action action =
        agent_replica_report(s, s->local->replica.confirmed_ns ? REPLICA_EXACT : REPLICA_BEHIND);
    if (action == AGENT_COMMIT) // a newer configuration may need files that weren't sent
        change_compare(s->change, RECORD_MACHINE, s->entry->uuid, s->entry->machine.mod);
    return action;
}

// ---- on the replica's host ----

bool agent_replica_is_damaged(const struct step *s)
{
    const struct owner_record *owner = s->owner;
    // Without the holder, the record is the only evidence that a remounted replica is exact.
    return s->local->is_missing_file && !s->self->over &&
           replica_is_exact_on(owner, s->self->host) && !replica_holder_is_lost(s->view, owner);
}

enum agent_action agent_lapse_replica(struct step *s)
{
    replica_lapse(&agent_change_owner(s)->replica);
    return agent_commit(s);
}

bool agent_starts_from_replica(const struct machine_entry *entry, const char *host)
{
    const struct owner_record *owner = &entry->owner;
    // If a user has just turned replication off, the state still shows why this host was chosen.
    return owner->stage == OWNER_ASSIGNED && !owner->offline &&
           (entry->machine.replica[0] || owner->replica.state != REPLICA_BEHIND) &&
           strcmp(owner->host, host) == 0 && strcmp(owner->replica.host, host) == 0 &&
           strcmp(owner->holder.host, host) != 0;
}

void agent_take_over_replica(const struct step *s, struct owner_record *owner)
{
    const struct host_entry *holder = record_view_host(s->view, owner->holder.host);
    // If the holder returns first, or a user withdraws the request, this change fails.
    change_compare(s->change, RECORD_HOST_STATUS, owner->holder.host,
                   holder ? holder->status.mod : 0);
    change_compare(s->change, RECORD_MACHINE, s->entry->uuid, s->entry->machine.mod);
    cleanup_hosts_add(s->view, &owner->pending_cleanup, owner->holder.host, 0);
    if (s->owner->replica.state != REPLICA_CURRENT) // the event then doesn't name a limit
        owner->replica.max_loss_ns = 0;
    replica_follow_holder(owner, s->self->host);
    own_disks_set_holder(owner, record_view_host(s->view, s->self->host));
    const bool is_exact = replica_is_exact(&s->owner->replica) && !s->local->replica.is_modified;
    // The old disks may have later writes, so the replica starts a new branch.
    owner->disks.is_forced |= !is_exact;
    owner->replica.failover = (struct replica_failover){
        .epoch = owner->epoch,
        .time_ms = s->local->replica.promoted_ms,
        .exact_epoch = is_exact ? owner->disks.epoch : 0,
    };
    strcpy(owner->replica.failover.snapshot_host, s->owner->holder.host);
}
