// The CPU time options of `ferry run` and `ferry set`.
#pragma once

#include <jansson.h>

#include "programs/ferry/options.h"
#include "vmm/sched/cpu_settings.h"

// `member` of the command's values is a json_t *, which is initially NULL. The options collect
// their changes there, in the format of the configuration (cpu_settings_from_json()).
#define CPU_OPTIONS(type, member)                                                                  \
    KEYED_OPTION("cpu-weight", "[N=]WEIGHT", cpu_option_add, "weight", type, member,               \
                 "Relative CPU share for each vCPU or for vCPU N, 1 to 10000 (default: 100)"),     \
        KEYED_OPTION(                                                                              \
            "cpu-cap", "[N=]PERCENT", cpu_option_add, "cap", type, member,                         \
            "CPU time limit for all vCPUs combined or for vCPU N, where 100% is one host CPU"),    \
        KEYED_OPTION("cpu-slice", "[N=]TIME", cpu_option_add, "slice", type, member,               \
                     "Time slice for competing vCPUs, 100us to 100ms (default: 3ms, or up to "     \
                     "30ms if all are CPU-bound)"),                                                \
        KEYED_OPTION("cpu-affinity", "[N=]CPUS", cpu_option_add, "affinity", type, member,         \
                     "Host CPUs to run on, such as 0-1,4"),                                        \
        KEYED_OPTION("cpu-backend", "BACKEND", cpu_option_add_whole, "backend", type, member,      \
                     "Backend that enforces CPU settings: auto, own, cgroup2, cgroup1 or none "    \
                     "(default: auto)"),                                                           \
        KEYED_OPTION("cpu-group", "own", cpu_option_add_whole, "group", type, member,              \
                     "Never share a core with another machine's vCPUs (core scheduling)")

// Checks "N=VALUE" or "VALUE", and adds it to the member.
int cpu_option_add(void *member, const char *key, const char *text, struct error *err);
// The same for settings of the whole machine.
int cpu_option_add_whole(void *member, const char *key, const char *text, struct error *err);
