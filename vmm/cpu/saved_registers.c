#include "vmm/cpu/saved_registers.h"

#include <sys/param.h>

#include "vmm/cpu/nested.h"
#include "vmm/cpu/vcpu_state.h"
#include "vmm/machine_state.h"

static int saved_registers_leave_inner_guest(struct vcpu_state *vcpu, unsigned index,
                                             struct error *err)
{
    // Offsets of the host state in KVM's vmcs12, whose layout is stable, and of the save area in a
    // VMCB (AMD APM vol. 2, appendix B).
    static const struct outer_offsets {
        unsigned rip, rsp, cr3, cr4, idt;
    } vmx = {672, 664, 592, 600, 640}, svm = {0x578, 0x5d8, 0x550, 0x548, 0x488};
    const struct outer_offsets *at =
        vcpu->nested->format == KVM_STATE_NESTED_FORMAT_SVM ? &svm : &vmx;
    if (vcpu->nested->size < sizeof(*vcpu->nested) + MAX(at->rip, at->rsp) + sizeof(uint64_t))
        return error_set(err, EPROTO, "the nested state of vCPU %u is truncated", index);
    const uint8_t *saved = (const uint8_t *)(vcpu->nested + 1);
    vcpu->regs = (struct kvm_regs){.rip = bytes_get_u64(saved + at->rip),
                                   .rsp = bytes_get_u64(saved + at->rsp)};
    vcpu->sregs = (struct kvm_sregs){.cr3 = bytes_get_u64(saved + at->cr3),
                                     .cr4 = bytes_get_u64(saved + at->cr4),
                                     .idt.base = bytes_get_u64(saved + at->idt)};
    return 0;
}

int saved_registers_read(struct byte_reader state, unsigned index,
                         struct saved_registers *registers, struct error *err)
{
    struct vcpu_state vcpu = {0};
    int result = machine_state_read_vcpu(state, index, &vcpu, err);
    if (result > 0 && nested_is_in_guest(vcpu.nested))
        result = saved_registers_leave_inner_guest(&vcpu, index, err) ?: 1;
    *registers = (struct saved_registers){vcpu.regs, vcpu.sregs};
    vcpu_state_free(&vcpu);
    return result;
}
