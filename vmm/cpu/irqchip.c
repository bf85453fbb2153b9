#include "vmm/cpu/irqchip.h"

static const struct {
    uint32_t id;
    const char *name;
} chips[3] = {
    {KVM_IRQCHIP_PIC_MASTER, "first PIC"},
    {KVM_IRQCHIP_PIC_SLAVE, "second PIC"},
    {KVM_IRQCHIP_IOAPIC, "IOAPIC"},
};

int irqchip_state_get(struct irqchip_state *state, const struct kvm *kvm, struct error *err)
{
    for (unsigned i = 0; i < 3; i++) {
        state->chips[i] = (struct kvm_irqchip){.chip_id = chips[i].id};
        int r = kvm_vm_ioctl(kvm, KVM_GET_IRQCHIP, &state->chips[i]);
        if (r < 0)
            return error_set_errno(err, -r, "cannot read the %s state", chips[i].name);
    }
    int r = kvm_vm_ioctl(kvm, KVM_GET_PIT2, &state->pit);
    return r < 0 ? error_set_errno(err, -r, "cannot read the PIT state") : 0;
}

int irqchip_state_put(const struct irqchip_state *state, const struct kvm *kvm, struct error *err)
{
    for (unsigned i = 0; i < 3; i++) {
        struct kvm_irqchip chip = state->chips[i];
        int r = kvm_vm_ioctl(kvm, KVM_SET_IRQCHIP, &chip);
        if (r < 0)
            return error_set_errno(err, -r, "cannot set the %s state", chips[i].name);
    }
    struct kvm_pit_state2 pit = state->pit;
    int r = kvm_vm_ioctl(kvm, KVM_SET_PIT2, &pit);
    return r < 0 ? error_set_errno(err, -r, "cannot set the PIT state") : 0;
}
