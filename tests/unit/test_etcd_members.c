// What the cluster's status says about etcd's members, from their own answers.
#include <check.h>
#include <stdio.h>
#include <string.h>

#include "cluster/member/etcd/etcd_members.h"
#include "tests/unit/run_suite.h"

static void take(struct etcd_member *member, const char *answer)
{
    json_t *json = json_loads(answer, 0, NULL);
    ck_assert_ptr_nonnull(json);
    const struct etcd_result result = {.outcome = ETCD_DONE, .answer = json};
    etcd_member_take(member, "http://a:2379", &result);
    json_decref(json);
}

// Takes the list, and frees it.
static void has(json_t *list, size_t which, const char *role, bool alive, const char *problem)
{
    const json_t *member = json_array_get(list, which);
    const json_t *problems = json_object_get(member, "problems");
    ck_assert_str_eq(json_string_value(json_object_get(member, "role")), role);
    ck_assert_int_eq(json_is_true(json_object_get(member, "alive")), alive);
    ck_assert_uint_eq(json_array_size(problems), problem ? 1 : 0);
    if (problem)
        ck_assert_ptr_nonnull(strstr(json_string_value(json_array_get(problems, 0)), problem));
    json_decref(list);
}

START_TEST(test_answers)
{
    static const struct {
        const char *answer, *role, *problem;
    } cases[] = {
        {"{\"header\": {\"member_id\": \"5\"}, \"leader\": \"5\", \"raftIndex\": \"9\"}", "leader",
         NULL},
        {"{\"header\": {\"member_id\": \"5\"}, \"leader\": \"6\", \"raftIndex\": \"9\"}", "voter",
         NULL},
        {"{\"header\": {\"member_id\": \"5\"}, \"errors\": [\"etcdserver: no leader\"]}", "voter",
         "can't reach a majority"},
        {"{\"leader\": \"6\", \"errors\": [\"memberID:5 alarm:NOSPACE \"]}", "voter",
         "etcdctl alarm disarm"},
        {"{\"leader\": \"6\", \"errors\": [\"memberID:5 alarm:CORRUPT \"]}", "voter",
         "data is inconsistent"},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct etcd_member member = {0};
        take(&member, cases[i].answer);
        has(etcd_members_list(&member, 1), 0, cases[i].role, true, cases[i].problem);
        json_decref(member.text);
    }
}
END_TEST

START_TEST(test_no_answer)
{
    struct etcd_member member = {0};
    struct etcd_result result = {
        .outcome = ETCD_REFUSED, .code = ETCD_UNAVAILABLE, .message = "connection refused"};
    etcd_member_take(&member, "http://a:2379", &result);
    has(etcd_members_list(&member, 1), 0, "voter", false, "connection refused");
    result.code = ETCD_UNAUTHENTICATED;
    etcd_member_take(&member, "http://a:2379", &result);
    has(etcd_members_list(&member, 1), 0, "voter", true, "rejected the credentials");
    json_decref(member.text);
}
END_TEST

// One that was just asked a little earlier isn't behind.
START_TEST(test_a_member_that_lags)
{
    struct etcd_member members[2] = {{0}};
    take(&members[0], "{\"raftIndex\": \"20000\"}");
    take(&members[1], "{\"raftIndex\": \"15000\"}");
    has(etcd_members_list(members, 2), 1, "voter", true, NULL);
    take(&members[1], "{\"raftIndex\": \"14000\"}");
    has(etcd_members_list(members, 2), 1, "voter", true, "6000 changes behind");
    has(etcd_members_list(members, 2), 0, "voter", true, NULL);
    json_decref(members[0].text);
    json_decref(members[1].text);
}
END_TEST

START_TEST(test_quota)
{
    static const struct {
        const char *metrics, *problem;
    } cases[] = {
        {NULL, "75% of the default space quota"},
        {"# TYPE etcd_server_quota_backend_bytes gauge\netcd_server_quota_backend_bytes 2e+09\n",
         "81% of its space quota"},
        {"\netcd_server_quota_backend_bytes 8.589934592e+09\n", NULL},
        {"\netcd_server_quota_backend_bytes -1\n", NULL},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct etcd_member member = {0};
        json_auto_t *metrics = json_string(cases[i].metrics);
        take(&member, "{\"dbSize\": \"1610612736\"}");
        etcd_member_take_metrics(&member, &(struct etcd_result){.answer = metrics});
        has(etcd_members_list(&member, 1), 0, "voter", true, cases[i].problem);
        json_decref(member.text);
    }
}
END_TEST

START_TEST(test_codes_of_sentences)
{
    static const struct {
        int code;
        const char *text;
        int meaning;
    } cases[] = {
        {ETCD_INVALID, "etcdserver: request is too large", ETCD_TOO_LARGE},
        {ETCD_INVALID, "etcdserver: too many operations in txn request", ETCD_TOO_LARGE},
        {ETCD_INVALID, "etcdserver: duplicate key given in txn request", ETCD_INVALID},
        {ETCD_INVALID, "etcdserver: revision of auth store is old", ETCD_UNAUTHENTICATED},
        {ETCD_EXHAUSTED, "etcdserver: too many requests", ETCD_THROTTLED},
        {ETCD_EXHAUSTED, "etcdserver: mvcc: database space exceeded", ETCD_EXHAUSTED},
        {ETCD_UNAVAILABLE, "etcdserver: no leader", ETCD_UNAVAILABLE},
        {ETCD_INVALID, NULL, ETCD_INVALID},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++)
        ck_assert_int_eq(etcd_code_of(cases[i].code, cases[i].text), cases[i].meaning);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("members of etcd");
    TCase *tests = tcase_create("members of etcd");
    tcase_add_test(tests, test_answers);
    tcase_add_test(tests, test_no_answer);
    tcase_add_test(tests, test_a_member_that_lags);
    tcase_add_test(tests, test_quota);
    tcase_add_test(tests, test_codes_of_sentences);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
