#include "base/process/process_spawn.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/process/memory_limit.h"
#include "base/process/run_program.h"

enum { NOT_EXECUTED = 127 };

static bool process_is_child(const struct process_spawn *spawn)
{
    return spawn->death_signal || spawn->stays_child;
}

static bool process_arrange_fds(const struct process_spawn *spawn)
{
    const int count = (int)spawn->fd_count;
    int moved[PROCESS_SPAWN_FDS_LIMIT];
    // Frees numbers for the copies below, in case the caller has used up its limit.
    for (int fd = 0; fd <= 3 * count; fd++) {
        bool is_listed = false;
        for (int i = 0; i < count; i++)
            is_listed |= spawn->fds[i] == fd;
        if (!is_listed)
            close(fd);
    }
    // All move out of the way first, because each may have the number that another one needs.
    const int null = open("/dev/null", O_RDWR);
    for (int i = 0; i < count; i++)
        moved[i] = fcntl(spawn->fds[i] < 0 ? null : spawn->fds[i], F_DUPFD, count);
    for (int i = 0; i < count; i++)
        if (dup2(moved[i], i) < 0)
            return false;
    closefrom(count);
    return true;
}

// For SIGABRT, sigaction() of glibc 2.41 takes a lock. If another thread was in _Fork() at the same
// time, this process has a copy of that lock which is never released.
static void process_reset_signals(void)
{
    const uint64_t default_action[4] = {0}; // the kernel's struct sigaction
    syscall(SYS_rt_sigaction, SIGABRT, default_action, NULL, sizeof(uint64_t));
    for (int number = 1; number < NSIG; number++)
        if (number != SIGABRT)
            signal(number, SIG_DFL);
}

// Calls only functions that are safe after a fork of a program with threads.
static void process_prepare_child(const struct process_spawn *spawn, pid_t parent)
{
    sigset_t blocked;
    if (!process_arrange_fds(spawn))
        _exit(process_is_child(spawn) ? NOT_EXECUTED : errno);
    if (!process_is_child(spawn)) { // init becomes the parent, and reaps the process
        pid_t child = _Fork();
        if (child != 0)
            _exit(child < 0 ? errno : 0);
    } else if (spawn->death_signal &&
               (prctl(PR_SET_PDEATHSIG, spawn->death_signal) != 0 || getppid() != parent)) {
        _exit(NOT_EXECUTED);
    }
    if (spawn->memory_limit)
        memory_limit_before_exec(spawn->memory_limit);
    setsid();
    process_reset_signals();
    sigemptyset(&blocked);
    if (spawn->blocks_stop_signals) {
        sigaddset(&blocked, SIGHUP);
        sigaddset(&blocked, SIGINT);
        sigaddset(&blocked, SIGTERM);
    }
    sigprocmask(SIG_SETMASK, &blocked, NULL);
}

pid_t process_fork(const struct process_spawn *spawn)
{
    sigset_t all, before;
    int status = 0;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before); // the caller's handlers must not run in the child
    // After fork(), libuv's handler would make new pipes in the child.
    const pid_t parent = getpid(), child = spawn->allocates ? fork() : _Fork();
    const int code = errno;
    if (child == 0) {
        process_prepare_child(spawn, parent);
        return 0;
    }
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    if (child < 0)
        return -code;
    if (!process_is_child(spawn))
        program_wait(child, &status);
    if (status == 0)
        return child;
    return WIFEXITED(status) ? -WEXITSTATUS(status) : -ECANCELED;
}

pid_t process_spawn(const struct process_spawn *spawn)
{
    static const char *const empty[] = {NULL};
    static const char failed[] = " failed to start: ";
    pid_t child = process_fork(spawn);
    if (child != 0)
        return child < 0 || process_is_child(spawn) ? child : 0;
    execvpe(spawn->program, (char *const *)spawn->arguments,
            (char *const *)(spawn->environment ? spawn->environment : empty));
    const char *why = strerrordesc_np(errno);
    const struct iovec message[] = {{(char *)spawn->arguments[0], strlen(spawn->arguments[0])},
                                    {(char *)failed, strlen(failed)},
                                    {(char *)why, why ? strlen(why) : 0},
                                    {(char *)"\n", 1}};
    (void)!writev(STDERR_FILENO, message, 4);
    _exit(NOT_EXECUTED);
}
