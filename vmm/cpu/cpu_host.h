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
