#include "cluster/agent/agent_slot.h"

#include <fnmatch.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "base/text/message.h"
#include "base/text/phrases.h"
#include "cluster/agent/deadline.h"
#include "cluster/records/facts.h"
#include "cluster/records/path_policy.h"
#include "cluster/records/tombstones.h"
#include "cluster/records/whereabouts.h"
#include "host/pools/pools.h"

#define PRESS_AGAIN_NS (5 * NSEC_PER_SEC)

bool agent_slot_is_working(const struct agent_slot *slot)
{
    for (int i = 0; i < SLOT_WORKERS; i++)
        if (slot->workers[i].process.pid)
            return true;
    return false;
}

// Returns how long the guest may take to shut down.
static uint64_t agent_slot_grace_ns(const struct agent_driver *driver,
                                    const struct machine_record *machine)
{
    const struct end_request *end = &machine->end;
    const uint64_t default_ns = driver->options->stop_timeout_ns;
    if (!end->has_grace || !machine_record_ends_guest(machine))
        return default_ns;
    return end->has_default_grace ? MIN(end->grace_ns, default_ns) : end->grace_ns;
}

void agent_slot_shut_down(struct agent_driver *driver, struct agent_slot *slot,
                          const struct machine_entry *entry)
{
    struct error err = {0};
    const struct local_view *local = &slot->report.view;
    const uint64_t now = clock_boottime_ns();
    const uint64_t grace_ns = agent_slot_grace_ns(driver, &entry->machine);
    const bool is_new_request = !slot->asked_to_end || now - slot->pressed > 4 * PRESS_AGAIN_NS ||
                                slot->desired_version != entry->machine.desired_version;
    if (is_new_request) {
        slot->asked_to_end = now;
        slot->desired_version = entry->machine.desired_version;
        slot->kill_at = UINT64_MAX;
    }
    // A shorter grace period from a second request counts from now.
    slot->kill_at = MIN(slot->kill_at, now + MIN(grace_ns, UINT64_MAX - now));
    // Press the power button repeatedly, because a guest that still boots ignores it.
    if (is_new_request || now - slot->pressed > PRESS_AGAIN_NS) {
        slot->pressed = now;
        runtime_dir_note_stop_request(&driver->local.dir, slot->uuid);
        const bool resumes =
            strcmp(slot->report.state, "paused") == 0 && !local->keeps_deleted_disk;
        const char *reason = machine_record_ends_guest(&entry->machine) ? "stop" : "host-shutdown";
        if (grace_ns && local_press_power(&driver->local, slot->uuid, resumes, reason, &err))
            log_debug("machine %s: cannot press the power button: %s", slot->uuid, err.message);
    }
    if (now < slot->kill_at)
        return;
    // A process of an earlier epoch must exit, even if it has the only copy of a deleted disk.
    const bool may_keep_disks = !agent_must_kill(entry) && entry->owner.epoch == local->epoch;
    const int r = may_keep_disks ? local_finish(&driver->local, slot->uuid, &err)
                                 : local_kill(&driver->local, slot->uuid, &err);
    if (r)
        log_warning("machine %s: cannot kill the process: %s", slot->uuid, err.message);
}

void agent_slot_change_deadline(struct agent_driver *driver, struct agent_slot *slot,
                                const struct machine_entry *entry, enum agent_action action,
                                uint64_t deadline_ns)
{
    const struct local_view *local = &slot->report.view;
    struct loss_limit limit = {.max_loss_ns = entry->machine.max_loss_ns,
                               .confirmed_ns = local->replica.confirmed_ns};
    struct error err = {0};
    if (action == AGENT_LIMIT_LOSS)
        memcpy(limit.replica, entry->owner.replica.host, sizeof(limit.replica));
    if (local_change_deadline(&driver->local, slot->uuid, local->epoch, entry->owner.mod,
                              action == AGENT_LIFT ? LEASE_UNBOUNDED : deadline_ns, &limit, &err)) {
        log_debug("machine %s: cannot update the deadline: %s", slot->uuid, err.message);
        return;
    }
    log_info("machine %s: %s", slot->uuid,
             action == AGENT_LIFT ? "deadline disabled because no other host can take over"
                                  : "deadline re-enabled");
}

static const char *state_text(const struct agent_slot *slot, const struct owner_record *owner)
{
    if (owner->offline)
        return "stopped";
    switch (slot->report.view.process) {
    case LOCAL_LIVE:
        return slot->report.view.ran ? slot->report.state : "starting";
    case LOCAL_LOST:
        return "lease-lost";
    case LOCAL_STARTING:
        return slot->hangs ? "hung" : "starting";
    default:
        if (slot->out_of_sight && owner->unbounded)
            return "lost";
        return slot->machine.failures && !slot->workers[WORKER_PREPARES].process.pid &&
                       (owner->stage == OWNER_STARTED || slot->report.view.unprepared)
                   ? "failed"
                   : "starting";
    }
}

static void fill_state(struct state_record *state, const struct agent_slot *slot, const char *text,
                       const char *host)
{
    *state = (struct state_record){.since_ms = clock_realtime_ns() / NSEC_PER_MSEC,
                                   .restarts = slot->machine.failures,
                                   .is_blocked = slot->report.is_blocked,
                                   .keeps_deleted_disk = slot->report.view.keeps_deleted_disk};
    snprintf(state->state, sizeof(state->state), "%s", text);
    snprintf(state->host, sizeof(state->host), "%s", host);
    snprintf(state->reason, sizeof(state->reason), "%s", slot->report.reason);
}

void agent_slot_explain_silence(struct agent_slot *slot)
{
    // A loaded host delays single answers, too, and a new process first fills its memory.
    const uint64_t patience_ns =
        (slot->machine.started_at && !slot->machine.has_run ? 300 : 10) * NSEC_PER_SEC;
    const uint64_t now = clock_boottime_ns();
    if (slot->report.view.process != LOCAL_STARTING)
        slot->silent_since = 0;
    else if (!slot->silent_since)
        slot->silent_since = now;
    slot->hangs = slot->silent_since && now - slot->silent_since > patience_ns;
    if (slot->hangs && !slot->report.reason[0])
        snprintf(slot->report.reason, sizeof(slot->report.reason),
                 "its process isn't responding. Check the host's storage and load, or use `ferry "
                 "kill`. If the storage hangs, repair it or power off the host");
}

void agent_slot_explain_storage(struct agent_slot *slot, const json_t *missing_file)
{
    struct local_report *report = &slot->report;
    if (report->view.process != LOCAL_LOST)
        slot->resume_failure[0] = 0;
    if (slot->resume_failure[0])
        message_format(report->reason, sizeof(report->reason),
                       "cannot resume the paused machine: %s", slot->resume_failure);
    else if (slot->lacks_pool && report->view.process == LOCAL_LIVE && !report->is_blocked)
        snprintf(report->reason, sizeof(report->reason),
                 "it is running, but can't restart or migrate because its disks are in a local "
                 "pool that is missing from the host's ferryd.conf");
    else if (missing_file && report->view.process == LOCAL_LIVE && !report->is_blocked)
        message_format(report->reason, sizeof(report->reason), MISSING_FILE_REASON " '%.70s' %s",
                       json_field_text(missing_file, "name"), json_field_text(missing_file, "why"));
    else
        return;
    report->is_blocked = true;
}

void agent_slot_report_state(struct agent_driver *driver, const struct machine_entry *entry,
                             const struct agent_slot *slot)
{
    const struct state_record *old = &entry->state;
    const char *text = state_text(slot, &entry->owner);
    if (entry->state.mod && strcmp(old->state, text) == 0 && strcmp(old->host, driver->host) == 0 &&
        strcmp(old->reason, slot->report.reason) == 0 && old->restarts == slot->machine.failures &&
        old->is_blocked == slot->report.is_blocked)
        return;
    struct change change;
    struct error err;
    uint64_t revision;
    driver->busy = true; // keep polling until the write succeeds
    change_clear(&change);
    change_compare(&change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    fill_state(&change_put(&change, RECORD_STATE, entry->uuid)->state, slot, text, driver->host);
    if (record_client_commit(&driver->records, &change, &revision, &err) == CHANGE_COMMITTED)
        record_view_apply(&driver->view, &change, revision);
}

// Returns the new desired_version if the change stops a machine whose guest hasn't stopped on its
// own.
static uint64_t agent_slot_find_giving_up(const struct change *change,
                                          const struct agent_slot *slot,
                                          const struct machine_entry *entry)
{
    if (entry->machine.desired != DESIRED_RUNNING ||
        (slot->report.view.end == END_CLEAN && !slot->report.view.is_unexpected_shutdown &&
         !entry->machine.restore[0]))
        return 0;
    for (unsigned i = 0; i < change->put_count; i++) {
        const struct change_put *put = &change->puts[i];
        if (put->key.kind == RECORD_MACHINE &&
            put->value.machine.desired_version != entry->machine.desired_version)
            return put->value.machine.desired_version;
    }
    return 0;
}

void agent_slot_add_end(struct change *change, const struct agent_slot *slot,
                        const struct machine_entry *entry)
{
    const struct change_put *first = &change->puts[0];
    if (change->put_count == CHANGE_PUTS || !slot->machine.committing_release)
        return;
    const bool offline = entry->owner.offline;
    // Restoring only the disks starts no process, so the last exit belongs to an earlier run.
    const bool only_restored =
        entry->machine.restore_mode == RESTORE_AND_STOP && !slot->report.view.unprepared;
    bool failed =
        (slot->report.view.end == END_FAILED || slot->report.view.is_unexpected_shutdown) &&
        !slot->asked_to_end && !only_restored;
    const char *text = failed && !offline ? "failed" : "stopped";
    struct state_record *state = &change_put(change, RECORD_STATE, first->key.name)->state;
    fill_state(state, slot, text, "");
    state->given_up_version = agent_slot_find_giving_up(change, slot, entry);
    if (first->value.owner.stage == OWNER_ASSIGNED) { // it restarts
        fill_state(state, slot, "starting", first->value.owner.host);
        state->reason[0] = 0;
        return;
    }
    if (only_restored || (offline && first->value.owner.migration.stage != MIGRATION_ABORTED))
        state->reason[0] = 0;
    else if (offline && !failed)
        migration_describe_failure(&first->value.owner.migration, state->reason,
                                   sizeof(state->reason));
    else if (slot->asked_to_end)
        snprintf(state->reason, sizeof(state->reason), "%s",
                 slot->report.view.end == END_CLEAN ? PHRASE_SHUT_DOWN : PHRASE_POWERED_OFF);
    if (slot->report.view.unprepared && !state->given_up_version)
        state->reason[0] = 0; // the progress of a download that has been stopped
}

void agent_slot_note_failure(struct agent_slot *slot, const struct owner_record *owner,
                             const char *reason)
{
    char fitted[RECORD_TEXT_SIZE];
    message_format(fitted, sizeof(fitted), "%s", reason);
    if (strcmp(fitted, slot->migration_failure) != 0)
        log_warning("machine %s: migration to '%s' failed: %s", slot->uuid, owner->migration.target,
                    reason);
    strcpy(slot->migration_failure, fitted);
}

void agent_slot_report_abort(struct agent_slot *slot, const struct owner_record *owner)
{
    if (owner->migration.stage != MIGRATION_ABORTED || slot->report.view.migrating)
        return;
    if (owner->migration.reason[0])
        agent_slot_note_failure(slot, owner, owner->migration.reason);
    if (slot->report.view.process == LOCAL_LIVE && slot->report.view.ran &&
        !slot->report.is_blocked)
        migration_describe_failure(&owner->migration, slot->report.reason,
                                   sizeof(slot->report.reason));
}

// Whether a resource ties the machine to its host. A filtered view omits the other client hosts, so
// ask the storage survey, and correct where->protection. If that is inconclusive, request the full
// view, and keep the recorded state until it arrives.
static bool agent_slot_is_tied(const struct agent_driver *driver, struct whereabouts *where,
                               const struct owner_record *owner)
{
    if (!driver->shared->is_filtered || !where->lacks_peer)
        return whereabouts_tie(where, RESOURCES_ALL);
    bool is_known = true;
    for (unsigned i = 0; i < where->count; i++) {
        const struct resource *one = &where->resources[i];
        const json_t *own = storage_entry_of(
            driver->storage.directories, whereabouts_pool_of(where->facts, one->name), one->name);
        const bool is_shared =
            storage_survey_shares(driver->storage.survey, json_field_text(own, "proof"));
        if (one->class == RESOURCE_SHARED || (one->is_alone && is_shared))
            continue;
        if (!one->is_alone || (one->proof && !where->is_pending))
            return true;
        is_known = false;
    }
    if (!is_known && !where->is_pending)
        shared_view_follow_all(driver->shared);
    where->protection = owner->disks.protection ?: DISK_NEVER_PROTECTED;
    if (is_known)
        where->protection = where->hash;
    return !is_known && owner->unbounded;
}

// Whether a migration may create this read-only file here. The source chooses its contents, and
// other machines may use the file later.
static bool agent_slot_may_create(const struct agent_driver *driver, const struct record_view *all,
                                  const struct machine_entry *entry, const char *name)
{
    // For example, GRUB would offer to boot a kernel that was copied into /boot.
    static const char system[] = "@(/usr/!(local/*)|/@(bin|boot|etc|lib|lib64|sbin)/*|/!(*/*))";
    const struct host_entry *source = record_view_host(all, entry->owner.host);
    const bool is_own = tombstone_is_named_for(name, entry->machine.name) &&
                        (!strchr(name, '/') || strstr(name, "/" POOL_COPIED_PREFIX));
    if (fnmatch(system, name, FNM_EXTMATCH) == 0 || (entry->machine.tenant[0] && !is_own))
        return false;
    // A client host only has an operator's permissions, even for a file that root named.
    return path_policy_may_create(
        driver->options->facts, source && !source->host.client ? entry->machine.path_policy : "{}",
        name);
}

// The holder's classes determine what a migration copies.
static void agent_slot_plan_copies(const struct agent_driver *driver, struct agent_slot *slot,
                                   const struct record_view *all, const struct machine_entry *entry,
                                   const struct whereabouts *where)
{
    const struct machine_config *config = &where->spec.config;
    struct copy_rules *rules = &slot->copy_rules;
    slot->local_disks &= whereabouts_disks(where, RESOURCE_DISK | RESOURCE_ISO, RESOURCE_LOCAL);
    for (unsigned i = 0; i < where->count; i++) {
        const struct resource *one = &where->resources[i];
        const bool may_create = agent_slot_may_create(driver, all, entry, one->name);
        if (one->kind == RESOURCE_ISO && one->class == RESOURCE_PINNED && may_create)
            rules->pinned_disks |= UINT32_C(1) << one->disk;
        if (one->kind == RESOURCE_KERNEL) {
            const uint32_t bit = one->name == config->kernel ? 1 : 2;
            rules->creatable_files |= may_create ? bit : 0;
            rules->unshared_files |= one->class != RESOURCE_SHARED ? bit : 0;
        }
        if (one->kind & (RESOURCE_ISO | RESOURCE_BASE) &&
            (!may_create || (one->class == RESOURCE_PINNED && !one->pool[0])))
            rules->guarded_files |= UINT32_C(4) << one->disk;
        // A local disk doesn't need its base image, because it can be copied in full.
        const bool is_needed = one->kind == RESOURCE_BASE
                                   ? !(slot->local_disks >> one->disk & 1)
                                   : one->kind == RESOURCE_ISO && !config->disks[one->disk].base;
        if (is_needed && may_create && one->class != RESOURCE_SHARED)
            rules->creatable_files |= UINT32_C(4) << one->disk;
        rules->needs_variables |= one->kind == RESOURCE_VARIABLES && one->class != RESOURCE_LOCAL;
    }
}

// Returns a machine on this host whose base image is an old copy of one of these disks, or "".
static const char *agent_slot_find_dependent(const struct agent_driver *driver,
                                             const struct record_view *all,
                                             const struct whereabouts *where)
{
    char path[PATH_MAX];
    for (unsigned i = 0; i < where->count; i++) {
        const struct resource *disk = &where->resources[i];
        if (disk->kind != RESOURCE_DISK || disk->class != RESOURCE_LOCAL ||
            facts_resolve(driver->options->facts, disk->name, path, NULL))
            continue;
        for (size_t k = 0; k < all->machine_count; k++) {
            const struct machine_entry *other = &all->machines[k];
            if (strcmp(whereabouts_holder(&other->owner), driver->host) == 0 &&
                whereabouts_has_file(all, other, RESOURCE_BASE, path) && access(path, F_OK) == 0)
                return other->machine.name;
        }
    }
    return "";
}

void agent_slot_follow_storage(const struct agent_driver *driver, struct agent_slot *slot,
                               const struct record_view *all)
{
    const struct machine_entry *entry = record_view_machine(all, slot->uuid);
    const uint64_t version =
        entry ? driver->storage.hosts_version + entry->machine.mod + entry->owner.mod : 0;
    if (!entry || slot->storage_version == version)
        return;
    slot->storage_version = version;
    auto_whereabouts struct whereabouts where = {0};
    whereabouts_declared(&where, all, entry, entry->machine.config_text, driver->host);
    slot->lacks_pool = where.lacks_pool;
    slot->local_disks = whereabouts_disks(&where, RESOURCE_DISK | RESOURCE_ISO, RESOURCE_LOCAL);
    slot->has_own_disks =
        slot->local_disks || where.lacks_pool || whereabouts_tie(&where, RESOURCES_DATA);
    slot->has_local_snapshots = facts_pool_has_copies( // they are stored beside the first disk
        whereabouts_pool_of(where.facts, machine_config_first_disk(&where.spec.config)));
    memcpy(slot->proofs, where.proofs, sizeof(slot->proofs));
    whereabouts_of(&where, all, entry);
    slot->copy_rules = (struct copy_rules){0};
    if (migration_is_under_way(&entry->owner) && !owner_is_arriving(&entry->owner))
        agent_slot_plan_copies(driver, slot, all, entry, &where);
    if (migration_is_under_way(&entry->owner) &&
        strcmp(entry->owner.migration.target, driver->host) == 0)
        strcpy(slot->dependent, agent_slot_find_dependent(driver, all, &where));
    slot->is_bound = agent_slot_is_tied(driver, &where, &entry->owner);
    slot->protection = where.protection;
    if (entry->machine.next) { // a takeover is a new start
        whereabouts_of_next(&where, all, entry);
        slot->is_bound = agent_slot_is_tied(driver, &where, &entry->owner);
    }
    slot->is_bound |= slot->lacks_pool || deadline_machine_is_bound(&entry->machine, driver->host);
}

// A machine that starts without a proof is only bound to its host for longer, so the wait is short.
void agent_slot_report_storage(struct agent_slot *slot, const struct host_storage *storage)
{
    const uint64_t now = clock_boottime_ns(), patience_ns = 10 * NSEC_PER_SEC;
    struct local_view *view = &slot->report.view;
    if (!host_storage_is_awaited(storage, slot->uuid))
        slot->awaits_storage_since = 0;
    else if (!slot->awaits_storage_since)
        slot->awaits_storage_since = now;
    view->awaits_storage =
        slot->awaits_storage_since && now - slot->awaits_storage_since < patience_ns;
    view->is_missing_file = host_storage_missing_file(storage, slot->uuid) ||
                            host_storage_has_failed_pool(storage, slot->uuid);
    view->has_own_disks = slot->has_own_disks;
    view->is_bound = slot->is_bound;
    view->protection = slot->protection;
    view->has_shared_disks = slot->proofs[0];
    strcpy(view->proofs, strstr(slot->proofs, DISK_NO_PROOF) ? "" : slot->proofs);
}
