// The CPU features that guests can get. This is an allow list: a feature is here only if it has no
// state, or if vmm/cpu/vcpu_state.h saves and restores all of its state. A feature that KVM learns
// later stays hidden until somebody has checked that. docs/reference/processors.md lists what is
// left out on purpose.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

// The registers that are lists of features: those of CPUID by leaf and subleaf, and one MSR.
enum cpu_word {
    CPU_1_EDX,
    CPU_1_ECX,
    CPU_6_EAX,
    CPU_7_EBX,
    CPU_7_ECX,
    CPU_7_EDX,
    CPU_7_1_EAX,
    CPU_7_1_EDX,
    CPU_7_2_EDX,
    CPU_D_1_EAX,
    CPU_KVM_EAX,
    CPU_EXT_1_EDX,
    CPU_EXT_1_ECX,
    CPU_EXT_7_EDX,
    CPU_EXT_8_EBX,
    CPU_EXT_21_EAX,
    CPU_EXT_21_ECX,
    CPU_EXT_A_EDX,
    CPU_ARCH_CAPABILITIES, // the MSR, which says to which attacks a processor is immune
    CPU_SYNTHETIC,         // not a register: features whose CPUID bit depends on the vendor
    CPU_WORDS
};

#define CPU_FEATURE_NESTED "nested" // VMX or SVM

enum cpu_feature_kind {
    CPU_EXTRA, // in no level
    CPU_BASIC, // every ordinary KVM host has it, and a model gets it from its host unless it
               // removes it
    CPU_V2,    // the levels of the x86-64 psABI, whose numbers these are
    CPU_V3,
    CPU_V4,
    CPU_UNSTABLE, // updates of a host can take it away, so a common model omits it
    CPU_HINT,     // nothing breaks on a host that differs
    CPU_WEAKNESS, // warns the guest: any host can show it, and an affected host must
    CPU_NESTED,   // only a model with +nested has it, and inherits it from its host
};

struct cpu_feature {
    char name[22]; // as in Linux; not a pointer, which each process would have to relocate
    uint8_t word;  // enum cpu_word
    uint8_t bit;
    uint8_t kind; // enum cpu_feature_kind
};

// The last entry has an empty name.
extern const struct cpu_feature cpu_features[];

struct cpu_feature_set {
    uint64_t words[CPU_WORDS];
};

// Finds a feature by the first `length` characters of `name`. Returns NULL if there is none.
const struct cpu_feature *cpu_feature_find(const char *name, size_t length);
bool cpu_feature_is_in(const struct cpu_feature *feature, const struct cpu_feature_set *set);
void cpu_feature_put(const struct cpu_feature *feature, struct cpu_feature_set *set, bool on);
