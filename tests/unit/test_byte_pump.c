// base/net/byte_pump.h, without TLS: tests/machine/devices/nbd_tls.sh and
// tests/cluster/test_web_live.sh have that.
#include <check.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/net/byte_pump.h"
#include "tests/unit/await.h"
#include "tests/unit/run_suite.h"

enum { MUCH = 3 << 20 };

// A pump between the inner ends of two pairs, whose outer ends the test has.
struct pumped {
    struct byte_pump_end ends[2];
    int left[2], right; // what the test writes to and reads from
    int stop[2];
    pthread_t thread;
};

static void *pump_main(void *opaque)
{
    struct pumped *r = opaque;
    byte_pump_run(r->ends, r->stop[0]);
    for (int i = 0; i < 2; i++) {
        close(r->ends[i].in);
        if (r->ends[i].out != r->ends[i].in)
            close(r->ends[i].out);
    }
    return NULL;
}

// The left end has two pipes, as standard input and output can be, or one socket.
static void pump_start(struct pumped *r, bool has_pipes)
{
    int a[2], b[2], in[2], out[2];
    ck_assert_int_eq(socketpair(AF_UNIX, SOCK_STREAM, 0, a), 0);
    ck_assert_int_eq(socketpair(AF_UNIX, SOCK_STREAM, 0, b), 0);
    ck_assert(pipe(in) == 0 && pipe(out) == 0 && pipe(r->stop) == 0);
    r->ends[0].in = has_pipes ? in[0] : a[0];
    r->ends[0].out = has_pipes ? out[1] : a[0];
    r->ends[1].in = r->ends[1].out = b[0];
    r->left[0] = has_pipes ? in[1] : a[1];
    r->left[1] = has_pipes ? out[0] : a[1];
    r->right = b[1];
    ck_assert_int_eq(pthread_create(&r->thread, NULL, pump_main, r), 0);
}

static size_t read_to_end(int fd)
{
    static char bytes[65536];
    size_t all = 0;
    for (ssize_t n; (n = read(fd, bytes, sizeof(bytes))) > 0;)
        all += (size_t)n;
    return all;
}

static void *write_much(void *opaque)
{
    char *bytes = calloc(1, MUCH);
    ck_assert_int_eq(write(*(int *)opaque, bytes, MUCH), MUCH);
    free(bytes);
    close(*(int *)opaque);
    return NULL;
}

START_TEST(all_arrives_before_the_end)
{
    struct pumped r = {0};
    pthread_t writer;
    pump_start(&r, _i);
    ck_assert_int_eq(pthread_create(&writer, NULL, write_much, &r.right), 0);
    ck_assert_uint_eq(read_to_end(r.left[1]), MUCH);
    AWAIT_CALL(pthread_join(writer, NULL));
    AWAIT_CALL(pthread_join(r.thread, NULL));
}
END_TEST

START_TEST(socket_that_sends_no_more_still_reads)
{
    struct pumped r = {0};
    char text[8] = "";
    pump_start(&r, false);
    ck_assert_int_eq(write(r.left[0], "question", 8), 8);
    shutdown(r.left[0], SHUT_WR);
    ck_assert_int_eq(recv(r.right, text, 8, MSG_WAITALL), 8);
    ck_assert_int_eq(write(r.right, "answer", 6), 6);
    ck_assert_int_eq(recv(r.left[1], text, 6, MSG_WAITALL), 6);
    ck_assert_int_eq(memcmp(text, "answer", 6), 0);
    close(r.left[0]);
    AWAIT_CALL(pthread_join(r.thread, NULL));
}
END_TEST

START_TEST(first_bytes_come_first_and_others_are_skipped)
{
    struct pumped r = {.ends = {{.first = "hello ", .first_length = 6}, {.skip = 3}}};
    char text[11];
    pump_start(&r, false);
    ck_assert_int_eq(write(r.right, "the world", 9), 9);
    ck_assert_int_eq(recv(r.left[1], text, 11, MSG_WAITALL), 11);
    ck_assert_int_eq(memcmp(text, "hello  worl", 11), 0);
    close(r.stop[1]);
    AWAIT_CALL(pthread_join(r.thread, NULL));
}
END_TEST

// The pump's first write fails, when it has only skipped the closed end's first byte.
START_TEST(last_bytes_arrive_after_a_failed_write)
{
    int a[2], b[2];
    char text[8] = "";
    ck_assert_int_eq(socketpair(AF_UNIX, SOCK_STREAM, 0, a), 0);
    ck_assert_int_eq(socketpair(AF_UNIX, SOCK_STREAM, 0, b), 0);
    ck_assert_int_eq(write(a[1], "-keys", 5), 5);
    close(a[1]);
    struct byte_pump_end ends[2];
    ends[_i] = (struct byte_pump_end){
        .in = a[0], .out = a[0], .first = "picture", .first_length = 7, .skip = 1};
    ends[!_i] = (struct byte_pump_end){.in = b[0], .out = b[0]};
    byte_pump_run(ends, -1);
    recv(b[1], text, sizeof(text), MSG_DONTWAIT);
    ck_assert_str_eq(text, "keys");
}
END_TEST

// The caller leaves, while the other end takes no more.
START_TEST(pump_ends_with_its_caller)
{
    struct pumped r = {0};
    char bytes[4096] = "";
    pump_start(&r, true);
    fcntl(r.left[0], F_SETFL, O_NONBLOCK);
    AWAIT_WHILE (write(r.left[0], bytes, sizeof(bytes)) > 0)
        ;
    close(r.left[1]);
    AWAIT_CALL(pthread_join(r.thread, NULL));
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("byte_pump");
    TCase *tests = tcase_create("pump");
    tcase_add_loop_test(tests, all_arrives_before_the_end, 0, 2);
    tcase_add_test(tests, socket_that_sends_no_more_still_reads);
    tcase_add_test(tests, first_bytes_come_first_and_others_are_skipped);
    tcase_add_loop_test(tests, last_bytes_arrive_after_a_failed_write, 0, 2);
    tcase_add_test(tests, pump_ends_with_its_caller);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
