// What the stand-in's vCPUs say of themselves: CPUID, and the machine-specific registers (MSRs)
// that KVM keeps.
#include <assert.h>
#include <errno.h>
#include <string.h>
#include <time.h>

#include "tests/lib/kvm/machine.h"

int cpuid_supported(struct kvm_cpuid2 *to)
{
    if (to->nent < recording.cpuid_count)
        return -E2BIG;
    to->nent = recording.cpuid_count;
    memcpy(to->entries, recording.cpuid, recording.cpuid_count * sizeof(recording.cpuid[0]));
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
    MSR_KVM_WALL_CLOCK = 0x4b564d00,
    MSR_KVM_CLOCK = 0x4b564d01,
    MSR_KVM_CLOCK_OLD = 0x12,
};
#define MSR_EFER    0xc0000080
#define MSR_FS_BASE 0xc0000100
#define MSR_GS_BASE 0xc0000101

enum { MSR_MTRR_CAP = 0xfe, MSR_MISC_ENABLE = 0x1a0, MSR_PAT = 0x277 };

// KVM has the MTRRs, and doesn't list them.
static const struct {
    uint32_t first, last;
} mtrrs[] = {{MSR_MTRR_CAP, MSR_MTRR_CAP},
             {0x200, 0x20f},
             {0x250, 0x250},
             {0x258, 0x259},
             {0x268, 0x26f},
             {0x2ff, 0x2ff}};

int msr_list(struct kvm_msr_list *to)
{
    uint32_t capacity = to->nmsrs;
    to->nmsrs = recording.msr_count;
    if (to->nmsrs > capacity)
        return -E2BIG;
    for (unsigned i = 0; i < recording.msr_count; i++)
        to->indices[i] = recording.msrs[i].index;
    return 0;
}

int feature_msr_list(struct kvm_msr_list *to)
{
    uint32_t capacity = to->nmsrs;
    to->nmsrs = recording.feature_msr_count;
    if (to->nmsrs > capacity)
        return -E2BIG;
    for (unsigned i = 0; i < recording.feature_msr_count; i++)
        to->indices[i] = recording.feature_msrs[i].index;
    return 0;
}

static const struct kvm_msr_entry *feature_msr_find(uint32_t index)
{
    for (unsigned i = 0; i < recording.feature_msr_count; i++)
        if (recording.feature_msrs[i].index == index)
            return &recording.feature_msrs[i];
    return NULL;
}

int feature_msrs_get(struct kvm_msrs *msrs)
{
    for (uint32_t i = 0; i < msrs->nmsrs; i++) {
        const struct kvm_msr_entry *found = feature_msr_find(msrs->entries[i].index);
        if (!found)
            return (int)i;
        msrs->entries[i].data = found->data;
    }
    return (int)msrs->nmsrs;
}

bool msr_is_refused(uint32_t index)
{
    for (unsigned i = 0; i < recording.msr_count; i++)
        if (recording.msrs[i].index == index)
            return recording.msrs[i].is_refused;
    return false;
}

static uint64_t msr_after_reset(uint32_t index)
{
    switch (index) {
    case MSR_MTRR_CAP:
        return 0x508; // eight variable ranges, the fixed ones, write-combining
    case MSR_MISC_ENABLE:
        return 1;
    case MSR_PAT:
        return 0x0007040600070406;
    default:
        return 0;
    }
}

static void msr_add(struct vcpu *v, uint32_t index)
{
    assert(v->msr_count < MSRS);
    v->msrs[v->msr_count++] =
        (struct kvm_msr_entry){.index = index, .data = msr_after_reset(index)};
}

void msrs_reset(struct vcpu *v)
{
    v->msr_count = 0;
    for (unsigned i = 0; i < recording.msr_count; i++)
        msr_add(v, recording.msrs[i].index);
    for (unsigned i = 0; i < sizeof(mtrrs) / sizeof(mtrrs[0]); i++)
        for (uint32_t index = mtrrs[i].first; index <= mtrrs[i].last; index++)
            msr_add(v, index);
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

// Documentation/virt/kvm/x86/msr.rst: MSR_KVM_WALL_CLOCK_NEW.
static void wall_clock_write(struct vcpu *v, uint64_t where)
{
    struct timespec real;
    uint64_t now;
    do { // the thread may be preempted between the two clocks
        now = host_ns();
        clock_gettime(CLOCK_REALTIME, &real);
    } while (host_ns() - now > 100000);
    uint64_t epoch = (uint64_t)real.tv_sec * 1000000000 + (uint64_t)real.tv_nsec - now -
                     (uint64_t)v->vm->clock_offset;
    const uint32_t record[] = {2, (uint32_t)(epoch / 1000000000), (uint32_t)(epoch % 1000000000)};
    struct slot *slot = memory_slot(v, where, sizeof(record));
    if (!slot || slot->read_only)
        return;
    memcpy(slot->hva + (where - slot->gpa), record, sizeof(record));
    memory_written(v, slot, where, sizeof(record));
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
    else if (index == MSR_TSC && !value && v->index) // KVM takes 0 as a request to synchronize
        v->tsc_offset = v->vm->vcpus[0]->tsc_offset;
    else if (index == MSR_TSC)
        v->tsc_offset = value - tsc_at(host_ns(), v->tsc_khz);
    else
        *to = value;
    if (index == MSR_KVM_WALL_CLOCK && value)
        wall_clock_write(v, value);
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
    // Nanoseconds are (cycles << shift) * multiplier >> 32, and the multiplier has 32 bits.
    int8_t shift = 0;
    while ((uint64_t)v->tsc_khz << shift <= 1000000)
        shift++;
    const struct clock_record record = {
        .version = (to->version | 1) + 1, // odd versions are being written
        .tsc = tsc_at(now, v->tsc_khz) + v->tsc_offset,
        .ns = now + (uint64_t)v->vm->clock_offset,
        .multiplier = (uint32_t)((UINT64_C(1000000) << 32) / ((uint64_t)v->tsc_khz << shift)),
        .shift = shift,
        .flags = 1};
    *to = record;
    memory_written(v, slot, where & ~UINT64_C(1), sizeof(record));
}
