#include "base/sandbox/refused_calls.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/audit.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <linux/sockios.h>
#include <sched.h>
#include <stddef.h>
#include <sys/syscall.h>
#include <unistd.h>

static const int network_calls[] = {SYS_socket, SYS_socketpair, SYS_connect, SYS_bind};
static const int other_calls[] = {
    SYS_fork,
    SYS_vfork,
    SYS_ptrace,
    SYS_kill,
    SYS_tkill,
    SYS_rt_sigqueueinfo,
    SYS_process_vm_readv,
    SYS_process_vm_writev,
    SYS_unshare,
    SYS_setns,
    SYS_mount,
    SYS_umount2,
    SYS_pivot_root,
    SYS_chroot,
    SYS_open_tree,
    SYS_move_mount,
    SYS_fsopen,
    SYS_fsmount,
    SYS_fsconfig,
    SYS_fspick,
    SYS_bpf,
    SYS_perf_event_open,
    SYS_userfaultfd,
    SYS_io_uring_setup,
    SYS_keyctl,
    SYS_add_key,
    SYS_request_key,
    SYS_pidfd_open,
    SYS_pidfd_getfd,
    SYS_pidfd_send_signal,
    SYS_open_by_handle_at,
    SYS_quotactl,
    SYS_personality,
    SYS_shmget,
    SYS_msgget,
    SYS_semget,
};
enum {
    NETWORK_CALLS = sizeof(network_calls) / sizeof(network_calls[0]),
    OTHER_CALLS = sizeof(other_calls) / sizeof(other_calls[0]),
    ARGUMENT_RULES = 7,
    FILTER_SIZE = 2 * (NETWORK_CALLS + OTHER_CALLS) + 5 * ARGUMENT_RULES + 16,
};

// The call is refused if the lower 32 bits of the argument are the value. With `is_needed`, it is
// refused if they aren't.
struct refused_argument {
    unsigned call, argument, value;
    bool is_needed;
};

#define X32_BIT 0x40000000

static void refused_calls_refuse(struct sock_fprog *filter, const int *calls, unsigned count)
{
    for (unsigned i = 0; i < count; i++) {
        filter->filter[filter->len++] =
            (struct sock_filter)BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, (unsigned)calls[i], 0, 1);
        filter->filter[filter->len++] =
            (struct sock_filter)BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | EPERM);
    }
}

// Refuses the other ways to end a process of the same user: signals to its threads, new limits, and
// signals of a descriptor.
static void refused_calls_spare_others(struct sock_fprog *filter)
{
    const unsigned self = (unsigned)getpid();
    const struct refused_argument rules[ARGUMENT_RULES] = {
        {SYS_tgkill, 0, self, true},        {SYS_rt_tgsigqueueinfo, 0, self, true},
        {SYS_prlimit64, 0, 0, true},        {SYS_fcntl, 1, F_SETOWN, false},
        {SYS_fcntl, 1, F_SETOWN_EX, false}, {SYS_ioctl, 1, FIOSETOWN, false},
        {SYS_ioctl, 1, SIOCSPGRP, false},
    };
    for (const struct refused_argument *rule = rules; rule < rules + ARGUMENT_RULES; rule++) {
        const struct sock_filter code[] = {
            BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, rule->call, 0, 4),
            BPF_STMT(BPF_LD | BPF_W | BPF_ABS,
                     offsetof(struct seccomp_data, args) + 8 * rule->argument),
            BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, rule->value, rule->is_needed, !rule->is_needed),
            BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | EPERM),
            BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        };
        for (size_t i = 0; i < sizeof(code) / sizeof(code[0]); i++)
            filter->filter[filter->len++] = code[i];
    }
}

int refused_calls_enter(bool keeps_network)
{
    struct sock_filter code[FILTER_SIZE] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, arch)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, AUDIT_ARCH_X86_64, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_KILL_PROCESS),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JGE | BPF_K, X32_BIT, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_KILL_PROCESS),
        // A filter can't read the flags of clone3(). The C library then uses clone().
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_clone3, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | ENOSYS),
        // New threads, but no new processes.
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_clone, 0, 4),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args[0])),
        BPF_JUMP(BPF_JMP | BPF_JSET | BPF_K, CLONE_THREAD, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | EPERM),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {.len = 13, .filter = code};
    refused_calls_refuse(&filter, other_calls, OTHER_CALLS);
    refused_calls_spare_others(&filter);
    if (!keeps_network)
        refused_calls_refuse(&filter, network_calls, NETWORK_CALLS);
    code[filter.len++] = (struct sock_filter)BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW);
    return syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, 0, &filter) != 0 ? -errno : 0;
}
