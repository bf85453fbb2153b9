// The state of a vCPU in KVM, as one value that can be saved and restored.
#pragma once

#include <linux/kvm.h>
#include <stdint.h>

#include "base/bytes.h"
#include "base/error.h"
#include "vmm/cpu/kvm.h"
#include "vmm/cpu/msr.h"

struct vcpu_state {
    struct kvm_regs regs;
    struct kvm_sregs sregs;
    struct kvm_xcrs xcrs;
    struct kvm_lapic_state lapic;
    struct kvm_vcpu_events events;
    struct kvm_debugregs debug;
    struct kvm_mp_state mp;
    struct kvm_xsave *xsave; // abilities.xsave_size bytes
    struct kvm_msrs *msrs;   // those that KVM lists and some others, if KVM lets ferry read them
    struct kvm_nested_state *nested; // NULL without nested virtualization
    uint64_t steal_ns; // steal time that ferry caused; kept by the machine, not by KVM
};

// Reads the state of a vCPU that is not running. Frees what the struct held before, so it must
// start zeroed. Leaves out MSRs that KVM lists but refuses to read.
int vcpu_state_get(struct vcpu_state *state, const struct kvm *kvm, int vcpu_fd, struct error *err);
// Writes the state to a vCPU. The TSC must be correct before, because this call arms the deadline
// timer. If KVM refuses an MSR that the guest needs, this fails with -ENOTSUP, unless the state is
// the vCPU's own from its power-on (`is_reset`). Fails with -EPROTO unless the state and the VM
// agree on nested virtualization.
int vcpu_state_put(const struct vcpu_state *state, const struct kvm *kvm, int vcpu_fd,
                   bool is_reset, struct error *err);
void vcpu_state_free(struct vcpu_state *state);
// Removes MSR `index` from the state, so that restoring the state does not change this MSR.
void vcpu_state_forget_msr(struct vcpu_state *state, uint32_t index);

// Writes the state as bytes (docs/reference/state-format.md, "vcpu"). `xsave_size` is
// abilities.xsave_size of this host. The state must have an XSAVE area and MSRs. The writer records
// failures.
void vcpu_state_save(const struct vcpu_state *state, size_t xsave_size, struct byte_writer *w);
// Reads the state from a source that may be hostile. Returns 0 or -errno with a message. Frees what
// the struct held before, so it must start zeroed.
int vcpu_state_load(struct vcpu_state *state, size_t xsave_size, struct byte_reader *r,
                    struct error *err);
