// What this host's processor and KVM offer to machines, for the comparison with other hosts.
#pragma once

#include "vmm/cpu/cpu_model.h"

struct cpu_host {
    struct cpu_feature_set features;
    // The best model with a level as its base. It names the TSC's frequency only if this host
    // cannot scale its TSC.
    struct cpu_model model;
};

// Asks /dev/kvm. Returns 0 or -errno with a message.
int cpu_host_examine(struct cpu_host *host, struct error *err);

struct cpuid_table;
// Like cpuid_check(), with a message that suggests a model for both hosts. `wanted` was built from
// the model `model_name`.
int cpu_host_compare(const struct cpuid_table *wanted, const char *model_name,
                     const struct cpuid_table *supported, bool tsc_deadline, struct error *err);
// The same with what /dev/kvm supports. With an empty table, it only checks that KVM is usable.
int cpu_host_check(const struct cpuid_table *wanted, const char *model_name, struct error *err);
// Checks that this user can open KVM, and that it has all that machines need. Returns 0 or -errno.
int cpu_host_check_kvm(struct error *err);
