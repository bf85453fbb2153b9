// Sets the scheduling attributes of threads: slice and affinity.
#pragma once

#include <sys/types.h>

#include "base/error.h"
#include "vmm/sched/cpu_settings.h"

// Called by each thread whose attributes other threads may change. They interrupt the thread, which
// then changes its own attributes. The thread must not exit in the meantime.
void sched_attributes_accept(void);

// `tid` is a thread of this process, 0 for the caller. They return 0 or -errno. Kernels before 6.12
// ignore the slice.
int sched_attributes_set_slice(pid_t tid, uint64_t slice_ns);
int sched_attributes_set_affinity(pid_t tid, const struct sched_cpus *cpus);
