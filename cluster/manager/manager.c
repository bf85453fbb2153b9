#include "cluster/manager/manager.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/array.h"
#include "base/cleanup.h"
#include "base/text/text_list.h"
#include "cluster/manager/deletion.h"
#include "cluster/manager/replica_hosts.h"
#include "cluster/records/constraints.h"
#include "cluster/records/host_health.h"
#include "cluster/records/known_hosts.h"
#include "cluster/records/loads.h"
#include "cluster/records/own_disks.h"
#include "cluster/records/pending_cleanup.h"
#include "cluster/records/replicas.h"
#include "cluster/records/restored.h"
#include "cluster/records/usage.h"
#include "cluster/records/whereabouts.h"

void manager_init(struct manager *manager,
                  bool (*place)(void *opaque, const struct record_view *view,
                                const struct machine_entry *machine, char host[NAME_LIMIT + 1],
                                char reason[RECORD_TEXT_SIZE]),
                  void *opaque)
{
    *manager = (struct manager){.place = place, .opaque = opaque, .brakes.leases = BRAKE_LEASES};
}

void manager_free(struct manager *manager)
{
    free(manager->watches);
    free(manager->unsettled);
    migration_queue_free(&manager->queue);
    *manager = (struct manager){0};
}

// ---- fences ----

// The watches are sorted by their hosts' names.
static struct manager_watch *find_watch(struct manager *manager, const char *host)
{
    bool found;
    size_t at = record_view_search(manager->watches, manager->count, sizeof(*manager->watches),
                                   host, &found);
    if (found)
        return &manager->watches[at];
    if (array_reserve(manager->watches, manager->count, manager->capacity))
        return NULL;
    struct manager_watch *watch = &manager->watches[at];
    memmove(watch + 1, watch, (manager->count++ - at) * sizeof(*watch));
    *watch = (struct manager_watch){0};
    snprintf(watch->host, sizeof(watch->host), "%s", host);
    return watch;
}

// Whether the store was only slow, and not down, while this manager saw no changes. The manager
// itself changes its record every settings_pace_ns().
static bool is_short(const struct settings_record *settings, uint64_t gap)
{
    return gap <= 2 * settings_pace_ns(settings) || gap <= settings->lease_ns / 4;
}

static uint64_t manager_silence(const struct manager_watch *watch, uint64_t now)
{
    return now > watch->observed_at ? now - watch->observed_at : 0;
}

static void manager_apply_brakes(struct manager *manager, const struct settings_record *settings,
                                 uint64_t now)
{
    brakes_end_view(&manager->brakes, settings, now);
    for (size_t i = 0; i < manager->count; i++) {
        struct manager_watch *watch = &manager->watches[i];
        watch->is_one_of_many |=
            brakes_is_one_of_many(&manager->brakes, settings, manager_silence(watch, now));
    }
}

int manager_observe(struct manager *manager, const struct record_view *view, uint64_t now)
{
    uint64_t gap = now - manager->seen_at, unseen = 0;
    if (manager->seen_at && view->revision == manager->revision)
        return 0;
    // During an outage no host can renew its lease. If the manager counted that as silence, it
    // would fence all hosts afterwards. So after a long outage it restarts the count, and a short
    // outage counts as only one renewal interval of the manager record.
    bool first = !manager->seen_at || gap > view->settings.lease_ns;
    if (!first && !is_short(&view->settings, gap))
        unseen = gap - settings_pace_ns(&view->settings);
    brakes_begin_view(&manager->brakes, view, manager->seen_at ? gap : 0, now);
    manager->seen_at = now;
    manager->revision = view->revision;
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *host = &view->hosts[i];
        struct manager_watch *watch = find_watch(manager, host->name);
        if (!watch) {
            manager->seen_at = 0; // so that the next view counts as the first one
            return -ENOMEM;
        }
        bool same = !first && watch->observed_at && watch->status_mod == host->status.mod &&
                    watch->renewal_mod == host->renewal.mod;
        uint64_t since = same ? watch->observed_at + unseen : now;
        watch->renewed_at = same ? watch->renewed_at + unseen : now;
        watch->status_mod = host->status.mod;
        watch->renewal_mod = host->renewal.mod;
        // This time never moves back: manager_confirm() may have set a later time after the caller
        // has read `now`, and the host relies on that.
        if (since > now)
            since = now;
        if (since > watch->observed_at)
            watch->observed_at = since;
        watch->is_one_of_many &= same;
        if (host->status.mod && !host->status.fenced)
            brakes_count_host(&manager->brakes, &view->settings, manager_silence(watch, now));
    }
    manager_apply_brakes(manager, &view->settings, now);
    return 0;
}

void manager_confirm(struct manager *manager, const char *host, uint64_t now)
{
    for (size_t i = 0; i < manager->count; i++) {
        struct manager_watch *watch = &manager->watches[i];
        if ((!host || strcmp(watch->host, host) == 0) && now > watch->observed_at &&
            watch->observed_at)
            watch->observed_at = now;
    }
}

// Whether this manager has seen no sign of life from the host for the length of a lease, while the
// store accepted changes. After a confirmation, `observed_at` can be later than `now`.
static bool is_silent(struct manager *manager, const struct record_view *view,
                      const struct host_entry *host, uint64_t now)
{
    const struct manager_watch *watch = find_watch(manager, host->name);
    return is_short(&view->settings, now - manager->seen_at) && host->status.mod &&
           !host->status.fenced && watch && watch->observed_at &&
           watch->status_mod == host->status.mod && watch->renewal_mod == host->renewal.mod &&
           now >= watch->observed_at + view->settings.lease_ns;
}

// Whether a brake delays the fence of an unresponsive host.
static bool manager_delays_fence(struct manager *manager, const struct record_view *view,
                                 const struct host_entry *host, uint64_t now)
{
    const struct manager_watch *watch = find_watch(manager, host->name);
    return watch && brakes_delay_fence(&manager->brakes, &view->settings,
                                       manager_silence(watch, now), watch->is_one_of_many, now);
}

// Returns the manager's own host, or NULL if the host isn't registered in this boot. Then this
// computer may be a copy, which doesn't know what the original's heartbeat has promised.
static const struct host_entry *manager_find_self(const struct manager *manager,
                                                  const struct record_view *view, const char *host)
{
    const struct host_entry *self = record_view_host(view, host);
    if (self && manager->boot_id &&
        !host_status_is_local(&self->status, manager->boot_id, manager->lock_id))
        return NULL;
    return self;
}

// Whether only other hosts may fence an unresponsive host.
static bool leaves_fence_to_others(struct manager *manager, const struct record_view *view,
                                   const char *host, uint64_t now)
{
    const struct host_entry *self = manager_find_self(manager, view, host);
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *silent = &view->hosts[i];
        if (!is_silent(manager, view, silent, now) || record_view_may_fence(view, self, silent))
            continue;
        for (size_t j = 0; j < view->host_count; j++) {
            const struct host_entry *other = &view->hosts[j];
            if (strcmp(other->name, host) != 0 && !other->host.client &&
                !is_silent(manager, view, other, now) && record_view_may_fence(view, other, silent))
                return true;
        }
    }
    return false;
}

// A host that shuts down releases machines that need a manager just after its own one has stopped.
static bool manager_should_relieve(const struct record_view *view, const char *host)
{
    const struct host_entry *self = record_view_host(view, host);
    return self && !host_is_stopping(self) &&
           host_is_stopping(record_view_host(view, view->manager.host));
}

bool manager_lead(struct manager *manager, const struct record_view *view, const char *host,
                  const char *instance, uint64_t now, struct change *change)
{
    const struct manager_record *old = &view->manager;
    uint64_t pace = settings_pace_ns(&view->settings);
    bool own = view->manager.mod && strcmp(old->instance, instance) == 0;
    if (manager->manager_mod != view->manager.mod || !manager->manager_seen_at) {
        manager->manager_mod = view->manager.mod;
        manager->manager_seen_at = now;
    }
    uint64_t silent = now - manager->manager_seen_at;
    if (view->manager.mod && silent < (own ? pace : MANAGER_SILENCE * pace) &&
        !manager_should_relieve(view, host))
        return false;
    if (leaves_fence_to_others(manager, view, host, now))
        return false;
    change_clear(change);
    change_compare(change, RECORD_MANAGER, "", view->manager.mod);
    struct manager_record *new = &change_put(change, RECORD_MANAGER, "")->manager;
    snprintf(new->host, sizeof(new->host), "%s", host);
    snprintf(new->instance, sizeof(new->instance), "%s", instance);
    new->count = own ? old->count + 1 : 1;
    new->time_ms = view->time_ms;
    unsigned delayed = 0;
    for (size_t i = 0; i < view->host_count; i++)
        delayed += is_silent(manager, view, &view->hosts[i], now) &&
                   manager_delays_fence(manager, view, &view->hosts[i], now);
    brakes_publish(&manager->brakes, delayed, now, new);
    return true;
}

static struct change *next_change(struct manager_changes *changes, const struct record_view *view)
{
    if (changes->count == MANAGER_CHANGES)
        return NULL;
    struct change *change = &changes->changes[changes->count++];
    change_clear(change);
    change_compare(change, RECORD_MANAGER, "", view->manager.mod);
    return change;
}

// Whether this step fences the host.
static bool manager_fences(struct manager *manager, const struct record_view *view,
                           const struct host_entry *host, uint64_t now)
{
    if (!is_silent(manager, view, host, now))
        return false;
    const struct host_entry *self = manager_find_self(manager, view, view->manager.host);
    return record_view_may_fence(view, self, host) &&
           !manager_delays_fence(manager, view, host, now);
}

static void fence_silent_hosts(struct manager *manager, const struct record_view *view,
                               uint64_t now, struct manager_changes *changes)
{
    const struct host_entry *self = manager_find_self(manager, view, view->manager.host);
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *host = &view->hosts[i];
        if (!manager_fences(manager, view, host, now))
            continue;
        struct change *change = next_change(changes, view);
        if (!change)
            return;
        change_compare(change, RECORD_HOST_STATUS, host->name, host->status.mod);
        change_compare(change, RECORD_RENEWAL, host->name, host->renewal.mod);
        change_compare(change, RECORD_SETTINGS, "", view->settings.mod);
        if (view->settings.failsafe != FAILSAFE_NEVER && self && self != host)
            change_compare(change, RECORD_HOST_STATUS, self->name, self->status.mod);
        struct host_status_record *status =
            &change_put(change, RECORD_HOST_STATUS, host->name)->host_status;
        *status = host->status;
        status->fenced = true;
        status->stopped_ms = renewal_end_ms(&host->renewal, &view->settings);
    }
}

// Whether the host's renewals are missing. A host stays unresponsive until it renews or registers,
// also for a manager that has only just begun to count.
static bool manager_misses_renewals(struct manager *manager, const struct record_view *view,
                                    const struct host_entry *host, uint64_t now)
{
    const struct manager_watch *watch = find_watch(manager, host->name);
    if (host->host.silent)
        return MAX(host->renewal.mod, host_status_since(&host->status)) < host->host.mod;
    return watch && watch->renewed_at && is_short(&view->settings, now - manager->seen_at) &&
           now >= watch->renewed_at + view->settings.lease_ns;
}

// Updates the signs of health in the hosts' records. A step changes few of them, because many hosts
// become unresponsive together when the store is overloaded.
static void manager_follow_health(struct manager *manager, const struct record_view *view,
                                  uint64_t now, struct manager_changes *changes)
{
    enum { HOSTS_IN_A_STEP = 16 };
    const unsigned limit = MIN(changes->count + HOSTS_IN_A_STEP, MANAGER_CHANGES);
    for (size_t i = 0; i < view->host_count && changes->count < limit; i++) {
        const struct host_entry *host = &view->hosts[i];
        struct host_record next;
        if (!host->host.mod || manager_fences(manager, view, host, now) ||
            !host_health_follow(host, manager_misses_renewals(manager, view, host, now), &next))
            continue;
        struct change *change = next_change(changes, view);
        change_compare(change, RECORD_HOST, host->name, host->host.mod);
        if (next.silent)
            change_compare(change, RECORD_RENEWAL, host->name, host->renewal.mod);
        change_put(change, RECORD_HOST, host->name)->host = next;
    }
}

// Stops waiting for hosts that haven't come back after `ferry cluster stop`.
static void manager_follow_restart(struct manager *manager, const struct record_view *view,
                                   uint64_t now, struct manager_changes *changes)
{
    restart_observe(&manager->restart, view, now);
    for (size_t i = 0; manager->restart.is_overdue && i < view->host_count; i++) {
        const struct host_entry *host = &view->hosts[i];
        struct change *change = restart_misses_host(host) ? next_change(changes, view) : NULL;
        if (!change)
            continue;
        change_compare(change, RECORD_HOST, host->name, host->host.mod);
        struct host_record *given_up = &change_put(change, RECORD_HOST, host->name)->host;
        *given_up = host->host;
        given_up->stops_with_cluster = false;
    }
}

static void manager_follow_settings(struct manager *manager, const struct record_view *view,
                                    uint64_t now, struct manager_changes *changes)
{
    struct settings_record next;
    if (!lease_upkeep_step(&manager->upkeep, view, now, &next))
        return;
    struct change *change = next_change(changes, view);
    if (change) {
        change_compare(change, RECORD_SETTINGS, "", view->settings.mod);
        change_put(change, RECORD_SETTINGS, "")->settings = next;
    }
}

// ---- machines ----

// Returns one of the unsettled machines, so that the step can show a new owner in it.
static struct machine_entry *manager_entry(const struct manager *manager, struct record_view *view,
                                           size_t index)
{
    return &view->machines[manager->unsettled[index] - view->machines];
}

struct manager_start {
    struct placement_start start;
    const struct machine_entry *entry;
};

static int manager_compare_starts(const void *a, const void *b)
{
    return placement_compare_starts(&((const struct manager_start *)a)->start,
                                    &((const struct manager_start *)b)->start);
}

// Sorts the unsettled machines, so that those with a higher priority get the capacity that is left.
// Returns false if out of memory.
static bool manager_sort_unsettled(struct manager *manager, const struct record_view *view)
{
    size_t count = 0;
    while (manager->unsettled[count])
        count++;
    auto_free struct manager_start *list = calloc(count + 1, sizeof(*list));
    if (!list)
        return false;
    for (size_t i = 0; i < count; i++) {
        const struct machine_entry *entry = manager->unsettled[i];
        const struct machine_record *machine = &entry->machine;
        const uint64_t memory = machine_record_takes_next(machine, entry->owner.ran)
                                    ? machine->next_memory
                                    : machine->memory;
        const bool returns = restart_former_host(view, entry);
        list[i] = (struct manager_start){
            {constraints_priority(machine->placement), returns, memory, entry->uuid}, entry};
    }
    qsort(list, count, sizeof(*list), manager_compare_starts);
    for (size_t i = 0; i < count; i++)
        manager->unsettled[i] = list[i].entry;
    return true;
}

// Starts a change of the owner record, with a new epoch.
static struct owner_record *manager_change_owner(struct record_view *view,
                                                 struct machine_entry *entry, struct change *change)
{
    const struct owner_record *old = &entry->owner;
    change_compare(change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    struct owner_record *new = &change_put(change, RECORD_OWNER, entry->uuid)->owner;
    new->epoch = old->epoch + 1;
    new->ran = old->ran;
    new->new_disks = old->new_disks;
    new->holder = old->holder;
    new->disks = old->disks;
    new->copied = old->copied;
    new->replica = old->replica;
    new->restored = old->restored;
    new->last_end = old->stage == OWNER_STARTED ? GUEST_POWER_CUT : old->last_end;
    memcpy(new->failed_hosts, old->failed_hosts, sizeof(new->failed_hosts));
    new->fails_everywhere = old->fails_everywhere;
    cleanup_hosts_add_owner(view, &new->pending_cleanup, old);
    snprintf(new->home, sizeof(new->home), "%s", owner_last_host(old));
    if (!old->offline) // an offline migration's process has no guest to resume, and no network
        new->kept_epoch = old->stage == OWNER_STARTED ? old->epoch : old->kept_epoch;
    return new;
}

// Shows a new owner in the view, so that the rest of the step takes it into account. The revision
// stays that of the store.
static void show_owner(struct manager_changes *changes, struct machine_entry *entry,
                       const struct owner_record *owner)
{
    uint64_t mod = entry->owner.mod;
    changes->shown[changes->shown_count].entry = entry;
    changes->shown[changes->shown_count++].before = entry->owner;
    entry->owner = *owner;
    entry->owner.mod = mod;
}

// Completes the changes of a step, and puts the old records back into the view.
static void complete_changes(const struct record_view *view, struct manager_changes *changes)
{
    while (changes->shown_count) {
        changes->shown_count--;
        changes->shown[changes->shown_count].entry->owner =
            changes->shown[changes->shown_count].before;
    }
    for (unsigned i = 0; i < changes->count; i++)
        usage_follow(view, &changes->changes[i], NULL);
}

// Writes why a machine waits, if that has changed.
static void manager_report_state(struct record_view *view, struct machine_entry *entry,
                                 const char *text, const char *reason,
                                 struct manager_changes *changes)
{
    const struct state_record *old = &entry->state;
    if (entry->state.mod && strcmp(old->state, text) == 0 && strcmp(old->reason, reason) == 0)
        return;
    struct change *change = next_change(changes, view);
    if (!change)
        return;
    change_compare(change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    struct state_record *state = &change_put(change, RECORD_STATE, entry->uuid)->state;
    state->restarts = old->restarts;
    snprintf(state->state, sizeof(state->state), "%s", text);
    snprintf(state->reason, sizeof(state->reason), "%s", reason);
}

// Clears the owner of a machine whose process has certainly exited.
static void release_machine(struct record_view *view, struct machine_entry *entry,
                            struct manager_changes *changes)
{
    struct change *change = next_change(changes, view);
    if (!change)
        return;
    struct owner_record *owner = manager_change_owner(view, entry, change);
    owner->kept_epoch = 0;
    if (owner->replica.state != REPLICA_CHOSEN) // a later start must not lose writes silently
        replica_lapse(&owner->replica);
    show_owner(changes, entry, owner);
}

// Such a stop may be the first half of a restart.
static bool manager_has_just_stopped(const struct record_view *view,
                                     const struct machine_entry *entry)
{
    enum { HOLD_MS = 5000 };
    const struct state_record *state = &entry->state;
    return view->time_ms < state->since_ms + HOLD_MS && state->since_ms < view->time_ms + HOLD_MS &&
           entry->owner.stage == OWNER_NONE && !entry->owner.stopped_with_cluster &&
           strcmp(state->state, "stopped") == 0;
}

// Whether a machine that has waited for capacity must leave the capacity on this host alone for a
// moment.
static bool manager_capacity_is_held(const struct record_view *view,
                                     const struct machine_entry *entry, const char *host)
{
    if (strcmp(entry->state.state, "pending") != 0)
        return false;
    for (size_t i = 0; i < view->machine_count; i++)
        if (manager_has_just_stopped(view, &view->machines[i]) &&
            strcmp(view->machines[i].owner.home, host) == 0)
            return true;
    return false;
}

// Whether this step places a machine that restarts. Then waiting machines skip the step, because
// their placement would reserve its capacity, even if they don't get that capacity.
static bool manager_places_a_restart(const struct manager *manager, const struct record_view *view)
{
    for (const struct machine_entry **entry = manager->unsettled; *entry; entry++)
        if ((*entry)->machine.desired == DESIRED_RUNNING && manager_has_just_stopped(view, *entry))
            return true;
    return false;
}

static void place_machine(struct manager *manager, struct record_view *view,
                          struct machine_entry *entry, struct manager_changes *changes)
{
    char host[NAME_LIMIT + 1], reason[RECORD_TEXT_SIZE] = "";
    // Wait for a pending offline migration. Placement would choose that migration's target, which
    // doesn't have the disks yet.
    if (changes->count == MANAGER_CHANGES || own_disks_must_leave(view, entry))
        return;
    if (manager->restart.waits)
        snprintf(reason, sizeof(reason),
                 "the cluster was stopped and is waiting for its hosts to boot (or for `ferry "
                 "cluster start`)");
    if (manager->restart.waits || !manager->place(manager->opaque, view, entry, host, reason)) {
        // Release a machine without a deadline now, while its host is declared dead. That flag is
        // cleared when a new host takes the name, and the machine would count as lost again.
        if (entry->owner.unbounded)
            release_machine(view, entry, changes);
        else
            manager_report_state(view, entry, "pending", reason, changes);
        return;
    }
    if (manager_capacity_is_held(view, entry, host))
        return;
    const struct host_entry *target = record_view_host(view, host);
    struct change *change = next_change(changes, view);
    struct owner_record *owner = manager_change_owner(view, entry, change);
    // The change is refused if the host is fenced or drained meanwhile, or a machine on it grows.
    change_compare(change, RECORD_HOST_STATUS, host, target->status.mod);
    change_compare(change, RECORD_HOST, host, target->host.mod);
    change_put(change, RECORD_ADMISSION, ""); // invalidates concurrent capacity checks
    owner->stage = OWNER_ASSIGNED;
    snprintf(owner->host, sizeof(owner->host), "%s", host);
    owner->incarnation = target->status.incarnation;
    // The holder may be lost without being fenced yet, so an exact replica counts until the start.
    const bool stays_exact = owner->replica.state == REPLICA_EXACT && !entry->machine.restore[0] &&
                             strcmp(host, owner->holder.host) == 0;
    if (!stays_exact && !replica_takes_over(view, entry))
        replica_lapse(&owner->replica);
    show_owner(changes, entry, owner);
}

static void manager_settle_replicas(const struct manager *manager, struct record_view *view,
                                    struct manager_changes *changes)
{
    for (size_t i = 0; manager->unsettled[i] && changes->count < MANAGER_CHANGES; i++) {
        const struct machine_entry *entry = manager->unsettled[i];
        struct owner_record next;
        if (!replica_is_unsettled(view, entry) ||
            !replica_hosts_settle(manager, view, entry, &next))
            continue;
        struct change *change = next_change(changes, view);
        change_compare(change, RECORD_OWNER, entry->uuid, entry->owner.mod);
        change_put(change, RECORD_OWNER, entry->uuid)->owner = next;
    }
}

// The machine was created by a version that didn't count usage, so count it from now on.
static void begin_usage(struct record_view *view, struct machine_entry *entry,
                        struct manager_changes *changes)
{
    struct change *change = next_change(changes, view);
    if (!change)
        return;
    change_compare(change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    change_put(change, RECORD_OWNER, entry->uuid)->owner = entry->owner;
}

// The host is fenced, but the machine has no deadline, so it may still run. An operator has to
// decide.
static void report_lost(struct record_view *view, struct machine_entry *entry,
                        struct manager_changes *changes)
{
    char reason[RECORD_TEXT_SIZE];
    snprintf(reason, sizeof(reason),
             "host '%s' isn't responding. The machine has no deadline and may still be running. If "
             "it's definitely off, run `ferry vm declare-dead`",
             entry->owner.host);
    manager_report_state(view, entry, "lost", reason, changes);
}

static bool can_receive(const struct record_view *view, const char *to)
{
    const struct host_entry *target = record_view_host(view, to);
    return target && host_health_of(target).takes_machines;
}

// Assigns a stopped machine to the host that has its disks, only for an offline migration.
static void manager_assign_offline(const struct record_view *view, struct owner_record *owner,
                                   struct change *change)
{
    const struct host_entry *holder = record_view_host(view, whereabouts_holder(owner));
    change_compare(change, RECORD_HOST_STATUS, holder->name, holder->status.mod);
    owner->stage = OWNER_ASSIGNED;
    memcpy(owner->host, holder->name, sizeof(owner->host));
    owner->incarnation = holder->status.incarnation;
    owner->epoch++;
    owner->kept_epoch = 0;
    owner->offline = owner->migration.awaits_source = true;
    replica_lapse(&owner->replica);
}

// Writes a migration into the owner record. The agents of both hosts do the rest. The same change
// removes the request, so that it is tried only once.
static void begin_migration(struct manager *manager, struct record_view *view,
                            struct machine_entry *entry, const char *to, const char *id,
                            uint32_t tries, struct manager_changes *changes)
{
    const struct machine_record *machine = &entry->machine;
    const struct host_entry *target = record_view_host(view, to);
    struct change *change = next_change(changes, view);
    if (!change)
        return;
    change_compare(change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    change_compare(change, RECORD_MACHINE, entry->uuid, entry->machine.mod);
    change_compare(change, RECORD_HOST_STATUS, to, target->status.mod);
    // Fails if the target starts to drain, or a machine on it grows.
    change_compare(change, RECORD_HOST, to, target->host.mod);
    struct owner_record *owner = &change_put(change, RECORD_OWNER, entry->uuid)->owner;
    *owner = entry->owner;
    if (owner->migration.copies) // an aborted migration's target may have stale copies
        cleanup_hosts_add_migration(view, &owner->pending_cleanup, &owner->migration);
    owner->migration = (struct migration_record){
        .stage = MIGRATION_RESERVED,
        .target_incarnation = target->status.incarnation,
    };
    snprintf(owner->migration.id, sizeof(owner->migration.id), "%s", id);
    snprintf(owner->migration.target, sizeof(owner->migration.target), "%s", to);
    owner->migration.tries = tries;
    if (tries > 1) {
        const struct migration_record *last = &entry->owner.migration;
        memcpy(owner->migration.failed_targets, last->failed_targets, sizeof(last->failed_targets));
        text_list_add(owner->migration.failed_targets, sizeof(last->failed_targets), " ", "%s",
                      last->target);
    }
    if (owner->stage == OWNER_NONE)
        manager_assign_offline(view, owner, change);
    struct machine_record *after = &change_put(change, RECORD_MACHINE, entry->uuid)->machine;
    *after = *machine;
    after->migrate_to[0] = 0;
    change_put(change, RECORD_ADMISSION, ""); // invalidates concurrent capacity checks
    migration_queue_begin(&manager->queue, view, owner->host, to);
    show_owner(changes, entry, owner);
}

static void manager_withdraw_request(const struct record_view *view,
                                     const struct machine_entry *entry,
                                     struct manager_changes *changes)
{
    struct change *change = next_change(changes, view);
    if (!change)
        return;
    change_compare(change, RECORD_MACHINE, entry->uuid, entry->machine.mod);
    struct machine_record *after = &change_put(change, RECORD_MACHINE, entry->uuid)->machine;
    *after = entry->machine;
    after->migrate_to[0] = 0;
}

// Starts a requested migration, if that is possible now. Otherwise an operator's request stays
// queued. One of balancing doesn't wait for its target, because the load will have changed by then.
static void begin_requested_migration(struct manager *manager, struct record_view *view,
                                      struct machine_entry *entry, const char *id,
                                      struct manager_changes *changes)
{
    const char *to = entry->machine.migrate_to;
    char reason[RECORD_TEXT_SIZE];
    if (can_receive(view, to) &&
        !migration_may_begin(&manager->queue, view, migration_source_of(&entry->owner), to, reason))
        return;
    if (can_receive(view, to) &&
        (!manager->fits || manager->fits(manager->opaque, view, entry, to)))
        begin_migration(manager, view, entry, to, id, 0, changes);
    else if (entry->machine.migrate_reason[0])
        manager_withdraw_request(view, entry, changes);
}

static void begin_requested_migrations(struct manager *manager, struct record_view *view,
                                       const char *(*new_id)(void *opaque), void *id_opaque,
                                       struct manager_changes *changes)
{
    const struct migration_queue *queue = &manager->queue;
    for (size_t i = 0; i < queue->waiting_count && changes->count < MANAGER_CHANGES; i++)
        begin_requested_migration(manager, view, &view->machines[queue->waiting[i]],
                                  new_id(id_opaque), changes);
}

// Starts migrating a machine away from a host that is drained.
static void drain_machine(struct manager *manager, struct record_view *view,
                          struct machine_entry *entry, uint64_t now,
                          const char *(*new_id)(void *opaque), void *id_opaque,
                          struct manager_changes *changes)
{
    const struct owner_record *owner = &entry->owner;
    const char *from = migration_source_of(owner);
    const struct host_entry *host = record_view_host(view, from);
    char to[NAME_LIMIT + 1], reason[RECORD_TEXT_SIZE];
    if (!host || !host->host.mod || !host->host.draining || host_is_stopping(host) ||
        migration_is_under_way(owner) || owner->migration.stage == MIGRATION_DONE ||
        record_view_owner_is_over(view, owner) ||
        !migration_may_begin(&manager->queue, view, from, NULL, reason))
        return;
    bool again = owner->migration.stage == MIGRATION_ABORTED;
    const uint32_t tries = migration_failed_tries(view, owner);
    if (tries >= DRAIN_TRIES_LIMIT)
        return; // the drain gives up, which `ferry vm show` reports
    if (again && now - manager->drain_tried_at < MANAGER_RETRY_SECONDS * UINT64_C(1000000000))
        return;
    if (!manager->place(manager->opaque, view, entry, to, reason) || !can_receive(view, to) ||
        strcmp(to, from) == 0 || !migration_may_begin(&manager->queue, view, from, to, reason))
        return; // `ferry vm explain` says why
    if (again)
        manager->drain_tried_at = now;
    begin_migration(manager, view, entry, to, new_id(id_opaque), tries + 1, changes);
}

static void drain_hosts(struct manager *manager, struct record_view *view, uint64_t now,
                        const char *(*new_id)(void *opaque), void *id_opaque,
                        struct manager_changes *changes)
{
    for (size_t i = 0; manager->unsettled[i] && changes->count < MANAGER_CHANGES; i++) {
        struct machine_entry *entry = manager_entry(manager, view, i);
        if (entry->owner.mod && entry->machine.mod && !entry->tombstone.mod &&
            !machine_record_ends_guest(&entry->machine) && entry->owner.stage == OWNER_STARTED &&
            !entry->owner.offline &&
            !(migration_is_waiting(view, entry) && can_receive(view, entry->machine.migrate_to)))
            drain_machine(manager, view, entry, now, new_id, id_opaque, changes);
    }
}

// Starts offline migrations. They come last, because no guest waits for them.
static void manager_migrate_stopped(struct manager *manager, struct record_view *view, uint64_t now,
                                    const char *(*new_id)(void *opaque), void *id_opaque,
                                    struct manager_changes *changes)
{
    for (size_t i = 0; manager->unsettled[i] && changes->count < MANAGER_CHANGES; i++) {
        struct machine_entry *entry = manager_entry(manager, view, i);
        const char *to = entry->machine.migrate_to, *from = whereabouts_holder(&entry->owner);
        if (!own_disks_must_leave(view, entry))
            continue;
        if (can_receive(view, to) && strcmp(to, from) != 0)
            begin_requested_migration(manager, view, entry, new_id(id_opaque), changes);
        else if (own_disks_are_drained(record_view_host(view, from)))
            drain_machine(manager, view, entry, now, new_id, id_opaque, changes);
    }
}

// Requests the migrations that bring groups together. They are queued like those of balancing.
static void manager_gather_groups(struct manager *manager, const struct record_view *view,
                                  struct manager_changes *changes)
{
    struct placement_request requests[MANAGER_CHANGES];
    const unsigned limit = MANAGER_CHANGES - changes->count;
    if (!manager->gather || !limit || manager->restart.waits)
        return;
    const unsigned count = manager->gather(manager->opaque, view, requests, limit);
    for (unsigned i = 0; i < count; i++)
        loads_add_request(view, record_view_machine(view, requests[i].id), requests[i].to,
                          "a strict rule requires it to run with other machines",
                          next_change(changes, view));
}

// ---- after a restore ----

// Only the report of a missing host can add further hosts to wait for, so comparing the settings is
// enough.
static void end_hold(const struct record_view *view, struct manager_changes *changes)
{
    struct change *change = next_change(changes, view);
    if (!change)
        return;
    change_compare(change, RECORD_SETTINGS, "", view->settings.mod);
    struct settings_record *settings = &change_put(change, RECORD_SETTINGS, "")->settings;
    *settings = view->settings;
    settings->held = false;
}

// The old cluster may have renewed leases until just before it ended. They are over when this
// manager has waited for the length of a lease.
static bool old_leases_are_over(struct manager *manager, const struct record_view *view,
                                uint64_t now)
{
    if (!manager->held_at)
        manager->held_at = now;
    return now - manager->held_at >= view->settings.lease_ns;
}

void manager_step_hosts(struct manager *manager, const struct record_view *view, uint64_t now,
                        struct manager_changes *changes)
{
    changes->count = changes->shown_count = 0;
    if (!view->settings.mod || !view->manager.mod)
        return;
    fence_silent_hosts(manager, view, now, changes);
    manager_follow_health(manager, view, now, changes);
    manager_follow_restart(manager, view, now, changes);
    manager_follow_settings(manager, view, now, changes);
}

void manager_step(struct manager *manager, struct record_view *view, uint64_t now,
                  const char *(*new_id)(void *opaque), void *id_opaque,
                  struct manager_changes *changes)
{
    manager_step_hosts(manager, view, now, changes);
    if (!view->settings.mod || !view->manager.mod)
        return;
    free(manager->unsettled);
    manager->unsettled =
        manager->select ? manager->select(manager->opaque) : machines_unsettled(view);
    if (migration_queue_read(&manager->queue, view, manager->unsettled) ||
        !manager_sort_unsettled(manager, view))
        return; // out of memory: try again in the next step
    if (view->settings.held) {
        if (old_leases_are_over(manager, view, now) && restored_is_complete(view))
            end_hold(view, changes);
        return;
    }
    // This comes first, so that its changes aren't based on owners that this step only plans.
    manager_settle_replicas(manager, view, changes);
    const bool places_a_restart = manager_places_a_restart(manager, view);
    for (size_t i = 0; manager->unsettled[i] && changes->count < MANAGER_CHANGES; i++) {
        struct machine_entry *entry = manager_entry(manager, view, i);
        const struct owner_record *owner = &entry->owner;
        bool wanted = entry->machine.mod && entry->machine.desired == DESIRED_RUNNING;
        if (!entry->owner.mod) {
            if (entry->tombstone.mod && deletion_tombstone_is_outdated(view, &entry->tombstone))
                deletion_update_tombstone(view, entry, next_change(changes, view));
            continue;
        }
        bool free = owner->stage == OWNER_NONE || record_view_owner_has_stopped(view, owner);
        if (!free && record_view_owner_is_over(view, owner)) {
            report_lost(view, entry, changes);
            continue;
        }
        // No host of this cluster runs a machine that another cluster owns. Hosts with a copy
        // confirm their cleanup.
        free = free || (host_is_cluster(owner->host) && entry->tombstone.mod);
        // What balancing has planned was for the machine's last host.
        if (free && wanted && entry->machine.migrate_to[0] && entry->machine.migrate_reason[0] &&
            !entry->tombstone.mod)
            manager_withdraw_request(view, entry, changes);
        if (free && entry->tombstone.mod)
            deletion_remove_machine(view, entry, next_change(changes, view));
        else if (free && wanted && places_a_restart && strcmp(entry->state.state, "pending") == 0)
            continue;
        else if (free && wanted)
            place_machine(manager, view, entry, changes);
        else if (free && owner->stage != OWNER_NONE)
            release_machine(view, entry, changes);
        else if (!owner->usage.since_ms && view->time_ms && !entry->tombstone.mod &&
                 !migration_is_under_way(owner))
            begin_usage(view, entry, changes);
    }
    begin_requested_migrations(manager, view, new_id, id_opaque, changes);
    drain_hosts(manager, view, now, new_id, id_opaque, changes);
    manager_migrate_stopped(manager, view, now, new_id, id_opaque, changes);
    manager_gather_groups(manager, view, changes);
    complete_changes(view, changes);
}
