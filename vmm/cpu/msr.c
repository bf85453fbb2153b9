#include "vmm/cpu/msr.h"

#include <inttypes.h>
#include <linux/kvm.h>
#include <sys/ioctl.h>

#include "base/log.h"

static int msr_access(int fd, unsigned long request, uint32_t index, uint64_t *value)
{
    union {
        struct kvm_msrs msrs;
        uint8_t buffer[sizeof(struct kvm_msrs) + sizeof(struct kvm_msr_entry)];
    } one = {.msrs = {.nmsrs = 1}};
    one.msrs.entries[0] = (struct kvm_msr_entry){.index = index, .data = *value};
    if (ioctl(fd, request, &one) != 1)
        return -EIO;
    *value = one.msrs.entries[0].data;
    return 0;
}

int msr_read(int fd, uint32_t index, uint64_t *value)
{
    *value = 0;
    return msr_access(fd, KVM_GET_MSRS, index, value);
}

int msr_write(int vcpu_fd, uint32_t index, uint64_t value)
{
    return msr_access(vcpu_fd, KVM_SET_MSRS, index, &value);
}

static const struct msr_range {
    uint32_t first, last;
    char name[27];
    enum { MSR_NEEDED, MSR_FOR_NESTING, MSR_DISPENSABLE } need;
} msr_ranges[] = {
    {0x11, 0x12, "kvmclock", MSR_NEEDED},
    {0x3b, 0x3b, "TSC_ADJUST", MSR_NEEDED},
    {0x48, 0x48, "SPEC_CTRL", MSR_NEEDED},
    {0x122, 0x122, "TSX_CTRL", MSR_NEEDED},
    {0x140, 0x140, "MISC_FEATURES_ENABLES", MSR_NEEDED},
    {0x174, 0x176, "SYSENTER", MSR_NEEDED},
    {0x1a0, 0x1a0, "MISC_ENABLE", MSR_NEEDED},
    {0x1d9, 0x1d9, "DEBUGCTL", MSR_NEEDED},
    {0x200, 0x26f, "MTRR", MSR_NEEDED},
    {0x277, 0x277, "PAT", MSR_NEEDED},
    {0x2ff, 0x2ff, "MTRR_DEF_TYPE", MSR_NEEDED},
    {0x6a0, 0x6a8, "CET", MSR_NEEDED},
    {0x6e0, 0x6e0, "TSC_DEADLINE", MSR_NEEDED},
    {0xd90, 0xd90, "BNDCFGS", MSR_NEEDED},
    {0xda0, 0xda0, "XSS", MSR_NEEDED},
    {0x4b564d00, 0x4b564d01, "kvmclock", MSR_NEEDED},
    {0x4b564d03, 0x4b564d03, "KVM_STEAL_TIME", MSR_NEEDED},
    {0xc0000081, 0xc0000084, "SYSCALL", MSR_NEEDED},
    {0xc0000102, 0xc0000102, "KERNEL_GS_BASE", MSR_NEEDED},
    {0xc0000103, 0xc0000103, "TSC_AUX", MSR_NEEDED},
    {0xc001011f, 0xc001011f, "VIRT_SPEC_CTRL", MSR_NEEDED},
    {0xc0011029, 0xc0011029, "DE_CFG", MSR_NEEDED},
    // These only matter to a guest that is a hypervisor.
    {0x3a, 0x3a, "FEAT_CTL", MSR_FOR_NESTING},
    {0x480, 0x493, "VMX", MSR_FOR_NESTING},
    {0xc0000104, 0xc0000104, "SVM", MSR_FOR_NESTING},
    {0xc0010114, 0xc0010117, "SVM", MSR_FOR_NESTING},
    // KVM rejects an address that has been unplugged. Without this MSR, a guest uses ordinary EOIs.
    {0x4b564d04, 0x4b564d04, "KVM_PV_EOI_EN", MSR_DISPENSABLE},
    // These describe the host, so this host's own values are right.
    {0x8b, 0x8b, "UCODE_REV", MSR_DISPENSABLE},
    {0xce, 0xce, "PLATFORM_INFO", MSR_DISPENSABLE},
    {0x10a, 0x10a, "ARCH_CAPABILITIES", MSR_DISPENSABLE}, // cpuid_check() compares it
    {0xc0010140, 0xc0010141, "OSVW", MSR_DISPENSABLE},
    // KVM lists these for features that ferry's guests don't get.
    {0x34, 0x34, "SMI_COUNT", MSR_DISPENSABLE},
    {0x9e, 0x9e, "SMBASE", MSR_DISPENSABLE},
    {0xc1, 0xc8, "performance counters", MSR_DISPENSABLE},
    {0x17a, 0x17b, "machine checks", MSR_DISPENSABLE},
    {0x186, 0x18d, "performance counters", MSR_DISPENSABLE},
    {0x1fc, 0x1fc, "POWER_CTL", MSR_DISPENSABLE},
    {0x309, 0x3f7, "performance counters", MSR_DISPENSABLE},
    {0x400, 0x47f, "machine checks", MSR_DISPENSABLE},
    {0x40000000, 0x400001ff, "Hyper-V", MSR_DISPENSABLE},
    {0x4b564d05, 0x4b564d05, "KVM_POLL_CONTROL", MSR_DISPENSABLE},
    {0xc0000300, 0xc0000303, "performance counters", MSR_DISPENSABLE},
    {0xc0010000, 0xc0010007, "performance counters", MSR_DISPENSABLE},
    {0xc0010015, 0xc0010015, "HWCR", MSR_DISPENSABLE},
    {0xc0010200, 0xc001020b, "performance counters", MSR_DISPENSABLE},
    {0, UINT32_MAX, "unknown to ferry", MSR_NEEDED},
};

int msr_check_refused(int vcpu_fd, uint32_t index, uint64_t value, bool is_nested,
                      struct error *err)
{
    // An MSR that this host doesn't have counts as 0, which is the value of a feature that is off.
    uint64_t present;
    msr_read(vcpu_fd, index, &present);
    if (present == value)
        return 0;
    const struct msr_range *range = msr_ranges;
    while (index < range->first || index > range->last)
        range++;
    if (range->need == MSR_NEEDED || (range->need == MSR_FOR_NESTING && is_nested))
        return error_set(err, ENOTSUP,
                         "KVM rejected value 0x%" PRIx64
                         " for guest MSR 0x%x (%s). Use a host whose CPU and kernel are at least "
                         "as recent as the previous host's",
                         value, index, range->name);
    log_debug("skipping optional MSR 0x%x (%s): rejected by KVM", index, range->name);
    return 0;
}
