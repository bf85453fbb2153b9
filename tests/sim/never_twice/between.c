// It runs the real steps of the transfer, of agents, managers and arbiters, in a random order. Each
// part acts on a view that may be old. Changes of the stores, requests and answers get lost, are
// late or come twice. Hosts and processes die, and operators delete machines and restore backups.
//
// There is no time here. A host that is fenced has no process left: the other runs (world.h)
// test that.
#include "between.h"

#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "cluster/records/cross_cluster.h"
#include "cluster/records/tombstones.h"
#include "tests/sim/tap.h"
#include "world.h"

#define UUID "00000000-0000-4000-8000-000000000001"
#define HOST "h"

enum { FAULTY_EVENTS = 4000, CALM_EVENTS = 3000, MESSAGES = 4 };

struct between_process {
    struct local_view local;
    bool frozen, asks, loaded;
    enum arbiter_ask ask;
};

// A request to the other cluster, with the view of the part that has sent it.
struct between_message {
    enum outbound_action action; // OUTBOUND_WAIT: there is none
    bool of_arbiter, answered;
    struct record_view view;
    char id[UUID_TEXT_SIZE], ticket[UUID_TEXT_SIZE];
    enum cross_cluster_decision decision;
};

// A cluster with one host.
struct between_side {
    const char *name;
    struct between_side *other;
    struct record_view store, backup, agent_view, manager_view, api_view;
    struct change late; // its sender has given up
    struct agent_machine agent;
    struct manager manager;
    struct between_process process;
    uint64_t disk; // the last write that it has
    char outbound[UUID_TEXT_SIZE];
    struct between_message messages[MESSAGES];
};

struct between {
    struct sim_random random;
    struct between_side sides[2];
    bool faulty;
    bool harmed; // an operator has removed what the machine needs
    uint64_t now, newest, ids, arrived, returned;
    const char *failure;
};

static bool between_chance(struct between *b, unsigned percent)
{
    return sim_random_below(&b->random, 100) < percent;
}

static bool between_fault(struct between *b, unsigned percent)
{
    return b->faulty && between_chance(b, percent);
}

static const struct machine_entry *between_entry(const struct record_view *view)
{
    const struct machine_entry *entry = record_view_machine(view, UUID);
    return entry && entry->owner.mod ? entry : NULL;
}

// ---- the stores ----

static bool between_apply(struct between_side *side, const struct change *change)
{
    static const struct machine_entry none;
    const struct machine_entry *entry = record_view_machine(&side->store, UUID);
    entry = entry ? entry : &none;
    const uint64_t mods[RECORD_KINDS] = {[RECORD_MANAGER] = side->store.manager.mod,
                                         [RECORD_HOST_STATUS] = side->store.hosts[0].status.mod,
                                         [RECORD_MACHINE] = entry->machine.mod,
                                         [RECORD_OWNER] = entry->owner.mod,
                                         [RECORD_TOMBSTONE] = entry->tombstone.mod};
    for (unsigned i = 0; i < change->compare_count; i++)
        if (mods[change->compares[i].key.kind] != change->compares[i].mod)
            return false;
    uint64_t revision = side->store.revision + 1;
    record_view_apply(&side->store, change, revision);
    side->store.revision = revision;
    return true;
}

static enum change_outcome between_commit(struct between *b, struct between_side *side,
                                          const struct change *change)
{
    if (between_fault(b, 8)) {
        side->late = *change;
        return CHANGE_UNKNOWN;
    }
    bool applied = between_apply(side, change);
    return between_fault(b, 8) ? CHANGE_UNKNOWN : applied ? CHANGE_COMMITTED : CHANGE_REFUSED;
}

static void between_commit_late(struct between *b, struct between_side *side)
{
    if (side->late.put_count && between_chance(b, 20)) {
        between_apply(side, &side->late);
        change_clear(&side->late);
    }
}

static void between_read(struct between *b, struct between_side *side, struct record_view *view)
{
    if (!view->revision || !between_fault(b, 50))
        store_view_copy(view, &side->store);
}

// ---- processes ----

static void between_end_process(struct between_side *side)
{
    struct local_view *local = &side->process.local;
    side->process = (struct between_process){
        .local = {.epoch = local->epoch,
                  .end = local->process == LOCAL_INCOMING ? END_NOT_STARTED : END_FAILED}};
}

static void between_run_process(struct between_side *side, uint64_t epoch)
{
    side->process =
        (struct between_process){.local = {.process = LOCAL_LIVE, .epoch = epoch, .ran = true}};
}

static bool between_is_in_guest(const struct between_side *side)
{
    return side->process.local.process == LOCAL_LIVE && !side->process.frozen;
}

static void between_judge(struct between *b)
{
    if (between_is_in_guest(&b->sides[0]) && between_is_in_guest(&b->sides[1]))
        b->failure = "the machine runs in both clusters";
    for (struct between_side *side = b->sides; side < b->sides + 2 && !b->failure; side++) {
        if (!between_is_in_guest(side))
            continue;
        if (side->disk != b->newest)
            b->failure = "the machine runs with an old copy of its disk";
        side->disk = ++b->newest;
    }
}

static bool between_receives(const struct between_side *target, const char *id)
{
    return target->process.local.process == LOCAL_INCOMING &&
           strcmp(target->process.local.migration_id, id) == 0;
}

// The source copies the machine, or fails.
static void between_copy(struct between *b, struct between_side *side)
{
    struct between_process *process = &side->process;
    if (!process->local.migrating || process->local.process != LOCAL_LIVE)
        return;
    bool connected = between_receives(side->other, process->local.migration_id);
    if (process->asks) {
        process->ask = !connected || between_fault(b, 5) ? ASK_ABORT : process->ask;
    } else if (!connected || between_fault(b, 10)) {
        process->local.migrating = false;
    } else {
        process->frozen = process->asks = side->other->process.loaded = true;
        process->ask = ASK_COMMIT;
        side->other->disk = side->disk;
    }
}

static void between_answer_source(struct between *b, struct between_side *side, const char *id,
                                  enum switch_decision decision)
{
    struct between_process *process = &side->process;
    if (!process->asks || process->local.process != LOCAL_LIVE ||
        strcmp(process->local.migration_id, id) != 0)
        return;
    if (decision == SWITCH_TO_SOURCE)
        process->frozen = process->asks = process->local.migrating = false;
    if (decision != SWITCH_TO_TARGET)
        return;
    process->asks = false;
    process->local.process = LOCAL_IN_DOUBT;
    if (between_receives(side->other, id) && !between_fault(b, 30)) // COMMIT arrives
        between_run_process(side->other, side->other->process.local.epoch);
}

// ---- requests to the other cluster ----

static void between_send(struct between *b, struct between_side *side, enum outbound_action action,
                         const char *id, bool of_arbiter)
{
    struct between_message *message = &side->messages[sim_random_below(&b->random, MESSAGES)];
    if (message->action != OUTBOUND_WAIT && !between_fault(b, 10))
        return;
    message->action = action;
    message->of_arbiter = of_arbiter;
    message->answered = false;
    snprintf(message->id, sizeof(message->id), "%s", id);
    store_view_copy(&message->view, &side->store);
}

// Answers when the host listens.
static void between_serve_offer(struct between *b, struct between_side *side,
                                struct between_message *message, struct change *change)
{
    const struct machine_entry *entry = between_entry(&side->api_view);
    const struct owner_record *source = &between_entry(&message->view)->owner;
    const struct inbound_offer offer = {side->other->name, message->id, source->epoch, HOST};
    if (!entry && !side->api_view.hosts[0].status.fenced) {
        inbound_begin(&side->api_view, UUID, &offer, change);
        struct machine_record *machine = &change_put(change, RECORD_MACHINE, UUID)->machine;
        machine->desired = DESIRED_RUNNING;
        machine->migrate_revision = source->mod;
        snprintf(machine->ticket, sizeof(machine->ticket), "%lu", ++b->ids);
    }
    if (!entry || !owner_is_arriving(&entry->owner) || entry->tombstone.mod)
        return;
    if (strcmp(entry->owner.migration.id, message->id) == 0)
        message->answered = entry->owner.migration.stage == MIGRATION_INCOMING;
    else if (inbound_is_replaced(entry, source->mod))
        change_add_tombstone(change, entry, DELETE_PRESENT_DISKS);
    memcpy(message->ticket, entry->machine.ticket, sizeof(message->ticket));
}

// `side` is the target's cluster.
static void between_serve(struct between *b, struct between_side *side,
                          struct between_message *message)
{
    struct change change;
    change_clear(&change);
    between_read(b, side, &side->api_view);
    const struct machine_entry *entry = between_entry(&side->api_view);
    message->answered = message->action != OUTBOUND_OFFER;
    if (message->action == OUTBOUND_OFFER)
        between_serve_offer(b, side, message, &change);
    else if (message->action == OUTBOUND_ASK)
        message->decision = inbound_decide(&side->api_view, entry,
                                           between_entry(&message->view)->owner.migration.ticket,
                                           !between_fault(b, 25), &change);
    else if (entry && owner_is_arriving(&entry->owner) && !entry->tombstone.mod &&
             strcmp(entry->owner.migration.id, message->id) == 0)
        change_add_tombstone(&change, entry, DELETE_PRESENT_DISKS);
    if (change.put_count && between_commit(b, side, &change) != CHANGE_COMMITTED)
        message->decision = DECISION_UNKNOWN;
}

static void between_take_answer(struct between *b, struct between_side *side,
                                struct between_message *message)
{
    const struct machine_entry *entry = between_entry(&message->view);
    enum cross_cluster_decision decision =
        message->answered && !between_fault(b, 30) ? message->decision : DECISION_UNKNOWN;
    struct change change;
    change_clear(&change);
    if (message->action == OUTBOUND_OFFER && message->answered)
        outbound_accept(entry, message->ticket, "address", "token", &change);
    else if (message->action == OUTBOUND_OFFER && between_chance(b, 5))
        outbound_abort(entry, "it takes too long", &change);
    else if (message->of_arbiter && decision == DECISION_TO_TARGET)
        between_answer_source(b, side, message->id, SWITCH_TO_TARGET);
    else if (message->action == OUTBOUND_ASK)
        outbound_settle(entry, decision, "refused", &change);
    if (change.put_count && between_commit(b, side, &change) == CHANGE_COMMITTED &&
        message->action == OUTBOUND_ASK)
        ++*(decision == DECISION_TO_TARGET ? &b->arrived : &b->returned);
    message->action = OUTBOUND_WAIT;
}

static void between_deliver(struct between *b, struct between_side *side)
{
    struct between_message *message = &side->messages[sim_random_below(&b->random, MESSAGES)];
    if (message->action == OUTBOUND_WAIT)
        return;
    if (!between_fault(b, 40))
        between_serve(b, side->other, message);
    if (!between_fault(b, 50))
        between_take_answer(b, side, message);
}

// ---- the parts of a cluster ----

static void between_step_outbound(struct between *b, struct between_side *side)
{
    enum outbound_action action = outbound_step(between_entry(&side->store), side->outbound);
    if (side->outbound[0] && action != OUTBOUND_WAIT && action != OUTBOUND_OVER &&
        !side->store.hosts[0].status.fenced)
        between_send(b, side, action, side->outbound, false);
}

static void between_step_arbiter(struct between *b, struct between_side *side)
{
    struct between_process *process = &side->process;
    const struct local_view *local = &process->local;
    const struct machine_entry *entry = between_entry(&side->store);
    const char *id = local->migration_id;
    struct change change;
    change_clear(&change);
    if (local->process == LOCAL_INCOMING && process->loaded) {
        enum switch_decision decision = arbiter_step(&side->store, entry, local->epoch, id,
                                                     ARBITER_TARGET, ASK_OUTCOME, &change);
        if (decision == SWITCH_TO_TARGET)
            between_run_process(side, local->epoch);
        else if (decision == SWITCH_TO_SOURCE)
            between_end_process(side);
    } else if (!process->asks) {
        return;
    } else if (process->ask == ASK_COMMIT &&
               outbound_transfer(&side->store, entry, local->epoch, id, &change)) {
        between_commit(b, side, &change);
    } else if (outbound_step(entry, id) == OUTBOUND_ASK) {
        between_send(b, side, OUTBOUND_ASK, id, true);
    } else {
        enum switch_decision decision = arbiter_step(&side->store, entry, local->epoch, id,
                                                     ARBITER_SOURCE, process->ask, &change);
        if (decision == SWITCH_NEEDS_COMMIT)
            decision = arbiter_outcome(process->ask, between_commit(b, side, &change));
        between_answer_source(b, side, id, decision);
    }
}

static void between_act(struct between *b, struct between_side *side,
                        const struct machine_entry *entry, enum agent_action action)
{
    struct local_view *local = &side->process.local;
    if (action == AGENT_SPAWN || action == AGENT_CONTINUE) {
        between_run_process(side, side->agent.to_start);
        agent_machine_started(&side->agent, b->now);
    } else if (action == AGENT_DESTROY || action == AGENT_SHUT_DOWN) {
        between_end_process(side);
    } else if (action == AGENT_SPAWN_INCOMING) {
        *local = (struct local_view){
            .process = LOCAL_INCOMING, .epoch = entry->owner.epoch + 1, .address = "address"};
    } else if (action == AGENT_MIGRATE && !side->process.frozen) {
        local->migrating = true;
    }
    if (action == AGENT_SPAWN_INCOMING || (action == AGENT_MIGRATE && !side->process.frozen))
        memcpy(local->migration_id, entry->owner.migration.id, sizeof(local->migration_id));
}

static void between_step_agent(struct between *b, struct between_side *side)
{
    const struct host_status_record *status = &side->store.hosts[0].status;
    const struct agent_self self = {HOST, status->incarnation, status->mod, FOREVER, false, ""};
    struct local_view *local = &side->process.local;
    struct change change;
    if (status->fenced)
        return;
    between_read(b, side, &side->agent_view);
    const struct machine_entry *entry = record_view_machine(&side->agent_view, UUID);
    if (local->process == LOCAL_LIVE && !agent_machine_is_renewed(&self, entry, local) &&
        between_chance(b, 10))
        local->process = LOCAL_LOST;
    enum agent_action action =
        agent_machine_step(&self, &side->agent_view, entry, local, &side->agent, b->now, &change);
    if (action != AGENT_COMMIT) {
        between_act(b, side, entry, action);
        return;
    }
    agent_machine_outcome(&side->agent, between_commit(b, side, &change));
    store_view_copy(&side->agent_view, &side->store);
}

static bool between_place(void *opaque, const struct record_view *view,
                          const struct machine_entry *machine, char host[NAME_LIMIT + 1],
                          char reason[RECORD_TEXT_SIZE])
{
    strcpy(host, HOST);
    return !view->hosts[0].status.fenced;
}

static void between_step_manager(struct between *b, struct between_side *side)
{
    static struct manager_changes changes;
    between_read(b, side, &side->manager_view);
    manager_step(&side->manager, &side->manager_view, b->now, NULL, NULL, &changes);
    for (unsigned i = 0; i < changes.count; i++)
        between_commit(b, side, &changes.changes[i]);
}

// ---- operators and faults ----

// Fences the host, or lets it register again.
static void between_set_host(struct between_side *side, bool fenced)
{
    struct change change;
    change_clear(&change);
    change_put(&change, RECORD_HOST_STATUS, HOST)->host_status = (struct host_status_record){
        .incarnation = side->store.hosts[0].status.incarnation + !fenced, .fenced = fenced};
    between_apply(side, &change);
    side->process = (struct between_process){0};
    side->agent = (struct agent_machine){0};
    store_view_copy(&side->agent_view, &side->store);
}

// As `ferry cluster restore` does it. The backup has an offer, and no later revision is used again.
static void between_restore(struct between *b, struct between_side *side)
{
    const struct machine_entry *entry = between_entry(&side->backup);
    struct change change;
    change_clear(&change);
    change_put(&change, RECORD_MACHINE, UUID)->machine = entry->machine;
    struct owner_record *owner = &change_put(&change, RECORD_OWNER, UUID)->owner;
    *owner = entry->owner;
    owner->restored = true;
    change_remove(&change, RECORD_TOMBSTONE, UUID);
    between_apply(side, &change);
    between_set_host(side, true);
    store_view_copy(&side->api_view, &side->store);
    b->harmed = true;
}

static void between_operate(struct between *b, struct between_side *side)
{
    const struct machine_entry *entry = between_entry(&side->store);
    struct change change;
    change_clear(&change);
    if (side->store.hosts[0].status.fenced && between_chance(b, 30))
        between_set_host(side, false);
    if (!b->faulty || !entry || entry->tombstone.mod)
        return;
    const struct owner_record *owner = &entry->owner;
    if (owner_is_arriving(owner))
        store_view_copy(&side->backup, &side->store);
    if (between_chance(b, 2)) {
        between_set_host(side, true);
    } else if (between_chance(b, 3)) {
        between_end_process(side);
    } else if (between_chance(b, 1) && between_chance(b, 15)) {
        b->harmed = true;
        change_add_tombstone(&change, entry, DELETE_PRESENT_DISKS);
    } else if (between_chance(b, 1) && between_chance(b, 15) && between_entry(&side->backup)) {
        between_restore(b, side);
    } else if (owner->stage == OWNER_STARTED && !host_is_cluster(owner->host) &&
               !migration_is_under_way(owner) && owner->migration.stage != MIGRATION_DONE) {
        snprintf(side->outbound, sizeof(side->outbound), "%lu", ++b->ids);
        outbound_begin(&side->store, entry, side->other->name, side->outbound, &change);
    }
    if (change.put_count)
        between_apply(side, &change);
}

// ---- a run ----

static void between_begin_side(struct between *b, int index)
{
    struct between_side *side = &b->sides[index];
    struct change change;
    side->name = index ? "paris:" : "berlin:";
    side->other = &b->sides[!index];
    manager_init(&side->manager, between_place, NULL);
    change_clear(&change);
    settings_default(&change_put(&change, RECORD_SETTINGS, "")->settings);
    change_put(&change, RECORD_MANAGER, "");
    change_put(&change, RECORD_HOST_STATUS, HOST)->host_status.incarnation = 1;
    if (!index) {
        change_put(&change, RECORD_MACHINE, UUID)->machine.desired = DESIRED_RUNNING;
        change_put(&change, RECORD_OWNER, UUID);
    }
    record_view_apply(&side->store, &change, 1);
    side->store.revision = 1;
}

static void between_free_side(struct between_side *side)
{
    struct record_view *views[] = {&side->store, &side->backup, &side->agent_view,
                                   &side->manager_view, &side->api_view};
    for (size_t i = 0; i < sizeof(views) / sizeof(views[0]); i++)
        record_view_free(views[i]);
    for (int i = 0; i < MESSAGES; i++)
        record_view_free(&side->messages[i].view);
    manager_free(&side->manager);
}

static void between_run(struct between *b, uint64_t seed)
{
    static void (*const events[])(struct between *, struct between_side *) = {
        between_step_agent,    between_step_agent, between_step_manager, between_step_arbiter,
        between_step_outbound, between_deliver,    between_deliver,      between_copy,
        between_commit_late,   between_operate};
    *b = (struct between){.arrived = b->arrived, .returned = b->returned};
    sim_random_seed(&b->random, seed, 0);
    between_begin_side(b, 0);
    between_begin_side(b, 1);
    for (int i = 0; i < FAULTY_EVENTS + CALM_EVENTS && !b->failure; i++) {
        uint64_t choice = sim_random_below(&b->random, 2 * sizeof(events) / sizeof(events[0]));
        b->faulty = i < FAULTY_EVENTS;
        b->now += NSEC_PER_SEC;
        events[choice / 2](b, &b->sides[choice % 2]);
        between_judge(b);
    }
    if (!b->failure && !b->harmed && !between_is_in_guest(&b->sides[0]) &&
        !between_is_in_guest(&b->sides[1]))
        b->failure = "the machine doesn't run in the end";
    between_free_side(&b->sides[0]);
    between_free_side(&b->sides[1]);
}

// Returns the seed that has failed, or the one after the last.
static uint64_t between_find_failure(struct between *b, uint64_t from, uint64_t seeds)
{
    uint64_t seed = from;
    do
        between_run(b, seed);
    while (!b->failure && ++seed < from + seeds);
    if (b->failure)
        printf("# seed %lu: %s\n", seed, b->failure);
    return seed;
}

int between_play(uint64_t from, uint64_t seeds, bool mutants)
{
    static struct between b;
    struct tap tap = {0};
    for (int i = 1; mutants && i < MUTANT_COUNT; i++) {
        if (strcmp(mutant_texts[i].part, "between") != 0)
            continue;
        active_mutant = (enum mutant)i;
        uint64_t seed = between_find_failure(&b, from, seeds);
        tap_ok(&tap, b.failure, "%s (%s) is caught after %lu seeds", mutant_texts[i].name,
               mutant_texts[i].what, seed - from + 1);
    }
    if (mutants)
        return tap_end(&tap);
    between_find_failure(&b, from, seeds);
    tap_ok(&tap, !b.failure, "%lu seeds: one owner at every moment, and it runs in the end", seeds);
    tap_ok(&tap, b.arrived > seeds && b.returned > seeds / 4,
           "%lu machines have arrived, and %lu were given back after their handover", b.arrived,
           b.returned);
    return tap_end(&tap);
}
