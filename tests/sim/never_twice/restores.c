// Runs in which the cluster is restored from a backup. The hosts' processes continue, and the hosts
// join the new cluster at different times. Another computer may take a host's name first, and the
// backup may lack a host, or have a machine that has migrated to another cluster since.
#include <stdlib.h>
#include <string.h>

#include "cluster/manager/declare.h"
#include "cluster/records/restored.h"
#include "world.h"

static bool restores_has_old_process(struct host *host)
{
    struct world *world = host->world;
    for (int m = 0; m < world->machine_count; m++) {
        const struct machine_entry *entry =
            record_view_machine(&world->store, world->machines[m].uuid);
        struct local_view local;
        int index;
        process_local_view(world, host->index, m, &local, &index);
        if (index >= 0 && restored_process_must_end(&world->store, entry, local.epoch))
            return true;
    }
    return false;
}

// What restore_report_poll() does, with one change at a time.
static void restores_report(void *owner, uint64_t argument)
{
    struct host *host = owner;
    struct world *world = host->world;
    const struct host_entry *self = record_view_host(&world->store, host->name);
    struct change change;
    if (!world->store.settings.held)
        return;
    sim_events_add(&world->events, SIM_SECOND / 5, restores_report, host, 0);
    if (!self || !self->status.awaited || !host->agent.part.up || !host->agent.registered ||
        host->pid_ns || restores_has_old_process(host))
        return;
    bool names = false;
    for (int i = 0; i < world->host_count && !names; i++)
        names = restored_name_host(&world->store, self, world->hosts[i].name, world->hosts[i].name,
                                   &change);
    if (!names)
        restored_report(self, &change);
    store_client_change(world, &change);
}

// The only other member has booted, and waits for the lost computer that has this host's name. The
// first declaration is about the host from before the restore, so an operator disables that.
static void restores_declare_dead(struct host *host, const struct host_entry *entry)
{
    struct world *world = host->world;
    const struct declaration seen = {.host = host->name, .incarnation = entry->status.incarnation};
    struct change change;
    struct error err;
    host_loses_power(host, SIM_SECOND / 2);
    world->store.time_ms = host_time_ms(host);
    if (declare_host_dead(&world->store, &seen, &change, &err) == 0)
        store_client_change(world, &change);
}

static void restores_join(void *owner, uint64_t argument)
{
    struct host *host = owner;
    const struct host_entry *entry = record_view_host(&host->world->store, host->name);
    if (entry && !entry->status.fenced) { // another computer still has its name
        if (host->world->events.now > host->world->faults_end + 60 * SIM_SECOND)
            restores_declare_dead(host, entry);
        sim_events_add(&host->world->events, SIM_SECOND, restores_join, host, 0);
        return;
    }
    world_trace(host->world, "%s joins the restored cluster", host->name);
    host->retired = false;
    if (host->up) {
        agent_begin(host);
        manager_begin(host);
    }
    restores_report(host, 0);
}

// A new computer registers under the host's name, and is lost.
static void restores_take_name(struct world *world, const struct host_entry *host)
{
    struct registration registration = {.host = host->name, .identity = "new", .boot_id = "new"};
    struct change change;
    struct error err;
    if (renewal_register(&registration, &host->status, &host->renewal, &world->settings, 1, &change,
                         &err) != 1)
        abort();
    store_client_change(world, &change);
}

// What restore_cluster() does.
static void restores_edit_records(struct world *world)
{
    struct record_view *store = &world->store;
    struct settings_record settings = store->settings;
    store_view_copy(store, &world->backup);
    store->settings = settings;
    store->revision = store->settings.mod = ++world->revision;
    store->settings.generation++;
    store->settings.held = true;
    store->manager = (struct manager_record){0};
    for (size_t i = 0; i < store->machine_count; i++) {
        struct owner_record *owner = &store->machines[i].owner;
        if (!owner->mod)
            continue;
        restored_edit_owner(owner, &(struct host_status_record){0}, store->settings.generation,
                            host_time_ms(&world->hosts[0]));
        owner->mod = world->revision;
    }
    for (size_t i = 0; i < store->host_count; i++) {
        restored_edit_host(&store->hosts[i].status, false);
        store->hosts[i].status.mod = world->revision;
        store->hosts[i].renewal = (struct renewal_record){0};
    }
}

// What restore_report_ask_all() does when the other cluster answers.
static void restores_ask_cluster(void *owner, uint64_t machine)
{
    struct world *world = owner;
    const struct machine_entry *entry =
        record_view_machine(&world->store, world->machines[machine].uuid);
    struct change change;
    if (entry && entry->owner.restored && entry->owner.stage == OWNER_NONE) {
        restored_leave_machine(entry, "c0:", world->hosts[0].name, &change);
        store_client_change(world, &change);
    }
    change_clear(&change);
    struct settings_record *settings = &change_put(&change, RECORD_SETTINGS, "")->settings;
    *settings = world->store.settings;
    restored_set_unasked(settings, "c0", false);
    store_client_change(world, &change);
}

// The last machine has migrated to another cluster just before the restore.
static void restores_lose_machine(struct world *world)
{
    const int machine = world->machine_count - 1;
    for (int i = 0; i < PROCESSES; i++)
        if (world->processes[i].phase != PROCESS_FREE && world->processes[i].machine == machine)
            process_power_off(&world->processes[i]);
    world->machines[machine].has_left = true;
    restored_set_unasked(&world->store.settings, "c0", true);
    sim_events_add(&world->events, sim_random_between(&world->plans, 1, 45 * SIM_SECOND),
                   restores_ask_cluster, world, (uint64_t)machine);
}

static void restores_restore(void *owner, uint64_t argument)
{
    struct world *world = owner;
    world_trace(world, "the cluster is restored");
    restores_edit_records(world);
    for (int i = 0; i < world->host_count; i++) {
        struct host *host = &world->hosts[i];
        host->retired = true;
        agent_kill(host);
        heartbeat_end(host);
        manager_kill(host);
        sim_events_add(&world->events,
                       sim_random_between(&world->plans, 1, i ? 3 * SIM_SECOND : 40 * SIM_SECOND),
                       restores_join, host, 0);
    }
    for (int i = 0; i < REQUESTS; i++) // they went to the old store
        change_clear(&world->requests[i].change);
    const struct record_key late = record_key_of(RECORD_HOST_STATUS, world->hosts[0].name);
    if (sim_random_chance(&world->plans, 300000))
        record_view_remove(&world->store, &late);
    else if (sim_random_chance(&world->plans, 500000))
        restores_take_name(world, record_view_host(&world->store, late.name));
    else
        restores_lose_machine(world);
}

static void restores_back_up(void *owner, uint64_t argument)
{
    struct world *world = owner;
    if (world->store.host_count < (size_t)world->host_count)
        return;
    for (size_t i = 0; i < world->store.machine_count; i++)
        if (world->store.machines[i].owner.unseen)
            return; // it would wait for an operator
    store_view_copy(&world->backup, &world->store);
    sim_events_add(&world->events, sim_random_between(&world->plans, 1, 25 * SIM_SECOND),
                   restores_restore, world, 0);
}

void restores_begin(struct world *world)
{
    if (world->restores)
        sim_events_add(&world->events,
                       sim_random_between(&world->plans, 5 * SIM_SECOND, 30 * SIM_SECOND),
                       restores_back_up, world, 0);
}
