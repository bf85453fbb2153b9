// Does a vCPU's state have all of its registers? No list of KVM names them all. So this gives each
// model-specific register that can be read another value, where it takes one, takes the vCPU's
// state, puts it into a new vCPU, and compares every register again. Prints TAP.
#include <fcntl.h>
#include <inttypes.h>
#include <linux/kvm.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include "base/bytes.h"
#include "vmm/cpu/cpu_model.h"
#include "vmm/cpu/cpuid.h"
#include "vmm/cpu/kvm.h"
#include "vmm/cpu/vcpu_state.h"
#include "vmm/layout.h"

static int failures;

static void report(bool good, const char *name)
{
    printf("%sok - %s\n", good ? "" : "not ", name);
    failures += !good;
}

static void need(int rc, const char *what, const struct error *err)
{
    if (rc >= 0)
        return;
    printf("not ok - %s: %s\n", what, err->message);
    exit(1);
}

// ---- single registers ----

union one_msr {
    struct kvm_msrs msrs;
    uint8_t buffer[sizeof(struct kvm_msrs) + sizeof(struct kvm_msr_entry)];
};

static bool msr_get(int fd, uint32_t index, uint64_t *value)
{
    union one_msr one = {.msrs = {.nmsrs = 1}};
    one.msrs.entries[0].index = index;
    bool there = ioctl(fd, KVM_GET_MSRS, &one) == 1;
    *value = one.msrs.entries[0].data;
    return there;
}

static bool msr_set(int fd, uint32_t index, uint64_t value)
{
    union one_msr one = {.msrs = {.nmsrs = 1}};
    one.msrs.entries[0] = (struct kvm_msr_entry){.index = index, .data = value};
    return ioctl(fd, KVM_SET_MSRS, &one) == 1;
}

// Where KVM has registers: Intel's, its own, AMD's.
static const struct {
    uint32_t first, last;
} ranges[] = {
    {0x0, 0x1fff},
    {0x40000000, 0x400001ff},
    {0x4b564d00, 0x4b564dff},
    {0xc0000000, 0xc0001fff},
    {0xc0010000, 0xc0011fff},
};

// Those that have a rule of their own, and those that are in another part of the state.
static const struct {
    uint32_t first, last;
    const char *why;
} others[] = {
    {0x10, 0x10, "the TSC: the clock's rule"},
    {0x3b, 0x3b, "the TSC's adjustment: the same"},
    {0x1b, 0x1b, "the APIC's base: control registers"},
    {0xfe, 0xfe, "what the memory types can do: as KVM has it"},
    {0x6e0, 0x6e0, "the deadline: needs the timer's mode"},
    {0x800, 0x8ff, "the APIC in x2APIC mode: local APIC"},
    {0x11, 0x12, "kvmclock: writes to the guest's memory"},
    {0x4b564d00, 0x4b564dff, "the same, and others of KVM"},
    {0x40000000, 0x400001ff, "Hyper-V's: the clock, and the guest's memory"},
    {0xc0000080, 0xc0000080, "EFER: control registers"},
    {0xc0000100, 0xc0000102, "segment bases: control registers"},
    {0xc0010117, 0xc0010117, "the host's save area, for guests with guests"},
    {0xe7, 0xe8, "cycle counters: they run"},
};

static bool is_other(uint32_t index)
{
    for (size_t i = 0; i < sizeof(others) / sizeof(others[0]); i++)
        if (index >= others[i].first && index <= others[i].last)
            return true;
    return false;
}

// Gives the register another value: one bit more or less that sticks.
static bool change(int fd, uint32_t index, uint64_t value)
{
    uint64_t now;
    for (unsigned bit = 0; bit < 64; bit++)
        if (msr_set(fd, index, value ^ UINT64_C(1) << bit) && msr_get(fd, index, &now) &&
            now != value)
            return true;
    // Some take all bits or none.
    return msr_set(fd, index, ~value) && msr_get(fd, index, &now) && now != value;
}

static unsigned change_all(int fd)
{
    unsigned changed = 0;
    for (size_t r = 0; r < sizeof(ranges) / sizeof(ranges[0]); r++) {
        for (uint32_t index = ranges[r].first; index <= ranges[r].last; index++) {
            uint64_t value;
            if (!is_other(index) && msr_get(fd, index, &value))
                changed += change(fd, index, value);
        }
    }
    return changed;
}

static unsigned compare_all(int old, int new)
{
    unsigned different = 0;
    for (size_t r = 0; r < sizeof(ranges) / sizeof(ranges[0]); r++) {
        for (uint32_t index = ranges[r].first; index <= ranges[r].last; index++) {
            uint64_t before, after = 0;
            if (is_other(index) || !msr_get(old, index, &before))
                continue;
            if (msr_get(new, index, &after) && before == after)
                continue;
            printf("# MSR 0x%" PRIx32 ": 0x%" PRIx64 " before, 0x%" PRIx64 " after\n", index,
                   before, after);
            different++;
        }
    }
    return different;
}

// ---- everything else ----

static void change_others(int fd)
{
    struct kvm_regs regs;
    struct kvm_sregs sregs;
    struct kvm_debugregs debug = {
        .db = {0x1000, 0x2000, 0x3000, 0x4000}, .dr6 = 0xffff0ff1, .dr7 = 0x401};
    struct kvm_vcpu_events events;
    struct kvm_lapic_state lapic;
    ioctl(fd, KVM_GET_REGS, &regs);
    for (size_t i = 0; i < offsetof(struct kvm_regs, rip) / sizeof(uint64_t); i++)
        ((uint64_t *)&regs)[i] = 0x1111 * (i + 1);
    regs.rip = 0x7777;
    ioctl(fd, KVM_SET_REGS, &regs);
    ioctl(fd, KVM_GET_SREGS, &sregs);
    sregs.cr2 = 0x5000;
    sregs.cr8 = 5;
    sregs.gdt.base = 0x6000;
    sregs.idt.limit = 0x123;
    sregs.fs.base = 0x8000;
    ioctl(fd, KVM_SET_SREGS, &sregs);
    ioctl(fd, KVM_SET_DEBUGREGS, &debug);
    ioctl(fd, KVM_GET_VCPU_EVENTS, &events);
    events.nmi.masked = 1;
    events.interrupt.shadow = 1;
    events.flags |= KVM_VCPUEVENT_VALID_SHADOW;
    ioctl(fd, KVM_SET_VCPU_EVENTS, &events);
    ioctl(fd, KVM_GET_LAPIC, &lapic);
    lapic.regs[0xf1] = 1;    // the spurious vector's register: on
    lapic.regs[0x3e0] = 0xb; // the timer's divisor
    ioctl(fd, KVM_SET_LAPIC, &lapic);
}

static void as_bytes(const struct kvm *kvm, int fd, struct byte_writer *w)
{
    struct vcpu_state state = {0};
    struct error err = {0};
    need(vcpu_state_get(&state, kvm, fd, &err), "a state is taken", &err);
    state.msrs->nmsrs = 0; // were compared; some count time
    byte_writer_init(w);
    vcpu_state_save(&state, kvm->abilities.xsave_size, w);
    vcpu_state_free(&state);
}

// Shows the name of the field that differs: it stands before the value.
static bool same_bytes(const struct byte_writer *before, const struct byte_writer *after)
{
    size_t at = 0, shorter = before->length < after->length ? before->length : after->length;
    while (at < shorter && before->data[at] == after->data[at])
        at++;
    if (at == before->length && at == after->length)
        return true;
    printf("# different from byte %zu of %zu on, behind '", at, before->length);
    for (size_t i = at > 60 ? at - 60 : 0; i < at; i++)
        putchar(before->data[i] > ' ' && before->data[i] < 127 ? before->data[i] : ' ');
    printf("'\n");
    return false;
}

// ---- two vCPUs ----

static int open_vcpu(struct kvm *kvm, const struct cpuid_table *cpuid)
{
    struct error err = {0};
    need(kvm_create_vm(kvm, LAYOUT_KVM_IDENTITY, &err), "a VM is made", &err);
    need(kvm_create_chips(kvm, &err), "it gets interrupt controllers", &err);
    int fd = ioctl(kvm->vm_fd, KVM_CREATE_VCPU, 0);
    need(fd < 0 ? fd : cpuid_set(fd, cpuid), "a vCPU is made", &err);
    return fd;
}

int main(void)
{
    static struct cpuid_table supported, cpuid;
    struct cpu_model model;
    struct kvm first, second;
    struct error err = {0};
    int kvm_fd = open("/dev/kvm", O_RDWR | O_CLOEXEC);
    need(kvm_check(&first, kvm_fd, &err), "KVM is there", &err);
    need(cpuid_get_supported(kvm_fd, &supported, &err), "its CPUID", &err);
    need(cpu_model_parse("host", &model, &err), "a CPU model", &err);
    need(cpuid_build(&supported, &model, 1, first.abilities.tsc_deadline, &cpuid, &err),
         "the guest's CPUID", &err);
    second = first;
    int old = open_vcpu(&first, &cpuid), new = open_vcpu(&second, &cpuid);

    unsigned changed = change_all(old);
    change_others(old);
    printf("# %u registers took another value\n", changed);
    report(changed > 20, "registers can be changed");

    struct vcpu_state state = {0};
    struct byte_writer before, after;
    need(vcpu_state_get(&state, &first, old, &err), "its state is taken", &err);
    need(vcpu_state_put(&state, &second, new, false, &err), "and put into another", &err);
    vcpu_state_free(&state);
    report(compare_all(old, new) == 0, "the state has every model-specific register");
    as_bytes(&first, old, &before);
    as_bytes(&second, new, &after);
    report(same_bytes(&before, &after), "and what else a vCPU has is the same");
    byte_writer_free(&before);
    byte_writer_free(&after);
    return failures != 0;
}
