// The health of hosts: its signs, what the manager makes of them, and machines that don't start.
#include <check.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/clock.h"
#include "cluster/agent/agent.h"
#include "cluster/heartbeat/renewal.h"
#include "cluster/manager/manager.h"
#include "cluster/manager/placer.h"
#include "cluster/records/host_health.h"
#include "cluster/records/machine_counts.h"
#include "tests/unit/run_suite.h"

#define UUID "6a0e4d6e-3a51-4a5a-9a7f-2b7c3c1d5e01"

enum { HOSTS = 3 };
static const char *const names[HOSTS] = {"a", "b", "c"};

// A cluster with one machine, in steps of half a second.
static struct {
    struct record_view view;
    struct manager manager;
    uint64_t now, reserved_at;
    struct machine_entry reserved;
    struct test_host {
        bool is_cut_off; // it runs on confirmations
        bool fails;      // the machine doesn't start there
        struct renewal_record renewal;
        struct local_view local;
        struct agent_machine machine;
        unsigned starts;
    } hosts[HOSTS];
} cluster;

static void commit(const struct change *change)
{
    ck_assert_int_eq(record_view_apply(&cluster.view, change, cluster.view.revision + 1), 0);
}

static void put(enum record_kind kind, const char *name, union record_value value)
{
    struct change change;
    change_clear(&change);
    *change_put(&change, kind, name) = value;
    commit(&change);
}

static const struct host_entry *host_of(unsigned i)
{
    return record_view_host(&cluster.view, names[i]);
}

static enum host_condition condition_of(unsigned i)
{
    return host_health_of(host_of(i)).condition;
}

static const struct machine_entry *machine(void)
{
    return record_view_machine(&cluster.view, UUID);
}

static bool place(void *opaque, const struct record_view *view, const struct machine_entry *entry,
                  char host[NAME_LIMIT + 1], char reason[RECORD_TEXT_SIZE])
{
    struct placement *placement = placer_create(view);
    struct placement_decision decision;
    // Like the manager's driver, reserve the room until the end of the step.
    if (cluster.reserved.uuid[0] && cluster.reserved_at == cluster.now)
        placer_set_machine(placement, view, &cluster.reserved);
    ck_assert_int_eq(placement_decide(placement, entry->uuid, &decision), 0);
    snprintf(host, NAME_LIMIT + 1, "%s", decision.host ? decision.host : "");
    if (host[0]) {
        cluster.reserved = *entry;
        cluster.reserved.owner.stage = OWNER_ASSIGNED;
        cluster.reserved.owner.incarnation = 1;
        strcpy(cluster.reserved.owner.host, host);
        cluster.reserved_at = cluster.now;
    }
    placement_destroy(placement);
    return host[0];
}

static const char *new_id(void *opaque)
{
    return UUID;
}

static void set_up(void)
{
    union record_value value;
    memset(&cluster, 0, sizeof(cluster));
    cluster.now = 1000 * NSEC_PER_SEC;
    manager_init(&cluster.manager, place, NULL);
    settings_default(&value.settings);
    put(RECORD_SETTINGS, "", value);
    put(RECORD_MANAGER, "", (union record_value){.manager.host = "c"});
    for (unsigned i = 0; i < HOSTS; i++) {
        put(RECORD_HOST_STATUS, names[i], (union record_value){.host_status.incarnation = 1});
        put(RECORD_HOST, names[i], (union record_value){.host = {.cpus = 4, .memory = 1000}});
        cluster.hosts[i].renewal.incarnation = 1;
    }
}

static void tear_down(void)
{
    manager_free(&cluster.manager);
    record_view_free(&cluster.view);
}

static void create_machine(const char *config_text)
{
    put(RECORD_MACHINE, UUID,
        (union record_value){.machine = {.name = "web",
                                         .desired = DESIRED_RUNNING,
                                         .cpus = 1,
                                         .memory = 100,
                                         .config_text = (char *)(uintptr_t)config_text}});
    put(RECORD_OWNER, UUID, (union record_value){0});
}

static void step_agent(unsigned i)
{
    struct test_host *host = &cluster.hosts[i];
    const struct agent_self self = {
        .host = names[i], .incarnation = 1, .deadline = UINT64_MAX / 2, .pid_ns = ""};
    struct change change;
    switch (agent_machine_step(&self, &cluster.view, machine(), &host->local, &host->machine,
                               cluster.now, &change)) {
    case AGENT_COMMIT:
        commit(&change);
        agent_machine_outcome(&host->machine, CHANGE_COMMITTED);
        break;
    case AGENT_SPAWN:
        host->starts++;
        host->local = (struct local_view){.end = END_FAILED, .failure = "no such file"};
        if (!host->fails)
            host->local = (struct local_view){
                .process = LOCAL_LIVE, .epoch = host->machine.to_start, .ran = true};
        agent_machine_started(&host->machine, cluster.now);
        break;
    default:
        break;
    }
}

static void run_for(unsigned seconds)
{
    static struct manager_changes changes;
    for (unsigned step = 0; step < 2 * seconds; step++) {
        cluster.now += NSEC_PER_SEC / 2;
        cluster.view.time_ms = cluster.now / NSEC_PER_MSEC;
        for (unsigned i = 0; i < HOSTS; i++) {
            if (cluster.hosts[i].is_cut_off) {
                manager_confirm(&cluster.manager, names[i], cluster.now);
                continue;
            }
            put(RECORD_RENEWAL, names[i],
                (union record_value){.renewal = cluster.hosts[i].renewal});
            step_agent(i);
        }
        ck_assert_int_eq(manager_observe(&cluster.manager, &cluster.view, cluster.now), 0);
        manager_step(&cluster.manager, &cluster.view, cluster.now, new_id, NULL, &changes);
        for (unsigned k = 0; k < changes.count; k++)
            commit(&changes.changes[k]);
    }
}

static void check_runs_on(unsigned i)
{
    ck_assert_str_eq(machine()->owner.host, names[i]);
    ck_assert_int_eq(cluster.hosts[i].local.process, LOCAL_LIVE);
}

static int try_to_revoke(unsigned i)
{
    struct change change;
    change_clear(&change);
    return lease_upkeep_revoke(host_of(i), &change, NULL);
}

// Without a fault, the machine would start on "a".
START_TEST(test_a_host_that_is_not_healthy_gets_no_machine)
{
    static const struct {
        struct renewal_record renewal;
        bool is_cut_off;
        enum host_condition condition;
    } cases[] = {
        {{.incarnation = 1}, false, HOST_HEALTHY},
        {{.incarnation = 1, .disk_full = true}, false, HOST_DEGRADED},
        {{.incarnation = 1, .stalled = true}, false, HOST_UNMANAGED},
        {{.incarnation = 1, .unattended = true}, false, HOST_UNMANAGED},
        {{.incarnation = 1}, true, HOST_SILENT},
    };
    char problem[HOST_PROBLEM_SIZE];
    run_for(1);
    cluster.hosts[0].renewal = cases[_i].renewal;
    cluster.hosts[0].is_cut_off = cases[_i].is_cut_off;
    run_for(11);
    ck_assert_int_eq(condition_of(0), cases[_i].condition);
    ck_assert_int_eq(host_health_describe(host_of(0), problem)[0] != 0, _i != 0);
    ck_assert_int_eq(try_to_revoke(0), cases[_i].condition >= HOST_UNMANAGED ? 0 : -EBUSY);
    create_machine(NULL);
    run_for(3);
    check_runs_on(_i ? 1 : 0);
    cluster.hosts[0].renewal = cases[0].renewal;
    cluster.hosts[0].is_cut_off = false;
    run_for(1);
    ck_assert_int_eq(condition_of(0), HOST_HEALTHY);
}
END_TEST

START_TEST(test_a_silent_host_keeps_its_machines)
{
    create_machine(NULL);
    run_for(3);
    put(RECORD_STATE, UUID, (union record_value){.state = {.state = "running", .host = "a"}});
    cluster.hosts[0].is_cut_off = true;
    run_for(9);
    ck_assert_str_eq(machine_state_of(&cluster.view, machine()), "running");
    run_for(2);
    ck_assert_str_eq(machine_state_of(&cluster.view, machine()), "unknown");
    manager_free(&cluster.manager); // a new manager has counted no silence yet
    manager_init(&cluster.manager, place, NULL);
    const uint64_t marked = host_of(0)->host.mod;
    run_for(100);
    ck_assert_uint_eq(host_of(0)->host.mod, marked);
    check_runs_on(0);
}
END_TEST

// A failed pool only counts for machines that need it, and a degraded host is better than none.
START_TEST(test_a_failed_pool_makes_a_host_the_last_resort)
{
    static char facts[] = "{\"pools\":[{\"name\":\"all\",\"path\":\"/all\",\"shared\":true}]}";
    static const char with_disk[] = "{\"disks\":[{\"path\":\"all:web\"}]}";
    for (unsigned i = 0; i < HOSTS; i++) {
        union record_value value = {.host = {.cpus = 4, .memory = 1000, .facts = facts}};
        if (i == 0 || _i == 2)
            strcpy(value.host.failed_pools, "other all");
        put(RECORD_HOST, names[i], value);
    }
    ck_assert_int_eq(condition_of(0), HOST_DEGRADED);
    create_machine(_i ? with_disk : NULL);
    run_for(3);
    check_runs_on(_i == 1 ? 1 : 0);
}
END_TEST

START_TEST(test_a_machine_leaves_hosts_on_which_it_does_not_start)
{
    cluster.hosts[0].fails = cluster.hosts[1].fails = true;
    create_machine(NULL);
    run_for(20);
    check_runs_on(2);
    ck_assert_str_eq(machine()->owner.failed_hosts, "");
    for (unsigned i = 0; i < HOSTS; i++)
        ck_assert_int_eq(condition_of(i), HOST_HEALTHY);
}
END_TEST

START_TEST(test_a_machine_leaves_for_the_host_to_which_it_is_bound_later)
{
    cluster.hosts[0].fails = true;
    create_machine(NULL);
    run_for(1);
    union record_value value = {.machine = machine()->machine};
    strcpy(value.machine.host, "c");
    put(RECORD_MACHINE, UUID, value);
    run_for(20);
    check_runs_on(2);
}
END_TEST

// Whichever host is repaired, the machine gets there.
START_TEST(test_a_machine_that_fails_everywhere_makes_no_host_sick)
{
    for (unsigned i = 0; i < HOSTS; i++)
        cluster.hosts[i].fails = true;
    create_machine(NULL);
    for (unsigned second = 0; second < 1800; second++) {
        run_for(1);
        for (unsigned i = 0; i < HOSTS; i++)
            ck_assert_int_eq(condition_of(i), HOST_HEALTHY);
    }
    ck_assert_uint_lt(cluster.hosts[0].starts, 100); // the backoff holds
    cluster.hosts[_i].fails = false;
    run_for(3600);
    check_runs_on((unsigned)_i);
    for (unsigned i = 0; i < HOSTS; i++)
        ck_assert_int_eq(condition_of(i), HOST_HEALTHY);
}
END_TEST

// Only "c" can start the machine. It is away for _i half minutes, while the others take turns.
START_TEST(test_a_host_that_comes_back_gets_a_machine_that_fails_everywhere)
{
    cluster.hosts[0].fails = cluster.hosts[1].fails = true;
    put(RECORD_HOST_STATUS, "c", (union record_value){.host_status = {.fenced = true}});
    create_machine(NULL);
    run_for(30 * (unsigned)_i);
    put(RECORD_HOST_STATUS, "c", (union record_value){.host_status.incarnation = 1});
    run_for(5);
    check_runs_on(2);
}
END_TEST

START_TEST(test_a_guest_that_crashes_stays_on_its_host)
{
    create_machine(NULL);
    for (unsigned i = 0; i < 10; i++) {
        run_for(70);
        check_runs_on(0);
        cluster.hosts[0].local = (struct local_view){0}; // killed, so without an exit record
    }
}
END_TEST

// After `ferry cluster stop`, host "c" comes back immediately, and "a" late or never.
START_TEST(test_machines_wait_for_the_hosts_of_a_stopped_cluster)
{
    union record_value value = {.host = host_of(0)->host};
    const union record_value booted = value;
    value.host.draining = value.host.stops_with_cluster = true;
    value.host.drain_incarnation = value.host.stop_incarnation = 1;
    put(RECORD_HOST, "a", value);
    create_machine(NULL);
    run_for(600); // "c" has only missed the stop, as long as "a" is on
    cluster.hosts[0].is_cut_off = true;
    run_for(40);
    ck_assert_int_eq(machine()->owner.stage, OWNER_NONE);
    cluster.hosts[0].is_cut_off = !_i;
    if (_i)
        put(RECORD_HOST, "a", booted);
    run_for(_i ? 3 : 35);
    check_runs_on(_i ? 0 : 1);
    ck_assert(!host_of(0)->host.stops_with_cluster); // so no later manager waits again
}
END_TEST

// Placed anew, the larger machine would go to "a", and take the room of the one that is bound
// there. _i: the machines have stopped with `ferry cluster stop`, or with a power failure.
START_TEST(test_machines_return_to_their_hosts)
{
    static const char large[] = "99999999-9999-4999-8999-999999999999";
    const char *const uuids[] = {UUID, large};
    for (unsigned i = 0; i < 2; i++) {
        union record_value value = {.machine = {.desired = DESIRED_RUNNING, .cpus = 1}};
        value.machine.memory = 600 + 100 * i;
        strcpy(value.machine.host, i ? "" : "a");
        put(RECORD_MACHINE, uuids[i], value);
        value = (union record_value){.owner = {.ran = true, .stopped_with_cluster = _i}};
        value.owner.stage = _i ? OWNER_NONE : OWNER_STARTED; // in the host's incarnation 0
        strcpy(_i ? value.owner.home : value.owner.host, names[i]);
        put(RECORD_OWNER, uuids[i], value);
    }
    run_for(3);
    ck_assert_str_eq(record_view_machine(&cluster.view, large)->owner.host, "b");
    check_runs_on(0);
}
END_TEST

START_TEST(test_a_manager_whose_host_shuts_down_is_relieved_at_once)
{
    struct change change;
    union record_value stopping = {.host = host_of(2)->host};
    stopping.host.stop_incarnation = 1;
    ck_assert(!manager_lead(&cluster.manager, &cluster.view, "a", "new", cluster.now, &change));
    put(RECORD_HOST, "c", stopping);
    put(RECORD_HOST, "b", stopping);
    ck_assert(!manager_lead(&cluster.manager, &cluster.view, "b", "new", cluster.now, &change));
    ck_assert(manager_lead(&cluster.manager, &cluster.view, "a", "new", cluster.now, &change));
}
END_TEST

// ferryd's lease thread would otherwise cancel the revocation immediately.
START_TEST(test_a_stalled_host_stays_revoked)
{
    struct registration registration = {.host = "a", .identity = "", .boot_id = ""};
    const struct host_status_record status = {.mod = 5, .incarnation = 1, .revoked = true};
    const struct renewal_record last = {0};
    struct change change;
    registration.is_stalled = _i;
    ck_assert_int_eq(
        renewal_register(&registration, &status, &last, &cluster.view.settings, 1, &change, NULL),
        _i ? -EAGAIN : 1);
}
END_TEST

// With _i, the machine that has stopped starts again. Otherwise it stays stopped.
START_TEST(test_a_waiting_machine_does_not_take_the_capacity_of_a_restart)
{
    static const char other[] = "6a0e4d6e-3a51-4a5a-9a7f-2b7c3c1d5e02";
    for (unsigned i = 0; i < HOSTS; i++)
        put(RECORD_HOST, names[i], (union record_value){.host = {.cpus = 4, .memory = 10}});
    create_machine("{}");
    run_for(2);
    ck_assert_str_eq(machine()->state.state, "pending");

    union record_value stopped = {
        .machine = {.name = "db", .desired = DESIRED_STOPPED, .cpus = 1, .memory = 90}};
    stopped.machine.config_text = machine()->machine.config_text;
    put(RECORD_MACHINE, other, stopped);
    put(RECORD_OWNER, other, (union record_value){.owner = {.ran = true, .home = "a"}});
    put(RECORD_STATE, other,
        (union record_value){.state = {.state = "stopped", .since_ms = cluster.view.time_ms}});
    put(RECORD_HOST, "a", (union record_value){.host = {.cpus = 4, .memory = 100}});
    run_for(2);
    stopped.machine.desired = _i ? DESIRED_RUNNING : DESIRED_STOPPED;
    put(RECORD_MACHINE, other, stopped);
    run_for(5);
    ck_assert_str_eq(record_view_machine(&cluster.view, other)->owner.host, _i ? "a" : "");
    ck_assert_str_eq(machine()->owner.host, _i ? "" : "a");
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("host health");
    TCase *tc = tcase_create("host health");
    tcase_add_checked_fixture(tc, set_up, tear_down);
    tcase_add_loop_test(tc, test_a_host_that_is_not_healthy_gets_no_machine, 0, 5);
    tcase_add_test(tc, test_a_silent_host_keeps_its_machines);
    tcase_add_loop_test(tc, test_a_failed_pool_makes_a_host_the_last_resort, 0, 3);
    tcase_add_test(tc, test_a_machine_leaves_hosts_on_which_it_does_not_start);
    tcase_add_test(tc, test_a_machine_leaves_for_the_host_to_which_it_is_bound_later);
    tcase_add_loop_test(tc, test_a_machine_that_fails_everywhere_makes_no_host_sick, 0, HOSTS);
    tcase_add_loop_test(tc, test_a_host_that_comes_back_gets_a_machine_that_fails_everywhere, 1, 9);
    tcase_add_test(tc, test_a_guest_that_crashes_stays_on_its_host);
    tcase_add_loop_test(tc, test_machines_wait_for_the_hosts_of_a_stopped_cluster, 0, 2);
    tcase_add_loop_test(tc, test_machines_return_to_their_hosts, 0, 2);
    tcase_add_test(tc, test_a_manager_whose_host_shuts_down_is_relieved_at_once);
    tcase_add_loop_test(tc, test_a_stalled_host_stays_revoked, 0, 2);
    tcase_add_loop_test(tc, test_a_waiting_machine_does_not_take_the_capacity_of_a_restart, 0, 2);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
