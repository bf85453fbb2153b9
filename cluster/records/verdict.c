#include "cluster/records/verdict.h"

#include <stdarg.h>
#include <stdio.h>

#include "base/text/message.h"
#include "base/text/phrases.h"
#include "base/utf8.h"
#include "cluster/records/constraints.h"
#include "cluster/records/host_health.h"
#include "cluster/records/machine_counts.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/replicas.h"
#include "cluster/records/whereabouts.h"

enum { FAILURES_OF_STUCK = 3 }; // consecutive failures after which the next start will fail, too

struct verdict verdict_make(enum verdict_kind kind, const char *format, ...)
{
    struct verdict verdict = {.kind = kind};
    va_list arguments;
    uint32_t character;
    va_start(arguments, format);
    message_vformat(verdict.reason, sizeof(verdict.reason), format, arguments);
    va_end(arguments);
    // A text may have been cut within a character, and JSON only holds valid UTF-8.
    for (size_t at = 0, length = strlen(verdict.reason); at < length;) {
        const size_t size = utf8_decode(verdict.reason + at, length - at, &character);
        if (!size)
            verdict.reason[at] = '?';
        at += size ? size : 1;
    }
    return verdict;
}

const char *verdict_name(enum verdict_kind kind)
{
    static const char *const names[] = {
        [VERDICT_FINE] = "fine",
        [VERDICT_IN_PROGRESS] = "in-progress",
        [VERDICT_UNKNOWN] = "unknown",
        [VERDICT_STUCK] = "stuck",
    };
    return names[kind];
}

enum verdict_kind verdict_parse(const char *name)
{
    enum verdict_kind kind = VERDICT_STUCK;
    while (kind && strcmp(name, verdict_name(kind)) != 0)
        kind--;
    return kind;
}

bool machine_is_given_up(const struct machine_entry *entry)
{
    return entry->machine.desired == DESIRED_STOPPED && entry->state.given_up_version &&
           entry->state.given_up_version == entry->machine.desired_version;
}

// ---- what a machine depends on ----

static struct verdict verdict_of_disks(const struct record_view *view,
                                       const struct machine_entry *entry)
{
    const struct owner_record *owner = &entry->owner;
    const char *holder = whereabouts_holder(owner), *name = MACHINE_FULL_NAME(&entry->machine);
    const struct host_entry *host = record_view_host(view, holder);
    const bool is_down = !host || host->status.fenced;
    const bool is_gone = !host || host->status.declared_dead;
    // After a restore, each host has a new data directory, and counts as down until it rejoins.
    const bool is_lost = owner->restored ? is_gone || (is_down && owner->holder.host[0])
                                         : is_down || own_disks_holder_is_replaced(view, owner);
    if (!is_lost || host_is_cluster(owner->host) || replica_takes_over(view, entry))
        return (struct verdict){0};
    const bool has_replica = entry->machine.replica[0] && owner->replica.host[0];
    if (has_replica && !is_down)
        return verdict_make(
            VERDICT_STUCK,
            "its disks were on host '%s', which was reinstalled. If the disks no "
            "longer exist, stop the machine and run `ferry start %s --from-replica`",
            holder, name);
    if (has_replica)
        return verdict_make(VERDICT_STUCK,
                            "its disks are on host '%s', which is lost, and the cluster won't use "
                            "its replica automatically. Wait for that host to return, or fail "
                            "over manually with `ferry start %s --from-replica`",
                            holder, name);
    auto_whereabouts struct whereabouts where = {0};
    const struct resource *tie = whereabouts_tie_to(&where, view, entry, holder);
    if (!tie)
        return (struct verdict){0};
    if (is_down && !is_gone && (tie->class == RESOURCE_LOCAL || tie->kind & RESOURCES_DATA))
        return verdict_make(
            VERDICT_STUCK,
            "its disks are only on host '%s', which is down. Preserve the local pools if you "
            "reinstall that host, or run `ferry cluster declare-dead %s`",
            holder, holder);
    const bool may_adopt = tie->is_alone && tie->proof;
    const bool needs_backup = may_adopt || whereabouts_needs_backup(&where);
    if (!is_down && needs_backup)
        return verdict_make(VERDICT_STUCK,
                            "its disks were only on host '%s', which was reinstalled. Restore the "
                            "disks and start the machine, or delete it",
                            holder);
    return verdict_make(
        VERDICT_STUCK,
        "only the lost host '%s' had '%s'. %s on another host and run `ferry set %s --host HOST`%s",
        holder, tie->name,
        needs_backup
            ? PHRASE_NEEDS_BACKUP
            : "Remove or replace it with `ferry set` (no backup is needed), or recreate it",
        name, may_adopt ? " or `ferry cluster adopt-storage HOST POOL`" : "");
}

static struct verdict verdict_of_protection(const struct record_view *view,
                                            const struct machine_entry *entry)
{
    // Classifying every machine would be slow, so only check running machines without a deadline,
    // and stopped ones whose protection is recorded as lost or unknown (0.4.0).
    const struct owner_record *owner = &entry->owner;
    const uint32_t protection = owner->disks.protection;
    const bool is_stopped = owner->stage == OWNER_NONE && owner->ran && !owner->restored;
    if (is_stopped ? protection && protection != PROTECTION_LOST
                   : !owner->unbounded || protection == DISK_NEVER_PROTECTED)
        return (struct verdict){0};
    auto_whereabouts struct whereabouts where = {0};
    const struct resource *tie = whereabouts_tie_to(&where, view, entry, whereabouts_holder(owner));
    if (!tie || !where.is_lost)
        return (struct verdict){0};
    const struct tie_text text = whereabouts_explain(&where, tie);
    return verdict_make(VERDICT_STUCK,
                        PHRASE_NO_FAILOVER ", because %s: %s. To accept this instead, run "
                                           "`ferry set %s --host %s`",
                        text.why, text.fix, entry->machine.name, where.holder);
}

static struct verdict verdict_of_rules(const struct record_view *view,
                                       const struct machine_record *machine)
{
    struct verdict verdict = {0};
    struct constraints constraints;
    if (machine->host[0] && !record_view_host(view, machine->host))
        return verdict_make(VERDICT_STUCK,
                            "it is bound to host '%s', which isn't in the cluster. To unbind it, "
                            "run `ferry set %s --any-host`",
                            machine->host, machine->name);
    // Few machines have a rule about a host, and parsing the rules of all would be slow.
    if (!machine->placement || !strstr(machine->placement, "\"host:") ||
        constraints_read(&constraints, machine->tenant, machine->placement, NULL))
        return verdict;
    for (unsigned i = 0; i < constraints.rule_count; i++) {
        const struct placement_rule *rule = &constraints.rules[i];
        if (rule->scope == PLACEMENT_HOST && !record_view_host(view, rule->value))
            verdict = verdict_make(VERDICT_STUCK,
                                   "a placement rule refers to host '%s', which isn't in the "
                                   "cluster. Change the rule, or run `ferry set %s --no-rules`",
                                   rule->value, machine->name);
    }
    constraints_free(&constraints);
    return verdict;
}

// ---- what a machine does ----

static struct verdict verdict_with_cause(enum verdict_kind kind, const char *text,
                                         const char *cause)
{
    return verdict_make(kind, "%s%s%s", text, cause[0] ? ": " : "", cause);
}

// The machine should run, and has no host, or only a lost one.
static struct verdict verdict_of_unplaced(const struct record_view *view,
                                          const struct machine_entry *entry)
{
    if (view->settings.held)
        return verdict_make(VERDICT_STUCK,
                            "the cluster was restored and isn't starting machines yet");
    if (strcmp(entry->state.state, "pending") == 0)
        return verdict_with_cause(VERDICT_STUCK, "it isn't assigned to a host",
                                  entry->state.reason);
    if (entry->owner.failed_hosts[0])
        return verdict_with_cause(VERDICT_STUCK, "it keeps failing", entry->state.reason);
    return verdict_make(VERDICT_IN_PROGRESS, PHRASE_PLACING);
}

// The machine should run, and its host has reported `state`.
static struct verdict verdict_of_placed(const struct machine_entry *entry, const char *state)
{
    const struct owner_record *owner = &entry->owner;
    const bool is_reported = strcmp(entry->state.host, owner->host) == 0;
    const char *cause = entry->state.reason;
    if (is_reported && entry->state.is_blocked)
        return verdict_make(VERDICT_STUCK, "%s", cause);
    if (strcmp(state, "lease-lost") == 0)
        return verdict_make(VERDICT_STUCK, "it is paused because its host lost its lease%s",
                            entry->machine.replica[0] ? " or its replica's lag reached --max-loss"
                                                      : "");
    if (strcmp(state, "running") == 0 || strcmp(state, "paused") == 0)
        return migration_is_under_way(owner)
                   ? verdict_make(VERDICT_IN_PROGRESS, "it is migrating to '%s'",
                                  owner->migration.target)
                   : (struct verdict){0};
    if (owner->failed_hosts[0] || (is_reported && entry->state.restarts >= FAILURES_OF_STUCK))
        return verdict_with_cause(VERDICT_STUCK, "it keeps failing", cause);
    if (strcmp(state, "failed") == 0)
        return verdict_with_cause(VERDICT_IN_PROGRESS, "it failed and is restarting", cause);
    return verdict_with_cause(VERDICT_IN_PROGRESS, PHRASE_STARTING, is_reported ? cause : "");
}

static struct verdict verdict_of_process(const struct record_view *view,
                                         const struct machine_entry *entry)
{
    const struct owner_record *owner = &entry->owner;
    const struct host_entry *host = record_view_host(view, owner->host);
    const bool is_over = record_view_owner_is_over(view, owner);
    const enum host_condition condition = host ? host_health_of(host).condition : HOST_UNKNOWN;
    const char *state = machine_state_of(view, entry);
    if (owner->unseen || (is_over && !record_view_owner_has_stopped(view, owner)))
        return verdict_make(VERDICT_STUCK,
                            "it has no deadline and may still be running on host '%s'. If you're "
                            "sure it stopped, run `ferry vm declare-dead`",
                            owner->host);
    if (!is_over && condition == HOST_SILENT)
        return verdict_make(VERDICT_UNKNOWN, "its host '%s' isn't renewing its lease", owner->host);
    if (!is_over && condition == HOST_UNMANAGED)
        return verdict_make(VERDICT_UNKNOWN, "ferryd on host '%s' is down or hung", owner->host);
    if (!is_over && strcmp(entry->state.state, "hung") == 0 &&
        strcmp(entry->state.host, owner->host) == 0)
        return verdict_make(VERDICT_STUCK, "%s", entry->state.reason);
    if (entry->tombstone.mod)
        return verdict_make(VERDICT_IN_PROGRESS, PHRASE_DELETING);
    if (host_is_cluster(owner->host) || owner->offline)
        return verdict_make(VERDICT_IN_PROGRESS, "it is migrating");
    if (machine_is_given_up(entry))
        return verdict_make(
            VERDICT_STUCK,
            PHRASE_GIVEN_UP
            ": %s. Retry with `ferry start`, or acknowledge the failure with `ferry stop`",
            entry->state.reason);
    if (entry->machine.desired == DESIRED_STOPPED && owner->stage == OWNER_NONE)
        return (struct verdict){0};
    if (!is_over && entry->state.keeps_deleted_disk)
        return verdict_make(VERDICT_STUCK, "%s", entry->state.reason);
    if (entry->machine.desired == DESIRED_STOPPED)
        return verdict_make(VERDICT_IN_PROGRESS, PHRASE_STOPPING);
    if (!is_over && owner->stage != OWNER_NONE && entry->machine.end.is_requested)
        return verdict_make(VERDICT_IN_PROGRESS, "%s",
                            entry->machine.end.snapshot[0] ? "it is being restored"
                                                           : PHRASE_RESTARTING);
    return owner->stage == OWNER_NONE || is_over ? verdict_of_unplaced(view, entry)
                                                 : verdict_of_placed(entry, state);
}

struct verdict verdict_of_machine(const struct record_view *view, const struct machine_entry *entry)
{
    if (entry->is_unreadable)
        return verdict_make(VERDICT_STUCK, UNREADABLE_REASON);
    if (!entry->machine.mod)
        return verdict_make(VERDICT_IN_PROGRESS, "it was deleted and is awaiting cleanup");
    const struct verdict process = verdict_of_process(view, entry);
    if (entry->tombstone.mod)
        return process;
    // These two explain why a machine has no host, so they come first.
    const struct verdict disks = verdict_of_disks(view, entry);
    if (disks.kind && process.kind == VERDICT_STUCK && entry->owner.unbounded)
        return verdict_make(VERDICT_STUCK, "%s; %s", process.reason, disks.reason);
    if (disks.kind)
        return disks;
    if (process.kind == VERDICT_STUCK && entry->owner.restored && entry->owner.holder.host[0] &&
        entry->owner.stage != OWNER_NONE)
        return verdict_make(VERDICT_STUCK,
                            "%s. If it moved after the cluster backup was taken, find its disks "
                            "with `ferry disk check --cluster`",
                            process.reason);
    if (process.kind == VERDICT_STUCK && entry->owner.replica.host[0] && !entry->owner.restored &&
        strcmp(entry->state.state, "failed") == 0)
        return verdict_make(
            VERDICT_STUCK,
            "%s. If its disks are lost, stop it and run `ferry start %s --from-replica`",
            process.reason, MACHINE_FULL_NAME(&entry->machine));
    const struct verdict rules = verdict_of_rules(view, &entry->machine);
    if (rules.kind && verdict_is_bad(process.kind))
        return verdict_make(VERDICT_STUCK, "%s; %s", rules.reason, process.reason);
    if (rules.kind)
        return rules;
    if (process.kind)
        return process;
    return entry->machine.replica[0] ? replica_verdict(view, entry)
                                     : verdict_of_protection(view, entry);
}
