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
    bool dispensable;
} msr_ranges[] = {
    {0x11, 0x12, "kvmclock", false},
    {0x3b, 0x3b, "TSC_ADJUST", false},
    {0x48, 0x48, "SPEC_CTRL", false},
    {0x122, 0x122, "TSX_CTRL", false},
    {0x140, 0x140, "MISC_FEATURES_ENABLES", false},
    {0x174, 0x176, "SYSENTER", false},
    {0x1a0, 0x1a0, "MISC_ENABLE", false},
    {0x1d9, 0x1d9, "DEBUGCTL", false},
    {0x200, 0x26f, "MTRR", false},
    {0x277, 0x277, "PAT", false},
    {0x2ff, 0x2ff, "MTRR_DEF_TYPE", false},
    {0x6a0, 0x6a8, "CET", false},
    {0x6e0, 0x6e0, "TSC_DEADLINE", false},
    {0xd90, 0xd90, "BNDCFGS", false},
    {0xda0, 0xda0, "XSS", false},
    {0x4b564d00, 0x4b564d01, "kvmclock", false},
    {0x4b564d03, 0x4b564d03, "KVM_STEAL_TIME", false},
    {0x4b564d04, 0x4b564d04, "KVM_PV_EOI_EN", false},
    {0xc0000081, 0xc0000084, "SYSCALL", false},
    {0xc0000102, 0xc0000102, "KERNEL_GS_BASE", false},
    {0xc0000103, 0xc0000103, "TSC_AUX", false},
    {0xc001011f, 0xc001011f, "VIRT_SPEC_CTRL", false},
    {0xc0011029, 0xc0011029, "DE_CFG", false},
    // These describe the host, so this host's own values are right.
    {0x8b, 0x8b, "UCODE_REV", true},
    {0xce, 0xce, "PLATFORM_INFO", true},
    {0x10a, 0x10a, "ARCH_CAPABILITIES", true}, // cpuid_check() compares it
    {0xc0010140, 0xc0010141, "OSVW", true},
    // KVM lists these for features that ferry's guests don't get.
    {0x34, 0x34, "SMI_COUNT", true},
    {0x3a, 0x3a, "FEAT_CTL", true},
    {0x9e, 0x9e, "SMBASE", true},
    {0xc1, 0xc8, "performance counters", true},
    {0x17a, 0x17b, "machine checks", true},
    {0x186, 0x18d, "performance counters", true},
    {0x1fc, 0x1fc, "POWER_CTL", true},
    {0x309, 0x3f7, "performance counters", true},
    {0x400, 0x47f, "machine checks", true},
    {0x480, 0x493, "VMX", true},
    {0x40000000, 0x400001ff, "Hyper-V", true},
    {0x4b564d05, 0x4b564d05, "KVM_POLL_CONTROL", true},
    {0xc0000104, 0xc0000104, "SVM", true},
    {0xc0000300, 0xc0000303, "performance counters", true},
    {0xc0010000, 0xc0010007, "performance counters", true},
    {0xc0010015, 0xc0010015, "HWCR", true},
    {0xc0010114, 0xc0010117, "SVM", true},
    {0xc0010200, 0xc001020b, "performance counters", true},
    {0, UINT32_MAX, "unknown to ferry", false},
};

int msr_check_refused(int vcpu_fd, uint32_t index, uint64_t value, struct error *err)
{
    // An MSR that this host doesn't have counts as 0, which is the value of a feature that is off.
    uint64_t present;
    msr_read(vcpu_fd, index, &present);
    if (present == value)
        return 0;
    const struct msr_range *range = msr_ranges;
    while (index < range->first || index > range->last)
        range++;
    if (!range->dispensable)
        return error_set(err, ENOTSUP,
                         "KVM rejected value 0x%" PRIx64
                         " for guest MSR 0x%x (%s). Use a host whose CPU and kernel are at least "
                         "as recent as the previous host's",
                         value, index, range->name);
    log_debug("skipping optional MSR 0x%x (%s): rejected by KVM", index, range->name);
    return 0;
}
