// Faults and operators that aim at replication, in addition to those of every run, and the checks
// that replication makes progress once the faults are over.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "cluster/records/replicas.h"
#include "replicas.h"

static uint64_t replica_plans_pick(struct world *world, uint64_t low, uint64_t high)
{
    return sim_random_between(&world->replicas->random, low, high);
}

static const struct machine_entry *replica_plans_find(const struct world *world, int machine)
{
    const struct machine_entry *entry =
        record_view_machine(&world->store, world->machines[machine].uuid);
    return entry && entry->machine.mod && !entry->tombstone.mod ? entry : NULL;
}

static struct host *replica_plans_host(struct world *world, const char *name)
{
    return &world->hosts[replica_host_index(name)];
}

bool replica_plans_place(void *opaque, const struct record_view *view,
                         const struct machine_entry *machine, char host[NAME_LIMIT + 1],
                         char reason[RECORD_TEXT_SIZE])
{
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_entry *other =
            &view->hosts[(i + machine->owner.epoch) % view->host_count];
        if (!other->status.mod || other->status.fenced ||
            strcmp(other->name, machine->owner.holder.host) == 0)
            continue;
        snprintf(host, NAME_LIMIT + 1, "%s", other->name);
        return true;
    }
    snprintf(reason, RECORD_TEXT_SIZE, "no other host");
    return false;
}

// ---- operators ----

static struct machine_record *replica_plans_edit(const struct machine_entry *entry,
                                                 struct change *change)
{
    change_clear(change);
    change_compare(change, RECORD_MACHINE, entry->uuid, entry->machine.mod);
    struct machine_record *machine = &change_put(change, RECORD_MACHINE, entry->uuid)->machine;
    *machine = entry->machine;
    return machine;
}

void replica_plans_choose_settings(struct world *world, struct machine_record *machine)
{
    const uint64_t host = replica_plans_pick(world, 0, 2 * (uint64_t)world->host_count);
    if (host < (uint64_t)world->host_count)
        snprintf(machine->replica, sizeof(machine->replica), "h%lu", host);
    else
        strcpy(machine->replica, REPLICA_AUTO);
    machine->max_loss_ns = world->settings.lease_ns << replica_plans_pick(world, 0, 4) / 2;
}

static void replica_plans_set_replica(struct world *world, const struct machine_entry *entry,
                                      bool is_wanted)
{
    struct change change;
    struct machine_record *machine = replica_plans_edit(entry, &change);
    machine->replica[0] = 0;
    machine->max_loss_ns = 0;
    if (is_wanted)
        replica_plans_choose_settings(world, machine);
    store_client_change(world, &change);
}

static void replica_plans_set_desired(struct world *world, const struct machine_entry *entry,
                                      enum desired_state desired)
{
    struct change change;
    machine_record_set_desired(replica_plans_edit(entry, &change), desired);
    store_client_change(world, &change);
}

static void replica_plans_start_late(void *owner, uint64_t machine)
{
    struct world *world = owner;
    const struct machine_entry *entry = replica_plans_find(world, (int)machine);
    if (entry && entry->machine.desired == DESIRED_STOPPED && world->faulty)
        replica_plans_set_desired(world, entry, DESIRED_RUNNING);
}

// Imitates `ferry start --from-replica`, which looks at the replica before it asks the user.
static void replica_plans_start_from_replica(struct world *world, int index,
                                             const struct machine_entry *entry)
{
    struct replicated *m = &world->replicas->machines[index];
    struct owner_record owner = entry->owner;
    replica_assume_swap(&world->store, &owner); // as vm.replica does, to choose where to look
    const struct host_entry *holder = record_view_host(&world->store, owner.holder.host);
    struct change change;
    struct error err = {0};
    struct machine_record *machine = replica_plans_edit(entry, &change);
    machine_record_set_desired(machine, DESIRED_RUNNING);
    if (replica_choose(&world->store, entry, machine, &change, &err) ||
        !replica_disks_can_promote(&m->sites[replica_host_index(owner.replica.host)], 0))
        return;
    world_trace(world, "an operator starts machine %d from its replica", index);
    m->chosen_version = machine->desired_version;
    m->chosen_incarnation = holder ? holder->status.incarnation : 0;
    store_client_change(world, &change);
}

static void replica_plans_operate(void *owner, uint64_t argument)
{
    struct world *world = owner;
    if (!world->faulty)
        return;
    sim_events_add(&world->events, replica_plans_pick(world, 1000, 2 * SIM_SECOND),
                   replica_plans_operate, world, 0);
    const int index = (int)replica_plans_pick(world, 0, (uint64_t)world->machine_count - 1);
    const struct machine_entry *entry = replica_plans_find(world, index);
    const uint64_t kind = replica_plans_pick(world, 0, 39);
    struct change change;
    if (!entry)
        return;
    if (kind < 3 || !entry->machine.replica[0]) {
        replica_plans_set_replica(world, entry, kind > 0);
    } else if (kind < 5) {
        replica_plans_set_desired(world, entry, DESIRED_STOPPED);
        sim_events_add(&world->events, replica_plans_pick(world, 1000, 10 * SIM_SECOND),
                       replica_plans_start_late, world, (uint64_t)index);
    } else if (kind < 6) {
        strcpy(replica_plans_edit(entry, &change)->migrate_to, entry->owner.replica.host);
        store_client_change(world, &change);
    } else if (kind < 14) {
        replica_plans_start_from_replica(world, index, entry);
    }
}

// ---- faults ----

static void replica_plans_lose_host(void *owner, uint64_t argument)
{
    struct host *host = owner;
    if (host->up && host->world->faulty)
        host_loses_power(host, replica_plans_pick(host->world, SIM_SECOND, 12 * SIM_SECOND));
}

// The heartbeat keeps the guest running, but nothing can record that the replica falls behind.
static void replica_plans_hang_agent(struct host *host, sim_time until)
{
    world_trace(host->world, "%s's agent hangs", host->name);
    host->agent.part.paused_until = MAX(host->agent.part.paused_until, until);
}

static void replica_plans_strike(struct world *world, const struct machine_entry *entry)
{
    struct sim_replicas *replicas = world->replicas;
    struct host *holder = replica_plans_host(world, entry->owner.holder.host),
                *keeper = replica_plans_host(world, entry->owner.replica.host);
    const sim_time now = world->events.now,
                   pause = replica_plans_pick(world, SIM_SECOND, 14 * SIM_SECOND),
                   soon = replica_plans_pick(world, 0, 4 * SIM_SECOND);
    const int either = replica_plans_pick(world, 0, 1) ? holder->index : keeper->index;
    const uint64_t kind = replica_plans_pick(world, 0, 6);
    world_trace(world, "replication fault %lu hits %s", kind, entry->uuid);
    switch (kind) {
    case 0:
        replica_plans_lose_host(holder, 0);
        break;
    case 1:
        replica_plans_lose_host(keeper, 0);
        break;
    case 2:
        replicas->unreachable_until[either] = now + pause;
        break;
    case 3: // a partition, which may end just as the replica is being promoted
        replicas->unreachable_until[holder->index] = now + soon + 4 * SIM_SECOND;
        replicas->slow_until[keeper->index] = now + pause;
        host_set_link(holder, true);
        sim_events_add(&world->events, soon + 4 * SIM_SECOND, host_set_link, holder, false);
        break;
    case 4:
        replicas->slow_until[either] = now + pause;
        break;
    default: // the holder is lost after the guest has used up its allowed loss
        replicas->slow_until[either] = now + soon;
        replicas->unreachable_until[keeper->index] = kind == 5 ? now + pause : 0;
        replica_plans_hang_agent(holder, now + pause);
        if (kind != 5)
            sim_events_add(&world->events, soon, replica_plans_lose_host, keeper, 0);
        sim_events_add(&world->events, pause, replica_plans_lose_host, holder, 0);
    }
}

static void replica_plans_cause_faults(void *owner, uint64_t argument)
{
    struct world *world = owner;
    if (!world->faulty)
        return;
    const struct machine_entry *entry = replica_plans_find(
        world, (int)replica_plans_pick(world, 0, (uint64_t)world->machine_count - 1));
    const bool is_due = entry && entry->owner.replica.host[0] && entry->owner.holder.host[0] &&
                        (entry->owner.replica.state != REPLICA_BEHIND ||
                         sim_random_chance(&world->replicas->random, 100000));
    if (is_due)
        replica_plans_strike(world, entry);
    sim_events_add(&world->events, replica_plans_pick(world, 1000, (is_due ? 12 : 2) * SIM_SECOND),
                   replica_plans_cause_faults, world, 0);
}

void replica_plans_note_start(const struct process *process)
{
    struct world *world = process->world;
    if (world->faulty && sim_random_chance(&world->replicas->random, 50000))
        replica_plans_hang_agent(&world->hosts[process->host],
                                 world->events.now + replica_plans_pick(world, 0, 12 * SIM_SECOND));
}

void replica_plans_begin(struct world *world, uint64_t seed)
{
    struct sim_replicas *replicas = sim_allocate(sizeof(*replicas));
    memset(replicas, 0, sizeof(*replicas));
    world->replicas = replicas;
    sim_random_seed(&replicas->random, seed, 41);
    for (int m = 0; m < MACHINES; m++)
        for (int i = 0; i < HOSTS; i++)
            replicas->machines[m].sites[i] =
                (struct replica_site){.world = world, .host = i, .machine = m};
    // With all the usual faults, a replica would rarely become current.
    if (sim_random_chance(&replicas->random, 700000))
        world->stage_end = world->faults_end;
    sim_events_add(&world->events, 4 * SIM_SECOND, replica_plans_operate, world, 0);
    sim_events_add(&world->events, 4 * SIM_SECOND, replica_plans_cause_faults, world, 0);
}

// ---- after the faults ----

void replica_plans_judge_pause(const struct process *process)
{
    struct sim_replicas *replicas = process->world->replicas;
    replicas->counts.limit_pauses += process->deadline < process->granted;
    if (replicas->forbids_pauses)
        world_fail(process->world, "machine %d is paused because its replica is unreachable",
                   process->machine);
}

static bool replica_plans_runs(const struct world *world, int machine)
{
    const struct machine_entry *entry = replica_plans_find(world, machine);
    return world_count_guests(world, machine) == 1 && entry->owner.stage == OWNER_STARTED &&
           entry->owner.disks.epoch == entry->owner.epoch &&
           world->hosts[replica_host_index(entry->owner.host)].up;
}

static bool replica_plans_is_protected(const struct world *world, int machine)
{
    const struct machine_entry *entry = replica_plans_find(world, machine);
    const struct replica_record *replica = &entry->owner.replica;
    return replica_plans_runs(world, machine) && replica->state == REPLICA_CURRENT &&
           (entry->machine.no_ha || replica->max_loss_ns == entry->machine.max_loss_ns) &&
           !replica_is_unsettled(&world->store, entry) && !migration_is_under_way(&entry->owner);
}

static bool replica_plans_is_exact(const struct world *world, int machine)
{
    return replica_plans_find(world, machine)->owner.replica.state == REPLICA_EXACT;
}

static bool replica_plans_is_unprotected(const struct world *world, int machine)
{
    return replica_plans_find(world, machine)->owner.replica.state == REPLICA_BEHIND;
}

// Whether nothing is left of the faults. In the failsafe mode, hosts can only fence one that knows
// them.
static bool replica_plans_is_calm(const struct world *world, int machine)
{
    const struct record_view *store = &world->store;
    const struct machine_entry *entry = replica_plans_find(world, machine);
    if (world->events.now < world->faults_end + 20 * SIM_SECOND ||
        !replica_plans_is_protected(world, machine))
        return false;
    const struct host_entry *holder = record_view_host(store, entry->owner.holder.host);
    for (const struct host_entry *host = store->hosts; host < store->hosts + store->host_count;
         host++)
        if (host->status.fenced || (host != holder && !record_view_may_fence(store, host, holder)))
            return false;
    return store->settings.lease_ns <= entry->machine.max_loss_ns;
}

static bool replica_plans_await(struct world *world, int machine,
                                bool (*holds)(const struct world *world, int machine),
                                const char *what)
{
    const sim_time limit = world->events.now + 150 * SIM_SECOND;
    while (!world->failure[0] && !holds(world, machine)) {
        if (world->replicas->machines[machine].needs_operator)
            return false;
        world_advance(world, SIM_SECOND / 4);
        if (world->events.now > limit)
            world_fail(world, "long after all was healed, machine %d %s", machine, what);
    }
    return !world->failure[0];
}

// An unreachable replica must cost the machine its protection, but never pause it.
static void replica_plans_check_lapse(struct world *world, int machine)
{
    struct sim_replicas *replicas = world->replicas;
    const struct machine_entry *entry = replica_plans_find(world, machine);
    const int keeper = replica_host_index(entry->owner.replica.host);
    const sim_time max_loss = entry->machine.max_loss_ns / 1000;
    replicas->forbids_pauses = true;
    replicas->unreachable_until[keeper] = FOREVER;
    if (replica_plans_await(world, machine, replica_plans_is_unprotected,
                            "relies on a lost replica"))
        world_advance(world, max_loss / 2);
    replicas->unreachable_until[keeper] = 0;
    replicas->forbids_pauses = false;
}

static void replica_plans_check_failover(struct world *world, int machine, bool is_stopped)
{
    if (is_stopped) {
        replica_plans_set_desired(world, replica_plans_find(world, machine), DESIRED_STOPPED);
        if (!replica_plans_await(world, machine, replica_plans_is_exact, "has no exact replica"))
            return;
    }
    struct host *holder =
        replica_plans_host(world, replica_plans_find(world, machine)->owner.holder.host);
    world_trace(world, "%s loses power until machine %d has failed over", holder->name, machine);
    host_power_off(holder);
    if (is_stopped)
        replica_plans_set_desired(world, replica_plans_find(world, machine), DESIRED_RUNNING);
    if (replica_plans_await(world, machine, replica_plans_runs, "doesn't fail over"))
        host_boot(holder);
}

// Starts the machine, with a limit that the current lease allows.
static void replica_plans_request_protection(struct world *world, const struct machine_entry *entry)
{
    struct change change;
    struct machine_record *machine = replica_plans_edit(entry, &change);
    const struct settings_record settings = settings_after_change(&world->store.settings);
    if (!machine->replica[0])
        replica_plans_choose_settings(world, machine);
    if (machine->desired == DESIRED_STOPPED)
        machine_record_set_desired(machine, DESIRED_RUNNING);
    machine->max_loss_ns = MAX(machine->max_loss_ns, settings.lease_ns);
    machine->migrate_to[0] = 0;
    machine->restart = CLUSTER_RESTART_ALWAYS; // the guest may still be shutting down
    store_client_change(world, &change);
}

void replica_plans_finish(struct world *world)
{
    int last = -1;
    for (int m = 0; m < world->machine_count; m++) {
        const struct machine_entry *entry = replica_plans_find(world, m);
        if (!entry || world->machines[m].has_left)
            continue;
        replica_plans_request_protection(world, entry);
        if (replica_plans_await(world, m, replica_plans_is_calm, "isn't protected") &&
            !world->machines[m].no_ha)
            last = m;
    }
    if (last < 0 || !replica_plans_await(world, last, replica_plans_is_calm, "isn't protected"))
        return;
    const uint64_t kind = replica_plans_pick(world, 0, 3);
    if (kind == 0)
        replica_plans_check_lapse(world, last);
    else
        replica_plans_check_failover(world, last, kind == 1);
    replica_plans_await(world, last, replica_plans_is_protected, "isn't protected again");
}
