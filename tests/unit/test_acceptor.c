// Who connects to a target without being a source delays no other, and holds little.
#include <arpa/inet.h>
#include <check.h>
#include <netinet/in.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/clock.h"
#include "migrate/acceptor.h"
#include "tests/unit/await.h"
#include "tests/unit/run_suite.h"

enum { IDLE = 200, PLACES = 64 };

static struct migration_target_params params;
static struct acceptor *acceptor;
static int listen_fd, idle[IDLE];

static void set_up(void)
{
    struct error err = {0};
    params = (struct migration_target_params){.token = "secret"};
    ck_assert_int_eq(channel_address_parse("tcp://127.0.0.1:0", true, &params.listen, &err), 0);
    listen_fd = channel_listen(&params.listen, &err);
    ck_assert_int_ge(listen_fd, 0);
    acceptor = acceptor_create(listen_fd, &params);
    ck_assert_ptr_nonnull(acceptor);
}

static void tear_down(void)
{
    acceptor_free(acceptor);
    close(listen_fd);
}

// Connected from 127.0.0.`from`.
static int dial(int from)
{
    struct sockaddr_in own = {.sin_family = AF_INET};
    own.sin_addr.s_addr = htonl(0x7f000000 + (uint32_t)from);
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    ck_assert_int_eq(bind(fd, (struct sockaddr *)&own, sizeof(own)), 0);
    ck_assert_int_eq(connect(fd, (struct sockaddr *)&params.listen.address, params.listen.length),
                     0);
    return fd;
}

// The greeter takes what has come up to now.
static void run_acceptor(void)
{
    struct channel channel;
    struct migrate_hello hello;
    do // on a busy host, one call may end before the listener's queue is empty
        ck_assert_int_eq(
            acceptor_next(acceptor, clock_boottime_ns() + 20 * NSEC_PER_MSEC, -1, &channel, &hello),
            0);
    while (poll(&(struct pollfd){.fd = listen_fd, .events = POLLIN}, 1, 0) == 1);
}

static void send_hello(int fd, const char *token, bool in_pieces)
{
    struct migrate_hello hello = {
        .major = MIGRATE_VERSION_MAJOR, .minor = MIGRATE_VERSION_MINOR, .index = 3};
    struct byte_writer w;
    struct channel channel = {.fd = fd};
    snprintf(hello.token, sizeof(hello.token), "%s", token);
    byte_writer_init(&w);
    migrate_hello_encode(&hello, &w);
    if (!in_pieces) {
        ck_assert_int_eq(channel_send_frame(&channel, MIGRATE_HELLO, &w), 0);
    } else {
        uint8_t header[FRAME_HEADER_SIZE];
        bytes_put_u32(header, MIGRATE_HELLO);
        bytes_put_u32(header + 4, (uint32_t)w.length);
        ck_assert_int_eq(send(fd, header, 5, 0), 5);
        run_acceptor();
        ck_assert_int_eq(send(fd, header + 5, 3, 0), 3);
        ck_assert_int_eq(send(fd, w.data, 30, 0), 30);
        run_acceptor();
        ck_assert_int_eq(send(fd, w.data + 30, w.length - 30, 0), (ssize_t)w.length - 30);
    }
    byte_writer_free(&w);
}

static void is_greeted(void)
{
    struct channel channel;
    struct migrate_hello hello;
    ck_assert_int_eq(acceptor_next(acceptor, 0, -1, &channel, &hello), 1);
    ck_assert_uint_eq(hello.index, 3);
    channel_close(&channel);
}

static bool is_closed(int fd)
{
    char byte;
    ssize_t n = recv(fd, &byte, 1, MSG_DONTWAIT);
    return n == 0 || (n < 0 && errno != EAGAIN);
}

static int count_open(void)
{
    int open = 0;
    for (int i = 0; i < IDLE; i++)
        open += !is_closed(idle[i]);
    return open;
}

START_TEST(unauthenticated_peers_delay_no_others)
{
    // One byte each, so that the kernel hands them over.
    for (int i = 0; i < IDLE; i++) {
        idle[i] = dial(1);
        ck_assert_int_eq(send(idle[i], "x", 1, 0), 1);
        if (i % 50 == 49)
            run_acceptor();
    }
    AWAIT_WHILE (count_open() > PLACES)
        run_acceptor();
    ck_assert_int_gt(count_open(), 0);
    ck_assert(is_closed(idle[0]));
    ck_assert(!is_closed(idle[IDLE - 1]));
    // Also from the same address, and slowly from another one, whose place the unauthenticated ones
    // don't get.
    int same = dial(1);
    send_hello(same, "secret", false);
    is_greeted();
    int other = dial(2);
    ck_assert_int_eq(send(other, "", 0, 0), 0);
    send_hello(other, "secret", true);
    is_greeted();
    close(same);
    close(other);
    for (int i = 0; i < IDLE; i++)
        close(idle[i]);
}
END_TEST

START_TEST(the_oldest_of_the_greediest_goes)
{
    int first = dial(2);
    ck_assert_int_eq(send(first, "\1\0\0", 3, 0), 3); // the beginning of a frame
    run_acceptor();
    for (int i = 0; i < PLACES + 10; i++) {
        idle[i] = dial(1);
        ck_assert_int_eq(send(idle[i], "x", 1, 0), 1);
    }
    AWAIT_WHILE (!is_closed(idle[0]))
        run_acceptor();
    ck_assert(!is_closed(first));
    close(first);
    for (int i = 0; i < PLACES + 10; i++)
        close(idle[i]);
}
END_TEST

START_TEST(a_wrong_token_is_told)
{
    struct byte_writer frame;
    uint32_t type;
    int fd = dial(1);
    struct channel channel = {.fd = fd};
    char byte;
    send_hello(fd, "guess", false);
    AWAIT_WHILE (recv(fd, &byte, 1, MSG_PEEK | MSG_DONTWAIT) < 0)
        run_acceptor();
    byte_writer_init(&frame);
    ck_assert_int_eq(channel_receive_frame(&channel, MIGRATE_TEXT_LIMIT, &type, &frame), 0);
    ck_assert_uint_eq(type, MIGRATE_REFUSE);
    ck_assert(is_closed(fd));
    byte_writer_free(&frame);
    close(fd);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("greeter");
    TCase *tests = tcase_create("greeter");
    tcase_add_checked_fixture(tests, set_up, tear_down);
    tcase_add_test(tests, unauthenticated_peers_delay_no_others);
    tcase_add_test(tests, the_oldest_of_the_greediest_goes);
    tcase_add_test(tests, a_wrong_token_is_told);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
