// Runs when ferry is built. Compiles the rules below with libseccomp, and prints them as a header
// of constants for base/filter/thread_filter.c. docs/reference/threat-model.md describes how to
// change them.
#include <asm/termbits.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/audit.h>
#include <linux/filter.h>
#include <linux/fs.h>
#include <linux/if_tun.h>
#include <linux/io_uring.h>
#include <linux/kvm.h>
#include <linux/sched.h>
#include <linux/seccomp.h>
#include <seccomp.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/filter/thread_filter.h"
#include "base/page_map.h"

enum {
    MAIN = 1 << THREAD_FILTER_MAIN,
    MIGRATION = 1 << THREAD_FILTER_MIGRATION,
    IO = 1 << THREAD_FILTER_IO,
    VCPU = 1 << THREAD_FILTER_VCPU,
    LOOPS = MAIN | MIGRATION | IO, // threads that wait for descriptors
    ALL = LOOPS | VCPU,
};

// ---- calls with any arguments ----

struct call {
    int kinds;
    const char *name;
};

static const struct call calls[] = {
    // Threads, time and memory: what the C library needs in each thread.
    {ALL, "brk"},
    {ALL, "clock_getres"},
    {ALL, "clock_gettime"},
    {ALL, "clock_nanosleep"},
    {ALL, "exit"},
    {ALL, "exit_group"},
    {ALL, "futex"},
    {ALL, "getcpu"},
    {ALL, "getpid"},
    {ALL, "getrandom"},
    {ALL, "getrusage"},
    {ALL, "gettid"},
    {ALL, "gettimeofday"},
    {ALL, "madvise"},
    {ALL, "membarrier"},
    {ALL, "mremap"},
    {ALL, "munmap"},
    {ALL, "nanosleep"},
    {ALL, "restart_syscall"},
    {ALL, "rseq"},
    {ALL, "rt_sigaction"},
    {ALL, "rt_sigprocmask"},
    {ALL, "rt_sigreturn"},
    {ALL, "rt_sigtimedwait"},
    {ALL, "sched_getaffinity"},
    {ALL, "sched_getparam"},
    {ALL, "sched_getscheduler"},
    {ALL, "sched_yield"},
    {ALL, "set_robust_list"},
    {ALL, "sigaltstack"},
    {ALL, "time"},
    {ALL, "timer_create"}, // for deadlines and slices of vCPUs
    {ALL, "timer_delete"},
    {ALL, "timer_getoverrun"},
    {ALL, "timer_gettime"},
    {ALL, "timer_settime"},
    {ALL, "timerfd_gettime"},
    {ALL, "timerfd_settime"}, // a vCPU that writes the clock's registers sets its alarm
    // Operations on open descriptors.
    {ALL, "close"},
    {ALL, "dup"},
    {ALL, "eventfd2"},
    {ALL, "fstat"},
    {ALL, "lseek"},
    {ALL, "newfstatat"}, // the C library's fstat()
    {ALL, "poll"},
    {ALL, "ppoll"},
    {ALL, "pread64"},
    {ALL, "preadv"},
    {ALL, "pwrite64"},
    {ALL, "pwritev"},
    {ALL, "read"},
    {ALL, "readv"},
    {ALL, "statx"},
    {ALL, "write"},
    {ALL, "writev"},
    {LOOPS, "epoll_create1"},
    {LOOPS, "epoll_ctl"},
    {LOOPS, "epoll_pwait"},
    {LOOPS, "epoll_wait"},
    {LOOPS, "fadvise64"},
    {LOOPS, "fallocate"},
    {LOOPS, "fdatasync"},
    {LOOPS, "fstatfs"},
    {LOOPS, "fsync"},
    {LOOPS, "ftruncate"},
    {LOOPS, "getsockname"},
    {LOOPS, "getpeername"},
    {LOOPS, "getsockopt"},
    {MAIN | MIGRATION, "memfd_create"},
    {LOOPS, "mincore"},
    {LOOPS, "pipe2"},
    {LOOPS, "preadv2"},
    {LOOPS, "pwritev2"},
    {LOOPS, "recvfrom"},
    {LOOPS, "recvmmsg"},
    {LOOPS, "recvmsg"},
    {LOOPS, "setsockopt"},
    {LOOPS, "shutdown"},
    {LOOPS, "sync_file_range"},
    {LOOPS, "timerfd_create"},
    {LOOPS, "io_uring_enter"},
    // Connections of clients, also of vsock. connect() is missing: it could disconnect a socket of
    // the host's network, such as that of an NBD disk, and take it to another address.
    {LOOPS, "accept"},
    {LOOPS, "accept4"},
    {MAIN, "unlink"}, // removes sockets; landlock limits the paths
    {MAIN, "unlinkat"},
    // Access to files by name. Landlock permits only the machine's directory and libraries.
    {MAIN | MIGRATION, "access"},
    {MAIN | MIGRATION, "faccessat"},
    {MAIN | MIGRATION, "faccessat2"},
    {MAIN | MIGRATION, "getcwd"},
    {MAIN | MIGRATION, "getdents64"},
    {MAIN | MIGRATION, "lstat"},
    {MAIN | MIGRATION, "readlink"},
    {MAIN | MIGRATION, "readlinkat"},
    {MAIN | MIGRATION, "stat"},
    {MAIN | MIGRATION, "statfs"},
    {MAIN, "chdir"},
    {MAIN, "mkdirat"},
    {MAIN, "rename"},
    {MAIN, "renameat"},
    {MAIN, "renameat2"},
    {MAIN, "umask"},
    // Other calls of the main thread and of migrations.
    {MAIN | MIGRATION, "copy_file_range"},
    {MAIN | MIGRATION, "getegid"},
    {MAIN | MIGRATION, "geteuid"},
    {MAIN | MIGRATION, "getgid"},
    {MAIN | MIGRATION, "getppid"},
    {MAIN | MIGRATION, "getuid"},
    {MAIN | MIGRATION, "msync"},
    {MAIN | MIGRATION, "sched_get_priority_max"},
    {MAIN | MIGRATION, "sched_get_priority_min"},
    {MAIN | MIGRATION, "sysinfo"},
    {MAIN | MIGRATION, "times"},
    {MAIN | MIGRATION, "uname"},
    {MAIN, "dup2"},
    {MAIN, "dup3"},
    {MAIN, "getpgid"}, // whether this process controls the terminal
    {MAIN, "getpgrp"},
    {MAIN, "getsid"},
    {MAIN, "select"},
    {MAIN, "pselect6"},
    {MAIN, "wait4"}, // for child processes from before the sandbox
    {MAIN, "waitid"},
};

// ---- calls with restricted arguments ----

struct argument_rule {
    int kinds;
    const char *name;
    unsigned index; // index of the argument
    uint64_t mask, value;
};

#define EXACT UINT64_C(0xffffffff) // for arguments of 32 bits

static const struct argument_rule argument_rules[] = {
    {ALL, "ioctl", 1, EXACT, FIONBIO},
    {ALL, "ioctl", 1, EXACT, FIONREAD},
    {ALL, "ioctl", 1, EXACT, FIOCLEX},
    // Signals to this process only. The filter replaces OWN_PROCESS by its process ID.
    {ALL, "tgkill", 0, EXACT, THREAD_FILTER_OWN_PROCESS},
    {ALL, "rt_tgsigqueueinfo", 0, EXACT, THREAD_FILTER_OWN_PROCESS},
    // CPU affinity and scheduling attributes of the calling thread, for time slicing.
    {ALL, "sched_getattr", 0, EXACT, 0},
    {ALL, "sched_setaffinity", 0, EXACT, 0},
    {ALL, "sched_setattr", 0, EXACT, 0},
    // F_SETOWN is not allowed, because it makes the kernel send signals to any process.
    {ALL, "fcntl", 1, EXACT, F_DUPFD},
    {ALL, "fcntl", 1, EXACT, F_DUPFD_CLOEXEC},
    {ALL, "fcntl", 1, EXACT, F_GETFD},
    {ALL, "fcntl", 1, EXACT, F_SETFD},
    {ALL, "fcntl", 1, EXACT, F_GETFL},
    {ALL, "fcntl", 1, EXACT, F_OFD_GETLK},
    {ALL, "fcntl", 1, EXACT, F_OFD_SETLK},
    // New files get no set-user-ID bit: other users could run a program that the machine has
    // written. fchmod() is missing for the same reason, because disks may belong to the user.
    {MAIN | MIGRATION, "open", 2, S_ISUID | S_ISGID, 0},
    {MAIN | MIGRATION, "openat", 3, S_ISUID | S_ISGID, 0},
    // Without MSG_FASTOPEN, which connects a socket as connect() does.
    {LOOPS, "sendto", 3, MSG_FASTOPEN, 0},
    {LOOPS, "sendmsg", 2, MSG_FASTOPEN, 0},
    {LOOPS, "sendmmsg", 3, MSG_FASTOPEN, 0},
    // ioctls of a tap that was already opened and named.
    {LOOPS, "ioctl", 1, EXACT, TUNGETIFF},
    {LOOPS, "ioctl", 1, EXACT, TUNGETFEATURES},
    {LOOPS, "ioctl", 1, EXACT, TUNSETOFFLOAD},
    {LOOPS, "ioctl", 1, EXACT, TUNSETQUEUE},
    {LOOPS, "ioctl", 1, EXACT, TUNSETSNDBUF},
    {LOOPS, "ioctl", 1, EXACT, TUNSETVNETHDRSZ},
    {LOOPS, "ioctl", 1, EXACT, TUNSETVNETLE},
    // ioctls of a block device.
    {LOOPS, "ioctl", 1, EXACT, BLKDISCARD},
    {LOOPS, "ioctl", 1, EXACT, BLKGETSIZE64},
    {LOOPS, "ioctl", 1, EXACT, BLKIOMIN},
    {LOOPS, "ioctl", 1, EXACT, BLKIOOPT},
    {LOOPS, "ioctl", 1, EXACT, BLKPBSZGET},
    {LOOPS, "ioctl", 1, EXACT, BLKROGET},
    {LOOPS, "ioctl", 1, EXACT, BLKSSZGET},
    {LOOPS, "ioctl", 1, EXACT, BLKZEROOUT},
    // A snapshot's copy of a disk shares its blocks. Both files are open already.
    {MAIN | MIGRATION, "ioctl", 1, EXACT, FICLONE},
    // Finds the pages that the guest has used.
    {MAIN | MIGRATION, "ioctl", 1, EXACT, PAGE_MAP_SCAN},
    // The terminal of a foreground run: its mode and size. TIOCSTI is not allowed, because it
    // simulates input of the user.
    {MAIN, "ioctl", 1, EXACT, TCGETS},
    {MAIN, "ioctl", 1, EXACT, TCSETS},
    {MAIN, "ioctl", 1, EXACT, TCSETSW},
    {MAIN, "ioctl", 1, EXACT, TCSETSF},
    {MAIN, "ioctl", 1, EXACT, TCGETS2}, // glibc uses these four since 2.42
    {MAIN, "ioctl", 1, EXACT, TCSETS2},
    {MAIN, "ioctl", 1, EXACT, TCSETSW2},
    {MAIN, "ioctl", 1, EXACT, TCSETSF2},
    {MAIN, "ioctl", 1, EXACT, TIOCGWINSZ},
    {MAIN, "ioctl", 1, EXACT, TIOCGPGRP},
    // Registers the file of an added disk with an io_uring that was created and restricted before
    // (devices/block/block_rings.h). New rings are not allowed, because their operations would
    // bypass the filters.
    {MAIN, "io_uring_register", 1, EXACT, IORING_REGISTER_FILES},
    {MAIN, "io_uring_register", 1, EXACT, IORING_UNREGISTER_FILES},
    // Memory is either writable or executable. Only the main thread and migrations load libraries:
    // capstone for a crash report, GnuTLS for a migration over TLS.
    {ALL, "mmap", 2, PROT_EXEC, 0},
    {ALL, "mprotect", 2, PROT_EXEC, 0},
    {MAIN | MIGRATION, "mmap", 2, PROT_EXEC | PROT_WRITE, PROT_EXEC},
    {MAIN | MIGRATION, "mprotect", 2, PROT_EXEC | PROT_WRITE, PROT_EXEC},
    {ALL, "prctl", 0, EXACT, PR_SET_NAME},
    {ALL, "prctl", 0, EXACT, PR_GET_NAME},
    {ALL, "prctl", 0, EXACT, PR_SET_VMA},
    {ALL, "prctl", 0, EXACT, PR_SET_TIMERSLACK},
    {MAIN, "prctl", 0, EXACT, PR_SCHED_CORE}, // for --cpu-group of a running machine
    // New threads, but no new processes. vCPUs create no threads.
    {LOOPS, "clone", 0, CLONE_THREAD, CLONE_THREAD},
    // A new thread enters its own filter. That can only add restrictions.
    {MAIN | MIGRATION, "seccomp", 0, EXACT, 1 /* SECCOMP_SET_MODE_FILTER */},
};

// Calls that libraries try first and can do without. They fail with ENOSYS.
static const struct call missing[] = {
    {ALL, "clone3"},         // a filter cannot read its flags; clone follows
    {ALL, "io_uring_setup"}, // libuv since 1.45, for each event loop
};

static const char *const kind_names[THREAD_FILTER_KINDS] = {"main", "migration", "io", "vcpu"};

static void compile_main_fail(const char *what, const char *name, int rc)
{
    fprintf(stderr, "cannot compile seccomp filters: %s %s: %s\n", what, name, strerror(-rc));
    exit(1);
}

static int compile_main_number_of(const char *name)
{
    int number = seccomp_syscall_resolve_name_arch(SCMP_ARCH_X86_64, name);
    if (number < 0)
        compile_main_fail("unknown system call", name, -ENOSYS);
    return number;
}

static scmp_filter_ctx compile(int kind)
{
    scmp_filter_ctx context = seccomp_init(SCMP_ACT_TRAP);
    if (!context)
        compile_main_fail("preparing", kind_names[kind], -ENOMEM);
    // Calls of other ABIs (32-bit and x32) have other numbers. They terminate the process.
    int r = seccomp_attr_set(context, SCMP_FLTATR_ACT_BADARCH, SCMP_ACT_KILL_PROCESS);
    if (r == 0)
        r = seccomp_attr_set(context, SCMP_FLTATR_CTL_OPTIMIZE, 2); // a search tree
    for (size_t i = 0; i < sizeof(calls) / sizeof(calls[0]) && r == 0; i++)
        if (calls[i].kinds & 1 << kind)
            r = seccomp_rule_add(context, SCMP_ACT_ALLOW, compile_main_number_of(calls[i].name), 0);
    for (size_t i = 0; i < sizeof(argument_rules) / sizeof(argument_rules[0]) && r == 0; i++) {
        const struct argument_rule *rule = &argument_rules[i];
        if (rule->kinds & 1 << kind)
            r = seccomp_rule_add(
                context, SCMP_ACT_ALLOW, compile_main_number_of(rule->name), 1,
                SCMP_CMP(rule->index, SCMP_CMP_MASKED_EQ, rule->mask, rule->value));
    }
    // The process may read its own limits, but not set them or access those of other processes.
    if (r == 0)
        r = seccomp_rule_add(context, SCMP_ACT_ALLOW, compile_main_number_of("prlimit64"), 2,
                             SCMP_CMP(0, SCMP_CMP_MASKED_EQ, EXACT, 0),
                             SCMP_CMP(2, SCMP_CMP_EQ, 0));
    // O_ASYNC would make a terminal send signals to the programs in its foreground.
    if (r == 0)
        r = seccomp_rule_add(context, SCMP_ACT_ALLOW, compile_main_number_of("fcntl"), 2,
                             SCMP_CMP(1, SCMP_CMP_MASKED_EQ, EXACT, F_SETFL),
                             SCMP_CMP(2, SCMP_CMP_MASKED_EQ, O_ASYNC, 0));
    for (size_t i = 0; i < sizeof(missing) / sizeof(missing[0]) && r == 0; i++)
        if (missing[i].kinds & 1 << kind)
            r = seccomp_rule_add(context, SCMP_ACT_ERRNO(ENOSYS),
                                 compile_main_number_of(missing[i].name), 0);
    if (r < 0)
        compile_main_fail("filter", kind_names[kind], r);
    return context;
}

// The ioctls of a VM and of its vCPUs that ferry's source names, also those that only some hosts
// need. tests/repo/kvm_ioctls.py compares this list with the source. KVM_RUN comes first, because
// it is the only call whose duration matters.
static const uint32_t kvm_ioctls[] = {
    KVM_RUN,
    KVM_CHECK_EXTENSION,
    KVM_CLEAR_DIRTY_LOG,
    KVM_CREATE_IRQCHIP,
    KVM_CREATE_PIT2,
    KVM_CREATE_VCPU,
    KVM_ENABLE_CAP,
    KVM_GET_CLOCK,
    KVM_GET_DEBUGREGS,
    KVM_GET_DEVICE_ATTR,
    KVM_GET_DIRTY_LOG,
    KVM_GET_IRQCHIP,
    KVM_GET_LAPIC,
    KVM_GET_MP_STATE,
    KVM_GET_MSRS,
    KVM_GET_NESTED_STATE,
    KVM_GET_PIT2,
    KVM_GET_REGS,
    KVM_GET_SREGS,
    KVM_GET_STATS_FD,
    KVM_GET_TSC_KHZ,
    KVM_GET_VCPU_EVENTS,
    KVM_GET_XCRS,
    KVM_GET_XSAVE,
    KVM_GET_XSAVE2,
    KVM_IOEVENTFD,
    KVM_IRQFD,
    KVM_IRQ_LINE,
    KVM_KVMCLOCK_CTRL,
    KVM_REINJECT_CONTROL,
    KVM_SET_CLOCK,
    KVM_SET_CPUID2,
    KVM_SET_DEBUGREGS,
    KVM_SET_DEVICE_ATTR,
    KVM_SET_GSI_ROUTING,
    KVM_SET_IDENTITY_MAP_ADDR,
    KVM_SET_IRQCHIP,
    KVM_SET_LAPIC,
    KVM_SET_MP_STATE,
    KVM_SET_MSRS,
    KVM_SET_NESTED_STATE,
    KVM_SET_PIT2,
    KVM_SET_REGS,
    KVM_SET_SREGS,
    KVM_SET_TSC_KHZ,
    KVM_SET_TSS_ADDR,
    KVM_SET_USER_MEMORY_REGION,
    KVM_SET_VCPU_EVENTS,
    KVM_SET_XCRS,
    KVM_SET_XSAVE,
    KVM_TRANSLATE,
};
enum { KVM_IOCTLS = sizeof(kvm_ioctls) / sizeof(kvm_ioctls[0]) };

static void print_statement(struct sock_filter s)
{
    printf("    {0x%02x, %u, %u, 0x%08x},\n", s.code, s.jt, s.jf, s.k);
}

// Prints the start of each filter, and returns its length. It allows KVM's ioctls with one
// instruction for each. Jumps are relative, so the compiled filter follows unchanged.
static size_t compile_main_print_kvm_ioctls(void)
{
    const struct sock_filter start[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, arch)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, AUDIT_ARCH_X86_64, 0, KVM_IOCTLS + 4),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_ioctl, 0, KVM_IOCTLS + 2),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args[1])),
    };
    const size_t length = sizeof(start) / sizeof(start[0]);
    for (size_t i = 0; i < length; i++)
        print_statement(start[i]);
    // Each match jumps to the permission, and the last mismatch jumps over it.
    for (unsigned i = 0; i < KVM_IOCTLS; i++) {
        const uint8_t left = (uint8_t)(KVM_IOCTLS - 1 - i);
        print_statement(
            (struct sock_filter)BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, kvm_ioctls[i], left, !left));
    }
    print_statement((struct sock_filter)BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW));
    return length + KVM_IOCTLS + 1;
}

// Uses a temporary file, because libseccomp can export a program only to a file.
static size_t compile_main_print_code(int kind)
{
    scmp_filter_ctx context = compile(kind);
    FILE *file = tmpfile();
    int r = file ? seccomp_export_bpf(context, fileno(file)) : -errno;
    if (r < 0)
        compile_main_fail("exporting", kind_names[kind], r);
    struct sock_filter instruction;
    lseek(fileno(file), 0, SEEK_SET);
    printf("static const struct sock_filter filter_%d[] = {\n", kind);
    size_t count = compile_main_print_kvm_ioctls();
    for (; fread(&instruction, sizeof(instruction), 1, file) == 1; count++)
        print_statement(instruction);
    printf("};\n");
    fclose(file);
    seccomp_release(context);
    return count;
}

static void compile_main_print_names(void)
{
    enum { CALLS = 470 };
    // An array of arrays. Pointers would need relocation at each start, which costs private memory.
    printf("static const char filter_calls[][32] = {\n");
    for (int number = 0; number < CALLS; number++) {
        char *name = seccomp_syscall_resolve_num_arch(SCMP_ARCH_X86_64, number);
        if (name)
            printf("    [%d] = \"%s\",\n", number, name);
        free(name);
    }
    printf("};\n");
}

int main(void)
{
    size_t lengths[THREAD_FILTER_KINDS], longest = 0;
    printf("// Made by base/filter/compile_main.c.\n");
    for (int kind = 0; kind < THREAD_FILTER_KINDS; kind++)
        lengths[kind] = compile_main_print_code(kind);
    for (int kind = 0; kind < THREAD_FILTER_KINDS; kind++)
        longest = lengths[kind] > longest ? lengths[kind] : longest;
    printf("enum { FILTER_LENGTH_LIMIT = %zu };\n", longest);
    printf("static const struct {\n    unsigned short length;\n"
           "    const struct sock_filter *code;\n} filter_code[] = {\n");
    for (int kind = 0; kind < THREAD_FILTER_KINDS; kind++)
        printf("    {%zu, filter_%d},\n", lengths[kind], kind);
    printf("};\n");
    compile_main_print_names();
    return ferror(stdout) ? 1 : 0;
}
