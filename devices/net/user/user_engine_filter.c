#include "devices/net/user/user_engine_filter.h"

#include <errno.h>
#include <linux/audit.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <linux/sockios.h>
#include <netinet/tcp.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <ucontext.h>
#include <unistd.h>

// A signal handler has no other way to its context.
static user_engine_emulator *emulator;
static void *emulator_opaque;

#define LOAD(member)   BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, member))
#define RETURN(action) BPF_STMT(BPF_RET | BPF_K, action)
#define REFUSE         RETURN(SECCOMP_RET_ERRNO | EPERM)
// Skips the next `count` instructions unless the loaded word has this value.
#define ONLY_IF(value, count) BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, value, 0, count)

#define ALLOW(call)   ONLY_IF(SYS_##call, 1), RETURN(SECCOMP_RET_ALLOW)
#define EMULATE(call) ONLY_IF(SYS_##call, 1), RETURN(SECCOMP_RET_TRAP)
#define IGNORE(call)                                                                               \
    ONLY_IF(SYS_##call, 1), RETURN(SECCOMP_RET_ERRNO | 0) // succeeds without effect
#define ALLOW_FLAGS(call, argument, flags)                                                         \
    ONLY_IF(SYS_##call, 4), LOAD(args[argument]),                                                  \
        BPF_JUMP(BPF_JMP | BPF_JSET | BPF_K, ~(unsigned)(flags), 1, 0), RETURN(SECCOMP_RET_ALLOW), \
        REFUSE
#define ALLOW_VALUE(call, argument, value)                                                         \
    ONLY_IF(SYS_##call, 4), LOAD(args[argument]), ONLY_IF(value, 1), RETURN(SECCOMP_RET_ALLOW),    \
        REFUSE
#define ALLOW_OPTION(level, option)                                                                \
    BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_getsockopt, 1, 0), ONLY_IF(SYS_setsockopt, 6),         \
        LOAD(args[1]), ONLY_IF(level, 3), LOAD(args[2]), ONLY_IF(option, 1),                       \
        RETURN(SECCOMP_RET_ALLOW), LOAD(nr)

// In a third argument, which shutdown() ignores. It is no secret: the call is harmless.
enum { FROM_EMULATOR = 0x73687574 };

// The process has only connected stream sockets, so sendto() ignores an address. MSG_FASTOPEN would
// connect a socket anew.
static const struct sock_filter filter[] = {
    LOAD(arch),
    BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, AUDIT_ARCH_X86_64, 1, 0),
    RETURN(SECCOMP_RET_KILL_PROCESS),
    LOAD(nr),
    ALLOW_FLAGS(sendto, 3, MSG_DONTWAIT | MSG_NOSIGNAL),
    ALLOW_FLAGS(recvfrom, 3, MSG_DONTWAIT | MSG_PEEK),
    ALLOW_FLAGS(recvmsg, 2, MSG_CMSG_CLOEXEC),
    ALLOW(epoll_wait),
    ALLOW(epoll_ctl),
    ALLOW(clock_gettime),
    ALLOW(close),
    ALLOW(dup),
    ALLOW(dup2),
    ALLOW(getpeername),
    ALLOW_VALUE(ioctl, 1, SIOCOUTQ),
    ALLOW_OPTION(SOL_SOCKET, SO_ERROR),
    ALLOW_OPTION(SOL_SOCKET, SO_LINGER),
    ALLOW_OPTION(SOL_SOCKET, SO_SNDBUF),
    ALLOW_OPTION(SOL_SOCKET, SO_RCVBUF),
    ALLOW_OPTION(SOL_SOCKET, SO_RCVLOWAT),
    ALLOW_OPTION(SOL_SOCKET, SO_BUF_LOCK),
    ALLOW_OPTION(SOL_SOCKET, SO_MEMINFO),
    ALLOW_OPTION(SOL_TCP, TCP_INFO),
    ALLOW_OPTION(SOL_TCP, TCP_USER_TIMEOUT),
    IGNORE(setsockopt),
    ALLOW_FLAGS(mmap, 2, PROT_READ | PROT_WRITE),
    ALLOW_FLAGS(mremap, 3, MREMAP_MAYMOVE), // or realloc() would touch each page of a new buffer
    ALLOW(munmap),
    ALLOW(brk),
    ALLOW(rt_sigreturn),
    ALLOW(exit_group),
    ONLY_IF(SYS_shutdown, 4),
    LOAD(args[2]),
    ONLY_IF(FROM_EMULATOR, 1),
    RETURN(SECCOMP_RET_ALLOW),
    RETURN(SECCOMP_RET_TRAP),
    EMULATE(socket),
    EMULATE(connect),
    EMULATE(accept),
    EMULATE(accept4),
    EMULATE(getsockname),
    IGNORE(bind),
    IGNORE(listen),
    IGNORE(fcntl),
#if USER_ENGINE_IS_SANITIZED // for its reports, and its allocator
    ALLOW(write),
    ALLOW(madvise),
    ALLOW(sigaltstack),
#endif
    REFUSE,
};

static void user_engine_filter_trap(int signal_number, siginfo_t *info, void *context)
{
    greg_t *registers = ((ucontext_t *)context)->uc_mcontext.gregs;
    const long arguments[3] = {registers[REG_RDI], registers[REG_RSI], registers[REG_RDX]};
    const int code = errno;
    if (info->si_code > 0) // it comes from the kernel
        registers[REG_RAX] = emulator(emulator_opaque, info->si_syscall, arguments);
    errno = code;
}

long user_engine_filter_shutdown(int fd, int how)
{
    return syscall(SYS_shutdown, fd, how, FROM_EMULATOR) == 0 ? 0 : -errno;
}

static int user_engine_filter_limit(int resource, rlim_t wanted)
{
    struct rlimit limit;
    if (getrlimit(resource, &limit) != 0)
        return -errno;
    limit.rlim_cur = limit.rlim_max = MIN(limit.rlim_max, wanted);
    return setrlimit(resource, &limit) == 0 ? 0 : -errno;
}

int user_engine_filter_enter(user_engine_emulator *emulate, void *opaque, unsigned descriptors)
{
    const struct sigaction action = {.sa_sigaction = user_engine_filter_trap,
                                     .sa_flags = SA_SIGINFO};
    const struct sock_fprog program = {.len = sizeof(filter) / sizeof(filter[0]),
                                       .filter = (struct sock_filter *)(uintptr_t)filter};
    emulator = emulate;
    emulator_opaque = opaque;
    int r = user_engine_filter_limit(RLIMIT_NOFILE, descriptors);
#if !USER_ENGINE_IS_SANITIZED // which reserves terabytes
    if (!r)                   // per connection: 400 KiB in libslirp, 256 KiB left at its close
        r = user_engine_filter_limit(RLIMIT_AS, (rlim_t)descriptors * (704 << 10));
#endif
    if (r)
        return r;
    if (sigaction(SIGSYS, &action, NULL) != 0 || prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0 ||
        syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, 0, &program) != 0)
        return -errno;
    return 0;
}
