// Placement: filters with their reasons, scores, rules both ways, and order of arrival.
#include <check.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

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
static void add_machine(const char *id, const char *where)
{
    struct placement_machine m = machine(id);
    m.host = where;
    ck_assert_int_eq(placement_set_machine(p, &m), 0);
}
static void add_ruled(const char *id, const char *where, const struct placement_rule *rules,
                      unsigned count)
{
    struct placement_machine m = machine(id);
    m.host = where;
    m.rules = rules;
    m.rule_count = count;
    ck_assert_int_eq(placement_set_machine(p, &m), 0);
}
static const char *decide(const char *id)
{
    struct placement_decision d;
    ck_assert_int_eq(placement_decide(p, id, &d), 0);
    return d.host ? d.host : "";
}

struct seen {
    const char *host;
    enum placement_reason reason;
    char text[PLACEMENT_REASON_SIZE];
};
static int on_verdict(void *opaque, const struct placement_verdict *v)
{
    struct seen *seen = opaque;
    if (strcmp(v->host, seen->host) != 0)
        return 0;
    seen->reason = v->reason;
    snprintf(seen->text, sizeof(seen->text), "%s", v->text);
    return 1;
}
// Why a host is out, and that the sentence says `part`.
static void check_reason(const char *id, const char *where, enum placement_reason reason,
                         const char *part)
{
    struct seen seen = {.host = where, .reason = PLACEMENT_REASONS};
    ck_assert_int_eq(placement_explain(p, id, on_verdict, &seen), 1);
    ck_assert_msg(seen.reason == reason, "%s: %s", placement_reason_name(seen.reason), seen.text);
    ck_assert_msg(strstr(seen.text, part) != NULL, "%s", seen.text);
    struct placement_decision d;
    ck_assert_int_eq(placement_decide(p, id, &d), 0);
    ck_assert_uint_ge(d.rejected[reason], 1);
    struct placement_verdict alone;
    ck_assert_int_eq(placement_explain_host(p, id, where, &alone), 0);
    ck_assert_int_eq(alone.reason, reason);
    ck_assert_str_eq(alone.text, seen.text);
    ck_assert_int_eq(placement_explain_host(p, id, "nowhere", &alone), -ENOENT);
    ck_assert_int_eq(placement_explain_host(p, "nobody", where, &alone), -ENOENT);
}

START_TEST(test_filters)
{
    static const char *const labels[] = {"disk=ssd", NULL}, *const pools[] = {"fast", NULL};
    static const char *const nets[] = {"br0", NULL};
    struct cpu_feature_set features = {0};
    cpu_feature_put(cpu_feature_find("avx512f", 7), &features, true);
    struct placement_host h = host("good");
    h.labels = labels;
    h.pools = pools;
    h.nets = nets;
    h.processor.profile.features = features;
    h.cpu_id = "epyc-9";
    placement_set_host(p, &h);
    h.name = "dead", h.healthy = false;
    placement_set_host(p, &h);
    h.name = "leaving", h.healthy = true, h.draining = true;
    placement_set_host(p, &h);
    h.name = "plain", h.draining = false, h.labels = NULL;
    placement_set_host(p, &h);
    h.name = "poolless", h.labels = labels, h.pools = NULL;
    placement_set_host(p, &h);
    h.name = "netless", h.pools = pools, h.nets = NULL;
    placement_set_host(p, &h);
    h.name = "old", h.nets = nets, h.processor.profile.address_bits = 36;
    placement_set_host(p, &h);
    h.name = "bare", h.processor.profile = (struct cpu_profile){0};
    placement_set_host(p, &h);
    h.name = "other", h.processor.profile.features = features, h.cpu_id = "xeon-8";
    placement_set_host(p, &h);
    h.name = "small", h.cpu_id = "epyc-9", h.cpus = 1;
    placement_set_host(p, &h);
    h.name = "tight", h.cpus = 8, h.memory = 2 * GIB;
    placement_set_host(p, &h);
    struct placement_machine m = machine("m");
    m.cpus = 2, m.memory = 4 * GIB, m.processor.profile.address_bits = 39, m.cpu_id = "epyc-9";
    m.processor.profile.features = features, m.host_labels = labels, m.pools = pools, m.nets = nets;
    placement_set_machine(p, &m);
    ck_assert_str_eq(decide("m"), "good");
    check_reason("m", "dead", PLACEMENT_UNHEALTHY, "isn't responding");
    check_reason("m", "leaving", PLACEMENT_DRAINING, "draining");
    check_reason("m", "plain", PLACEMENT_LABELS, "the host has no label 'disk=ssd'");
    check_reason("m", "poolless", PLACEMENT_POOLS, "the host has no pool 'fast'");
    check_reason("m", "netless", PLACEMENT_NETS, "the host has no network 'br0'");
    check_reason("m", "old", PLACEMENT_CPU_MODEL,
                 "36 physical address bits, but the machine requires 39");
    check_reason("m", "bare", PLACEMENT_CPU_MODEL, "avx512f");
    check_reason("m", "other", PLACEMENT_CPU_MODEL, "differs");
    check_reason("m", "small", PLACEMENT_CPUS, "needs 2, host has 1");
    check_reason("m", "tight", PLACEMENT_MEMORY, "needs 4 GiB, 2 GiB of 2 GiB free");
    struct placement_machine nested = machine("nested");
    cpu_feature_put(cpu_feature_find(CPU_FEATURE_NESTED, strlen(CPU_FEATURE_NESTED)),
                    &nested.processor.profile.features, true);
    placement_set_machine(p, &nested);
    check_reason("nested", "good", PLACEMENT_NESTING, "ferry doctor");
    m.only_on = "plain";
    placement_set_machine(p, &m);
    check_reason("m", "good", PLACEMENT_OTHER_HOST, "can only run on plain");
    struct placement_decision d;
    char text[300];
    placement_decide(p, "m", &d);
    ck_assert_ptr_null(d.host);
    placement_summary(&d, text, sizeof(text));
    ck_assert_ptr_nonnull(strstr(text, "no host is eligible: "));
    ck_assert_ptr_nonnull(strstr(text, "1 host is missing a label"));
    ck_assert_ptr_nonnull(strstr(text, "1 host is draining"));
}
END_TEST

// Disks that only one host has are copied to another one.
START_TEST(test_copies_of_disks)
{
    static const struct placement_space free = {"fast", 5 * GIB}, needs = {"fast", 3 * GIB};
    struct placement_host h = host("target");
    add_host("home");
    add_host("plain");
    h.space = &free, h.space_count = 1;
    placement_set_host(p, &h);
    struct placement_machine m = machine("m");
    m.host = m.disks_on = "home";
    placement_set_machine(p, &m);
    check_reason("m", "target", PLACEMENT_DISKS, "only on home and can't be copied");
    m.copies = &needs, m.copy_count = 1;
    placement_set_machine(p, &m);
    ck_assert_str_eq(decide("m"), "target");
    check_reason("m", "plain", PLACEMENT_DISKS, "can't be copied to pool 'fast'");
    // The space is promised to another machine, until that has arrived.
    m.id = "other", m.migrating_to = "target";
    placement_set_machine(p, &m);
    check_reason("m", "target", PLACEMENT_SPACE, "needs 3 GiB in pool 'fast', 2 GiB free");
    placement_set_machine_host(p, "other", "target", NULL);
    ck_assert_str_eq(decide("m"), "target");
}
END_TEST

START_TEST(test_capacity_and_reservations)
{
    struct placement_host h = host("a");
    h.cpu_ratio = 2000;
    placement_set_host(p, &h);
    add_host("b");
    char id[16];
    // 16 of them: CPUs are promised twice. One more is one too many; moving ones count at both.
    for (int i = 0; i < 16; i++) {
        snprintf(id, sizeof(id), "m%02d", i);
        add_machine(id, "a");
    }
    add_machine("new", NULL);
    check_reason("new", "a", PLACEMENT_CPUS, "needs 1, 0.000 of 16 free");
    ck_assert_int_eq(placement_remove_machine(p, "m03"), 0);
    struct placement_decision d;
    placement_decide(p, "new", &d);
    ck_assert_str_eq(d.host, "b");
    struct placement_machine big = machine("big");
    big.cpus = 8, big.memory = 30 * GIB, big.host = "a", big.migrating_to = "b";
    placement_set_machine(p, &big);
    check_reason("new", "b", PLACEMENT_CPUS, "free");
    ck_assert_int_eq(placement_set_machine_host(p, "big", "b", NULL), 0);
    ck_assert_str_eq(decide("new"), "a");
    // A host that comes after its machines has given already.
    ck_assert_int_eq(placement_set_machine_host(p, "big", "d", NULL), 0);
    add_host("d");
    check_reason("new", "d", PLACEMENT_CPUS, "needs 1, 0.000 of 8 free");
}
END_TEST

START_TEST(test_emptiest_host_wins)
{
    add_host("a");
    add_host("b");
    add_host("c");
    add_machine("x", "b");
    add_machine("y", "b");
    add_machine("z", "c");
    add_machine("new", NULL);
    ck_assert_str_eq(decide("new"), "a");
}
END_TEST

// Whatever order it comes in, and however often; ties go to the first name.
START_TEST(test_deterministic)
{
    static const char *const names[] = {"h3", "h1", "h2", "h0"};
    for (int order = 0; order < 4; order++) {
        placement_destroy(p);
        p = placement_create(0);
        for (int i = 0; i < 4; i++)
            add_host(names[(i + order) % 4]);
        char id[16];
        for (int i = 0; i < 40; i++) {
            snprintf(id, sizeof(id), "m%02d", order % 2 ? 39 - i : i);
            add_machine(id, NULL);
        }
        for (int i = 0; i < 8; i++) {
            snprintf(id, sizeof(id), "m%02d", i);
            const char *where = decide(id);
            char expected[8];
            snprintf(expected, sizeof(expected), "h%d", i % 4);
            ck_assert_str_eq(where, expected);
            placement_set_machine_host(p, id, where, NULL);
        }
    }
}
END_TEST

START_TEST(test_rules)
{
    static const char *const web[] = {"app=web", NULL}, *const rack[] = {"rack=1", NULL};
    add_host("a");
    add_host("b");
    struct placement_host h = host("c");
    h.labels = rack;
    placement_set_host(p, &h);
    struct placement_machine m = machine("web1");
    m.labels = web, m.host = "a";
    placement_set_machine(p, &m);

    const struct placement_rule with = {PLACEMENT_MACHINE, "web1", .strict = true};
    add_ruled("m", NULL, &with, 1);
    ck_assert_str_eq(decide("m"), "a");
    check_reason("m", "b", PLACEMENT_WITH, "must run with web1");
    const struct placement_rule away = {PLACEMENT_LABEL, "app=web", .away = true, .strict = true};
    add_ruled("m", NULL, &away, 1);
    check_reason("m", "a", PLACEMENT_AWAY, "web1");
    const struct placement_rule on = {PLACEMENT_HOST_LABEL, "rack=1", .strict = true};
    add_ruled("m", NULL, &on, 1);
    ck_assert_str_eq(decide("m"), "c");
    const struct placement_rule not_there[] = {
        {PLACEMENT_HOST, "b", .away = true, .strict = true},
        {PLACEMENT_HOST_LABEL, "rack=1", .away = true, .strict = true}};
    add_ruled("m", NULL, not_there, 2);
    ck_assert_str_eq(decide("m"), "a");
    // Soft ones give way where nothing else is possible.
    const struct placement_rule rather[] = {{PLACEMENT_LABEL, "app=web", .away = true},
                                            {PLACEMENT_HOST, "b", .away = true}};
    add_ruled("m", NULL, rather, 2);
    ck_assert_str_eq(decide("m"), "c");
    const struct placement_rule heavy[] = {{PLACEMENT_LABEL, "app=web", .weight = 3},
                                           {PLACEMENT_HOST, "a", .away = true, .weight = 2}};
    add_ruled("m", NULL, heavy, 2);
    ck_assert_str_eq(decide("m"), "a");
    // No machine has the label yet, so the first can go anywhere.
    const struct placement_rule first = {PLACEMENT_LABEL, "app=db", .strict = true};
    add_ruled("m", NULL, &first, 1);
    ck_assert_str_ne(decide("m"), "");
}
END_TEST

// A rule binds both.
START_TEST(test_rules_of_others)
{
    add_host("a");
    add_host("b");
    const struct placement_rule away = {PLACEMENT_MACHINE, "new", .away = true, .strict = true};
    add_ruled("hermit", "a", &away, 1);
    add_machine("new", NULL);
    check_reason("new", "a", PLACEMENT_AWAY, "hermit");
    ck_assert_str_eq(decide("new"), "b");
    const struct placement_rule with = {PLACEMENT_MACHINE, "new", .strict = true};
    add_ruled("friend", "a", &with, 1);
    placement_remove_machine(p, "hermit");
    ck_assert_str_eq(decide("new"), "a");
    check_reason("new", "b", PLACEMENT_WITH, "must run with friend");
}
END_TEST

// Two that must be together leave a host that drains one after the other, to the same host, which
// must have enough for both.
START_TEST(test_companions)
{
    add_host("a");
    struct placement_host h = host("b");
    h.memory = 3 * GIB;
    placement_set_host(p, &h);
    add_host("c");
    const struct placement_rule with_y = {PLACEMENT_MACHINE, "y", .strict = true};
    struct placement_machine x = machine("x"), y = machine("y");
    x.memory = y.memory = 2 * GIB;
    x.host = y.host = "a";
    x.rules = &with_y, x.rule_count = 1;
    placement_set_machine(p, &x);
    placement_set_machine(p, &y);
    ck_assert_str_eq(decide("x"), "");
    ck_assert_str_eq(decide("y"), ""); // x can't migrate now
    x.traits.runs = true;
    placement_set_machine(p, &x);
    ck_assert_str_eq(decide("y"), "c");
    h = host("a");
    h.draining = true;
    placement_set_host(p, &h);
    check_reason("y", "b", PLACEMENT_COMPANIONS, "4 GiB in total");
    ck_assert_str_eq(decide("y"), "c");
    placement_set_machine_host(p, "x", "a", "c");
    add_host("d"); // it is emptier
    ck_assert_str_eq(decide("y"), "c");
}
END_TEST

START_TEST(test_evacuation_says_why_it_stops)
{
    struct placement_host h = host("a");
    h.draining = true;
    placement_set_host(p, &h);
    h = host("b");
    h.cpus = 2;
    placement_set_host(p, &h);
    add_machine("x", "a");
    add_machine("y", "a");
    add_machine("z", "a");
    for (char id[2] = "x"; id[0] <= 'y'; id[0]++) {
        ck_assert_str_eq(decide(id), "b");
        placement_set_machine_host(p, id, "b", NULL);
    }
    struct placement_decision d;
    char text[300];
    ck_assert_int_eq(placement_decide(p, "z", &d), 0);
    ck_assert_ptr_null(d.host);
    ck_assert_ptr_nonnull(
        strstr(placement_summary(&d, text, sizeof(text)), "1 host has too few CPUs"));
}
END_TEST

START_TEST(test_what_cannot_be)
{
    struct placement_host h = host("");
    ck_assert_int_eq(placement_set_host(p, &h), -EINVAL);
    struct placement_machine m = machine(NULL);
    ck_assert_int_eq(placement_set_machine(p, &m), -EINVAL);
    m = machine("m");
    m.rule_count = PLACEMENT_RULES_LIMIT + 1;
    ck_assert_int_eq(placement_set_machine(p, &m), -EINVAL);
    struct placement_decision d;
    ck_assert_int_eq(placement_decide(p, "nobody", &d), -ENOENT);
    ck_assert_int_eq(placement_remove_machine(p, "nobody"), -ENOENT);
    add_machine("m", "unknown");
    ck_assert_str_eq(decide("m"), "");
    char text[100];
    placement_decide(p, "m", &d);
    ck_assert_str_eq(placement_summary(&d, text, sizeof(text)),
                     "no host is eligible: the cluster has no hosts");
    // A summary that doesn't fit is cut, no more.
    char small[20];
    h = host("a");
    h.draining = true;
    placement_set_host(p, &h);
    placement_decide(p, "m", &d);
    placement_summary(&d, small, sizeof(small));
    ck_assert_uint_lt(strlen(small), sizeof(small));
}
END_TEST

static enum placement_reason reason_at(const char *id, const char *where)
{
    struct placement_verdict verdict;
    ck_assert_int_eq(placement_explain_host(p, id, where, &verdict), 0);
    return verdict.reason;
}

// What a machine uses is free for the machine itself, also at the target of its migration.
START_TEST(test_own_share_is_free)
{
    struct placement_machine m = machine("m");
    add_host("a");
    add_host("b");
    m.cpus = 5;
    m.memory = 20 * GIB;
    m.host = "a";
    m.migrating_to = "b";
    ck_assert_int_eq(placement_set_machine(p, &m), 0);
    ck_assert_int_eq(reason_at("m", "b"), PLACEMENT_FITS);
}
END_TEST

// A machine that runs nowhere takes those along that must be with it, and no others.
START_TEST(test_who_is_a_companion)
{
    static const struct {
        bool strict, away, own, bound;
    } cases[] = {{true, false, false, true},
                 {true, false, true, true},
                 {false, false, false, false},
                 {true, true, false, false}};
    add_host("a");
    for (unsigned i = 0; i < 4; i++) {
        const struct placement_rule rule = {.scope = PLACEMENT_MACHINE,
                                            .value = cases[i].own ? "other" : "m",
                                            .away = cases[i].away,
                                            .strict = cases[i].strict};
        struct placement_machine m = machine("m"), other = machine("other");
        m.cpus = other.cpus = 5; // the host has 8
        struct placement_machine *ruled = cases[i].own ? &m : &other;
        ruled->rules = &rule;
        ruled->rule_count = 1;
        ck_assert_int_eq(placement_set_machine(p, &m), 0);
        ck_assert_int_eq(placement_set_machine(p, &other), 0);
        struct placement_decision decision;
        ck_assert_int_eq(placement_decide(p, "m", &decision), 0);
        ck_assert_str_eq(decision.host, "a");
        ck_assert_int_eq(decision.is_partial, cases[i].bound);
    }
}
END_TEST

START_TEST(test_rules_with_others_on_several_hosts)
{
    const struct placement_rule with = {.scope = PLACEMENT_MACHINE, .value = "m", .strict = true},
                                own = {.scope = PLACEMENT_MACHINE, .value = "x", .strict = true},
                                away = {.scope = PLACEMENT_MACHINE,
                                        .value = "x",
                                        .away = true,
                                        .strict = true};
    struct placement_host sick = host("a");
    add_host("a");
    add_host("b");
    add_ruled("x", "a", &with, 1);
    add_machine("m", NULL);
    ck_assert_int_eq(reason_at("m", "a"), PLACEMENT_FITS);
    ck_assert_int_eq(reason_at("m", "b"), PLACEMENT_WITH);
    add_ruled("y", "b", &with, 1); // it can't be with both
    ck_assert_int_eq(reason_at("m", "a"), PLACEMENT_WITH);
    ck_assert_int_eq(reason_at("m", "b"), PLACEMENT_WITH);
    add_machine("y", "b");
    add_machine("x", "a");
    add_ruled("m", NULL, &away, 1);
    ck_assert_int_eq(reason_at("m", "a"), PLACEMENT_AWAY);
    ck_assert_int_eq(reason_at("m", "b"), PLACEMENT_FITS);
    // A machine on a host that doesn't answer binds no other one.
    add_ruled("m", NULL, &own, 1);
    ck_assert_int_eq(reason_at("m", "b"), PLACEMENT_WITH);
    sick.healthy = false;
    ck_assert_int_eq(placement_set_host(p, &sick), 0);
    ck_assert_int_eq(reason_at("m", "b"), PLACEMENT_FITS);
}
END_TEST

// A rule about a host's label isn't about machines with the same label. One question leaves nothing
// for the next one.
START_TEST(test_rules_about_hosts)
{
    static const char *const labels[] = {"ssd", NULL};
    const struct placement_rule label = {.scope = PLACEMENT_HOST_LABEL,
                                         .value = "ssd",
                                         .away = true,
                                         .strict = true},
                                on_a = {.scope = PLACEMENT_HOST, .value = "a", .strict = true},
                                on_b = {.scope = PLACEMENT_HOST, .value = "b", .strict = true},
                                rather = {.scope = PLACEMENT_HOST, .value = "nowhere"},
                                nowhere = {
                                    .scope = PLACEMENT_HOST, .value = "nowhere", .strict = true};
    struct placement_machine labelled = machine("x");
    add_host("a");
    add_host("b");
    labelled.labels = labels;
    labelled.host = "a";
    ck_assert_int_eq(placement_set_machine(p, &labelled), 0);
    add_ruled("m", NULL, &label, 1);
    ck_assert_int_eq(reason_at("m", "a"), PLACEMENT_FITS);
    add_ruled("m", NULL, &on_a, 1);
    add_ruled("n", NULL, &on_b, 1);
    ck_assert_int_eq(reason_at("m", "a"), PLACEMENT_FITS);
    ck_assert_int_eq(reason_at("n", "a"), PLACEMENT_WITH);
    add_ruled("n", NULL, &nowhere, 1);
    ck_assert_int_eq(reason_at("n", "a"), PLACEMENT_WITH);
    add_ruled("n", NULL, &rather, 1);
    ck_assert_int_eq(reason_at("n", "a"), PLACEMENT_FITS);
}
END_TEST

static void add_sized(const char *id, const char *where, uint32_t cpus, uint64_t gib)
{
    struct placement_machine m = machine(id);
    m.host = where;
    m.cpus = cpus;
    m.memory = gib * GIB;
    ck_assert_int_eq(placement_set_machine(p, &m), 0);
}

// A machine that migrates is on both hosts, for the capacity and for the rules.
START_TEST(test_a_migration_uses_both_hosts)
{
    static const struct {
        bool away, own;
        enum placement_reason reasons[3];
    } cases[] = {
        {true, true, {PLACEMENT_AWAY, PLACEMENT_AWAY, PLACEMENT_FITS}},
        {true, false, {PLACEMENT_AWAY, PLACEMENT_AWAY, PLACEMENT_FITS}},
        {false, true, {PLACEMENT_WITH, PLACEMENT_FITS, PLACEMENT_WITH}},
    };
    static const char *const names[] = {"a", "b", "c"};
    struct placement_machine moves = machine("moves");
    for (unsigned i = 0; i < 3; i++)
        add_host(names[i]);
    moves.host = "a", moves.migrating_to = "b";
    for (unsigned i = 0; i < 3; i++) {
        const struct placement_rule rule = {.scope = PLACEMENT_MACHINE,
                                            .value = cases[i].own ? "moves" : "m",
                                            .away = cases[i].away,
                                            .strict = true};
        moves.rules = cases[i].own ? NULL : &rule;
        moves.rule_count = !cases[i].own;
        ck_assert_int_eq(placement_set_machine(p, &moves), 0);
        add_ruled("m", NULL, &rule, cases[i].own);
        for (unsigned j = 0; j < 3; j++)
            ck_assert_msg(reason_at("m", names[j]) == cases[i].reasons[j], "case %u, %s", i,
                          names[j]);
    }
    moves.memory = 30 * GIB;
    moves.rule_count = 0;
    ck_assert_int_eq(placement_set_machine(p, &moves), 0);
    add_sized("m", NULL, 1, 3);
    ck_assert_int_eq(reason_at("m", "a"), PLACEMENT_MEMORY);
    ck_assert_int_eq(reason_at("m", "b"), PLACEMENT_MEMORY);
    ck_assert_int_eq(reason_at("m", "c"), PLACEMENT_FITS);
}
END_TEST

// Several strict rules count together, and each only for those that it names.
START_TEST(test_several_strict_rules)
{
    const struct placement_rule with[] = {
        {.scope = PLACEMENT_MACHINE, .value = "x", .strict = true},
        {.scope = PLACEMENT_MACHINE, .value = "y", .strict = true}};
    const struct placement_rule to_m = {.scope = PLACEMENT_MACHINE, .value = "m", .strict = true},
                                to_label = {.scope = PLACEMENT_LABEL, .value = "m", .strict = true};
    add_host("a");
    add_host("b");
    add_machine("x", "a");
    add_machine("y", "a");
    add_ruled("m", NULL, with, 2);
    ck_assert_int_eq(reason_at("m", "a"), PLACEMENT_FITS);
    check_reason("m", "b", PLACEMENT_WITH, "must run with x, which isn't here");
    add_machine("y", "b");
    check_reason("m", "a", PLACEMENT_WITH, "must run with y, which isn't here");
    check_reason("m", "b", PLACEMENT_WITH, "must run with x, which isn't here");
    // The first rule of "y" doesn't meet the first one of "m".
    add_ruled("y", "b", &to_m, 1);
    add_ruled("m", NULL, with, 1);
    check_reason("m", "b", PLACEMENT_WITH, "must run with x, which isn't here");
    // Rules about others, or about a label with the machine's name.
    add_machine("m", NULL);
    add_ruled("y", "b", with, 1);
    ck_assert_int_eq(reason_at("m", "a"), PLACEMENT_FITS);
    add_ruled("y", "b", &to_label, 1);
    ck_assert_int_eq(reason_at("m", "a"), PLACEMENT_FITS);
    // Machines on three hosts can't all be with it.
    add_ruled("x", "a", &to_m, 1);
    add_ruled("y", "b", &to_m, 1);
    add_ruled("z", "b", &to_m, 1);
    check_reason("m", "a", PLACEMENT_WITH, "must run with y, which isn't here");
    check_reason("m", "b", PLACEMENT_WITH, "must run with x, which isn't here");
}
END_TEST

// A host has to meet all of them. A label of machines isn't one of hosts.
START_TEST(test_several_strict_rules_about_hosts)
{
    static const char *const labels[] = {"l", NULL}, *const both[] = {"l", "k", NULL};
    const struct placement_rule
        rules[] = {{.scope = PLACEMENT_HOST_LABEL, .value = "l", .strict = true},
                   {.scope = PLACEMENT_HOST_LABEL, .value = "k", .strict = true}},
        of_machines = {.scope = PLACEMENT_LABEL, .value = "l", .away = true, .strict = true};
    struct placement_host h = host("a");
    h.labels = both;
    ck_assert_int_eq(placement_set_host(p, &h), 0);
    h.name = "b", h.labels = labels;
    ck_assert_int_eq(placement_set_host(p, &h), 0);
    h.name = "c", h.labels = both + 1;
    ck_assert_int_eq(placement_set_host(p, &h), 0);
    add_ruled("m", NULL, rules, 2);
    ck_assert_int_eq(reason_at("m", "a"), PLACEMENT_FITS);
    ck_assert_int_eq(reason_at("m", "b"), PLACEMENT_WITH);
    ck_assert_int_eq(reason_at("m", "c"), PLACEMENT_WITH);
    add_ruled("m", NULL, &of_machines, 1);
    ck_assert_int_eq(reason_at("m", "b"), PLACEMENT_FITS);
}
END_TEST

START_TEST(test_explanations_of_capacity)
{
    const struct placement_rule with = {.scope = PLACEMENT_MACHINE, .value = "m", .strict = true};
    struct placement_host a = host("a");
    a.cpus = 3, a.cpu_ratio = 1500;
    ck_assert_int_eq(placement_set_host(p, &a), 0);
    add_sized("x", "a", 2, 1);
    add_sized("m", NULL, 3, 1);
    check_reason("m", "a", PLACEMENT_CPUS, "CPUs: needs 3, 2.500 of 4 free");
    add_sized("m", NULL, 2, 31); // all that is left
    ck_assert_int_eq(reason_at("m", "a"), PLACEMENT_FITS);
    add_ruled("y", NULL, &with, 1);
    add_ruled("z", NULL, &with, 1);
    check_reason("m", "a", PLACEMENT_FITS, "its whole group doesn't fit");
    add_ruled("y", "gone", &with, 1);
    add_ruled("z", "gone", &with, 1);
    check_reason("m", "a", PLACEMENT_COMPANIONS, "group: needs 4 CPUs and 33 GiB in total");
    add_sized("m", "a", 1, 1);
    check_reason("m", "a", PLACEMENT_OTHER_HOST, "already on this host");
}
END_TEST

// Either machine may have the rule, or both may publish the same port.
START_TEST(test_a_replica_keeps_its_host_available)
{
    const struct placement_rule rules[] = {{PLACEMENT_MACHINE, "second", true, true, 0},
                                           {PLACEMENT_MACHINE, "first", true, true, 0}};
    const struct placement_claim port = {CLAIM_TCP, {.first = 80, .last = 80}};
    struct placement_machine pair[] = {machine("first"), machine("second")};
    for (int i = 0; i < 2; i++) {
        pair[i].rules = &rules[i];
        pair[i].rule_count = _i == i;
        pair[i].claims = &port;
        pair[i].claim_count = _i == 2;
    }
    pair[0].host = "a";
    pair[0].storage.replica_on = "b";
    add_host("a");
    add_host("b");
    ck_assert(!placement_set_machine(p, &pair[0]) && !placement_set_machine(p, &pair[1]));
    ck_assert_str_eq(decide("second"), "b");
    add_host("c");
    ck_assert_str_eq(decide("second"), "c");
    add_machine("unrelated", NULL);
    ck_assert_str_eq(decide("unrelated"), "b");
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("placement");
    TCase *tc = tcase_create("placement");
    tcase_add_checked_fixture(tc, set_up, tear_down);
    tcase_add_test(tc, test_filters);
    tcase_add_test(tc, test_copies_of_disks);
    tcase_add_test(tc, test_capacity_and_reservations);
    tcase_add_test(tc, test_emptiest_host_wins);
    tcase_add_test(tc, test_deterministic);
    tcase_add_test(tc, test_rules);
    tcase_add_test(tc, test_rules_of_others);
    tcase_add_test(tc, test_companions);
    tcase_add_test(tc, test_evacuation_says_why_it_stops);
    tcase_add_test(tc, test_what_cannot_be);
    tcase_add_test(tc, test_own_share_is_free);
    tcase_add_test(tc, test_who_is_a_companion);
    tcase_add_test(tc, test_rules_with_others_on_several_hosts);
    tcase_add_test(tc, test_rules_about_hosts);
    tcase_add_test(tc, test_a_migration_uses_both_hosts);
    tcase_add_test(tc, test_several_strict_rules);
    tcase_add_test(tc, test_several_strict_rules_about_hosts);
    tcase_add_test(tc, test_explanations_of_capacity);
    tcase_add_loop_test(tc, test_a_replica_keeps_its_host_available, 0, 3);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
