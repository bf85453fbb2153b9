#include "cluster/manager/manager_driver.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "cluster/manager/placer.h"

enum { MS_FOR_EACH_MACHINE = 2 }; // between two rounds of work that visits all machines

// Fetches the placement on its first use in a step. The view may show new owners by then, which the
// store can still refuse.
static bool manager_have_placement(struct manager_driver *driver)
{
    const struct manager_changes *changes = driver->changes;
    if (driver->placement)
        return true;
    driver->placement = placement_cache_get(driver->cache, driver->shared, NULL);
    for (unsigned i = 0; i < changes->shown_count; i++)
        placement_cache_note_tried(driver->cache, changes->shown[i].entry->uuid);
    if (driver->placement && placement_reserve_for_followers(driver->placement))
        placement_cache_note_tried(driver->cache, NULL);
    return driver->placement != NULL;
}

static bool manager_place(void *opaque, const struct record_view *view,
                          const struct machine_entry *machine, char host[NAME_LIMIT + 1],
                          char reason[RECORD_TEXT_SIZE])
{
    struct manager_driver *driver = opaque;
    bool has_changed_others = false;
    if (!manager_have_placement(driver)) {
        snprintf(reason, RECORD_TEXT_SIZE, "the manager is out of memory");
        return false;
    }
    if (!placer_place(driver->placement, view, machine, host, reason, &has_changed_others))
        return false;
    placement_cache_note_tried(driver->cache, has_changed_others ? NULL : machine->uuid);
    return true;
}

// A replica goes where the machine could migrate to.
static bool manager_place_replica(void *opaque, const struct record_view *view,
                                  const struct machine_entry *machine, char host[NAME_LIMIT + 1],
                                  char reason[RECORD_TEXT_SIZE])
{
    struct manager_driver *driver = opaque;
    struct machine_entry migrating = *machine; // borrows the strings
    struct placement_decision decision = {0};
    // Placement only considers copying a stopped machine's disks if a migration is requested.
    strcpy(migrating.machine.migrate_to, "?");
    if (machine->owner.stage != OWNER_STARTED || record_view_owner_is_over(view, &machine->owner)) {
        migrating.owner.stage = OWNER_NONE;
        migrating.machine.desired = DESIRED_STOPPED;
    }
    if (!manager_have_placement(driver))
        return false;
    placement_cache_note_tried(driver->cache, machine->uuid);
    if (placer_set_machine(driver->placement, view, &migrating))
        placement_decide(driver->placement, machine->uuid, &decision);
    if (decision.host)
        snprintf(host, NAME_LIMIT + 1, "%s", decision.host);
    else
        placement_summary(&decision, reason, RECORD_TEXT_SIZE);
    placer_set_machine(driver->placement, view, machine);
    return host[0];
}

// Checks the target again, because the request may be old.
static bool manager_fits(void *opaque, const struct record_view *view,
                         const struct machine_entry *machine, const char *host)
{
    struct manager_driver *driver = opaque;
    if (!manager_have_placement(driver) || !placer_reserve_target(driver->placement, machine, host))
        return false;
    placement_cache_note_tried(driver->cache, machine->uuid);
    return true;
}

// Updating the placement can take long in a large cluster. So a step that hasn't needed it only
// searches for split groups now and then.
static unsigned manager_gather(void *opaque, const struct record_view *view,
                               struct placement_request *requests, unsigned limit)
{
    struct manager_driver *driver = opaque;
    const uint64_t now = clock_boottime_ns();
    if ((!driver->placement && now < driver->gather_after) || !manager_have_placement(driver))
        return 0;
    driver->gather_after = now + view->machine_count * MS_FOR_EACH_MACHINE * NSEC_PER_MSEC;
    const unsigned count = placement_gather(driver->placement, view->time_ms, requests, limit);
    if (count)
        placement_cache_note_tried(driver->cache, NULL);
    return count;
}

static const struct machine_entry **manager_select(void *opaque)
{
    struct manager_driver *driver = opaque;
    return shared_view_unsettled(driver->shared);
}

static const char *new_id(void *opaque)
{
    struct manager_driver *driver = opaque;
    struct uuid uuid = {0};
    uuid_generate_random(&uuid);
    return uuid_format(&uuid, driver->id);
}

static void log_change(const struct change *change)
{
    for (unsigned i = 0; i < change->put_count; i++) {
        const struct change_put *put = &change->puts[i];
        if (put->key.kind == RECORD_HOST_STATUS)
            log_warning("manager: fenced host '%s', which was unresponsive for too long",
                        put->key.name);
        if (put->key.kind == RECORD_OWNER && !put->remove &&
            put->value.owner.stage == OWNER_ASSIGNED)
            log_info("manager: assigned machine %s to host '%s'", put->key.name,
                     put->value.owner.host);
    }
}

static void manager_free_texts(struct change *change)
{
    for (unsigned i = 0; i < change->put_count; i++)
        record_free(change->puts[i].key.kind, &change->puts[i].value);
}

static void take_operation(void *opaque, const struct record *record)
{
    struct manager_driver *driver = opaque;
    if (atomic_load(&driver->leads))
        open_operations_take(&driver->operations, record);
}

// Copies the changes' strings, because the view's strings may be freed before the commit.
static void keep_texts(struct manager_changes *changes)
{
    for (unsigned i = 0; i < changes->count; i++) {
        struct change *change = &changes->changes[i];
        for (unsigned k = 0; k < change->put_count; k++) {
            if (record_copy_texts(change->puts[k].key.kind, &change->puts[k].value) == 0)
                continue;
            change->put_count = k; // free only the strings that were copied
            manager_free_texts(change);
            changes->count = i; // the next step recomputes the remaining changes
            return;
        }
    }
}

// Returns how long the next full step may wait. The time grows with the number of machines, so that
// an idle cluster costs the same at any size. The exception is a pending timed decision: the end of
// a hold, or a drain's next try.
static uint64_t manager_rest_ns(const struct manager *manager, const struct record_view *view,
                                uint64_t now)
{
    bool waits =
        view->settings.held || now - manager->drain_tried_at < MANAGER_RETRY_SECONDS * NSEC_PER_SEC;
    return 2 * settings_pace_ns(&view->settings) +
           (waits ? 0 : view->machine_count * MS_FOR_EACH_MACHINE * NSEC_PER_MSEC);
}

// A full step visits the unsettled machines. If it has found nothing to do, the next step can wait
// for a change of the records, or for the few decisions that depend on the time.
static void manager_take_step(struct manager_driver *driver, struct record_view *view, uint64_t now)
{
    if (driver->rest_changes == driver->shared->changes && now < driver->rest_until) {
        manager_step_hosts(&driver->core, view, now, driver->changes);
    } else {
        manager_step(&driver->core, view, now, new_id, driver, driver->changes);
        driver->rest_changes = driver->shared->changes;
        driver->rest_until =
            driver->changes->count ? 0 : now + manager_rest_ns(&driver->core, view, now);
    }
}

static void manager_take_promise(void *core, const char *host, uint64_t at,
                                 struct owner_claim claim)
{
    manager_confirm(core, host, at);
}

// Decides what to change. The caller locks the view, and commits the changes later.
static void manager_plan(struct manager_driver *driver, struct record_view *view, uint64_t now)
{
    struct manager_changes *changes = driver->changes;
    changes->count = 0;
    view->time_ms = record_client_time_ms(&driver->records);
    int r = manager_observe(&driver->core, view, now);
    // The promises are read after `now`, so none from before that time is missed.
    const uint64_t lease_ns = view->settings.lease_ns;
    if (driver->heartbeat)
        heartbeat_link_promises(driver->heartbeat, now > lease_ns ? now - lease_ns : 0,
                                manager_take_promise, &driver->core);
    if (view->settings.mod)
        driver->settings = view->settings;
    bool lead_now = !r && manager_lead(&driver->core, view, driver->host, driver->instance, now,
                                       &changes->changes[0]);
    if (r)
        return;
    bool own = view->manager.mod && strcmp(view->manager.instance, driver->instance) == 0;
    if (own != atomic_load(&driver->leads))
        log_info("manager: this host %s", own ? "is now the manager" : "is no longer the manager");
    atomic_store(&driver->leads, own);
    shared_view_set_follower(driver->shared, FOLLOWS_ALL, own ? &driver->thread.sleeper : NULL);
    if (!own || driver->operations_rereads != driver->shared->rereads)
        open_operations_reset(&driver->operations);
    driver->operations_rereads = driver->shared->rereads;
    // Taking or renewing the role rewrites the manager record, so other changes based on this view
    // would be refused.
    changes->count = lead_now;
    if (lead_now || !own)
        return;
    driver->placement = NULL;
    manager_take_step(driver, view, now);
    keep_texts(changes);
    open_operations_check(&driver->operations, view);
}

// All changes are sent together, so a step takes the time of one commit.
static void manager_commit(struct manager_driver *driver)
{
    struct manager_changes *changes = driver->changes;
    enum change_outcome outcomes[MANAGER_CHANGES];
    unsigned count = atomic_load(&driver->thread.stop) ? 0 : changes->count;
    if (count)
        record_client_commit_all(&driver->records, changes->changes, count, outcomes);
    for (unsigned i = 0; i < changes->count; i++) {
        if (i < count && outcomes[i] == CHANGE_COMMITTED)
            log_change(&changes->changes[i]);
        manager_free_texts(&changes->changes[i]);
    }
}

static void manager_manage(struct manager_driver *driver)
{
    struct record_view view = {0};
    struct error err;
    if (shared_view_begin_alone(driver->shared, &driver->records, &view, &err))
        return;
    uint64_t now = clock_boottime_ns(); // must be read after the view
    record_client_learn(&driver->records, &view, &err);
    manager_plan(driver, &view, now);
    // Every host keeps its cache current, because any host may serve a placement query or become
    // the manager.
    placement_cache_catch_up(driver->cache, driver->shared);
    shared_view_end(driver->shared);
    manager_commit(driver);
    if (atomic_load(&driver->leads))
        open_operations_step(&driver->operations, &driver->records, now,
                             now + settings_pace_ns(&driver->settings) / 2);
}

static void *manager_main(void *opaque)
{
    struct manager_driver *driver = opaque;
    while (!atomic_load(&driver->thread.stop)) {
        manager_manage(driver);
        // Poll several times per pace, because manager_observe() takes a long gap for an outage.
        uint64_t pause = settings_pace_ns(&driver->settings) / 4;
        if (pause > 250 * NSEC_PER_MSEC)
            pause = 250 * NSEC_PER_MSEC;
        // Hosts that aren't the manager only have to notice when the manager is lost.
        sleeper_await_changes(&driver->thread.sleeper,
                              clock_boottime_ns() + (atomic_load(&driver->leads) ? 1 : 2) * pause);
    }
    return NULL;
}

int manager_driver_start(struct manager_driver *driver, struct error *err)
{
    manager_init(&driver->core, manager_place, driver);
    driver->core.boot_id = driver->boot_id;
    driver->core.lock_id = driver->lock_id;
    driver->core.place_replica = manager_place_replica;
    driver->core.fits = manager_fits;
    driver->core.gather = manager_gather;
    driver->core.select = manager_select;
    snprintf(driver->instance, sizeof(driver->instance), "%s", new_id(driver));
    driver->changes = malloc(sizeof(*driver->changes));
    if (!driver->changes)
        return error_set(err, ENOMEM, "out of memory");
    open_operations_init(&driver->operations);
    int r = sleeping_thread_start(&driver->thread, manager_main, driver, "the manager thread", err);
    if (r) {
        free(driver->changes);
        return r;
    }
    shared_view_report_operations(driver->shared, take_operation, driver);
    return 0;
}

void manager_driver_stop(struct manager_driver *driver)
{
    if (!driver->thread.running)
        return;
    sleeping_thread_join(&driver->thread);
    shared_view_set_follower(driver->shared, FOLLOWS_ALL, NULL);
    shared_view_report_operations(driver->shared, NULL, NULL);
    sleeper_close(&driver->thread.sleeper);
    open_operations_reset(&driver->operations);
    manager_free(&driver->core);
    record_client_close(&driver->records);
    free(driver->changes);
}
