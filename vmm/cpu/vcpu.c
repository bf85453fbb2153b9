#include "vmm/cpu/vcpu.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/filter/thread_filter.h"
#include "base/log.h"
#include "base/process/fatal_signal.h"
#include "base/wait_ready.h"
#include "vmm/cpu/nested.h"
#include "vmm/sched/sched_attributes.h"
#include "vmm/sched/slicer.h"

enum { STACK_SIZE = 256 * 1024 };

// The page that KVM shares with this thread's vCPU. The signal handlers below use it.
static __thread struct kvm_run *current_run;

// Interrupts KVM_RUN. If the signal arrives just before KVM_RUN, immediate_exit makes that call
// return. This matters for a timer that ends a run, because it fires only once.
static void on_kick(int signal_number)
{
    if (current_run)
        __atomic_store_n(&current_run->immediate_exit, 1, __ATOMIC_RELAXED);
}

// The kick signal is not a real-time signal. Those are queued, and get lost if the user's queue is
// full (RLIMIT_SIGPENDING). A vCPU that halts or spins would then never park. An ordinary
// signal is always delivered.
enum { KICK_SIGNAL = SIGUSR1, LEASE_SIGNAL = SIGUSR2 };

// Runs on the vCPU's thread when its lease timer fires. If the thread has already
// checked the deadline but not yet entered the guest, immediate_exit keeps it from entering.
static void on_lease_timer(int signal_number, siginfo_t *info, void *context)
{
    if (info->si_code != SI_TIMER)
        return; // sent by kill(), not by the timer
    struct vcpu *v = info->si_value.sival_ptr;
    __atomic_store_n(&v->run->immediate_exit, 1, __ATOMIC_RELAXED);
}

// ---- exits ----

// What the run loop does after it has served an exit.
enum exit_result { EXIT_CONTINUE, EXIT_FAILED };

static void record_exit(struct vcpu *v, uint64_t address, unsigned length, bool is_write,
                        const void *data)
{
    struct vcpu_exit_record *r = &v->last_exits[v->exit_count++ % VCPU_LAST_EXITS];
    *r = (struct vcpu_exit_record){
        .reason = v->run->exit_reason,
        .length = (uint8_t)length,
        .is_write = is_write,
        .address = address,
    };
    memcpy(&r->value, data, length < sizeof(r->value) ? length : sizeof(r->value));
}

static enum exit_result exit_io(struct vcpu *v)
{
    struct kvm_run *run = v->run;
    uint8_t *data = (uint8_t *)run + run->io.data_offset;
    bool is_write = run->io.direction == KVM_EXIT_IO_OUT;
    for (uint32_t i = 0; i < run->io.count; i++, data += run->io.size) {
        if (is_write)
            bus_write(v->all->ports, run->io.port, data, run->io.size);
        else
            bus_read(v->all->ports, run->io.port, data, run->io.size);
        record_exit(v, run->io.port, run->io.size, is_write, data);
    }
    return EXIT_CONTINUE;
}

static enum exit_result exit_mmio(struct vcpu *v)
{
    struct kvm_run *run = v->run;
    if (run->mmio.is_write)
        bus_write(v->all->mmio, run->mmio.phys_addr, run->mmio.data, run->mmio.len);
    else
        bus_read(v->all->mmio, run->mmio.phys_addr, run->mmio.data, run->mmio.len);
    record_exit(v, run->mmio.phys_addr, run->mmio.len, run->mmio.is_write, run->mmio.data);
    return EXIT_CONTINUE;
}

static enum exit_result exit_nothing(struct vcpu *v)
{
    return EXIT_CONTINUE;
}

static enum exit_result exit_hypercall(struct vcpu *v)
{
    v->run->hypercall.ret = (uint64_t)-ENOSYS;
    return EXIT_CONTINUE;
}

static enum exit_result exit_system_event(struct vcpu *v)
{
    enum vcpu_system_event event =
        v->run->system_event.type == KVM_SYSTEM_EVENT_RESET   ? VCPU_SYSTEM_RESET
        : v->run->system_event.type == KVM_SYSTEM_EVENT_CRASH ? VCPU_SYSTEM_CRASH
                                                              : VCPU_SYSTEM_SHUTDOWN;
    vcpus_request_park(v->all);
    v->all->listener.system_event(v->all->listener.opaque, event);
    return EXIT_CONTINUE;
}

static enum exit_result exit_shutdown(struct vcpu *v)
{
    v->failure = VCPU_TRIPLE_FAULT;
    return EXIT_FAILED;
}

static enum exit_result exit_internal_error(struct vcpu *v)
{
    v->failure_suberror = v->run->internal.suberror;
    v->failure = v->failure_suberror == KVM_INTERNAL_ERROR_EMULATION ? VCPU_EMULATION_FAILED
                                                                     : VCPU_INTERNAL_ERROR;
    for (unsigned i = 0; i < 4 && i < v->run->internal.ndata; i++)
        v->failure_data[i] = v->run->internal.data[i];
    return EXIT_FAILED;
}

static enum exit_result exit_fail_entry(struct vcpu *v)
{
    v->failure_data[0] = v->run->fail_entry.hardware_entry_failure_reason;
    v->failure = VCPU_ENTRY_FAILED;
    return EXIT_FAILED;
}

static const struct {
    const char *name;
    enum exit_result (*serve)(struct vcpu *v);
} exit_table[VCPU_EXIT_KINDS] = {
    [KVM_EXIT_IO] = {"io", exit_io},
    [KVM_EXIT_MMIO] = {"mmio", exit_mmio},
    [KVM_EXIT_HYPERCALL] = {"hypercall", exit_hypercall},
    [KVM_EXIT_HLT] = {"hlt", exit_nothing}, // only without an in-kernel LAPIC: it spins
    [KVM_EXIT_IRQ_WINDOW_OPEN] = {"irq-window", exit_nothing},
    [KVM_EXIT_INTR] = {"signal", exit_nothing},
    [KVM_EXIT_SET_TPR] = {"set-tpr", exit_nothing},
    [KVM_EXIT_TPR_ACCESS] = {"tpr-access", exit_nothing},
    [KVM_EXIT_SHUTDOWN] = {"shutdown", exit_shutdown},
    [KVM_EXIT_FAIL_ENTRY] = {"fail-entry", exit_fail_entry},
    [KVM_EXIT_INTERNAL_ERROR] = {"internal-error", exit_internal_error},
    [KVM_EXIT_SYSTEM_EVENT] = {"system-event", exit_system_event},
};

const char *vcpu_exit_name(uint32_t reason)
{
    return reason < VCPU_EXIT_KINDS ? exit_table[reason].name : NULL;
}

const char *vcpu_failure_name(enum vcpu_failure failure)
{
    static const char *const names[] = {
        [VCPU_OK] = "none",
        [VCPU_TRIPLE_FAULT] = "triple fault",
        [VCPU_EMULATION_FAILED] = "KVM could not emulate an instruction",
        [VCPU_INTERNAL_ERROR] = "KVM internal error",
        [VCPU_ENTRY_FAILED] = "the processor refused to enter the guest",
        [VCPU_UNKNOWN_EXIT] = "an unknown VM exit",
        [VCPU_RUN_FAILED] = "KVM_RUN failed",
        [VCPU_PANICKED] = "its kernel panicked (see the console output)",
        [VCPU_NO_TIMER] = "the timer for the lease's deadline could not be created",
    };
    return names[failure];
}

static enum exit_result serve_exit(struct vcpu *v)
{
    uint32_t reason = v->run->exit_reason;
    if (reason >= VCPU_EXIT_KINDS || !exit_table[reason].serve) {
        v->failure = VCPU_UNKNOWN_EXIT;
        v->failure_data[0] = reason;
        return EXIT_FAILED;
    }
    // Only this thread writes the counter. It is atomic so that readers see whole values.
    atomic_store_explicit(&v->exits[reason],
                          atomic_load_explicit(&v->exits[reason], memory_order_relaxed) + 1,
                          memory_order_relaxed);
    return exit_table[reason].serve(v);
}

// ---- the run loop and parking ----

// Waits for vcpus_unpark(), or until the vCPU may complete its pending exit and park
// again. Returns false if the thread must exit.
static bool vcpu_stay_parked(struct vcpu *v, bool *finish)
{
    struct vcpus *all = v->all;
    *finish = false;
    pthread_mutex_lock(&all->lock);
    all->parked++;
    all->unfinished += v->unfinished;
    pthread_cond_broadcast(&all->changed);
    while ((atomic_load(&all->must_park) || v->index >= all->count) && !atomic_load(&all->ending) &&
           !*finish) {
        pthread_cond_wait(&all->changed, &all->lock);
        *finish = v->unfinished && atomic_load(&all->must_park) && lease_holds(all->lease);
    }
    all->parked--;
    all->unfinished -= v->unfinished;
    v->unfinished = false;
    pthread_mutex_unlock(&all->lock);
    return !atomic_load(&all->ending);
}

// Waits until the slicer lets the vCPU run. Returns false if it must park in the meantime.
static bool vcpu_wait_for_grant(struct vcpu *v, struct slicer *slicer)
{
    uint64_t steal;
    int failed;
    bool go = slicer_enter(slicer, v->index, &steal, &failed);
    if (failed && !v->slicing_failed) {
        log_warning(
            "time slicing disabled for vCPU %u: cannot create a timer (%s; check ulimit -i)",
            v->index, strerror(-failed));
        v->slicing_failed = true;
    }
    cpu_time_add(v->all->cpu_time, v->index, v->fd, steal);
    return go;
}

// Called when KVM_RUN has returned EINTR, and when the thread starts.
static bool vcpu_park_if_asked(struct vcpu *v)
{
    for (;;) {
        __atomic_store_n(&v->run->immediate_exit, 0, __ATOMIC_RELAXED);
        // Full barrier between clearing immediate_exit and reading must_park. The requester
        // sets must_park first and immediate_exit second. Without the barrier this vCPU could miss
        // both and continue to run.
        atomic_thread_fence(memory_order_seq_cst);
        struct slicer *slicer = atomic_load(&v->all->slicer);
        if (!atomic_load(&v->all->must_park)) {
            if (!slicer || vcpu_wait_for_grant(v, slicer))
                return true;
            continue;
        }
        if (slicer)
            slicer_leave(slicer, v->index);
        bool finish;
        if (!vcpu_stay_parked(v, &finish))
            return false;
        if (finish) { // KVM_RUN completes the exit and returns to this function
            __atomic_store_n(&v->run->immediate_exit, 1, __ATOMIC_RELAXED);
            return true;
        }
    }
}

// Reports that this vCPU cannot continue. All vCPUs park, and the main thread is notified. Returns
// the same as vcpu_park_if_asked().
static bool vcpu_fail(struct vcpu *v)
{
    vcpus_request_park(v->all);
    v->all->listener.failed(v->all->listener.opaque, v);
    return vcpu_park_if_asked(v);
}

// Stops a vCPU whose lease is lost, without completing its pending exit. Returns the same as
// vcpu_park_if_asked().
static bool stop_unfinished(struct vcpu *v)
{
    v->unfinished = true;
    vcpus_request_park(v->all);
    v->all->listener.lease_lost(v->all->listener.opaque);
    return vcpu_park_if_asked(v);
}

static void arm_lease_timer(struct vcpu *v, uint64_t deadline_ns)
{
    struct itimerspec when = {
        .it_value = {.tv_sec = (time_t)(deadline_ns / NSEC_PER_SEC),
                     .tv_nsec = (long)(deadline_ns % NSEC_PER_SEC)},
    };
    if (deadline_ns == LEASE_LOST) // a time of 0 would disarm
        when.it_value.tv_nsec = 1;
    timer_settime(v->lease_timer, TIMER_ABSTIME, &when, NULL);
}

// Creates the timer for the lease's deadline, on the vCPU's thread. An unmanaged machine has no
// deadline and needs no timer.
static bool make_lease_timer(struct vcpu *v)
{
    struct vcpus *all = v->all;
    struct sigevent event = {
        .sigev_notify = SIGEV_THREAD_ID,
        .sigev_signo = LEASE_SIGNAL,
        .sigev_value.sival_ptr = v,
        ._sigev_un._tid = gettid(),
    };
    if (lease_deadline(all->lease) == LEASE_UNBOUNDED)
        return true;
    if (timer_create(CLOCK_BOOTTIME, &event, &v->lease_timer) < 0) {
        v->failure = VCPU_NO_TIMER;
        v->error = errno;
        return false;
    }
    pthread_mutex_lock(&all->lock); // a renewal either comes before this or finds the timer
    v->has_lease_timer = true;
    // That renewal may not have reached the lease yet.
    arm_lease_timer(v,
                    all->timers_deadline_ns ? all->timers_deadline_ns : lease_deadline(all->lease));
    pthread_mutex_unlock(&all->lock);
    return true;
}

// Whether the vCPU may enter the guest. Reads the clock only if a deadline or a trace needs it.
static bool may_enter(struct vcpu *v)
{
    struct lease *lease = v->all->lease;
    if (lease_deadline(lease) == LEASE_UNBOUNDED && !v->trace)
        return true;
    uint64_t now = clock_boottime_ns();
    if (!lease_holds_at(lease, now))
        return false;
    if (v->trace)
        execution_trace_begin(v->trace, now);
    return true;
}

static int run_guest(struct vcpu *v)
{
    int r = ioctl(v->fd, KVM_RUN, 0) < 0 ? -errno : 0;
    if (v->trace)
        execution_trace_end(v->trace, clock_boottime_ns());
    return r;
}

static int open_schedstat(void)
{
    char path[64]; // not /proc/thread-self, which does not exist in the sandbox
    snprintf(path, sizeof(path), "/proc/self/task/%d/schedstat", (int)syscall(SYS_gettid));
    return open(path, O_RDONLY | O_CLOEXEC);
}

static void *vcpu_main(void *opaque)
{
    struct vcpu *v = opaque;
    char name[16];
    snprintf(name, sizeof(name), "vcpu%u", v->index);
    pthread_setname_np(pthread_self(), name);
    current_run = v->run;
    // Opened here, because a later call would wait until KVM_RUN returns.
    if (v->all->kvm->abilities.binary_stats)
        v->stats_fd = ioctl(v->fd, KVM_GET_STATS_FD, NULL);
    sched_attributes_accept();
    atomic_store(&v->tid, (pid_t)syscall(SYS_gettid));
    v->schedstat_fd = open_schedstat();
    thread_filter_enter(THREAD_FILTER_VCPU);
    bool has_timer = make_lease_timer(v);
    bool go_on = vcpu_park_if_asked(v);
    if (go_on && !has_timer)
        go_on = vcpu_fail(v);
    while (go_on) {
        if (!may_enter(v)) {
            go_on = stop_unfinished(v);
            continue;
        }
        int r = run_guest(v);
        if (r == 0) {
            if (serve_exit(v) == EXIT_FAILED)
                go_on = vcpu_fail(v);
        } else if (r == -EINTR) {
            go_on = vcpu_park_if_asked(v);
        } else if (r != -EAGAIN) { // EAGAIN: an AP was woken by INIT or SIPI
            v->failure = VCPU_RUN_FAILED;
            v->error = -r;
            go_on = vcpu_fail(v);
        }
    }
    struct slicer *slicer = atomic_load(&v->all->slicer);
    if (slicer)
        slicer_thread_end(slicer, v->index);
    current_run = NULL;
    return NULL;
}

// Makes every vCPU call vcpu_park_if_asked() soon.
void vcpus_interrupt(struct vcpus *vcpus)
{
    struct slicer *slicer = atomic_load(&vcpus->slicer);
    atomic_thread_fence(memory_order_seq_cst); // see vcpu_park_if_asked()
    for (unsigned i = 0; i < vcpus->count; i++) {
        struct vcpu *v = &vcpus->list[i];
        if (!v->run) // creation failed for this vCPU, and this call is part of the clean-up
            continue;
        __atomic_store_n(&v->run->immediate_exit, 1, __ATOMIC_RELAXED);
        if (v->thread_started)
            pthread_kill(v->thread, KICK_SIGNAL);
        if (slicer)
            slicer_wake(slicer, i);
    }
}

void vcpus_request_park(struct vcpus *vcpus)
{
    atomic_store(&vcpus->must_park, true);
    vcpus_interrupt(vcpus);
}

static unsigned threads_started(const struct vcpus *vcpus)
{
    unsigned started = 0;
    for (unsigned i = 0; i < vcpus->limit; i++)
        started += vcpus->list[i].thread_started;
    return started;
}

void vcpus_park(struct vcpus *vcpus)
{
    vcpus_request_park(vcpus);
    unsigned all = threads_started(vcpus);
    pthread_mutex_lock(&vcpus->lock);
    while (vcpus->parked < all)
        pthread_cond_wait(&vcpus->changed, &vcpus->lock);
    pthread_mutex_unlock(&vcpus->lock);
}

void vcpus_unpark(struct vcpus *vcpus)
{
    pthread_mutex_lock(&vcpus->lock);
    atomic_store(&vcpus->must_park, false);
    pthread_cond_broadcast(&vcpus->changed);
    pthread_mutex_unlock(&vcpus->lock);
}

void vcpus_set_deadline(struct vcpus *vcpus, uint64_t deadline_ns)
{
    pthread_mutex_lock(&vcpus->lock);
    vcpus->timers_deadline_ns = deadline_ns;
    for (unsigned i = 0; i < vcpus->limit; i++)
        if (vcpus->list[i].has_lease_timer)
            arm_lease_timer(&vcpus->list[i], deadline_ns);
    pthread_mutex_unlock(&vcpus->lock);
}

void vcpus_finish_exits(struct vcpus *vcpus)
{
    unsigned all = threads_started(vcpus);
    pthread_mutex_lock(&vcpus->lock);
    pthread_cond_broadcast(&vcpus->changed);
    // If the lease is lost once more, the vCPUs keep their pending exits.
    while ((vcpus->unfinished > 0 && lease_holds(vcpus->lease)) || vcpus->parked < all)
        wait_condition(&vcpus->changed, &vcpus->lock, clock_monotonic_ns() + NSEC_PER_SEC);
    pthread_mutex_unlock(&vcpus->lock);
}

// ---- slices ----

// Whether the vCPU is halted inside KVM, or was never started by the guest.
static bool is_asleep(void *opaque)
{
    const struct vcpu *v = opaque;
    struct kvm_mp_state state;
    return ioctl(v->fd, KVM_GET_MP_STATE, &state) == 0 && state.mp_state != KVM_MP_STATE_RUNNABLE;
}

static bool must_leave(void *opaque)
{
    const struct vcpu *v = opaque;
    return atomic_load(&v->all->must_park);
}

static uint64_t run_delay_ns(void *opaque)
{
    return vcpu_run_delay_ns(opaque);
}

const struct slicer_ops vcpu_slicer_ops = {is_asleep, must_leave, run_delay_ns, KICK_SIGNAL};

void vcpus_set_slicer(struct vcpus *vcpus, struct slicer *slicer)
{
    atomic_store(&vcpus->slicer, slicer);
    vcpus_interrupt(vcpus);
}

// ---- life ----

// Sets the MSRs that a real computer's processor or firmware has set before a kernel starts.
static void vcpu_set_initial_msrs(const struct vcpu *v, const struct cpuid_table *cpuid)
{
    enum { WRITE_BACK = 6, TYPES_ENABLED = 1 << 11, FAST_STRINGS = 1 };
    // If memory types are disabled, Linux does not use them at all and doesn't support
    // write-combining.
    if (msr_write(v->fd, MSR_MTRR_DEFAULT_TYPE, TYPES_ENABLED | WRITE_BACK) && v->index == 0)
        log_info("KVM on this host doesn't support MTRRs");
    // Without this bit, Linux turns ERMS off. Linux 6.1 keeps FSRM, and its memmove() then runs
    // past the end of short copies.
    uint64_t misc;
    msr_read(v->fd, MSR_IA32_MISC_ENABLE, &misc);
    if (msr_write(v->fd, MSR_IA32_MISC_ENABLE, misc | FAST_STRINGS) && v->index == 0)
        log_warning("cannot enable fast string operations in KVM");
    // KVM may refuse this MSR if the guest's CPUID doesn't have it. Otherwise a refusal leaves the
    // host's value, which is true here, and which the next host checks.
    if (cpuid->knows_arch_capabilities)
        msr_write(v->fd, MSR_IA32_ARCH_CAPABILITIES, cpuid->arch_capabilities);
}

// KVM creates each vCPU only once, so a call after a failure continues where that one stopped.
static int create_vcpu(struct vcpu *v, struct vcpus *all, unsigned index, struct cpuid_table *cpuid,
                       struct error *err)
{
    v->all = all;
    v->index = index;
    if (v->fd < 0)
        v->fd = ioctl(all->kvm->vm_fd, KVM_CREATE_VCPU, index);
    if (v->fd < 0)
        return error_set_errno(err, errno, "cannot create vCPU %u", index);
    if (!v->run)
        v->run = mmap(NULL, all->kvm->run_size, PROT_READ | PROT_WRITE, MAP_SHARED, v->fd, 0);
    if (v->run == MAP_FAILED) {
        v->run = NULL;
        return error_set_errno(err, errno, "cannot map vCPU %u", index);
    }
    cpuid_set_apic_id(cpuid, index);
    int r = cpuid_set(v->fd, cpuid);
    if (r)
        return error_set_errno(err, -r, "cannot set CPUID for vCPU %u", index);
    r = nested_prepare_vcpu(v->fd, cpuid, err);
    if (r)
        return r;
    vcpu_set_initial_msrs(v, cpuid);
    r = vcpu_state_get(&v->reset_state, all->kvm, v->fd, err);
    if (r == 0) {
        // The TSC continues during a reset.
        vcpu_state_forget_msr(&v->reset_state, MSR_IA32_TSC);
        vcpu_state_forget_msr(&v->reset_state, MSR_IA32_TSC_ADJUST);
        // A restore may set another value, which belongs to the CPU model and so outlasts a reset.
        vcpu_state_forget_msr(&v->reset_state, MSR_IA32_ARCH_CAPABILITIES);
    }
    // The wall clock's address belongs to the whole VM. Restoring the value that a late vCPU found
    // would make KVM write to that address, even after the guest has rebooted.
    enum { WALL_CLOCK = 0x11, WALL_CLOCK_NEW = 0x4b564d00 };
    if (r == 0 && index > 0) {
        vcpu_state_forget_msr(&v->reset_state, WALL_CLOCK);
        vcpu_state_forget_msr(&v->reset_state, WALL_CLOCK_NEW);
    }
    return r;
}

static void destroy_vcpu(struct vcpu *v)
{
    if (v->has_lease_timer)
        timer_delete(v->lease_timer);
    vcpu_state_free(&v->reset_state);
    if (v->run)
        munmap(v->run, v->all->kvm->run_size);
    cleanup_close(&v->fd);
    cleanup_close(&v->schedstat_fd);
    cleanup_close(&v->stats_fd);
}

int vcpus_create(struct vcpus *vcpus, const struct kvm *kvm, unsigned count, unsigned limit,
                 struct cpuid_table *cpuid, struct bus *ports, struct bus *mmio,
                 const struct vcpus_listener *listener, struct error *err)
{
    *vcpus = (struct vcpus){.kvm = kvm, .ports = ports, .mmio = mmio, .listener = *listener};
    if (count > kvm->abilities.vcpus)
        return error_set(err, EINVAL, "KVM on this host supports at most %u vCPUs (%u requested)",
                         kvm->abilities.vcpus, count);
    atomic_init(&vcpus->must_park, true);
    pthread_mutex_init(&vcpus->lock, NULL);
    pthread_cond_init(&vcpus->changed, NULL);
    vcpus->list = calloc(limit, sizeof(vcpus->list[0]));
    if (!vcpus->list)
        return error_set_errno(err, ENOMEM, "cannot create vCPUs");
    vcpus->limit = limit;
    for (unsigned i = 0; i < limit; i++)
        vcpus->list[i].fd = vcpus->list[i].schedstat_fd = vcpus->list[i].stats_fd = -1;
    for (unsigned i = 0; i < count; i++) {
        vcpus->count = i + 1;
        int r = create_vcpu(&vcpus->list[i], vcpus, i, cpuid, err);
        if (r < 0) {
            vcpus_destroy(vcpus);
            return r;
        }
    }
    return 0;
}

int vcpus_start(struct vcpus *vcpus, struct error *err)
{
    struct sigaction action = {.sa_handler = on_kick}; // no SA_RESTART: KVM_RUN must return
    sigemptyset(&action.sa_mask);
    sigaction(KICK_SIGNAL, &action, NULL);
    struct sigaction lease_action = {.sa_sigaction = on_lease_timer, .sa_flags = SA_SIGINFO};
    sigemptyset(&lease_action.sa_mask);
    sigaction(LEASE_SIGNAL, &lease_action, NULL);
    // The main thread handles all other signals of the process.
    sigset_t all, old;
    sigfillset(&all);
    fatal_signal_unblock(&all);
    sigdelset(&all, KICK_SIGNAL);
    sigdelset(&all, LEASE_SIGNAL);
    pthread_sigmask(SIG_SETMASK, &all, &old);
    pthread_attr_t attributes;
    pthread_attr_init(&attributes);
    pthread_attr_setstacksize(&attributes, STACK_SIZE);
    int r = 0;
    for (unsigned i = 0; i < vcpus->count && r == 0; i++) {
        struct vcpu *v = &vcpus->list[i];
        if (v->thread_started)
            continue;
        r = pthread_create(&v->thread, &attributes, vcpu_main, v);
        if (r == 0)
            v->thread_started = true;
        else
            error_set_errno(err, r, "cannot start the thread for vCPU %u", i);
    }
    pthread_attr_destroy(&attributes);
    pthread_sigmask(SIG_SETMASK, &old, NULL);
    return -r;
}

uint64_t vcpu_cpu_time_ns(const struct vcpu *v)
{
    clockid_t clock;
    return v->thread_started && pthread_getcpuclockid(v->thread, &clock) == 0 ? clock_read_ns(clock)
                                                                              : 0;
}

uint64_t vcpu_run_delay_ns(const struct vcpu *v)
{
    char text[96];
    if (!atomic_load(&v->tid) || v->schedstat_fd < 0)
        return 0;
    ssize_t n = pread(v->schedstat_fd, text, sizeof(text) - 1, 0);
    text[n > 0 ? n : 0] = 0;
    const char *second = strchr(text, ' ');
    return second ? strtoull(second, NULL, 10) : 0;
}

void vcpus_destroy(struct vcpus *vcpus)
{
    if (!vcpus->list)
        return;
    vcpus_request_park(vcpus);
    pthread_mutex_lock(&vcpus->lock);
    atomic_store(&vcpus->ending, true);
    pthread_cond_broadcast(&vcpus->changed);
    pthread_mutex_unlock(&vcpus->lock);
    for (unsigned i = 0; i < vcpus->limit; i++)
        if (vcpus->list[i].thread_started)
            pthread_join(vcpus->list[i].thread, NULL);
    slicer_destroy(atomic_load(&vcpus->slicer));
    for (unsigned i = 0; i < vcpus->limit; i++)
        destroy_vcpu(&vcpus->list[i]);
    free(vcpus->list);
    vcpus->list = NULL;
    pthread_cond_destroy(&vcpus->changed);
    pthread_mutex_destroy(&vcpus->lock);
}

static int vcpus_reset_range(struct vcpus *vcpus, unsigned first, unsigned end, struct error *err)
{
    for (unsigned i = first; i < end; i++) {
        struct vcpu *v = &vcpus->list[i];
        // Reading the MP state makes KVM process a pending INIT or SIPI now. Otherwise it would
        // stay pending and start this vCPU in the new guest.
        struct kvm_mp_state taken;
        if (ioctl(v->fd, KVM_GET_MP_STATE, &taken) < 0)
            return error_set_errno(err, errno, "cannot reset vCPU %u: failed to read its MP state",
                                   i);
        int r = vcpu_state_put(&v->reset_state, vcpus->kvm, v->fd, true, err);
        if (r < 0)
            return error_prefix(err, "cannot reset vCPU %u", i);
        v->failure = VCPU_OK;
    }
    return 0;
}

int vcpus_reset(struct vcpus *vcpus, struct error *err)
{
    return vcpus_reset_range(vcpus, 0, vcpus->count, err);
}

int vcpus_grow(struct vcpus *vcpus, unsigned count, struct cpuid_table *cpuid, struct error *err)
{
    const unsigned before = vcpus->count;
    for (unsigned i = before; i < count; i++) {
        struct vcpu *v = &vcpus->list[i];
        int r = v->reset_state.msrs ? 0 : create_vcpu(v, vcpus, i, cpuid, err);
        // The guest may have sent INIT and SIPI to a vCPU while it was removed. A new vCPU needs
        // the reset too, because KVM only adds it to its APIC map when an APIC's state is set.
        if (r >= 0)
            r = vcpus_reset_range(vcpus, i, i + 1, err);
        if (r < 0)
            return r;
    }
    vcpus->count = count;
    int r = vcpus_start(vcpus, err);
    vcpus_park(vcpus); // waits for the new threads
    if (r < 0)
        vcpus->count = before;
    return r;
}

void vcpus_shrink(struct vcpus *vcpus, unsigned count)
{
    struct error why = {0};
    // This disables their local APICs, which would otherwise keep accepting interrupts.
    if (vcpus_reset_range(vcpus, count, vcpus->count, &why) < 0)
        log_warning("%s", why.message);
    vcpus->count = count;
}
