#include "vmm/cpu/vcpu_state.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>

#include "vmm/cpu/nested.h"

static int vcpu_ioctl(int fd, unsigned long request, const void *argument)
{
    int r;
    do {
        r = ioctl(fd, request, argument);
    } while (r < 0 && errno == EINTR);
    return r < 0 ? -errno : r;
}

// MSRs that KVM keeps but does not list. A newer KVM may list some of them. They are then saved
// twice with the same value. tests/machine/migrate/registers.c finds what is missing here.
static const struct {
    uint32_t first, last;
} unlisted[] = {
    // Memory types (Intel SDM vol. 3, 12.11).
    {0x200, 0x20f}, // variable ranges
    {0x250, 0x250}, // fixed ranges
    {0x258, 0x259},
    {0x268, 0x26f},
    {MSR_MTRR_DEFAULT_TYPE, MSR_MTRR_DEFAULT_TYPE},
    // Machine checks (SDM vol. 3, 16.3.2): four registers for each of KVM's 32 banks.
    {0x400, 0x47f},
    // What the processor records for a debugger (SDM vol. 3, 18.4.1).
    {0x1d9, 0x1d9},
    // AMD's registers: virtualization control, known errata, and how LFENCE works (the guest's
    // kernel sets that).
    {0xc0010114, 0xc0010114},
    {0xc0010140, 0xc0010141},
    {0xc0011029, 0xc0011029},
    // TSC_AUX, from which RDTSCP and RDPID tell the guest's programs their CPU. Some hosts don't
    // list it, although their guests have it.
    {0xc0000103, 0xc0000103},
};

static void add_unlisted(struct kvm_msrs *msrs)
{
    for (size_t i = 0; i < sizeof(unlisted) / sizeof(unlisted[0]); i++)
        for (uint32_t index = unlisted[i].first; index <= unlisted[i].last; index++)
            msrs->entries[msrs->nmsrs++].index = index;
}

static size_t count_unlisted(void)
{
    size_t count = 0;
    for (size_t i = 0; i < sizeof(unlisted) / sizeof(unlisted[0]); i++)
        count += unlisted[i].last - unlisted[i].first + 1;
    return count;
}

// Lists the MSRs that are part of the state, as a kvm_msrs with empty values.
static int list_msrs(const struct kvm *kvm, struct kvm_msrs **out)
{
    struct kvm_msrs *msrs =
        calloc(1, sizeof(*msrs) + (kvm->msrs.count + count_unlisted()) * sizeof(msrs->entries[0]));
    if (msrs) {
        msrs->nmsrs = kvm->msrs.count;
        for (uint32_t i = 0; i < kvm->msrs.count; i++)
            msrs->entries[i].index = kvm->msrs.indices[i];
        add_unlisted(msrs);
    }
    *out = msrs;
    return msrs ? 0 : -ENOMEM;
}

// The number of MSRs that KVM accepts in one call.
enum { MSRS_A_CALL = 255 };

union msr_batch {
    struct kvm_msrs msrs;
    uint8_t space[sizeof(struct kvm_msrs) + MSRS_A_CALL * sizeof(struct kvm_msr_entry)];
};

// Passes the entries from `done` on to KVM, and copies back what KVM wrote. KVM stops at the first
// entry that it refuses. Returns the number of processed entries, or -errno.
static int call_msrs(int vcpu_fd, unsigned long request, struct kvm_msrs *msrs, uint32_t done)
{
    union msr_batch batch = {0};
    uint32_t left = msrs->nmsrs - done;
    size_t size = sizeof(msrs->entries[0]);
    batch.msrs.nmsrs = left < MSRS_A_CALL ? left : MSRS_A_CALL;
    memcpy(batch.msrs.entries, msrs->entries + done, batch.msrs.nmsrs * size);
    int r = vcpu_ioctl(vcpu_fd, request, &batch);
    if (r > 0 && request == KVM_GET_MSRS)
        memcpy(msrs->entries + done, batch.msrs.entries, (size_t)r * size);
    return r;
}

// Reads the MSRs. Leaves out those that KVM refuses to read.
static int get_msrs(const struct kvm *kvm, int vcpu_fd, struct kvm_msrs **out)
{
    struct kvm_msrs *msrs;
    int r = list_msrs(kvm, &msrs);
    if (r < 0)
        return r;
    for (uint32_t done = 0; done < msrs->nmsrs;) {
        r = call_msrs(vcpu_fd, KVM_GET_MSRS, msrs, done);
        if (r < 0) {
            free(msrs);
            return r;
        }
        done += (uint32_t)r;
        if (done == msrs->nmsrs || r == MSRS_A_CALL)
            continue;
        msrs->nmsrs--;
        memmove(&msrs->entries[done], &msrs->entries[done + 1],
                (msrs->nmsrs - done) * sizeof(msrs->entries[0]));
    }
    *out = msrs;
    return 0;
}

static int put_msrs(const struct vcpu_state *state, int vcpu_fd, bool is_reset, struct error *err)
{
    struct kvm_msrs *msrs = state->msrs;
    for (uint32_t done = 0; done < msrs->nmsrs;) {
        int r = call_msrs(vcpu_fd, KVM_SET_MSRS, msrs, done);
        if (r < 0)
            return error_set_errno(err, -r, "cannot set vCPU MSRs");
        done += (uint32_t)r;
        if (done == msrs->nmsrs || r == MSRS_A_CALL)
            continue;
        const struct kvm_msr_entry *refused = &msrs->entries[done++];
        r = is_reset ? 0
                     : msr_check_refused(vcpu_fd, refused->index, refused->data,
                                         state->nested != NULL, err);
        if (r < 0)
            return r;
    }
    return 0;
}

int vcpu_state_get(struct vcpu_state *state, const struct kvm *kvm, int vcpu_fd, struct error *err)
{
    vcpu_state_free(state);
    state->xsave = calloc(1, kvm->abilities.xsave_size);
    if (!state->xsave)
        return error_set_errno(err, ENOMEM, "cannot save vCPU state");
    const struct {
        unsigned long request; // 0 if this host does not support it
        void *argument;
        const char *name;
    } steps[] = {
        // The MP state comes first, because reading it makes KVM process a pending INIT or SIPI.
        {KVM_GET_MP_STATE, &state->mp, "MP state"},
        // Events come next, because for a pending page fault or debug exception this call sets CR2
        // or DR6.
        {KVM_GET_VCPU_EVENTS, &state->events, "events"},
        {KVM_GET_REGS, &state->regs, "registers"},
        {KVM_GET_SREGS, &state->sregs, "control registers"},
        {kvm->abilities.xsave2 ? KVM_GET_XSAVE2 : KVM_GET_XSAVE, state->xsave, "XSAVE area"},
        {kvm->abilities.xcrs ? KVM_GET_XCRS : 0, &state->xcrs, "XCRs"},
        {KVM_GET_LAPIC, &state->lapic, "local APIC"},
        {KVM_GET_DEBUGREGS, &state->debug, "debug registers"},
    };
    int r = 0;
    for (size_t i = 0; i < sizeof(steps) / sizeof(steps[0]) && r >= 0; i++) {
        if (!steps[i].request)
            continue;
        r = vcpu_ioctl(vcpu_fd, steps[i].request, steps[i].argument);
        if (r < 0)
            error_set_errno(err, -r, "cannot read the vCPU's %s", steps[i].name);
    }
    if (r >= 0) {
        r = get_msrs(kvm, vcpu_fd, &state->msrs);
        if (r < 0)
            error_set_errno(err, -r, "cannot read vCPU MSRs");
    }
    if (r >= 0 && kvm->nested_size)
        r = nested_state_get(kvm, vcpu_fd, &state->nested, err);
    if (r < 0)
        vcpu_state_free(state);
    return r < 0 ? r : 0;
}

// Writes the deadline after the APIC's timer is in TSC-deadline mode. KVM ignores it before.
static int put_deadline(const struct kvm_msrs *msrs, int vcpu_fd)
{
    for (uint32_t i = 0; i < msrs->nmsrs; i++) {
        if (msrs->entries[i].index == MSR_IA32_TSC_DEADLINE && msrs->entries[i].data)
            return msr_write(vcpu_fd, MSR_IA32_TSC_DEADLINE, msrs->entries[i].data);
    }
    return 0;
}

// KVM lets a vCPU use SVM once ferry has set EFER.SVME, even if its CPUID doesn't offer SVM.
static int vcpu_state_check_nesting(const struct vcpu_state *state, const struct kvm *kvm,
                                    struct error *err)
{
    enum { EFER_SVME = 1 << 12 };
    if (kvm->nested_size)
        return state->nested ? 0 : error_set(err, EPROTO, "the nested state is missing");
    uint64_t efer = state->sregs.efer;
    for (uint32_t i = 0; i < state->msrs->nmsrs; i++)
        if (state->msrs->entries[i].index == MSR_EFER)
            efer |= state->msrs->entries[i].data;
    if (state->nested || efer & EFER_SVME)
        return error_set(err, EPROTO,
                         "the state uses nested virtualization, but the CPU model doesn't");
    return 0;
}

int vcpu_state_put(const struct vcpu_state *state, const struct kvm *kvm, int vcpu_fd,
                   bool is_reset, struct error *err)
{
    const struct {
        unsigned long request;
        const void *argument;
        const char *name;
    } before[] = {
        // A reset leaves VMX or SVM operation first, because VMX locks bits in CR0 and CR4.
        {state->nested && is_reset ? KVM_SET_NESTED_STATE : 0, state->nested, "nested state"},
        {KVM_SET_REGS, &state->regs, "registers"},
        // KVM_SET_XSAVE also accepts the larger area of KVM_GET_XSAVE2.
        {KVM_SET_XSAVE, state->xsave, "XSAVE area"},
        {kvm->abilities.xcrs ? KVM_SET_XCRS : 0, &state->xcrs, "XCRs"},
        // These contain the APIC base, so they come before the APIC's registers.
        {KVM_SET_SREGS, &state->sregs, "control registers"},
    };
    const struct {
        unsigned long request;
        const void *argument;
        const char *name;
    } after[] = {
        {KVM_SET_LAPIC, &state->lapic, "local APIC"},
        // Entering an inner guest requires EFER and the MSRs. The events then apply to that guest.
        {state->nested && !is_reset ? KVM_SET_NESTED_STATE : 0, state->nested, "nested state"},
        {KVM_SET_VCPU_EVENTS, &state->events, "events"},
        {KVM_SET_MP_STATE, &state->mp, "MP state"},
        {KVM_SET_DEBUGREGS, &state->debug, "debug registers"},
    };
    int r = vcpu_state_check_nesting(state, kvm, err);
    if (r < 0)
        return r;
    for (size_t i = 0; i < sizeof(before) / sizeof(before[0]); i++) {
        if (!before[i].request)
            continue;
        r = vcpu_ioctl(vcpu_fd, before[i].request, before[i].argument);
        if (r < 0)
            return error_set_errno(err, -r, "cannot set the vCPU's %s", before[i].name);
    }
    r = put_msrs(state, vcpu_fd, is_reset, err);
    if (r < 0)
        return r;
    for (size_t i = 0; i < sizeof(after) / sizeof(after[0]); i++) {
        r = after[i].request ? vcpu_ioctl(vcpu_fd, after[i].request, after[i].argument) : 0;
        if (r < 0)
            return error_set_errno(err, -r, "cannot set the vCPU's %s", after[i].name);
    }
    r = put_deadline(state->msrs, vcpu_fd);
    return r < 0 ? error_set_errno(err, -r, "cannot set the vCPU's deadline timer") : 0;
}

void vcpu_state_free(struct vcpu_state *state)
{
    free(state->xsave);
    free(state->msrs);
    free(state->nested);
    memset(state, 0, sizeof(*state));
}

void vcpu_state_forget_msr(struct vcpu_state *state, uint32_t index)
{
    for (uint32_t i = 0; i < state->msrs->nmsrs; i++) {
        if (state->msrs->entries[i].index != index)
            continue;
        state->msrs->nmsrs--;
        memmove(&state->msrs->entries[i], &state->msrs->entries[i + 1],
                (state->msrs->nmsrs - i) * sizeof(state->msrs->entries[0]));
        return;
    }
}
