#include "vmm/doctor/doctor_noise.h"

#include <glob.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/files/bounded_read.h"

#define CPUS "/sys/devices/system/cpu/"

enum noise_test { NOISE_CONTAINS, NOISE_DIFFERS, NOISE_AT_LEAST };

static const struct noise_source {
    const char *files; // a pattern: one matching file suffices
    enum noise_test test;
    const char *value;
    // Benchmark results store these texts, and results.py compares them, so don't reword them.
    const char *fact; // if it ends with a space, the file's first word follows
    const char *remedy;
} noise_sources[] = {
    {"/proc/loadavg", NOISE_AT_LEAST, "1", "other work is running: the load average is ",
     "stop other workloads, or dedicate CPUs to the machine with --cpu-affinity and --io-affinity"},
    {"/proc/cpuinfo", NOISE_CONTAINS, " hypervisor", "this host is itself a virtual machine",
     "use more runs or a physical host, because other guests compete for CPU time and cache"},
    {CPUS "cpufreq/policy*/scaling_governor", NOISE_DIFFERS, "performance\n",
     "the CPU frequency follows the load: the governor is ",
     "run `cpupower frequency-set -g performance`"},
    {CPUS "intel_pstate/no_turbo", NOISE_CONTAINS, "0",
     "turbo boost makes the CPU frequency depend on the temperature",
     "write 1 to " CPUS "intel_pstate/no_turbo"},
    {CPUS "cpufreq/boost", NOISE_CONTAINS, "1",
     "frequency boost makes the CPU frequency depend on the temperature",
     "write 0 to " CPUS "cpufreq/boost"},
    {CPUS "smt/active", NOISE_CONTAINS, "1", "SMT lets other threads share a core with a vCPU",
     "write off to " CPUS "smt/control, or keep the siblings of the machine's CPUs idle"},
    {"/sys/devices/system/node/has_memory", NOISE_DIFFERS, "0\n",
     "memory may be on any of the NUMA nodes ", "select a node with --numa-node"},
    {"/proc/sys/kernel/numa_balancing", NOISE_AT_LEAST, "1",
     "automatic NUMA balancing unmaps and moves pages",
     "use --numa-node, or run `sysctl kernel.numa_balancing=0`"},
    {"/sys/kernel/mm/transparent_hugepage/enabled", NOISE_CONTAINS, "[never]",
     "guest RAM has small pages, whose cache placement differs in each run", "use --hugepages"},
    {"/sys/kernel/mm/ksm/run", NOISE_CONTAINS, "1", "KSM scans memory in the background",
     "write 0 to /sys/kernel/mm/ksm/run"},
    {"/proc/swaps", NOISE_CONTAINS, "\n/", "guest RAM can be swapped out",
     "use --hugepages, or run `swapoff -a`"},
    {"/sys/class/power_supply/BAT*/status", NOISE_CONTAINS, "Discharging",
     "the host runs on its battery, and may slow down", "switch to AC power"},
};

static bool noise_test_holds(const struct noise_source *source, const char *text)
{
    if (source->test == NOISE_AT_LEAST)
        return strtod(text, NULL) >= strtod(source->value, NULL);
    return source->test == NOISE_CONTAINS ? strstr(text, source->value) != NULL
                                          : strcmp(text, source->value) != 0;
}

// If the host has this source of noise, `text` gets the file that shows it.
static bool noise_is_present(const struct noise_source *source, const char *root, char *text,
                             size_t size)
{
    char pattern[PATH_MAX];
    glob_t files = {0};
    bool is_present = false;
    snprintf(pattern, sizeof(pattern), "%s%s", root, source->files);
    glob(pattern, 0, NULL, &files);
    for (size_t i = 0; i < files.gl_pathc && !is_present; i++)
        is_present = bounded_read_file(text, size, "%s", files.gl_pathv[i]) > 0 &&
                     noise_test_holds(source, text);
    globfree(&files);
    return is_present;
}

unsigned doctor_noise_examine(const char *root,
                              void (*report)(const struct doctor_finding *finding, void *opaque),
                              void *opaque)
{
    unsigned count = 0;
    for (size_t i = 0; i < sizeof(noise_sources) / sizeof(noise_sources[0]); i++) {
        const struct noise_source *source = &noise_sources[i];
        struct doctor_finding finding = {.verdict = DOCTOR_NOTE, .subject = "noise"};
        char text[4096];
        if (!noise_is_present(source, root, text, sizeof(text)))
            continue;
        text[source->fact[strlen(source->fact) - 1] == ' ' ? strcspn(text, " \n") : 0] = 0;
        snprintf(finding.fact, sizeof(finding.fact), "%s%.40s", source->fact, text);
        snprintf(finding.consequence, sizeof(finding.consequence), "for benchmarks: %s",
                 source->remedy);
        report(&finding, opaque);
        count++;
    }
    return count;
}
