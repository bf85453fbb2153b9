// A CPU profile is what a guest needs of a processor, or what a host offers.
//
// cpu_profile_compare() is the only place that decides whether a host can run a CPU model. The
// start of a machine, `ferry cpu-model`, the plan of a migration and a cluster's placement all ask
// it. A level of x86-64 is only a short way to name features, and is never compared.
#pragma once

#include "vmm/cpu/features/cpu_features.h"

enum { CPU_VENDOR_SIZE = 13 };

// A property that is empty or 0 is unknown, or any value will do.
struct cpu_profile {
    char vendor[CPU_VENDOR_SIZE]; // as in CPUID: "GenuineIntel"
    uint32_t address_bits;        // width of physical addresses
    uint32_t tsc_khz;             // 0 for a host that can scale its TSC
    struct cpu_feature_set features;
};

enum cpu_fit {
    CPU_FITS,
    CPU_OTHER_VENDOR,
    CPU_LACKS_FEATURE,
    CPU_NARROW_ADDRESSES,
    CPU_OTHER_FREQUENCY,
};

// Returns the first reason why the host can't run the guest, or CPU_FITS.
enum cpu_fit cpu_profile_compare(const struct cpu_profile *guest, const struct cpu_profile *host);
// Returns the first feature that the guest needs and the host doesn't have, or NULL if only bits
// without a name are missing, or none.
const struct cpu_feature *cpu_profile_missing_feature(const struct cpu_profile *guest,
                                                      const struct cpu_profile *host);
