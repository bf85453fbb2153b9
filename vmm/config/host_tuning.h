// The settings that make a machine's timing repeatable: what backs its RAM, and where its threads
// run. They belong to the host, like CPU time (docs/internals/measuring.md).
#pragma once

#include "vmm/sched/cpu_settings.h"

#define HUGE_PAGE_SIZE UINT64_C(0x200000)
enum { NUMA_NODES_LIMIT = 1024 };

struct host_tuning {
    bool hugepages; // RAM comes from the host's reserved pages of HUGE_PAGE_SIZE
    bool prealloc;  // all RAM is allocated at the start, and kept; always set with `hugepages`
    bool has_numa_node, has_io_affinity;
    unsigned numa_node;
    struct sched_cpus io_affinity;
};

static inline bool host_tuning_is_set(const struct host_tuning *tuning)
{
    return tuning->prealloc || tuning->has_numa_node || tuning->has_io_affinity;
}

// Functions return 0, or -EINVAL with a message.

// These parse --numa-node and --io-affinity into a struct host_tuning.
int host_tuning_set_numa_node(void *to, const char *text, struct error *err);
int host_tuning_set_io_affinity(void *to, const char *text, struct error *err);

struct machine_config;
// The member "tuning" of a configuration. Without any setting, its value is JSON's null.
int host_tuning_read(struct machine_config *config, const json_t *value, struct error *err);
json_t *host_tuning_write(const struct machine_config *config);
// Checks the settings against the rest of the configuration.
int host_tuning_check(const struct machine_config *config, struct error *err);
