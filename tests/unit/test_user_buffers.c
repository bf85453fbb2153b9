// The budget for socket buffers, with real TCP sockets that carry no data.
#include <check.h>
#include <linux/socket.h>
#include <unistd.h>

#include "devices/net/user/user_buffers.h"
#include "devices/net/user/user_socket.h"
#include "tests/unit/run_suite.h"

enum { SOCKETS = 900, BURST = 1 << 20 };

static int option(int fd, int name)
{
    int value = 0;
    ck_assert_int_eq(getsockopt(fd, SOL_SOCKET, name, &value, &(socklen_t){sizeof(value)}), 0);
    return value;
}

static int add_socket(void)
{
    const int fd = socket(AF_INET, SOCK_STREAM, 0);
    ck_assert_int_ge(fd, 0);
    user_buffers_add(fd);
    return fd;
}

// Returns false if the budget ran out.
static bool transfer(int fd)
{
    user_buffers_count(fd, true, BURST);
    return user_buffers_count(fd, false, BURST);
}

// Keeps all sockets busy until the budget runs out.
static void exhaust(int fds[SOCKETS])
{
    for (int i = 0; i < SOCKETS; i++)
        fds[i] = add_socket();
    do {
        for (int i = 0; i < SOCKETS - 1; i++)
            transfer(fds[i]);
    } while (transfer(fds[SOCKETS - 1]));
}

START_TEST(a_peer_cannot_grow_a_receive_buffer)
{
    const int fd = add_socket();
    ck_assert_int_eq(option(fd, SO_BUF_LOCK), SOCK_RCVBUF_LOCK);
    ck_assert(transfer(fd));
    ck_assert_int_gt(option(fd, SO_RCVBUF), USER_BUFFER_NORMAL);
    ck_assert_int_eq(option(fd, SO_BUF_LOCK), SOCK_RCVBUF_LOCK);
    ck_assert_int_eq(option(fd, SO_RCVLOWAT), 1);
}
END_TEST

START_TEST(buffers_stay_within_the_budget)
{
    int fds[SOCKETS], total = 0;
    exhaust(fds);
    for (int i = 0; i < SOCKETS; i++) {
        const bool is_locked = option(fds[i], SO_BUF_LOCK) & SOCK_SNDBUF_LOCK;
        total += is_locked ? option(fds[i], SO_SNDBUF) : 512 << 10;
        total += option(fds[i], SO_RCVBUF) - 2 * USER_BUFFER_MINIMUM;
    }
    ck_assert_int_le(total, 161 << 20);
}
END_TEST

START_TEST(closed_sockets_return_their_memory)
{
    int fds[SOCKETS];
    exhaust(fds);
    for (int i = 0; i < SOCKETS - 1; i++)
        user_buffers_remove(fds[i]);
    ck_assert(transfer(fds[SOCKETS - 1]));
    ck_assert_int_eq(option(fds[SOCKETS - 1], SO_BUF_LOCK), SOCK_RCVBUF_LOCK);
}
END_TEST

START_TEST(idle_sockets_return_their_memory)
{
    int fds[SOCKETS];
    exhaust(fds);
    while (!transfer(fds[SOCKETS - 1]) || option(fds[0], SO_RCVBUF) != USER_BUFFER_MINIMUM)
        usleep(10000);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("user_buffers");
    TCase *tests = tcase_create("user_buffers");
    tcase_add_test(tests, a_peer_cannot_grow_a_receive_buffer);
    tcase_add_test(tests, buffers_stay_within_the_budget);
    tcase_add_test(tests, closed_sockets_return_their_memory);
    tcase_add_test(tests, idle_sockets_return_their_memory);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
