// Random clusters with strict rules, run by the real manager. Machines are created, started,
// stopped and migrated, hosts are drained and lost, and migrations fail. Whenever the cluster has
// settled, the rules hold, and no group stays down or on a drained host if one host has room for
// it.
#include <check.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/text/text_list.h"
#include "cluster/manager/manager.h"
#include "cluster/manager/placer.h"
#include "cluster/records/machine_counts.h"
#include "cluster/records/usage.h"
#include "tests/unit/run_suite.h"

enum { HOSTS = 4, MACHINES = 10, CLUSTERS = 700, EVENTS = 25, STEPS_LIMIT = 100, NONE = -1 };

struct plan {
    char name[8], rules[200];
    int with, away; // the machines that its rules name, or NONE
    int label;      // its host must have the label "x", unless this is 0
    uint64_t memory;
};

static const char *const host_names[HOSTS] = {"a", "b", "c", "d"};
static struct plan plans[MACHINES];
static struct record_view view;
static struct manager manager;
static struct manager_changes changes;
static struct placement *placement;
static unsigned seed, first_seed, gathered;
static uint64_t now;

static int random_below(int limit)
{
    return rand_r(&seed) % limit;
}

// ---- the store ----

static void apply(struct change *change)
{
    ck_assert_int_eq(record_view_apply(&view, change, view.revision + 1), 0);
}

static bool is_current(const struct change *change)
{
    for (unsigned i = 0; i < change->compare_count; i++) {
        const struct change_compare *compare = &change->compares[i];
        const struct machine_entry *entry = record_view_machine(&view, compare->key.name);
        if ((compare->key.kind == RECORD_MACHINE && entry->machine.mod != compare->mod) ||
            (compare->key.kind == RECORD_OWNER && entry->owner.mod != compare->mod))
            return false;
    }
    return true;
}

static const struct machine_entry *entry_of(int machine)
{
    return machine == NONE ? NULL : record_view_machine(&view, plans[machine].name);
}

static void put_owner(const struct machine_entry *entry, struct owner_record owner)
{
    struct change change;
    change_clear(&change);
    change_put(&change, RECORD_OWNER, entry->uuid)->owner = owner;
    usage_follow(&view, &change, NULL);
    apply(&change);
}

static void put_machine(const char *uuid, struct machine_record machine)
{
    struct change change;
    change_clear(&change);
    change_put(&change, RECORD_MACHINE, uuid)->machine = machine;
    if (!record_view_machine(&view, uuid))
        change_put(&change, RECORD_OWNER, uuid)->owner.usage.since_ms = 1;
    apply(&change);
}

static void put_host(int index, struct host_record host, struct host_status_record status)
{
    struct change change;
    change_clear(&change);
    change_put(&change, RECORD_HOST, host_names[index])->host = host;
    change_put(&change, RECORD_HOST_STATUS, host_names[index])->host_status = status;
    apply(&change);
}

// ---- the manager's driver ----

static bool place(void *opaque, const struct record_view *shown, const struct machine_entry *entry,
                  char host[NAME_LIMIT + 1], char reason[RECORD_TEXT_SIZE])
{
    return placer_place(placement, shown, entry, host, reason, &(bool){0});
}

static bool fits(void *opaque, const struct record_view *shown, const struct machine_entry *entry,
                 const char *host)
{
    return placer_reserve_target(placement, entry, host);
}

static unsigned gather(void *opaque, const struct record_view *shown,
                       struct placement_request *requests, unsigned limit)
{
    const unsigned count = placement_gather(placement, shown->time_ms, requests, limit);
    gathered += count;
    return count;
}

static const char *new_id(void *opaque)
{
    return "id";
}

static bool step_manager(void)
{
    ck_assert(placer_update(placement, &view));
    placement_reserve_for_followers(placement);
    manager_step(&manager, &view, now, new_id, NULL, &changes);
    for (unsigned i = 0; i < changes.count; i++)
        if (is_current(&changes.changes[i]))
            apply(&changes.changes[i]);
    return changes.count;
}

// ---- the agents ----

// Returns whether the machine's agent has had something to do.
static bool step_agent(const struct machine_entry *entry, bool is_troubled)
{
    struct owner_record owner = entry->owner;
    const struct host_entry *target = record_view_host(&view, owner.migration.target);
    if (owner.stage == OWNER_NONE || record_view_owner_is_over(&view, &owner))
        return false;
    if (entry->machine.desired == DESIRED_STOPPED) {
        owner = (struct owner_record){.epoch = owner.epoch, .ran = true, .usage = owner.usage};
    } else if (owner.stage == OWNER_ASSIGNED) {
        owner.stage = OWNER_STARTED;
        owner.epoch++;
    } else if (!migration_is_under_way(&owner)) {
        return false;
    } else if (target->status.fenced || (is_troubled && !random_below(4))) {
        migration_abort(&owner.migration, "it has failed");
    } else {
        strcpy(owner.host, target->name);
        owner.incarnation = target->status.incarnation;
        owner.epoch++;
        owner.migration = (struct migration_record){0};
    }
    if (random_below(2)) // agents take their time
        put_owner(entry, owner);
    return true;
}

static bool step_all(bool is_troubled)
{
    now += UINT64_C(11000000000);
    view.time_ms += 121000; // every rest is over
    bool is_busy = step_manager();
    view.time_ms++;
    for (size_t i = 0; i < view.machine_count; i++)
        is_busy |= step_agent(&view.machines[i], is_troubled);
    return is_busy;
}

// ---- events ----

// Machines are named at random, so that the manager meets a group's members in any order.
static void plan_machines(void)
{
    for (int i = 0; i < MACHINES; i++) {
        struct plan *plan = &plans[i];
        char rules[100] = "", name[sizeof(plan->name)];
        *plan = (struct plan){.with = i && random_below(2) ? random_below(i) : NONE,
                              .away = i && !random_below(8) ? random_below(i) : NONE,
                              .label = !random_below(8),
                              .memory = 1 + (uint64_t)random_below(4)};
        snprintf(name, sizeof(name), "%c%c", 'a' + random_below(26), '0' + i);
        strcpy(plan->name, name);
        if (plan->with != NONE)
            text_list_add(rules, sizeof(rules), ",", "{\"with\":\"%s:%s\"}",
                          random_below(3) ? "machine" : "label", plans[plan->with].name);
        if (plan->away != NONE)
            text_list_add(rules, sizeof(rules), ",", "{\"away\":\"machine:%s\"}",
                          plans[plan->away].name);
        snprintf(plan->rules, sizeof(plan->rules),
                 "{\"labels\":[\"%s\"],\"host_labels\":[%s],\"rules\":[%s]}", name,
                 plan->label ? "\"x\"" : "", rules);
    }
}

static void start_or_stop(int machine)
{
    const struct machine_entry *entry = entry_of(machine);
    struct machine_record record = {
        .cpus = 1, .memory = plans[machine].memory, .placement = plans[machine].rules};
    strcpy(record.name, plans[machine].name);
    const bool stops = entry && entry->machine.desired == DESIRED_RUNNING && random_below(2);
    record.desired = stops ? DESIRED_STOPPED : DESIRED_RUNNING;
    put_machine(record.name, record);
}

static void migrate(const struct machine_entry *entry)
{
    struct placement_decision decision;
    if (!entry || !machine_may_migrate_live(&view, entry))
        return;
    ck_assert(placer_update(placement, &view));
    ck_assert_int_eq(placement_decide(placement, entry->uuid, &decision), 0);
    if (!decision.host)
        return;
    struct machine_record record = entry->machine;
    strcpy(record.migrate_to, decision.host);
    strcpy(record.migrate_reason, "it doesn't wait for its target");
    put_machine(entry->uuid, record);
}

static void change_host(int index)
{
    struct host_entry entry = view.hosts[index];
    if (entry.status.fenced)
        entry.status = (struct host_status_record){.incarnation = entry.status.incarnation + 1};
    else if (entry.host.draining || random_below(2))
        entry.host.draining = !entry.host.draining;
    else
        entry.status.fenced = true;
    put_host(index, entry.host, entry.status);
}

static void cause_event(void)
{
    const int kind = random_below(10);
    if (kind < 6)
        start_or_stop(random_below(MACHINES));
    else if (kind < 7)
        migrate(entry_of(random_below(MACHINES)));
    else
        change_host(random_below(HOSTS));
}

// ---- what must hold ----

static bool should_run(int machine)
{
    return entry_of(machine) && entry_of(machine)->machine.desired == DESIRED_RUNNING;
}

// Returns the index of the machine's host, or NONE.
static int host_of(int machine)
{
    const struct machine_entry *entry = entry_of(machine);
    if (!entry || entry->owner.stage != OWNER_STARTED ||
        record_view_owner_is_over(&view, &entry->owner))
        return NONE;
    return entry->owner.host[0] - 'a';
}

// Returns the machine's group as a set of bits.
static unsigned group_of(int machine, bool only_running)
{
    unsigned group = 1u << machine;
    for (int round = 0; round < MACHINES * MACHINES; round++) {
        const int one = round % MACHINES, other = plans[one].with;
        if (!should_run(one) || !should_run(other) ||
            (only_running && (host_of(one) == NONE || host_of(other) == NONE)))
            continue;
        if (group & (1u << one | 1u << other))
            group |= 1u << one | 1u << other;
    }
    return group;
}

static bool host_takes(int host, unsigned group)
{
    const struct host_entry *entry = &view.hosts[host];
    uint64_t memory = 0;
    for (int i = 0; i < MACHINES; i++) {
        const int away = plans[i].away;
        const bool is_member = group >> i & 1;
        if (!is_member && host_of(i) != host)
            continue;
        memory += plans[i].memory;
        if (is_member && plans[i].label && host % 2)
            return false;
        if (away != NONE && (group >> away & 1 || host_of(away) == host))
            return false;
    }
    return !entry->host.draining && !entry->status.fenced && memory <= entry->host.memory;
}

static bool any_host_takes(unsigned group)
{
    for (int host = 0; host < HOSTS; host++)
        if (host_takes(host, group))
            return true;
    return false;
}

static void check_machine(int machine, bool was_calm)
{
    const struct plan *plan = &plans[machine];
    const int host = host_of(machine);
    if (host == NONE) {
        ck_assert_msg(!should_run(machine) || !any_host_takes(group_of(machine, false)),
                      "seed %u: %s stays down", first_seed, plan->name);
        return;
    }
    const bool has_capacity = any_host_takes(group_of(machine, true));
    ck_assert_msg(!view.hosts[host].host.draining || !has_capacity ||
                      entry_of(machine)->owner.migration.tries == DRAIN_TRIES_LIMIT,
                  "seed %u: %s stays on a drained host", first_seed, plan->name);
    ck_assert_msg(!plan->label || host % 2 == 0, "seed %u: %s lacks its label", first_seed,
                  plan->name);
    ck_assert_msg(host_of(plan->away) != host, "seed %u: %s isn't away", first_seed, plan->name);
    // If migrations fail, or events overtake them, the room for a group can be gone.
    ck_assert_msg(host_of(plan->with) == NONE || host_of(plan->with) == host ||
                      (!was_calm && !has_capacity),
                  "seed %u: %s isn't with its partner", first_seed, plan->name);
}

static void settle(bool was_calm)
{
    int steps = 0;
    while (step_all(false))
        ck_assert_msg(++steps < STEPS_LIMIT, "seed %u: the cluster doesn't settle", first_seed);
    for (int i = 0; i < MACHINES; i++)
        check_machine(i, was_calm);
}

static void create_cluster(void)
{
    record_view_init(&view);
    view.settings = (struct settings_record){.mod = 1, .lease_ns = UINT64_C(10000000000)};
    view.manager.mod = view.revision = view.time_ms = 1;
    for (int i = 0; i < HOSTS; i++)
        put_host(i,
                 (struct host_record){.cpus = 16,
                                      .memory = 6 + (uint64_t)random_below(10),
                                      .facts = i % 2 ? (char[]){"{}"}
                                                     : (char[]){"{\"labels\":[\"x\"]}"}},
                 (struct host_status_record){.incarnation = 1});
    placement = placer_create(&view);
    manager_init(&manager, place, NULL);
    manager.fits = fits;
    manager.gather = gather;
}

static void destroy_cluster(void)
{
    manager_free(&manager);
    placement_destroy(placement);
    record_view_free(&view);
}

static void run_cluster(bool is_calm)
{
    create_cluster();
    plan_machines();
    for (int event = 0; event < EVENTS; event++) {
        cause_event();
        for (int i = is_calm ? 0 : random_below(4); i > 0; i--)
            step_all(true);
        if (is_calm || !random_below(3))
            settle(is_calm);
    }
    destroy_cluster();
}

START_TEST(test_rules_hold_in_a_settled_cluster)
{
    for (first_seed = 1; first_seed <= CLUSTERS; first_seed++) {
        seed = first_seed;
        run_cluster(_i == 0);
    }
    ck_assert_uint_gt(gathered, CLUSTERS / 10);
}
END_TEST

static void request_drain(void)
{
    struct host_entry entry = view.hosts[0];
    entry.host.draining = true;
    entry.host.drain_revision = view.revision;
    put_host(0, entry.host, entry.status);
}

START_TEST(test_a_new_drain_tries_again)
{
    const struct owner_record given_up = {
        .stage = OWNER_STARTED,
        .host = "a",
        .incarnation = 1,
        .migration = {.stage = MIGRATION_ABORTED, .target = "b", .tries = DRAIN_TRIES_LIMIT}};
    create_cluster();
    put_machine("m", (struct machine_record){.desired = DESIRED_RUNNING, .cpus = 1, .memory = 1});
    request_drain();
    put_owner(&view.machines[0], given_up);
    ck_assert(!step_all(false));
    request_drain();
    step_manager();
    ck_assert(migration_is_under_way(&view.machines[0].owner));
    ck_assert_uint_eq(view.machines[0].owner.migration.tries, 1);
    destroy_cluster();
}
END_TEST

static void put_running(const char *name, const char *host, bool is_bound, char *rules)
{
    struct machine_record machine = {
        .desired = DESIRED_RUNNING, .cpus = 1, .memory = 1, .placement = rules};
    struct owner_record owner = {.stage = OWNER_STARTED, .incarnation = 1};
    strcpy(machine.name, name);
    strcpy(machine.host, is_bound ? host : "");
    strcpy(owner.host, host);
    put_machine(name, machine);
    put_owner(record_view_machine(&view, name), owner);
}

enum { VIOLATIONS_SIZE = 200 };

// The machine "db" is bound to host "a". Each case adds the machine "app".
static const struct {
    const char *host, *placement, *expected;
    bool is_bound;
} violations[] = {
    {"b", "{\"rules\":[{\"with\":\"machine:db\"}]}", "", false}, // the manager repairs this one
    {"b", "{\"rules\":[{\"with\":\"machine:db\"}]}", "app with db", true},
    {"a", "{\"rules\":[{\"away\":\"machine:db\"}]}", "app away from db", false},
    {"b", "{\"rules\":[{\"away\":\"machine:db\"}]}", "", false},
    {"a", "{\"rules\":[{\"away\":\"machine:db\",\"strict\":false}]}", "", false},
    {"a", "{\"rules\":[{\"away\":\"label:sql\"}]}", "app away from db", false},
    {"b", "{\"labels\":[\"sql\"],\"rules\":[{\"away\":\"label:sql\"}]}", "", false},
    {"a", "{\"rules\":[{\"away\":\"host:a\"}]}", "app away from a", false},
    {"a", "{\"rules\":[{\"with\":\"host:b\"}]}", "app with b", false},
    {"b", "{\"rules\":[{\"with\":\"host:b\"}]}", "", false},
    {"a", "{\"host_labels\":[\"gpu\"]}", "app on a host with gpu", false},
    {"a", "{\"nets\":[\"lan\"]}", "app on a host with lan", false},
};

static void add_violation(void *text, const char *name, const char *relation, const char *object)
{
    text_list_add(text, VIOLATIONS_SIZE, ", ", "%s %s %s", name, relation, object);
}

START_TEST(test_violated_rules_are_found)
{
    char labels[] = "{\"labels\":[\"sql\"]}", rules[200], found[VIOLATIONS_SIZE] = "";
    strcpy(rules, violations[_i].placement);
    create_cluster();
    put_running("db", "a", true, labels);
    put_running("app", violations[_i].host, violations[_i].is_bound, rules);
    ck_assert(placer_update(placement, &view));
    placement_visit_violations(placement, NULL, add_violation, found);
    ck_assert_str_eq(found, violations[_i].expected);
    destroy_cluster();
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("groups");
    TCase *tc = tcase_create("groups");
    tcase_set_timeout(tc, 300);
    tcase_add_loop_test(tc, test_rules_hold_in_a_settled_cluster, 0, 2);
    tcase_add_test(tc, test_a_new_drain_tries_again);
    tcase_add_loop_test(tc, test_violated_rules_are_found, 0,
                        sizeof(violations) / sizeof(violations[0]));
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
