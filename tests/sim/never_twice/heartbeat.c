// A host's heartbeat. It renews the lease and forwards deadlines with what the agent has told it
// last, and each of the two can die or hang without the other one. Operators revoke leases, and
// change the times.
#include <stdlib.h>
#include <string.h>

#include "world.h"

static bool part_runs(const struct host *host, const struct part *part)
{
    return part->up && part->paused_until <= host->world->events.now;
}

bool heartbeat_is_alone(const struct host *host)
{
    return !part_runs(host, &host->agent.part);
}

// ---- deadlines ----

static void deadline_arrives(void *owner, uint64_t argument)
{
    struct world *world = owner;
    struct process *process = &world->processes[argument % PROCESSES];
    uint64_t number = argument / PROCESSES % (1u << 24);
    if (process->phase == PROCESS_FREE || process->number % (1u << 24) != number)
        return;
    if (process->paused) {
        sim_events_add(&world->events, process->paused_until - world->events.now + 2,
                       deadline_arrives, owner, argument);
        return;
    }
    struct host *host = &world->hosts[process->host];
    // The argument has the deadline, in units of 10 ms.
    uint64_t sent = (argument / PROCESSES >> 24) * 10 * UINT64_C(1000000);
    process_renew(process, IS_MUTANT(DEADLINE_RELATIVE)
                               ? host_clock(host) + world->settings.deadline_ns
                               : sent);
}

static void heartbeat_report(struct host *host)
{
    struct sim_agent *agent = &host->agent;
    if (heartbeat_is_alone(host) || !agent->registered)
        return;
    agent->renewal = host->heartbeat.renewal;
    agent->self.deadline = agent->renewal.deadline;
    if (host->world->loses && agent->self.deadline > agent->starts_until)
        agent->self.deadline = agent->starts_until;
    agent->self.over = agent->renewal.over;
    agent->registered = !agent->renewal.over;
}

// The messages take some time.
void heartbeat_send_deadline(struct host *host)
{
    struct world *world = host->world;
    const struct sim_heartbeat *heartbeat = &host->heartbeat;
    heartbeat_report(host);
    if (heartbeat->renewal.deadline > host->last_deadline)
        host->last_deadline = heartbeat->renewal.deadline;
    for (int m = 0; m < world->machine_count && !heartbeat->renewal.over; m++) {
        const struct sim_target *target = &heartbeat->targets[m];
        const struct process *process = &world->processes[target->process];
        if (!target->number || process->epoch != target->epoch ||
            (heartbeat->renewal.is_confirmed && target->owner_mod > heartbeat->claimed) ||
            (world->faulty && sim_random_chance(&world->faults, 50000)))
            continue;
        bool slow = world->faulty && sim_random_chance(&world->faults, 50000);
        sim_time delay = sim_random_between(&world->random, 50, slow ? 5 * SIM_SECOND : 1000);
        uint64_t units = heartbeat->renewal.deadline / (10 * UINT64_C(1000000));
        uint64_t number = target->number % (1u << 24);
        world->without_ferryd += heartbeat_is_alone(host);
        sim_events_add(&world->events, delay, deadline_arrives, world,
                       ((units << 24) | number) * PROCESSES + (uint64_t)target->process);
    }
}

// ---- renewals ----

static void heartbeat_beat(void *owner, uint64_t generation)
{
    struct host *host = owner;
    struct sim_heartbeat *heartbeat = &host->heartbeat;
    struct renewal *renewal = &heartbeat->renewal;
    if (!heartbeat->part.up || heartbeat->part.generation != generation)
        return;
    sim_events_add(&host->world->events, host->world->settings.renew_ns / 1000, heartbeat_beat,
                   host, generation);
    if (renewal->deadline > host_clock(host) + host->world->store.settings.lease_ns)
        world_fail(host->world, "%s has a deadline after the end of its lease", host->name);
    if (!part_runs(host, &heartbeat->part))
        return;
    if (!host->agent.part.up &&
        (!renewal->incarnation || renewal->over || IS_MUTANT(HEARTBEAT_NEEDS_FERRYD))) {
        heartbeat_end(host);
        return;
    }
    failsafe_ask(host);
    if (heartbeat->renewing || !renewal->incarnation || renewal->over)
        return;
    struct request request = {
        .kind = REQUEST_RENEWAL, .host = host->index, .generation = heartbeat->part.generation};
    heartbeat->renewing = true;
    heartbeat->drops_outcome = false;
    renewal->unattended = heartbeat_is_alone(host);
    for (int i = 0; i < HOSTS; i++)
        if (heartbeat->promises[i] > renewal->promised_at)
            renewal->promised_at = heartbeat->promises[i];
    renewal_take_times(renewal, &heartbeat->times);
    renewal->disk_full = host->sickness == SICKNESS_DISK_FULL;
    renewal_attempt(renewal, host_clock(host), host_time_ms(host), host_time_ms(host),
                    failsafe_seen(&heartbeat->failsafe, renewal), &request.change);
    heartbeat->sent = renewal->count;
    store_send(host, &request);
}

void heartbeat_answered(struct host *host, const struct request *request)
{
    struct sim_heartbeat *heartbeat = &host->heartbeat;
    enum change_outcome outcome = request->outcome;
    heartbeat->renewing = false;
    if (heartbeat->drops_outcome)
        return;
    const struct host_entry *entry = record_view_host(&host->world->store, host->name);
    if (outcome == CHANGE_REFUSED && entry &&
        renewal_was_overtaken(&heartbeat->renewal, &entry->status, &entry->renewal))
        outcome = CHANGE_UNKNOWN;
    for (int m = 0; m < MACHINES && outcome == CHANGE_COMMITTED; m++)
        if (losses_have_taken(host, request, &heartbeat->targets[m]) && !IS_MUTANT(LOSS_RENEWED))
            outcome = CHANGE_REFUSED;
    if (IS_MUTANT(DEADLINE_FROM_REPLY))
        heartbeat->renewal.began = host_clock(host);
    renewal_outcome(&heartbeat->renewal, outcome, request->revision);
    heartbeat_send_deadline(host);
}

// ---- what ferryd does ----

void heartbeat_grant(struct host *host)
{
    struct sim_heartbeat *heartbeat = &host->heartbeat;
    host->agent.renewal.count = heartbeat->sent;
    if (renewal_take_grant(&heartbeat->renewal, &host->agent.renewal)) {
        heartbeat->drops_outcome = true;
        renewal_take_times(&heartbeat->renewal, &heartbeat->times);
    }
    heartbeat_report(host);
}

void heartbeat_set_view(struct host *host)
{
    const struct record_view *view = &host->agent.view;
    struct sim_heartbeat *heartbeat = &host->heartbeat;
    heartbeat->failsafe.in_etcd = host->world->loses;
    if (failsafe_learn(&heartbeat->failsafe, view, host->name, host->agent.renewal.incarnation))
        abort();
    heartbeat->times = lease_times_of(&view->settings);
    for (size_t i = 0; i < view->host_count; i++) {
        const struct host_status_record *status = &view->hosts[i].status;
        const int number = view->hosts[i].name[1] - '0';
        const struct host *copy = host->world->copy;
        heartbeat->least_incarnations[number] = failsafe_least_incarnation(status);
        heartbeat->keys[number] = status->incarnation;
        heartbeat->computers[number] =
            copy && strcmp(status->lock_id, copy->lock_id) == 0 ? copy->index : number;
    }
    heartbeat_report(host);
}

void heartbeat_set_targets(struct host *host)
{
    struct world *world = host->world;
    for (int m = 0; m < world->machine_count; m++) {
        struct sim_target *target = &host->heartbeat.targets[m];
        struct local_view local;
        int index;
        process_local_view(world, host->index, m, &local, &index);
        const struct machine_entry *entry =
            record_view_machine(&host->agent.view, world->machines[m].uuid);
        if (index >= 0 && agent_machine_is_renewed(&host->agent.self, entry, &local))
            *target = (struct sim_target){.process = index,
                                          .number = world->processes[index].number,
                                          .epoch = world->processes[index].epoch,
                                          .owner_mod = entry->owner.mod,
                                          .branch = host->agent.branch};
        else if (!IS_MUTANT(HEARTBEAT_OUT_OF_SIGHT) || host->heartbeat.pid_ns == host->pid_ns)
            *target = (struct sim_target){0};
        if (target->owner_mod > host->heartbeat.claim.revision) {
            host->heartbeat.claim = (struct sim_claim){target->owner_mod, target->branch};
            failsafe_forget_confirmations(&host->heartbeat.failsafe);
        }
    }
}

void heartbeat_end(struct host *host)
{
    host->heartbeat.part.up = false;
    host->heartbeat.part.generation++;
}

// A new heartbeat knows only what the current ferryd has told the last one.
static void heartbeat_start(struct host *host)
{
    struct sim_heartbeat *heartbeat = &host->heartbeat;
    const uint32_t generation = heartbeat->part.generation + 1;
    if (!host->agent.view.revision) {
        const uint64_t sent = heartbeat->sent;
        failsafe_free(&heartbeat->failsafe);
        *heartbeat = (struct sim_heartbeat){.sent = sent};
    }
    heartbeat->part = (struct part){.up = true, .generation = generation};
    heartbeat->renewal = (struct renewal){0};
    heartbeat->renewing = false;
    heartbeat->pid_ns = host->pid_ns;
    heartbeat->started_at = host_clock(host);
    heartbeat->claimed = 0;
    memset(heartbeat->claims, 0, sizeof(heartbeat->claims));
    for (int i = 0; i < HOSTS; i++)
        heartbeat->promises[i] = host_clock(host);
    if (host->agent.registered)
        heartbeat_grant(host);
    sim_events_add(&host->world->events, 20 * SIM_MILLISECOND, heartbeat_beat, host, generation);
}

void heartbeat_supervise(struct host *host)
{
    const struct sim_heartbeat *heartbeat = &host->heartbeat;
    bool hangs =
        !part_runs(host, &heartbeat->part) && sim_random_chance(&host->world->beats, 100000);
    if (hangs || (heartbeat->pid_ns != host->pid_ns && !IS_MUTANT(HEARTBEAT_OUT_OF_SIGHT)))
        heartbeat_end(host);
    if (!heartbeat->part.up)
        heartbeat_start(host);
    heartbeat_report(host);
}

// ---- faults and operators ----

static void heartbeat_revoke(struct world *world, const struct host *host)
{
    const struct host_entry *entry = record_view_host(&world->store, host->name);
    struct change change;
    change_clear(&change);
    if (!entry || lease_upkeep_revoke(entry, &change, NULL))
        return;
    world->revoked++;
    store_client_change(world, &change);
}

static void heartbeat_falls_silent(void *owner, uint64_t argument)
{
    struct host *host = owner;
    if (!host->world->faulty)
        return;
    world_trace(host->world, "%s's agent and heartbeat hang", host->name);
    host->agent.part.paused_until = host->heartbeat.part.paused_until =
        host->world->events.now + 8 * SIM_SECOND;
}

// One host may learn of new times late, and one falls silent just after one of the two steps.
static void heartbeat_disturb_change(struct host *host)
{
    struct world *world = host->world;
    const uint64_t kind = sim_random_below(&world->beats, 3);
    if (kind)
        host->agent.part.paused_until = world->events.now + 16 * SIM_SECOND;
    if (kind == 1)
        sim_events_add(&world->events, 14 * SIM_SECOND, heartbeat_falls_silent, host, 0);
    else
        sim_events_add(&world->events, 2 * SIM_SECOND, heartbeat_falls_silent,
                       &world->hosts[(host->index + 1) % world->host_count], 0);
}

// The long times are three times those of the run.
static void heartbeat_change_times(struct world *world)
{
    struct settings_record wanted = world->settings, first = world->store.settings;
    struct change change;
    if (settings_after_change(&first).lease_ns == wanted.lease_ns) {
        wanted.lease_ns *= 3;
        wanted.deadline_ns *= 3;
    }
    if (lease_upkeep_begin_times(&world->store, &wanted, &first, NULL))
        return;
    change_clear(&change);
    change_put(&change, RECORD_SETTINGS, "")->settings = first;
    world->new_times++;
    store_client_change(world, &change);
}

static void heartbeat_faults(void *owner, uint64_t changes_times)
{
    struct world *world = owner;
    struct host *host = &world->hosts[sim_random_below(&world->beats, (uint64_t)world->host_count)];
    const sim_time until = world->events.now + sim_random_between(&world->beats, 0, 8 * SIM_SECOND);
    if (!world->faulty || world->events.now >= world->faults_end)
        return;
    const uint64_t kind = world_skips_fault(world) ? 8 : sim_random_below(&world->beats, 8);
    if (kind == 0) {
        world_trace(world, "%s's heartbeat is killed", host->name);
        heartbeat_end(host);
    } else if (kind == 1 && host->heartbeat.part.paused_until < until) {
        world_trace(world, "%s's heartbeat hangs", host->name);
        host->heartbeat.part.paused_until = until;
    } else if (kind == 2 && changes_times &&
               (!world->store.settings.next_lease_ns || sim_random_chance(&world->beats, 200000))) {
        heartbeat_change_times(world);
        heartbeat_disturb_change(host);
    } else if (kind == 3) {
        heartbeat_revoke(world, host);
    } else if (kind == 4 && !world->loses && !world->restores) {
        operators_leave(host);
    }
    sim_events_add(&world->events, sim_random_between(&world->beats, 1000, 5 * SIM_SECOND),
                   heartbeat_faults, world, changes_times);
}

void heartbeat_begin(struct world *world, uint64_t seed)
{
    sim_random_seed(&world->beats, seed, 31);
    sim_events_add(&world->events, 5 * SIM_SECOND, heartbeat_faults, world,
                   seed % 3 == 1 && !world->loses);
}
