// Features of KVM's paravirtual CPUID leaves (Linux, Documentation/virt/kvm/x86/cpuid.rst and
// msr.rst).
#pragma once

#include <stdbool.h>
#include <stdint.h>

bool kvm_present(void);

// Return the TSC's frequency, from the timing leaf (0x40000010) or from the clock's scale, or 0 if
// KVM doesn't offer it.
uint64_t kvm_tsc_hz(void);
uint64_t kvm_clock_tsc_hz(void);

// Enables kvmclock on this vCPU, if it isn't enabled yet. Returns false if KVM doesn't offer it.
bool kvm_clock_start(void);
uint64_t kvm_clock_ns(void);
// Returns the Unix time at which kvm_clock_ns() was 0.
uint64_t kvm_clock_epoch_ns(void);

// kvm_steal_start() enables the steal-time record of this vCPU, or returns false if KVM doesn't
// offer it. kvm_steal_ns() returns the steal time since then, in ns.
bool kvm_steal_start(void);
uint64_t kvm_steal_ns(void);

// Points this vCPU's paravirtual EOI flag at a physical address, if KVM offers that feature.
void kvm_eoi_start(uint64_t address);
