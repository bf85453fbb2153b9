// A model of the store, as its clients see it. Each request takes some time. It may get lost, or be
// carried out long after its client has given up, and its answer may get lost. With --old-reads a
// read may also show an earlier state, as that of a member of etcd that was paused.
#include <stdlib.h>
#include <string.h>

#include "base/array.h"
#include "replicas.h"

enum { TIMEOUT_MS = 1500, PAST_STATES = 32, PAST_STEP_MS = 200 };

struct past {
    struct sim_random random;
    struct record_view states[PAST_STATES]; // a ring
    unsigned count;
};

// Most of a run's time is spent here. The simulation's hosts and machines own no strings, so plain
// copies will do.
void store_view_copy(struct record_view *to, const struct record_view *from)
{
    to->host_count = to->machine_count = 0;
    record_view_clear(to);
    to->revision = from->revision;
    to->settings = from->settings;
    to->manager = from->manager;
    for (size_t i = 0; i < from->host_count; i++) {
        if (array_reserve_sized((void **)&to->hosts, i, &to->host_capacity, sizeof(*to->hosts)))
            abort();
        to->hosts[to->host_count++] = from->hosts[i];
    }
    for (size_t i = 0; i < from->machine_count; i++) {
        const struct machine_entry *entry = &from->machines[i];
        if (!entry->machine.mod && !entry->owner.mod && !entry->state.mod && !entry->tombstone.mod)
            continue; // it was deleted
        if (array_reserve_sized((void **)&to->machines, to->machine_count, &to->machine_capacity,
                                sizeof(*entry)))
            abort();
        to->machines[to->machine_count++] = *entry;
    }
    for (size_t i = 0; i < from->tenant_count; i++) {
        const union record_value value = {.tenant = from->tenants[i].tenant};
        struct record record = {.key = record_key_of(RECORD_TENANT, from->tenants[i].name)};
        if (record_copy(RECORD_TENANT, &value, &record.value) || record_view_add(to, &record))
            abort();
    }
}

static void note_state(void *owner, uint64_t argument)
{
    struct world *world = owner;
    store_view_copy(&world->past->states[world->past->count++ % PAST_STATES], &world->store);
    sim_events_add(&world->events, PAST_STEP_MS * SIM_MILLISECOND, note_state, world, 0);
}

void store_begin(struct world *world, uint64_t seed)
{
    if (!world->old_reads)
        return;
    world->past = sim_allocate(sizeof(*world->past));
    memset(world->past, 0, sizeof(*world->past));
    for (int i = 0; i < PAST_STATES; i++)
        record_view_init(&world->past->states[i]);
    sim_random_seed(&world->past->random, seed, 6);
    note_state(world, 0);
}

void store_free(struct world *world)
{
    for (int i = 0; world->past && i < PAST_STATES; i++)
        record_view_free(&world->past->states[i]);
    free(world->past);
    world->past = NULL;
}

static const struct record_view *state_to_read(struct world *world)
{
    struct past *past = world->past;
    if (!past || !world->faulty || !sim_random_chance(&past->random, 200000))
        return &world->store;
    unsigned count = past->count < PAST_STATES ? past->count : PAST_STATES;
    return &past->states[sim_random_below(&past->random, count)];
}

static uint64_t mod_of(struct world *world, const struct record_key *key)
{
    const struct record_view *view = &world->store;
    const struct host_entry *host;
    const struct machine_entry *machine;
    const struct tenant_entry *tenant;
    switch (key->kind) {
    case RECORD_SETTINGS:
        return view->settings.mod;
    case RECORD_MANAGER:
        return view->manager.mod;
    case RECORD_HOST:
        host = record_view_host(view, key->name);
        return host ? host->host.mod : 0;
    case RECORD_HOST_STATUS:
        host = record_view_host(view, key->name);
        return host ? host->status.mod : 0;
    case RECORD_RENEWAL:
        host = record_view_host(view, key->name);
        return host ? host->renewal.mod : 0;
    case RECORD_MACHINE:
        machine = record_view_machine(view, key->name);
        return machine ? machine->machine.mod : 0;
    case RECORD_OWNER:
        machine = record_view_machine(view, key->name);
        return machine ? machine->owner.mod : 0;
    case RECORD_TOMBSTONE:
        machine = record_view_machine(view, key->name);
        return machine ? machine->tombstone.mod : 0;
    case RECORD_USAGE:
    case RECORD_USAGE_MONTH:
        return usage_mod(world, key);
    case RECORD_TENANT:
        tenant = record_view_tenant(view, key->name);
        return tenant ? tenant->tenant.mod : 0;
    default:
        return 0;
    }
}

static void trace_change(struct world *world, const struct change *change, bool done)
{
    for (unsigned i = 0; world->trace && i < change->put_count; i++) {
        const struct change_put *put = &change->puts[i];
        char key[RECORD_KEY_SIZE], *text;
        if (put->key.kind == RECORD_RENEWAL)
            continue;
        record_key_format(&put->key, key);
        text = put->remove ? NULL : record_encode(put->key.kind, &put->value, 0);
        world_trace(world, "store %s %s %s", done ? "puts" : "refuses", key, text ? text : "-");
        free(text);
    }
}

static void note_given(struct world *world, const struct change *change)
{
    for (unsigned i = 0; i < change->put_count; i++) {
        const struct change_put *put = &change->puts[i];
        const struct owner_record *owner = &put->value.owner;
        if (put->key.kind != RECORD_OWNER || put->remove || owner->stage != OWNER_STARTED)
            continue;
        struct machine *machine = &world->machines[machine_index(world, put->key.name)];
        const unsigned count = machine->given_count;
        if (count == EPOCHS || (count && machine->given_epochs[count - 1] == owner->epoch &&
                                machine->given_hosts[count - 1] == owner->host[1] - '0'))
            continue;
        machine->given_epochs[machine->given_count] = owner->epoch;
        machine->given_hosts[machine->given_count++] = owner->host[1] - '0';
    }
}

static bool is_declared_dead(const struct world *world, const struct host *host)
{
    const struct host_entry *entry = record_view_host(&world->store, host->name);
    return entry && entry->status.declared_dead;
}

// An agent couldn't see the process, and it no longer runs: its last deadline has passed, or
// it waits for the end of a migration that is over. The next agent may see it again.
static bool is_harmless_stale_copy(const struct process *process)
{
    return process->overlooked && (!process->in_guest || process->paused) &&
           (!process->unbounded || process->phase == PROCESS_IN_DOUBT || process->migration_id[0]);
}

// The tombstone of a deleted machine may only go when no host has a process of it. Processes that
// have never run, and no longer can, don't count. If a host exists twice, only one of the
// computers confirms that nothing is left.
static void judge_forgotten(struct world *world, const char *uuid)
{
    if (losses_happened(world) || world->restores)
        return; // the store doesn't know all hosts that have run it
    int machine = machine_index(world, uuid);
    for (int i = 0; i < PROCESSES; i++) {
        const struct process *process = &world->processes[i];
        const bool is_receiver = process->phase == PROCESS_INCOMING ||
                                 (process->phase == PROCESS_BEGUN && process->migration_id[0]);
        if (process->phase == PROCESS_FREE || is_receiver || process->machine != machine ||
            (process->phase != PROCESS_BEGUN && !process->on_host) ||
            is_declared_dead(world, &world->hosts[process->host]) ||
            copies_exist(world, &world->hosts[process->host]) || is_harmless_stale_copy(process))
            continue;
        world_fail(world, "machine %d is forgotten while %s has a process of it (epoch %lu)",
                   machine, world->hosts[process->host].name, process->epoch);
    }
}

// A host may only be fenced when its machines with a deadline have stopped.
static void judge_fence(struct world *world, const char *host, const struct host *sender,
                        bool is_registration)
{
    for (int i = 0; i < PROCESSES; i++) {
        const struct process *process = &world->processes[i];
        if (process->phase != PROCESS_FREE && process->in_guest && !process->paused &&
            !process->unbounded && strcmp(world->hosts[process->host].name, host) == 0 &&
            !losses_excuse_fence(sender, process, is_registration))
            world_fail(world, "%s is fenced while machine %d runs there", host, process->machine);
    }
}

// `sender` is NULL for an operator.
static enum change_outcome commit(struct world *world, const struct change *change,
                                  const struct host *sender)
{
    bool holds = true;
    for (unsigned i = 0; i < change->compare_count; i++)
        holds = holds && mod_of(world, &change->compares[i].key) == change->compares[i].mod;
    trace_change(world, change, holds);
    if (!holds)
        return CHANGE_REFUSED;
    for (unsigned i = 0; i < change->put_count; i++) {
        const struct change_put *put = &change->puts[i];
        if (put->key.kind != RECORD_HOST_STATUS || world->store.settings.held)
            continue;
        const struct host_entry *host = record_view_host(&world->store, put->key.name);
        if (host && !put->value.host_status.fenced &&
            put->value.host_status.incarnation == host->status.incarnation)
            continue; // a revocation, or its end
        world->fences += put->value.host_status.fenced;
        // A registration ends the last incarnation, too.
        judge_fence(world, put->key.name, sender, !put->value.host_status.fenced);
    }
    for (unsigned i = 0; i < change->put_count; i++)
        if (change->puts[i].key.kind == RECORD_TOMBSTONE && change->puts[i].remove)
            judge_forgotten(world, change->puts[i].key.name);
    note_given(world, change);
    if (world->replicas)
        replica_disks_judge_change(world, change);
    if (record_view_apply(&world->store, change, ++world->revision))
        abort();
    usage_committed(world, change);
    losses_committed(world);
    if (world->tenant_cpus)
        tenants_judge(world);
    return CHANGE_COMMITTED;
}

void store_client_change(struct world *world, const struct change *change)
{
    commit(world, change, NULL);
}

static sim_time delay(struct world *world, const struct host *host, enum request_kind kind,
                      bool is_answer)
{
    bool arbiter = kind == REQUEST_READ_ARBITER || kind == REQUEST_ARBITER;
    if (arbiter && host->switch_lags_until > world->events.now)
        return sim_random_between(&world->faults, 0, 2 * SIM_SECOND);
    if (host->lagging && host->answers_lag && is_answer)
        return sim_random_between(&world->faults, SIM_SECOND / 2, 14 * SIM_SECOND / 10);
    if (host->lagging && !host->answers_lag)
        return sim_random_between(&world->faults, 0,
                                  sim_random_chance(&world->faults, 300000) ? 4 * SIM_SECOND
                                                                            : SIM_SECOND / 2);
    if (world->faulty && sim_random_chance(&world->faults, world->slow_rate))
        return sim_random_between(&world->faults, 0, 6 * SIM_SECOND);
    return sim_random_between(&world->random, 100, 3000);
}

static bool is_lost(struct world *world, bool cut)
{
    return cut || (world->faulty && sim_random_chance(&world->faults, world->loss_rate));
}

static struct request *find(struct world *world, uint64_t argument)
{
    struct request *request = &world->requests[argument % REQUESTS];
    return request->used && request->number == argument / REQUESTS ? request : NULL;
}

static uint64_t argument_of(const struct world *world, const struct request *request)
{
    return (uint64_t)request->number * REQUESTS + (uint64_t)(request - world->requests);
}

static void forget(struct request *request)
{
    request->view.host_count = request->view.machine_count = 0; // they own no strings
    record_view_free(&request->view);
    request->used = false;
}

// The answer or the timeout, whichever comes first.
static void answer(void *owner, uint64_t argument)
{
    struct request *request = find(owner, argument);
    if (!request || request->done)
        return;
    struct host *host = &((struct world *)owner)->hosts[request->host];
    if (!losses_accept(host, request))
        return; // the timeout follows
    request->done = true;
    host_answered(host, request);
    if (request->executed)
        forget(request);
}

static void time_out(void *owner, uint64_t argument)
{
    struct request *request = find(owner, argument);
    if (!request || request->done)
        return;
    request->done = true;
    request->outcome = CHANGE_UNKNOWN;
    request->revision = 0;
    host_answered(&((struct world *)owner)->hosts[request->host], request);
    if (request->executed)
        forget(request);
}

static void execute(void *owner, uint64_t argument)
{
    struct world *world = owner;
    struct request *request = find(world, argument);
    struct host *host = &world->hosts[request->host];
    if (world->store_stalled_until > world->events.now) {
        sim_events_add(&world->events, world->store_stalled_until - world->events.now + 1, execute,
                       world, argument);
        return;
    }
    enum change_outcome outcome = CHANGE_COMMITTED;
    request->branch = losses_branch(world);
    if (!losses_send(host, request))
        outcome = CHANGE_UNKNOWN;
    else if (!request->reads)
        outcome = commit(world, &request->change, host);
    request->executed = true;
    if (request->done) {
        forget(request);
        return;
    }
    request->outcome = outcome;
    request->revision = world->revision;
    if (request->reads)
        store_view_copy(&request->view, state_to_read(world));
    if (is_lost(world, host->cut_from_store))
        return; // the timeout follows
    sim_events_add(&world->events, delay(world, host, request->kind, true), answer, world,
                   argument);
}

void store_send(struct host *host, const struct request *what)
{
    struct world *world = host->world;
    struct request *request = NULL;
    for (int i = 0; i < REQUESTS && !request; i++)
        if (!world->requests[i].used)
            request = &world->requests[i];
    if (!request)
        abort(); // the table is much larger than the number of requests under way
    memcpy(request, what,
           offsetof(struct request, change.puts) +
               what->change.put_count * sizeof(struct change_put));
    request->used = true;
    request->sent_at = host_clock(host);
    request->number = ++world->next_number;
    uint64_t argument = argument_of(world, request);
    sim_events_add(&world->events, TIMEOUT_MS * SIM_MILLISECOND, time_out, world, argument);
    bool renewal_lost = what->kind == REQUEST_RENEWAL && host->renewals_lost;
    if (is_lost(world, host->cut_to_store || renewal_lost))
        request->executed = true; // it is never carried out
    else
        sim_events_add(&world->events, delay(world, host, request->kind, false), execute, world,
                       argument);
}
