// Room for a failure, and balancing (cluster/placement/capacity.h, load.h, balance.h).
#include <check.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/text/text_list.h"
#include "cluster/api/balance/load_meter.h"
#include "cluster/records/loads.h"
#include "tests/unit/placement_parts.h"
#include "tests/unit/run_suite.h"

enum { MINUTE = 60 * 1000, NOW = 1000 * MINUTE, HOSTS = 3, TEXT_SIZE = 1000 };

static const char *const names[HOSTS] = {"a", "b", "c"};
static struct placement *p;
static struct load_machine loads[HOSTS][8];
static struct balance_report reports[HOSTS];
static struct balance_plan plan;

static void set_host(struct placement_host h)
{
    ck_assert_int_eq(placement_set_host(p, &h), 0);
}

// Three idle hosts with 8 CPUs and 32 GiB.
static void set_up(void)
{
    p = placement_create(8000);
    for (int i = 0; i < HOSTS; i++) {
        set_host(host(names[i]));
        reports[i] = (struct balance_report){
            names[i],
            {.cpus = 8000, .memory = 64 * GIB, .memory_available = 48 * GIB, .machines = loads[i]}};
    }
}

static void tear_down(void)
{
    placement_destroy(p);
}

static struct placement_machine running(const char *id, const char *on, uint64_t gib)
{
    return (struct placement_machine){.id = id,
                                      .host = on,
                                      .cpus = 4,
                                      .memory = gib * GIB,
                                      .traits = {.should_run = true,
                                                 .runs = on,
                                                 .may_balance = true,
                                                 .restart_cpus = 4,
                                                 .restart_memory = gib * GIB}};
}

static void set(struct placement_machine m)
{
    ck_assert_int_eq(placement_set_machine(p, &m), 0);
}

// ---- room ----

static void note_loss(void *text, const struct capacity_loss *loss)
{
    for (unsigned i = 0; i < loss->stranded_count; i++)
        text_list_add(text, TEXT_SIZE, " ", "%s:%s%s", loss->host, loss->stranded[i].name,
                      loss->stranded[i].is_bound ? "(bound)" : "");
}

// Plays twice, because a loss must leave no trace.
static const char *stranded(void)
{
    static char text[TEXT_SIZE];
    char again[TEXT_SIZE] = "";
    struct placement *copy = placement_copy(p);
    text[0] = 0;
    ck_assert_int_eq(capacity_anticipate(copy), 0);
    ck_assert_int_eq(capacity_simulate_losses(copy, note_loss, text), 0);
    ck_assert_int_eq(capacity_simulate_losses(copy, note_loss, again), 0);
    ck_assert_str_eq(text, again);
    placement_destroy(copy);
    return text;
}

static int admit(struct placement_machine m)
{
    char reason[CAPACITY_REASON_SIZE];
    struct placement *copy = placement_copy(p);
    ck_assert_int_eq(placement_set_machine(copy, &m), 0);
    int r = capacity_admit(copy, m.id, reason);
    placement_destroy(copy);
    return r;
}

START_TEST(test_fragmented_memory_does_not_count)
{
    set(running("db", "a", 19));
    set(running("b1", "b", 10));
    set(running("c1", "c", 10));
    ck_assert_str_eq(stranded(), "");
    set(running("b2", "b", 9));
    set(running("c2", "c", 9));
    ck_assert_str_eq(stranded(), "a:db");
}
END_TEST

START_TEST(test_local_disks_depend_on_the_source_of_a_migration)
{
    struct placement_machine db = running("db", "a", 1), web = running("web", "a", 1);
    db.migrating_to = web.migrating_to = "c";
    db.disks_on = "a";
    set(db);
    set(web);
    ck_assert_str_eq(stranded(), "a:db(bound) c:db(bound)");
}
END_TEST

START_TEST(test_priority_then_size_decides_who_stays_down)
{
    struct placement_machine small = running("small", "a", 10);
    set(running("large", "a", 12));
    set(small);
    set(running("b1", "b", 20));
    struct placement_machine full = running("c1", "c", 32);
    full.only_on = "c";
    set(full);
    ck_assert_str_eq(stranded(), "a:small b:b1 c:c1(bound)");
    small.traits.priority = 1;
    set(small);
    ck_assert_str_eq(stranded(), "a:large b:b1 c:c1(bound)");
}
END_TEST

START_TEST(test_a_loss_follows_rules_pools_and_the_next_start)
{
    static const char *const db[] = {"db", NULL}, *const fast[] = {"fast", NULL};
    const struct placement_rule apart = {PLACEMENT_LABEL, "db", .away = true, .strict = true};
    struct placement_machine m = running("m", "a", 1);
    m.cpu_id = "only a migration needs the same CPU";
    set(m);
    ck_assert_str_eq(stranded(), "");
    m.pools = fast;
    set(m);
    ck_assert_str_eq(stranded(), "a:m");
    struct placement_host b = host("b");
    b.pools = fast;
    set_host(b);
    ck_assert_str_eq(stranded(), "");
    b.failed_pools = fast;
    set_host(b);
    ck_assert_str_eq(stranded(), "a:m");
    m.pools = NULL;
    m.traits.restart_memory = 33 * GIB;
    set(m);
    ck_assert_str_eq(stranded(), "a:m");
    m.disks_on = "a";
    set(m);
    ck_assert_str_eq(stranded(), "a:m(bound)");
    placement_remove_machine(p, "m");
    for (int i = 0; i < HOSTS; i++) {
        m = running(names[i], i < 2 ? names[i] : NULL, 1);
        m.labels = db;
        m.rules = &apart;
        m.rule_count = 1;
        ck_assert_int_eq(admit(m), i < 2 ? 0 : -ENOSPC);
        set(m);
    }
    ck_assert_str_eq(stranded(), "a:a b:b c:c");
    ck_assert_int_eq(admit(running("other", NULL, 1)), 0); // it makes nothing worse
}
END_TEST

START_TEST(test_machines_that_wait_count_for_admission)
{
    set(running("1", NULL, 20));
    ck_assert_int_eq(admit(running("2", NULL, 20)), 0);
    set(running("2", NULL, 20));
    ck_assert_int_eq(admit(running("3", NULL, 20)), -ENOSPC);
    ck_assert_int_eq(admit(running("3", NULL, 12)), 0);
    ck_assert_int_eq(admit(running("3", NULL, 40)), -ENOSPC);
}
END_TEST

// Loses the host "0" as the manager would, and lists who stays down.
static void lose_for_real(struct placement_host lost, unsigned count, char text[TEXT_SIZE])
{
    struct placement_decision decision;
    char id[16];
    lost.healthy = false;
    set_host(lost);
    for (unsigned pass = 0; pass < 2; pass++) {
        for (unsigned i = 0; i < count; i++) {
            snprintf(id, sizeof(id), "m%02u", i);
            decision.host = NULL;
            if (pass)
                placement_decide(p, id, &decision);
            if (decision.host)
                placement_reserve_group(p, id, &decision);
            placement_set_machine_host(p, id, decision.host, NULL);
            if (pass && !decision.host)
                text_list_add(text, TEXT_SIZE, " ", "0:%s", id);
        }
    }
}

static void note_first_loss(void *text, const struct capacity_loss *loss)
{
    if (strcmp(loss->host, "0") == 0)
        note_loss(text, loss);
}

// The check skips decisions whose outcome is certain. That must never change its answer.
START_TEST(test_the_check_agrees_with_a_real_loss)
{
    static const char *const hosts[] = {"0", "1", "2", "3", "4", "5", "6", "7"};
    static const char *const labels[][2] = {{"k"}, {"l"}, {"m00"}, {"m05"}, {"n"}, {"o"}};
    unsigned seed = 1, with_stranded = 0;
    for (int round = 0; round < 1000; round++) {
        char foreseen[TEXT_SIZE] = "", real[TEXT_SIZE] = "", id[16];
        const unsigned lost = 1 + rand_r(&seed) % 4, host_count = 2 + rand_r(&seed) % 7;
        placement_destroy(p);
        p = placement_create(8000);
        for (unsigned i = 0; i < host_count; i++)
            set_host(host(hosts[i]));
        for (unsigned i = 0; i < lost + host_count; i++) {
            const char *value = labels[rand_r(&seed) % 6][0];
            const struct placement_rule rule = {value[1] ? PLACEMENT_MACHINE : PLACEMENT_LABEL,
                                                value, .away = rand_r(&seed) % 4, .strict = true};
            snprintf(id, sizeof(id), "m%02u", i);
            struct placement_machine m =
                running(id, hosts[i < lost ? 0 : 1 + i % (host_count - 1)], 1 + rand_r(&seed) % 24);
            m.traits.priority = -(int32_t)i;
            m.labels = labels[rand_r(&seed) % 2];
            m.rules = &rule;
            m.rule_count = rand_r(&seed) % 4 == 0;
            set(m);
        }
        ck_assert_int_eq(capacity_simulate_losses(p, note_first_loss, foreseen), 0);
        lose_for_real(host("0"), lost, real);
        ck_assert_str_eq(foreseen, real);
        with_stranded += real[0] != 0;
    }
    ck_assert(with_stranded > 100 && with_stranded < 900);
}
END_TEST

// ---- load ----

START_TEST(test_only_lasting_waits_on_a_full_host_are_suffering)
{
    struct load_machine one = {"1", .demand = 7900}; // busy, but served
    struct load_host sample = {.cpus = 8000, .machines = &one, .machine_count = 1}, load = {0};
    load_add_sample(&load, &sample, 10000, MINUTE);
    ck_assert_uint_eq(load.suffered_ms, 0);
    one = (struct load_machine){"1", .demand = 2000, .waited = 1000}; // pinned to one CPU
    load_add_sample(&load, &sample, 10000, MINUTE);
    ck_assert_uint_eq(load.suffered_ms, 0);
    for (int i = 0; i < 40; i++) { // 20 s of each minute
        one = (struct load_machine){"1", .demand = 16000, .waited = i % 6 < 2 ? 8000 : 0};
        load_add_sample(&load, &sample, 10000, MINUTE);
        ck_assert_uint_lt(load.suffered_ms, MINUTE / 2);
    }
    one.waited = 8000;
    for (int i = 0; i < 6; i++)
        load_add_sample(&load, &sample, 10000, MINUTE);
    ck_assert_uint_ge(load.suffered_ms, MINUTE);
    one.id[0] = '2'; // the first machine has left
    load_add_sample(&load, &sample, 10000, MINUTE);
    ck_assert_uint_lt(load.suffered_ms, MINUTE / 2);
    load_free(&load);
}
END_TEST

START_TEST(test_waiting_for_a_cap_does_not_count)
{
    static const struct {
        int machine_cap, vcpu_cap, throttled, used, demand;
    } cases[] = {{0, 0, 0, 300, 1000},  {300, 0, 0, 300, 300}, {0, 300, 0, 290, 290},
                 {500, 0, 0, 300, 500}, {0, 0, 700, 300, 300}, {0, 0, 0, 90000, 1000}};
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        json_auto_t *now = json_pack("{s:{s:i, s:i}, s:[{s:i, s:i, s:i, s:i}]}", "cpu", "cap",
                                     cases[i].machine_cap, "throttled", cases[i].throttled, "vcpus",
                                     "cap", cases[i].vcpu_cap, "cpu_ns", cases[i].used,
                                     "run_delay_ns", 200, "ferry_steal_ns", 500);
        ck_assert_uint_eq(load_meter_compare(NULL, now, 1000).demand, cases[i].demand);
    }
}
END_TEST

START_TEST(test_reports_of_other_hosts_are_not_trusted)
{
    struct load_host load;
    ck_assert_int_eq(loads_decode("{\"cpus\": -1}", &load), -EBADMSG);
    ck_assert_int_eq(loads_decode(NULL, &load), -EBADMSG);
    ck_assert_int_eq(
        loads_decode("{\"cpus\": 1, \"machines\": {\"b\": [5, 9999999999999], \"a\": 1}}", &load),
        0);
    ck_assert_uint_eq(load_find_machine(&load, "b")->waited, 5);
    load_free(&load);
}
END_TEST

// ---- balancing ----

static void add_busy(struct placement_machine m, uint32_t demand)
{
    struct load_host *load = &reports[m.host[0] - 'a'].load;
    struct load_machine *added = &load->machines[load->machine_count++];
    *added = (struct load_machine){.demand = demand, .usual = demand};
    snprintf(added->id, sizeof(added->id), "%s", m.id);
    load_sort_machines(load);
    if (load_demand(load) > load->cpus) {
        load->suffered_ms = MINUTE;
        load->machines[0].waited = (uint32_t)load_demand(load) - load->cpus;
    }
    set(m);
}

static const char *moves(const char *refill)
{
    static char text[TEXT_SIZE];
    const struct balance_question question = {reports, HOSTS, NOW, MINUTE, refill};
    struct placement *copy = placement_copy(p);
    text[0] = 0;
    ck_assert_int_eq(capacity_anticipate(copy), 0);
    ck_assert_int_eq(balance_plan(copy, &question, &plan), 0);
    for (unsigned i = 0; i < plan.move_count; i++)
        text_list_add(text, sizeof(text), " ", "%s>%s", plan.moves[i].id, plan.moves[i].to);
    placement_destroy(copy);
    return text;
}

// Only x and y matter, and only b has idle CPUs.
static void overload_a(void)
{
    struct placement_machine fixed = running("fixed", "a", 1);
    fixed.traits.may_balance = false;
    add_busy(fixed, 3000);
    add_busy(running("x", "a", 1), 4000);
    add_busy(running("y", "a", 1), 3000);
    add_busy(running("z", "c", 1), 6000);
}

static void assert_stays(const char *obstacle)
{
    ck_assert_str_eq(moves(NULL), "");
    ck_assert_msg(strstr(plan.overloads[0].obstacle, obstacle), "%s", plan.overloads[0].obstacle);
}

START_TEST(test_uneven_hosts_are_left_alone)
{
    add_busy(running("x", "a", 8), 4000);
    add_busy(running("y", "a", 8), 4000);
    ck_assert_str_eq(moves(NULL), "");
    ck_assert_uint_eq(plan.overload_count, 0);
}
END_TEST

START_TEST(test_one_move_ends_the_suffering)
{
    overload_a();
    ck_assert_str_eq(moves(NULL), "x>b");
    ck_assert_str_eq(plan.moves[0].reason,
                     "guests on host 'a' are waiting for a CPU 20% of the time");
    reports[0].load.suffered_ms--;
    ck_assert_str_eq(moves(NULL), "");
}
END_TEST

START_TEST(test_no_target_begins_to_suffer)
{
    overload_a();
    reports[1].load.others = 4500;
    ck_assert_str_eq(moves(NULL), "y>b");
    reports[1].load.others = 5500;
    assert_stays("enough idle CPUs");
    reports[1].load.others = 0;
    struct placement_host b = host("b");
    b.is_last_resort = true;
    set_host(b);
    assert_stays("enough idle CPUs");
    set_host(host("b"));
    reports[1].load.memory_available = 10 * GIB;
    assert_stays("and memory");
    reports[1].load = (struct load_host){0};
    assert_stays("is known");
}
END_TEST

START_TEST(test_a_lone_guest_does_not_circle)
{
    for (int i = 0; i < HOSTS; i++) {
        reports[i].load.cpus = 1000;
        reports[i].load.others = 120;
    }
    add_busy(running("x", "a", 1), 1000);
    assert_stays("enough idle CPUs");
}
END_TEST

START_TEST(test_a_machine_rests)
{
    struct placement_machine x = running("x", "a", 1);
    overload_a();
    x.traits.balanced_ms = NOW - 59 * MINUTE;
    set(x);
    ck_assert_str_eq(moves(NULL), "y>b");
    x.traits.balanced_ms = NOW - 60 * MINUTE;
    set(x);
    ck_assert_str_eq(moves(NULL), "x>b");
    x.requested_to = "b";
    set(x);
    assert_stays("already migrating");
}
END_TEST

START_TEST(test_a_machine_on_its_way_counts_on_its_target)
{
    overload_a();
    struct placement_machine z = running("z", "c", 1);
    z.migrating_to = "b";
    set(z);
    ck_assert_str_eq(moves(NULL), "x>c");
}
END_TEST

START_TEST(test_rules_count)
{
    static const char *const label[] = {"l", NULL};
    struct placement_rule rule = {PLACEMENT_HOST, "a", .strict = false};
    struct placement_machine x = running("x", "a", 1), y = running("y", "a", 1);
    overload_a();
    x.rules = &rule;
    x.rule_count = 1;
    y.labels = label;
    set(x);
    set(y);
    ck_assert_str_eq(moves(NULL), "y>b");
    rule = (struct placement_rule){PLACEMENT_LABEL, "l", .strict = true};
    set(x);
    ck_assert_str_eq(moves(NULL), "x>b y>b");
}
END_TEST

// An idle machine migrates with the busy one that it must be with, and can also hold it back.
START_TEST(test_a_group_moves_as_a_whole)
{
    const struct placement_rule rule = {PLACEMENT_MACHINE, "x", .strict = true};
    struct placement_machine follower = running("idle", "a", 1), y = running("y", "a", 1);
    overload_a();
    y.traits.may_balance = false;
    set(y);
    follower.rules = &rule;
    follower.rule_count = 1;
    add_busy(follower, 0);
    ck_assert_str_eq(moves(NULL), "x>b idle>b");
    follower.only_on = "a";
    set(follower);
    assert_stays("no other eligible host");
}
END_TEST

START_TEST(test_local_disks_move_last_and_late)
{
    const struct placement_space pool = {"p", 1000 * GIB}, disk = {"p", 100 * GIB};
    struct placement_host b = host("b");
    b.space = &pool;
    b.space_count = 1;
    set_host(b);
    overload_a();
    struct placement_machine x = running("x", "a", 1), y = running("y", "a", 1);
    x.disks_on = "a";
    x.copies = &disk;
    x.copy_count = 1;
    set(x);
    reports[0].load.suffered_ms = 20 * MINUTE;
    ck_assert_str_eq(moves(NULL), "y>b");
    y.traits.may_balance = false;
    set(y);
    ck_assert_str_eq(moves(NULL), "x>b");
    reports[0].load.suffered_ms = 15 * MINUTE;
    assert_stays("copying local disks");
}
END_TEST

START_TEST(test_no_move_takes_capacity)
{
    overload_a();
    set(running("z", "c", 32)); // only fits on b while that is empty
    assert_stays("failover capacity");
}
END_TEST

START_TEST(test_memory_pressure)
{
    add_busy(running("large", "a", 16), 0);
    add_busy(running("enough", "a", 8), 0);
    add_busy(running("small", "a", 1), 0);
    reports[0].load.suffered_ms = MINUTE;
    reports[0].load.memory_stalls = 300;
    ck_assert_str_eq(moves(NULL), ""); // the limit of some cgroup
    reports[0].load.memory_available = 2 * GIB;
    ck_assert_str_eq(moves(NULL), "enough>b");
}
END_TEST

START_TEST(test_refill_empties_no_host)
{
    static const char *const ids[] = {"1", "2", "3", "4", "5", "6"};
    set(running("0", "a", 4));
    ck_assert_str_eq(moves("c"), "");
    placement_remove_machine(p, "0");
    for (int i = 0; i < 6; i++)
        add_busy(running(ids[i], names[i / 3], 4), 100);
    ck_assert_str_eq(moves("c"), "1>c 4>c");
}
END_TEST

int main(void)
{
    const TTest *const tests[] = {
        test_fragmented_memory_does_not_count,
        test_local_disks_depend_on_the_source_of_a_migration,
        test_priority_then_size_decides_who_stays_down,
        test_a_loss_follows_rules_pools_and_the_next_start,
        test_machines_that_wait_count_for_admission,
        test_the_check_agrees_with_a_real_loss,
        test_only_lasting_waits_on_a_full_host_are_suffering,
        test_waiting_for_a_cap_does_not_count,
        test_reports_of_other_hosts_are_not_trusted,
        test_uneven_hosts_are_left_alone,
        test_one_move_ends_the_suffering,
        test_no_target_begins_to_suffer,
        test_a_lone_guest_does_not_circle,
        test_a_machine_rests,
        test_a_machine_on_its_way_counts_on_its_target,
        test_rules_count,
        test_a_group_moves_as_a_whole,
        test_local_disks_move_last_and_late,
        test_no_move_takes_capacity,
        test_memory_pressure,
        test_refill_empties_no_host,
    };
    Suite *suite = suite_create("balance");
    TCase *tc = tcase_create("balance");
    tcase_add_checked_fixture(tc, set_up, tear_down);
    for (size_t i = 0; i < sizeof(tests) / sizeof(tests[0]); i++)
        tcase_add_test(tc, tests[i]);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
