#include "cluster/agent/agent_driver.h"
#include "base/text/message.h"
#include "cluster/agent/agent_slot.h"
#include "cluster/agent/closed_ports.h"
#include "cluster/agent/host_report.h"
#include "cluster/agent/hotplug_driver.h"
#include "cluster/agent/hung_starts.h"
#include "cluster/agent/lease_targets.h"
#include "cluster/agent/local_links.h"
#include "cluster/agent/resize_driver.h"
#include "cluster/agent/stale_copies.h"
#include "host/machines/forwarding.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/log.h"
#include "cluster/agent/old_copies.h"
#include "cluster/agent/replica_driver.h"
#include "cluster/records/constraints.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/pending_cleanup.h"
#include "cluster/records/quota.h"
#include "cluster/records/whereabouts.h"

enum { STEPS_IN_A_ROW = 4 };                   // most steps for one machine in one poll
#define POLL_INTERVAL_NS (200 * NSEC_PER_MSEC) // while something is under way
#define IDLE_INTERVAL_NS (10 * NSEC_PER_SEC)   // when idle, in case an event is lost
#define IDLE_CLIENT_NS   (30 * NSEC_PER_SEC)   // the same for client hosts, which may be many

static struct agent_slot *slot_of(struct agent_driver *driver, const char *uuid)
{
    struct agent_slot *slot = driver->slots;
    while (slot && strcmp(slot->uuid, uuid) != 0)
        slot = slot->next;
    if (slot)
        return slot;
    slot = calloc(1, sizeof(*slot));
    if (!slot)
        return NULL;
    snprintf(slot->uuid, sizeof(slot->uuid), "%s", uuid);
    slot->next = driver->slots;
    driver->slots = slot;
    return slot;
}

// Sorts the slots, so that machines with a higher priority start first. Equal ones keep their
// order.
static void agent_sort_slots(struct agent_driver *driver)
{
    struct agent_slot *rest = driver->slots, *last = NULL;
    driver->slots = NULL;
    while (rest) {
        struct agent_slot *slot = rest, **at = &driver->slots;
        const struct machine_entry *entry = record_view_machine(&driver->view, slot->uuid);
        rest = slot->next;
        slot->priority = constraints_priority(entry ? entry->machine.placement : NULL);
        if (last && last->priority >= slot->priority)
            at = &last->next;
        while (*at && (*at)->priority >= slot->priority)
            at = &(*at)->next;
        slot->next = *at;
        *at = slot;
        last = slot;
    }
}

// ---- actions ----

static void agent_prepare(struct agent_driver *driver, struct agent_slot *slot,
                          const struct machine_entry *entry)
{
    struct error err = {0};
    if (slot->workers[WORKER_PREPARES].process.pid)
        return;
    log_info("machine %s (%s): preparing its disk", entry->machine.name, slot->uuid);
    if (preparation_start(&slot->workers[WORKER_PREPARES], &driver->local, &driver->view, entry,
                          &err))
        agent_machine_failed(&slot->machine, clock_boottime_ns());
}

static void agent_remove_files(struct agent_driver *driver, struct agent_slot *slot,
                               const struct machine_entry *entry)
{
    struct error err = {0};
    if (slot->workers[WORKER_REMOVES].process.pid)
        return;
    json_auto_t *users = preparation_read_users(driver);
    if (!users)
        return;
    log_info("machine %s (%s): removing its files and releasing its disks", entry->tombstone.name,
             slot->uuid);
    if (preparation_undo(&slot->workers[WORKER_REMOVES], &driver->local, entry, users, &err)) {
        log_warning("machine %s: cannot remove its files: %s", slot->uuid, err.message);
        slot->workers[WORKER_REMOVES].done = true;
    }
}

static void spawn(struct agent_driver *driver, struct agent_slot *slot,
                  const struct machine_entry *entry, const struct agent_self *self)
{
    struct error err = {0};
    const struct machine_record *machine = &entry->machine;
    char *networks = quota_networks(&driver->view, machine->tenant);
    struct local_start start = {
        .uuid = slot->uuid,
        .name = machine->name,
        // NOLINTNEXTLINE(clang-analyzer-core.NullDereference): only a machine with records starts
        .config_text = machine->config_text ? machine->config_text : "{}",
        .path_policy = machine->path_policy,
        .networks = networks,
        .epoch = slot->machine.to_start,
        .deadline_ns = self->deadline,
        .unbounded = agent_machine_starts_unbounded(entry),
        .offline = entry->owner.offline,
        .restore = machine->restore,
        .force = machine->restore_force,
        .expected = own_disks_expect(&driver->view, entry, driver->host),
        .new_disks = entry->owner.ran ? entry->owner.new_disks : UINT32_MAX,
    };
    if (!own_disks_may_be_created(&entry->owner))
        start.new_disks = 0;
    json_auto_t *markers = storage_expect(&driver->view, entry, driver->host, start.config_text,
                                          start.new_disks, false);
    start.markers = markers;
    log_info("machine %s (%s): starting, epoch %lu", machine->name, slot->uuid, start.epoch);
    slot->migration_failure[0] = 0;
    if (!slot->machine.failures) // otherwise the state is still "failed", and needs its reason
        slot->report.reason[0] = 0;
    slot->report.searched = false;
    network_driver_check_machine(&driver->networks, entry, &start.obstacle);
    if (local_spawn(&driver->local, &start, &err))
        log_warning("machine %s: %s", slot->uuid, err.message);
    free(networks);
    atomic_fetch_add(&driver->counters.starts, 1);
    slot->spawned_at = machine->restore[0] ? 0 : clock_boottime_ns(); // a restore may take long
    slot->start_has_hung = false;
    slot->asked_to_end = 0;
    agent_machine_started(&slot->machine, clock_boottime_ns());
}

static void reinstate(struct agent_driver *driver, struct agent_slot *slot,
                      const struct agent_self *self)
{
    struct error err = {0};
    log_info("machine %s: resuming, epoch %lu", slot->uuid, slot->machine.to_start);
    // A machine that returns from the target of a migration has skipped two epochs: the target's,
    // and that of the return.
    uint64_t epoch = slot->machine.to_start, target_epoch = slot->machine.to_continue + 1;
    int r = local_reinstate(&driver->local, slot->uuid, epoch, self->deadline,
                            epoch >= target_epoch + 2 ? target_epoch : 0, &err);
    if (r) {
        log_warning("machine %s: cannot resume: %s", slot->uuid, err.message);
        if (slot->resume_failure[0]) // each attempt writes a new epoch to the store
            slot->machine.not_before = clock_boottime_ns() + NSEC_PER_SEC / 2;
        message_format(slot->resume_failure, RECORD_TEXT_SIZE, "%s", err.message);
    }
    // Another process has used a disk, so the paused guest can never resume.
    if (r && error_is(&err, "wrong-epoch"))
        local_kill(&driver->local, slot->uuid, &err);
    agent_machine_started(&slot->machine, clock_boottime_ns());
}

// Starts the thread that answers the questions of a migrating machine.
static void start_listener(struct agent_driver *driver, struct agent_slot *slot)
{
    struct arbiter_listener *listener = &slot->listener;
    struct error err;
    atomic_store(&listener->seen, driver->view.revision);
    if (listener->thread.running || local_control_path(&driver->local, slot->uuid, listener->path))
        return;
    snprintf(listener->uuid, sizeof(listener->uuid), "%s", slot->uuid);
    listener->records = driver->records;
    listener->records.client = NULL;
    listener->other.clusters = driver->clusters;
    listener->migrations_done = &driver->counters.migrations_done;
    listener->migrations_aborted = &driver->counters.migrations_aborted;
    if (arbiter_listener_start(listener, &err))
        log_warning("machine %s: %s", slot->uuid, err.message);
}

// Identifies a host's certificate. Returns "" if the host has none, or runs an older version.
static const char *certificate_of(const struct agent_driver *driver, const char *name)
{
    const struct host_entry *host = record_view_host(&driver->view, name);
    return host && host->host.mod ? host->host.certificate : "";
}

static void agent_receive(struct agent_driver *driver, struct agent_slot *slot,
                          const struct machine_entry *entry, const struct agent_self *self)
{
    const struct owner_record *owner = &entry->owner;
    const char *config_text = entry->machine.config_text;
    struct error err = {0};
    log_info("machine %s: waiting for incoming migration from '%s', epoch %lu", slot->uuid,
             owner->host, owner->epoch + 1);
    char *networks = quota_networks(&driver->view, entry->machine.tenant);
    struct local_start start = {
        .uuid = slot->uuid,
        .networks = networks,
        .name = entry->machine.name,
        .config_text = config_text ? config_text : "{}",
        .path_policy = entry->machine.path_policy,
        .epoch = owner->epoch + 1,
        .deadline_ns = self->deadline,
        .unbounded = agent_machine_starts_unbounded(entry),
        .offline = owner->offline,
        .expected = own_disks_expect(&driver->view, entry, driver->host),
        .from_cluster = owner_is_arriving(owner),
        .snapshot_bytes =
            owner_is_arriving(owner) ? quota_free_disk(&driver->view, entry->machine.tenant) : 0,
        .new_disks = owner_is_arriving(owner) ? UINT32_MAX : slot->local_disks,
        .copy_rules = slot->copy_rules};
    json_auto_t *markers = storage_expect(&driver->view, entry, driver->host, start.config_text,
                                          start.new_disks, true);
    start.markers = markers;
    slot->report.searched = false;
    network_driver_check_machine(&driver->networks, entry, &start.obstacle);
    if (slot->dependent[0])
        error_set(&start.obstacle, EBUSY,
                  "copying the disk would overwrite the backing file of '%s'. Migrate the "
                  "dependent machine off the destination first",
                  entry->machine.tenant[0] ? "another machine" : slot->dependent);
    if (local_receive(&driver->local, &start, owner->migration.id,
                      certificate_of(driver, owner->host), &err))
        log_warning("machine %s: %s", slot->uuid, err.message);
    free(networks);
}

static void migrate_machine(struct agent_driver *driver, struct agent_slot *slot,
                            const struct machine_entry *entry)
{
    const struct owner_record *owner = &entry->owner;
    bool is_drain = owner->migration.tries;
    const struct migration_options options =
        is_drain ? (struct migration_options){0} : entry->machine.migrate_with;
    struct error err = {0};
    log_info("machine %s: migrating to '%s'", slot->uuid, owner->migration.target);
    start_listener(driver, slot);
    // Record the ID before the machine answers. If the machine refuses, it isn't migrating, and the
    // next step aborts the migration.
    snprintf(slot->migrating_id, sizeof(slot->migrating_id), "%s", owner->migration.id);
    slot->migration_failure[0] = 0;
    // An earlier ferryd may have begun the migration. A second attempt would hide why it has
    // failed.
    if (local_knows_migration(&driver->local, slot->uuid, owner->migration.id))
        return;
    const struct local_start start = {.uuid = slot->uuid,
                                      .config_text = entry->machine.config_text,
                                      .path_policy = entry->machine.path_policy,
                                      .copy_rules = slot->copy_rules};
    bool sends_snapshots = !options.no_snapshots && start.config_text &&
                           (host_is_cluster(owner->migration.target) || slot->has_local_snapshots);
    if (local_migrate(&driver->local, &start, owner->epoch, &owner->migration, &options,
                      certificate_of(driver, owner->migration.target), sends_snapshots, &err))
        agent_slot_note_failure(slot, owner, err.message);
}

static void cancel_migration(struct agent_driver *driver, struct agent_slot *slot)
{
    struct error err = {0};
    if (local_cancel(&driver->local, slot->uuid, &err))
        log_debug("machine %s: cannot cancel the migration: %s", slot->uuid, err.message);
}

static void agent_destroy(struct agent_driver *driver, struct agent_slot *slot)
{
    struct error err = {0};
    log_info("machine %s: killing a stale process (epoch %lu) that no longer owns the machine",
             slot->uuid, slot->report.view.epoch);
    slot->asked_to_end = clock_boottime_ns();
    if (local_kill(&driver->local, slot->uuid, &err))
        log_warning("machine %s: cannot kill the process: %s", slot->uuid, err.message);
}

static void act(struct agent_driver *driver, struct agent_slot *slot,
                const struct machine_entry *entry, const struct agent_self *self,
                enum agent_action action)
{
    // Stop a preparation that is no longer needed, for example because the machine was stopped.
    if (action != AGENT_PREPARE)
        preparation_stop(&slot->workers[WORKER_PREPARES]);
    if ((action == AGENT_SPAWN || action == AGENT_SPAWN_INCOMING) && driver->networks.is_pending &&
        entry && entry->machine.addresses)
        return;
    const bool needs_space = action == AGENT_PREPARE || action == AGENT_SPAWN_INCOMING;
    if (!old_copies_make_space(driver, slot, needs_space ? entry : NULL) && needs_space)
        return;
    switch (action) {
    case AGENT_PREPARE:
        agent_prepare(driver, slot, entry);
        break;
    case AGENT_REMOVE_FILES:
        agent_remove_files(driver, slot, entry);
        break;
    case AGENT_SPAWN:
        spawn(driver, slot, entry, self);
        break;
    case AGENT_CONTINUE:
        reinstate(driver, slot, self);
        break;
    case AGENT_LIFT:
    case AGENT_LIMIT:
    case AGENT_LIMIT_LOSS:
        agent_slot_change_deadline(driver, slot, entry, action, self->deadline);
        break;
    case AGENT_SHUT_DOWN:
        agent_slot_shut_down(driver, slot, entry);
        break;
    case AGENT_SPAWN_INCOMING:
        agent_receive(driver, slot, entry, self);
        break;
    case AGENT_MIGRATE:
        migrate_machine(driver, slot, entry);
        break;
    case AGENT_CANCEL_MIGRATION:
        cancel_migration(driver, slot);
        break;
    case AGENT_DESTROY:
        agent_destroy(driver, slot);
        break;
    case AGENT_ORPHAN:
        if (!slot->is_orphan)
            log_warning("machine %s is running on this host but has no record in the store. It "
                        "will pause if it has a deadline, and ferryd won't remove it",
                        slot->uuid);
        break;
    default:
        break;
    }
}

// Returns true if the change was committed, so that the next step can follow immediately.
static bool agent_driver_commit(struct agent_driver *driver, struct agent_slot *slot,
                                struct change *change)
{
    struct error err;
    uint64_t revision = 0;
    // A change that removes a record or updates the tombstone confirms the machine's cleanup here.
    bool removes = change->puts[0].remove || change->puts[0].key.kind == RECORD_TOMBSTONE;
    driver->busy = true;
    const struct machine_entry *entry = record_view_machine(&driver->view, slot->uuid);
    const bool was_aborted = entry && entry->owner.migration.stage == MIGRATION_ABORTED;
    const bool releases = slot->machine.committing_release;
    if (releases) // the next start may need other disks
        slot->workers[WORKER_PREPARES].done = false;
    agent_slot_add_end(change, slot, entry);
    enum change_outcome outcome = record_client_commit(&driver->records, change, &revision, &err);
    agent_machine_outcome(&slot->machine, outcome);
    if (outcome != CHANGE_COMMITTED || record_view_apply(&driver->view, change, revision))
        return false;
    if (change->puts[0].key.kind == RECORD_OWNER && !removes &&
        change->puts[0].value.owner.migration.stage == MIGRATION_ABORTED && !was_aborted)
        atomic_fetch_add(&driver->counters.migrations_aborted, 1);
    if (change->puts[0].key.kind == RECORD_OWNER && !removes && change->puts[0].value.owner.copied)
        // Measure the free space again: placement reserves space for copies only during a
        // migration.
        driver->pools.is_stale = true;
    if (removes)
        local_forget(&driver->local, slot->uuid);
    // A machine that restarts here needs a new report, which says what must be prepared.
    return !releases || change->puts[0].value.owner.stage == OWNER_NONE;
}

static bool agent_phase_is_open(const char *phase)
{
    return strcmp(phase, "failed") != 0 && strcmp(phase, "none") != 0;
}

// Recognizes a process that waits for the outcome of a migration which this agent doesn't remember,
// for example after a restart of ferryd.
static void agent_find_undecided(struct agent_driver *driver, struct agent_slot *slot,
                                 const struct owner_record *owner)
{
    struct local_view *view = &slot->report.view;
    char phase[24] = "", reason[RECORD_TEXT_SIZE];
    if (!view->ran && owner->migration.stage == MIGRATION_DONE && view->epoch == owner->epoch)
        view->process = LOCAL_INCOMING;
    if (strcmp(slot->report.state, "paused") == 0 &&
        (owner->migration.stage != MIGRATION_NONE || view->epoch != owner->epoch))
        local_migration(&driver->local, slot->uuid, phase, reason);
    if (strcmp(phase, "in-doubt") == 0) {
        view->process = LOCAL_IN_DOUBT;
    } else if (phase[0] && agent_phase_is_open(phase) &&
               // The process is still asking the arbiter.
               owner->migration.stage == MIGRATION_ABORTED) {
        memcpy(slot->migrating_id, owner->migration.id, sizeof(slot->migrating_id));
        start_listener(driver, slot);
    }
}

// Completes the report of a machine that migrates.
static void agent_check_migration(struct agent_driver *driver, struct agent_slot *slot,
                                  const struct machine_entry *entry)
{
    struct local_view *view = &slot->report.view;
    char phase[24], reason[RECORD_TEXT_SIZE];
    if (entry && view->process == LOCAL_LIVE && !slot->migrating_id[0])
        agent_find_undecided(driver, slot, &entry->owner);
    if (view->process == LOCAL_INCOMING || view->process == LOCAL_IN_DOUBT)
        start_listener(driver, slot);
    if (view->process != LOCAL_LIVE || !slot->migrating_id[0]) {
        if (view->process == LOCAL_NONE || view->process == LOCAL_LIVE)
            arbiter_listener_stop(&slot->listener);
        return;
    }
    local_migration(&driver->local, slot->uuid, phase, reason);
    snprintf(view->migration_id, sizeof(view->migration_id), "%s", slot->migrating_id);
    if (strcmp(phase, "in-doubt") == 0)
        view->process = LOCAL_IN_DOUBT;
    else if (agent_phase_is_open(phase))
        view->migrating = true;
    else if (reason[0] && entry)
        agent_slot_note_failure(slot, &entry->owner, reason);
    if (view->migrating)
        memcpy(slot->report.reason, reason, sizeof(reason));
}

// Completes the report of a machine whose disks aren't ready.
static void check_preparation(struct agent_driver *driver, struct agent_slot *slot)
{
    const struct machine_entry *entry = record_view_machine(&driver->view, slot->uuid);
    struct preparation *preparation = &slot->workers[WORKER_PREPARES];
    if (slot->report.view.process != LOCAL_NONE ||
        !preparation_is_needed(preparation, &driver->local, entry))
        return;
    bool was_done = preparation->done;
    if (preparation_poll(preparation) == -EIO) {
        log_warning("machine %s: %s", slot->uuid, preparation->text);
        agent_machine_failed(&slot->machine, clock_boottime_ns());
    }
    slot->report.view.unprepared = !preparation->done;
    slot->report.view.replica.promoted_ms = preparation->replica_ms;
    slot->report.view.replica.is_modified = preparation->is_replica_modified;
    if (!preparation->done && preparation->text[0])
        memcpy(slot->report.reason, preparation->text, sizeof(slot->report.reason));
    if (preparation->done && !was_done) // from now on, count failed starts
        slot->machine.failures = slot->machine.failed_starts = 0;
}

// Completes the report of a deleted machine. If its files can't be removed, the deletion continues.
static void check_removal(struct agent_driver *driver, struct agent_slot *slot)
{
    const struct machine_entry *entry = record_view_machine(&driver->view, slot->uuid);
    if (!entry || !entry->tombstone.mod || !entry->tombstone.files[0] ||
        slot->report.view.process != LOCAL_NONE)
        return;
    struct preparation *removal = &slot->workers[WORKER_REMOVES];
    if (preparation_poll(removal) == -EIO) {
        log_warning("machine %s: cannot remove its files: %s", slot->uuid, removal->text);
        removal->done = true;
    }
    slot->report.view.has_files = !removal->done;
}

// Completes the report of a machine that was started where this agent can't see processes.
static void check_sight(struct agent_slot *slot, const struct machine_entry *entry,
                        const struct agent_self *self)
{
    slot->out_of_sight = entry && agent_machine_is_out_of_sight(self, entry, &slot->report.view);
    if (slot->out_of_sight)
        snprintf(slot->report.reason, sizeof(slot->report.reason),
                 "its process is in another PID namespace, where ferryd can't see it. %s",
                 entry->owner.unbounded
                     ? "Stop the process there and run `ferry vm declare-dead`, or reboot the host"
                     : "The machine will restart once its deadline expires");
}

// Whether the machine stays as it is until something happens that wakes this thread.
static bool is_settled(const struct agent_driver *driver, const struct agent_slot *slot,
                       const struct machine_entry *entry, enum agent_action action)
{
    if ((action != AGENT_WAIT && action != AGENT_ORPHAN) || agent_slot_is_working(slot) ||
        slot->migrating_id[0] || slot->listener.thread.running || slot->outbound.running)
        return false;
    if (slot->report.view.process != LOCAL_NONE)
        return slot->report.settled;
    bool awaits_start =
        entry && entry->owner.stage != OWNER_NONE && strcmp(entry->owner.host, driver->host) == 0;
    return !awaits_start;
}

static void agent_driver_step_machine(struct agent_driver *driver, struct agent_slot *slot)
{
    struct agent_self self;
    char trouble[RECORD_TEXT_SIZE];
    struct change change;
    enum agent_action action = AGENT_COMMIT;
    const struct machine_entry *entry = record_view_machine(&driver->view, slot->uuid);
    uint64_t records = entry ? entry->machine.mod + entry->owner.mod + entry->tombstone.mod : 0;
    // If the records have changed, don't use the cached report: the next action needs to know that
    // the process still answers.
    slot->report.settled = slot->report.settled && records == slot->records;
    slot->records = records;
    local_query(&driver->local, slot->uuid, &slot->report);
    agent_slot_explain_silence(slot);
    agent_slot_explain_storage(slot, host_storage_missing_file(&driver->storage, slot->uuid));
    hung_starts_check(driver, slot);
    stale_copies_poll(&slot->workers[WORKER_TIDIES], driver, entry, slot->report.view.process);
    agent_slot_report_storage(slot, &driver->storage);
    slot->report.view.is_tidying = slot->workers[WORKER_TIDIES].process.pid;
    if (outbound_follow(&slot->outbound, driver, entry)) {
        // NOLINTNEXTLINE(clang-analyzer-core.NonNullParamChecker): true only with an entry
        memcpy(slot->migrating_id, entry->owner.migration.id, sizeof(slot->migrating_id));
        start_listener(driver, slot);
    }
    agent_check_migration(driver, slot, entry);
    check_preparation(driver, slot);
    check_removal(driver, slot);
    const bool sends = slot->report.view.process == LOCAL_LIVE && slot->migrating_id[0];
    memcpy(slot->report.view.failure, sends ? slot->migration_failure : slot->report.reason,
           RECORD_TEXT_SIZE);
    for (int i = 0; i < STEPS_IN_A_ROW && action == AGENT_COMMIT; i++) {
        // The previous commit may have taken long, and a start needs the latest deadline.
        host_lease_self(driver->lease, &self, trouble);
        entry = record_view_machine(&driver->view, slot->uuid);
        driver->view.time_ms = record_client_time_ms(&driver->records);
        replica_driver_report(driver, slot);
        action = agent_machine_step(&self, &driver->view, entry, &slot->report.view, &slot->machine,
                                    clock_boottime_ns(), &change);
        if (action == AGENT_COMMIT && !agent_driver_commit(driver, slot, &change))
            return;
    }
    act(driver, slot, entry, &self, action);
    slot->is_orphan = action == AGENT_ORPHAN;
    check_sight(slot, entry, &self);
    // Forget a migration when the record shows that it is over, and the machine has said why.
    if (entry && slot->migrating_id[0] &&
        (strcmp(entry->owner.migration.id, slot->migrating_id) != 0 ||
         (entry->owner.migration.stage == MIGRATION_ABORTED && !slot->report.view.migrating)))
        slot->migrating_id[0] = 0;
    entry = record_view_machine(&driver->view, slot->uuid);
    if (entry && entry->owner.mod && !entry->tombstone.mod && entry->owner.stage != OWNER_NONE &&
        strcmp(entry->owner.host, driver->host) == 0 &&
        entry->owner.incarnation == self.incarnation && !self.over) {
        if (slot->report.settled && slot->report.view.epoch == entry->owner.epoch)
            hotplug_driver_poll(driver, entry);
        if (slot->report.view.ran && slot->report.view.epoch == entry->owner.epoch)
            resize_driver_poll(driver, slot, entry);
        agent_slot_report_abort(slot, &entry->owner);
        agent_slot_report_state(driver, entry, slot);
    }
    driver->busy = driver->busy || !is_settled(driver, slot, entry, action);
}

// ---- polling ----

static int mark_local(const char *uuid, bool alive, void *opaque)
{
    struct agent_slot *slot = slot_of(opaque, uuid);
    if (slot)
        slot->seen = slot->seen || alive;
    return 0;
}

// Only called for the machines of shared_view_machines_naming().
static bool concerns_us(const struct agent_driver *driver, const struct record_view *view,
                        const struct machine_entry *entry)
{
    const struct owner_record *owner = &entry->owner;
    if (!entry->owner.mod)
        return entry->tombstone.mod &&
               cleanup_hosts_has(&entry->tombstone.pending_cleanup, driver->host, UINT64_MAX);
    return strcmp(owner->host, driver->host) == 0 ||
           strcmp(owner->migration.target, driver->host) == 0 ||
           (owner_is_transferred(owner) && strcmp(owner->migration.source, driver->host) == 0) ||
           strcmp(owner->replica.host, driver->host) == 0 ||
           (owner->replica.host[0] && strcmp(owner->holder.host, driver->host) == 0) ||
           own_disks_may_be_left_on(view, entry, driver->host);
}

static void forget_unseen(struct agent_driver *driver)
{
    for (struct agent_slot **at = &driver->slots; *at;) {
        struct agent_slot *slot = *at;
        for (int i = 0; i < SLOT_WORKERS && !slot->seen; i++)
            preparation_stop(&slot->workers[i]);
        if (slot->seen || slot->unread || agent_slot_is_working(slot)) {
            slot->seen = false;
            at = &slot->next;
            continue;
        }
        // The machine was deleted by another host, after it had stopped here.
        if (slot->known && !record_view_machine(&driver->view, slot->uuid) &&
            !atomic_load(&driver->thread.stop))
            local_forget(&driver->local, slot->uuid);
        local_link_close(&driver->local, slot->uuid);
        arbiter_listener_stop(&slot->listener);
        outbound_stop(&slot->outbound);
        // A machine that has left its logs here keeps a blank slot, so its deletion is noticed.
        // A filtered view can't tell a deleted machine from one that moved away.
        const struct machine_entry *entry = record_view_machine(&driver->view, slot->uuid);
        if (entry && !driver->shared->is_filtered && !atomic_load(&driver->thread.stop) &&
            runtime_dir_is_alive(&driver->local.dir, slot->uuid) == 0) {
            *slot = (struct agent_slot){.next = slot->next, .known = true};
            snprintf(slot->uuid, sizeof(slot->uuid), "%s", entry->uuid);
            at = &slot->next;
            continue;
        }
        *at = slot->next;
        free(slot);
    }
}

static void learn(struct agent_driver *driver)
{
    struct error err;
    if (record_client_learn(&driver->records, &driver->view, &err) == 0)
        host_lease_set_members(driver->lease, driver->records.addresses);
}

static void agent_free_options(struct agent_options *options)
{
    if (!options)
        return;
    free(options->about.facts);
    json_decref(options->facts);
    free(options);
}

void agent_driver_set_options(struct agent_driver *driver, struct agent_options *options)
{
    agent_free_options(atomic_exchange(&driver->next_options, options));
    if (driver->thread.running)
        sleeper_wake(&driver->thread.sleeper);
}

static void take_options(struct agent_driver *driver)
{
    struct agent_options *next = atomic_exchange(&driver->next_options, NULL);
    if (!next)
        return;
    agent_free_options(driver->options);
    driver->options = next;
    driver->facts_at = 0;
    driver->local.facts = next->facts;
    host_storage_forget_paths(&driver->storage);
}

// A client host has a filtered view. A machine that is missing from it may still exist.
static void agent_ask_for_missing(struct agent_driver *driver, const struct record_view *all)
{
    json_t *missing = json_array();
    for (struct agent_slot *slot = driver->slots; slot; slot = slot->next) {
        bool misses = (slot->seen || slot->known) && !record_view_machine(all, slot->uuid);
        slot->unread = misses && !shared_view_knows(driver->shared, slot->uuid);
        if (misses && driver->shared->is_filtered)
            json_array_append_new(missing, json_string(slot->uuid));
    }
    shared_view_follow_machines(driver->shared, missing);
}

// Copies what this host needs from the shared view: its own machines, and those that have a process
// here. With a copy, other threads aren't blocked while the agent waits for a machine or for the
// store.
static int refresh_view(struct agent_driver *driver, struct error *err)
{
    struct record_view all = driver->view;
    if (driver->shared->records.without_renewals && host_networks_serve_others())
        shared_view_follow_all(driver->shared);
    int r = shared_view_begin_filtered(driver->shared, &driver->records, &all, err);
    if (r)
        return r;
    record_view_clear(&driver->view);
    auto_free const struct machine_entry **named =
        shared_view_machines_naming(driver->shared, driver->host);
    r = named ? 0 : -ENOMEM;
    for (size_t i = 0; named && named[i]; i++) {
        struct agent_slot *slot =
            concerns_us(driver, &all, named[i]) ? slot_of(driver, named[i]->uuid) : NULL;
        if (slot)
            slot->seen = slot->known = true;
    }
    bool migrates = false, replicates = false;
    for (struct agent_slot *slot = driver->slots; slot && !r; slot = slot->next) {
        const struct machine_entry *entry = record_view_machine(&all, slot->uuid);
        r = entry ? record_view_copy_machine(&driver->view, entry) : 0;
        migrates |= entry && (migration_is_under_way(&entry->owner) ||
                              entry->owner.migration.stage == MIGRATION_DONE);
        replicates |= entry && entry->owner.replica.host[0];
    }
    // A sender finds the receiver's port in that host's facts.
    r = r ?: record_view_copy_hosts(&driver->view, &all, replicates ? NULL : driver->host);
    atomic_store(&driver->shared->migrates, migrates || replicates);
    agent_ask_for_missing(driver, &all);
    host_storage_learn(&driver->storage, &all, driver->shared->is_filtered, driver->host,
                       driver->options->facts);
    for (struct agent_slot *slot = driver->slots; slot; slot = slot->next)
        agent_slot_follow_storage(driver, slot, &all);
    host_networks_name_machines(&all, driver->shared->is_filtered, &driver->named);
    all.time_ms = record_client_time_ms(&driver->records);
    if (network_driver_plan(&driver->networks, driver->host, &all, driver->shared->is_filtered))
        shared_view_follow_all(driver->shared);
    shared_view_end(driver->shared);
    return r ? error_set(err, ENOMEM, "out of memory") : 0;
}

static bool agent_finds_socket(struct agent_driver *driver, const struct agent_slot *slot)
{
    char path[PATH_MAX];
    return local_control_path(&driver->local, slot->uuid, path) == 0 && access(path, F_OK) == 0;
}

// Limits for how long a drained host keeps forwarding to machines that have migrated away.
static void agent_limit_forwarding(struct agent_driver *driver)
{
    const uint64_t default_ns = 600 * NSEC_PER_SEC;
    const struct host_entry *self = record_view_host(&driver->view, driver->host);
    const bool drains = self && self->host.draining;
    if (drains)
        forwarding_limit(driver->local.dir.path,
                         self->host.drain_forward_ns ? self->host.drain_forward_ns : default_ns);
    else if (!driver->forwards_without_limit)
        forwarding_limit(driver->local.dir.path, 0);
    driver->forwards_without_limit = !drains;
}

// Tells the lease thread that the agent has just made progress, and has more to do.
static void agent_note_progress(struct agent_driver *driver)
{
    atomic_store(&driver->lease->agent_busy_since, clock_boottime_ns());
}

// Returns false if the store can't be read.
static bool agent_poll(struct agent_driver *driver)
{
    struct agent_self self;
    struct error err;
    char trouble[RECORD_TEXT_SIZE];
    driver->busy = true;
    driver->is_unregistered = false;
    driver->due_at = UINT64_MAX;
    local_reap(&driver->local);
    local_list(&driver->local, mark_local, driver, &err);
    const uint64_t read_at = clock_boottime_ns();
    if (refresh_view(driver, &err)) {
        if (strncmp(driver->trouble, err.message, sizeof(driver->trouble) - 1) != 0)
            log_warning("agent: cannot read the store: %s", err.message);
        snprintf(driver->trouble, sizeof(driver->trouble), "%.*s", RECORD_TEXT_SIZE - 1,
                 err.message);
        return false;
    }
    // A store that was restored from a backup knows nothing about the processes on this host.
    if (driver->view.settings.generation != driver->settings.generation) {
        if (!driver->trouble[0])
            log_error("the store was restored from a backup, so this host must rejoin the cluster "
                      "(see docs/reference/cluster.md)");
        snprintf(driver->trouble, sizeof(driver->trouble), "the store was restored from a backup");
        return false;
    }
    driver->trouble[0] = 0;
    host_lease_learn(driver->lease, &driver->view, read_at);
    host_lease_self(driver->lease, &self, trouble);
    driver->is_unregistered = !self.incarnation;
    if (driver->is_unregistered)
        return true;
    learn(driver);
    lease_targets_publish_first(driver, &self);
    // Start only now, so that the thread's requests don't compete with the hosts' registrations.
    if (!driver->ports_thread.running &&
        sleeping_thread_start(&driver->ports_thread, closed_ports_main, driver,
                              "the port blocking thread", &err))
        log_warning("cannot block guest access to the cluster ports: %s", err.message);
    if (network_driver_apply(&driver->networks, &driver->view, driver->options->about.address))
        driver->facts_at = 0;
    replica_driver_poll(driver, &self);
    host_report_prepare(driver);
    driver->busy =
        driver->pools.process.pid || driver->storage.is_busy || driver->networks.is_pending;
    old_copies_poll(driver);
    // Report only after the networks are set up. Facts without this host's WireGuard key would make
    // the other hosts drop that key.
    if (driver->networks.verdicts)
        host_report_commit(driver, &self);
    agent_sort_slots(driver);
    bool misses_socket = atomic_exchange(&driver->lease->misses_socket, false);
    for (struct agent_slot *slot = driver->slots; slot; slot = slot->next) {
        if (misses_socket && !agent_finds_socket(driver, slot))
            slot->report.settled = false;
        if (slot->seen && !slot->unread && !atomic_load(&driver->thread.stop))
            agent_driver_step_machine(driver, slot);
        agent_note_progress(driver);
    }
    host_lease_self(driver->lease, &self, trouble);
    lease_targets_publish(driver, &self);
    if (!atomic_load(&driver->thread.stop)) // otherwise some machines were skipped
        restore_report_poll(driver);
    agent_limit_forwarding(driver);
    forget_unseen(driver);
    return true;
}

// Sleeps until there may be something to do. New networks cause no event, so they are polled.
static void await_work(struct agent_driver *driver)
{
    uint64_t now = clock_boottime_ns();
    uint64_t idle = driver->shared->records.without_renewals ? IDLE_CLIENT_NS : IDLE_INTERVAL_NS;
    // After a power failure, all client hosts wait for longer than a lease. Their polls would
    // overload the leader, and the registration wakes this thread anyway.
    const bool awaits_lease = driver->is_unregistered && driver->shared->records.without_renewals;
    const uint64_t busy = awaits_lease ? 2 * driver->settings.renew_ns : POLL_INTERVAL_NS;
    uint64_t end = MIN(now + (driver->busy ? busy : idle), driver->due_at);
    bool woken = false;
    while (!woken && now < end && (driver->busy || !host_report_is_old(driver))) {
        uint64_t next = now + HOST_REPORT_NS < end ? now + HOST_REPORT_NS : end;
        woken = sleeper_await_changes(&driver->thread.sleeper, next);
        now = clock_boottime_ns();
    }
}

static void *agent_main(void *opaque)
{
    struct agent_driver *driver = opaque;
    struct network_guard network_guard = {0};
    while (!atomic_load(&driver->thread.stop)) {
        if (!atomic_load(&driver->lease->agent_busy_since))
            agent_note_progress(driver);
        take_options(driver);
        if (atomic_exchange(&driver->ports_changed, false))
            network_guard.due_at = 0;
        host_networks_guard(&network_guard);
        if (agent_poll(driver))
            atomic_store(&driver->lease->agent_busy_since, 0);
        await_work(driver);
    }
    sleeping_thread_stop(&driver->ports_thread);
    return NULL;
}

int agent_driver_start(struct agent_driver *driver, struct error *err)
{
    record_view_init(&driver->view);
    driver->ports_records = driver->records;
    driver->local.sleeper = &driver->thread.sleeper;
    int r = sleeping_thread_start(&driver->thread, agent_main, driver, "the agent thread", err);
    if (r)
        return r;
    host_lease_set_agent(driver->lease, &driver->thread.sleeper);
    shared_view_set_follower(driver->shared, FOLLOWS_HOST, &driver->thread.sleeper);
    return 0;
}

static void end_thread(struct agent_driver *driver)
{
    sleeping_thread_join(&driver->thread);
    host_lease_set_agent(driver->lease, NULL);
    shared_view_set_follower(driver->shared, FOLLOWS_HOST, NULL);
    sleeper_close(&driver->thread.sleeper);
    for (struct agent_slot *slot = driver->slots; slot; slot = slot->next)
        slot->seen = slot->unread = false;
    forget_unseen(driver);
    host_storage_close(&driver->storage);
    preparation_stop(&driver->reclaims);
    host_pools_close(&driver->pools);
    network_driver_close(&driver->networks);
    record_view_free(&driver->view);
    record_client_close(&driver->records);
}

void agent_driver_stop(struct agent_driver *driver)
{
    if (driver->thread.running)
        end_thread(driver);
    agent_free_options(driver->options);
    driver->options = NULL;
    agent_driver_set_options(driver, NULL);
}
