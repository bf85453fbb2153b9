// Placement (cluster/placement/placement.h): the scores of hosts.
#include <check.h>
#include <stdio.h>

#include "tests/unit/placement_parts.h"
#include "tests/unit/run_suite.h"

static struct placement *p;

static void set_up(void)
{
    p = placement_create(0);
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

// The parts of each host's score. They are the same if the machine is on its way there.
START_TEST(test_scores)
{
    static const char *const host_labels[] = {"l", NULL}, *const labels[] = {"lx", NULL},
                             *const near[] = {"b", NULL};
    static const struct {
        int load, rules, near;
    } scores[] = {{469, -8000, 0}, {32, 3000, 250}, {719, 0, 0}};
    static const char *const targets[] = {NULL, "a", "b", "c"};
    const struct placement_rule rules[] = {
        {.scope = PLACEMENT_HOST, .value = "a", .weight = 2},
        {.scope = PLACEMENT_HOST_LABEL, .value = "l", .weight = 3, .away = true},
        {.scope = PLACEMENT_MACHINE, .value = "y", .weight = 4},
        {.scope = PLACEMENT_LABEL, .value = "lx", .weight = 7, .away = true}};
    const struct placement_rule of_y = {
        .scope = PLACEMENT_MACHINE, .value = "m", .weight = 1, .away = true};
    for (unsigned i = 0; i < 4; i++) {
        struct placement_host a = host("a");
        struct placement_machine x = machine("x"), y = machine("y"), m = machine("m");
        placement_destroy(p);
        p = placement_create(0);
        a.labels = host_labels;
        ck_assert_int_eq(placement_set_host(p, &a), 0);
        add_host("b");
        add_host("c");
        x.host = "a", x.memory = 12 * GIB, x.labels = labels;
        y.host = "b", y.memory = 12 * GIB, y.cpus = 5, y.rules = &of_y, y.rule_count = 1;
        m.cpus = 2, m.memory = 4 * GIB, m.near = near, m.rules = rules, m.rule_count = 4;
        m.migrating_to = targets[i];
        ck_assert_int_eq(placement_set_machine(p, &x), 0);
        ck_assert_int_eq(placement_set_machine(p, &y), 0);
        ck_assert_int_eq(placement_set_machine(p, &m), 0);
        for (unsigned j = 0; j < 3; j++) {
            struct placement_verdict v;
            char text[PLACEMENT_REASON_SIZE];
            int load = scores[j].load, by_rules = scores[j].rules, by_near = scores[j].near;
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

int main(void)
{
    Suite *suite = suite_create("placement scores");
    TCase *tc = tcase_create("placement scores");
    tcase_add_checked_fixture(tc, set_up, tear_down);
    tcase_add_test(tc, test_scores);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
