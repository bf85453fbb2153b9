// What the stand-in's vCPUs say of themselves: CPUID, and the machine-specific registers (MSRs)
// that KVM keeps.
#include <errno.h>
#include <string.h>
#include <time.h>

#include "tests/lib/kvm/machine.h"

// A processor of level x86-64-v3, as ferry's CPU models want one. What its guests execute is less:
// x86.c.
static const struct kvm_cpuid_entry2 cpuid_table[] = {
    {.function = 0,
     .eax = 0xd,
     .ebx = 0x68747541,
     .ecx = 0x444d4163,
     .edx = 0x69746e65}, // AuthenticAMD
    {.function = 1, .eax = 0x00800f12, .ebx = 0x00010800, .ecx = 0xf6f83203, .edx = 0x178bfbff},
    {.function = 7, .flags = KVM_CPUID_FLAG_SIGNIFCANT_INDEX, .ebx = 0x001003ab},
    {.function = 0xd, .flags = KVM_CPUID_FLAG_SIGNIFCANT_INDEX, .eax = 7, .ebx = 832, .ecx = 832},
    {.function = 0xd, .index = 1, .flags = KVM_CPUID_FLAG_SIGNIFCANT_INDEX, .eax = 7, .ebx = 832},
    {.function = 0xd, .index = 2, .flags = KVM_CPUID_FLAG_SIGNIFCANT_INDEX, .eax = 256, .ebx = 576},
    {.function = 0x40000000,
     .eax = 0x40000001,
     .ebx = 0x4b4d564b,
     .ecx = 0x564b4d56,
     .edx = 0x4d}, // KVMKVMKVM
    {.function = 0x40000001,
     .eax = 1u << 24 | 1 << 5 | 1 << 3 | 1 << 0}, // kvmclock, which is stable; steal time
    {.function = 0x80000000,
     .eax = 0x80000008,
     .ebx = 0x68747541,
     .ecx = 0x444d4163,
     .edx = 0x69746e65},
    {.function = 0x80000001, .eax = 0x00800f12, .ecx = 0x000001f3, .edx = 0x2fd3fbff},
    {.function = 0x80000007, .edx = 0x100},
    {.function = 0x80000008, .eax = 0x3028},
};

int cpuid_supported(struct kvm_cpuid2 *to)
{
    enum { COUNT = sizeof(cpuid_table) / sizeof(cpuid_table[0]) };
    if (to->nent < COUNT)
        return -E2BIG;
    to->nent = COUNT;
    memcpy(to->entries, cpuid_table, sizeof(cpuid_table));
    return 0;
}

void cpuid_get(const struct vcpu *v, uint32_t leaf, uint32_t subleaf, uint32_t registers[4])
{
    memset(registers, 0, 4 * sizeof(registers[0]));
    for (unsigned i = 0; i < v->cpuid_count; i++) {
        const struct kvm_cpuid_entry2 *e = &v->cpuid[i];
        if (e->function != leaf ||
            (e->flags & KVM_CPUID_FLAG_SIGNIFCANT_INDEX && e->index != subleaf))
            continue;
        memcpy(registers, (const uint32_t[]){e->eax, e->ebx, e->ecx, e->edx},
               4 * sizeof(registers[0]));
        return;
    }
}

// ---- machine-specific registers ----

enum {
    MSR_TSC = 0x10,
    MSR_APIC_BASE = 0x1b,
    MSR_DEADLINE = 0x6e0,
    MSR_X2APIC = 0x800,
    MSR_X2APIC_END = 0x8ff,
    MSR_KVM_CLOCK = 0x4b564d01,
    MSR_KVM_CLOCK_OLD = 0x12,
};
#define MSR_EFER    0xc0000080
#define MSR_FS_BASE 0xc0000100
#define MSR_GS_BASE 0xc0000101

static const struct {
    uint32_t index;
    bool listed; // by KVM_GET_MSR_INDEX_LIST, which names no MTRR, and what is in kvm_sregs neither
    uint64_t reset;
} msr_table[] = {
    {MSR_TSC, true, 0},       {0x3b, true, 0}, // TSC_ADJUST
    {0xfe, false, 0x508},                      // MTRRs: eight, fixed ones, write-combining
    {0x174, true, 0},                          // SYSENTER
    {0x175, true, 0},         {0x176, true, 0},
    {0x1a0, true, 1}, // MISC_ENABLE
    {0x200, false, 0},        {0x201, false, 0},
    {0x202, false, 0},        {0x203, false, 0},
    {0x204, false, 0},        {0x205, false, 0},
    {0x206, false, 0},        {0x207, false, 0},
    {0x208, false, 0},        {0x209, false, 0},
    {0x20a, false, 0},        {0x20b, false, 0},
    {0x20c, false, 0},        {0x20d, false, 0},
    {0x20e, false, 0},        {0x20f, false, 0},
    {0x250, false, 0},        {0x258, false, 0},
    {0x259, false, 0},        {0x268, false, 0},
    {0x269, false, 0},        {0x26a, false, 0},
    {0x26b, false, 0},        {0x26c, false, 0},
    {0x26d, false, 0},        {0x26e, false, 0},
    {0x26f, false, 0},        {0x277, true, 0x0007040600070406}, // PAT
    {0x2ff, false, 0},        {MSR_DEADLINE, true, 0},
    {0x4b564d00, true, 0},                           // kvmclock: wall clock, time
    {MSR_KVM_CLOCK, true, 0}, {0x4b564d03, true, 0}, // steal time
    {0xc0000081, true, 0},                           // STAR, LSTAR, CSTAR, SYSCALL_MASK
    {0xc0000082, true, 0},    {0xc0000083, true, 0},
    {0xc0000084, true, 0},    {0xc0000102, true, 0}, // KERNEL_GS_BASE
    {0xc0000103, true, 0},                           // TSC_AUX
};
enum { MSR_COUNT = sizeof(msr_table) / sizeof(msr_table[0]) };
_Static_assert((int)MSR_COUNT <= (int)MSRS, "machine.h");

int msr_list(struct kvm_msr_list *to)
{
    uint32_t count = 0, capacity = to->nmsrs;
    for (unsigned i = 0; i < MSR_COUNT; i++) {
        if (!msr_table[i].listed)
            continue;
        if (count < capacity)
            to->indices[count] = msr_table[i].index;
        count++;
    }
    to->nmsrs = count;
    return count > capacity ? -E2BIG : 0;
}

void msrs_reset(struct vcpu *v)
{
    v->msr_count = MSR_COUNT;
    for (unsigned i = 0; i < MSR_COUNT; i++)
        v->msrs[i] =
            (struct kvm_msr_entry){.index = msr_table[i].index, .data = msr_table[i].reset};
}

static uint64_t *kept(struct vcpu *v, uint32_t index)
{
    if (index == MSR_APIC_BASE)
        return (uint64_t *)&v->sregs.apic_base;
    if (index == MSR_EFER)
        return (uint64_t *)&v->sregs.efer;
    if (index == MSR_FS_BASE)
        return (uint64_t *)&v->sregs.fs.base;
    if (index == MSR_GS_BASE)
        return (uint64_t *)&v->sregs.gs.base;
    for (unsigned i = 0; i < v->msr_count; i++)
        if (v->msrs[i].index == index)
            return (uint64_t *)&v->msrs[i].data;
    return NULL;
}

bool msr_get(struct vcpu *v, uint32_t index, uint64_t *value)
{
    const uint64_t *from = kept(v, index);
    if (index >= MSR_X2APIC && index <= MSR_X2APIC_END)
        *value = apic_read(v, (index - MSR_X2APIC) << 4);
    else if (index == MSR_TSC)
        *value = guest_tsc(v);
    else if (index == MSR_DEADLINE)
        *value = apic_deadline(v);
    else if (from)
        *value = *from;
    return from || (index >= MSR_X2APIC && index <= MSR_X2APIC_END);
}

bool msr_set(struct vcpu *v, uint32_t index, uint64_t value)
{
    uint64_t *to = kept(v, index);
    if (index >= MSR_X2APIC && index <= MSR_X2APIC_END) {
        apic_write(v, (index - MSR_X2APIC) << 4, value);
        return true;
    }
    if (!to)
        return false;
    if (index == MSR_DEADLINE)
        apic_set_deadline(v, value);
    else if (index == MSR_TSC)
        v->tsc_offset = value - host_ns();
    else
        *to = value;
    if (index == MSR_TSC || index == MSR_KVM_CLOCK)
        atomic_store(&v->clock_is_old, true);
    return true;
}

// ---- time ----

uint64_t host_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * 1000000000 + (uint64_t)now.tv_nsec;
}

// Documentation/virt/kvm/x86/msr.rst: MSR_KVM_SYSTEM_TIME_NEW.
struct clock_record {
    uint32_t version, pad;
    uint64_t tsc, ns;
    uint32_t multiplier;
    int8_t shift;
    uint8_t flags, pad_end[2];
};

void clock_write(struct vcpu *v)
{
    atomic_store(&v->clock_is_old, false);
    uint64_t where = *kept(v, MSR_KVM_CLOCK), now = host_ns();
    struct slot *slot =
        where & 1 ? memory_slot(v, where & ~UINT64_C(1), sizeof(struct clock_record)) : NULL;
    if (!slot || slot->read_only)
        return;
    struct clock_record *to = (void *)(slot->hva + ((where & ~UINT64_C(1)) - slot->gpa));
    // A cycle is a nanosecond: twice the cycles, times one half. Odd versions are being written.
    const struct clock_record record = {.version = (to->version | 1) + 1,
                                        .tsc = now + v->tsc_offset,
                                        .ns = now + (uint64_t)v->vm->clock_offset,
                                        .multiplier = 0x80000000,
                                        .shift = 1,
                                        .flags = 1};
    *to = record;
    memory_written(v, slot, where & ~UINT64_C(1), sizeof(record));
}
