#include "base/sandbox/refused_calls.h"

#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/audit.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <linux/sockios.h>
#include <sched.h>
#include <stddef.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/filter/thread_filter.h"

// Calls that are newer than the headers of some supported distributions.
enum {
    CALL_FCHMODAT2 = 452,
    CALL_SETXATTRAT = 463,
    CALL_REMOVEXATTRAT = 466,
    CALL_OPEN_TREE_ATTR = 467,
    CALL_FILE_SETATTR = 469
};
enum { NEVER = 1 << 30, X32_BIT = 0x40000000, FILTER_SIZE = 320 };

static const unsigned short host_calls[] = {SYS_ptrace,
                                            SYS_process_vm_readv,
                                            SYS_process_vm_writev,
                                            SYS_pidfd_getfd,
                                            SYS_bpf,
                                            SYS_perf_event_open,
                                            SYS_userfaultfd,
                                            SYS_io_uring_setup,
                                            SYS_keyctl,
                                            SYS_add_key,
                                            SYS_request_key,
                                            SYS_quotactl,
                                            SYS_quotactl_fd,
                                            SYS_personality,
                                            SYS_shmget,
                                            SYS_shmat,
                                            SYS_shmctl,
                                            SYS_msgget,
                                            SYS_msgsnd,
                                            SYS_msgrcv,
                                            SYS_msgctl,
                                            SYS_semget,
                                            SYS_semop,
                                            SYS_semtimedop,
                                            SYS_semctl,
                                            SYS_mq_open,
                                            SYS_mq_unlink,
                                            SYS_init_module,
                                            SYS_finit_module,
                                            SYS_delete_module,
                                            SYS_kexec_load,
                                            SYS_kexec_file_load,
                                            SYS_reboot,
                                            SYS_swapon,
                                            SYS_swapoff,
                                            SYS_iopl,
                                            SYS_ioperm,
                                            SYS_acct,
                                            SYS_syslog,
                                            SYS_settimeofday,
                                            SYS_clock_settime,
                                            0};
static const unsigned short program_calls[] = {SYS_fork,
                                               SYS_vfork,
                                               SYS_kill,
                                               SYS_tkill,
                                               SYS_rt_sigqueueinfo,
                                               SYS_pidfd_open,
                                               SYS_pidfd_send_signal,
                                               SYS_unshare,
                                               SYS_setns,
                                               SYS_mount,
                                               SYS_umount2,
                                               SYS_pivot_root,
                                               SYS_chroot,
                                               SYS_open_tree,
                                               CALL_OPEN_TREE_ATTR,
                                               SYS_move_mount,
                                               SYS_mount_setattr,
                                               SYS_fsopen,
                                               SYS_fsmount,
                                               SYS_fsconfig,
                                               SYS_fspick,
                                               SYS_open_by_handle_at,
                                               0};
static const unsigned short exec_calls[] = {SYS_execve, SYS_execveat, 0};
static const unsigned short socket_calls[] = {SYS_socket, SYS_connect, SYS_bind, 0};
static const unsigned short open_calls[] = {SYS_open, SYS_openat, 0};
static const unsigned short write_calls[] = {
    SYS_unlink, SYS_unlinkat, SYS_rename, SYS_renameat,  SYS_renameat2, SYS_mkdir, SYS_mkdirat,
    SYS_rmdir,  SYS_utime,    SYS_utimes, SYS_futimesat, SYS_utimensat, 0};
static const unsigned short mode_calls[] = {SYS_chmod, SYS_fchmod, SYS_fchmodat, CALL_FCHMODAT2, 0};
static const unsigned short change_calls[] = {SYS_creat,         SYS_truncate,
                                              SYS_link,          SYS_linkat,
                                              SYS_symlink,       SYS_symlinkat,
                                              SYS_mknod,         SYS_mknodat,
                                              SYS_chown,         SYS_fchown,
                                              SYS_lchown,        SYS_fchownat,
                                              SYS_setxattr,      SYS_lsetxattr,
                                              SYS_fsetxattr,     CALL_SETXATTRAT,
                                              SYS_removexattr,   SYS_lremovexattr,
                                              SYS_fremovexattr,  CALL_REMOVEXATTRAT,
                                              CALL_FILE_SETATTR, 0};

static const struct refused_group {
    unsigned unless; // enum allowed_calls
    unsigned code;
    const unsigned short *calls;
} groups[] = {
    {NEVER, EPERM, host_calls},
    {CALLS_PROGRAMS, EPERM, program_calls},
    {CALLS_EXEC, EPERM, exec_calls},
    {CALLS_CONNECT, EPERM, socket_calls},
    {CALLS_INTERNET, EPERM, (const unsigned short[]){SYS_listen, 0}},
    {CALLS_READ_FILES, EACCES, open_calls}, // libraries expect this error for optional files
    {CALLS_WRITE_FILES, EPERM, write_calls},
    {CALLS_PROTECT_FILES, EPERM, mode_calls},
    {CALLS_FILES, EPERM, change_calls},
    // A filter can't read the flags of these two. Libraries then use the older calls.
    {CALLS_PROGRAMS, ENOSYS, (const unsigned short[]){SYS_clone3, 0}},
    {CALLS_FILES, ENOSYS, (const unsigned short[]){SYS_openat2, 0}},
};

// The call is refused if the lower 32 bits of the argument pass the test.
struct refused_argument {
    unsigned unless, call, argument;
    enum { IS, IS_NOT, HAS_ANY, HAS_NONE, OPENS_AS } test; // OPENS_AS: the access mode and O_TRUNC
    unsigned value;
};

static void refused_calls_add(struct sock_fprog *filter, unsigned short code, unsigned value,
                              unsigned char if_true, unsigned char if_false)
{
    assert(filter->len < FILTER_SIZE);
    filter->filter[filter->len++] = (struct sock_filter){code, if_true, if_false, value};
}

static void refused_calls_add_group(struct sock_fprog *filter, const struct refused_group *group)
{
    unsigned char count = 0;
    while (group->calls[count])
        count++;
    while (count--) // each match jumps to the refusal, and the last mismatch jumps over it
        refused_calls_add(filter, BPF_JMP | BPF_JEQ | BPF_K, group->calls[count], count, !count);
    refused_calls_add(filter, BPF_RET | BPF_K, SECCOMP_RET_ERRNO | group->code, 0, 0);
}

static void refused_calls_add_argument(struct sock_fprog *filter,
                                       const struct refused_argument *rule)
{
    const unsigned char negated = rule->test == IS_NOT || rule->test == HAS_NONE;
    const unsigned short test =
        rule->test == HAS_ANY || rule->test == HAS_NONE ? BPF_JSET : BPF_JEQ;
    const unsigned code = rule->unless == CALLS_WRITE_FILES ? EACCES : EPERM;
    refused_calls_add(filter, BPF_JMP | BPF_JEQ | BPF_K, rule->call, 0,
                      rule->test == OPENS_AS ? 5 : 4);
    refused_calls_add(filter, BPF_LD | BPF_W | BPF_ABS,
                      offsetof(struct seccomp_data, args) + 8 * rule->argument, 0, 0);
    if (rule->test == OPENS_AS)
        refused_calls_add(filter, BPF_ALU | BPF_AND | BPF_K, O_ACCMODE | O_TRUNC, 0, 0);
    refused_calls_add(filter, BPF_JMP | test | BPF_K, rule->value, negated, !negated);
    refused_calls_add(filter, BPF_RET | BPF_K, SECCOMP_RET_ERRNO | code, 0, 0);
    refused_calls_add(filter, BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr), 0, 0);
}

static void refused_calls_add_arguments(struct sock_fprog *filter, unsigned allowed)
{
    const unsigned self = (unsigned)getpid(), writes = O_WRONLY | O_RDWR | O_CREAT | O_TRUNC;
    const unsigned set_id = S_ISUID | S_ISGID, beyond_reading = ALLPERMS & ~(S_IRUSR | S_IRGRP);
    const struct refused_argument rules[] = {
        // New threads, but no new processes. And it can't outlive its parent.
        {CALLS_PROGRAMS, SYS_clone, 0, HAS_NONE, CLONE_THREAD},
        {CALLS_PROGRAMS, SYS_prctl, 0, IS, PR_SET_PDEATHSIG},
        // The other ways to terminate a process of the same user: signals to its threads, new
        // limits, and
        // signals of a descriptor.
        {CALLS_PROGRAMS, SYS_tgkill, 0, IS_NOT, self},
        {CALLS_PROGRAMS, SYS_rt_tgsigqueueinfo, 0, IS_NOT, self},
        {CALLS_PROGRAMS, SYS_prlimit64, 0, IS_NOT, 0},
        {CALLS_PROGRAMS, SYS_fcntl, 1, IS, F_SETOWN},
        {CALLS_PROGRAMS, SYS_fcntl, 1, IS, F_SETOWN_EX},
        {CALLS_PROGRAMS, SYS_ioctl, 1, IS, FIOSETOWN},
        {CALLS_PROGRAMS, SYS_ioctl, 1, IS, SIOCSPGRP},
        {NEVER, SYS_ioctl, 1, IS, TIOCSTI},
        {CALLS_WRITE_FILES, SYS_open, 1, HAS_ANY, writes},
        {CALLS_WRITE_FILES, SYS_openat, 2, HAS_ANY, writes},
        // Before Linux 6.2, landlock lets a process empty each file that it may read.
        {CALLS_FILES, SYS_open, 1, OPENS_AS, O_RDONLY | O_TRUNC},
        {CALLS_FILES, SYS_openat, 2, OPENS_AS, O_RDONLY | O_TRUNC},
        {CALLS_FILES, SYS_open, 2, HAS_ANY, set_id},
        {CALLS_FILES, SYS_openat, 3, HAS_ANY, set_id},
        {CALLS_FILES, SYS_chmod, 1, HAS_ANY, beyond_reading},
        {CALLS_FILES, SYS_fchmod, 1, HAS_ANY, beyond_reading},
        {CALLS_FILES, SYS_fchmodat, 2, HAS_ANY, beyond_reading},
        {CALLS_FILES, CALL_FCHMODAT2, 2, HAS_ANY, beyond_reading},
        {CALLS_SOCKETS, SYS_socket, 0, IS, AF_UNIX},
        // A pair of datagram sockets can send to any address.
        {CALLS_SOCKETS, SYS_socketpair, 0, IS_NOT, AF_UNIX},
        {CALLS_SOCKETS, SYS_socketpair, 1, HAS_ANY, SOCK_DGRAM},
        // This flag connects a socket.
        {CALLS_CONNECT, SYS_sendto, 3, HAS_ANY, MSG_FASTOPEN},
        {CALLS_CONNECT, SYS_sendmsg, 2, HAS_ANY, MSG_FASTOPEN},
        {CALLS_CONNECT, SYS_sendmmsg, 3, HAS_ANY, MSG_FASTOPEN},
    };
    for (size_t i = 0; i < sizeof(rules) / sizeof(rules[0]); i++)
        if (rules[i].unless & ~allowed)
            refused_calls_add_argument(filter, &rules[i]);
}

int refused_calls_enter(unsigned allowed)
{
    struct sock_filter code[FILTER_SIZE] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, arch)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, AUDIT_ARCH_X86_64, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_KILL_PROCESS),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JGE | BPF_K, X32_BIT, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_KILL_PROCESS),
    };
    struct sock_fprog filter = {.len = 6, .filter = code};
    for (size_t i = 0; i < sizeof(groups) / sizeof(groups[0]); i++)
        if (groups[i].unless & ~allowed)
            refused_calls_add_group(&filter, &groups[i]);
    refused_calls_add_arguments(&filter, allowed);
    refused_calls_add(&filter, BPF_RET | BPF_K, SECCOMP_RET_ALLOW, 0, 0);
    if (!thread_filter_is_available())
        return -ENOSYS;
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0)
        return -errno;
    const long r =
        syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_TSYNC, &filter);
    if (r > 0) // the ID of a thread that has a filter of its own
        return -EBUSY;
    return r < 0 ? -errno : 0;
}
