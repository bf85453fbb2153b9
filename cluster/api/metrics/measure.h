// Measures this host and its machines.
#pragma once

#include "cluster/api/metrics/series.h"

// The columns of a host: user, system, steal and idle time of all its CPUs together, used memory,
// and what its disks and networks transfer.
extern const struct series_column measure_host_columns[];
// `proc` and `sys` are the mount points of procfs and sysfs. What can't be read counts as 0.
void measure_host(const char *proc, const char *sys, struct measurement *measurement);
// The host's whole memory.
uint64_t measure_host_memory(const char *proc);
// The part of it that programs can get without swapping.
uint64_t measure_host_available_memory(const char *proc);

// The columns of a machine: the time that its vCPUs ran, and waited for a CPU of the host; memory
// that the host holds for it; bytes of its disks and networks.
extern const struct series_column measure_machine_columns[];
// `stats` is the result of the control socket's method "stats" (docs/reference/control.md).
void measure_machine(const json_t *stats, struct measurement *measurement);
