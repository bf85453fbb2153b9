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
    for (int i = 0; world->lifts && !world->replicas && i < world->machine_count; i++)
        sim_events_add(&world->events, 5 * SIM_SECOND, deadlines_change_rule, world, (uint64_t)i);
}

// What machine_lease_set_limit() does. Returns false if the process rejects the limit.
static bool deadlines_set_limit(struct process *process, const struct deadline_call *call)
{
    const struct loss_limit *limit = &call->limit;
    const uint64_t deadline = loss_limit_apply(limit, call->deadline);
    if (call->revision == process->lease_revision && !process->unbounded)
        return true;
    if (deadline <= host_clock(&process->world->hosts[process->host]) ||
        (!process->unbounded && loss_limit_apply(limit, process->deadline) != process->deadline))
        return false;
    process->limit = *limit;
    if (process->unbounded && limit->replica[0])
        process->deadline = deadline;
    return true;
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
    if (lifts)
        process->limit = (struct loss_limit){0};
    else if (!deadlines_set_limit(process, call))
        return;
    world_trace(process->world, "m%d: its deadline is %s", process->machine,
                lifts ? "lifted" : "back");
    process->world->limited += process->unbounded && !lifts;
    process->unbounded = lifts;
    process->lease_revision = call->revision;
    process_rearm(process);
}

void deadlines_call(struct process *process, const struct machine_entry *entry,
                    const struct local_view *local, enum agent_action action)
{
    struct world *world = process->world;
    unsigned slot = process->call_count++ % DEADLINE_CALLS;
    bool slow = world->faulty && sim_random_chance(&world->plans, 300000);
    struct deadline_call *call = &process->calls[slot];
    *call = (struct deadline_call){
        .epoch = process->epoch,
        .revision = entry->owner.mod,
        .deadline =
            action == AGENT_LIFT ? FOREVER : world->hosts[process->host].agent.self.deadline,
        .limit = {.max_loss_ns = entry->machine.max_loss_ns,
                  .confirmed_ns = local->replica.confirmed_ns}};
    if (action == AGENT_LIMIT_LOSS)
        strcpy(call->limit.replica, entry->owner.replica.host);
    sim_events_add(&world->events,
                   sim_random_between(&world->plans, 50, slow ? 5 * SIM_SECOND : 1000),
                   deadlines_call_arrives, process, slot);
}

void deadlines_confirm(struct process *process, const char *replica, uint64_t confirmed_ns)
{
    loss_limit_confirm(&process->limit, replica, confirmed_ns);
    process_renew(process, process->granted);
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
