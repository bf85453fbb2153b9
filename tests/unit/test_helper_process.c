// What a helper's filter refuses, and how a helper's result reaches its parent.
#include <check.h>
#include <fcntl.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/process/process_spawn.h"
#include "base/sandbox/helper_process.h"
#include "tests/unit/run_suite.h"

enum { NEVER = 1 << 30 };

// Without a filter, each call is harmless, and doesn't fail with EPERM or EACCES.
static const struct attempt {
    unsigned needs;
    long call, arguments[4];
} attempts[] = {
    {CALLS_READ_FILES, SYS_openat, {AT_FDCWD, 0, O_RDONLY}},
    {CALLS_WRITE_FILES, SYS_openat, {AT_FDCWD, 0, O_RDWR}},
    {CALLS_WRITE_FILES, SYS_open, {0, O_WRONLY | O_TRUNC}},
    {CALLS_FILES, SYS_open, {0, O_TRUNC | O_CLOEXEC}},
    {CALLS_FILES, SYS_truncate, {0}},
    {CALLS_FILES, SYS_openat, {AT_FDCWD, 0, O_CREAT, 04755}},
    {CALLS_FILES, SYS_creat, {0}},
    {CALLS_PROTECT_FILES, SYS_fchmod, {-1, 0440}},
    {CALLS_FILES, SYS_fchmod, {-1, 0600}},
    {CALLS_FILES, SYS_fchmodat, {-1, 0, 0444}},
    {CALLS_FILES, SYS_fchown, {-1}},
    {CALLS_FILES, SYS_symlinkat, {0}},
    {CALLS_WRITE_FILES, SYS_unlinkat, {-1}},
    {CALLS_CONNECT, SYS_socket, {AF_INET, SOCK_STREAM}},
    {CALLS_CONNECT, SYS_connect, {-1}},
    {CALLS_CONNECT, SYS_sendto, {-1, 0, 0, MSG_FASTOPEN}},
    {CALLS_INTERNET, SYS_listen, {-1}},
    {CALLS_SOCKETS, SYS_socket, {AF_UNIX, SOCK_STREAM}},
    {CALLS_SOCKETS, SYS_socketpair, {AF_UNIX, SOCK_DGRAM}},
    {0, SYS_socketpair, {AF_UNIX, SOCK_STREAM}},
    {CALLS_EXEC, SYS_execve, {0}},
    {CALLS_PROGRAMS, SYS_kill, {0, 0}},
    {CALLS_PROGRAMS, SYS_clone, {CLONE_SIGHAND}},
    {CALLS_PROGRAMS, SYS_prctl, {PR_SET_PDEATHSIG}},
    {NEVER, SYS_ptrace, {-1}},
    {NEVER, SYS_process_vm_readv, {0}},
};

START_TEST(a_filter_allows_exactly_its_groups)
{
    static const unsigned groups[] = {
        0,           CALLS_READ_FILES, CALLS_WRITE_FILES, CALLS_PROTECT_FILES,
        CALLS_FILES, CALLS_CONNECT,    CALLS_INTERNET,    CALLS_SOCKETS,
        CALLS_EXEC,  CALLS_PROGRAMS};
    const struct attempt *attempt = &attempts[_i];
    const long *a = attempt->arguments;
    for (size_t i = 0; i < sizeof(groups) / sizeof(groups[0]); i++) {
        int status;
        pid_t child = fork();
        if (child == 0 && refused_calls_enter(groups[i]) != 0)
            _exit(2);
        if (child == 0)
            _exit(syscall(attempt->call, a[0], a[1], a[2], a[3], 0L, 0L) < 0 &&
                  (errno == EPERM || errno == EACCES));
        ck_assert_int_eq(waitpid(child, &status, 0), child);
        ck_assert_int_eq(status, W_EXITCODE((attempt->needs & ~groups[i]) != 0, 0));
    }
}
END_TEST

static int open_or_die(void *arguments, struct error *err)
{
    int *number = arguments;
    if (*number == SIGKILL)
        raise(SIGKILL);
    *number = 42;
    return open("/", O_RDONLY) < 0 ? error_set(err, errno, "no files") : 0;
}

HELPER_KIND(trial_helper, .name = "trial", .run = open_or_die);

START_TEST(the_parent_learns_the_result)
{
    int number = _i ? SIGKILL : 0;
    const struct helper_request request = {
        .kind = &trial_helper, .arguments = &number, .size = sizeof(number)};
    struct helper_child child;
    struct error err = {0};
    ck_assert_int_eq(helper_child_start(&request, &child, &err), 0);
    ck_assert_int_eq(helper_child_wait(&child, &err), _i ? -ECANCELED : -EACCES);
    ck_assert_str_eq(err.message, _i ? "the helper process was killed by signal 9" : "no files");
    ck_assert_int_eq(*(int *)child.shared, _i ? SIGKILL : 42);
    helper_child_close(&child);
}
END_TEST

static void *start_programs(void *failures)
{
    const struct process_spawn spawn = {.program = "true",
                                        .arguments = (const char *const[]){"true", NULL},
                                        .fds = {-1, -1, -1},
                                        .fd_count = 3,
                                        .death_signal = SIGKILL};
    for (int i = 0; i < 40; i++) {
        int status = -1;
        const pid_t child = process_spawn(&spawn);
        if (child < 0 || waitpid(child, &status, 0) != child || status != 0)
            ++*(int *)failures;
    }
    return NULL;
}

// A child that waits for a lock of another thread never ends.
START_TEST(threads_start_programs_at_the_same_time)
{
    pthread_t threads[4];
    int failures[4] = {0};
    for (int i = 0; i < 4; i++)
        ck_assert_int_eq(pthread_create(&threads[i], NULL, start_programs, &failures[i]), 0);
    for (int i = 0; i < 4; i++) {
        pthread_join(threads[i], NULL);
        ck_assert_int_eq(failures[i], 0);
    }
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("helper_process");
    TCase *tests = tcase_create("all");
    tcase_add_loop_test(tests, a_filter_allows_exactly_its_groups, 0,
                        sizeof(attempts) / sizeof(attempts[0]));
    tcase_add_loop_test(tests, the_parent_learns_the_result, 0, 2);
    tcase_add_test(tests, threads_start_programs_at_the_same_time);
    tcase_set_timeout(tests, 20);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
