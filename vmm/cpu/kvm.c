#include "vmm/cpu/kvm.h"

#include <errno.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "vmm/layout.h"

static const struct {
    int capability;
    const char *name;
    const char *purpose;
} required[] = {
    {KVM_CAP_USER_MEMORY, "KVM_CAP_USER_MEMORY", "guest RAM"},
    {KVM_CAP_READONLY_MEM, "KVM_CAP_READONLY_MEM", "ROM"},
    {KVM_CAP_IRQCHIP, "KVM_CAP_IRQCHIP", "in-kernel interrupt controllers"},
    {KVM_CAP_PIT2, "KVM_CAP_PIT2", "the in-kernel timer"},
    {KVM_CAP_PIT_STATE2, "KVM_CAP_PIT_STATE2", "resetting and saving the in-kernel timer"},
    {KVM_CAP_IRQ_ROUTING, "KVM_CAP_IRQ_ROUTING", "message-signaled interrupts"},
    {KVM_CAP_IRQFD, "KVM_CAP_IRQFD", "interrupts from I/O threads"},
    {KVM_CAP_IOEVENTFD, "KVM_CAP_IOEVENTFD", "virtio doorbells"},
    {KVM_CAP_IOEVENTFD_ANY_LENGTH, "KVM_CAP_IOEVENTFD_ANY_LENGTH", "virtio doorbells"},
    {KVM_CAP_EXT_CPUID, "KVM_CAP_EXT_CPUID", "the CPU model"},
    {KVM_CAP_MP_STATE, "KVM_CAP_MP_STATE", "more than one vCPU"},
    {KVM_CAP_IMMEDIATE_EXIT, "KVM_CAP_IMMEDIATE_EXIT", "pausing a vCPU"},
    {KVM_CAP_VCPU_EVENTS, "KVM_CAP_VCPU_EVENTS", "resetting and saving vCPUs"},
    {KVM_CAP_DEBUGREGS, "KVM_CAP_DEBUGREGS", "resetting and saving vCPUs"},
    {KVM_CAP_XSAVE, "KVM_CAP_XSAVE", "resetting and saving vCPUs"},
    {KVM_CAP_ADJUST_CLOCK, "KVM_CAP_ADJUST_CLOCK", "kvmclock"},
    {KVM_CAP_SET_TSS_ADDR, "KVM_CAP_SET_TSS_ADDR", "real mode"},
    {KVM_CAP_SET_IDENTITY_MAP_ADDR, "KVM_CAP_SET_IDENTITY_MAP_ADDR", "real mode"},
};

static int check_extension(int fd, int capability)
{
    int r = ioctl(fd, KVM_CHECK_EXTENSION, capability);
    return r < 0 ? 0 : r;
}

int kvm_check(struct kvm *kvm, int kvm_fd, struct error *err)
{
    *kvm = (struct kvm){.fd = kvm_fd, .vm_fd = -1};
    int version = ioctl(kvm_fd, KVM_GET_API_VERSION, 0);
    if (version < 0)
        return error_set_errno(err, errno,
                               "cannot get the KVM API version (is /dev/kvm a KVM device?)");
    if (version != KVM_API_VERSION)
        return error_set(err, ENOTSUP, "unsupported KVM API version %d (expected %d)", version,
                         KVM_API_VERSION);
    for (size_t i = 0; i < sizeof(required) / sizeof(required[0]); i++) {
        if (check_extension(kvm_fd, required[i].capability) == 0)
            return error_set(
                err, ENOTSUP,
                "KVM on this host doesn't support %s (required for %s). Try a newer kernel",
                required[i].name, required[i].purpose);
    }
    int run_size = ioctl(kvm_fd, KVM_GET_VCPU_MMAP_SIZE, 0);
    if (run_size < 0)
        return error_set_errno(err, errno, "cannot get the vCPU mmap size from KVM");
    if (run_size < (int)sizeof(struct kvm_run))
        return error_set(err, ENOTSUP, "KVM's vCPU mmap size is too small (%d bytes)", run_size);
    kvm->run_size = (size_t)run_size;
    kvm->msrs.count = KVM_MSRS_LIMIT;
    if (ioctl(kvm_fd, KVM_GET_MSR_INDEX_LIST, &kvm->msrs) < 0)
        return error_set_errno(err, errno, "cannot get the MSR list from KVM");
    int vcpus = check_extension(kvm_fd, KVM_CAP_MAX_VCPUS);
    int slots = check_extension(kvm_fd, KVM_CAP_NR_MEMSLOTS);
    kvm->abilities = (struct kvm_abilities){
        .tsc_deadline = check_extension(kvm_fd, KVM_CAP_TSC_DEADLINE_TIMER),
        .binary_stats = check_extension(kvm_fd, KVM_CAP_BINARY_STATS_FD),
        .kvmclock_ctrl = check_extension(kvm_fd, KVM_CAP_KVMCLOCK_CTRL),
        .xcrs = check_extension(kvm_fd, KVM_CAP_XCRS),
        .tsc_control = check_extension(kvm_fd, KVM_CAP_TSC_CONTROL),
        .vcpus = vcpus > 0 ? (uint32_t)vcpus : 4, // the documented default for an old KVM
        .slots = slots > 0 ? (uint32_t)slots : 32,
    };
    return 0;
}

int kvm_vm_ioctl(const struct kvm *kvm, unsigned long request, void *argument)
{
    int r;
    do {
        r = ioctl(kvm->vm_fd, request, argument);
    } while (r < 0 && errno == EINTR);
    return r < 0 ? -errno : r;
}

// Reads the size from the VM, because /dev/kvm does not report how many bytes KVM_GET_XSAVE2
// writes.
static void find_xsave_size(struct kvm *kvm)
{
    int size = check_extension(kvm->vm_fd, KVM_CAP_XSAVE2);
    kvm->abilities.xsave2 = size > 0;
    kvm->abilities.xsave_size =
        size > (int)sizeof(struct kvm_xsave) ? (uint32_t)size : sizeof(struct kvm_xsave);
}

// KVM requires this order: docs/internals/kvm.md.
int kvm_create_vm(struct kvm *kvm, uint64_t identity, struct error *err)
{
    // A signal can interrupt the creation of a VM with EINTR.
    do {
        kvm->vm_fd = ioctl(kvm->fd, KVM_CREATE_VM, 0);
    } while (kvm->vm_fd < 0 && errno == EINTR);
    if (kvm->vm_fd < 0)
        return error_set_errno(err, errno, "cannot create a VM");
    find_xsave_size(kvm);
    int r = kvm_vm_ioctl(kvm, KVM_SET_IDENTITY_MAP_ADDR, &identity);
    if (r == 0)
        r = kvm_vm_ioctl(kvm, KVM_SET_TSS_ADDR, (void *)(identity + LAYOUT_KVM_IDENTITY_SIZE));
    if (r < 0) {
        kvm_close(kvm);
        return error_set_errno(err, -r, "cannot reserve KVM's private pages");
    }
    return 0;
}

int kvm_create_chips(const struct kvm *kvm, struct error *err)
{
    struct kvm_pit_config pit = {.flags = KVM_PIT_SPEAKER_DUMMY};
    int r = kvm_vm_ioctl(kvm, KVM_CREATE_IRQCHIP, NULL);
    if (r == 0)
        r = kvm_vm_ioctl(kvm, KVM_CREATE_PIT2, &pit);
    return r < 0 ? error_set_errno(err, -r, "cannot create the interrupt controllers and timer")
                 : 0;
}

void kvm_close(struct kvm *kvm)
{
    descriptor_close(&kvm->vm_fd);
}

int kvm_set_slot(const struct kvm *kvm, uint32_t slot, uint32_t flags, uint64_t gpa, void *hva,
                 uint64_t size)
{
    struct kvm_userspace_memory_region region = {
        .slot = slot,
        .flags = flags,
        .guest_phys_addr = gpa,
        .memory_size = size,
        .userspace_addr = (uintptr_t)hva,
    };
    return kvm_vm_ioctl(kvm, KVM_SET_USER_MEMORY_REGION, &region);
}

uint32_t kvm_get_tsc_khz(int vcpu_fd)
{
    int khz = ioctl(vcpu_fd, KVM_GET_TSC_KHZ, 0);
    return khz > 0 ? (uint32_t)khz : 0;
}
