// The CPU time settings in a machine's configuration: weight, cap, slice and affinity, for the
// machine and for single vCPUs, and the backend that enforces them.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "vmm/sched/sched_policy.h"

enum { CPU_SETTINGS_VCPUS = 64 };

enum cpu_backend {
    CPU_BACKEND_AUTO,
    CPU_BACKEND_NONE,
    CPU_BACKEND_OWN,
    CPU_BACKEND_CGROUP2,
    CPU_BACKEND_CGROUP1,
};
extern const char *const cpu_backend_names[];

// The settings of one vCPU, or of all. 0 = not set.
struct cpu_setting {
    unsigned weight; // SCHED_WEIGHT_LEAST..MOST
    uint32_t cap;    // thousandths of a CPU
    uint64_t slice;  // ns
    bool has_affinity;
    struct sched_cpus affinity; // host CPUs
};

struct cpu_settings {
    enum cpu_backend backend;
    bool names_removed_backend; // the JSON had "sched", which counts as CPU_BACKEND_AUTO
    bool core_group;            // its vCPUs share a core with no other process
    struct cpu_setting machine; // its cap is for all vCPUs together, the rest for each
    struct cpu_setting vcpu[CPU_SETTINGS_VCPUS];
};

// Prints a note to standard error if the settings were read with a backend that no longer exists.
void cpu_settings_note_removed_backend(const struct cpu_settings *settings);
// Whether any setting needs control of CPU time.
bool cpu_settings_any(const struct cpu_settings *settings);
bool cpu_settings_are_default(const struct cpu_settings *settings);
// Checks the settings for a machine with `cpus` vCPUs. Returns 0, or an error with a message.
int cpu_settings_check(const struct cpu_settings *settings, unsigned cpus, struct error *err);

// Parses the value of an option: "VALUE" for the machine, "N=VALUE" for vCPU N; "none" removes the
// setting. `key` is "weight", "cap", "slice" or "affinity".
int cpu_settings_parse(struct cpu_settings *settings, const char *key, const char *text,
                       struct error *err);
// Parses the value of --cpu-group. Only "own" exists.
int cpu_settings_parse_group(struct cpu_settings *settings, const char *text, struct error *err);
// The object "cpu_time" of a machine's configuration. cpu_settings_from_json() changes only the
// settings that the object has. cpu_settings_to_json() returns NULL when memory is exhausted.
json_t *cpu_settings_to_json(const struct cpu_settings *settings);
int cpu_settings_from_json(struct cpu_settings *settings, const json_t *object, struct error *err);

// Computes the settings of a vCPU: its own, else the machine's, else the default. The cap is only
// the vCPU's own. Without an affinity, all CPUs are set.
void cpu_settings_resolve(const struct cpu_settings *settings, unsigned index,
                          struct sched_params *params);
// Parses and formats lists such as "0-1,4". A buffer of 1024 bytes is large enough.
int cpu_list_parse(const char *text, struct sched_cpus *cpus);
char *cpu_list_format(const struct sched_cpus *cpus, char *out, size_t size);
// The CPUs on which this thread may run.
void cpu_list_allowed(struct sched_cpus *cpus);

// The period of caps.
#define CPU_CAP_PERIOD_NS UINT64_C(20000000)
struct sched_cap_limits cpu_cap_limits(uint32_t thousandths);
