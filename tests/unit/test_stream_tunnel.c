// The tunnel that carries a migration's connections through an SSH login.
#include <check.h>
#include <errno.h>
#include <pthread.h>
#include <signal.h>
#include <sys/un.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/net/stream_tunnel.h"
#include "tests/unit/run_suite.h"

enum { WORDS = 3 << 19 }; // three windows

struct listener {
    int fd;
    struct sockaddr_un address;
    socklen_t length;
};

static struct listener entry, server;
static int stream[2], owner[2], results[2];
static uint32_t sent[WORDS], received[WORDS + 1];

static void listen_anywhere(struct listener *l, int flags)
{
    *l = (struct listener){
        socket(AF_UNIX, SOCK_STREAM | flags, 0), {.sun_family = AF_UNIX}, sizeof(l->address)};
    ck_assert_int_eq(bind(l->fd, (struct sockaddr *)&l->address, sizeof(sa_family_t)), 0);
    ck_assert_int_eq(getsockname(l->fd, (struct sockaddr *)&l->address, &l->length), 0);
    ck_assert_int_eq(listen(l->fd, 8), 0);
}

static void set_up(void)
{
    signal(SIGPIPE, SIG_IGN);
    listen_anywhere(&entry, SOCK_NONBLOCK);
    listen_anywhere(&server, 0);
    ck_assert_int_eq(socketpair(AF_UNIX, SOCK_STREAM, 0, stream), 0);
    ck_assert_int_eq(socketpair(AF_UNIX, SOCK_STREAM, 0, owner), 0);
}

static void *run_accepting_end(void *unused)
{
    results[0] = stream_tunnel_accept(stream[0], entry.fd, owner[0]);
    close(stream[0]);
    return NULL;
}

static void *run_connecting_end(void *unused)
{
    results[1] = stream_tunnel_connect(stream[1], stream[1], (struct sockaddr *)&server.address,
                                       server.length);
    return NULL;
}

static void open_connection(int ends[2])
{
    ends[0] = socket(AF_UNIX, SOCK_STREAM, 0);
    ck_assert_int_eq(connect(ends[0], (struct sockaddr *)&entry.address, entry.length), 0);
    ends[1] = accept(server.fd, NULL, NULL);
}

static void *send_and_close(void *fd)
{
    send(*(int *)fd, sent, sizeof(sent), 0);
    close(*(int *)fd);
    return NULL;
}

START_TEST(a_stalled_connection_delays_no_other_and_loses_nothing)
{
    pthread_t threads[3];
    int stalled[2], brief[2];
    char bytes[8];
    set_up();
    for (uint32_t i = 0; i < WORDS; i++)
        sent[i] = i;
    pthread_create(&threads[0], NULL, run_accepting_end, NULL);
    pthread_create(&threads[1], NULL, run_connecting_end, NULL);
    open_connection(stalled);
    close(owner[1]);
    pthread_create(&threads[2], NULL, send_and_close, &stalled[_i]);
    for (int i = 0; i < 200; i++) { // more than there are slots
        open_connection(brief);
        ck_assert_int_eq(write(brief[i % 2], "last", 4), 4);
        close(brief[i % 2]);
        ck_assert_int_eq(recv(brief[1 - i % 2], bytes, sizeof(bytes), MSG_WAITALL), 4);
        close(brief[1 - i % 2]);
    }
    ck_assert_int_eq(recv(stalled[!_i], received, sizeof(received), MSG_WAITALL), sizeof(sent));
    ck_assert(memcmp(sent, received, sizeof(sent)) == 0);
    for (int i = 0; i < 3; i++)
        pthread_join(threads[i], NULL);
    ck_assert(results[0] == 0 && results[1] == 0);
}
END_TEST

// Type, slot and count of a frame that follows the opening of slot 0.
static const uint32_t invalid[][3] = {{1, 0, 0}, {1, 64, 0}, {2, 1, 1}, {2, 0, (2 << 20) + 1},
                                      {3, 0, 1}, {4, 1, 0},  {5, 0, 0}};

START_TEST(an_invalid_frame_ends_the_tunnel)
{
    uint8_t frames[16] = {1};
    set_up();
    bytes_put_u32(frames + 8, invalid[_i][0] | invalid[_i][1] << 16);
    bytes_put_u32(frames + 12, invalid[_i][2]);
    ck_assert_int_eq(write(stream[0], frames, sizeof(frames)), sizeof(frames));
    shutdown(stream[0], SHUT_WR);
    run_connecting_end(NULL);
    ck_assert_int_eq(results[1], -EPROTO);
}
END_TEST

START_TEST(the_target_opens_no_connections)
{
    const uint8_t frame[8] = {1};
    set_up();
    ck_assert_int_eq(write(stream[1], frame, sizeof(frame)), sizeof(frame));
    run_accepting_end(NULL);
    ck_assert_int_eq(results[0], -EPROTO);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("stream_tunnel");
    TCase *tests = tcase_create("stream_tunnel");
    tcase_set_timeout(tests, 120);
    tcase_add_loop_test(tests, a_stalled_connection_delays_no_other_and_loses_nothing, 0, 2);
    tcase_add_loop_test(tests, an_invalid_frame_ends_the_tunnel, 0,
                        sizeof(invalid) / sizeof(invalid[0]));
    tcase_add_test(tests, the_target_opens_no_connections);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
