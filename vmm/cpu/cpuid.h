// The CPUID table of a vCPU (Intel SDM vol. 2, CPUID; AMD APM vol. 3, appendix E).
//
// The table is a pure function of KVM's supported features, the CPU model and the number of vCPUs,
// so it can be tested without KVM. Topology: one package, one core for each vCPU, one thread for
// each core. The APIC ID is the vCPU's index. The leaves 1, 4, 0xb, 0x80000008, 0x8000001d and
// 0x8000001e must agree on this.
#pragma once

#include <linux/kvm.h>
#include <stdint.h>

#include "base/error.h"
#include "vmm/cpu/cpu_model.h"
#include "vmm/cpu/kvm.h"

enum { CPUID_ENTRIES_LIMIT = 256, CPUID_VMX_MSRS = 12 };

struct cpuid_table {
    // Two properties of a processor that are not in CPUID. Old snapshots describe neither.
    bool knows_arch_capabilities;
    uint64_t arch_capabilities;   // the MSR
    uint32_t tsc_khz;             // 0: unknown, or any
    uint64_t vmx[CPUID_VMX_MSRS]; // capability MSRs (nested.h); zeroes without VMX
    uint32_t count;
    struct kvm_cpuid_entry2 entries[CPUID_ENTRIES_LIMIT];
};

enum nesting { NESTING_NONE, NESTING_VMX, NESTING_SVM };
// Returns the virtualization extension that a table offers. The table may be hostile.
enum nesting cpuid_nesting(const struct cpuid_table *table);

// Reads what this host's KVM supports (KVM_GET_SUPPORTED_CPUID).
int cpuid_get_supported(int kvm_fd, struct cpuid_table *table, struct error *err);
// Removes the paravirtual features that need hypercalls, in which a guest would hang for ever on a
// KVM that emulates ring 0.
void cpuid_remove_hypercalls(struct cpuid_table *supported);
// What KVM supports or emulates on a host, including features that have no name.
struct cpu_feature_set cpuid_offered_features(const struct cpuid_table *supported,
                                              bool tsc_deadline);
// Finds a host's best model that has a level as its base.
void cpuid_best_model(const struct cpuid_table *supported, bool tsc_deadline,
                      struct cpu_model *model);
// Gives a level without phys-bits= addresses that are wide enough for RAM up to `ram_end`.
void cpuid_widen_model(const struct cpuid_table *supported, uint64_t ram_end,
                       struct cpu_model *model);
// Returns -ERANGE with a message if the guest couldn't address RAM up to `ram_end`.
int cpuid_check_ram(const struct cpuid_table *table, uint64_t ram_end, struct error *err);

// Sets the CPUID of a vCPU. Call it before setting registers, because KVM checks them against the
// CPUID.
int cpuid_set(int vcpu_fd, const struct cpuid_table *table);
// Builds the table that all vCPUs share, without the APIC ID. Returns -ENOTSUP with a message that
// names the feature if the model has a feature that the host doesn't support.
int cpuid_build(const struct cpuid_table *supported, const struct cpu_model *model, unsigned cpus,
                bool tsc_deadline, struct cpuid_table *table, struct error *err);
// Sets the APIC ID in all leaves that contain it.
void cpuid_set_apic_id(struct cpuid_table *table, uint32_t apic_id);

// Checks whether this host can run a machine whose CPUID table `wanted` comes from another host.
// Compares vendor, features, immunities, XSAVE layout, address width, and the TSC's frequency if
// both tables have one. Returns 0, or -ENOTSUP with a message that names what is missing.
int cpuid_check(const struct cpuid_table *wanted, const struct cpuid_table *supported,
                bool tsc_deadline, struct error *err);
// Changes the model from which `wanted` was built, so that cpuid_check() would accept a machine
// with it. Returns false if no model would do, because the vendors differ.
bool cpuid_reduce_model(const struct cpuid_table *wanted, const struct cpuid_table *supported,
                        bool tsc_deadline, struct cpu_model *model);
// The width of the physical addresses at which a guest can have memory. Nested paging may limit it.
uint32_t cpuid_mappable_bits(const struct cpuid_table *table);
