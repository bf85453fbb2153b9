#include "host/machines/tuning.h"

#include <errno.h>
#include <inttypes.h>
#include <linux/mempolicy.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/files/bounded_read.h"
#include "vmm/host_memory.h"
#include "vmm/sched/sched_attributes.h"

#define NODE_DIRECTORY "/sys/devices/system/node/node%u"
#define HUGE_PAGE_POOL "/hugepages/hugepages-2048kB"

// Returns the number that follows `key` in a file, or 0.
static uint64_t tuning_read_number(const char *directory, const char *file, const char *key)
{
    char text[4096];
    bounded_read_file(text, sizeof(text), "%s/%s", directory, file);
    const char *found = strstr(text, key);
    return found ? strtoull(found + strlen(key), NULL, 10) : 0;
}

// Removes the CPUs that this process may not use. Returns whether any is left.
static bool tuning_keep_allowed(struct sched_cpus *cpus)
{
    struct sched_cpus allowed;
    uint64_t any = 0;
    cpu_list_allowed(&allowed);
    for (unsigned word = 0; word < SCHED_CPUS_LIMIT / 64; word++) {
        cpus->bits[word] &= allowed.bits[word];
        any |= cpus->bits[word];
    }
    return any;
}

static int tuning_check_huge_pages(const struct machine_config *config, uint64_t freed,
                                   struct error *err)
{
    char pool[100] = "/sys/kernel/mm" HUGE_PAGE_POOL;
    // The kernel may add surplus pages on demand, so only an attempt can tell.
    if (tuning_read_number(pool, "nr_overcommit_hugepages", ""))
        return 0;
    if (config->tuning.has_numa_node)
        snprintf(pool, sizeof(pool), NODE_DIRECTORY HUGE_PAGE_POOL, config->tuning.numa_node);
    const uint64_t needed = config->memory / HUGE_PAGE_SIZE;
    const uint64_t unused = tuning_read_number(pool, "free_hugepages", "") + freed / HUGE_PAGE_SIZE;
    if (unused >= needed)
        return 0;
    return error_set(err, ENOMEM,
                     "not enough 2 MiB huge pages (%" PRIu64 " needed, %" PRIu64
                     " free). To reserve more, run as root: echo %" PRIu64 " >%s/nr_hugepages",
                     needed, unused, tuning_read_number(pool, "nr_hugepages", "") + needed - unused,
                     pool);
}

int tuning_check_host(const struct machine_config *config, const struct machine_config *running,
                      struct error *err)
{
    const struct host_tuning *t = &config->tuning;
    struct sched_cpus cpus = t->io_affinity;
    char node[64], list[1024];
    snprintf(node, sizeof(node), NODE_DIRECTORY, t->numa_node);
    if (t->has_numa_node && !tuning_read_number(node, "meminfo", "MemTotal:"))
        return error_set(
            err, ENODEV,
            "NUMA node %u doesn't exist or has no memory. Use `lscpu` to list the nodes",
            t->numa_node);
    if (t->has_io_affinity && !tuning_keep_allowed(&cpus))
        return error_set(
            err, ENODEV,
            "none of the --io-affinity CPUs (%s) are available. To list CPUs, run: lscpu",
            cpu_list_format(&t->io_affinity, list, sizeof(list)));
    const uint64_t freed =
        running && running->tuning.hugepages == t->hugepages ? running->memory : 0;
    if (t->hugepages)
        return tuning_check_huge_pages(config, freed, err);
    if (!t->prealloc || config->memory <= freed)
        return 0;
    return host_memory_check(t, config->memory - freed,
                             freed ? "--prealloc needs another" : "--prealloc needs", err);
}

int tuning_bind_process(const struct machine_config *config, struct error *err)
{
    const unsigned node = config->tuning.numa_node;
    if (!config->tuning.has_numa_node)
        return 0;
    uint64_t nodes[NUMA_NODES_LIMIT / 64] = {0};
    nodes[node / 64] = UINT64_C(1) << node % 64;
    // The kernel reads one bit less than it is told.
    if (syscall(SYS_set_mempolicy, MPOL_BIND, nodes, NUMA_NODES_LIMIT + 1UL) != 0)
        return error_set_errno(err, errno, "cannot bind memory to NUMA node %u", node);
    char list[1024];
    struct sched_cpus cpus;
    bounded_read_file(list, sizeof(list), NODE_DIRECTORY "/cpulist", node);
    list[strcspn(list, "\n")] = 0;
    // A CPU backend places the vCPUs itself, and a node may have only memory.
    if (cpu_settings_any(&config->cpu_time) || !*list)
        return 0;
    cpu_list_parse(list, &cpus); // stops at the first range beyond SCHED_CPUS_LIMIT
    int r = tuning_keep_allowed(&cpus) ? sched_attributes_set_affinity(gettid(), &cpus) : -EPERM;
    return r ? error_set_errno(err, -r,
                               "cannot bind to CPUs %s on NUMA node %u (use --cpu-affinity "
                               "to override)",
                               list, node)
             : 0;
}
