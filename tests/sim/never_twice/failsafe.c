// Runs with the failsafe mode: hosts ask each other while the store doesn't answer. Each direction
// between two hosts can fail alone, and the store is away for long enough to stop all machines.
// Requests that it has received before are carried out when it is back.
#include <string.h>

#include "world.h"

enum { QUESTIONS = 512 };

struct question {
    uint32_t number; // 0: free
    int from, to;
    uint32_t generation; // of the heartbeat that asks
    uint64_t incarnation, asked_at;
    uint64_t key; // the incarnation of the host that is asked
    struct sim_claim claim;
};

struct sim_failsafe {
    struct sim_random random;
    bool cut[HOSTS][HOSTS]; // from, to
    struct question questions[QUESTIONS];
};

static struct sim_failsafe *state_of(struct world *world)
{
    return world->failsafe;
}

static struct question *find(struct world *world, uint64_t argument)
{
    struct question *question = &state_of(world)->questions[argument % QUESTIONS];
    return question->number && question->number == argument / QUESTIONS ? question : NULL;
}

static bool is_lost(struct world *world, int from, int to)
{
    struct sim_failsafe *state = state_of(world);
    return state->cut[from][to] ||
           (world->faulty && sim_random_chance(&state->random, world->loss_rate));
}

static sim_time delay(struct world *world)
{
    struct sim_failsafe *state = state_of(world);
    bool slow = world->faulty && sim_random_chance(&state->random, 200000);
    return sim_random_between(&state->random, 50, slow ? 5 * SIM_SECOND : 2000);
}

static void failsafe_extend(struct host *host)
{
    struct sim_heartbeat *heartbeat = &host->heartbeat;
    const uint64_t now = host_clock(host);
    if (!failsafe_covers(&heartbeat->failsafe, &heartbeat->renewal) ||
        !renewal_confirmed(&heartbeat->renewal, failsafe_since(&heartbeat->failsafe, now), now))
        return;
    host->world->confirmed++;
    heartbeat->claimed = heartbeat->claim.revision;
    heartbeat_send_deadline(host);
}

// The answer. If its receiver is paused, it waits.
static void answer_arrives(void *owner, uint64_t argument)
{
    struct world *world = owner;
    struct question *question = find(world, argument);
    if (!question)
        return;
    struct host *host = &world->hosts[question->from];
    struct sim_heartbeat *heartbeat = &host->heartbeat;
    if (heartbeat->part.up && heartbeat->part.paused_until > world->events.now) {
        sim_events_add(&world->events, heartbeat->part.paused_until - world->events.now + 1,
                       answer_arrives, world, argument);
        return;
    }
    question->number = 0;
    if (!heartbeat->part.up || heartbeat->part.generation != question->generation ||
        question->claim.revision != heartbeat->claim.revision ||
        heartbeat->computers[host_number(&world->hosts[question->to])] != question->to)
        return;
    uint64_t now = host_clock(host);
    failsafe_confirmed(&heartbeat->failsafe, world->hosts[question->to].name,
                       IS_MUTANT(CONFIRMED_FROM_REPLY) ? now : question->asked_at);
    failsafe_extend(host);
}

static void question_arrives(void *owner, uint64_t argument)
{
    struct world *world = owner;
    struct question *question = find(world, argument);
    if (!question)
        return;
    struct host *host = &world->hosts[question->to];
    struct sim_heartbeat *heartbeat = &host->heartbeat;
    if (heartbeat->part.up && heartbeat->part.paused_until > world->events.now) {
        sim_events_add(&world->events, heartbeat->part.paused_until - world->events.now + 1,
                       question_arrives, world, argument);
        return;
    }
    const int asker = host_number(&world->hosts[question->from]);
    const uint64_t key = heartbeat->failsafe.incarnation;
    bool confirms = key && (question->key == key || IS_MUTANT(OLD_KEY_CONFIRMS)) &&
                    heartbeat->part.up &&
                    question->incarnation >= heartbeat->least_incarnations[asker];
    if (confirms) {
        heartbeat->promises[asker] = host_clock(host);
        if (question->claim.revision >
            heartbeat->claims[asker].revision) // questions overtake others
            heartbeat->claims[asker] = question->claim;
    }
    if (!confirms || is_lost(world, question->to, question->from))
        question->number = 0;
    else
        sim_events_add(&world->events, delay(world), answer_arrives, world, argument);
}

static void ask(struct host *host, int to, uint64_t now)
{
    struct world *world = host->world;
    struct question *question = state_of(world)->questions;
    while (question < state_of(world)->questions + QUESTIONS && question->number)
        question++;
    if (question == state_of(world)->questions + QUESTIONS || is_lost(world, host->index, to))
        return;
    *question = (struct question){.number = ++world->next_number,
                                  .from = host->index,
                                  .to = to,
                                  .generation = host->heartbeat.part.generation,
                                  .incarnation = host->heartbeat.renewal.incarnation,
                                  .key = host->heartbeat.keys[host_number(&world->hosts[to])],
                                  .claim = host->heartbeat.claim,
                                  .asked_at = now};
    sim_events_add(&world->events, delay(world), question_arrives, world,
                   (uint64_t)question->number * QUESTIONS +
                       (uint64_t)(question - state_of(world)->questions));
}

void failsafe_ask(struct host *host)
{
    struct sim_heartbeat *heartbeat = &host->heartbeat;
    uint64_t now = host_clock(host);
    if (!failsafe_covers(&heartbeat->failsafe, &heartbeat->renewal) ||
        !renewal_needs_confirmation(&heartbeat->renewal, now, host->world->settings.renew_ns))
        return;
    for (size_t i = 0; i < heartbeat->failsafe.count; i++)
        ask(host, heartbeat->computers[heartbeat->failsafe.peers[i].host[1] - '0'], now);
    if (!heartbeat->failsafe.count)
        failsafe_extend(host);
}

// ---- faults ----

static void link_heals(void *owner, uint64_t argument)
{
    state_of(owner)->cut[argument / HOSTS][argument % HOSTS] = false;
}

static void link_breaks(void *owner, uint64_t argument)
{
    struct world *world = owner;
    struct sim_failsafe *state = state_of(world);
    world_trace(world, "h%lu doesn't reach h%lu", argument / HOSTS, argument % HOSTS);
    state->cut[argument / HOSTS][argument % HOSTS] = true;
    sim_events_add(&world->events, sim_random_between(&state->random, SIM_SECOND, 10 * SIM_SECOND),
                   link_heals, world, argument);
}

void failsafe_renewals_arrive(void *owner, uint64_t argument)
{
    ((struct world *)owner)->hosts[argument].renewals_lost = false;
}

static void faults(void *owner, uint64_t argument)
{
    struct world *world = owner;
    struct sim_failsafe *state = state_of(world);
    (void)argument;
    if (world->events.now >= world->faults_end)
        return;
    if (world_skips_fault(world)) {
        sim_events_add(&world->events, 10 * SIM_SECOND, faults, world, 0);
        return;
    }
    sim_time pause = sim_random_between(&state->random, 2 * SIM_SECOND, 12 * SIM_SECOND);
    // Mostly the current manager isn't reached, because only it could fence the other host.
    int to = world->store.manager.mod && sim_random_chance(&state->random, 800000)
                 ? world->store.manager.host[1] - '0'
                 : (int)sim_random_below(&state->random, (uint64_t)world->host_count);
    int from = to + 1 + (int)sim_random_below(&state->random, (uint64_t)world->host_count - 1);
    from %= world->host_count;
    // The other host may have confirmed something before.
    if (sim_random_chance(&state->random, 700000))
        sim_events_add(&world->events,
                       sim_random_chance(&state->random, 400000)
                           ? 0
                           : sim_random_between(&state->random, 0, pause / 2),
                       link_breaks, world, (uint64_t)(from * HOSTS + to));
    if (sim_random_chance(&state->random, 600000)) {
        // Long enough for a host to come back from a fence meanwhile, and to become the manager.
        if (sim_random_chance(&state->random, 500000))
            pause += 25 * SIM_SECOND;
        world_trace(world, "h%d can't renew its lease for %lu ms", from, pause / 1000);
        world->hosts[from].renewals_lost = true;
        sim_events_add(&world->events, pause, failsafe_renewals_arrive, world, (uint64_t)from);
    } else {
        world_trace(world, "the store is away for %lu ms", pause / 1000);
        if (world->store_stalled_until < world->events.now + pause)
            world->store_stalled_until = world->events.now + pause;
    }
    sim_events_add(&world->events,
                   pause + sim_random_between(&state->random, SIM_SECOND, 5 * SIM_SECOND), faults,
                   world, 0);
}

static void failsafe_cut_all_power(void *owner, uint64_t argument)
{
    struct world *world = owner;
    for (int i = 0; i < world->host_count; i++)
        host_loses_power(&world->hosts[i],
                         sim_random_between(&world->failsafe->random, 1000, 15 * SIM_SECOND));
}

void failsafe_begin(struct world *world, uint64_t seed)
{
    if (!seed_has_failsafe(seed))
        return;
    world->failsafe = sim_allocate(sizeof(*world->failsafe));
    memset(world->failsafe, 0, sizeof(*world->failsafe));
    world->settings.failsafe = FAILSAFE_ON;
    sim_random_seed(&world->failsafe->random, seed, 5);
    sim_events_add(&world->events, 6 * SIM_SECOND, faults, world, 0);
    if (seed % 5 == 1)
        sim_events_add(&world->events,
                       sim_random_between(&world->failsafe->random, SIM_SECOND, 99 * SIM_SECOND),
                       failsafe_cut_all_power, world, 0);
}
