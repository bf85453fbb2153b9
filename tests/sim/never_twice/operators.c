// Operators who declare machines and hosts dead. Those who have checked are right about what they
// saw, but their declaration may come late. Those who haven't checked must be refused.
#include <stdlib.h>
#include <string.h>

#include "cluster/manager/declare.h"
#include "cluster/records/machine_counts.h"
#include "world.h"

struct pending_declaration {
    struct pending_declaration *next;
    struct world *world;
    int machine, host;
    bool whole_host;
    unsigned times; // how often it will be tried again after a refusal
    struct declaration seen;
};

static bool has_process(const struct world *world, int host, int machine)
{
    for (int i = 0; i < PROCESSES; i++) {
        const struct process *process = &world->processes[i];
        if (process->phase != PROCESS_FREE && process->host == host &&
            process->machine == machine && (process->on_host || process->phase == PROCESS_BEGUN))
            return true;
    }
    return false;
}

// Returns true if the declaration was accepted.
static bool declare_now(const struct pending_declaration *pending_declaration)
{
    struct world *world = pending_declaration->world;
    struct change change;
    struct error err;
    const struct machine_entry *entry =
        record_view_machine(&world->store, world->machines[pending_declaration->machine].uuid);
    if (pending_declaration->whole_host && losses_refuse_fence(world))
        return false;
    world->store.time_ms = host_time_ms(&world->hosts[0]);
    int r =
        pending_declaration->whole_host
            ? declare_host_dead(&world->store, &pending_declaration->seen, &change, &err)
        : entry && entry->owner.mod
            ? declare_machine_dead(&world->store, entry, &pending_declaration->seen, &change, &err)
            : 1;
    if (r)
        return false;
    world_trace(world, "an operator declares %s dead",
                pending_declaration->whole_host ? pending_declaration->seen.host : entry->uuid);
    world->declared++;
    store_client_change(world, &change);
    return true;
}

static void declare_late(void *owner, uint64_t argument)
{
    struct pending_declaration *pending_declaration = owner,
                               **at = &pending_declaration->world->declarations;
    (void)argument;
    if (!declare_now(pending_declaration) && pending_declaration->times--) {
        sim_events_add(
            &pending_declaration->world->events,
            sim_random_between(&pending_declaration->world->faults, SIM_SECOND, 3 * SIM_SECOND),
            declare_late, pending_declaration, 0);
        return;
    }
    while (*at != pending_declaration)
        at = &(*at)->next;
    *at = pending_declaration->next;
    free(pending_declaration);
}

static void plug_in(void *owner, uint64_t argument)
{
    struct host *host = owner;
    if (!host->up && host->boots == argument)
        host_boot(host);
}

// An operator switches a silent host off to be sure. It may be switched on again at any time.
static void pull_plug(struct host *host)
{
    struct world *world = host->world;
    world_trace(world, "an operator switches %s off", host->name);
    host_power_off(host);
    sim_events_add(&world->events, sim_random_between(&world->faults, 1000, 15 * SIM_SECOND),
                   plug_in, host, host->boots);
}

static void check_machine(struct world *world, int machine, const struct owner_record *owner)
{
    struct host *host = &world->hosts[owner->host[1] - '0'];
    if (host->up &&
        sim_random_chance(&world->faults,
                          record_view_owner_is_over(&world->store, owner) ? 700000 : 40000))
        pull_plug(host);
    struct pending_declaration pending_declaration = {
        .world = world,
        .machine = machine,
        .host = host->index,
        .seen = {.host = host->name, .incarnation = owner->incarnation, .epoch = owner->epoch}};
    bool gone = !host->up || (!host->agent.part.up && !has_process(world, host->index, machine));
    if (!gone) {
        // A mistake: the machine is alive, or its host was only silent for a moment.
        if (!record_view_owner_is_over(&world->store, owner) && !owner->unseen)
            declare_now(&pending_declaration);
        return;
    }
    pending_declaration.whole_host = !host->up && sim_random_chance(&world->faults, 500000);
    if (pending_declaration.whole_host) // what the list of hosts shows
        pending_declaration.seen.incarnation =
            record_view_host(&world->store, host->name)->status.incarnation;
    struct pending_declaration *late = sim_allocate(sizeof(*late));
    *late = pending_declaration;
    late->next = world->declarations;
    world->declarations = late;
    late->times = 15; // even if everything has changed since
    sim_events_add(&world->events, sim_random_between(&world->faults, 1000, 10 * SIM_SECOND),
                   declare_late, late, 0);
}

void operators_act(void *owner, uint64_t argument)
{
    struct world *world = owner;
    (void)argument;
    if (world->events.now >= world->faults_end)
        return;
    int machine = (int)sim_random_below(&world->faults, (uint64_t)world->machine_count);
    const struct machine_entry *entry =
        record_view_machine(&world->store, world->machines[machine].uuid);
    if (entry && entry->owner.mod && entry->owner.unbounded)
        check_machine(world, machine, &entry->owner);
    sim_events_add(&world->events,
                   sim_random_between(&world->faults, 200 * SIM_MILLISECOND, 2 * SIM_SECOND),
                   operators_act, world, 0);
}

// The change of a leave arrives. An operator ends its drain immediately.
static void operators_leave_late(void *owner, uint64_t status_mod)
{
    struct host *host = owner;
    const struct host_entry *entry = record_view_host(&host->world->store, host->name);
    struct change change;
    if (entry->status.mod != status_mod)
        return;
    change_clear(&change);
    lease_upkeep_begin_leave(entry, &change);
    store_client_change(host->world, &change);
    change_clear(&change);
    change_remove(&change, RECORD_HOST, host->name);
    store_client_change(host->world, &change);
}

void operators_leave(struct host *host)
{
    struct world *world = host->world;
    const struct host_entry *entry = record_view_host(&world->store, host->name);
    if (!entry || entry->status.fenced || heartbeat_is_alone(host))
        return;
    for (size_t i = 0; i < world->store.machine_count; i++)
        if (machine_involves_host(&world->store, &world->store.machines[i], host->name))
            return;
    world_trace(world, "%s begins to leave", host->name);
    sim_events_add(&world->events, sim_random_between(&world->beats, 0, 6 * SIM_SECOND),
                   operators_leave_late, host, entry->status.mod);
}

void operators_free(struct world *world)
{
    while (world->declarations) {
        struct pending_declaration *pending_declaration = world->declarations;
        world->declarations = pending_declaration->next;
        free(pending_declaration);
    }
}
