// Placement (cluster/placement/placement.h): the scores of hosts, and when a machine leaves its
// host for a better one.
#include <check.h>
#include <stdio.h>

#include "tests/unit/placement_parts.h"
#include "tests/unit/run_suite.h"

static struct placement *p;

static void set_up(void)
{
    const struct placement_policy policy = {0};
    p = placement_create(&policy);
}

static void tear_down(void)
{
    placement_destroy(p);
}

static void add_host(const char *name)
{
    struct placement_host h = host(name);
    ck_assert_int_eq(placement_set_host(p, &h), 0);
}

static void add_sized(const char *id, const char *where, uint32_t cpus, uint64_t gib)
{
    struct placement_machine m = machine(id);
    m.host = where;
    m.cpus = cpus;
    m.memory = gib * GIB;
    ck_assert_int_eq(placement_set_machine(p, &m), 0);
}

// The parts of each host's score. They are the same if the machine is on its way there.
START_TEST(test_scores)
{
    static const char *const host_labels[] = {"l", NULL}, *const labels[] = {"lx", NULL},
                             *const near[] = {"b", NULL};
    static const struct {
        struct placement_policy policy;
        struct {
            int load, rules, near;
        } hosts[3];
    } cases[] = {
        {{0}, {{469, -8000, 0}, {32, 3000, 250}, {719, 0, 0}}},
        {{.load_weight = 2, .rule_weight = 3, .near_weight = 5},
         {{938, -24000, 0}, {64, 9000, 1250}, {1438, 0, 0}}},
        {{.pack = true}, {{406, -8000, 0}, {594, 3000, 250}, {-187, 0, 0}}},
    };
    static const char *const targets[] = {NULL, "a", "b", "c"};
    const struct placement_rule rules[] = {
        {.scope = PLACEMENT_HOST, .value = "a", .weight = 2},
        {.scope = PLACEMENT_HOST_LABEL, .value = "l", .weight = 3, .away = true},
        {.scope = PLACEMENT_MACHINE, .value = "y", .weight = 4},
        {.scope = PLACEMENT_LABEL, .value = "lx", .weight = 7, .away = true}};
    const struct placement_rule of_y = {
        .scope = PLACEMENT_MACHINE, .value = "m", .weight = 1, .away = true};
    for (unsigned i = 0; i < 3 * 4; i++) {
        struct placement_host a = host("a");
        struct placement_machine x = machine("x"), y = machine("y"), m = machine("m");
        placement_destroy(p);
        p = placement_create(&cases[i / 4].policy);
        a.labels = host_labels;
        ck_assert_int_eq(placement_set_host(p, &a), 0);
        add_host("b");
        add_host("c");
        x.host = "a", x.memory = 12 * GIB, x.labels = labels;
        y.host = "b", y.memory = 12 * GIB, y.cpus = 5, y.rules = &of_y, y.rule_count = 1;
        m.cpus = 2, m.memory = 4 * GIB, m.near = near, m.rules = rules, m.rule_count = 4;
        m.migrating_to = targets[i % 4];
        ck_assert_int_eq(placement_set_machine(p, &x), 0);
        ck_assert_int_eq(placement_set_machine(p, &y), 0);
        ck_assert_int_eq(placement_set_machine(p, &m), 0);
        for (unsigned j = 0; j < 3; j++) {
            struct placement_verdict v;
            char text[PLACEMENT_REASON_SIZE];
            int load = cases[i / 4].hosts[j].load, by_rules = cases[i / 4].hosts[j].rules,
                by_near = cases[i / 4].hosts[j].near;
            snprintf(text, sizeof(text), "fits: %d (load %d, rules %d, near %d)",
                     load + by_rules + by_near, load, by_rules, by_near);
            ck_assert_int_eq(placement_explain_host(p, "m", targets[j + 1], &v), 0);
            ck_assert_str_eq(v.text, text);
            ck_assert_int_eq(v.score, load + by_rules + by_near);
            ck_assert(v.load == load && v.rules == by_rules && v.near == by_near);
        }
    }
}
END_TEST

// Where a machine that may stay migrates for a better place, and the gain for the cluster.
START_TEST(test_gains)
{
    static const struct {
        struct placement_policy policy;
        const char *near;
        const char *host; // NULL: it stays
        int gain;
    } cases[] = {
        {{0}, NULL, "c", 156250}, // "d" is as good, and "b" is better than "a"
        {{.margin = 250}, NULL, "c", 156250},
        {{.margin = 251}, NULL, NULL, 0},
        {{.margin = 250, .load_weight = 3}, NULL, "c", 468750},
        {{.margin = 251, .load_weight = 3}, NULL, NULL, 0},
        {{0}, "d", "d", 406250},
        {{.near_weight = 2}, "d", "d", 656250},
        {{0}, "a", NULL, 0},
        {{.pack = true}, NULL, NULL, 0},
    };
    for (unsigned i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        const char *const near[] = {cases[i].near, NULL};
        struct placement_machine m = machine("m");
        struct placement_decision d;
        bool must_go;
        placement_destroy(p);
        p = placement_create(&cases[i].policy);
        for (char name[2] = "a"; name[0] <= 'd'; name[0]++)
            add_host(name);
        add_sized("x", "a", 1, 12);
        add_sized("y", "b", 1, 8);
        m.cpus = 2, m.memory = 4 * GIB, m.host = "a", m.near = near;
        ck_assert_int_eq(placement_set_machine(p, &m), 0);
        ck_assert_int_eq(placement_reconsider(p, "m", &d, &must_go), 0);
        ck_assert(!must_go);
        ck_assert_msg(!d.host == !cases[i].host && d.score == cases[i].gain, "case %u: %s, %ld", i,
                      d.host ? d.host : "stays", (long)d.score);
        if (d.host)
            ck_assert_str_eq(d.host, cases[i].host);
    }
}
END_TEST

// A rule against the load of the hosts.
START_TEST(test_gains_of_rules)
{
    static const struct {
        struct placement_policy policy;
        unsigned weight; // of the rule
        int gain;        // 0: it stays
    } cases[] = {{{0}, 1, 0},
                 {{.rule_weight = 2}, 1, 1000000},
                 {{0}, 3, 2000000},
                 {{.load_weight = 2}, 3, 1000000},
                 {{.pack = true}, 1, 2000000},
                 {{.pack = true, .load_weight = 2}, 1, 3000000}};
    for (unsigned i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        const struct placement_rule with = {
            .scope = PLACEMENT_MACHINE, .value = "y", .weight = cases[i].weight};
        struct placement_machine m = machine("m");
        struct placement_decision d;
        bool must_go;
        placement_destroy(p);
        p = placement_create(&cases[i].policy);
        add_host("a");
        add_host("b");
        add_sized("y", "b", 4, 16);
        m.cpus = 4, m.memory = 16 * GIB, m.host = "a", m.rules = &with, m.rule_count = 1;
        ck_assert_int_eq(placement_set_machine(p, &m), 0);
        ck_assert_int_eq(placement_reconsider(p, "m", &d, &must_go), 0);
        ck_assert_msg(!d.host == !cases[i].gain && d.score == cases[i].gain, "case %u: %ld", i,
                      (long)d.score);
    }
}
END_TEST

// Only some changes of its host make a machine leave.
START_TEST(test_who_must_go)
{
    static const char *const labels[] = {"l", NULL};
    static const struct {
        bool unhealthy, draining, unlabelled, migrates;
        uint32_t cpus;
        uint64_t memory;
        bool must_go;
    } cases[] = {
        {.must_go = false},
        {.unhealthy = true, .must_go = true},
        {.draining = true, .must_go = true},
        {.unlabelled = true, .must_go = true},
        {.draining = true, .migrates = true, .must_go = false}, // it goes already
        {.cpus = 1, .must_go = false},
        {.memory = GIB, .must_go = false},
        {.memory = 5 * GIB, .must_go = false}, // no place for the other one
    };
    const struct placement_rule with = {.scope = PLACEMENT_MACHINE, .value = "m", .strict = true};
    struct placement_host b = host("b");
    b.draining = true;
    ck_assert_int_eq(placement_set_host(p, &b), 0);
    for (unsigned i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct placement_host a = host("a");
        struct placement_machine m = machine("m"), other = machine("other");
        struct placement_decision d;
        bool must_go;
        a.healthy = !cases[i].unhealthy;
        a.draining = cases[i].draining;
        a.labels = cases[i].unlabelled ? NULL : labels;
        a.cpus = cases[i].cpus ? cases[i].cpus : a.cpus;
        a.memory = cases[i].memory ? cases[i].memory : a.memory;
        ck_assert_int_eq(placement_set_host(p, &a), 0);
        m.cpus = 2, m.memory = 5 * GIB, m.host = "a", m.host_labels = labels;
        m.migrating_to = cases[i].migrates ? "b" : NULL;
        ck_assert_int_eq(placement_set_machine(p, &m), 0);
        other.rules = &with, other.rule_count = 1;
        ck_assert_int_eq(placement_set_machine(p, &other), 0);
        ck_assert_int_eq(placement_reconsider(p, "m", &d, &must_go), 0);
        ck_assert_msg(must_go == cases[i].must_go, "case %u", i);
        ck_assert_ptr_null(d.host);
    }
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("placement scores");
    TCase *tc = tcase_create("placement scores");
    tcase_add_checked_fixture(tc, set_up, tear_down);
    tcase_add_test(tc, test_scores);
    tcase_add_test(tc, test_gains);
    tcase_add_test(tc, test_gains_of_rules);
    tcase_add_test(tc, test_who_must_go);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
