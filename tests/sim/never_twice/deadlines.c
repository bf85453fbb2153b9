// Deadlines that are lifted and come back. Operators bind machines to their hosts and unbind them,
// often in quick succession. The agents' calls to the processes can be late, and overtake each
// other.
#include <string.h>

#include "world.h"

static void deadlines_change_rule(void *owner, uint64_t argument)
{
    struct world *world = owner;
    struct change change;
    if (world->events.now >= world->faults_end)
        return;
    const struct machine_entry *entry =
        record_view_machine(&world->store, world->machines[argument].uuid);
    if (!entry || !entry->machine.mod)
        return;
    change_clear(&change);
    struct machine_record *machine = &change_put(&change, RECORD_MACHINE, entry->uuid)->machine;
    *machine = entry->machine;
    strcpy(machine->host, machine->host[0] ? "" : entry->owner.host);
    store_client_change(world, &change);
    sim_time most = sim_random_chance(&world->plans, 700000) ? SIM_SECOND : 15 * SIM_SECOND;
    sim_events_add(&world->events, sim_random_between(&world->plans, 1, most),
                   deadlines_change_rule, world, argument);
}

void deadlines_begin(struct world *world)
{
    for (int i = 0; world->lifts && i < world->machine_count; i++)
        sim_events_add(&world->events, 5 * SIM_SECOND, deadlines_change_rule, world, (uint64_t)i);
}

// What machine_lease_change() does.
static void deadlines_call_arrives(void *owner, uint64_t argument)
{
    struct process *process = owner;
    const struct deadline_call *call = &process->calls[argument];
    bool lifts = call->deadline == FOREVER;
    if (process->phase == PROCESS_FREE || process->paused || call->epoch != process->epoch ||
        call->deadline <= host_clock(&process->world->hosts[process->host]))
        return;
    if (call->revision < process->lease_revision + lifts && !IS_MUTANT(LATE_LIFT_COUNTS))
        return;
    process_renew(process, lifts ? 0 : call->deadline); // the last deadline may have passed
    if (process->phase != PROCESS_RUNNING && process->phase != PROCESS_IN_DOUBT)
        return;
    world_trace(process->world, "m%d: its deadline is %s", process->machine,
                lifts ? "lifted" : "back");
    process->world->limited += process->unbounded && !lifts;
    process->unbounded = lifts;
    process->lease_revision = call->revision;
    process_rearm(process);
}

void deadlines_call(struct process *process, uint64_t revision, bool lifts)
{
    struct world *world = process->world;
    unsigned slot = process->call_count++ % DEADLINE_CALLS;
    bool slow = world->faulty && sim_random_chance(&world->plans, 300000);
    process->calls[slot] =
        (struct deadline_call){process->epoch, revision,
                               lifts ? FOREVER : world->hosts[process->host].agent.self.deadline};
    sim_events_add(&world->events,
                   sim_random_between(&world->plans, 50, slow ? 5 * SIM_SECOND : 1000),
                   deadlines_call_arrives, process, slot);
}

void deadlines_judge(const struct process *process)
{
    struct world *world = process->world;
    if (!process->unbounded || !world->lifts || world->store.settings.held)
        return;
    const struct machine_entry *entry =
        record_view_machine(&world->store, world->machines[process->machine].uuid);
    if (!entry || !entry->owner.unbounded)
        world_fail(world, "machine %d runs without a deadline, and its record allows a takeover",
                   process->machine);
}
