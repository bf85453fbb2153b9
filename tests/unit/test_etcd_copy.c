// The copy of the keys in etcd, against an etcd with this history (besides the change key):
//   2: a = 1    3: b = 1    4: a = 2, b deleted    5: a key of others    6: c = 1    7: c = 2
// The copy starts to read when 6 is the last one.
#include <check.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cluster/member/etcd/etcd_copy.h"
#include "tests/unit/await.h"
#include "tests/unit/fake_etcd.h"
#include "tests/unit/run_suite.h"

#define KV(key, value, create, mod, version)                                                       \
    "{\"key\": \"" key "\", \"value\": \"" value "\", \"create_revision\": \"" create              \
    "\", \"mod_revision\": \"" mod "\", \"version\": \"" version "\"}"
#define A            "L2YvYQ=="
#define B            "L2YvYg=="
#define C            "L2YvYw=="
#define CHANGE(mod)  KV("L2YvAGNoYW5nZQ==", "", "2", mod, "1")
#define PUT(kv)      "{\"kv\": " kv "}"
#define LINE(events) "{\"result\": {\"events\": [" events "]}}\n"
#define PART(events) "{\"result\": {\"fragment\": true, \"events\": [" events "]}}\n"
#define EVENTS_4                                                                                   \
    PUT(KV(A, "Mg==", "2", "4", "2"))                                                              \
    ", {\"type\": \"DELETE\", \"kv\": {\"key\": \"" B                                              \
    "\", \"mod_revision\": \"4\"}}, " PUT(CHANGE("4"))
#define EVENTS_6 PUT(KV(C, "MQ==", "6", "6", "1")) ", " PUT(CHANGE("6"))
#define OTHER_6  PUT(KV("L2YvAGNoYW5nZQ==", "AQAAAAAAAAA=", "2", "6", "1"))
#define EVENTS_7 PUT(KV(C, "Mg==", "6", "7", "2")) ", " PUT(CHANGE("7"))

struct test {
    struct fake_etcd fake;
    unsigned compacted;  // etcd has no older revision
    bool breaks;         // the first watch ends within a line
    bool ends;           // the first watch ends when it has brought 6
    bool restored;       // the watches after it have another change 6
    bool lags;           // they begin with older events than they should
    bool parts;          // events come in parts
    bool large;          // the keys don't fit into one answer
    bool compacts;       // at 4, after the first page was read
    atomic_uint hangs;   // so many watches bring nothing
    atomic_uint watches; // that began at a revision which etcd has
    bool goes_on;        // 7 follows 6
    // the client
    uv_loop_t loop;
    uv_timer_t timer;
    struct etcd *etcd;
    struct etcd_copy copy;
    struct state_machine *machine;
    bool refuses; // the new machine
    unsigned replaced;
    uint64_t now;
};

// ---- etcd ----

static unsigned number_in(const char *request, const char *name)
{
    const char *at = strstr(request, name);
    return at ? (unsigned)strtoul(at + strlen(name), NULL, 10) : 0;
}

static void answer_range(const struct test *test, int fd, unsigned revision)
{
    if (!revision)
        fake_etcd_send(fd, "200 OK",
                       "{\"header\": {\"revision\": \"6\"}, \"kvs\": [" CHANGE("6") "]}");
    else if (revision < test->compacted)
        fake_etcd_send(fd, "400 Bad Request", "{\"code\": 11, \"message\": \"compacted\"}");
    else if (revision == 3)
        fake_etcd_send(fd, "200 OK",
                       "{\"kvs\": [" CHANGE("3") ", " KV(A, "MQ==", "2", "2", "1") ", " //
                       KV(B, "MQ==", "3", "3", "1") "]}");
    else
        fake_etcd_send(fd, "200 OK",
                       "{\"kvs\": [" CHANGE("4") ", " KV(A, "Mg==", "2", "4", "2") "]}");
}

static bool answer_watch(struct test *test, int fd, unsigned from)
{
    fake_etcd_stream(fd, true, "{\"result\": {\"created\": true}}\n");
    if (from < test->compacted) {
        fake_etcd_stream(fd, false,
                         "{\"result\": {\"canceled\": true, \"compact_revision\": \"4\"}}\n");
        return true;
    }
    unsigned watch = ++test->watches;
    if (watch <= test->hangs)
        return true;
    if (test->breaks && watch == 1) {
        fake_etcd_stream(fd, false, LINE(EVENTS_4) "{\"result\": {\"events\": [" EVENTS_6);
        return false;
    }
    if (watch > 1 && test->restored) {
        fake_etcd_stream(fd, false, LINE(OTHER_6));
        return true;
    }
    if (test->parts) {
        fake_etcd_stream(fd, false, PART(EVENTS_4 ", " PUT(KV(C, "MQ==", "6", "6", "1"))));
        fake_etcd_stream(fd, false, LINE(PUT(CHANGE("6"))));
    } else if (from <= 4 || (watch > 1 && test->lags))
        fake_etcd_stream(fd, false, LINE(EVENTS_4 ", " EVENTS_6));
    else if (from <= 6)
        fake_etcd_stream(fd, false, LINE(EVENTS_6));
    if (test->ends && watch == 1)
        return false;
    if (test->goes_on)
        fake_etcd_stream(fd, false, LINE(EVENTS_7));
    return true;
}

// More than the client takes.
static bool send_too_much(int fd)
{
    size_t length = 65 << 20;
    char *body = malloc(length + 1);
    memset(body, ' ', length);
    body[length] = 0;
    fake_etcd_send(fd, "200 OK", body);
    free(body);
    return false;
}

// Answers a request for the keys as of revision 3. Their second page begins behind "b".
static bool answer_page(struct test *test, int fd, const char *request)
{
    if (strstr(request, "L2YvYgA="))
        test->compacted = 4;
    if (test->compacted == 4)
        return false;
    fake_etcd_send(
        fd, "200 OK",
        "{\"more\": true, \"kvs\": [" CHANGE("3") ", " KV(A, "MQ==", "2", "2", "1") ", " //
        KV(B, "MQ==", "3", "3", "1") "]}");
    return true;
}

static bool answer(void *context, int fd, const char *request)
{
    struct test *test = context;
    if (strstr(request, "/v3/watch"))
        return answer_watch(test, fd, number_in(request, "\"start_revision\":"));
    if (test->large && number_in(request, "\"limit\":") > 10)
        return send_too_much(fd);
    if (test->compacts && number_in(request, "\"revision\":") == 3 &&
        answer_page(test, fd, request))
        return true;
    answer_range(test, fd, number_in(request, "\"revision\":"));
    return true;
}

// ---- the owner of the copy ----

static void changed(void *context)
{
}

static bool replaced(void *context, struct state_machine *machine)
{
    struct test *test = context;
    test->replaced++;
    if (test->refuses)
        return false;
    state_machine_destroy(test->machine);
    test->machine = machine;
    return true;
}

static void tick(uv_timer_t *timer)
{
    struct test *test = timer->data;
    etcd_copy_tick(&test->copy, ++test->now, 50);
}

static void start(struct test *test)
{
    struct etcd_options options = {.endpoint_count = 1};
    struct error err = {0};
    test->fake.answer = answer;
    test->fake.context = test;
    fake_etcd_start(&test->fake);
    snprintf(options.endpoints[0], ETCD_URL_SIZE, "http://127.0.0.1:%u", test->fake.port);
    ck_assert_int_eq(uv_loop_init(&test->loop), 0);
    ck_assert_msg(etcd_open(&test->etcd, &test->loop, &options, &err) == 0, "%s", err.message);
    ck_assert_int_eq(state_machine_create(&test->machine), 0);
    test->copy = (struct etcd_copy){.etcd = test->etcd,
                                    .prefix = "/f/",
                                    .history = 3,
                                    .machine = &test->machine,
                                    .changed = changed,
                                    .replaced = replaced,
                                    .context = test};
    etcd_copy_expect(&test->copy, 6);
    uv_timer_init(&test->loop, &test->timer);
    test->timer.data = test;
    uv_timer_start(&test->timer, tick, 1, 1);
}

static void stop(struct test *test)
{
    etcd_close(test->etcd);
    uv_close((uv_handle_t *)&test->timer, NULL);
    AWAIT_CALL(uv_run(&test->loop, UV_RUN_DEFAULT));
    etcd_copy_free(&test->copy);
    etcd_free(test->etcd);
    state_machine_destroy(test->machine);
    ck_assert_int_eq(uv_loop_close(&test->loop), 0);
    fake_etcd_stop(&test->fake);
}

static void reach(struct test *test, uint64_t revision)
{
    AWAIT_WHILE (!test->copy.loaded || test->machine->mvcc.revision < revision)
        uv_run(&test->loop, UV_RUN_ONCE);
}

static void has(const struct test *test, const char *key, const char *value, uint64_t create,
                uint64_t mod, uint64_t version)
{
    const struct mvcc_version *newest =
        mvcc_newest(mvcc_find(&test->machine->mvcc, store_string(key)));
    ck_assert_ptr_nonnull(newest);
    ck_assert(store_bytes_equal(mvcc_value(newest), store_string(value)));
    ck_assert_uint_eq(newest->create, create);
    ck_assert_uint_eq(newest->mod, mod);
    ck_assert_uint_eq(newest->version, version);
}

// Checks the state at revision 6, and that each event is there once.
static void has_everything(const struct test *test, uint64_t compacted, size_t events)
{
    const struct mvcc *mvcc = &test->machine->mvcc;
    has(test, "a", "2", 2, 4, 2);
    has(test, "c", "1", 6, 6, 1);
    ck_assert_ptr_null(mvcc_newest(mvcc_find(mvcc, store_string("b"))));
    ck_assert_uint_eq(mvcc->revision, 6);
    ck_assert_uint_eq(mvcc->compacted, compacted);
    ck_assert_uint_eq(mvcc->event_count, events);
    ck_assert_uint_eq(test->replaced, 1);
}

START_TEST(test_several_revisions_at_once)
{
    struct test test = {.compacted = 1};
    start(&test);
    reach(&test, 6);
    has_everything(&test, 3, 5);
    stop(&test);
}
END_TEST

START_TEST(test_a_watch_that_ends_within_a_line)
{
    struct test test = {.compacted = 1, .breaks = true};
    start(&test);
    reach(&test, 6);
    has_everything(&test, 3, 5);
    stop(&test);
}
END_TEST

START_TEST(test_after_a_compaction)
{
    struct test test = {.compacted = 4};
    start(&test);
    reach(&test, 6);
    has_everything(&test, 4, 2);
    stop(&test);
}
END_TEST

// "b" was on the first page, and is deleted in the revision that etcd still has.
START_TEST(test_a_compaction_between_pages)
{
    struct test test = {.compacted = 1, .compacts = true};
    start(&test);
    reach(&test, 6);
    has_everything(&test, 4, 2);
    stop(&test);
}
END_TEST

START_TEST(test_a_watch_that_brings_nothing)
{
    struct test test = {.compacted = 1, .hangs = 1};
    start(&test);
    reach(&test, 6);
    has_everything(&test, 3, 5);
    stop(&test);
}
END_TEST

START_TEST(test_further_changes)
{
    struct test test = {.compacted = 1, .goes_on = true};
    start(&test);
    reach(&test, 7);
    has(&test, "c", "2", 6, 7, 2);
    ck_assert_uint_eq(test.replaced, 1);
    stop(&test);
}
END_TEST

// The next watch begins with 6, which is there already, and perhaps with older changes.
START_TEST(test_a_watch_that_begins_again)
{
    for (int lags = 0; lags < 2; lags++) {
        struct test test = {.compacted = 1, .goes_on = true, .ends = true, .lags = lags};
        start(&test);
        reach(&test, 7);
        has(&test, "a", "2", 2, 4, 2);
        has(&test, "c", "2", 6, 7, 2);
        ck_assert_uint_eq(test.machine->mvcc.event_count, 7);
        ck_assert_uint_eq(test.replaced, 1);
        stop(&test);
    }
}
END_TEST

START_TEST(test_another_past)
{
    struct test test = {.compacted = 1, .ends = true, .restored = true};
    start(&test);
    AWAIT_WHILE (test.replaced < 2) // everything is read again
        uv_run(&test.loop, UV_RUN_ONCE);
    stop(&test);
}
END_TEST

START_TEST(test_large_answers)
{
    struct test test = {.compacted = 1, .parts = true, .large = true};
    start(&test);
    reach(&test, 6);
    has_everything(&test, 3, 5);
    stop(&test);
}
END_TEST

// The owner ends soon, but other changes may still arrive.
START_TEST(test_an_owner_that_refuses)
{
    struct test test = {.compacted = 1, .goes_on = true, .refuses = true};
    start(&test);
    AWAIT_WHILE (!test.replaced)
        uv_run(&test.loop, UV_RUN_ONCE);
    uv_timer_stop(&test.timer);
    ck_assert(!test.copy.loaded);
    ck_assert_ptr_null(test.copy.watch);
    stop(&test);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("copy of etcd");
    TCase *tests = tcase_create("copy of etcd");
    tcase_add_test(tests, test_several_revisions_at_once);
    tcase_add_test(tests, test_a_watch_that_ends_within_a_line);
    tcase_add_test(tests, test_after_a_compaction);
    tcase_add_test(tests, test_a_compaction_between_pages);
    tcase_add_test(tests, test_a_watch_that_brings_nothing);
    tcase_add_test(tests, test_further_changes);
    tcase_add_test(tests, test_a_watch_that_begins_again);
    tcase_add_test(tests, test_another_past);
    tcase_add_test(tests, test_large_answers);
    tcase_add_test(tests, test_an_owner_that_refuses);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
