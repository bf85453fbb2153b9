// A whole migration without KVM: the real source and target over TCP, between machines that are
// fakes; connections are cut, late and full of garbage at each place.
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/net/connector.h"
#include "tests/unit/await.h"
#include "tests/unit/migrate/fake_sides.h"
#include "tests/unit/run_suite.h"

START_TEST(test_moves)
{
    struct target_side target;
    struct source_side source;
    uint64_t started = clock_boottime_ns();
    reset_evidence();
    start_target(&target);
    run_source(&source, &target.params.listen, (unsigned)_i);
    check_moved(&source, &target);
    // Measured by each side for itself: never by comparing the hosts' dates.
    const struct machine_gap *gap = &target.machine->gap;
    ck_assert_int_eq(gap->kind, MACHINE_GAP_MEASURED);
    ck_assert_uint_gt(gap->before_ns, 0);
    ck_assert_uint_ge(gap->since_ns, started);
    ck_assert_uint_lt(gap->before_ns, clock_boottime_ns() - started);
    end_source(&source);
    end_target(&target);
    ck_assert(!atomic_load(&two_ran));
}
END_TEST

// Every place where a connection can be lost. What must come out is in the table: the outcome isn't
// luck.
enum expected { GOES_ON, MOVES };
static const struct {
    const char *point;
    enum expected expected;
} cuts[] = {
    {"source-preparing", GOES_ON},     {"source-ready", GOES_ON},
    {"source-first-round", GOES_ON},   {"source-before-freeze", GOES_ON},
    {"source-frozen", GOES_ON},        {"source-state", GOES_ON},
    {"source-loaded", GOES_ON},        {"source-before-commit", GOES_ON},
    {"target-accepting", GOES_ON},     {"target-building", GOES_ON},
    {"target-round", GOES_ON},         {"target-state", GOES_ON},
    {"target-before-loaded", GOES_ON}, {"target-before-start", MOVES},
    {"target-locked", MOVES},          {"target-after-start", MOVES},
    {"target-started", MOVES},         {"source-started", MOVES},
    {"source-ended", MOVES},
};

START_TEST(test_cut)
{
    struct target_side target;
    struct source_side source;
    char variable[64];
    reset_evidence();
    snprintf(variable, sizeof(variable), "%s:cut", cuts[_i].point);
    setenv("FERRY_FAILURE_POINT", variable, 1);
    start_target(&target);
    run_source(&source, &target.params.listen, 2);
    AWAIT(!getenv("FERRY_FAILURE_POINT")); // the last points come after the source's end
    if (cuts[_i].expected == MOVES) {
        check_moved(&source, &target);
    } else {
        check_source_goes_on(&source);
        usleep(20000);
        ck_assert(!atomic_load(&target.started));
    }
    end_source(&source);
    end_target(&target);
    ck_assert(!atomic_load(&two_ran));
}
END_TEST

// At each of these places something comes late: it only takes longer.
START_TEST(test_delay)
{
    struct target_side target;
    struct source_side source;
    char variable[64];
    reset_evidence();
    snprintf(variable, sizeof(variable), "%s:delay", cuts[_i].point);
    setenv("FERRY_FAILURE_POINT", variable, 1);
    start_target(&target);
    run_source(&source, &target.params.listen, 2);
    AWAIT(!getenv("FERRY_FAILURE_POINT"));
    check_moved(&source, &target);
    end_source(&source);
    end_target(&target);
    ck_assert(!atomic_load(&two_ran));
}
END_TEST

// At each of these places a side sends what is no frame. Before COMMIT that ends the attempt; after
// it the question finds out what became of the machine. Behind LOADED it may come before or after
// COMMIT, so it is left out here.
START_TEST(test_garbage)
{
    struct target_side target;
    struct source_side source;
    char variable[64];
    reset_evidence();
    snprintf(variable, sizeof(variable), "%s:garbage", cuts[_i].point);
    setenv("FERRY_FAILURE_POINT", variable, 1);
    start_target(&target);
    run_source(&source, &target.params.listen, 2);
    AWAIT(!getenv("FERRY_FAILURE_POINT"));
    if (cuts[_i].expected == MOVES) {
        check_moved(&source, &target);
    } else {
        check_source_goes_on(&source);
        usleep(20000);
        ck_assert(!atomic_load(&target.started));
    }
    end_source(&source);
    end_target(&target);
    ck_assert(!atomic_load(&two_ran));
}
END_TEST

// Cut when COMMIT is on its way, and when LOADED is: either outcome is right, but it must be one.
START_TEST(test_cut_either_way)
{
    static const char *const points[] = {"source-after-commit:cut",     "target-loaded:cut",
                                         "source-after-commit:garbage", "target-loaded:garbage",
                                         "source-after-commit:delay",   "target-loaded:delay"};
    struct target_side target;
    struct source_side source;
    reset_evidence();
    setenv("FERRY_FAILURE_POINT", points[_i], 1);
    start_target(&target);
    run_source(&source, &target.params.listen, 1);
    AWAIT(!getenv("FERRY_FAILURE_POINT"));
    if (source.result == 0)
        check_moved(&source, &target);
    else
        check_source_goes_on(&source);
    usleep(20000);
    ck_assert(atomic_load(&target.started) == (source.result == 0));
    end_source(&source);
    end_target(&target);
    ck_assert(!atomic_load(&two_ran));
}
END_TEST

// A target that doesn't answer the connection: a cancel isn't kept waiting by it.
static void cancel_soon(uv_timer_t *timer)
{
    struct source_side *side = timer->data;
    struct error err = {0};
    ck_assert_int_eq(migration_source_cancel(side->source, &err), 0);
    uv_close((uv_handle_t *)timer, NULL);
}

START_TEST(test_cancel_while_connecting)
{
    struct channel_address address;
    struct source_side source;
    uv_timer_t timer = {.data = &source};
    int listen_fd, others[4];
    reset_evidence();
    // With a full queue, a listening socket doesn't answer.
    listen_here(&address, &listen_fd);
    ck_assert_int_eq(listen(listen_fd, 0), 0);
    int seconds = 0;
    setsockopt(listen_fd, IPPROTO_TCP, TCP_DEFER_ACCEPT, &seconds, sizeof(seconds));
    for (int i = 0; i < 4; i++) {
        others[i] = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
        connect(others[i], (struct sockaddr *)&address.address, address.length);
    }
    start_source(&source, &address, 1);
    uv_timer_init(&source.loop, &timer);
    uv_timer_start(&timer, cancel_soon, 50, 0);
    AWAIT_WHILE (!source.done)
        uv_run(&source.loop, UV_RUN_ONCE);
    check_source_goes_on(&source);
    ck_assert_int_eq(source.result, -ECANCELED);
    end_source(&source);
    for (int i = 0; i < 4; i++)
        close(others[i]);
    close(listen_fd);
}
END_TEST

// A sandboxed machine connects through a connector, again and again: even after a refusal, and
// while another connection is open. The connector knows the target's host, its port, and one more.
START_TEST(test_connector)
{
    struct channel_address address, data, closed_port, other;
    struct channel channels[6];
    struct error err = {0};
    int connector, listeners[3], closed;
    listen_here(&address, &listeners[0]);
    listen_here(&data, &listeners[1]);
    listen_here(&other, &listeners[2]);
    listen_here(&closed_port, &closed);
    close(closed);
    ck_assert_int_eq(connector_start_thread(&(struct connector_target){.address = address.address},
                                            &connector, &err),
                     0);
    for (int i = 0; i < 6; i++) {
        int rc = channel_connect(&channels[i], connector, i % 2 ? &address : &data,
                                 10 * NSEC_PER_SEC, NULL, &err);
        ck_assert_msg(rc == 0, "%s", err.message);
        ck_assert_int_eq(channel_send_frame(&channels[i], MIGRATE_COMMIT, NULL), 0);
    }
    ck_assert_int_eq(connector_connect(connector, channel_address_port(&other), NSEC_PER_SEC, NULL),
                     -EACCES);
    ck_assert_int_eq(connector_connect(connector, 22, NSEC_PER_SEC, NULL), -EACCES);
    close(connector);
    ck_assert_int_eq(connector_start_thread(&(struct connector_target){.address = address.address},
                                            &connector, &err),
                     0);
    for (int i = 0; i < 3; i++) {
        struct channel refused;
        ck_assert_int_eq(
            channel_connect(&refused, connector, &closed_port, 10 * NSEC_PER_SEC, NULL, &err),
            -ECONNREFUSED);
    }
    const atomic_bool cancelled = true;
    ck_assert_int_eq(connector_connect(connector, 1, NSEC_PER_SEC, &cancelled), -ECANCELED);
    close(connector);
    for (int i = 0; i < 6; i++)
        channel_close(&channels[i]);
    for (int i = 0; i < 3; i++)
        close(listeners[i]);
}
END_TEST

// An interface has a number in what a machine is given: it can't resolve names.
START_TEST(test_link_local_addresses)
{
    struct channel_address address;
    struct error err = {0};
    char text[sizeof(address.text)];
    ck_assert_int_eq(channel_address_parse_numeric("tcp://[fe80::1%7]:9", &address, &err), 0);
    ck_assert_uint_eq(((struct sockaddr_in6 *)&address.address)->sin6_scope_id, 7);
    static const char *const wrong[] = {"tcp://[fe80::1%lo]:9", "tcp://[fe80::1%]:9",
                                        "tcp://[fe80::1%0]:9", "tcp://[fe80::1%4294967296]:9",
                                        "tcp://[fe80::1%1%2]:9"};
    for (unsigned i = 0; i < sizeof(wrong) / sizeof(wrong[0]); i++)
        ck_assert_int_eq(channel_address_parse_numeric(wrong[i], &address, &err), -EINVAL);
    // The command line takes names, and hands numbers on: the loopback interface is the first.
    ck_assert_int_eq(channel_address_parse("tls://[fe80::1%lo]:9", false, &address, &err), 0);
    channel_address_format(&address, text, sizeof(text));
    ck_assert_str_eq(text, "tls://[fe80::1%1]:9");
}
END_TEST

START_TEST(test_port_ranges)
{
    struct channel_address addresses[3];
    struct error err = {0};
    char text[sizeof(addresses->text)];
    // A free port, and the one after it, which is free as a rule.
    ck_assert_int_eq(channel_address_parse("tcp://127.0.0.1:0", true, &addresses[0], &err), 0);
    int probe = channel_listen(&addresses[0], &err), fds[3];
    unsigned port = channel_address_port(&addresses[0]);
    ck_assert_int_ge(probe, 0);
    snprintf(text, sizeof(text), "tcp://127.0.0.1:%u-%u", port, port + 1);
    for (int i = 0; i < 3; i++) {
        ck_assert_int_eq(channel_address_parse(text, true, &addresses[i], &err), 0);
        fds[i] = channel_listen(&addresses[i], &err);
    }
    ck_assert_uint_eq(channel_address_port(&addresses[0]), port + 1);
    ck_assert_int_eq(fds[1], -EADDRINUSE);
    ck_assert_int_eq(fds[2], -EADDRINUSE);
    close(probe);
    close(fds[0]);
    static const char *const wrong[] = {"tcp://127.0.0.1:9-8", "tcp://127.0.0.1:0-8",
                                        "tcp://127.0.0.1:9-65536", "tcp://127.0.0.1:9-"};
    for (unsigned i = 0; i < sizeof(wrong) / sizeof(wrong[0]); i++)
        ck_assert_int_eq(channel_address_parse(wrong[i], true, &addresses[0], &err), -EINVAL);
    ck_assert_int_eq(channel_address_parse("tcp://127.0.0.1:8-9", false, &addresses[0], &err),
                     -EINVAL);
}
END_TEST

START_TEST(test_addresses)
{
    static const char *const wrong[] = {"",
                                        "tcp://",
                                        "tcp://1.2.3.4",
                                        "tcp://1.2.3.4:",
                                        "tcp://[::1:7",
                                        "udp://1.2.3.4:7",
                                        "tcp://localhost:7",
                                        "1.2.3.4:7"};
    static const char *const right[] = {"tcp://127.0.0.1:7", "tcp://[::1]:65535",
                                        "tcp://192.0.2.1:1"};
    struct channel_address address;
    struct error err = {0};
    char text[96];
    for (size_t i = 0; i < sizeof(wrong) / sizeof(wrong[0]); i++) {
        ck_assert_int_lt(channel_address_parse_numeric(wrong[i], &address, &err), 0);
        ck_assert(err.message[0] != 0);
    }
    for (size_t i = 0; i < sizeof(right) / sizeof(right[0]); i++) {
        ck_assert_int_eq(channel_address_parse_numeric(right[i], &address, &err), 0);
        channel_address_format(&address, text, sizeof(text));
        ck_assert_str_eq(text, right[i]);
    }
}
END_TEST

// The target must have the source's disks, not others of the same name.
START_TEST(test_disks_are_compared)
{
    static const struct {
        bool unmarked;
        uint32_t contents;
        bool migrates;
    } cases[] = {{false, 0, true}, {true, 0, true}, {true, 1, false}};
    struct target_side target;
    struct source_side source;
    reset_evidence();
    disk_count = 1;
    disks_are_unmarked = cases[_i].unmarked;
    target_disk_contents = cases[_i].contents;
    start_target(&target);
    run_source(&source, &target.params.listen, 1);
    if (cases[_i].migrates) {
        check_moved(&source, &target);
    } else {
        check_source_goes_on(&source);
        ck_assert_msg(strstr(source.err.message, "/fake/disk"), "%s", source.err.message);
    }
    end_source(&source);
    end_target(&target);
    ck_assert(!atomic_load(&two_ran));
}
END_TEST

// The target has no such disk: it gets a copy, while the guest writes to it.
START_TEST(test_disks_are_copied)
{
    struct target_side target;
    struct source_side source;
    reset_evidence();
    disk_count = 1;
    disks_are_copied = true;
    start_target(&target);
    run_source(&source, &target.params.listen, (unsigned)_i);
    check_moved(&source, &target);
    check_copy(&source, &target);
    ck_assert_ptr_null(source.machine->changes);
    end_source(&source);
    end_target(&target);
    ck_assert(!atomic_load(&two_ran));
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("migrate");
    TCase *tc = tcase_create("migrate");
    tcase_add_loop_test(tc, test_moves, 1, 5);
    tcase_add_loop_test(tc, test_cut, 0, sizeof(cuts) / sizeof(cuts[0]));
    tcase_add_loop_test(tc, test_delay, 0, sizeof(cuts) / sizeof(cuts[0]));
    tcase_add_loop_test(tc, test_garbage, 0, sizeof(cuts) / sizeof(cuts[0]));
    tcase_add_loop_test(tc, test_cut_either_way, 0, 6);
    tcase_add_loop_test(tc, test_disks_are_compared, 0, 3);
    tcase_add_loop_test(tc, test_disks_are_copied, 1, 4);
    tcase_add_test(tc, test_port_ranges);
    tcase_add_test(tc, test_addresses);
    tcase_add_test(tc, test_connector);
    tcase_add_test(tc, test_link_local_addresses);
    tcase_add_test(tc, test_cancel_while_connecting);
    suite_add_tcase(suite, tc);
    return run_suite(suite);
}
