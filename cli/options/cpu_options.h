// The CPU time options of `ferry run` and `ferry cpu`.
#pragma once

#include <jansson.h>

#include "cli/options.h"
#include "vmm/sched/cpu_settings.h"

// `member` of the command's values is a json_t *, which begins as NULL. The options collect there
// what they change, in the format of the description (cpu_settings_from_json()).
#define CPU_OPTION(type, member, option, value, function, text)                                    \
    {                                                                                              \
        .name = (option), .kind = OPTION_CALL, .offset = offsetof(type, member),                   \
        .argument = (value), .call = (function), .help = (text)                                    \
    }
#define CPU_OPTIONS(type, member)                                                                  \
    CPU_OPTION(type, member, "cpu-weight", "[N=]WEIGHT", cpu_option_weight,                        \
               "share of CPU time, 1 to 10000, of each vCPU or of vCPU N (100)"),                  \
        CPU_OPTION(type, member, "cpu-cap", "[N=]PERCENT", cpu_option_cap,                         \
                   "limit of CPU time for all vCPUs together or for vCPU N; 100% is one CPU"),     \
        CPU_OPTION(type, member, "cpu-slice", "[N=]TIME", cpu_option_slice,                        \
                   "how long a vCPU runs while others wait, 100us to 100ms (3ms)"),                \
        CPU_OPTION(type, member, "cpu-affinity", "[N=]CPUS", cpu_option_affinity,                  \
                   "host CPUs to run on, such as 0-1,4"),                                          \
        CPU_OPTION(                                                                                \
            type, member, "cpu-backend", "BACKEND", cpu_option_backend,                            \
            "what enforces these settings: auto, own, cgroup2, cgroup1, sched, none (auto)"),      \
        CPU_OPTION(type, member, "cpu-group", "own", cpu_option_group,                             \
                   "never share a core with vCPUs of other machines (core scheduling)")

int cpu_option_weight(void *changes, const char *text, struct error *err);
int cpu_option_cap(void *changes, const char *text, struct error *err);
int cpu_option_slice(void *changes, const char *text, struct error *err);
int cpu_option_affinity(void *changes, const char *text, struct error *err);
int cpu_option_backend(void *changes, const char *text, struct error *err);
int cpu_option_group(void *changes, const char *text, struct error *err);
