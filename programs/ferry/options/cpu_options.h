// The CPU time options of `ferry run` and `ferry set`.
#pragma once

#include <jansson.h>

#include "programs/ferry/options.h"
#include "vmm/sched/cpu_settings.h"

// `member` of the command's values is a json_t *, which is initially NULL. The options collect
// their changes there, in the format of the description (cpu_settings_from_json()).
#define CPU_OPTIONS(type, member)                                                                  \
    KEYED_OPTION("cpu-weight", "[N=]WEIGHT", cpu_option_add, "weight", type, member,               \
                 "share of CPU time, 1 to 10000, of each vCPU or of vCPU N (100)"),                \
        KEYED_OPTION("cpu-cap", "[N=]PERCENT", cpu_option_add, "cap", type, member,                \
                     "limit of CPU time for all vCPUs together or for vCPU N; 100% is one CPU"),   \
        KEYED_OPTION("cpu-slice", "[N=]TIME", cpu_option_add, "slice", type, member,               \
                     "how long a vCPU runs while others wait, 100us to 100ms (3ms; up to 30ms "    \
                     "while all vCPUs are CPU-bound)"),                                            \
        KEYED_OPTION("cpu-affinity", "[N=]CPUS", cpu_option_add, "affinity", type, member,         \
                     "host CPUs to run on, such as 0-1,4"),                                        \
        KEYED_OPTION("cpu-backend", "BACKEND", cpu_option_add_whole, "backend", type, member,      \
                     "what enforces these settings: auto, own, cgroup2, cgroup1, none (auto)"),    \
        KEYED_OPTION("cpu-group", "own", cpu_option_add_whole, "group", type, member,              \
                     "never share a core with vCPUs of other machines (core scheduling)")

// Checks "N=VALUE" or "VALUE", and adds it to the member.
int cpu_option_add(void *member, const char *key, const char *text, struct error *err);
// The same for settings of the whole machine.
int cpu_option_add_whole(void *member, const char *key, const char *text, struct error *err);
