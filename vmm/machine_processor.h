// The processor that a machine's guest sees: chosen from the CPU model at a start, and compared
// with this host's when the machine comes from a snapshot or another host. Only for the files of
// vmm/. The functions return 0 or -errno with a message.
#pragma once

#include "vmm/machine_internal.h"

// Sets m->cpuid before the vCPUs exist: to `given`, or from the CPU model if `given` is NULL.
int machine_processor_choose(struct machine *m, const struct cpuid_table *given, struct error *err);
// Gives the new vCPUs the TSC frequency of m->cpuid.
int machine_processor_set_frequency(struct machine *m, struct error *err);
// Checks that this host is immune to all attacks that a vCPU's saved state says it is.
int machine_processor_check_state(struct machine *m, const struct vcpu_state *state,
                                  struct error *err);
