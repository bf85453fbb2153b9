// Controls the CPU time of a machine: chooses the backend that enforces its settings, slows vCPUs
// for a migration, and reports statistics.
//
// Threads: all functions run on the main thread, except cpu_control_throttle(),
// cpu_control_sample() and cpu_control_writers_share(), which any thread may call.
#pragma once

#include <jansson.h>
#include <pthread.h>

#include "base/error.h"
#include "vmm/sched/cpu_settings.h"
#include "vmm/sched/slicer.h"

struct vcpus;
struct cpu_cgroup;

struct cpu_control {
    struct vcpus *vcpus;
    struct cpu_settings settings;
    enum cpu_backend backend; // the backend in use; NONE at first
    struct cpu_cgroup *cgroup;
    pthread_mutex_t lock; // guards `slicer` and everything below
    struct slicer *slicer;
    unsigned throttled;                   // thousandths of a CPU that a migration takes
    uint64_t samples[CPU_SETTINGS_VCPUS]; // page faults of each vCPU at the last sample
    uint64_t used[CPU_SETTINGS_VCPUS];    // CPU time of each vCPU at `used_at`, ns
    uint64_t used_at;
    uint64_t writers; // the vCPUs that wrote most, one bit for each; 0 = unknown
};

// Resources that are opened by name before the process is sandboxed.
struct cpu_prepared {
    enum cpu_backend backend; // never AUTO; NONE if there are no settings
    int run_queue_fd;         // run queue of ferry's own slicer; -1 for a private one
    struct cpu_cgroup *cgroup;
};

// The first step of cpu_control_prepare(), which changes nothing.
int cpu_control_choose(const struct cpu_settings *settings, enum cpu_backend *backend,
                       struct error *err);
// Chooses the backend and creates control groups. The caller opens the run queue. Returns 0, or
// -ENOTSUP with a message if the requested backend is not available or does not support the
// settings.
int cpu_control_prepare(const struct cpu_settings *settings, unsigned vcpus,
                        struct cpu_prepared *prepared, struct error *err);
void cpu_control_unprepare(struct cpu_prepared *prepared);

void cpu_control_init(struct cpu_control *control, struct vcpus *vcpus);
void cpu_control_destroy(struct cpu_control *control); // call it after the vCPU threads have exited
// Applies settings, before or after the start of the vCPUs. Takes ownership of `prepared`, also on
// failure. A backend that is already in use is kept. On failure, restores the former settings as
// far as the host allows it.
int cpu_control_set(struct cpu_control *control, const struct cpu_settings *settings,
                    struct cpu_prepared *prepared, struct error *err);
// Starts backends that work on threads. Call it after the vCPU threads have started.
int cpu_control_started(struct cpu_control *control, struct error *err);
// Applies the settings after the number of vCPUs has changed. The vCPUs must be parked.
int cpu_control_resized(struct cpu_control *control, const struct cpu_settings *settings,
                        struct error *err);

// These throttle a machine for a migration. cpu_control_sample() records how much each vCPU has
// written and how much CPU time it has used. cpu_control_writers_share() finds the vCPUs that have
// written most since then. It returns the largest share of a CPU that one of them used, in
// thousandths (1 to 1000). cpu_control_throttle() takes that much CPU time from them, in
// thousandths below 1000.
void cpu_control_sample(struct cpu_control *control);
unsigned cpu_control_writers_share(struct cpu_control *control);
void cpu_control_throttle(struct cpu_control *control, unsigned thousandths);

// Statistics of the machine and of one vCPU, for `ferry stats`. Returns NULL if memory is
// exhausted.
json_t *cpu_control_stats(struct cpu_control *control);
void cpu_control_vcpu_stats(struct cpu_control *control, unsigned index, json_t *object);
