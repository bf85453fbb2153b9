// Operators restart machines and restore them from snapshots. Each request is one change of the
// machine's record, and must be carried out through migrations, failovers and deaths of agents.
#include <stdlib.h>
#include <string.h>

#include "world.h"

static void restarts_request(struct world *world, int index, const struct machine_entry *entry)
{
    struct change change;
    struct sim_random *random = &world->restarts;
    change_clear(&change);
    change_compare(&change, RECORD_MACHINE, entry->uuid, entry->machine.mod);
    struct machine_record *machine = &change_put(&change, RECORD_MACHINE, entry->uuid)->machine;
    *machine = entry->machine;
    machine_record_set_desired(machine, DESIRED_RUNNING);
    machine->end.is_requested = true;
    const struct host *other = &world->hosts[sim_random_below(random, (uint64_t)world->host_count)];
    const bool moves = sim_random_chance(random, 300000) && !world->machines[index].own_disks;
    if (sim_random_chance(random, 800000))
        strcpy(machine->end.host, moves ? other->name : entry->owner.host);
    if (world->replicas && machine->end.host[0]) // a trial start only succeeds on the holder
        strcpy(machine->end.host, entry->owner.holder.host);
    const bool restores = sim_random_chance(random, 400000);
    if (restores) {
        strcpy(machine->end.snapshot, "good");
        machine->end.has_grace = true;
    }
    world->machines[index].restart = (struct sim_restart){
        .version = machine->desired_version, .epoch = entry->owner.epoch, .restores = restores};
    world_trace(world, "machine %d is %s", index, restores ? "restored" : "restarted");
    store_client_change(world, &change);
}

static void restarts_act(void *owner, uint64_t argument)
{
    struct world *world = owner;
    if (world->events.now >= world->faults_end)
        return;
    const int index = (int)sim_random_below(&world->restarts, (uint64_t)world->machine_count);
    const struct machine_entry *entry =
        record_view_machine(&world->store, world->machines[index].uuid);
    // Unlike ferryd, this also interrupts migrations, unless the trial's host would lose the disks.
    if (entry && entry->machine.mod && !entry->tombstone.mod &&
        !(world->replicas && entry->owner.migration.stage != MIGRATION_NONE) &&
        entry->machine.desired == DESIRED_RUNNING && entry->owner.stage != OWNER_NONE)
        restarts_request(world, index, entry);
    sim_events_add(&world->events, sim_random_between(&world->restarts, 1000, 8 * SIM_SECOND),
                   restarts_act, world, 0);
}

void restarts_begin(struct world *world, uint64_t seed)
{
    // The mutants keep the seeds that find them.
    if (active_mutant || world->loses || world->restores || world->sick || seed % 5 > 1)
        return;
    world->restarts_are_judged = true;
    sim_random_seed(&world->restarts, seed, 31);
    sim_events_add(&world->events, 4 * SIM_SECOND, restarts_act, world, 0);
}

void restarts_note_boot(struct world *world, int index, const struct machine_entry *entry)
{
    struct sim_restart *restart = &world->machines[index].restart;
    const char *at = strchr(entry->machine.restore, '@');
    restart->has_booted |= entry->owner.epoch > restart->epoch;
    if (!at || entry->machine.desired_version != restart->version)
        return;
    // The restore leaves disks alone that a guest has used under a later epoch.
    if (!restart->has_restored && strtoull(at + 1, NULL, 10) < restart->last_epoch)
        world_fail(world, "the restore of machine %d would skip its disks", index);
    restart->has_restored = true;
}

void restarts_judge(struct world *world)
{
    for (int i = 0; world->restarts_are_judged && i < PROCESSES; i++) {
        const struct process *process = &world->processes[i];
        if (process->phase != PROCESS_RUNNING || !process->in_guest)
            continue;
        struct machine *machine = &world->machines[process->machine];
        struct sim_restart *restart = &machine->restart;
        if (!restart->version)
            continue;
        if (process->epoch > restart->last_epoch)
            restart->last_epoch = process->epoch;
        const struct machine_entry *entry = record_view_machine(&world->store, machine->uuid);
        if (!entry || entry->machine.desired_version != restart->version ||
            entry->machine.end.is_requested || process->epoch != entry->owner.epoch)
            continue;
        if (!restart->has_booted || (restart->restores && !restart->has_restored))
            world_fail(world, "machine %d runs without its requested %s", process->machine,
                       restart->restores ? "restore" : "restart");
        restart->version = 0;
        world->restarted++;
    }
}
