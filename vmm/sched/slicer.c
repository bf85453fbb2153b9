#include "vmm/sched/slicer.h"

#include <errno.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/counter.h"
#include "base/log.h"
#include "vmm/sched/sched_attributes.h"

#define ROUNDING_NS           UINT64_C(50000) // a run that is this near to its budget has finished
#define AWAKE_MIN_NS          UINT64_C(100000)
#define CHECK_INTERVAL_MIN_NS UINT64_C(250000)
#define STARVED_NS            UINT64_C(10000000)
#define KERNEL_SLICE_NS       UINT64_C(100000) // the shortest that the kernel allows
#define EXTEND_AT_NS          NSEC_PER_MSEC    // a run that is this late extends its grant
enum { CHECKED_SLICES = 16 };                  // slices without sleep, after which checks stop

enum mode {
    OUT,     // neither runs nor wants to run
    GRANTED, // has a CPU
    ASLEEP,  // halted inside KVM, as far as we know, and without a grant
};

struct slot {
    void *vcpu;
    // Used by the vCPU's thread only.
    bool has_timers, cpu_timer_is_armed;
    timer_t check_timer; // CLOCK_MONOTONIC
    timer_t cpu_timer;   // the thread's CPU clock
    enum mode mode;
    uint32_t cpu;
    uint64_t budget;
    uint64_t slice; // the budget, or less in a long run
    // A sleeping vCPU that has used this much CPU time counts as awake. It is half a slice, so that
    // short work runs as soon as its interrupt arrives and is charged later.
    uint64_t awake_after;
    uint64_t began;                   // when the grant or the sleep began
    uint64_t began_cpu;               // CPU time that was charged already
    uint64_t began_delay;             // the run delay when the sleep began
    uint64_t burst;                   // CPU time that a sleeper has used since it last halted
    uint64_t checked_at, checked_cpu; // the last check
    uint64_t next_check, interval;
    unsigned slices_to_check; // slices in which checks are still worth their cost
    // Guarded by the slicer's lock.
    uint32_t id;
    bool lost; // the run queue that gave the grant is no longer in use
    unsigned throttle;
    struct sched_cpus placement; // the affinity of its thread
    // Any thread.
    _Atomic uint64_t waiting; // generation + 1 and entity, while the thread waits; 0 = it does not
    _Atomic uint64_t waits, steal, wakes, runs, checks, sleeps, revoked;
    _Atomic uint64_t wake_us[SLICER_WAIT_BUCKETS];
};

struct slicer {
    struct slicer_ops ops;
    struct run_queue *run_queue;
    struct sched_cpus allowed; // CPUs that this process may use
    bool dedicated;            // there is a CPU for each vCPU
    // Serializes calls to the run queue, and guards what follows. It is taken before the run
    // queue's own lock.
    pthread_mutex_t lock;
    struct cpu_settings settings;
    uint64_t generation; // + 1, of the run queue that has our group
    uint32_t group;
    unsigned count, joined; // vCPUs that are in use, and that were added to the group
    bool warned;
    struct slot slots[];
};

static uint64_t cpu_clock(void)
{
    return clock_read_ns(CLOCK_THREAD_CPUTIME_ID);
}

// ---- the run queue ----

static void params_of(const struct slicer *s, const struct sched_policy *p, unsigned index,
                      struct sched_params *params)
{
    cpu_settings_resolve(&s->settings, index, params);
    uint64_t any = 0;
    if (s->dedicated)
        memset(&params->affinity, 0xff, sizeof(params->affinity));
    for (unsigned i = 0; i < SCHED_CPUS_LIMIT / 64; i++) {
        params->affinity.bits[i] &= sched_policy_cpus(p)->bits[i];
        if (!s->dedicated)
            params->affinity.bits[i] &= s->allowed.bits[i];
        any |= params->affinity.bits[i];
    }
    if (!any)
        params->affinity = *sched_policy_cpus(p);
    if (s->slots[index].throttle < 1000) {
        struct sched_cap_limits limits = cpu_cap_limits(s->slots[index].throttle);
        if (!params->cap.quota || limits.quota < params->cap.quota)
            params->cap = limits;
    }
}

// Adds this machine to a run queue that does not have it yet.
static void slicer_join(struct slicer *s, struct sched_policy *p, uint64_t generation)
{
    uint64_t now = clock_monotonic_ns();
    struct sched_cap_limits cap = cpu_cap_limits(s->settings.machine.cap);
    s->generation = generation + 1;
    s->group = run_queue_add_group(s->run_queue);
    s->joined = 0;
    if (s->group != SCHED_NONE)
        sched_policy_set_group_cap(p, s->group, &cap, now);
}

static void slicer_join_vcpus(struct slicer *s, struct sched_policy *p)
{
    while (s->joined < s->count) {
        const unsigned i = s->joined++;
        struct sched_params params;
        s->slots[i].lost = true;
        s->slots[i].id = SCHED_NONE;
        params_of(s, p, i, &params);
        if (s->group != SCHED_NONE)
            s->slots[i].id = sched_policy_add(p, s->group, &params, clock_monotonic_ns());
        if (s->slots[i].id == SCHED_NONE && !s->warned) {
            log_warning("the shared run queue is full; using the host scheduler for vCPU %u", i);
            s->warned = true;
        }
    }
}

static struct sched_policy *lock(struct slicer *s)
{
    uint64_t generation;
    pthread_mutex_lock(&s->lock);
    struct sched_policy *p = run_queue_lock(s->run_queue, &generation);
    if (s->generation != generation + 1)
        slicer_join(s, p, generation);
    slicer_join_vcpus(s, p);
    return p;
}

static void slicer_unlock(struct slicer *s)
{
    run_queue_unlock(s->run_queue);
    pthread_mutex_unlock(&s->lock);
}

// The CPUs on which a vCPU's thread may run: those of its settings that this process may use.
static bool allowed_cpus(const struct slicer *s, unsigned index, struct sched_cpus *placement)
{
    struct sched_params params;
    uint64_t any = 0;
    cpu_settings_resolve(&s->settings, index, &params);
    for (unsigned i = 0; i < SCHED_CPUS_LIMIT / 64; i++) {
        placement->bits[i] = params.affinity.bits[i] & s->allowed.bits[i];
        any |= placement->bits[i];
    }
    return any != 0;
}

// Needs the slicer's lock. Otherwise another thread could change the affinity between the two
// steps, and `placement` would be wrong.
static void set_placement(struct slot *slot, unsigned index, const struct sched_cpus *placement)
{
    int r = sched_attributes_set_affinity(0, placement);
    if (r < 0)
        log_warning("cannot set CPU affinity for vCPU %u: %s", index, strerror(-r));
    slot->placement = *placement;
}

// Like slicer_unlock(), and moves the thread to the CPUs that the policy wants. The run queue is
// unlocked first, since the system call takes time.
static void unlock_in_place(struct slicer *s, const struct sched_policy *p, struct slot *slot)
{
    unsigned index = (unsigned)(slot - s->slots);
    struct sched_cpus placement, allowed;
    bool move = !s->dedicated && slot->id != SCHED_NONE && allowed_cpus(s, index, &allowed);
    if (move) {
        uint64_t any = 0;
        sched_policy_place(p, slot->id, &placement);
        for (unsigned i = 0; i < SCHED_CPUS_LIMIT / 64; i++) {
            placement.bits[i] &= allowed.bits[i];
            any |= placement.bits[i];
        }
        move = any && memcmp(&placement, &slot->placement, sizeof(placement)) != 0;
    }
    run_queue_unlock(s->run_queue);
    if (move)
        set_placement(slot, index, &placement);
    pthread_mutex_unlock(&s->lock);
}

// ---- timers ----

static int make_timers(struct slicer *s, struct slot *slot)
{
    struct sigevent event = {.sigev_notify = SIGEV_THREAD_ID, .sigev_signo = s->ops.signal};
    event._sigev_un._tid = (pid_t)syscall(SYS_gettid);
    if (timer_create(CLOCK_MONOTONIC, &event, &slot->check_timer) != 0)
        return -errno;
    if (timer_create(CLOCK_THREAD_CPUTIME_ID, &event, &slot->cpu_timer) != 0) {
        int r = -errno;
        timer_delete(slot->check_timer);
        return r;
    }
    slot->has_timers = true;
    return 0;
}

static void slicer_arm(timer_t timer, uint64_t at)
{
    struct itimerspec when = {
        .it_value = {.tv_sec = (time_t)(at / NSEC_PER_SEC), .tv_nsec = (long)(at % NSEC_PER_SEC)}};
    timer_settime(timer, TIMER_ABSTIME, &when, NULL);
}

static void disarm(timer_t timer)
{
    struct itimerspec never = {0};
    timer_settime(timer, 0, &never, NULL);
}

static void arm_check_timer(struct slot *slot, uint64_t now, uint64_t cpu)
{
    uint64_t used = cpu - slot->began_cpu;
    uint64_t left = slot->budget > used + ROUNDING_NS ? slot->budget - used : ROUNDING_NS;
    slot->checked_at = now;
    slot->checked_cpu = cpu;
    slot->next_check = now + (slot->interval < left ? slot->interval : left);
    slicer_arm(slot->check_timer, slot->next_check);
}

// ---- runs ----

// Charges also the CPU time that the thread used to get its turn, since the end of its last run.
// Otherwise a vCPU with many short runs would get more than its share.
static void begin_run(struct slot *slot, const struct sched_policy *p)
{
    if (slot->mode == OUT)
        slot->began_cpu = cpu_clock();
    slot->mode = GRANTED;
    slot->lost = false;
    slot->cpu = sched_policy_cpu(p, slot->id);
    slot->budget = sched_policy_budget(p, slot->id);
    uint64_t slice = sched_policy_slice(p, slot->id);
    slot->slice = slice < slot->budget ? slice : slot->budget;
    slot->began = clock_monotonic_ns();
    slot->interval = slot->budget;
    if (slot->slices_to_check)
        slot->interval =
            slot->slice / 8 > CHECK_INTERVAL_MIN_NS ? slot->slice / 8 : CHECK_INTERVAL_MIN_NS;
    counter_add(&slot->runs, 1);
}

static void watch_sleeper(struct slot *slot)
{
    slot->began = clock_monotonic_ns();
    slicer_arm(slot->cpu_timer, slot->began_cpu + slot->awake_after);
    slot->cpu_timer_is_armed = true;
}

// The vCPU stays inside KVM, which wakes it for an interrupt. The timer expires when it has used
// some CPU time after that.
static void begin_sleep(struct slicer *s, struct slot *slot)
{
    slot->mode = ASLEEP;
    slot->slices_to_check = CHECKED_SLICES;
    disarm(slot->check_timer);
    slot->awake_after = slot->slice / 2 > AWAKE_MIN_NS ? slot->slice / 2 : AWAKE_MIN_NS;
    counter_add(&slot->sleeps, 1);
    slot->began_delay = s->ops.run_delay_ns(slot->vcpu);
    slot->burst = 0;
    watch_sleeper(slot);
}

// Whether a sleeper has now worked for longer than a burst without halting. It then needs grants
// even if it's within its share, because the host's scheduler ignores its weight.
static bool stays_awake(struct slicer *s, struct slot *slot, uint64_t used)
{
    uint64_t passed = clock_monotonic_ns() - slot->began, delay = s->ops.run_delay_ns(slot->vcpu);
    uint64_t runnable = used + (delay - slot->began_delay);
    bool halted = runnable < passed - passed / 8; // the margin is for interrupts and steal time
    slot->began_delay = delay;
    slot->burst = halted ? 0 : slot->burst + used;
    return slot->burst > SCHED_BURST_SLICES * slot->slice;
}

// Needs the lock. Charges the run and returns the grant, unless the grant was revoked.
static void end_run(struct slicer *s, struct sched_policy *p, struct slot *slot, bool wants_more)
{
    uint64_t now = clock_monotonic_ns(), used = cpu_clock() - slot->began_cpu;
    slot->began_cpu += used;
    if (slot->lost) // that run queue is no longer in use
        return;
    run_queue_record_run(s->run_queue, slot->cpu, used, now - slot->began);
    if (sched_policy_state(p, slot->id) != SCHED_RUNNING ||
        sched_policy_cpu(p, slot->id) != slot->cpu) {
        // The whole budget was charged when the grant was revoked.
        sched_policy_charge(p, slot->id, (int64_t)(used - slot->budget), now);
        counter_add(&slot->revoked, 1);
        if (!wants_more)
            sched_policy_sleep(p, slot->id, now);
        return;
    }
    sched_policy_stop(p, slot->id, used, wants_more, now);
    run_queue_grant(s->run_queue, slot->cpu, wants_more ? slot->id : SCHED_NONE);
}

// The result of a check of a running vCPU.
enum run_check { RUNS_ON, SLICE_IS_OVER, SLEEPS };

static enum run_check check_run(struct slicer *s, struct slot *slot)
{
    uint64_t now = clock_monotonic_ns(), cpu = cpu_clock();
    uint64_t used = cpu - slot->began_cpu;
    if (used + ROUNDING_NS >= slot->budget) {
        slot->slices_to_check -= slot->slices_to_check > 0;
        return SLICE_IS_OVER;
    }
    if (now < slot->next_check)
        return RUNS_ON; // interrupted for another reason; the timer is still armed
    counter_add(&slot->checks, 1);
    if ((cpu - slot->checked_cpu) * 2 < now - slot->checked_at && s->ops.is_asleep(slot->vcpu))
        return SLEEPS;
    // The host gives this vCPU less than a CPU. Others must not wait for it without limit.
    if (now - slot->began > 2 * slot->budget + STARVED_NS)
        return SLICE_IS_OVER;
    slot->interval *= 2;
    arm_check_timer(slot, now, cpu);
    if (now - slot->began > used + EXTEND_AT_NS) {
        lock(s);
        if (!slot->lost)
            run_queue_extend_grant(s->run_queue, slot->cpu, slot->budget - used, now);
        slicer_unlock(s);
    }
    return RUNS_ON;
}

// ---- waiting ----

static void count_wait(struct slot *slot, uint64_t waited, bool woke)
{
    unsigned bucket = 0;
    for (uint64_t us = waited / 1000; us && bucket < SLICER_WAIT_BUCKETS - 1; us >>= 1)
        bucket++;
    if (waited) {
        counter_add(&slot->waits, 1);
        counter_add(&slot->steal, waited);
    }
    if (woke) {
        counter_add(&slot->wakes, 1);
        counter_add(&slot->wake_us[bucket], 1);
    }
}

// Needs the lock. Asks for a CPU, unless the vCPU has one or waits already.
static void request_cpu(struct slicer *s, struct sched_policy *p, struct slot *slot)
{
    if (sched_policy_state(p, slot->id) == SCHED_RUNNING)
        return;
    uint32_t cpu = sched_policy_wake(p, slot->id, clock_monotonic_ns());
    run_queue_grant(s->run_queue, cpu, slot->id);
}

static uint64_t check_grants(struct slicer *s, const struct sched_policy *p,
                             const struct slot *slot, bool begins)
{
    uint64_t until = run_queue_check_grants(s->run_queue, slot->id, begins, clock_monotonic_ns());
    if (sched_policy_state(p, slot->id) == SCHED_THROTTLED &&
        sched_policy_release(p, slot->id) < until)
        until = sched_policy_release(p, slot->id);
    return until;
}

// Waits for a grant. The caller holds the lock and has charged the former run; this function
// releases it. False when the vCPU must leave.
static bool slicer_wait_for_grant(struct slicer *s, struct sched_policy *p, struct slot *slot,
                                  uint64_t *steal)
{
    uint64_t since = clock_monotonic_ns(), waited = 0;
    bool go = true, woke = slot->mode != GRANTED;
    for (bool begins = true;; begins = false) {
        if (slot->id == SCHED_NONE) { // the run queue is full
            slot->mode = OUT;
            break;
        }
        request_cpu(s, p, slot);
        if (sched_policy_state(p, slot->id) == SCHED_RUNNING) {
            begin_run(slot, p);
            break;
        }
        uint64_t generation = s->generation - 1, until = check_grants(s, p, slot, begins);
        uint32_t id = slot->id, wake_count = run_queue_wake_count(s->run_queue, id);
        // The check may have revoked a grant, and this vCPU may have got the CPU.
        if (sched_policy_state(p, id) == SCHED_RUNNING)
            continue;
        atomic_store(&slot->waiting, (generation + 1) << 16 | id);
        slicer_unlock(s);
        // slicer_wake() increments the wake count after must_leave() has become true. The count was
        // read before, so either the condition or the changed count prevents the sleep.
        if (!s->ops.must_leave(slot->vcpu))
            run_queue_wait(s->run_queue, generation, id, wake_count, until);
        atomic_store(&slot->waiting, 0);
        waited = clock_monotonic_ns() - since;
        p = lock(s);
        if (s->ops.must_leave(slot->vcpu)) {
            go = false;
            break;
        }
    }
    if (!go && slot->id != SCHED_NONE) {
        // It may have got a CPU in the meantime.
        slot->cpu = sched_policy_cpu(p, slot->id);
        if (sched_policy_state(p, slot->id) == SCHED_RUNNING) {
            sched_policy_stop(p, slot->id, 0, false, clock_monotonic_ns());
            run_queue_grant(s->run_queue, slot->cpu, SCHED_NONE);
        } else {
            sched_policy_sleep(p, slot->id, clock_monotonic_ns());
        }
        slot->mode = OUT;
    }
    if (slot->mode == GRANTED)
        unlock_in_place(s, p, slot);
    else
        slicer_unlock(s);
    if (go)
        count_wait(slot, waited, woke);
    *steal = waited;
    return go;
}

// ---- a vCPU's thread ----

static int begin_thread(struct slicer *s, unsigned index)
{
    struct slot *slot = &s->slots[index];
    int r = make_timers(s, slot);
    if (r < 0)
        return r;
    // Kernels before 6.12 ignore this. Newer ones then run this thread soon after it wakes, instead
    // of after whole slices of other threads.
    sched_attributes_set_slice(0, KERNEL_SLICE_NS);
    struct sched_cpus allowed;
    pthread_mutex_lock(&s->lock);
    if (allowed_cpus(s, index, &allowed))
        set_placement(slot, index, &allowed);
    pthread_mutex_unlock(&s->lock);
    slot->slices_to_check = CHECKED_SLICES;
    return 0;
}

bool slicer_enter(struct slicer *s, unsigned index, uint64_t *steal_ns, int *failed)
{
    struct slot *slot = &s->slots[index];
    *steal_ns = 0;
    *failed = slot->has_timers ? 0 : begin_thread(s, index);
    if (*failed)
        return true;
    struct sched_policy *p;
    if (slot->mode == GRANTED) {
        enum run_check result = check_run(s, slot);
        if (result == RUNS_ON)
            return true;
        p = lock(s);
        end_run(s, p, slot, result == SLICE_IS_OVER);
        if (result == SLEEPS) {
            unlock_in_place(s, p, slot);
            begin_sleep(s, slot);
            return true;
        }
    } else if (slot->mode == ASLEEP) {
        uint64_t used = cpu_clock() - slot->began_cpu;
        if (used < slot->awake_after)
            return true; // the timer is still armed
        slot->began_cpu += used;
        bool is_busy = stays_awake(s, slot, used);
        p = lock(s);
        // Within its share it may continue immediately. It would only wait for CPU time that is due
        // to it.
        if (slot->id != SCHED_NONE &&
            !sched_policy_charge_since(p, slot->id, used, slot->began, clock_monotonic_ns()) &&
            !is_busy) {
            unlock_in_place(s, p, slot);
            watch_sleeper(slot);
            return true;
        }
    } else {
        p = lock(s);
    }
    if (!slicer_wait_for_grant(s, p, slot, steal_ns))
        return false;
    if (slot->cpu_timer_is_armed)
        disarm(slot->cpu_timer);
    slot->cpu_timer_is_armed = false;
    if (slot->mode == GRANTED)
        arm_check_timer(slot, clock_monotonic_ns(), cpu_clock());
    return true;
}

void slicer_leave(struct slicer *s, unsigned index)
{
    struct slot *slot = &s->slots[index];
    if (slot->mode == GRANTED) {
        struct sched_policy *p = lock(s);
        end_run(s, p, slot, false);
        slicer_unlock(s);
    }
    if (slot->has_timers) {
        disarm(slot->check_timer);
        disarm(slot->cpu_timer);
    }
    slot->cpu_timer_is_armed = false;
    slot->mode = OUT;
}

void slicer_thread_end(struct slicer *s, unsigned index)
{
    struct slot *slot = &s->slots[index];
    slicer_leave(s, index);
    if (!slot->has_timers)
        return;
    timer_delete(slot->check_timer);
    timer_delete(slot->cpu_timer);
    slot->has_timers = false;
}

void slicer_wake(struct slicer *s, unsigned index)
{
    uint64_t waiting = atomic_load(&s->slots[index].waiting);
    if (waiting)
        run_queue_wake(s->run_queue, (waiting >> 16) - 1, (uint32_t)(waiting & 0xffff));
}

// ---- creation and changes ----

int slicer_create(struct slicer **out, unsigned count, void *const *vcpus,
                  const struct slicer_ops *ops, struct run_queue *run_queue,
                  const struct cpu_settings *settings, bool dedicated, struct error *err)
{
    struct slicer *s = calloc(1, sizeof(*s) + count * sizeof(s->slots[0]));
    if (!s)
        return error_set_errno(err, ENOMEM, "cannot create the vCPU scheduler");
    s->ops = *ops;
    s->run_queue = run_queue;
    s->count = count;
    s->settings = *settings;
    s->dedicated = dedicated;
    cpu_list_allowed(&s->allowed);
    pthread_mutex_init(&s->lock, NULL);
    for (unsigned i = 0; i < count; i++) {
        s->slots[i].vcpu = vcpus[i];
        s->slots[i].id = SCHED_NONE;
        s->slots[i].throttle = 1000;
    }
    *out = s;
    return 0;
}

void slicer_destroy(struct slicer *s)
{
    if (!s)
        return;
    run_queue_close(s->run_queue);
    pthread_mutex_destroy(&s->lock);
    free(s);
}

// Needs the lock. Applies the settings of all vCPUs.
static void update_policy(struct slicer *s, struct sched_policy *p)
{
    uint64_t now = clock_monotonic_ns();
    struct sched_cap_limits cap = cpu_cap_limits(s->settings.machine.cap);
    if (s->group != SCHED_NONE)
        sched_policy_set_group_cap(p, s->group, &cap, now);
    for (unsigned i = 0; i < s->joined; i++) {
        struct sched_params params;
        params_of(s, p, i, &params);
        if (s->slots[i].id != SCHED_NONE)
            sched_policy_set(p, s->slots[i].id, &params, now);
    }
    run_queue_grant_all(s->run_queue, SCHED_NONE);
}

void slicer_set_count(struct slicer *s, unsigned count)
{
    pthread_mutex_lock(&s->lock);
    s->count = count;
    pthread_mutex_unlock(&s->lock);
}

void slicer_configure(struct slicer *s, const struct cpu_settings *settings)
{
    struct sched_policy *p = lock(s);
    s->settings = *settings;
    update_policy(s, p);
    // Each thread changes its own affinity when it gets its next grant.
    for (unsigned i = 0; i < s->joined; i++)
        s->slots[i].placement = (struct sched_cpus){0};
    slicer_unlock(s);
}

void slicer_throttle(struct slicer *s, uint64_t vcpus, unsigned thousandths)
{
    struct sched_policy *p = lock(s);
    for (unsigned i = 0; i < s->joined; i++)
        s->slots[i].throttle = vcpus >> i & 1 ? thousandths : 1000;
    update_policy(s, p);
    slicer_unlock(s);
}

void slicer_numbers(struct slicer *s, unsigned index, struct slicer_numbers *n)
{
    const struct slot *slot = &s->slots[index];
    *n = (struct slicer_numbers){
        .waits = atomic_load(&slot->waits),
        .wakes = atomic_load(&slot->wakes),
        .steal_ns = atomic_load(&slot->steal),
        .runs = atomic_load(&slot->runs),
        .checks = atomic_load(&slot->checks),
        .sleeps = atomic_load(&slot->sleeps),
        .revoked = atomic_load(&slot->revoked),
    };
    for (unsigned i = 0; i < SLICER_WAIT_BUCKETS; i++)
        n->wake_us[i] = atomic_load(&slot->wake_us[i]);
    struct sched_policy *p = lock(s);
    n->share = slot->id != SCHED_NONE ? sched_policy_share(p, slot->id) : 0;
    slicer_unlock(s);
}
