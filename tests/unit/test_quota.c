// Limits of tenants: what counts, what a change may add, and that it compares the tenant's record.
#include <check.h>
#include <errno.h>
#include <stdio.h>
#include <string.h>

#include "cluster/records/quota.h"
#include "tests/unit/run_suite.h"

static struct record_view view;

static void set_limits(const char *limits)
{
    struct change change;
    change_clear(&change);
    change_put(&change, RECORD_TENANT, "acme")->tenant.limits = (char *)(uintptr_t)limits;
    ck_assert_int_eq(record_view_apply(&view, &change, 5), 0);
}

static struct machine_record machine_of(const char *tenant, uint32_t cpus, bool runs)
{
    struct machine_record machine = {
        .cpus = cpus,
        .memory = (uint64_t)cpus << 30,
        .desired = runs ? DESIRED_RUNNING : DESIRED_STOPPED,
        .config_text = (char *)(uintptr_t)"{\"disks\":[{\"path\":\"a\",\"size\":1000},"
                                          "{\"path\":\"seed\",\"read_only\":true}]}",
        .placement = (char *)(uintptr_t)"{\"labels\":[\"license:sql\"]}",
    };
    snprintf(machine.tenant, sizeof(machine.tenant), "%s", tenant);
    return machine;
}

static void add(const char *uuid, struct machine_record machine, enum owner_stage stage)
{
    struct change change;
    change_clear(&change);
    change_put(&change, RECORD_MACHINE, uuid)->machine = machine;
    change_put(&change, RECORD_OWNER, uuid)->owner.stage = stage;
    ck_assert_int_eq(record_view_apply(&view, &change, 6), 0);
}

static void set_up(void)
{
    record_view_init(&view);
    add("a", machine_of("acme", 2, true), OWNER_STARTED);
    add("b", machine_of("acme", 3, false), OWNER_NONE);
    add("c", machine_of("acme", 1, false), OWNER_STARTED); // still stopping
    add("d", machine_of("zeta", 8, true), OWNER_STARTED);
}

static void tear_down(void)
{
    record_view_free(&view);
}

START_TEST(stopped_machines_need_only_their_disks)
{
    json_t *limits = json_pack("{s:{s:i}}", "labels", "license:sql", 9);
    json_t *use = quota_use(&view, "acme", limits, NULL);
    json_t *expected =
        json_pack("{s:i, s:i, s:I, s:i, s:{s:i}}", "machines", 3, "cpus", 3, "memory",
                  (json_int_t)3 << 30, "disk", 3000, "labels", "license:sql", 2);
    ck_assert(json_equal(use, expected));
    json_decref(use);
    json_decref(expected);
    json_decref(limits);
}
END_TEST

static const struct {
    const char *limits, *uuid;
    uint32_t cpus;
    int result;
} changes[] = {
    {"{}", "new", 100, 0},
    {"{}", "a", 100, 0},
    {"{\"cpus\":5}", "new", 2, 0},
    {"{\"cpus\":5}", "new", 3, -EDQUOT},
    {"{\"cpus\":5}", "a", 4, 0}, // it grows from 2
    {"{\"cpus\":5}", "a", 5, -EDQUOT},
    {"{\"cpus\":1}", "a", 1, 0},       // above the limit, but it shrinks
    {"{\"cpus\":2}", "c", 1, -EDQUOT}, // a stopped machine gives its place back immediately
    {"{\"machines\":3}", "new", 1, -EDQUOT},
    {"{\"machines\":3}", "b", 1, 0},
    {"{\"memory\":3221225472}", "new", 1, -EDQUOT},
    {"{\"disk\":3999}", "new", 1, -EDQUOT},
    {"{\"disk\":4000}", "new", 1, 0},
    {"{\"labels\":{\"license:sql\":2}}", "b", 1, -EDQUOT},
    {"{\"labels\":{\"license:sql\":3}}", "b", 1, 0},
};

START_TEST(limits_are_for_all_machines_together)
{
    struct change change;
    struct error err = {0};
    struct machine_record after = machine_of("acme", changes[_i].cpus, true);
    set_limits(changes[_i].limits);
    change_clear(&change);
    int r = quota_reserve(&view, changes[_i].uuid, &after, &change, &err);
    ck_assert_msg(r == changes[_i].result, "%d: %s", r, err.message);
    if (r)
        return;
    ck_assert_uint_eq(change.compare_count, 1);
    ck_assert_int_eq(change.compares[0].key.kind, RECORD_TENANT);
    ck_assert_uint_eq(change.compares[0].mod, 5);
    // Whoever else has read the record is refused.
    ck_assert_uint_eq(change.put_count, strcmp(changes[_i].limits, "{}") != 0 ||
                                            strcmp(changes[_i].uuid, "new") == 0);
}
END_TEST

START_TEST(disks_of_unknown_size_have_no_place_in_a_limit)
{
    struct change change;
    struct error err = {0};
    struct machine_record after = machine_of("acme", 1, false);
    after.config_text = (char *)(uintptr_t)"{\"disks\":[{\"path\":\"a\"}]}";
    set_limits("{\"disk\":1000000}");
    change_clear(&change);
    ck_assert_int_eq(quota_reserve(&view, "new", &after, &change, &err), -EDQUOT);
    ck_assert_ptr_nonnull(strstr(err.message, "--disk-size"));
}
END_TEST

START_TEST(a_tenant_must_exist)
{
    struct change change;
    struct error err = {0};
    struct machine_record after = machine_of("acme", 1, false);
    change_clear(&change);
    ck_assert_int_eq(quota_reserve(&view, "new", &after, &change, &err), -ENOENT);
    after.tenant[0] = 0; // machines without one have no limits
    ck_assert_int_eq(quota_reserve(&view, "new", &after, &change, &err), 0);
    ck_assert_uint_eq(change.compare_count, 0);
}
END_TEST

static int reserve(const char *uuid, struct machine_record after)
{
    struct change change;
    change_clear(&change);
    return quota_reserve(&view, uuid, &after, &change, &(struct error){0});
}

// Each of these would let a tenant exceed its limit for a while, or for ever.
START_TEST(machines_count_from_their_start_to_their_end)
{
    set_limits("{\"cpus\": 6}");
    ck_assert_int_eq(reserve("c", machine_of("acme", 5, false)), -EDQUOT); // it still runs
    ck_assert_int_eq(reserve("b", machine_of("acme", 3, true)), 0);
    add("e", machine_of("acme", 1, true), OWNER_NONE); // it waits for a host
    ck_assert_int_eq(reserve("b", machine_of("acme", 3, true)), -EDQUOT);
    set_limits("{\"disk\": 5000}");
    struct machine_record machine = machine_of("acme", 1, false);
    machine.config_text =
        (char[]){"{\"image\": {\"disk_size\": 500}, \"disks\": [{\"path\": \"a\"}, "
                 "{\"path\": \"b\", \"size\": 501}]}"};
    ck_assert_int_eq(reserve("new", machine), -EDQUOT);
    machine.config_text =
        (char[]){"{\"disks\": [{\"path\": \"a\"}, {\"path\": \"b\", \"size\": 1}]}"};
    ck_assert_int_eq(reserve("new", machine), -EDQUOT);
}
END_TEST

START_TEST(limits_are_checked)
{
    static const char *const bad[] = {"{\"cpus\":-1}",
                                      "{\"cpus\":\"4\"}",
                                      "{\"gpus\":1}",
                                      "{\"labels\":[]}",
                                      "{\"labels\":{\"a b\":1}}",
                                      "{\"labels\":{\"a\":-1}}",
                                      "{\"networks\":\"\"}",
                                      "{\"networks\":\"lan\"}",
                                      "{\"" QUOTA_ACCEPT_KERNELS "\":\"boot\"}"};
    struct error err = {0};
    for (size_t i = 0; i < sizeof(bad) / sizeof(bad[0]); i++) {
        json_t *limits = json_loads(bad[i], 0, NULL);
        ck_assert_msg(quota_check_limits(limits, &err) == -EINVAL, "%s", bad[i]);
        json_decref(limits);
    }
    json_t *good = json_loads("{\"cpus\":null,\"labels\":{\"a\":0}}", 0, NULL);
    ck_assert_int_eq(quota_check_limits(good, &err), 0);
    json_decref(good);
}
END_TEST

START_TEST(nesting_needs_permission)
{
    static char nested[] = "{\"cpu\":\"host,+nested\"}";
    struct change change;
    struct error err = {0};
    struct machine_record machine = machine_of("acme", 1, true);
    change_clear(&change);
    set_limits("{}");
    machine.next = nested;
    ck_assert_int_eq(quota_reserve(&view, "a", &machine, &change, &err), -EPERM);
    machine.next = machine.config_text;
    machine.config_text = nested;
    ck_assert_int_eq(quota_reserve(&view, "new", &machine, &change, &err), -EPERM);

    set_limits("{\"nested\":\"allow\"}");
    ck_assert_int_eq(quota_reserve(&view, "new", &machine, &change, &err), 0);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("quota");
    TCase *all = tcase_create("all");
    tcase_add_checked_fixture(all, set_up, tear_down);
    tcase_add_test(all, stopped_machines_need_only_their_disks);
    tcase_add_loop_test(all, limits_are_for_all_machines_together, 0,
                        sizeof(changes) / sizeof(changes[0]));
    tcase_add_test(all, disks_of_unknown_size_have_no_place_in_a_limit);
    tcase_add_test(all, a_tenant_must_exist);
    tcase_add_test(all, limits_are_checked);
    tcase_add_test(all, machines_count_from_their_start_to_their_end);
    tcase_add_test(all, nesting_needs_permission);
    suite_add_tcase(suite, all);
    return run_suite(suite);
}
