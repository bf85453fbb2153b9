// The failsafe mode (cluster/heartbeat/failsafe.h): which hosts must confirm this one, and since
// when all of them have. What a host that has booted may conclude from the others.
#include <check.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"
#include "cluster/heartbeat/failsafe.h"
#include "cluster/manager/declare.h"
#include "tests/unit/run_suite.h"

static struct failsafe failsafe;

struct cluster {
    enum failsafe_mode mode;
    unsigned generation;
    uint64_t revision;
    struct host_status_record a; // this host
    struct host_status_record b, c;
    bool b_is_client;
};

#define KNOWN {.incarnation = 1}

static void learn(const struct cluster *cluster, uint64_t incarnation)
{
    struct record_view view;
    struct change change;
    record_view_init(&view);
    change_clear(&change);
    struct settings_record *settings = &change_put(&change, RECORD_SETTINGS, "")->settings;
    settings->failsafe = cluster->mode;
    settings->generation = cluster->generation;
    if (cluster->a.incarnation)
        change_put(&change, RECORD_HOST_STATUS, "a")->host_status = cluster->a;
    if (cluster->b.incarnation)
        change_put(&change, RECORD_HOST_STATUS, "b")->host_status = cluster->b;
    if (cluster->c.incarnation)
        change_put(&change, RECORD_HOST_STATUS, "c")->host_status = cluster->c;
    struct host_record *host = &change_put(&change, RECORD_HOST, "b")->host;
    host->client = cluster->b_is_client;
    snprintf(host->address, sizeof(host->address), "10.0.0.2:7001");
    ck_assert_int_eq(record_view_apply(&view, &change, cluster->revision), 0);
    ck_assert_int_eq(failsafe_learn(&failsafe, &view, "a", incarnation), 0);
    record_view_free(&view);
}

// The hosts that must confirm this one, such as "bc".
static const char *peers(void)
{
    static char names[8];
    size_t i = 0;
    for (; i < failsafe.count; i++)
        names[i] = failsafe.peers[i].host[0];
    names[i] = 0;
    return names;
}

START_TEST(test_who_must_confirm)
{
    static const struct {
        struct cluster cluster;
        bool on;
        const char *peers;
    } cases[] = {
        {{FAILSAFE_ON, 1, 9, KNOWN, KNOWN, .c = KNOWN}, true, "bc"},
        {{FAILSAFE_ON, 1, 9, KNOWN, KNOWN, .c = {0}}, true, "b"},
        {{FAILSAFE_ON, 1, 9, KNOWN, {0}, .c = KNOWN}, true, "c"}, // "b" has never registered
        {{FAILSAFE_ON, 1, 9, KNOWN, {.incarnation = 1, .fenced = true}, .c = KNOWN}, true, "c"},
        {{FAILSAFE_ON, 1, 9, KNOWN, KNOWN, KNOWN, .b_is_client = true}, true, "c"},
        {{FAILSAFE_OFF, 1, 9, KNOWN, KNOWN, .c = KNOWN}, false, "bc"},
        {{FAILSAFE_NEVER, 1, 9, KNOWN, KNOWN, .c = KNOWN}, false, "bc"},
        {{FAILSAFE_ON, 1, 9, {.incarnation = 2}, KNOWN, .c = KNOWN}, false, "bc"},
        {{FAILSAFE_ON, 1, 9, {.incarnation = 1, .fenced = true}, KNOWN, .c = KNOWN}, false, "bc"},
        {{FAILSAFE_ON, 1, 9, {0}, KNOWN, .c = KNOWN}, false, "bc"},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        learn(&cases[i].cluster, 1);
        ck_assert_msg(failsafe.on == cases[i].on, "case %zu", i);
        ck_assert_msg(strcmp(peers(), cases[i].peers) == 0, "case %zu: %s", i, peers());
        ck_assert_uint_eq(failsafe_since(&failsafe, 50), 0); // no host has confirmed it
        failsafe_free(&failsafe);
        ck_assert(!failsafe.on && !failsafe.count);
    }
}
END_TEST

// An older state of the same store may lack a host that has to confirm this one.
START_TEST(test_an_older_state_is_ignored)
{
    struct cluster cluster = {FAILSAFE_ON, 1, 9, KNOWN, KNOWN, .c = KNOWN};
    learn(&cluster, 1);
    cluster.c = (struct host_status_record){0};
    cluster.revision = 8;
    learn(&cluster, 1);
    ck_assert_str_eq(peers(), "bc");
    ck_assert(failsafe.on);
    ck_assert_uint_eq(failsafe.seen, 9);
    learn(&cluster, 2); // this host has registered anew since
    ck_assert(!failsafe.on);
    cluster.generation = 2; // restored from a backup: revisions begin anew
    learn(&cluster, 1);
    ck_assert_str_eq(peers(), "b");
    ck_assert(failsafe.on);
    ck_assert_uint_eq(failsafe.seen, 8);
    cluster.revision = 10;
    cluster.c.incarnation = 1;
    learn(&cluster, 1);
    ck_assert_str_eq(peers(), "bc");
    failsafe_free(&failsafe);
}
END_TEST

// The last host decides. Confirmations are those of one incarnation.
START_TEST(test_since_when_all_confirm)
{
    struct cluster cluster = {FAILSAFE_ON, 1, 9, KNOWN, KNOWN, .c = KNOWN};
    learn(&cluster, 1);
    failsafe_confirmed(&failsafe, "b", 20);
    failsafe_confirmed(&failsafe, "d", 20);
    ck_assert_uint_eq(failsafe_since(&failsafe, 99), 0);
    failsafe_confirmed(&failsafe, "c", 30);
    ck_assert_uint_eq(failsafe_since(&failsafe, 99), 20);
    failsafe_confirmed(&failsafe, "b", 40);
    failsafe_confirmed(&failsafe, "b", 10); // an old answer
    ck_assert_uint_eq(failsafe_since(&failsafe, 99), 30);
    cluster.revision = 10;
    learn(&cluster, 1);
    ck_assert_uint_eq(failsafe_since(&failsafe, 99), 30);
    cluster.mode = FAILSAFE_OFF;
    learn(&cluster, 1);
    ck_assert_uint_eq(failsafe_since(&failsafe, 99), 0);
    cluster.mode = FAILSAFE_ON;
    cluster.a.incarnation = 2;
    learn(&cluster, 2);
    ck_assert(failsafe.on);
    ck_assert_uint_eq(failsafe_since(&failsafe, 99), 0);
    cluster.b = cluster.c = (struct host_status_record){0};
    learn(&cluster, 2);
    ck_assert_uint_eq(failsafe_since(&failsafe, 99), 99); // no other host could fence it
    failsafe_free(&failsafe);
}
END_TEST

START_TEST(test_a_fenced_member_suspends_the_mode_in_etcd)
{
    struct cluster cluster = {FAILSAFE_ON, 1, 9, KNOWN, {.incarnation = 1, .fenced = true},
                              .c = KNOWN};
    failsafe.in_etcd = true;
    cluster.b.declared_dead = _i == 1;
    cluster.b_is_client = _i == 2;
    learn(&cluster, 1);
    ck_assert_int_eq(failsafe.on, _i != 0);
    failsafe_free(&failsafe);
}
END_TEST

START_TEST(test_renewals_name_the_last_change_that_matters)
{
    const struct failsafe view = {.seen = 50, .members_mod = 9};
    ck_assert_uint_eq(failsafe_seen(&view, &(struct renewal){.times.settings_mod = 1}), 9);
    ck_assert_uint_eq(failsafe_seen(&view, &(struct renewal){.times.settings_mod = 20}), 20);
    ck_assert_uint_eq(failsafe_seen(&view, &(struct renewal){.times.settings_mod = 60}), 50);
}
END_TEST

enum { NEVER = 99 };

// All times are seconds after the boot of host "a".
static const struct boot_case {
    unsigned b_renews_until, b_confirms_until, outage_until, c_boots_at;
    bool is_client;
    unsigned registers_at;
} boot_cases[] = {
    {.registers_at = NEVER}, // silence proves nothing
    {.b_renews_until = NEVER, .registers_at = 13},
    {.b_renews_until = NEVER, .b_confirms_until = 40, .registers_at = 41},
    {.c_boots_at = 20, .registers_at = 30},
    {.c_boots_at = 20, .is_client = true, .registers_at = NEVER}, // one of two members
    // "c" may be a copy, too. The silence of "b" during an outage of the store doesn't count.
    {.b_renews_until = NEVER,
     .b_confirms_until = 40,
     .outage_until = 30,
     .c_boots_at = 1,
     .registers_at = 41},
};

// The last incarnation may run on confirmations, on a computer with the same disk.
START_TEST(test_a_boot_waits_for_peers)
{
    const struct boot_case *row = &boot_cases[_i];
    struct host_entry hosts[] = {
        {"b", .status = {.mod = 2, .incarnation = 1},
         .renewal = {.mod = 9, .incarnation = 1, .settings_mod = 1}},
        {"c", .status = {.mod = 3, .incarnation = 1},
         .renewal = {.mod = 8, .incarnation = 1, .settings_mod = 1}},
    };
    const struct record_view peers = {.revision = 9, .hosts = hosts, .host_count = 2};
    const struct host_status_record status = {
        .mod = 5, .incarnation = 1, .identity = "id", .boot_id = "1"};
    const struct renewal_record last = {.mod = 7};
    const struct settings_record settings = {.lease_ns = 10 * NSEC_PER_SEC,
                                             .failsafe = FAILSAFE_ON};
    struct registration a = {.host = "a",
                             .identity = "id",
                             .boot_id = "2",
                             .client_host = row->is_client,
                             .peers = &peers};
    struct change change;
    unsigned second = 1;
    while (second < NEVER) {
        if (second == row->c_boots_at)
            hosts[1].host.booted_after = 8;
        a.peers_read_at = second * NSEC_PER_SEC;
        if (renewal_register(&a, &status, &last, &settings, a.peers_read_at, &change, NULL) == 1)
            break;
        if (++second < row->outage_until) {
            second = row->outage_until;
        } else if (second <= row->b_renews_until) {
            hosts[0].renewal.confirms = second <= row->b_confirms_until;
            hosts[0].renewal.previous = hosts[0].renewal.mod++;
        }
    }
    ck_assert_uint_eq(second, row->registers_at);
}
END_TEST

// After a power failure, "c" stays off. It knows neither of the new incarnations.
START_TEST(test_most_boots_allow_a_fence)
{
    struct host_entry hosts[] = {
        {"a", .status = {.mod = 20, .unfenced_since = 2}},
        {"b", .status = {.mod = 3}},
        {"c", .status = {.mod = 4}, .renewal = {.mod = 10, .seen = 9}},
    };
    const struct record_view view = {
        .settings.failsafe = FAILSAFE_ON, .hosts = hosts, .host_count = 3};
    ck_assert(!record_view_may_fence(&view, &hosts[0], &hosts[2]));
    hosts[1].status = (struct host_status_record){.mod = 21, .unfenced_since = 3};
    ck_assert(record_view_may_fence(&view, &hosts[0], &hosts[2]));
    hosts[2].renewal.mod = 22;
    ck_assert(!record_view_may_fence(&view, &hosts[0], &hosts[2]));
}
END_TEST

// "a" can't fence "b" while it waits after a boot, and it waits for "b".
START_TEST(test_a_host_without_a_renewal_can_be_declared_dead)
{
    struct host_entry hosts[] = {
        {"a", .status = {.mod = 2}, .renewal = {.mod = 4, .time_ms = 1000}},
        {"b", .status = {.mod = 3}},
    };
    struct record_view view = {.time_ms = 1500,
                               .settings = {.lease_ns = NSEC_PER_SEC, .failsafe = FAILSAFE_ON},
                               .hosts = hosts,
                               .host_count = 2};
    ck_assert(!declare_is_needed(&view, &hosts[1]));
    view.time_ms = 2500;
    ck_assert(declare_is_needed(&view, &hosts[1]));
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("failsafe");
    TCase *tc = tcase_create("failsafe");
    tcase_add_test(tc, test_who_must_confirm);
    tcase_add_test(tc, test_an_older_state_is_ignored);
    tcase_add_test(tc, test_since_when_all_confirm);
    tcase_add_loop_test(tc, test_a_fenced_member_suspends_the_mode_in_etcd, 0, 3);
    tcase_add_loop_test(tc, test_a_boot_waits_for_peers, 0,
                        sizeof(boot_cases) / sizeof(boot_cases[0]));
    tcase_add_test(tc, test_most_boots_allow_a_fence);
    tcase_add_test(tc, test_renewals_name_the_last_change_that_matters);
    tcase_add_test(tc, test_a_host_without_a_renewal_can_be_declared_dead);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
