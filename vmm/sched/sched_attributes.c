#include "vmm/sched/sched_attributes.h"

#include <errno.h>
#include <pthread.h>
#include <sched.h>
#include <semaphore.h>
#include <signal.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

// The first version of the kernel's struct (Linux include/uapi/linux/sched/types.h). The C library
// of Debian 12 does not have it.
struct attributes {
    uint32_t size, policy;
    uint64_t flags;
    int32_t nice;
    uint32_t priority;
    uint64_t runtime, deadline, period;
};

// ---- calls on another thread ----
//
// The sandbox lets a thread change only its own attributes, since the number of another thread
// could belong to any process. So the thread is interrupted by a signal and changes them itself.

struct thread_call {
    int (*function)(const void *opaque);
    const void *opaque;
    int result;
    sem_t done;
};

static int thread_call_signal(void)
{
    return SIGRTMIN;
}

static void on_thread_call(int number, siginfo_t *info, void *context)
{
    struct thread_call *call = info->si_value.sival_ptr;
    if (info->si_code != SI_QUEUE || info->si_pid != getpid())
        return; // sent by another process
    int saved = errno;
    call->result = call->function(call->opaque);
    sem_post(&call->done);
    errno = saved;
}

void sched_attributes_accept(void)
{
    struct sigaction action = {.sa_sigaction = on_thread_call, .sa_flags = SA_SIGINFO | SA_RESTART};
    sigset_t unblocked;
    sigemptyset(&action.sa_mask);
    sigaction(thread_call_signal(), &action, NULL);
    sigemptyset(&unblocked);
    sigaddset(&unblocked, thread_call_signal());
    pthread_sigmask(SIG_UNBLOCK, &unblocked, NULL);
}

static int run_on(pid_t tid, int (*function)(const void *opaque), const void *opaque)
{
    if (tid == 0 || tid == gettid())
        return function(opaque);
    struct thread_call call = {.function = function, .opaque = opaque};
    siginfo_t info = {.si_signo = thread_call_signal(), .si_code = SI_QUEUE};
    info.si_pid = getpid();
    info.si_uid = getuid();
    info.si_value.sival_ptr = &call;
    sem_init(&call.done, 0, 0);
    int r = 0;
    if (syscall(SYS_rt_tgsigqueueinfo, getpid(), tid, thread_call_signal(), &info) < 0)
        r = -errno;
    while (r == 0 && sem_wait(&call.done) < 0)
        continue; // interrupted by a signal
    sem_destroy(&call.done);
    return r < 0 ? r : call.result;
}

static int set_slice(const void *slice_ns)
{
    struct attributes a = {.size = sizeof(a)};
    if (syscall(SYS_sched_getattr, 0, &a, sizeof(a), 0) != 0)
        return -errno;
    a.size = sizeof(a);
    a.runtime = *(const uint64_t *)slice_ns;
    return syscall(SYS_sched_setattr, 0, &a, 0) == 0 ? 0 : -errno;
}

static int set_affinity(const void *set)
{
    return sched_setaffinity(0, sizeof(cpu_set_t), set) == 0 ? 0 : -errno;
}

int sched_attributes_set_slice(pid_t tid, uint64_t slice_ns)
{
    return run_on(tid, set_slice, &slice_ns);
}

int sched_attributes_set_affinity(pid_t tid, const struct sched_cpus *cpus)
{
    cpu_set_t set;
    CPU_ZERO(&set);
    for (unsigned cpu = 0; cpu < SCHED_CPUS_LIMIT; cpu++)
        if (sched_cpus_has(cpus, cpu))
            CPU_SET(cpu, &set);
    return run_on(tid, set_affinity, &set);
}
