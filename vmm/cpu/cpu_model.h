// CPU models choose the CPUID features of a machine.
//
//   MODEL[,+FEATURE|,-FEATURE]...   MODEL = host | x86-64-v2 | x86-64-v3 | x86-64-v4
//
// `host` has everything that KVM supports on this host. The levels are those of the x86-64 psABI.
// They are the same on every host that supports them, so a machine can migrate between such hosts.
//
// Some features are always off, because a guest cannot use them here or they cannot be migrated:
// SVM, VMX, PMU, SGX, processor trace, AMX, and protection keys for supervisor pages.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/error.h"

enum cpuid_register { CPUID_EAX, CPUID_EBX, CPUID_ECX, CPUID_EDX };

enum { CPU_MODEL_HOST_LEVEL = 255, CPU_MODEL_CHANGES_LIMIT = 64 };

struct cpu_feature {
    const char *name;
    uint32_t leaf;
    uint32_t subleaf;
    enum cpuid_register reg;
    uint8_t bit;
    // The lowest x86-64 level that has the feature; 0 = none. Features that every machine needs
    // have level 1.
    uint8_t level;
};

// All features that have a name. The last entry has none.
extern const struct cpu_feature cpu_features[];

struct cpu_model {
    uint8_t level; // 2, 3, 4, or CPU_MODEL_HOST_LEVEL
    struct {
        const struct cpu_feature *feature;
        bool on;
    } changes[CPU_MODEL_CHANGES_LIMIT];
    unsigned change_count;
};

// Parses a model. Returns 0, or -EINVAL with a message that names the unknown part.
int cpu_model_parse(const char *text, struct cpu_model *model, struct error *err);
