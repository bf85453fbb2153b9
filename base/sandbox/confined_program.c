#include "base/sandbox/confined_program.h"

#include <dirent.h>
#include <fcntl.h>
#include <linux/close_range.h>
#include <linux/landlock.h>
#include <poll.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/log.h"
#include "base/sandbox/refused_calls.h"
#include "base/sandbox/sandbox.h"
#include "base/sandbox/sandbox_namespaces.h"
#include "base/sandbox/sandbox_user.h"

#define READ (LANDLOCK_ACCESS_FS_READ_FILE | LANDLOCK_ACCESS_FS_READ_DIR)
#define RUN  (READ | LANDLOCK_ACCESS_FS_EXECUTE)

const struct sandbox_readable confined_program_readable[] = {
    {"/usr", RUN},
    {"/bin", RUN},
    {"/lib", RUN},
    {"/lib64", RUN},
    {"/proc", READ},
    {"/etc/ld.so.cache", LANDLOCK_ACCESS_FS_READ_FILE},
    {0},
};

static const struct sandbox_readable readable_with_network[] = {
    {"/usr", RUN},
    {"/lib", RUN},
    {"/lib64", RUN},
    {"/etc", READ},
    {"/etc/resolv.conf", LANDLOCK_ACCESS_FS_READ_FILE}, // may be a link to another directory
    {"/proc/sys/crypto", READ},
    {"/dev/urandom", LANDLOCK_ACCESS_FS_READ_FILE},
    {"/dev/null", LANDLOCK_ACCESS_FS_READ_FILE | LANDLOCK_ACCESS_FS_WRITE_FILE},
    {0},
};

// ---- the program's process ----

enum { FIXED_VARIABLES = 3, PROXY_VARIABLES = 4 };

static void confined_program_add_proxies(char **environment)
{
    static const char *const names[PROXY_VARIABLES] = {"http_proxy", "https_proxy", "all_proxy",
                                                       "no_proxy"};
    for (unsigned i = 0; i < PROXY_VARIABLES; i++) {
        const char *value = getenv(names[i]);
        if (value && asprintf(environment, "%s=%s", names[i], value) > 0)
            environment++;
    }
    *environment = NULL;
}

// A lower hard limit of the user stays.
static int confined_program_limit(int resource, uint64_t value)
{
    struct rlimit limits;
    if (getrlimit(resource, &limits) != 0)
        return -errno;
    limits.rlim_cur = limits.rlim_max = value < limits.rlim_max ? value : limits.rlim_max;
    return setrlimit(resource, &limits) != 0 ? -errno : 0;
}

static int confined_program_set_limits(const struct confined_program *p)
{
    int r = confined_program_limit(RLIMIT_AS, p->memory);
    if (!r)
        r = confined_program_limit(RLIMIT_FSIZE, p->file_size);
    return r ? r : confined_program_limit(RLIMIT_CPU, p->cpu_seconds);
}

struct pipes {
    int output[2], errors[2], failure[2];
};

// Replaces standard input, output and error.
static int connect_files(const struct confined_program *p, const struct pipes *pipes)
{
    int null = p->input >= 0 ? -1 : memfd_create("input", MFD_CLOEXEC); // there is no /dev
    int input = p->input >= 0 ? p->input : null;
    if (input < 0 || dup2(input, STDIN_FILENO) < 0 || dup2(pipes->output[1], STDOUT_FILENO) < 0 ||
        dup2(pipes->errors[1], STDERR_FILENO) < 0)
        return -errno;
    return 0;
}

// Never returns. Reports a failure through a pipe that closes when the program starts.
static void become_program(const struct confined_program *p, uid_t user, const struct pipes *pipes,
                           pid_t caller)
{
    char *environment[FIXED_VARIABLES + PROXY_VARIABLES + 1] = {
        (char *)"PATH=/usr/bin:/bin", (char *)"LC_ALL=C", (char *)"HOME=/", NULL};
    struct sandbox_access allowed = {.machine_dir = p->directory,
                                     .readable = p->has_network ? readable_with_network
                                                                : confined_program_readable,
                                     .keeps_network = p->has_network,
                                     .is_peer = p->has_network,
                                     .user = user};
    struct error err = {0};
    if (p->has_network)
        confined_program_add_proxies(environment + FIXED_VARIABLES);
    log_open(STDERR_FILENO, LOG_LEVEL_ERROR); // the caller says once what this host is missing
    int r = sandbox_shut(&allowed, &err);
    if (!r && fchdir(p->directory) != 0)
        r = error_set_errno(&err, errno, "cannot change directory");
    if (!r) {
        r = connect_files(p, pipes);
        if (r)
            error_set_errno(&err, -r, "cannot set up file descriptors");
    }
    if (!r) {
        r = confined_program_set_limits(p);
        if (r)
            error_set_errno(&err, -r, "cannot set resource limits");
    }
    // Exits with the caller. Becoming another user would have reset this.
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != caller)
        _exit(127);
    if (!r) {
        r = refused_calls_enter(CALLS_FILES | CALLS_EXEC | (p->has_network ? CALLS_INTERNET : 0));
        if (r)
            error_set_errno(&err, -r, "cannot apply the seccomp filter");
    }
    // Also what the caller's caller left open. The failure's pipe closes when the program starts.
    close_range(STDERR_FILENO + 1, ~0U, CLOSE_RANGE_CLOEXEC);
    if (!r) {
        execve(p->arguments[0], (char *const *)p->arguments, environment);
        error_set_errno(&err, errno, "cannot execute the program");
    }
    (void)!write(pipes->failure[1], &err, sizeof(err));
    _exit(127);
}

// ---- the caller's process ----

// Makes `user` the owner of the directory and the files in it.
static int give_directory(int directory, uid_t user, gid_t group)
{
    struct dirent **entries;
    int r = fchown(directory, user, group) != 0 ? -errno : 0;
    int count = r ? 0 : scandirat(directory, ".", &entries, NULL, NULL);
    if (count < 0)
        return -errno;
    for (int i = 0; i < count; i++) {
        const char *name = entries[i]->d_name;
        if (!r && strcmp(name, ".") != 0 && strcmp(name, "..") != 0 &&
            fchownat(directory, name, user, group, AT_SYMLINK_NOFOLLOW) != 0)
            r = -errno;
        free(entries[i]);
    }
    if (count)
        free(entries);
    return r;
}

// Keeps the last line of what the program reports. It ends with a newline until the next starts.
static void confined_program_read_errors(struct confined_program *p, const char *bytes,
                                         size_t length)
{
    size_t used = strlen(p->complaint);
    for (size_t i = 0; i < length; i++) {
        if (used && p->complaint[used - 1] == '\n' && bytes[i] != '\n')
            used = 0;
        if (bytes[i] == '\n' && used && p->complaint[used - 1] != '\n')
            p->complaint[used++] = '\n';
        else if (bytes[i] && bytes[i] != '\n' && used + 2 < sizeof(p->complaint))
            p->complaint[used++] = bytes[i];
        p->complaint[used] = 0;
    }
}

enum { TICK_MS = 200 };

// Reads both pipes until the program has closed them.
static int confined_program_follow(struct confined_program *p, const struct pipes *pipes)
{
    struct pollfd files[] = {{.fd = pipes->output[0], .events = POLLIN},
                             {.fd = pipes->errors[0], .events = POLLIN}};
    static const size_t size = 256 * 1024;
    auto_free char *bytes = malloc(size);
    int r = bytes ? 0 : -ENOMEM;
    while (!r && (files[0].fd >= 0 || files[1].fd >= 0)) {
        if (poll(files, 2, TICK_MS) < 0 && errno != EINTR)
            r = -errno;
        if (!r && p->tick)
            r = p->tick(p->opaque);
        for (int i = 0; i < 2 && !r; i++) {
            if (files[i].fd < 0 || !files[i].revents)
                continue;
            ssize_t n = read(files[i].fd, bytes, size);
            if (n == 0 || (n < 0 && errno != EINTR && errno != EAGAIN))
                files[i].fd = -1; // poll() ignores it
            else if (n > 0 && i == 1)
                confined_program_read_errors(p, bytes, (size_t)n);
            else if (n > 0 && p->output)
                r = p->output(bytes, (size_t)n, p->opaque);
            else if (n > 0 && p->collected.fixed)
                byte_writer_bytes(&p->collected, bytes, (size_t)n);
            if (p->collected.failed)
                return -EMSGSIZE;
        }
    }
    return r;
}

static int end_of(const struct confined_program *p, pid_t child, int r, struct error *err)
{
    int status;
    if (r)
        kill(child, SIGKILL);
    if (TEMP_FAILURE_RETRY(waitpid(child, &status, 0)) < 0)
        return error_set_errno(err, errno, "cannot wait for %s", p->arguments[0]);
    if (r)
        return r;
    if (WIFEXITED(status))
        return WEXITSTATUS(status);
    int number = WTERMSIG(status);
    return error_set(err, ECANCELED, "%s was killed by signal %d%s", p->arguments[0], number,
                     number == SIGXCPU   ? ": CPU time limit exceeded"
                     : number == SIGXFSZ ? ": output size limit exceeded"
                                         : "");
}

static void close_pipe(int *ends)
{
    for (int i = 0; i < 2; i++)
        descriptor_close(&ends[i]);
}

static int run_as(struct confined_program *p, uid_t user, struct error *err)
{
    struct pipes pipes = {{-1, -1}, {-1, -1}, {-1, -1}};
    struct error failure;
    int r = 0;
    if (pipe2(pipes.output, O_CLOEXEC) != 0 || pipe2(pipes.errors, O_CLOEXEC) != 0 ||
        pipe2(pipes.failure, O_CLOEXEC) != 0)
        r = error_set_errno(err, errno, "cannot start %s", p->arguments[0]);
    pid_t caller = getpid(), child = r ? -1 : fork();
    if (child == 0)
        become_program(p, user, &pipes, caller);
    if (!r && child < 0)
        r = error_set_errno(err, errno, "cannot start %s", p->arguments[0]);
    if (!r) {
        close(pipes.output[1]);
        close(pipes.errors[1]);
        close(pipes.failure[1]);
        pipes.output[1] = pipes.errors[1] = pipes.failure[1] = -1;
        r = confined_program_follow(p, &pipes);
        bool failed = read(pipes.failure[0], &failure, sizeof(failure)) == sizeof(failure);
        r = end_of(p, child, r, err);
        if (failed)
            r = error_set(err, failure.code, "cannot start %s: %s", p->arguments[0],
                          failure.message);
    }
    close_pipe(pipes.output);
    close_pipe(pipes.errors);
    close_pipe(pipes.failure);
    return r;
}

bool confined_program_hides_files(struct error *why)
{
    struct sandbox_abilities has;
    sandbox_find_abilities(&has);
    return has.landlock || sandbox_try_namespaces(why) == 0;
}

int confined_program_run(struct confined_program *p, struct error *err)
{
    uid_t user = 0;
    int lock = -1;
    p->complaint[0] = 0;
    if (access(p->arguments[0], X_OK) != 0)
        return error_set(err, ENOENT, "%s is not installed", p->arguments[0]);
    // In containers that don't have such IDs, the program stays root, without capabilities.
    if (geteuid() == 0 && sandbox_user_take(p->arguments[0], &user, &lock, NULL) != 0)
        user = 0;
    int r = user ? give_directory(p->directory, user, user) : 0;
    if (r)
        error_set_errno(err, -r, "cannot prepare files for %s", p->arguments[0]);
    else
        r = run_as(p, user, err);
    if (user) {
        if (give_directory(p->directory, geteuid(), getegid()) != 0 && r >= 0)
            r = error_set(err, EIO, "cannot restore file ownership after running %s",
                          p->arguments[0]);
        close(lock);
    }
    p->complaint[strcspn(p->complaint, "\n")] = 0;
    return r;
}
