// The budget for socket buffers, with real TCP sockets that carry no data. user_traffic.py
// covers real transfers.
#include <check.h>
#include <fcntl.h>
#include <linux/socket.h>
#include <stdio.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "devices/net/user/user_buffers.h"
#include "devices/net/user/user_socket.h"
#include "devices/net/user/user_usage.h"
#include "tests/unit/run_suite.h"

enum { SOCKETS = 1800, BURST = 1 << 20 };

static uint64_t now_ns = NSEC_PER_SEC;

// Replaces the C library's function, so that time only passes when a test advances it.
int clock_gettime(clockid_t clock, struct timespec *time)
{
    *time = (struct timespec){(time_t)(now_ns / NSEC_PER_SEC), (long)(now_ns % NSEC_PER_SEC)};
    return 0;
}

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
    user_buffers_count(fd, USER_SEND, BURST);
    return user_buffers_count(fd, USER_RECEIVE, BURST);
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

START_TEST(receive_buffers_stay_within_the_budget)
{
    int fds[SOCKETS], total = 0;
    exhaust(fds);
    for (int i = 0; i < SOCKETS; i++)
        total += option(fds[i], SO_RCVBUF) - USER_BUFFER_MINIMUM;
    ck_assert_int_le(total, 161 << 20);
}
END_TEST

START_TEST(small_messages_and_closed_connections_do_not_reach_the_limit)
{
    for (int i = 0; i < SOCKETS; i++) {
        const int fd = add_socket();
        for (int message = 0; message < 30; message++)
            ck_assert(user_buffers_count(fd, USER_SEND, 100) &&
                      user_buffers_count(fd, USER_RECEIVE, 100));
        if (i % 2)
            user_buffers_finish(fd, 0);
    }
    ck_assert(transfer(add_socket()));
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

START_TEST(only_idle_sockets_return_their_memory)
{
    int fds[SOCKETS];
    exhaust(fds);
    const int slow = fds[0], idle = fds[1], size = option(slow, SO_RCVBUF);
    now_ns += 2 * NSEC_PER_SEC;
    user_buffers_count(slow, USER_RECEIVE, 100);
    transfer(add_socket());
    ck_assert_int_eq(option(idle, SO_RCVBUF), USER_BUFFER_MINIMUM);
    ck_assert_int_eq(option(slow, SO_RCVBUF), size);
}
END_TEST

START_TEST(idle_sockets_keep_their_memory_until_it_is_needed)
{
    const int idle = add_socket();
    for (int i = 0; i < SOCKETS / 3; i++)
        transfer(add_socket());
    now_ns += 2 * NSEC_PER_SEC;
    ck_assert(transfer(add_socket()));
    ck_assert_int_eq(option(idle, SO_RCVBUF), USER_BUFFER_NORMAL);
}
END_TEST

START_TEST(engines_share_the_budget_until_one_dies)
{
    int fds[SOCKETS], status;
    char path[32];
    const int file = memfd_create("usage", 0);
    ck_assert_int_eq(ftruncate(file, USER_USAGE_SIZE), 0);
    snprintf(path, sizeof(path), "/proc/self/fd/%d", file);
    user_usage_attach(open(path, O_RDWR));
    if (fork() == 0) {
        user_usage_attach(open(path, O_RDWR));
        exhaust(fds);
        _exit(0);
    }
    ck_assert(wait(&status) > 0 && status == 0);
    ck_assert(!transfer(add_socket()));
    now_ns += 60 * NSEC_PER_SEC;
    ck_assert(transfer(add_socket()));
}
END_TEST

int main(void)
{
    struct rlimit files;
    getrlimit(RLIMIT_NOFILE, &files);
    setrlimit(RLIMIT_NOFILE, &(struct rlimit){files.rlim_max, files.rlim_max});
    Suite *suite = suite_create("user_buffers");
    TCase *tests = tcase_create("user_buffers");
    tcase_add_test(tests, a_peer_cannot_grow_a_receive_buffer);
    tcase_add_test(tests, receive_buffers_stay_within_the_budget);
    tcase_add_test(tests, small_messages_and_closed_connections_do_not_reach_the_limit);
    tcase_add_test(tests, closed_sockets_return_their_memory);
    tcase_add_test(tests, only_idle_sockets_return_their_memory);
    tcase_add_test(tests, idle_sockets_keep_their_memory_until_it_is_needed);
    tcase_add_test(tests, engines_share_the_budget_until_one_dies);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
