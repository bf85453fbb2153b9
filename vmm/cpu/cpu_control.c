#include "vmm/cpu/cpu_control.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "vmm/cpu/kvm_statistics.h"
#include "vmm/cpu/vcpu.h"
#include "vmm/sched/cpu_cgroup.h"

// ---- choice of the backend ----

int cpu_control_choose(const struct cpu_settings *settings, enum cpu_backend *backend,
                       struct error *err)
{
    struct error why = {0};
    *backend = settings->backend;
    switch (settings->backend) {
    case CPU_BACKEND_AUTO:
        if (!cpu_settings_any(settings))
            *backend = CPU_BACKEND_NONE;
        else if (cpu_cgroup_usable(2, &why) == 0)
            *backend = CPU_BACKEND_CGROUP2;
        else if (cpu_cgroup_usable(1, &why) == 0)
            *backend = CPU_BACKEND_CGROUP1;
        else
            *backend = CPU_BACKEND_OWN;
        return 0;
    case CPU_BACKEND_CGROUP2:
        return cpu_cgroup_usable(2, err);
    case CPU_BACKEND_CGROUP1:
        return cpu_cgroup_usable(1, err);
    case CPU_BACKEND_NONE:
    case CPU_BACKEND_OWN:
        break;
    }
    return 0;
}

int cpu_control_prepare(const struct cpu_settings *settings, unsigned vcpus,
                        struct cpu_prepared *prepared, struct error *err)
{
    *prepared = (struct cpu_prepared){.run_queue_fd = -1};
    int r = cpu_control_choose(settings, &prepared->backend, err);
    if (r == 0 &&
        (prepared->backend == CPU_BACKEND_CGROUP1 || prepared->backend == CPU_BACKEND_CGROUP2))
        r = cpu_cgroup_create(&prepared->cgroup, prepared->backend == CPU_BACKEND_CGROUP2 ? 2 : 1,
                              vcpus, err);
    return r;
}

void cpu_control_unprepare(struct cpu_prepared *prepared)
{
    descriptor_close(&prepared->run_queue_fd);
    cpu_cgroup_destroy(prepared->cgroup);
    prepared->cgroup = NULL;
}

static int check_affinity(const struct cpu_settings *settings, unsigned count, struct error *err)
{
    struct sched_cpus allowed;
    cpu_list_allowed(&allowed);
    for (unsigned i = 0; i < count; i++) {
        struct sched_params params;
        char asked[1024], have[1024];
        uint64_t any = 0;
        cpu_settings_resolve(settings, i, &params);
        for (unsigned word = 0; word < SCHED_CPUS_LIMIT / 64; word++)
            any |= params.affinity.bits[word] & allowed.bits[word];
        if (!any)
            return error_set(err, EINVAL,
                             "vCPU %u can't be pinned to host CPU %s (available CPUs: %s)", i,
                             cpu_list_format(&params.affinity, asked, sizeof(asked)),
                             cpu_list_format(&allowed, have, sizeof(have)));
    }
    return 0;
}

// ---- ferry's own slicer ----

// Disables polling when a vCPU halts, because it would keep the CPU from other vCPUs. If KVM cannot
// disable it, polling counts as used CPU time.
static void stop_halt_polling(const struct vcpus *vcpus)
{
    struct kvm_enable_cap cap = {.cap = KVM_CAP_HALT_POLL};
    int r = kvm_vm_ioctl(vcpus->kvm, KVM_ENABLE_CAP, &cap);
    if (r < 0)
        log_debug("cannot disable KVM halt polling: %s", strerror(-r));
}

// Creates the slicer. The caller holds the lock.
static int make_slicer(struct cpu_control *c, int run_queue_fd, struct error *err)
{
    struct sched_cpus cpus = {0};
    struct run_queue *run_queue;
    void *list[CPU_SETTINGS_VCPUS];
    // A private run queue has one CPU for each vCPU, so only caps limit them.
    if (run_queue_fd >= 0)
        cpu_list_allowed(&cpus);
    else
        for (unsigned i = 0; i < c->vcpus->limit; i++)
            sched_cpus_add(&cpus, i);
    int r = run_queue_open(&run_queue, run_queue_fd, &cpus, err);
    if (r < 0)
        return r;
    for (unsigned i = 0; i < c->vcpus->limit; i++)
        list[i] = &c->vcpus->list[i];
    r = slicer_create(&c->slicer, c->vcpus->limit, list, &vcpu_slicer_ops, run_queue, &c->settings,
                      run_queue_fd < 0, err);
    if (r < 0) {
        run_queue_close(run_queue);
        return r;
    }
    slicer_set_count(c->slicer, c->vcpus->count);
    stop_halt_polling(c->vcpus);
    vcpus_set_slicer(c->vcpus, c->slicer);
    return 0;
}

static int configure_slicer(struct cpu_control *c, int run_queue_fd, struct error *err)
{
    int r = 0;
    pthread_mutex_lock(&c->lock);
    if (c->slicer && run_queue_fd >= 0)
        close(run_queue_fd);
    if (c->slicer) {
        slicer_configure(c->slicer, &c->settings);
        vcpus_interrupt(c->vcpus); // each thread then applies the settings to itself
    } else {
        r = make_slicer(c, run_queue_fd, err);
    }
    pthread_mutex_unlock(&c->lock);
    return r;
}

// ---- backends ----

static int cpu_control_apply(struct cpu_control *c, struct error *err)
{
    pid_t tids[CPU_SETTINGS_VCPUS];
    for (unsigned i = 0; i < c->vcpus->count; i++) {
        tids[i] = atomic_load(&c->vcpus->list[i].tid);
        if (!tids[i])
            return 0; // the threads have not started yet; cpu_control_started() will run later
    }
    if (c->cgroup)
        return cpu_cgroup_apply(c->cgroup, &c->settings, tids, c->vcpus->count, err);
    return 0;
}

// Explains the errno of a failed PR_SCHED_CORE.
static int refuse_core_group(struct error *err)
{
    int code = errno == EINVAL ? ENOTSUP : errno;
    return error_set(err, code,
                     "--cpu-group requires core scheduling to keep machines on separate cores, but "
                     "the host kernel doesn't support it%s",
                     errno == ENODEV ? " on CPUs without SMT" : "");
}

// Creates a core-scheduling cookie for this process, so that its threads share a core only with
// each other (Linux Documentation/admin-guide/hw-vuln/core-scheduling.rst).
static int make_core_group(struct error *err)
{
    if (prctl(PR_SCHED_CORE, PR_SCHED_CORE_CREATE, 0, PR_SCHED_CORE_SCOPE_THREAD_GROUP, 0) != 0)
        return refuse_core_group(err);
    return 0;
}

static int cpu_control_check(const struct cpu_control *c, const struct cpu_settings *settings,
                             enum cpu_backend backend, struct error *err)
{
    int r = cpu_settings_check(settings, c->vcpus->limit, err);
    if (r)
        return r;
    r = check_affinity(settings, c->vcpus->limit, err);
    if (r)
        return r;
    if (settings->backend != CPU_BACKEND_AUTO && settings->backend != backend)
        return error_set(err, EBUSY,
                         "cannot change the CPU backend from '%s' while the machine is running",
                         cpu_backend_names[backend]);
    return settings->core_group && !c->settings.core_group ? make_core_group(err) : 0;
}

static int apply_settings(struct cpu_control *c, struct cpu_prepared *prepared, struct error *err)
{
    if (c->backend != CPU_BACKEND_OWN)
        return cpu_control_apply(c, err);
    int r = configure_slicer(c, prepared->run_queue_fd, err);
    prepared->run_queue_fd = -1;
    return r;
}

// Restores the former settings after a failure, as far as the host allows it. The machine must run
// with the settings in its configuration.
static void restore_settings(struct cpu_control *c, const struct cpu_settings *former,
                             enum cpu_backend former_backend)
{
    struct error why = {0};
    bool was_applied = former_backend == c->backend;
    c->settings = *former;
    c->backend = former_backend;
    if (was_applied && cpu_control_apply(c, &why) < 0)
        log_warning("cannot restore the previous CPU settings: %s", why.message);
}

int cpu_control_set(struct cpu_control *c, const struct cpu_settings *settings,
                    struct cpu_prepared *prepared, struct error *err)
{
    enum cpu_backend former_backend = c->backend;
    enum cpu_backend backend = c->backend == CPU_BACKEND_NONE ? prepared->backend : c->backend;
    int r = cpu_control_check(c, settings, backend, err);
    if (r == 0) {
        struct cpu_settings former = c->settings;
        c->settings = *settings;
        c->backend = backend;
        if (!c->cgroup) {
            c->cgroup = prepared->cgroup;
            prepared->cgroup = NULL;
        }
        r = apply_settings(c, prepared, err);
        if (r < 0)
            restore_settings(c, &former, former_backend);
    }
    cpu_control_unprepare(prepared);
    return r;
}

int cpu_control_started(struct cpu_control *c, struct error *err)
{
    if (c->backend == CPU_BACKEND_NONE || c->backend == CPU_BACKEND_OWN)
        return 0;
    vcpus_park(c->vcpus); // threads that are parked have stored their thread ID
    return cpu_control_apply(c, err);
}

int cpu_control_resized(struct cpu_control *c, const struct cpu_settings *settings,
                        struct error *err)
{
    pthread_mutex_lock(&c->lock);
    c->settings = *settings;
    if (c->slicer) {
        slicer_set_count(c->slicer, c->vcpus->count);
        slicer_configure(c->slicer, &c->settings);
    }
    pthread_mutex_unlock(&c->lock);
    return check_affinity(&c->settings, c->vcpus->count, err) ?: cpu_control_apply(c, err);
}

void cpu_control_init(struct cpu_control *c, struct vcpus *vcpus)
{
    *c = (struct cpu_control){.vcpus = vcpus, .backend = CPU_BACKEND_NONE};
    pthread_mutex_init(&c->lock, NULL);
}

void cpu_control_destroy(struct cpu_control *c)
{
    if (!c->vcpus)
        return;
    cpu_cgroup_destroy(c->cgroup);
    pthread_mutex_destroy(&c->lock);
    c->vcpus = NULL;
}

// ---- throttling for a migration ----

// Counts page faults. While a migration tracks dirty memory, the first write to each page causes
// one. If the processor writes the dirty log itself, there are none.
static void sample_faults(const struct cpu_control *c, uint64_t values[CPU_SETTINGS_VCPUS])
{
    for (unsigned i = 0; i < c->vcpus->count; i++) {
        int fd = c->vcpus->list[i].stats_fd;
        values[i] = fd >= 0 ? kvm_statistic(fd, "pf_taken") : 0;
    }
}

static void sample_cpu_time(struct cpu_control *c)
{
    c->used_at = clock_monotonic_ns();
    for (unsigned i = 0; i < c->vcpus->count; i++)
        c->used[i] = vcpu_cpu_time_ns(&c->vcpus->list[i]);
}

void cpu_control_sample(struct cpu_control *c)
{
    pthread_mutex_lock(&c->lock);
    sample_faults(c, c->samples);
    sample_cpu_time(c);
    c->writers = 0;
    pthread_mutex_unlock(&c->lock);
}

// Finds the vCPUs that wrote at least half of the average since the last sample. After strong
// throttling there are too few faults for a decision, so the previous result stays.
static void find_writers(struct cpu_control *c)
{
    enum { FAULTS_THAT_TELL = 256 };
    uint64_t now[CPU_SETTINGS_VCPUS] = {0}, total = 0;
    sample_faults(c, now);
    for (unsigned i = 0; i < c->vcpus->count; i++)
        total += now[i] - c->samples[i];
    if (total < FAULTS_THAT_TELL)
        return;
    c->writers = 0;
    for (unsigned i = 0; i < c->vcpus->count; i++)
        if ((now[i] - c->samples[i]) * 2 * c->vcpus->count >= total)
            c->writers |= UINT64_C(1) << i;
    memcpy(c->samples, now, sizeof(now));
}

unsigned cpu_control_writers_share(struct cpu_control *c)
{
    uint64_t before[CPU_SETTINGS_VCPUS], most = 0;
    pthread_mutex_lock(&c->lock);
    uint64_t before_at = c->used_at;
    memcpy(before, c->used, sizeof(before));
    find_writers(c);
    sample_cpu_time(c);
    for (unsigned i = 0; i < c->vcpus->count; i++)
        if ((!c->writers || c->writers >> i & 1) && c->used[i] - before[i] > most)
            most = c->used[i] - before[i];
    uint64_t share = most * 1000 / (c->used_at - before_at + 1);
    pthread_mutex_unlock(&c->lock);
    if (share < 1)
        return 1;
    return share > 1000 ? 1000 : (unsigned)share;
}

void cpu_control_throttle(struct cpu_control *c, unsigned thousandths)
{
    struct error err = {0};
    int r = 0;
    pthread_mutex_lock(&c->lock);
    c->throttled = thousandths;
    uint64_t vcpus = UINT64_MAX;
    if (!thousandths)
        vcpus = 0;
    else if (c->writers)
        vcpus = c->writers;
    if (!c->slicer && thousandths)
        r = make_slicer(c, -1, &err);
    if (r == 0 && c->slicer)
        slicer_throttle(c->slicer, vcpus, 1000 - thousandths);
    pthread_mutex_unlock(&c->lock);
    if (r < 0)
        log_warning("cannot throttle the vCPUs: %s", err.message);
}

// ---- statistics ----

json_t *cpu_control_stats(struct cpu_control *c)
{
    json_t *object = json_object();
    json_object_set_new(object, "backend", json_string(cpu_backend_names[c->backend]));
    json_field_set_number(object, "cap", c->settings.machine.cap);
    pthread_mutex_lock(&c->lock);
    json_field_set_number(object, "throttled", c->throttled);
    pthread_mutex_unlock(&c->lock);
    return object;
}

// Returns the waiting time at that rank, as the upper bound of its bucket in us.
static uint64_t wait_at(const struct slicer_numbers *n, uint64_t total, unsigned per_mille)
{
    uint64_t rank = total * per_mille / 1000, seen = 0;
    for (unsigned i = 0; i < SLICER_WAIT_BUCKETS; i++) {
        seen += n->wake_us[i];
        if (seen > rank)
            return i ? UINT64_C(1) << i : 1;
    }
    return 0;
}

static void slicer_stats(struct slicer *slicer, unsigned index, json_t *object)
{
    struct slicer_numbers n;
    slicer_numbers(slicer, index, &n);
    json_field_set_number(object, "share", n.share);
    json_field_set_number(object, "runs", n.runs);
    json_field_set_number(object, "checks", n.checks);
    json_field_set_number(object, "sleeps", n.sleeps);
    json_field_set_number(object, "revoked", n.revoked);
    json_field_set_number(object, "waits", n.waits);
    json_field_set_number(object, "wakes", n.wakes);
    json_field_set_number(object, "wake_p50_us", wait_at(&n, n.wakes, 500));
    json_field_set_number(object, "wake_p99_us", wait_at(&n, n.wakes, 990));
}

void cpu_control_vcpu_stats(struct cpu_control *c, unsigned index, json_t *object)
{
    struct sched_params params;
    char affinity[1024];
    const struct vcpu *v = &c->vcpus->list[index];
    cpu_settings_resolve(&c->settings, index, &params);
    json_field_set_number(object, "weight", params.weight);
    json_field_set_number(object, "slice_us", params.slice / 1000);
    if (c->settings.vcpu[index].cap)
        json_field_set_number(object, "cap", c->settings.vcpu[index].cap);
    if (c->settings.vcpu[index].has_affinity || c->settings.machine.has_affinity)
        json_object_set_new(
            object, "affinity",
            json_string(cpu_list_format(&params.affinity, affinity, sizeof(affinity))));
    json_field_set_number(object, "cpu_ns", vcpu_cpu_time_ns(v));
    json_field_set_number(object, "run_delay_ns", vcpu_run_delay_ns(v));
    json_field_set_number(object, "ferry_steal_ns", cpu_time_total(c->vcpus->cpu_time, index));
    pthread_mutex_lock(&c->lock);
    if (c->slicer)
        slicer_stats(c->slicer, index, object);
    pthread_mutex_unlock(&c->lock);
}
