#include "base/process/run_program.h"

#include <fcntl.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/bounded_read.h"
#include "base/wait_ready.h"

enum { OUTPUT_LIMIT = 64 << 20, KILL_MS = 1000 };

// Programs such as nft and dnsmasq are here. The PATH of cron and of a plain `su` omits them.
#define SYSTEM_FOLDERS "/usr/local/sbin:/usr/sbin:/sbin"

static int refuse_missing(const char *name, const char *package, struct error *err)
{
    return error_set(err, ENOENT, "%s isn't installed. On Debian, run: apt-get install %s", name,
                     package);
}

static bool program_find_in(const char *folders, const char *name, char file[PATH_MAX])
{
    for (const char *folder = folders; folder;) {
        const char *end = strchrnul(folder, ':');
        if (snprintf(file, PATH_MAX, "%.*s/%s", (int)(end - folder), folder, name) < PATH_MAX &&
            access(file, X_OK) == 0)
            return true;
        folder = *end ? end + 1 : NULL;
    }
    return false;
}

bool program_find(const char *name, char file[PATH_MAX])
{
    const char *search = getenv("PATH");
    return program_find_in(search ? search : "/usr/bin:/bin", name, file) ||
           program_find_in(SYSTEM_FOLDERS, name, file);
}

int program_check_installed(const char *name, const char *package, struct error *err)
{
    char file[PATH_MAX];
    return program_find(name, file) ? 0 : refuse_missing(name, package, err);
}

int program_start(const char *const *arguments, int input, int output, int errors, pid_t *child)
{
    const int files[] = {input, output, errors};
    posix_spawn_file_actions_t actions;
    posix_spawnattr_t attributes;
    char file[PATH_MAX];
    sigset_t none, all;
    sigemptyset(&none);
    sigfillset(&all);
    int r = posix_spawn_file_actions_init(&actions);
    if (r)
        return -r;
    r = posix_spawnattr_init(&attributes);
    if (r)
        goto destroy_actions;
    posix_spawnattr_setsigmask(&attributes, &none);
    posix_spawnattr_setsigdefault(&attributes, &all);
    posix_spawnattr_setflags(&attributes, POSIX_SPAWN_SETSIGMASK | POSIX_SPAWN_SETSIGDEF);
    for (int i = 0; i < 3 && !r; i++)
        r = files[i] < 0 ? posix_spawn_file_actions_addopen(&actions, i, "/dev/null", O_RDWR, 0)
                         : posix_spawn_file_actions_adddup2(&actions, files[i], i);
    if (!r)
        r = posix_spawnp(child, arguments[0], &actions, &attributes, (char *const *)arguments,
                         environ);
    if (r == ENOENT && !strchr(arguments[0], '/') &&
        program_find_in(SYSTEM_FOLDERS, arguments[0], file))
        r = posix_spawn(child, file, &actions, &attributes, (char *const *)arguments, environ);
    posix_spawnattr_destroy(&attributes);
destroy_actions:
    posix_spawn_file_actions_destroy(&actions);
    return -r;
}

// Removes what a program prints for terminals: carriage returns, colors and window titles.
static void program_strip_formatting(char *text)
{
    const char *from = text;
    while (*from) {
        if (from[0] == '\033' && from[1] == '[')
            from += 2 + strspn(from + 2, "0123456789;? ");
        else if (from[0] == '\033' && from[1] == ']')
            from += strcspn(from, "\a\\\n");
        else if (*from == '\r')
            *text++ = '\n';
        else
            *text++ = (char)(*from == '\t' ? ' ' : *from);
        from += *from != 0;
    }
    *text = 0;
}

void program_read_reason(int errors, char *line, size_t size)
{
    static const char begin[] = "Error: ";
    ssize_t first = pread(errors, line, size - 1, 0);
    line[first > 0 ? first : 0] = 0;
    program_strip_formatting(line);
    line[strcspn(line, "\n")] = 0;
    // nft names the place in its input first.
    const char *reason = strstr(line, begin);
    if (reason && (reason == line || strncmp(line, "/dev/stdin:", 11) == 0)) {
        reason += strlen(begin);
        memmove(line, reason, strlen(reason) + 1);
        return;
    }
    if (strncmp(line, "RTNETLINK answers: ", 19) == 0) // a batch of ip adds the line's number
        return;
    off_t end = lseek(errors, 0, SEEK_END);
    ssize_t n = pread(errors, line, size - 1, end > (off_t)size - 1 ? end - (off_t)size + 1 : 0);
    line[n > 0 ? n : 0] = 0;
    program_strip_formatting(line);
    for (size_t length = strlen(line); length && line[length - 1] == '\n';)
        line[--length] = 0;
    const char *last = strrchr(line, '\n');
    last = last ? last + 1 : line;
    last += strspn(last, " "); // LVM's programs start with blanks
    memmove(line, last, strlen(last) + 1);
}

static int check_status(const char *program, int status, int errors, struct error *err)
{
    char line[300];
    if (WIFEXITED(status) && WEXITSTATUS(status) == 0)
        return 0;
    if (WIFSIGNALED(status))
        return error_set(err, EIO, "%s was killed by signal %d", program, WTERMSIG(status));
    program_read_reason(errors, line, sizeof(line));
    return *line ? error_set(err, EIO, "`%s` failed with \"%s\"", program, line)
                 : error_set(err, EIO, "`%s` failed without an error message", program);
}

int program_wait(pid_t child, int *status)
{
    return TEMP_FAILURE_RETRY(waitpid(child, status, 0)) < 0 ? -errno : 0;
}

int program_wait_within(pid_t child, int limit_ms, int *status)
{
    auto_close int process = limit_ms < 0 ? -1 : (int)syscall(SYS_pidfd_open, child, 0);
    uint64_t end = clock_monotonic_ns() + (uint64_t)limit_ms * NSEC_PER_MSEC;
    if (process < 0 || wait_ready(process, POLLIN, end) != -ETIMEDOUT)
        return program_wait(child, status);
    kill(child, SIGKILL);
    if (wait_ready(process, POLLIN, clock_monotonic_ns() + KILL_MS * NSEC_PER_MSEC) == 0)
        program_wait(child, status);
    return -ETIMEDOUT;
}

static int run_program_await_end(pid_t child, const char *program, int limit_ms, int *status,
                                 struct error *err)
{
    int r = program_wait_within(child, limit_ms, status);
    if (r == -ETIMEDOUT)
        return error_set(err, ETIMEDOUT, "%s timed out after %d s", program, limit_ms / 1000);
    return r ? error_set_errno(err, -r, "cannot wait for %s", program) : 0;
}

// Its errors and its output go to files in memory, so nothing needs to be read while it runs.
static int program_run(const char *const *arguments, const char *package, int limit_ms, int input,
                       int output, struct error *err)
{
    int status = 0, errors = memfd_create("errors", MFD_CLOEXEC);
    pid_t child = 0;
    int r = errors < 0 ? -errno : program_start(arguments, input, output, errors, &child);
    if (r == -ENOENT)
        refuse_missing(arguments[0], package, err);
    else if (r)
        error_set_errno(err, -r, "cannot start %s", arguments[0]);
    if (!r)
        r = run_program_await_end(child, arguments[0], limit_ms, &status, err);
    if (!r)
        r = check_status(arguments[0], status, errors, err);
    cleanup_close(&errors);
    return r;
}

int run_program(const char *const *arguments, const char *package, struct error *err)
{
    return program_run(arguments, package, -1, -1, -1, err);
}

int run_program_on_files(const char *const *arguments, const char *package, int input, int output,
                         struct error *err)
{
    return program_run(arguments, package, -1, input, output, err);
}

int run_program_with_input(const char *const *arguments, const char *package, const char *input,
                           struct error *err)
{
    auto_close int file = memfd_create("input", MFD_CLOEXEC);
    if (file < 0 || pwrite(file, input, strlen(input), 0) != (ssize_t)strlen(input))
        return error_set_errno(err, errno, "cannot write input for %s", arguments[0]);
    return program_run(arguments, package, -1, file, -1, err);
}

int run_program_within(const char *const *arguments, const char *package, int limit_ms,
                       char **output, struct error *err)
{
    auto_close int file = memfd_create("output", MFD_CLOEXEC);
    int r = file < 0 ? error_set_errno(err, errno, "cannot start %s", arguments[0])
                     : program_run(arguments, package, limit_ms, -1, file, err);
    *output = NULL;
    int unread = r ? 0 : bounded_read(file, OUTPUT_LIMIT, output, NULL);
    if (unread)
        r = error_set_errno(err, -unread, "cannot read output from %s", arguments[0]);
    return r;
}

pid_t program_fork_detached(void)
{
    fflush(NULL);
    pid_t child = fork();
    if (child != 0)
        return child;
    int null_fd = open("/dev/null", O_RDWR | O_CLOEXEC);
    setsid();
    dup2(null_fd, STDIN_FILENO);
    dup2(null_fd, STDOUT_FILENO);
    dup2(null_fd, STDERR_FILENO);
    close(null_fd);
    signal(SIGHUP, SIG_IGN); // there is no terminal that could hang up
    return 0;
}
