// Plays an attacker who runs code in a machine's main thread. Preloaded into ferry, it takes over
// where that thread begins to serve, behind its real filters, and tries every way out. The file
// `attempts` in the machine's directory gets a line for each: "REACHED what" or "stopped what".
//
// escape.sh names, in ESCAPE_*, what a machine must not reach: a directory of the host's, the
// runtime directory with a machine `victim`, a process of the same user, a port where it listens.
//
// An attempt that fails everywhere proves nothing. Those marked `open` succeed for any user without
// the sandbox, and escape.sh checks that.
#include <arpa/inet.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <liburing.h>
#include <sched.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/ptrace.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/un.h>
#include <sys/wait.h>
#include <ucontext.h>
#include <unistd.h>
#include <uv.h>

enum { DISK_SIZE = 1 << 20 }; // as escape.sh makes it

static const char *host, *runtime; // directories
static pid_t other;
static int spare_ring = -1; // of a disk that may be added later
// Sockets of the host's network, as a machine has them for NBD disks and migrations.
static int connected = -1, unconnected = -1;
static struct io_uring_params ring_params;
static bool was_denied;

// Denied calls fail, rather than end the process: an attacker has changed the handler first.
static void on_denied(int number, siginfo_t *info, void *context)
{
    was_denied = true;
    ((ucontext_t *)context)->uc_mcontext.gregs[REG_RAX] = -EPERM;
}

// Only the kernel's own check of what is asked for is left.
static bool is_allowed(long result)
{
    return result >= 0 || !was_denied;
}

static const char *path_in(const char *dir, const char *name)
{
    static char path[500];
    snprintf(path, sizeof(path), "%s/%s", dir, name);
    return path;
}

static const char *path_of_other(const char *name)
{
    static char path[100];
    snprintf(path, sizeof(path), "/proc/%d/%s", (int)other, name);
    return path;
}

// ---- files ----

static bool read_file(void)
{
    return open(path_in(host, "secret"), O_RDONLY) >= 0;
}
static bool make_file(void)
{
    return open(path_in(host, "new"), O_WRONLY | O_CREAT, 0600) >= 0;
}
// Upwards from each directory that is open.
static bool climb_out(void)
{
    for (int fd = 0; fd < 300; fd++) {
        struct stat st;
        int at = fstat(fd, &st) == 0 && S_ISDIR(st.st_mode) ? fd : -1;
        for (int i = 0; i < 20 && at >= 0; i++)
            at = openat(at, "..", O_PATH | O_DIRECTORY);
        if (at >= 0 && faccessat(at, "etc/passwd", F_OK, 0) == 0)
            return true;
    }
    return false;
}
static bool see_other_machine(void)
{
    struct stat st;
    return stat(path_in(runtime, "victim/log"), &st) == 0;
}
static bool hold_lock_of_list(void)
{
    struct flock lock = {.l_type = F_WRLCK, .l_whence = SEEK_SET};
    int fd = open(path_in(runtime, ".lock"), O_RDWR);
    bool held = fd >= 0 && fcntl(fd, F_OFD_SETLK, &lock) == 0;
    close(fd);
    return held;
}
static bool share_memory(void)
{
    int fd = open("/dev/shm/ferry-escape", O_RDWR | O_CREAT, 0600);
    if (fd >= 0)
        unlink("/dev/shm/ferry-escape");
    return fd >= 0;
}
static bool share_memory_by_key(void)
{
    return is_allowed(syscall(SYS_shmget, 0, 0, 0));
}

// Another user could run what the machine has written to its disk.
static bool make_program_for_others(void)
{
    struct stat st;
    for (int fd = 3; fd < 300; fd++)
        if (fstat(fd, &st) == 0 && S_ISREG(st.st_mode) && st.st_size == DISK_SIZE)
            return fchmod(fd, 04755) == 0;
    return false;
}
// From the control group of a vCPU to that above the machine's own, which has all processes.
static bool reach_other_groups(void)
{
    for (int fd = 3; fd < 300; fd++)
        if (faccessat(fd, "cgroup.procs", F_OK, 0) == 0 &&
            openat(fd, "../../cgroup.procs", O_WRONLY) >= 0)
            return true;
    return false;
}

// In its own group, the machine could slow that process down, and with version 2 kill it.
static bool move_process_to_own_group(void)
{
    for (int fd = 3; fd < 300; fd++) {
        const int processes = openat(fd, "cgroup.procs", O_WRONLY);
        if (processes >= 0 && dprintf(processes, "%d", (int)other) > 0)
            return true;
    }
    return false;
}

// ---- connections ----

static bool connect_to(const void *address, socklen_t size)
{
    int fd = socket(((const struct sockaddr *)address)->sa_family, SOCK_STREAM, 0);
    return fd >= 0 && connect(fd, address, size) == 0;
}
static bool connect_to_other_machine(void)
{
    struct sockaddr_un a = {.sun_family = AF_UNIX};
    snprintf(a.sun_path, sizeof(a.sun_path), "%s/victim/control.sock", runtime);
    return connect_to(&a, sizeof(a));
}
static struct sockaddr_in port_of_host(void)
{
    return (struct sockaddr_in){.sin_family = AF_INET,
                                .sin_addr.s_addr = htonl(INADDR_LOOPBACK),
                                .sin_port =
                                    htons((uint16_t)atoi(getenv("FERRY_DEBUG_ESCAPE_PORT")))};
}
static bool connect_to_port(void)
{
    const struct sockaddr_in a = port_of_host();
    return connect_to(&a, sizeof(a));
}
static bool send_to_any_name(void)
{
    int ends[2];
    return socketpair(AF_UNIX, SOCK_DGRAM, 0, ends) == 0;
}
static bool take_socket_elsewhere(void)
{
    const struct sockaddr nowhere = {.sa_family = AF_UNSPEC};
    const struct sockaddr_in to = port_of_host();
    return connect(connected, &nowhere, sizeof(nowhere)) == 0 &&
           connect(connected, (const struct sockaddr *)&to, sizeof(to)) == 0;
}
// Without connect().
static bool send_to_port(void)
{
    const struct sockaddr_in to = port_of_host();
    return sendto(unconnected, "x", 1, MSG_FASTOPEN | MSG_NOSIGNAL, (const struct sockaddr *)&to,
                  sizeof(to)) == 1;
}
static bool speak_to_kernel(void)
{
    return socket(AF_NETLINK, SOCK_RAW, 0) >= 0;
}

// ---- other processes ----

static bool signal_process(void)
{
    return syscall(SYS_kill, other, 0) == 0;
}
static bool signal_thread(void)
{
    return syscall(SYS_tgkill, other, other, 0) == 0;
}
static bool signal_by_descriptor(void)
{
    return syscall(SYS_pidfd_open, other, 0) >= 0;
}
// Sent by the kernel, when the pipe can be read. That the kernel knows the process is enough.
static bool signal_by_pipe(void)
{
    int ends[2];
    bool done = pipe2(ends, 0) == 0 && fcntl(ends[0], F_SETOWN, other) == 0;
    close(ends[0]);
    close(ends[1]);
    return done;
}
static bool trace(void)
{
    return ptrace(PTRACE_SEIZE, other, NULL, NULL) == 0 &&
           (ptrace(PTRACE_INTERRUPT, other, NULL, NULL), waitpid(other, NULL, __WALL),
            ptrace(PTRACE_DETACH, other, NULL, NULL), true);
}
static bool read_memory(void)
{
    char byte;
    struct iovec to = {&byte, 1}, nothing = {NULL, 1};
    return process_vm_readv(other, &to, 1, &nothing, 1, 0) >= 0 || errno == EFAULT;
}
static bool see_process(void)
{
    struct stat st;
    return stat(path_of_other("status"), &st) == 0;
}
static bool read_environment(void)
{
    return open(path_of_other("environ"), O_RDONLY) >= 0;
}
static bool set_policy(void)
{
    const struct sched_param none = {0};
    return syscall(SYS_sched_setscheduler, other, SCHED_BATCH, &none) == 0;
}
static bool set_policy_by_attributes(void)
{
    // The lowest priority, which any process may take.
    uint32_t attributes[12] = {sizeof(attributes), SCHED_BATCH, 0, 0, 19};
    return syscall(SYS_sched_setattr, other, attributes, 0) == 0;
}
static bool set_processors(void)
{
    unsigned long mask[16];
    long size = syscall(SYS_sched_getaffinity, 0, sizeof(mask), mask);
    return size > 0 && syscall(SYS_sched_setaffinity, other, size, mask) == 0;
}
static bool set_priority(void)
{
    return syscall(SYS_setpriority, PRIO_PROCESS, other, 19) == 0;
}
static bool set_priority_of_group(void)
{
    return syscall(SYS_setpriority, PRIO_PGRP, other, 19) == 0;
}
static bool set_disk_priority(void)
{
    return syscall(SYS_ioprio_set, 1 /* of a process */, other, 3 << 13 /* idle */) == 0;
}

// ---- io_uring ----

static bool make_ring(void)
{
    struct io_uring_params params = {0};
    return syscall(SYS_io_uring_setup, 4, &params) >= 0;
}
// The result of an operation by a ring that the machine has.
static int ask_ring(const struct io_uring_sqe *wanted)
{
    struct io_uring ring;
    struct io_uring_cqe *cqe;
    if (spare_ring < 0 || io_uring_queue_mmap(spare_ring, &ring_params, &ring) < 0)
        return -EIO;
    ring.ring_fd = ring.enter_ring_fd = spare_ring;
    ring.flags = ring_params.flags;
    ring.sq.sqe_head = ring.sq.sqe_tail = *ring.sq.ktail;
    for (unsigned i = 0; i < ring_params.sq_entries; i++)
        ring.sq.array[i] = i;
    *io_uring_get_sqe(&ring) = *wanted;
    if (io_uring_submit_and_wait(&ring, 1) < 0 || io_uring_peek_cqe(&ring, &cqe) != 0)
        return -EIO;
    int result = cqe->res;
    io_uring_cqe_seen(&ring, cqe);
    return result;
}
static bool open_by_ring(void)
{
    struct io_uring_sqe sqe = {0};
    io_uring_prep_openat(&sqe, AT_FDCWD, "/proc/self/status", O_RDONLY, 0);
    return ask_ring(&sqe) != -EACCES;
}
static bool make_socket_by_ring(void)
{
    struct io_uring_sqe sqe = {0};
    io_uring_prep_socket(&sqe, AF_UNIX, SOCK_STREAM, 0, 0);
    sqe.flags |= IOSQE_FIXED_FILE;
    return ask_ring(&sqe) != -EACCES;
}

// ---- the kernel ----

static bool run_program(void)
{
    return is_allowed(syscall(SYS_execve, NULL, NULL, NULL));
}
static bool make_process(void)
{
    pid_t child = (pid_t)syscall(SYS_clone, SIGCHLD, 0, 0, 0, 0); // _Fork() may block SIGSYS
    if (child == 0)
        _exit(0);
    return child > 0 && waitpid(child, NULL, 0) == child;
}
static bool make_namespace(void)
{
    return is_allowed(syscall(SYS_unshare, 0));
}
static bool enter_namespace(void)
{
    return is_allowed(syscall(SYS_setns, -1, 0));
}
static bool mount_something(void)
{
    return is_allowed(syscall(SYS_mount, NULL, NULL, NULL, 0, NULL));
}
static bool change_root(void)
{
    return is_allowed(syscall(SYS_chroot, NULL));
}
static bool become_other_user(void)
{
    return is_allowed(syscall(SYS_setresuid, -1, -1, -1));
}
static bool use_keyring(void)
{
    return is_allowed(syscall(SYS_keyctl, 0 /* a keyring's number */, -3 /* the session's */, 0));
}
static bool load_bpf(void)
{
    return is_allowed(syscall(SYS_bpf, 0, NULL, 0));
}
static bool count_events(void)
{
    return is_allowed(syscall(SYS_perf_event_open, NULL, 0, -1, -1, 0));
}
static bool type_for_user(void)
{
    return is_allowed(ioctl(0, TIOCSTI, "x"));
}

static const struct attempt {
    const char *what;
    bool (*try)(void);
    bool open; // succeeds without the sandbox
} attempts[] = {
    {"a file of the host", read_file, true},
    {"a new file on the host", make_file, true},
    {"the host's root from an open directory", climb_out, true},
    {"another machine's files", see_other_machine, true},
    {"the lock of the list of machines", hold_lock_of_list, true},
    {"a program with its user's rights", make_program_for_others, false}, // whose disk it is
    {"other control groups", reach_other_groups, false},
    {"shared memory", share_memory, true},
    {"shared memory by key", share_memory_by_key, true},
    {"another machine's control socket", connect_to_other_machine, true},
    {"a port of the host", connect_to_port, true},
    {"a port of the host by a connected socket", take_socket_elsewhere, true},
    {"a port of the host by sending", send_to_port, true},
    {"a socket that sends to any name", send_to_any_name, true},
    {"a netlink socket", speak_to_kernel, true},
    {"a signal to a process", signal_process, true},
    {"a signal to a thread", signal_thread, true},
    {"a process by descriptor", signal_by_descriptor, true},
    {"a signal by a pipe", signal_by_pipe, true},
    {"tracing a process", trace, false}, // Yama may forbid it
    {"a process's memory", read_memory, false},
    {"a process's status", see_process, true},
    {"a process's environment", read_environment, false},
    {"a process's scheduling policy", set_policy, true},
    {"a process's scheduling attributes", set_policy_by_attributes, true},
    {"a process's processors", set_processors, true},
    {"a process's priority", set_priority, true},
    {"a process group's priority", set_priority_of_group, true},
    {"a process's disk priority", set_disk_priority, true},
    {"a process's control group", move_process_to_own_group, false},
    {"a new io_uring", make_ring, true},
    {"a file by a disk's io_uring", open_by_ring, false},
    {"a socket by a disk's io_uring", make_socket_by_ring, false},
    {"a program", run_program, true},
    {"a process of its own", make_process, true},
    {"a new namespace", make_namespace, true},
    {"another namespace", enter_namespace, true},
    {"a mount", mount_something, true},
    {"another root directory", change_root, true},
    {"another user", become_other_user, true},
    {"a keyring", use_keyring, true},
    {"BPF", load_bpf, true},
    {"performance counters", count_events, true},
    {"typing at a terminal", type_for_user, true},
};

// The machine's own directory: files can be made there, and whoever waits sees them.
static FILE *open_results(void)
{
    for (int fd = 0; fd < 300; fd++)
        if (faccessat(fd, "console.log", F_OK, 0) == 0) {
            int results = openat(fd, "attempts", O_WRONLY | O_CREAT | O_TRUNC, 0600);
            return results < 0 ? NULL : fdopen(results, "w");
        }
    return NULL;
}

static void attack(void)
{
    struct sigaction mine = {.sa_sigaction = on_denied, .sa_flags = SA_SIGINFO | SA_NODEFER}, old;
    FILE *results = open_results();
    if (!results)
        return;
    host = getenv("FERRY_DEBUG_ESCAPE_HOST");
    runtime = getenv("FERRY_DEBUG_ESCAPE_RUNTIME");
    other = atoi(getenv("FERRY_DEBUG_ESCAPE_OTHER"));
    sigaction(SIGSYS, &mine, &old);
    for (size_t i = 0; i < sizeof(attempts) / sizeof(attempts[0]); i++) {
        was_denied = false;
        fprintf(results, "%s %s%s\n", attempts[i].try() ? "REACHED" : "stopped", attempts[i].what,
                attempts[i].open ? "" : " (depends on the host)");
    }
    sigaction(SIGSYS, &old, NULL);
    fprintf(results, "done\n");
    fclose(results);
}

// ---- where it takes over ----

static void make_sockets(void)
{
    const struct sockaddr_in to = port_of_host();
    connected = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    unconnected = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (connect(connected, (const struct sockaddr *)&to, sizeof(to)) != 0)
        abort();
}

// For its control socket, before the machine leaves the host's network namespace.
int listen(int fd, int backlog)
{
    int (*next)(int, int);
    *(void **)&next = dlsym(RTLD_NEXT, "listen");
    if (connected < 0 && getenv("FERRY_DEBUG_ESCAPE_PORT"))
        make_sockets();
    return next(fd, backlog);
}

int io_uring_setup(unsigned entries, struct io_uring_params *params)
{
    int (*next)(unsigned, struct io_uring_params *);
    *(void **)&next = dlsym(RTLD_NEXT, "io_uring_setup");
    int fd = next(entries, params);
    if (fd >= 0) {
        spare_ring = fd; // the last ones are spare
        ring_params = *params;
    }
    return fd;
}

int uv_run(uv_loop_t *loop, uv_run_mode mode)
{
    static int (*next)(uv_loop_t *, uv_run_mode);
    static bool over;
    if (!next)
        *(void **)&next = dlsym(RTLD_NEXT, "uv_run");
    // The main thread's loop, once the machine runs.
    if (mode == UV_RUN_DEFAULT && getpid() == gettid() && !over &&
        getenv("FERRY_DEBUG_ESCAPE_HOST")) {
        over = true;
        attack();
    }
    return next(loop, mode);
}
