#include "base/filter/thread_filter.h"

#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <malloc.h>
#include <signal.h>
#include <stdatomic.h>
#include <stddef.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "base/filter/filters.h" // generated at build time: filter_code[], filter_calls[]
#include "base/log.h"
#include "base/process/fatal_signal.h"

#ifndef SYS_SECCOMP
#define SYS_SECCOMP 1 // asm-generic/siginfo.h
#endif

static atomic_bool armed;

static const char *const names[THREAD_FILTER_KINDS] = {"main", "migration", "io", "vcpu"};

static const char *call_name(int number)
{
    size_t count = sizeof(filter_calls) / sizeof(filter_calls[0]);
    if (number < 0 || (size_t)number >= count || !filter_calls[number][0])
        return "?";
    return filter_calls[number];
}

// Runs in signal context on the thread that made the call. Nothing here may take a lock or
// allocate: the logger formats on the stack and writes once.
static void on_denied(int signal_number, siginfo_t *info, void *context)
{
    char thread[16] = "?";
    prctl(PR_GET_NAME, thread);
    if (info->si_code != SYS_SECCOMP) // sent by a process, not by the filter
        log_error(FATAL_SIGNAL_PREFIX "received SIGSYS from PID %d (UID %u)", (int)info->si_pid,
                  info->si_uid);
    else
        log_error(FATAL_SIGNAL_PREFIX
                  "sandbox: thread '%s' attempted blocked system call %s (%d). Unless this was an "
                  "attack, please report it as a bug. As a workaround, use --sandbox off",
                  thread, call_name(info->si_syscall), info->si_syscall);
    // SA_RESETHAND has removed the handler, so the signal, sent again, terminates the process when
    // this function returns.
    syscall(SYS_tgkill, getpid(), syscall(SYS_gettid), signal_number);
}

int thread_filter_arm(void)
{
    struct sigaction action = {.sa_sigaction = on_denied,
                               .sa_flags = SA_SIGINFO | (int)SA_RESETHAND};
    if (!thread_filter_is_available())
        return -ENOSYS;
    // The C library reads the time zone file when a thread first converts a date. That would be the
    // logger, in a thread that may not open files.
    tzset();
    // With more than one arena, malloc() reads files in any thread: the number of processors for
    // the eighth arena, and the overcommit mode when it shrinks an arena. A single arena needs
    // neither, and it saves the memory of the others.
    mallopt(M_ARENA_MAX, 1);
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) < 0 || sigaction(SIGSYS, &action, NULL) < 0)
        return -errno;
    atomic_store(&armed, true);
    return 0;
}

bool thread_filter_is_armed(void)
{
    return atomic_load(&armed);
}

bool thread_filter_is_available(void)
{
    unsigned action = SECCOMP_RET_TRAP;
    return syscall(SYS_seccomp, SECCOMP_GET_ACTION_AVAIL, 0, &action) == 0;
}

void thread_filter_enter(enum thread_filter kind)
{
    if (!thread_filter_is_armed())
        return;
    struct sock_filter code[FILTER_LENGTH_LIMIT];
    struct sock_fprog program = {.len = filter_code[kind].length, .filter = code};
    memcpy(code, filter_code[kind].code, program.len * sizeof(code[0]));
    for (unsigned i = 0; i < program.len; i++)
        if (code[i].k == THREAD_FILTER_OWN_PROCESS)
            code[i].k = (unsigned)getpid();
    // The flag keeps speculation as it is in the rest of the process. Before Linux 5.16, a filter
    // would otherwise disable it and slow the vCPUs down.
    if (syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_SPEC_ALLOW, &program) ==
        0)
        return;
    log_error("sandbox: cannot apply the %s thread's seccomp filter: %s", names[kind],
              strerror(errno));
    abort();
}
