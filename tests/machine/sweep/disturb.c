// disturb DIRECTORY PARTY COMMAND...: runs the command, and traces all processes and threads that
// it starts, even after the command's own end. The exit status is the command's.
//
// While the file DIRECTORY/plan exists, each system call that can fail is appended to
// DIRECTORY/calls as a line "PARTY PROGRAM THREAD CALL OBJECT NUMBER". The line is the same in each
// run: it has no IDs, and NUMBER counts the lines that are otherwise equal. The plan is empty, or
// it is "fail LINE" or "kill LINE". Then that call fails, or its process is killed before the call,
// and the file DIRECTORY/hit appears. Crashes are appended to DIRECTORY/crashes.
//
// The tracer holds a shared lock on DIRECTORY/calls until the last process has exited. strace can't
// do this job, because it counts the calls of each thread, and so disturbs all of them.
#include <ctype.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/prctl.h>
#include <sys/ptrace.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/user.h>
#include <sys/wait.h>
#include <unistd.h>

// How a call names the object that it works on.
enum object { NONE, DESCRIPTOR, THIRD_DESCRIPTOR, PATH, DIRECTORY_AND_PATH };

#define CALL(name, object, error) {#name, SYS_##name, object, error}
static const struct call {
    const char *name;
    unsigned number;
    enum object object;
    int error;
} calls[] = {
    CALL(openat, DIRECTORY_AND_PATH, EIO),
    CALL(openat2, DIRECTORY_AND_PATH, EIO),
    CALL(newfstatat, DIRECTORY_AND_PATH, EIO),
    CALL(statx, DIRECTORY_AND_PATH, EIO),
    CALL(access, PATH, EIO),
    CALL(getdents64, DESCRIPTOR, EIO),
    CALL(read, DESCRIPTOR, EIO),
    CALL(pread64, DESCRIPTOR, EIO),
    CALL(write, DESCRIPTOR, ENOSPC),
    CALL(pwrite64, DESCRIPTOR, ENOSPC),
    CALL(pwritev, DESCRIPTOR, ENOSPC),
    CALL(copy_file_range, THIRD_DESCRIPTOR, ENOSPC),
    CALL(ftruncate, DESCRIPTOR, ENOSPC),
    CALL(fallocate, DESCRIPTOR, ENOSPC),
    CALL(fsync, DESCRIPTOR, EIO),
    CALL(fdatasync, DESCRIPTOR, EIO),
    CALL(mkdir, PATH, ENOSPC),
    CALL(mkdirat, DIRECTORY_AND_PATH, ENOSPC),
    CALL(rename, PATH, EIO),
    CALL(renameat, DIRECTORY_AND_PATH, EIO),
    CALL(renameat2, DIRECTORY_AND_PATH, EIO),
    CALL(link, PATH, EIO),
    CALL(linkat, DIRECTORY_AND_PATH, EIO),
    CALL(unlink, PATH, EIO),
    CALL(unlinkat, DIRECTORY_AND_PATH, EIO),
    CALL(rmdir, PATH, EIO),
    CALL(clone, NONE, EAGAIN),
    CALL(clone3, NONE, EAGAIN),
    CALL(execve, NONE, ENOMEM),
    CALL(pipe2, NONE, EMFILE),
    CALL(memfd_create, NONE, EMFILE),
    CALL(socket, NONE, EMFILE),
    CALL(socketpair, NONE, EMFILE),
    CALL(bind, NONE, ENOMEM),
    CALL(connect, NONE, ENOMEM),
    CALL(sendto, NONE, ENOBUFS),
    CALL(sendmsg, NONE, ENOBUFS),
};
enum {
    CALL_COUNT = sizeof(calls) / sizeof(calls[0]),
    LINE_SIZE = 2 * PATH_MAX,
    LINES_LIMIT = 4096,
    STATUS_BROKEN = 99,
};

struct tracer {
    const char *directory, *party;
    int calls_fd;
    struct {
        char *line;
        unsigned count;
    } seen[LINES_LIMIT];
};

static void disturb_die(const char *what)
{
    fprintf(stderr, "disturb: %s: %s\n", what, strerror(errno));
    _exit(STATUS_BROKEN);
}

static int disturb_open(const struct tracer *tracer, const char *file, int flags)
{
    char path[PATH_MAX];
    snprintf(path, sizeof(path), "%s/%s", tracer->directory, file);
    return open(path, flags | O_CLOEXEC, 0600);
}

// Reads the first line of a file, and closes the file. Returns false if `fd` is negative.
static bool disturb_read_line(int fd, char *out, size_t size)
{
    const ssize_t length = fd < 0 ? 0 : read(fd, out, size - 1);
    out[length > 0 ? length : 0] = 0;
    out[strcspn(out, "\n")] = 0;
    return fd >= 0 && close(fd) == 0;
}

// ---- the line of a call ----

__attribute__((format(printf, 2, 3))) static void disturb_read_link(char out[PATH_MAX],
                                                                    const char *format, ...)
{
    char link[64];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(link, sizeof(link), format, arguments);
    va_end(arguments);
    const ssize_t length = readlink(link, out, PATH_MAX - 1);
    out[length > 0 ? length : 0] = 0;
}

// Writes the absolute path of the call's object, or what /proc says about its descriptor.
static void disturb_find_object(pid_t thread, enum object object,
                                const struct user_regs_struct *registers, char out[LINE_SIZE])
{
    char directory[PATH_MAX], path[PATH_MAX] = "";
    const int fd = object == THIRD_DESCRIPTOR ? (int)registers->rdx : (int)registers->rdi;
    if (object == PATH || object == DIRECTORY_AND_PATH) {
        const struct iovec ours = {path, sizeof(path) - 1};
        const struct iovec theirs = {(void *)(object == PATH ? registers->rdi : registers->rsi),
                                     sizeof(path) - 1};
        process_vm_readv(thread, &ours, 1, &theirs, 1, 0);
    }
    if (*path == '/')
        *directory = 0;
    else if (object == PATH || fd == AT_FDCWD)
        disturb_read_link(directory, "/proc/%d/cwd", thread);
    else
        disturb_read_link(directory, "/proc/%d/fd/%d", thread, fd);
    snprintf(out, LINE_SIZE, "%s%s%s", directory, *directory && *path ? "/" : "", path);
}

// Replaces each word that has a digit by "#", because it may be an ID or a random name.
static void disturb_hide_numbers(char *text)
{
    char *out = text;
    while (*text) {
        size_t length = 0;
        bool has_digit = false;
        for (; isalnum((unsigned char)text[length]); length++)
            has_digit |= isdigit((unsigned char)text[length]) != 0;
        length += !length;
        if (has_digit)
            *out++ = '#';
        else
            out = (char *)memmove(out, text, length) + length;
        text += length;
    }
    *out = 0;
}

static unsigned disturb_count(struct tracer *tracer, const char *line)
{
    for (int i = 0; i < LINES_LIMIT; i++) {
        if (!tracer->seen[i].line)
            tracer->seen[i].line = strdup(line);
        if (strcmp(tracer->seen[i].line, line) == 0)
            return ++tracer->seen[i].count;
    }
    return 0;
}

// Returns false for calls on files outside the test's directory, such as libraries.
static bool disturb_describe(struct tracer *tracer, pid_t thread, const struct call *call,
                             const struct user_regs_struct *registers, char line[LINE_SIZE])
{
    char object[LINE_SIZE] = "", program[PATH_MAX], name[32], path[64];
    char *shown = object;
    if (call->object != NONE) {
        const size_t prefix = strlen(tracer->directory);
        disturb_find_object(thread, call->object, registers, object);
        if (strncmp(object, tracer->directory, prefix) != 0)
            return false;
        shown += prefix;
    }
    disturb_read_link(program, "/proc/%d/exe", thread);
    if (strcmp(basename(program), "disturb") == 0)
        return false;
    snprintf(path, sizeof(path), "/proc/%d/comm", thread);
    disturb_read_line(open(path, O_RDONLY | O_CLOEXEC), name, sizeof(name));
    disturb_hide_numbers(shown);
    const int length = snprintf(line, LINE_SIZE, "%.20s %.40s %s %s %.1000s", tracer->party,
                                basename(program), name, call->name, *shown ? shown : "-");
    const unsigned number = disturb_count(tracer, line);
    snprintf(line + length, LINE_SIZE - (size_t)length, " %u", number);
    return true;
}

// ---- tracing ----

static void disturb_handle_call(struct tracer *tracer, pid_t thread)
{
    char plan[LINE_SIZE], line[LINE_SIZE];
    struct user_regs_struct registers;
    if (!disturb_read_line(disturb_open(tracer, "plan", O_RDONLY), plan, sizeof(plan)) ||
        ptrace(PTRACE_GETREGS, thread, NULL, &registers) != 0)
        return;
    const struct call *call = calls;
    while (call < calls + CALL_COUNT && call->number != registers.orig_rax)
        call++;
    if (call == calls + CALL_COUNT || !disturb_describe(tracer, thread, call, &registers, line))
        return;
    dprintf(tracer->calls_fd, "%s\n", line);
    const char *planned = strchr(plan, ' ');
    if (!planned || strcmp(planned + 1, line) != 0)
        return;
    const int hit = disturb_open(tracer, "hit", O_WRONLY | O_CREAT | O_EXCL);
    if (hit < 0)
        return;
    close(hit);
    registers.orig_rax = -1ull; // skips the call
    registers.rax = (unsigned long long)-call->error;
    ptrace(PTRACE_SETREGS, thread, NULL, &registers);
    if (strncmp(plan, "kill", 4) == 0)
        kill(thread, SIGKILL);
}

static void disturb_handle_end(const struct tracer *tracer, int status)
{
    const int number = WIFSIGNALED(status) ? WTERMSIG(status) : 0;
    if (number != SIGSEGV && number != SIGBUS && number != SIGABRT && number != SIGILL &&
        number != SIGFPE && number != SIGSYS)
        return;
    const int fd = disturb_open(tracer, "crashes", O_WRONLY | O_CREAT | O_APPEND);
    dprintf(fd, "%s: SIG%s\n", tracer->party, sigabbrev_np(number));
    close(fd);
}

// Writes the command's exit status to `report`, and returns when no process is left.
static void disturb_trace(struct tracer *tracer, pid_t command, int report)
{
    int status;
    for (pid_t thread; (thread = waitpid(-1, &status, __WALL)) > 0;) {
        if (WIFSTOPPED(status)) {
            const int event = status >> 16;
            if (event == PTRACE_EVENT_SECCOMP)
                disturb_handle_call(tracer, thread);
            ptrace(PTRACE_CONT, thread, NULL, (long)(event ? 0 : WSTOPSIG(status)));
            continue;
        }
        disturb_handle_end(tracer, status);
        const unsigned char code = WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
        if (thread == command && write(report, &code, 1) != 1)
            disturb_die("reporting the status");
    }
}

// Only the calls of the table stop for the tracer.
static void disturb_install_filter(void)
{
    struct sock_filter filter[CALL_COUNT + 3] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr))};
    for (unsigned i = 0; i < CALL_COUNT; i++)
        filter[1 + i] = (struct sock_filter)BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, calls[i].number,
                                                     CALL_COUNT - i, 0);
    filter[CALL_COUNT + 1] = (struct sock_filter)BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW);
    filter[CALL_COUNT + 2] = (struct sock_filter)BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_TRACE);
    const struct sock_fprog program = {CALL_COUNT + 3, filter};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) ||
        prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program))
        disturb_die("installing the filter");
}

// Returns the process of the command, which is traced.
static pid_t disturb_start(char **command)
{
    int traced[2];
    char byte = 0;
    const pid_t child = pipe2(traced, O_CLOEXEC) == 0 ? fork() : -1;
    if (child == 0) {
        close(traced[1]);
        if (read(traced[0], &byte, 1) != 1)
            _exit(STATUS_BROKEN);
        disturb_install_filter();
        execv(command[0], command);
        disturb_die(command[0]);
    }
    const long options = PTRACE_O_TRACESECCOMP | PTRACE_O_TRACEFORK | PTRACE_O_TRACEVFORK |
                         PTRACE_O_TRACECLONE | PTRACE_O_EXITKILL;
    if (child < 0 || ptrace(PTRACE_SEIZE, child, NULL, options) || write(traced[1], &byte, 1) != 1)
        disturb_die("tracing the command");
    return child;
}

int main(int argc, char **argv)
{
    static struct tracer tracer;
    int report[2];
    unsigned char status = STATUS_BROKEN;
    errno = EINVAL;
    if (argc < 4)
        disturb_die("usage: disturb DIRECTORY PARTY COMMAND...");
    tracer.directory = argv[1];
    tracer.party = argv[2];
    tracer.calls_fd = disturb_open(&tracer, "calls", O_WRONLY | O_CREAT | O_APPEND);
    if (tracer.calls_fd < 0 || flock(tracer.calls_fd, LOCK_SH) || pipe2(report, O_CLOEXEC))
        disturb_die(tracer.directory);
    const pid_t child = fork();
    if (child == 0) {
        disturb_trace(&tracer, disturb_start(argv + 3), report[1]);
        _exit(0);
    }
    close(report[1]);
    return child > 0 && read(report[0], &status, 1) == 1 ? status : STATUS_BROKEN;
}
