// The other half of the promise: no machine stops unless the argument requires it.
//
// In all runs, an agent may only drop a guest's memory if an operator wants that, or if the store
// has allowed a later start. Calm runs have a single mishap and no other fault, so it is known
// which machines may be paused or rebooted (docs/guide/cluster-operations.md).
#include <string.h>

#include "world.h"

enum { MISHAP_AT_SECONDS = 25 }; // all machines run by then

static void harm_elect(void *owner, uint64_t argument)
{
    struct world *world = owner;
    world->store_stalled_until = world->events.now + SIM_SECOND;
}

static void harm_kill_ferryd(void *owner, uint64_t argument)
{
    agent_kill(owner);
    manager_kill(owner);
}

sim_time harm_begin(struct world *world)
{
    const sim_time begin = MISHAP_AT_SECONDS * SIM_SECOND, lease = world->settings.lease_ns / 1000;
    const bool is_short = world->mishap == MISHAP_THREE_LINKS; // its brake ends by itself
    const sim_time end =
        begin + sim_random_between(&world->plans, 2 * lease, (is_short ? 3 : 15) * lease);
    const int hit[MISHAP_COUNT] = {[MISHAP_ONE_LINK] = 1,
                                   [MISHAP_THREE_LINKS] = 3,
                                   [MISHAP_MOST_LINKS] = world->host_count / 2 + 1,
                                   [MISHAP_ALL_LINKS] = world->host_count};
    for (int i = 0; i < hit[world->mishap]; i++) {
        sim_time late = i ? 0 : sim_random_between(&world->plans, 0, (is_short ? 3 : 5) * lease);
        world->hosts[i].is_hit = true;
        sim_events_add(&world->events, begin, host_set_link, &world->hosts[i], true);
        sim_events_add(&world->events, end + late, host_set_link, &world->hosts[i], false);
    }
    for (sim_time at = begin; world->mishap == MISHAP_ELECTIONS && at < end; at += lease)
        sim_events_add(&world->events, at, harm_elect, world, 0);
    if (world->mishap == MISHAP_DEAD_FERRYD)
        sim_events_add(&world->events, begin, harm_kill_ferryd, &world->hosts[0], 0);
    return end + 7 * lease;
}

static bool harm_could_be_taken_over(const struct process *process)
{
    const struct machine *machine = &process->world->machines[process->machine];
    return process->world->hosts[process->host].is_hit && !machine->own_disks && !machine->no_ha;
}

void harm_judge_pause(const struct process *process)
{
    if (process->world->mishap && !harm_could_be_taken_over(process))
        world_fail(process->world, "machine %d is paused without need", process->machine);
}

void harm_judge_end(const struct process *process, const struct machine_entry *entry)
{
    struct world *world = process->world;
    const struct machine *machine = &world->machines[process->machine];
    // An agent that couldn't see the process has given it up.
    if (!process->has_memory || process->overlooked || losses_happened(world))
        return;
    // Only the model waits between a reinstatement and the guest's return, and looks like a new
    // process meanwhile. A real one is "lease-lost" or "paused", and its agent keeps it.
    if (process->phase == PROCESS_WAITING && entry->owner.stage == OWNER_ASSIGNED)
        return;
    // After a stop, a declaration or a restore, the record keeps no epoch.
    bool is_needed = entry->tombstone.mod || machine_record_ends_guest(&entry->machine) ||
                     !entry->owner.kept_epoch;
    for (unsigned i = 0; i < machine->given_count; i++)
        is_needed |= machine->given_epochs[i] > process->epoch;
    if (world->mishap)
        is_needed &= world->mishap == MISHAP_ONE_LINK && harm_could_be_taken_over(process);
    if (!is_needed)
        world_fail(world, "machine %d loses its memory without need", process->machine);
}
