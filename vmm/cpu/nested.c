#include "vmm/cpu/nested.h"

#include <inttypes.h>
#include <stdlib.h>
#include <sys/ioctl.h>

#include "vmm/cpu/msr.h"

// The capability MSRs that KVM can restore (Intel SDM vol. 3, appendix A); it derives the others.
// Migrations and snapshots store their values in this order.
static const struct {
    uint32_t index;
    char name[20];
} vmx_msrs[CPUID_VMX_MSRS] = {
    {0x480, "BASIC"},
    {0x485, "MISC"},
    {0x486, "CR0_FIXED0"},
    {0x488, "CR4_FIXED0"},
    {0x48a, "VMCS_ENUM"},
    {0x48b, "PROCBASED_CTLS2"},
    {0x48c, "EPT_VPID_CAP"},
    {0x48d, "TRUE_PINBASED_CTLS"},
    {0x48e, "TRUE_PROCBASED_CTLS"},
    {0x48f, "TRUE_EXIT_CTLS"},
    {0x490, "TRUE_ENTRY_CTLS"},
    {0x491, "VMFUNC"},
};

int nested_enable(struct kvm *kvm, struct error *err)
{
    // Without payloads, KVM saves a pending exception as if it had been injected, so the guest's
    // hypervisor would miss its chance to intercept it.
    struct kvm_enable_cap payloads = {.cap = KVM_CAP_EXCEPTION_PAYLOAD, .args = {1}};
    const int size = ioctl(kvm->vm_fd, KVM_CHECK_EXTENSION, KVM_CAP_NESTED_STATE);
    const int r = size < (int)sizeof(struct kvm_nested_state)
                      ? -ENOTSUP
                      : kvm_vm_ioctl(kvm, KVM_ENABLE_CAP, &payloads);
    if (r)
        return error_set_errno(err, -r, "cannot enable nested virtualization");
    kvm->nested_size = (uint32_t)size;
    return 0;
}

int nested_prepare_vcpu(int vcpu_fd, struct cpuid_table *table, struct error *err)
{
    enum { LOCKED = 1 << 0, VMX_OUTSIDE_SMX = 1 << 2 };
    if (cpuid_nesting(table) != NESTING_VMX)
        return 0;
    const bool is_first = !table->vmx[0];
    for (size_t i = 0; i < CPUID_VMX_MSRS; i++) {
        uint64_t own;
        msr_read(vcpu_fd, vmx_msrs[i].index, &own);
        if (is_first)
            table->vmx[i] = own;
        if (table->vmx[i] != own && msr_write(vcpu_fd, vmx_msrs[i].index, table->vmx[i]))
            return error_set(err, ENOTSUP,
                             "the machine uses nested virtualization features that this host "
                             "doesn't support (VMX_%s is 0x%" PRIx64 ", but 0x%" PRIx64 " here). "
                             "Use a host with the same CPU and kernel, or cold boot the machine",
                             vmx_msrs[i].name, table->vmx[i], own);
    }
    // A PC's firmware enables VMX, and some hypervisors don't start otherwise (SDM vol. 3, 24.7).
    if (msr_write(vcpu_fd, MSR_IA32_FEAT_CTL, LOCKED | VMX_OUTSIDE_SMX))
        return error_set(err, ENOTSUP, "cannot enable VMX: KVM rejected the FEAT_CTL MSR");
    return 0;
}

int nested_state_get(const struct kvm *kvm, int vcpu_fd, struct kvm_nested_state **state,
                     struct error *err)
{
    *state = calloc(1, kvm->nested_size);
    if (!*state)
        return error_set(err, ENOMEM, "out of memory");
    (*state)->size = kvm->nested_size;
    if (ioctl(vcpu_fd, KVM_GET_NESTED_STATE, *state) < 0)
        return error_set_errno(err, errno, "cannot read the vCPU's nested state");
    return 0;
}
