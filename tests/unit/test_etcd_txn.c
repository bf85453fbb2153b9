// Transactions of the store as etcd's JSON, and etcd's answers as the store's. Expected texts are
// what etcd's documentation and etcd itself say.
#include <check.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "cluster/store/etcd/etcd_txn.h"
#include "tests/unit/run_suite.h"

#define KEY(text) ((struct store_bytes){(const uint8_t *)(text), sizeof(text) - 1})
// Base64 of what the tests use: "/f/" is the prefix.
#define CHANGE "L2YvAGNoYW5nZQ==" // /f/ 0 change
#define A      "L2YvYQ=="         // /f/a
#define B      "L2YvYg=="         // /f/b
#define FIRST  "L2YvAQ=="         // /f/ 1
#define END    "L2Yw"             // /f0

static const char prefix[] = "/f/";

static void says(json_t *request, const char *expected)
{
    json_t *wanted = json_loads(expected, 0, NULL);
    char *text = json_dumps(request, JSON_SORT_KEYS | JSON_COMPACT);
    ck_assert_ptr_nonnull(wanted);
    ck_assert_msg(json_equal(request, wanted), "%s", text);
    free(text);
    json_decref(wanted);
    json_decref(request);
}

START_TEST(test_a_write)
{
    const struct store_compare compares[] = {
        {.target = STORE_MOD, .relation = STORE_EQUAL, .key = KEY("a"), .number = 7},
        {.target = STORE_VALUE, .relation = STORE_NOT_EQUAL, .key = KEY("b"), .value = KEY("x")},
        {.target = STORE_VERSION, .relation = STORE_GREATER, .key = KEY("a")},
    };
    const struct store_op then[] = {
        {.kind = STORE_PUT, .key = KEY("a"), .value = KEY("\0\xff")},
        {.kind = STORE_DELETE, .key = KEY("a"), .span = STORE_UNTIL, .end = KEY("b")},
    };
    const struct store_op otherwise = {.kind = STORE_RANGE, .key = KEY("a")};
    const struct store_txn txn = {compares, 3, then, 2, &otherwise, 1};
    says(etcd_txn_request(prefix, &txn, 1),
         "{\"compare\": ["
         "{\"key\": \"" A
         "\", \"target\": \"MOD\", \"result\": \"EQUAL\", \"mod_revision\": \"7\"},"
         "{\"key\": \"" B
         "\", \"target\": \"VALUE\", \"result\": \"NOT_EQUAL\", \"value\": \"eA==\"},"
         "{\"key\": \"" A
         "\", \"target\": \"VERSION\", \"result\": \"GREATER\", \"version\": \"0\"}],"
         "\"success\": ["
         "{\"request_put\": {\"key\": \"" A "\", \"value\": \"AP8=\", \"lease\": \"0\"}},"
         "{\"request_delete_range\": {\"key\": \"" A "\", \"range_end\": \"" B "\"}},"
         "{\"request_put\": {\"key\": \"" CHANGE
         "\", \"value\": \"AQAAAAAAAAA=\", \"lease\": \"0\"}}],"
         "\"failure\": ["
         "{\"request_range\": {\"key\": \"" A "\", \"limit\": \"0\", \"revision\": \"0\","
         "\"keys_only\": false, \"count_only\": false}},"
         "{\"request_range\": {\"key\": \"" CHANGE "\", \"limit\": \"0\", \"revision\": \"0\","
         "\"keys_only\": true, \"count_only\": false}}]}");
}
END_TEST

// The cluster's own keys begin with a zero byte. No range of a client reaches them.
START_TEST(test_ranges_skip_the_own_keys)
{
    const struct store_op all = {
        .kind = STORE_RANGE, .span = STORE_REST, .limit = 5, .revision = 9};
    const struct store_op removal = {.kind = STORE_DELETE, .span = STORE_UNTIL, .end = KEY("b")};
    const struct store_txn txn = {.then = &all, .then_count = 1, &removal, 1};
    says(etcd_txn_request(prefix, &txn, 1),
         "{\"compare\": [], \"success\": ["
         "{\"request_range\": {\"key\": \"" FIRST "\", \"range_end\": \"" END
         "\", \"limit\": \"5\","
         "\"revision\": \"9\", \"keys_only\": false, \"count_only\": false}},"
         "{\"request_range\": {\"key\": \"" CHANGE "\", \"limit\": \"0\", \"revision\": \"0\","
         "\"keys_only\": true, \"count_only\": false}}],"
         "\"failure\": ["
         "{\"request_delete_range\": {\"key\": \"" FIRST "\", \"range_end\": \"" B "\"}},"
         "{\"request_put\": {\"key\": \"" CHANGE
         "\", \"value\": \"AQAAAAAAAAA=\", \"lease\": \"0\"}}]}");
}
END_TEST

// ---- answers ----

static const struct store_op two_writes[] = {
    {.kind = STORE_PUT, .key = KEY("a"), .value = KEY("x")},
    {.kind = STORE_DELETE, .key = KEY("b")},
};
static const struct store_op one_range = {.kind = STORE_RANGE, .span = STORE_REST};
static const struct store_compare absent = {.target = STORE_VERSION, .key = KEY("a")};
static const struct store_txn either = {
    &absent, 1, .then = two_writes, .then_count = 2, .otherwise = &one_range, .otherwise_count = 1};

static int translate(const char *text, struct store_result *result, struct byte_writer *w)
{
    json_t *answer = json_loads(text, 0, NULL);
    ck_assert_ptr_nonnull(answer);
    byte_writer_init(w);
    int r = etcd_txn_answer(prefix, &either, answer, w);
    json_decref(answer);
    if (!r) {
        ck_assert_int_eq(store_result_decode(result, w->data, w->length), 0);
        ck_assert(store_result_fits(result, &either));
    }
    return r;
}

// etcd leaves out fields that are 0, false or empty.
START_TEST(test_the_answer_to_a_write)
{
    struct store_result result;
    struct byte_writer w;
    ck_assert_int_eq(translate("{\"header\": {\"revision\": \"12\"}, \"succeeded\": true,"
                               "\"responses\": [{\"response_put\": {\"header\": {}}},"
                               "{\"response_delete_range\": {\"deleted\": \"1\"}},"
                               "{\"response_put\": {}}]}",
                               &result, &w),
                     0);
    ck_assert_int_eq(result.status, STORE_OK);
    ck_assert(result.succeeded);
    ck_assert_uint_eq(result.revision, 12);
    ck_assert_uint_eq(result.ops[1].count, 1);
    store_result_free(&result);
    byte_writer_free(&w);
}
END_TEST

// etcd's own revision also counts the changes of others, so the change key tells the store's.
START_TEST(test_the_answer_to_a_read)
{
    struct store_result result;
    struct byte_writer w;
    ck_assert_int_eq(
        translate("{\"header\": {\"revision\": \"99\"}, \"responses\": ["
                  "{\"response_range\": {\"more\": true, \"count\": \"3\", \"kvs\": ["
                  "{\"key\": \"" A "\", \"value\": \"AP8=\", \"create_revision\": \"4\","
                  "\"mod_revision\": \"6\", \"version\": \"2\", \"lease\": \"8\"},"
                  "{\"key\": \"" B "\", \"create_revision\": \"5\", \"mod_revision\": \"5\","
                  "\"version\": \"1\"}]}},"
                  "{\"response_range\": {\"count\": \"1\", \"kvs\": ["
                  "{\"key\": \"" CHANGE "\", \"mod_revision\": \"7\"}]}}]}",
                  &result, &w),
        0);
    ck_assert(!result.succeeded);
    ck_assert_uint_eq(result.revision, 7);
    const struct store_op_result *range = &result.ops[0];
    ck_assert(range->more);
    ck_assert_uint_eq(range->count, 3);
    ck_assert_uint_eq(range->key_value_count, 2);
    const struct store_key_value *a = &range->key_values[0], *b = &range->key_values[1];
    ck_assert(store_bytes_equal(a->key, KEY("a")));
    ck_assert(store_bytes_equal(a->value, KEY("\0\xff")));
    ck_assert_uint_eq(a->create_revision, 4);
    ck_assert_uint_eq(a->mod_revision, 6);
    ck_assert_uint_eq(a->version, 2);
    ck_assert_uint_eq(a->lease, 8);
    ck_assert(store_bytes_equal(b->key, KEY("b")));
    ck_assert_uint_eq(b->value.length, 0);
    store_result_free(&result);
    byte_writer_free(&w);
}
END_TEST

// etcd has no limit for the answer. A frame to a client has one, and the write is done already.
START_TEST(test_a_long_answer_is_cut_off)
{
    enum { VALUE = 600 << 10, ENCODED = (VALUE + 2) / 3 * 4 };
    struct store_result result;
    struct byte_writer w;
    char *value = malloc(ENCODED + 1), *text = NULL;
    memset(value, 'A', ENCODED);
    value[ENCODED] = 0;
    ck_assert_int_gt(asprintf(&text,
                              "{\"responses\": [{\"response_range\": {\"count\": \"2\", \"kvs\": ["
                              "{\"key\": \"" A "\", \"value\": \"%s\"},"
                              "{\"key\": \"" B "\", \"value\": \"%s\"}]}},"
                              "{\"response_range\": {\"kvs\": [{\"mod_revision\": \"7\"}]}}]}",
                              value, value),
                     0);
    ck_assert_int_eq(translate(text, &result, &w), 0);
    ck_assert(result.ops[0].more);
    ck_assert_uint_eq(result.ops[0].count, 2);
    ck_assert_uint_eq(result.ops[0].key_value_count, 1);
    ck_assert_uint_eq(result.ops[0].key_values[0].value.length, VALUE);
    store_result_free(&result);
    byte_writer_free(&w);
    free(value);
    free(text);
}
END_TEST

START_TEST(test_broken_answers)
{
#define LAST "{\"response_range\": {\"kvs\": [{\"mod_revision\": \"7\"}]}}"
    static const char *const texts[] = {
        "{}",
        "[]",
        "{\"responses\": \"none\"}",
        "{\"responses\": [" LAST "]}",
        "{\"responses\": [{\"response_put\": {}}, " LAST "]}",
        "{\"responses\": [{\"response_range\": 5}, " LAST "]}",
        "{\"responses\": [{\"response_range\": {}}, {\"response_range\": {}}]}",
        // A value instead of a key, no Base64, and a key of others.
        "{\"responses\": [{\"response_range\": {\"kvs\": [7]}}, " LAST "]}",
        "{\"responses\": [{\"response_range\": {\"kvs\": [{\"key\": 7}]}}, " LAST "]}",
        "{\"responses\": [{\"response_range\": {\"kvs\": [{\"key\": \"L2Yv*Q==\"}]}}, " LAST "]}",
        "{\"responses\": [{\"response_range\": {\"kvs\": [{\"key\": \"L2cvYQ==\"}]}}, " LAST "]}",
        "{\"responses\": [{\"response_range\": {\"kvs\": [{\"key\": \"L2Yv\"}]}}, " LAST "]}",
        "{\"succeeded\": true, \"header\": {\"revision\": \"12\"}, \"responses\": "
        "[{\"response_put\": {}}]}",
        "{\"succeeded\": true, \"responses\": [{\"response_put\": {}},"
        "{\"response_delete_range\": {}}, {\"response_put\": {}}]}",
    };
    for (size_t i = 0; i < sizeof(texts) / sizeof(texts[0]); i++) {
        struct store_result result;
        struct byte_writer w;
        ck_assert_msg(translate(texts[i], &result, &w) == -EBADMSG, "%s", texts[i]);
        byte_writer_free(&w);
    }
}
END_TEST

// Anyone who may write to etcd could put such a key there.
START_TEST(test_a_key_that_is_too_long)
{
    enum { ENCODED = 4 * ((STORE_KEY_MAX + 2) / 3) };
    char *key = malloc(ENCODED + 5);
    struct store_key_value kv;
    uint8_t *buffer;
    memcpy(key, "L2Yv", 4);
    memset(key + 4, 'A', ENCODED);
    key[4 + ENCODED] = 0;
    json_t *object = json_pack("{s:s}", "key", key);
    ck_assert_int_eq(etcd_key_value(prefix, object, &kv, &buffer), -EBADMSG);
    free(buffer);
    free(key);
    json_decref(object);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("transactions in etcd");
    TCase *tests = tcase_create("transactions in etcd");
    tcase_add_test(tests, test_a_write);
    tcase_add_test(tests, test_ranges_skip_the_own_keys);
    tcase_add_test(tests, test_the_answer_to_a_write);
    tcase_add_test(tests, test_the_answer_to_a_read);
    tcase_add_test(tests, test_a_long_answer_is_cut_off);
    tcase_add_test(tests, test_broken_answers);
    tcase_add_test(tests, test_a_key_that_is_too_long);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
