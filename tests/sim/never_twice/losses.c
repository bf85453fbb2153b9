// Runs with --losses: once in each run the store goes back by some seconds, and loses changes that
// it has confirmed. A host notices that if it had seen one of them, and takes no part from then on.
// Its processes continue until their deadline. Other hosts only notice that they had no contact.
//
// The host that has noticed it also notes that in the store. From then on no host starts machines
// or fences others, so machines without a deadline don't run twice either. There is one exception:
// no host has noticed the loss within the length of a lease.
//
// This is what a member does whose cluster keeps its data in etcd (docs/internals/leases.md).
#include <stdlib.h>
#include <string.h>

#include "cluster/manager/declare.h"
#include "world.h"

enum { STATES = 64, STEP_MS = 200 };

struct sim_losses {
    struct sim_random random;
    struct record_view states[STATES]; // a ring of earlier states
    unsigned count;
    unsigned branch;             // 1 after the loss
    sim_time lost_at;            // the time of the loss
    uint64_t last_kept;          // revision
    bool noted;                  // all hosts can know of the loss
    uint64_t noted_at;           // revision
    bool taken_before[MACHINES]; // the last start was allowed before the note, but after the loss
    unsigned unseen_from;        // the first state that only the first host has seen; 0: none
    struct memory {
        unsigned branch;    // of the last contact
        uint64_t seen;      // by the watch
        uint64_t saved;     // also known after a restart
        uint64_t known_mod; // see losses_member_is_known()
        bool restarted;     // and had no contact since
        uint64_t waits_to;  // no machine starts, and no host is fenced before (CLOCK_BOOTTIME)
    } hosts[HOSTS];
};

static void note_state(void *owner, uint64_t argument)
{
    struct world *world = owner;
    struct sim_losses *losses = world->losses;
    (void)argument;
    if (losses->branch)
        return;
    store_view_copy(&losses->states[losses->count++ % STATES], &world->store);
    sim_events_add(&world->events, STEP_MS * SIM_MILLISECOND, note_state, world, 0);
}

static void go_back(void *owner, uint64_t argument)
{
    struct world *world = owner;
    struct sim_losses *losses = world->losses;
    unsigned back = 1 + (unsigned)sim_random_below(&losses->random, STATES - 2);
    if (losses->unseen_from)
        back = losses->count - losses->unseen_from;
    const struct record_view *state = &losses->states[(losses->count - back) % STATES];
    (void)argument;
    world_trace(world, "the store goes back from revision %lu to %lu", world->revision,
                state->revision);
    losses->branch = 1;
    losses->lost_at = world->events.now;
    losses->last_kept = state->revision;
    store_view_copy(&world->store, state);
    world->revision = state->revision;
    // One host's ferryd hangs, so only its heartbeat could notice the loss. Others saw nothing of
    // it.
    if (world->failsafe || world->machines[0].no_ha ||
        (!losses->unseen_from && !sim_random_chance(&losses->random, 500000)))
        return;
    world->hosts[0].agent.part.paused_until = world->events.now + 20 * SIM_SECOND;
    manager_kill(&world->hosts[0]);
}

static void losses_set_desired(void *owner, uint64_t desired)
{
    struct world *world = owner;
    const struct machine_entry *entry = record_view_machine(&world->store, world->machines[0].uuid);
    struct change change;
    if (!entry || !entry->machine.mod)
        return;
    change_clear(&change);
    struct machine_record *machine = &change_put(&change, RECORD_MACHINE, entry->uuid)->machine;
    *machine = entry->machine;
    machine->desired = (enum desired_state)desired;
    store_client_change(world, &change);
}

static void losses_isolate_others(void *owner, uint64_t is_cut)
{
    struct world *world = owner;
    for (int i = 1; i < world->host_count; i++)
        host_set_link(&world->hosts[i], is_cut);
    world->hosts[is_cut ? 0 : 1].manager.takes_over_at = 0;
    if (is_cut)
        world->losses->unseen_from = world->losses->count;
}

static void losses_kill_heartbeat(void *owner, uint64_t argument)
{
    heartbeat_end(owner);
}

const char *losses_home(const struct world *world)
{
    const struct sim_losses *losses = world->losses;
    return losses && losses->unseen_from ? world->hosts[losses->branch].name : NULL;
}

// A machine starts on the first host while the others are cut off, and on the second one after the
// loss. Meanwhile the first host runs on confirmations, or its heartbeat renews without ferryd.
static void losses_plan_lost_start(struct world *world, sim_time loss)
{
    struct sim_events *events = &world->events;
    const sim_time cut = loss - sim_random_between(&world->losses->random, 2500000, 8 * SIM_SECOND);
    world->stage_begin = loss - 20 * SIM_SECOND;
    world->stage_end = loss + 15 * SIM_SECOND;
    sim_events_add(events, loss + 10 * SIM_SECOND, losses_kill_heartbeat, &world->hosts[1], 0);
    sim_events_add(events, cut - 2 * SIM_SECOND, losses_set_desired, world, DESIRED_STOPPED);
    sim_events_add(events, cut, losses_isolate_others, world, true);
    sim_events_add(events, cut + SIM_SECOND / 4, losses_set_desired, world, DESIRED_RUNNING);
    sim_events_add(events, loss - SIM_SECOND / 2, host_set_link, &world->hosts[0], true);
    sim_events_add(events, loss + 1, losses_isolate_others, world, false);
    sim_events_add(events, loss + 1, losses_set_desired, world, DESIRED_RUNNING);
    sim_events_add(events, loss + (world->failsafe ? 25 * SIM_SECOND : 1), host_set_link,
                   &world->hosts[0], false);
}

static void losses_declare_dead(void *owner, uint64_t argument)
{
    const struct host *host = owner;
    const struct host_entry *entry = record_view_host(&host->world->store, host->name);
    struct change change;
    struct error err;
    if (host->up || !entry || !entry->status.fenced)
        return;
    const struct declaration seen = {.host = host->name, .incarnation = entry->status.incarnation};
    if (declare_host_dead(&host->world->store, &seen, &change, &err) == 0)
        store_client_change(host->world, &change);
}

// The second host is declared dead, so the first one doesn't ask it. It boots after the loss.
static void losses_plan_return(struct world *world, sim_time loss)
{
    const sim_time off =
        sim_random_between(&world->losses->random, 6 * SIM_SECOND, 19 * SIM_SECOND);
    sim_events_add(&world->events, loss - off, host_loses_power, &world->hosts[1], off + 1);
    for (sim_time before = SIM_SECOND; before < off; before += SIM_SECOND)
        sim_events_add(&world->events, loss - before, losses_declare_dead, &world->hosts[1], 0);
}

void losses_begin(struct world *world, uint64_t seed)
{
    if (!world->loses)
        return;
    struct sim_losses *losses = world->losses = sim_allocate(sizeof(*losses));
    memset(losses, 0, sizeof(*losses));
    for (int i = 0; i < STATES; i++)
        record_view_init(&losses->states[i]);
    sim_random_seed(&losses->random, seed, 7);
    note_state(world, 0);
    const sim_time loss = sim_random_between(&losses->random, 20 * SIM_SECOND, 70 * SIM_SECOND);
    sim_events_add(&world->events, loss, go_back, world, 0);
    if (seed_has_lost_start(seed))
        losses_plan_lost_start(world, loss);
    if (seed % 24 == 2)
        losses_plan_return(world, loss);
}

void losses_free(struct world *world)
{
    for (int i = 0; world->losses && i < STATES; i++)
        record_view_free(&world->losses->states[i]);
    free(world->losses);
    world->losses = NULL;
}

bool losses_happened(const struct world *world)
{
    return world->losses && world->losses->branch;
}

unsigned losses_branch(const struct world *world)
{
    return world->losses ? world->losses->branch : 0;
}

// The watches of most hosts bring each change.
void losses_committed(struct world *world)
{
    struct sim_losses *losses = world->losses;
    for (int i = 0; losses && i < world->host_count; i++)
        if (!world->hosts[i].cut_from_store && losses->hosts[i].branch == losses->branch &&
            sim_random_chance(&losses->random, 700000))
            losses->hosts[i].seen = world->revision;
}

// ferryd repeats the note until the store has it.
static void note_loss(void *owner, uint64_t argument)
{
    struct host *host = owner;
    struct world *world = host->world;
    struct sim_losses *losses = world->losses;
    if (!host->up || host->boots != argument || losses->noted)
        return;
    if (host->cut_to_store || world->store_stalled_until > world->events.now ||
        sim_random_chance(&losses->random, 600000)) {
        sim_events_add(&world->events, SIM_SECOND, note_loss, host, argument);
        return;
    }
    world_trace(world, "%s notes the loss in the store", host->name);
    losses->noted = true;
    losses->noted_at = world->revision;
}

void losses_restart(struct host *host)
{
    struct sim_losses *losses = host->world->losses;
    struct memory *memory = losses ? &losses->hosts[host->index] : NULL;
    if (!memory)
        return;
    if (IS_MUTANT(LOSS_FORGOTTEN)) {
        host->retired = false;
        *memory = (struct memory){.branch = losses->branch};
        return;
    }
    if (host->retired)
        note_loss(host, host->boots);
    memory->seen = memory->saved;
    memory->known_mod = 0;
    memory->restarted = true;
}

// The service manager starts ferryd again.
static void starts_again(void *owner, uint64_t argument)
{
    struct host *host = owner;
    if (!host->up || host->boots != argument || host->agent.part.up)
        return;
    agent_begin(host);
    manager_begin(host);
}

// Whether a change gives a right that would be wrong if a lost change was still in force somewhere.
static bool takes_machine(const struct world *world, const struct change *change)
{
    for (unsigned i = 0; i < change->put_count; i++) {
        const struct change_put *put = &change->puts[i];
        const struct owner_record *owner = &put->value.owner;
        if (put->key.kind == RECORD_HOST_STATUS && put->value.host_status.fenced)
            return true;
        if (put->key.kind != RECORD_OWNER || put->remove)
            continue;
        const struct machine_entry *entry = record_view_machine(&world->store, put->key.name);
        if (owner_change_starts_guest(entry ? &entry->owner : &(struct owner_record){0}, owner))
            return true;
    }
    return false;
}

static bool losses_claim_is_lost(const struct sim_losses *losses, struct sim_claim claim)
{
    return claim.branch < losses->branch && claim.revision > losses->last_kept;
}

// What etcd_backend_check_claims() finds.
static bool losses_claims_are_in_doubt(const struct host *host)
{
    const struct sim_heartbeat *heartbeat = &host->heartbeat;
    const uint64_t now = host_clock(host), lease = host->world->settings.lease_ns;
    if (!host->world->failsafe || IS_MUTANT(LOSS_CONFIRMED))
        return false;
    for (int i = 0; i < HOSTS; i++)
        if (now < heartbeat->promises[i] + lease &&
            losses_claim_is_lost(host->world->losses, heartbeat->claims[i]))
            return true;
    return now < heartbeat->started_at + lease && !IS_MUTANT(CLAIMS_FORGOTTEN);
}

// What etcd_rights_member_is_known() finds.
static bool losses_member_is_known(const struct host *host)
{
    const struct record_view *view = &host->world->store;
    const struct host_entry *member = record_view_host(view, host->name);
    uint64_t *checked_mod = &host->world->losses->hosts[host->index].known_mod;
    if (!member)
        return false;
    for (size_t i = 0; member->status.mod != *checked_mod && i < view->host_count; i++)
        if (host_delays_starts(&view->hosts[i], member, &view->settings))
            return false;
    *checked_mod = member->status.mod;
    return true;
}

bool losses_send(struct host *host, struct request *request)
{
    struct sim_losses *losses = host->world->losses;
    if (!losses || request->reads)
        return true;
    request->takes = takes_machine(host->world, &request->change);
    if (!request->takes)
        return true;
    // The watch may not have brought the note yet.
    bool knows =
        losses->noted && sim_random_chance(&losses->random, 500000) && !IS_MUTANT(LOSS_UNREPORTED);
    if (knows || losses_claims_are_in_doubt(host) ||
        (host_clock(host) < losses->hosts[host->index].waits_to && !IS_MUTANT(STARTS_AFTER_LOSS)))
        return false;
    return request->kind != REQUEST_AGENT || losses_member_is_known(host);
}

bool losses_refuse_fence(const struct world *world)
{
    return losses_happened(world) &&
           (world->losses->noted ||
            world->events.now < world->losses->lost_at + world->settings.lease_ns / 1000);
}

bool losses_excuse_fence(const struct host *sender, const struct process *process,
                         bool is_registration)
{
    const struct world *world = process->world;
    // A registration doesn't wait after a loss, because every start that could follow it does.
    if (!sender || !losses_happened(world) ||
        (world->losses->hosts[sender->index].branch && !is_registration))
        return false;
    const uint64_t since_loss_ns = (world->events.now - world->losses->lost_at) * 1000;
    return process->deadline + world->settings.stop_ns + since_loss_ns <=
           host_clock(&world->hosts[process->host]) + world->settings.lease_ns;
}

// The host takes a machine only if nothing has spoken against it up to this change.
static void judge_taking(struct host *host, struct request *request)
{
    struct sim_losses *losses = host->world->losses;
    if (!request->takes || request->outcome != CHANGE_COMMITTED)
        return;
    if ((losses->noted && request->revision > losses->noted_at && !IS_MUTANT(LOSS_UNREPORTED)) ||
        (host_clock(host) < losses->hosts[host->index].waits_to && !IS_MUTANT(STARTS_AFTER_LOSS)))
        request->outcome = CHANGE_UNKNOWN;
    else if (request->kind == REQUEST_AGENT)
        losses->taken_before[request->machine] = losses->branch && !losses->noted;
}

bool losses_excuse(const struct world *world, int machine)
{
    return world->machines[machine].no_ha && world->losses && world->losses->taken_before[machine];
}

bool losses_have_taken(const struct host *host, const struct request *renewal,
                       const struct sim_target *target)
{
    return target->number && renewal->branch > target->branch &&
           target->owner_mod > host->world->losses->last_kept;
}

bool losses_accept(struct host *host, struct request *request)
{
    struct world *world = host->world;
    struct sim_losses *losses = world->losses;
    // Without ferryd the heartbeat renews at another member, which may notice nothing.
    if (!losses || (request->kind == REQUEST_RENEWAL && heartbeat_is_alone(host)))
        return true;
    struct memory *memory = &losses->hosts[host->index];
    if (request->branch < memory->branch)
        return false; // the watch doesn't have it
    if (request->branch > memory->branch && memory->seen > losses->last_kept) {
        world_trace(world, "%s notices that the store has lost changes", host->name);
        host->retired = true;
        agent_kill(host);
        heartbeat_end(host);
        manager_kill(host);
        world->retired++;
        note_loss(host, host->boots);
        sim_events_add(&world->events, SIM_SECOND, starts_again, host, host->boots);
        return false;
    }
    if (request->branch > memory->branch || memory->restarted)
        memory->waits_to = host_clock(host) + world->settings.lease_ns;
    memory->branch = request->branch;
    memory->restarted = false;
    if (request->revision > memory->seen)
        memory->seen = request->revision;
    judge_taking(host, request);
    bool lasts = !request->reads && request->kind != REQUEST_RENEWAL;
    if (lasts && request->outcome == CHANGE_COMMITTED && request->revision > memory->saved)
        memory->saved = request->revision;
    return true;
}
