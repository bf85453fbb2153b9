// The CPU time options of `ferry run` and `ferry cpu`.
#pragma once

#include <jansson.h>

#include "cli/options.h"
#include "vmm/sched/cpu_settings.h"

// `member` of the command's values is a json_t *, which begins as NULL. The options collect there
// what they change, in the format of the description (cpu_settings_from_json()).
#define CPU_OPTIONS(type, member)                                                                  \
    MEMBER_CALL_OPTION("cpu-weight", "[N=]WEIGHT", cpu_option_weight, type, member,                \
                       "share of CPU time, 1 to 10000, of each vCPU or of vCPU N (100)"),          \
        MEMBER_CALL_OPTION(                                                                        \
            "cpu-cap", "[N=]PERCENT", cpu_option_cap, type, member,                                \
            "limit of CPU time for all vCPUs together or for vCPU N; 100% is one CPU"),            \
        MEMBER_CALL_OPTION("cpu-slice", "[N=]TIME", cpu_option_slice, type, member,                \
                           "how long a vCPU runs while others wait, 100us to 100ms (3ms; up to "   \
                           "30ms while all vCPUs only compute)"),                                  \
        MEMBER_CALL_OPTION("cpu-affinity", "[N=]CPUS", cpu_option_affinity, type, member,          \
                           "host CPUs to run on, such as 0-1,4"),                                  \
        MEMBER_CALL_OPTION(                                                                        \
            "cpu-backend", "BACKEND", cpu_option_backend, type, member,                            \
            "what enforces these settings: auto, own, cgroup2, cgroup1, sched, none (auto)"),      \
        MEMBER_CALL_OPTION("cpu-group", "own", cpu_option_group, type, member,                     \
                           "never share a core with vCPUs of other machines (core scheduling)")

int cpu_option_weight(void *changes, const char *text, struct error *err);
int cpu_option_cap(void *changes, const char *text, struct error *err);
int cpu_option_slice(void *changes, const char *text, struct error *err);
int cpu_option_affinity(void *changes, const char *text, struct error *err);
int cpu_option_backend(void *changes, const char *text, struct error *err);
int cpu_option_group(void *changes, const char *text, struct error *err);
