#include "base/process/fatal_signal.h"

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <ucontext.h>
#include <unistd.h>

#include "base/log.h"

static const int faults[] = {SIGSEGV, SIGBUS, SIGFPE, SIGILL, SIGTRAP, SIGABRT};
// Only other processes send these, if at all. SIGXCPU occurs when the process reaches its limit of
// CPU time.
static const int others[] = {SIGALRM, SIGVTALRM, SIGPROF, SIGXCPU,  SIGPWR,
                             SIGIO,   SIGUSR1,   SIGUSR2, SIGSTKFLT};

enum { COUNT_OF_FAULTS = sizeof(faults) / sizeof(faults[0]) };
enum { COUNT_OF_OTHERS = sizeof(others) / sizeof(others[0]) };

// The sanitizers report faults in more detail.
#if defined(__SANITIZE_ADDRESS__)
enum { FAULTS_ARE_REPORTED = 1 };
#else
enum { FAULTS_ARE_REPORTED = 0 };
#endif

// Start and end of the program's code, set by the linker. Addresses are printed relative to the
// start, as addr2line expects them.
extern const char __executable_start[], etext[];

static const char *meaning(const siginfo_t *info)
{
    if (info->si_signo != SIGBUS)
        return "";
    if (info->si_code == BUS_MCEERR_AR || info->si_code == BUS_MCEERR_AO)
        return " (hardware memory error on the host)";
    return " (a mapped file was truncated, its file system is full, or huge pages ran out)";
}

// Logs values on the stack that are in the range of return addresses. Only some of them are return
// addresses.
static void log_stack(const uintptr_t *stack)
{
    enum { WORDS = 256, SHOWN = 16, ADDRESS_SIZE = 24 };
    char text[SHOWN * ADDRESS_SIZE] = "";
    size_t used = 0;
    uintptr_t start = (uintptr_t)__executable_start, end = (uintptr_t)etext;
    for (unsigned i = 0, shown = 0; i < WORDS && shown < SHOWN; i++) {
        // The stack may end at any page boundary: only the first page is known to be mapped.
        if (i > 0 && ((uintptr_t)&stack[i] & 4095) == 0 && shown > 0)
            break;
        if (stack[i] < start || stack[i] >= end)
            continue;
        used += (size_t)snprintf(text + used, sizeof(text) - used, " %#zx", stack[i] - start);
        shown++;
    }
    if (used)
        log_error("possible return addresses on the stack:%s", text);
}

// Runs in signal context on the affected thread. Nothing here may take a lock or allocate: the
// logger formats on the stack and writes once.
static void on_end(int number, siginfo_t *info, void *context)
{
    const ucontext_t *c = context;
    char thread[16] = "?", where[64];
    uintptr_t at = (uintptr_t)c->uc_mcontext.gregs[REG_RIP], start = (uintptr_t)__executable_start;
    bool own_code = at >= start && at < (uintptr_t)etext;
    char name[40];
    prctl(PR_GET_NAME, thread);
    if (number >= SIGRTMIN)
        snprintf(name, sizeof(name), "real-time signal %d", number - SIGRTMIN);
    else
        snprintf(name, sizeof(name), "SIG%s", sigabbrev_np(number));
    snprintf(where, sizeof(where), own_code ? "ferry+%#zx" : "%#zx", own_code ? at - start : at);
    if (info->si_code > 0 && number != SIGABRT)
        log_error(FATAL_SIGNAL_PREFIX "%s at address %p%s in thread '%s', code at %s", name,
                  info->si_addr, meaning(info), thread, where);
    else if (info->si_pid == getpid())
        log_error(FATAL_SIGNAL_PREFIX "%s raised in thread '%s', code at %s", name, thread, where);
    else
        log_error(FATAL_SIGNAL_PREFIX "received %s from PID %d (UID %u)", name, (int)info->si_pid,
                  info->si_uid);
    // SA_RESETHAND has removed the handler, so the signal, sent again, terminates the process when
    // this function returns. It is sent before the stack is read, because reading it may fault.
    syscall(SYS_tgkill, getpid(), syscall(SYS_gettid), number);
    if (info->si_code > 0 || info->si_pid == getpid())
        log_stack((const uintptr_t *)c->uc_mcontext.gregs[REG_RSP]);
}

void fatal_signal_install(void)
{
    struct sigaction action = {.sa_sigaction = on_end, .sa_flags = SA_SIGINFO | (int)SA_RESETHAND};
    // Other signals stay open: a second fault inside the handler terminates the process
    // immediately.
    sigemptyset(&action.sa_mask);
    for (int i = 0; i < COUNT_OF_FAULTS && !FAULTS_ARE_REPORTED; i++)
        sigaction(faults[i], &action, NULL);
    for (int i = 0; i < COUNT_OF_OTHERS; i++)
        sigaction(others[i], &action, NULL);
    for (int number = SIGRTMIN; number <= SIGRTMAX; number++)
        sigaction(number, &action, NULL);
}

void fatal_signal_unblock(sigset_t *blocked)
{
    for (int i = 0; i < COUNT_OF_FAULTS; i++)
        sigdelset(blocked, faults[i]);
    sigdelset(blocked, SIGSYS);
}
