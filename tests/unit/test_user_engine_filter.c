// What the engine of a `user` network can do once its guest has taken it over.
#include <errno.h>
#include <netinet/in.h>
#include <stdbool.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "devices/net/user/user_engine_filter.h"
#include "tests/unit/run_suite.h"

enum { CALLS = 512, EMULATED = EXDEV, URETPROBE = 335, UPROBE = 336 };

static int *results; // an errno, or 0; shared with the confined process
static int tcp;
static struct sockaddr_in server = {.sin_family = AF_INET};

static long emulate(void *opaque, long number, const long arguments[3])
{
    return -EMULATED;
}

static int result_of(long returned)
{
    return returned < 0 ? errno : 0;
}

// Returns the wait status.
static int run_confined(void (*attack)(void))
{
    int status;
    results =
        mmap(NULL, CALLS * sizeof(int), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    const pid_t child = fork();
    if (child == 0) {
        if (user_engine_filter_enter(emulate, NULL, 4096) != 0 || syscall(SYS_getppid) >= 0)
            syscall(SYS_exit_group, 1);
        attack();
        syscall(SYS_exit_group, 0);
    }
    ck_assert_int_eq(waitpid(child, &status, 0), child);
    return status;
}

static bool is_listed(int number, const int *list)
{
    while (*list >= 0 && *list != number)
        list++;
    return *list >= 0;
}

// The kernel lets no filter see the two calls for probes.
static const int allowed[] = {SYS_epoll_wait,
                              SYS_epoll_ctl,
                              SYS_clock_gettime,
                              SYS_close,
                              SYS_dup,
                              SYS_dup2,
                              SYS_getpeername,
                              SYS_munmap,
                              SYS_brk,
                              SYS_rt_sigreturn,
                              SYS_exit_group,
                              URETPROBE,
                              UPROBE,
#if USER_ENGINE_IS_SANITIZED
                              SYS_write,
                              SYS_madvise,
                              SYS_sigaltstack,
#endif
                              -1};

static void try_all_calls(void)
{
    for (int number = 0; number < CALLS; number++)
        if (!is_listed(number, allowed))
            results[number] = result_of(syscall(number, -1L, -1L, -1L, -1L, -1L, -1L));
}

START_TEST(every_other_call_is_refused)
{
    static const int emulated[] = {SYS_socket,      SYS_connect,  SYS_accept, SYS_accept4,
                                   SYS_getsockname, SYS_shutdown, -1};
    static const int ignored[] = {SYS_bind, SYS_listen, SYS_fcntl, SYS_setsockopt, -1};
    ck_assert_int_eq(run_confined(try_all_calls), 0);
    for (int number = 0; number < CALLS; number++) {
        int expected = is_listed(number, emulated) ? EMULATED : EPERM;
        if (is_listed(number, allowed) || is_listed(number, ignored))
            expected = 0;
        ck_assert_msg(results[number] == expected, "call %d has the errno %d", number,
                      results[number]);
    }
}
END_TEST

// A socket whose connection has failed or ended could be connected anew.
static void reuse_socket(void)
{
    results[0] =
        result_of(sendto(tcp, "x", 1, MSG_FASTOPEN, (struct sockaddr *)&server, sizeof(server)));
    results[1] = result_of(connect(tcp, (struct sockaddr *)&server, sizeof(server)));
    results[2] =
        result_of(sendto(tcp, "x", 1, MSG_NOSIGNAL, (struct sockaddr *)&server, sizeof(server)));
    results[3] = result_of(syscall(SYS_mmap, 0L, 4096L, (long)PROT_EXEC,
                                   (long)(MAP_PRIVATE | MAP_ANONYMOUS), -1L, 0L));
    results[4] = result_of(listen(tcp, 1));
    results[5] = result_of(setsockopt(tcp, SOL_SOCKET, SO_REUSEPORT, &(int){1}, sizeof(int)));
}

START_TEST(a_socket_leads_nowhere_else)
{
    struct sockaddr_in own;
    int value;
    const int listener = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
    server.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    ck_assert(bind(listener, (struct sockaddr *)&server, sizeof(server)) == 0 &&
              listen(listener, 1) == 0);
    getsockname(listener, (struct sockaddr *)&server, &(socklen_t){sizeof(server)});
    tcp = socket(AF_INET, SOCK_STREAM, 0);
    ck_assert_int_eq(run_confined(reuse_socket), 0);
    ck_assert_mem_eq(results, ((int[]){EPERM, EMULATED, EPIPE, EPERM, 0, 0}), 6 * sizeof(int));
    ck_assert_int_lt(accept(listener, NULL, NULL), 0);
    getsockname(tcp, (struct sockaddr *)&own, &(socklen_t){sizeof(own)});
    getsockopt(tcp, SOL_SOCKET, SO_REUSEPORT, &value, &(socklen_t){sizeof(value)});
    ck_assert(own.sin_port == 0 && value == 0);
}
END_TEST

static void call_as_i386(void)
{
    long number = 20; // getpid
    __asm__ volatile("int $0x80" : "+a"(number)::"memory", "r8", "r9", "r10", "r11");
}

START_TEST(the_calls_of_i386_end_the_process)
{
    ck_assert_int_ne(run_confined(call_as_i386), 0);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("user_engine_filter");
    TCase *tests = tcase_create("user_engine_filter");
    tcase_add_test(tests, every_other_call_is_refused);
    tcase_add_test(tests, a_socket_leads_nowhere_else);
    tcase_add_test(tests, the_calls_of_i386_end_the_process);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
