// The client of etcd against a server that ends connections, and one that isn't there.
#include <check.h>
#include <stdatomic.h>
#include <stdio.h>

#include "cluster/store/etcd/etcd.h"
#include "tests/unit/await.h"
#include "tests/unit/fake_etcd.h"
#include "tests/unit/run_suite.h"

#define TIMEOUT_NS (20 * UINT64_C(1000000000))

struct server {
    struct fake_etcd fake;
    unsigned silent; // this request gets no answer: its connection ends
    atomic_uint requests;
    const char *status, *body;
};

static bool answer(void *context, int fd, const char *request)
{
    struct server *server = context;
    if (++server->requests == server->silent)
        return false;
    fake_etcd_send(fd, server->status, server->body);
    return true;
}

static void start(struct server *server)
{
    server->fake.answer = answer;
    server->fake.context = server;
    fake_etcd_start(&server->fake);
}

// ---- the client ----

struct outcome {
    enum etcd_outcome outcome;
    bool done;
};

static void take(void *context, const struct etcd_result *result)
{
    *(struct outcome *)context = (struct outcome){result->outcome, true};
}

static enum etcd_outcome call(struct etcd *etcd, uv_loop_t *loop)
{
    struct outcome outcome = {.done = false};
    ck_assert_int_eq(etcd_call(etcd, "kv/txn", json_object(), TIMEOUT_NS, take, &outcome), 0);
    AWAIT_WHILE (!outcome.done)
        uv_run(loop, UV_RUN_ONCE);
    return outcome.outcome;
}

static struct etcd *open_client(uv_loop_t *loop, unsigned port, unsigned other)
{
    struct etcd_options options = {.endpoint_count = other ? 2 : 1};
    struct error err = {0};
    struct etcd *etcd = NULL;
    snprintf(options.endpoints[0], ETCD_URL_SIZE, "http://127.0.0.1:%u", port);
    snprintf(options.endpoints[1], ETCD_URL_SIZE, "http://127.0.0.1:%u", other);
    ck_assert_int_eq(uv_loop_init(loop), 0);
    ck_assert_msg(etcd_open(&etcd, loop, &options, &err) == 0, "%s", err.message);
    return etcd;
}

static void close_client(struct etcd *etcd, uv_loop_t *loop)
{
    etcd_close(etcd);
    AWAIT_CALL(uv_run(loop, UV_RUN_DEFAULT));
    etcd_free(etcd);
    ck_assert_int_eq(uv_loop_close(loop), 0);
}

// etcd may have carried out a request whose connection ends. It must not be sent again.
START_TEST(test_no_answer_is_unknown)
{
    struct server server = {.silent = 2, .status = "200 OK", .body = "{}"};
    uv_loop_t loop;
    start(&server);
    struct etcd *etcd = open_client(&loop, server.fake.port, 0);
    ck_assert_int_eq(call(etcd, &loop), ETCD_DONE);
    ck_assert_int_eq(call(etcd, &loop), ETCD_UNKNOWN);
    ck_assert_uint_eq(server.requests, 2);
    ck_assert_int_eq(call(etcd, &loop), ETCD_DONE);
    close_client(etcd, &loop);
    fake_etcd_stop(&server.fake);
}
END_TEST

START_TEST(test_no_server)
{
    struct server gone = {.status = "200 OK", .body = "{}"};
    struct server server = {.status = "200 OK", .body = "{}"};
    uv_loop_t loop;
    start(&server);
    start(&gone);
    fake_etcd_stop(&gone.fake);
    struct etcd *etcd = open_client(&loop, gone.fake.port, server.fake.port);
    ck_assert_int_eq(call(etcd, &loop), ETCD_DONE);
    close_client(etcd, &loop);
    etcd = open_client(&loop, gone.fake.port, 0);
    ck_assert_int_eq(call(etcd, &loop), ETCD_REFUSED);
    close_client(etcd, &loop);
    fake_etcd_stop(&server.fake);
}
END_TEST

// etcd carries out the change that uses up its space, and reports this error.
START_TEST(test_errors)
{
    static const struct {
        const char *body;
        enum etcd_outcome outcome;
    } cases[] = {
        {"{\"code\": 8, \"message\": \"etcdserver: mvcc: database space exceeded\"}", ETCD_UNKNOWN},
        {"{\"code\": 8, \"message\": \"etcdserver: too many requests\"}", ETCD_REFUSED},
        {"{\"code\": 3, \"message\": \"etcdserver: duplicate key given\"}", ETCD_REFUSED},
        {"{\"code\": 14, \"message\": \"etcdserver: request timed out\"}", ETCD_UNKNOWN},
        {"no JSON", ETCD_UNKNOWN},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct server server = {.status = "500 Error", .body = cases[i].body};
        uv_loop_t loop;
        start(&server);
        struct etcd *etcd = open_client(&loop, server.fake.port, 0);
        ck_assert_msg(call(etcd, &loop) == cases[i].outcome, "%s", cases[i].body);
        close_client(etcd, &loop);
        fake_etcd_stop(&server.fake);
    }
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("client of etcd");
    TCase *tests = tcase_create("client of etcd");
    tcase_add_test(tests, test_no_answer_is_unknown);
    tcase_add_test(tests, test_no_server);
    tcase_add_test(tests, test_errors);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
