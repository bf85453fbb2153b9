// Nested virtualization: what KVM needs in order to run a hypervisor as a guest, and to save it
// along with its inner guests (Linux, Documentation/virt/kvm/api.rst, KVM_GET_NESTED_STATE).
// Functions that can fail return 0, or -errno with a message.
#pragma once

#include "vmm/cpu/cpuid.h"

// Sets up a VM that has no vCPUs yet, so that their state will include the nested state.
int nested_enable(struct kvm *kvm, struct error *err);
// Sets up a new vCPU whose CPUID is `table`, and does nothing unless the table has VMX. A cold
// start's first vCPU records its VMX capabilities in the table, and all other vCPUs adopt them, on
// any host. Fails with -ENOTSUP if this host can't provide them.
int nested_prepare_vcpu(int vcpu_fd, struct cpuid_table *table, struct error *err);
// Reads the state of a vCPU that isn't running, in a VM on which nested_enable() was called. The
// caller frees *state, even after a failure.
int nested_state_get(const struct kvm *kvm, int vcpu_fd, struct kvm_nested_state **state,
                     struct error *err);

// Whether the vCPU's registers belong to an inner guest. `state` may be NULL.
static inline bool nested_is_in_guest(const struct kvm_nested_state *state)
{
    return state && state->flags & KVM_STATE_NESTED_GUEST_MODE;
}
