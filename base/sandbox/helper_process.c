#include "base/sandbox/helper_process.h"

#include <assert.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/control/descriptor_message.h"
#include "base/files/file_range.h"
#include "base/filter/thread_filter.h"
#include "base/log.h"
#include "base/process/environment.h"
#include "base/process/memory_limit.h"
#include "base/process/process_spawn.h"
#include "base/process/run_program.h"
#include "base/sandbox/sandbox_user.h"

// A helper's command line is: NAME --helper-of PID. Its standard input has its arguments.
#define HELPER_OPTION "--helper-of"
// All kinds inherit these. Without the first ones, the program may not start, or not keep the
// host's rules for TLS. The last one shows to which set of machines a process belongs.
#define COMMON_VARIABLES                                                                           \
    "LD_LIBRARY_PATH ASAN_OPTIONS UBSAN_OPTIONS GNUTLS_SYSTEM_PRIORITY_FILE FERRY_RUNTIME_DIR"

enum { VARIABLES_LIMIT = 64, NOT_STARTED = 127 };

extern const struct helper_kind *const helper_kinds_begin[] __asm__("__start_helper_kinds")
    __attribute__((weak));
extern const struct helper_kind *const helper_kinds_end[] __asm__("__stop_helper_kinds")
    __attribute__((weak));

// A program that hasn't called helper_main() would run its main() again instead of a helper.
static bool can_start;

// ---- the helper's process ----

int helper_send(int socket, const void *message, size_t length, int fd)
{
    ssize_t n = descriptor_message_send(socket, message, length, &fd, fd >= 0, 0);
    return n < 0 ? (int)n : 0;
}

int helper_enter_sandbox(const struct sandbox_access *allowed, struct error *err)
{
    static const struct sandbox_readable nothing[] = {{0}};
    struct sandbox_access own =
        allowed ? *allowed : (struct sandbox_access){.machine_dir = -1, .readable = nothing};
    int lock; // held until the process exits
    if (!thread_filter_is_available())
        return 0; // such a kernel runs machines only with --sandbox off
    // In containers that don't have such IDs, the helper stays root, without capabilities.
    if (geteuid() == 0 && !own.user && !own.capabilities &&
        sandbox_user_take(program_invocation_name, &own.user, &lock, NULL) != 0)
        own.user = 0;
    return sandbox_shut(&own, err);
}

static int helper_confine(const struct helper_kind *kind, struct error *err)
{
    int r = kind->capabilities == HELPER_ALL_CAPABILITIES
                ? 0
                : sandbox_drop_capabilities(kind->capabilities, err);
    if (r || !thread_filter_is_available())
        return r;
    r = refused_calls_enter(kind->calls |
                            (sandbox_user_is_machine(geteuid()) ? kind->calls_of_own_user : 0));
    return r ? error_set_errno(err, -r, "cannot apply the seccomp filter for %s", kind->name) : 0;
}

static int helper_run(const struct helper_kind *kind, struct error *err)
{
    const pid_t parent = getppid();
    int death_signal = 0;
    prctl(PR_GET_PDEATHSIG, &death_signal);
    void *arguments = mmap(NULL, (size_t)lseek(STDIN_FILENO, 0, SEEK_END), PROT_READ | PROT_WRITE,
                           MAP_SHARED, STDIN_FILENO, 0);
    if (arguments == MAP_FAILED || dup2(STDOUT_FILENO, STDIN_FILENO) < 0)
        return error_set_errno(err, errno, "cannot read arguments for %s", kind->name);
    memory_limit_own(memory_limit_largest());
    int r = kind->prepare ? kind->prepare(arguments, err) : 0;
    // Becoming another user has reset the signal.
    if (!r && death_signal && (prctl(PR_SET_PDEATHSIG, death_signal) != 0 || getppid() != parent))
        r = -ECANCELED;
    if (!r)
        r = helper_confine(kind, err);
    return r ? r : kind->run(arguments, err);
}

void helper_leave_directory(const char *path)
{
    if (!path || !*path || *path == '/')
        (void)!chdir("/");
}

void helper_ignore_signals(void)
{
    signal(SIGPIPE, SIG_IGN);
    signal(SIGXFSZ, SIG_IGN);
    signal(SIGHUP, SIG_IGN);
    signal(SIGINT, SIG_IGN);
    signal(SIGTERM, SIG_IGN);
    signal(SIGUSR1, SIG_IGN);
    signal(SIGUSR2, SIG_IGN);
}

void helper_main(int argc, char **argv)
{
    can_start = true;
    signal(SIGCHLD, SIG_DFL); // if the caller ignores it, no child's status could be awaited
    if (argc != 3 || strcmp(argv[1], HELPER_OPTION) != 0)
        return;
    for (const struct helper_kind *const *at = helper_kinds_begin; at != helper_kinds_end; at++) {
        struct error err = {0};
        if (strcmp((*at)->name, argv[0]) != 0)
            continue;
        can_start = (*at)->calls == CALLS_PROGRAMS;
        helper_ignore_signals();
        prctl(PR_SET_NAME, (*at)->name);
        log_open((*at)->keeps_errors ? STDERR_FILENO : -1, LOG_LEVEL_ERROR);
        int r = helper_run(*at, &err);
        if (r && *err.message)
            helper_send(HELPER_SOCKET, err.message, strlen(err.message), -1);
        _exit(-r);
    }
}

// ---- the parent's process ----

bool helper_can_start(void)
{
    return can_start;
}

// `variable` is NAME=VALUE.
// Returns a file in memory, or -errno. It has a zero after the arguments, so it is never empty. Its
// size is sealed, or a helper could make its parent's accesses fault.
static int helper_write_arguments(const struct helper_request *request)
{
    int fd = memfd_create("arguments", MFD_CLOEXEC | MFD_ALLOW_SEALING);
    if (fd < 0)
        return -errno;
    int r = ftruncate(fd, (off_t)request->size + 1) != 0 ||
                    fcntl(fd, F_ADD_SEALS, F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_SEAL) != 0
                ? -errno
                : file_range_write(fd, request->arguments, request->size, 0);
    if (r)
        close(fd);
    return r ? r : fd;
}

// Returns as process_spawn() does.
static pid_t helper_spawn(const struct helper_request *request, int arguments, int death_signal,
                          int *socket)
{
    const struct helper_kind *kind = request->kind;
    const char *environment[VARIABLES_LIMIT + 1] = {0};
    char parent[16];
    int ends[2];
    assert(can_start && request->fd_count <= HELPER_FDS_LIMIT);
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, ends) < 0)
        return -errno;
    for (unsigned i = 0, count = 0; environ[i] && count < VARIABLES_LIMIT; i++)
        if (environment_lists(COMMON_VARIABLES, environ[i]) ||
            environment_lists(kind->variables, environ[i]))
            environment[count++] = environ[i];
    snprintf(parent, sizeof(parent), "%d", (int)getpid());
    struct process_spawn spawn = {
        .program = PROGRAM_SELF,
        .arguments = (const char *const[]){kind->name, HELPER_OPTION, parent, NULL},
        .environment = environment,
        .fds = {arguments, -1, kind->keeps_errors ? STDERR_FILENO : -1, ends[1]},
        .fd_count = HELPER_FIRST_FD + request->fd_count,
        .death_signal = death_signal};
    memcpy(spawn.fds + HELPER_FIRST_FD, request->fds, sizeof(request->fds));
    pid_t child = process_spawn(&spawn);
    close(ends[1]);
    if (child < 0) {
        close(ends[0]);
        return child;
    }
    fcntl(ends[0], F_SETFL, O_NONBLOCK);
    *socket = ends[0];
    return child;
}

int helper_start(const struct helper_request *request, int *socket, struct error *err)
{
    auto_close int arguments = helper_write_arguments(request);
    int r = arguments < 0 ? arguments : helper_spawn(request, arguments, 0, socket);
    return r ? error_set_errno(err, -r, "cannot start %s", request->kind->name) : 0;
}

int helper_child_start(const struct helper_request *request, struct helper_child *child,
                       struct error *err)
{
    *child = (struct helper_child){.socket = -1, .size = request->size + 1};
    auto_close int arguments = helper_write_arguments(request);
    if (arguments < 0)
        return error_set_errno(err, -arguments, "cannot start %s", request->kind->name);
    void *shared = mmap(NULL, child->size, PROT_READ | PROT_WRITE, MAP_SHARED, arguments, 0);
    if (shared == MAP_FAILED)
        return error_set_errno(err, errno, "cannot start %s", request->kind->name);
    pid_t pid = helper_spawn(request, arguments, SIGKILL, &child->socket);
    if (pid < 0) {
        munmap(shared, child->size);
        return error_set_errno(err, -pid, "cannot start %s", request->kind->name);
    }
    child->pid = pid;
    child->shared = shared;
    return 0;
}

int helper_child_wait(struct helper_child *child, struct error *err)
{
    char text[sizeof(err->message)] = "";
    int status, r = program_wait(child->pid, &status);
    child->pid = 0;
    if (r)
        return error_set_errno(err, -r, "cannot wait for the helper process");
    if (!WIFEXITED(status))
        return error_set(err, ECANCELED, "the helper process was killed by signal %d",
                         WTERMSIG(status));
    if (WEXITSTATUS(status) == 0)
        return 0;
    if (recv(child->socket, text, sizeof(text) - 1, 0) > 0)
        return error_set(err, WEXITSTATUS(status), "%s", text);
    return WEXITSTATUS(status) == NOT_STARTED
               ? error_set(err, ENOEXEC,
                           "cannot start a helper process. Check that /proc is mounted")
               : error_set_errno(err, WEXITSTATUS(status), "the helper process failed");
}

void helper_child_close(struct helper_child *child)
{
    if (!child->shared)
        return;
    if (child->pid) {
        kill(child->pid, SIGKILL);
        program_wait(child->pid, NULL);
    }
    cleanup_close(&child->socket);
    munmap(child->shared, child->size);
    *child = (struct helper_child){.socket = -1};
}
