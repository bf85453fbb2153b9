#include "vmm/machine_clock.h"

#include <sys/ioctl.h>

#include "base/clock.h"
#include "base/log.h"
#include "base/state.h"
#include "base/tsc.h"

#define FIELD(kind, member) STATE_FIELD(kind, struct machine_clock, member)
#define ARRAY(kind, member) STATE_ARRAY(kind, struct machine_clock, member)

static const struct state_field fields[] = {
    FIELD(STATE_U64, kvmclock_ns),
    FIELD(STATE_BOOL, has_realtime),
    FIELD(STATE_BOOL, has_host_tsc),
    FIELD(STATE_U64, realtime_ns),
    FIELD(STATE_U64, host_tsc),
    FIELD(STATE_U32, tsc_khz),
    FIELD(STATE_U32, vcpu_count),
    ARRAY(STATE_U64, tsc),
    ARRAY(STATE_U64, tsc_offset),
    FIELD(STATE_BOOL, has_offsets),
    {0},
};

static const struct state_section section = {"clock", 1, fields};

void machine_clock_save(const struct machine_clock *clock, struct byte_writer *w)
{
    state_section_save(&section, clock, w);
}

int machine_clock_load(struct machine_clock *clock, struct byte_reader *r, struct error *err)
{
    *clock = (struct machine_clock){0};
    return state_section_load(&section, clock, r, err);
}

static int tsc_offset_attribute(int vcpu_fd, unsigned long request, uint64_t *offset)
{
    struct kvm_device_attr attribute = {
        .group = KVM_VCPU_TSC_CTRL,
        .attr = KVM_VCPU_TSC_OFFSET,
        .addr = (uintptr_t)offset,
    };
    return ioctl(vcpu_fd, request, &attribute);
}

static uint64_t cycles_in(uint64_t ns, uint32_t khz)
{
    return (uint64_t)((unsigned __int128)ns * khz / 1000000);
}

// The processor adds a vCPU's offset to the host's TSC after scaling it, but KVM_GET_CLOCK reports
// the TSC unscaled, and no call reports the ratio. So this reads a vCPU's TSC between two readings
// of kvmclock, and replaces data->host_tsc by the scaled value. The quickest of several attempts is
// right within a microsecond or so. Without scaling, the value stays exact.
static void machine_clock_scale(struct kvm_clock_data *data, const struct vcpus *vcpus)
{
    enum { ATTEMPTS = 5 };
    int fd = vcpus->list[0].fd;
    uint64_t offset, tsc, quickest = UINT64_MAX;
    if (!vcpus->kvm->abilities.tsc_control || !(data->flags & KVM_CLOCK_HOST_TSC) ||
        tsc_offset_attribute(fd, KVM_GET_DEVICE_ATTR, &offset) < 0)
        return;
    uint32_t khz = kvm_get_tsc_khz(fd);
    struct kvm_clock_data before = *data, after = {0};
    for (int i = 0; i < ATTEMPTS; i++, before = after) {
        if (msr_read(fd, MSR_IA32_TSC, &tsc) || kvm_vm_ioctl(vcpus->kvm, KVM_GET_CLOCK, &after)) {
            data->flags &= ~(uint32_t)KVM_CLOCK_HOST_TSC;
            return;
        }
        uint64_t scaled = tsc - offset, duration = after.clock - before.clock;
        if (scaled >= before.host_tsc && scaled <= after.host_tsc)
            return;
        if (duration < quickest) {
            quickest = duration;
            data->host_tsc = scaled - cycles_in(before.clock + duration / 2 - data->clock, khz);
        }
    }
}

int machine_clock_get(struct machine_clock *clock, const struct vcpus *vcpus, struct error *err)
{
    *clock = (struct machine_clock){.vcpu_count = vcpus->count, .has_offsets = true};
    struct kvm_clock_data data = {0};
    int r = kvm_vm_ioctl(vcpus->kvm, KVM_GET_CLOCK, &data);
    if (r < 0)
        return error_set_errno(err, -r, "cannot read kvmclock");
    machine_clock_scale(&data, vcpus);
    clock->kvmclock_ns = data.clock;
    clock->has_realtime = data.flags & KVM_CLOCK_REALTIME;
    clock->realtime_ns = clock->has_realtime ? data.realtime : clock_realtime_ns();
    clock->has_host_tsc = data.flags & KVM_CLOCK_HOST_TSC;
    clock->host_tsc = data.host_tsc;
    clock->tsc_khz = kvm_get_tsc_khz(vcpus->list[0].fd);
    for (unsigned i = 0; i < vcpus->count; i++) {
        r = msr_read(vcpus->list[i].fd, MSR_IA32_TSC, &clock->tsc[i]);
        if (r < 0)
            return error_set_errno(err, -r, "cannot read the TSC on vCPU %u", i);
        if (tsc_offset_attribute(vcpus->list[i].fd, KVM_GET_DEVICE_ATTR, &clock->tsc_offset[i]) < 0)
            clock->has_offsets = false;
    }
    return 0;
}

int machine_clock_set_frequency(const struct vcpus *vcpus, uint32_t khz, struct error *err)
{
    for (unsigned i = 0; i < vcpus->count; i++) {
        uint32_t present = kvm_get_tsc_khz(vcpus->list[i].fd);
        if (khz == 0 || present == 0 || present == khz)
            continue;
        // Without TSC scaling, KVM accepts a higher frequency too, but then the TSC jumps at each
        // exit.
        if (vcpus->kvm->abilities.tsc_control &&
            ioctl(vcpus->list[i].fd, KVM_SET_TSC_KHZ, khz) == 0)
            continue;
        if (!tsc_frequencies_match(khz, present))
            return error_set(
                err, ENOTSUP,
                "the guest's TSC frequency (%u kHz) differs from this host's (%u kHz), and this "
                "host can't scale it. Cold-boot the machine instead, or start it on a host with "
                "TSC scaling and add ',tsc-khz=%u' to --cpu",
                khz, present, present);
    }
    return 0;
}

// Gives the vCPUs from `first` on the offset of vCPU 0, and returns whether that was possible. The
// others' offsets are written again, because KVM only regards the TSCs as synchronized, and
// kvmclock as stable, after it has seen the same offset for every vCPU in a row, including removed
// ones.
static bool machine_clock_copy_offset(const struct vcpus *vcpus, unsigned first)
{
    for (unsigned i = 0; i < vcpus->limit && vcpus->list[i].fd >= 0; i++) {
        uint64_t offset;
        if (tsc_offset_attribute(vcpus->list[i < first ? i : 0].fd, KVM_GET_DEVICE_ATTR, &offset) ||
            tsc_offset_attribute(vcpus->list[i].fd, KVM_SET_DEVICE_ATTR, &offset))
            return false;
    }
    return true;
}

static int machine_clock_copy_msr(const struct vcpus *vcpus, unsigned to, uint32_t index)
{
    uint64_t value;
    return msr_read(vcpus->list[0].fd, index, &value)
               ?: msr_write(vcpus->list[to].fd, index, value);
}

int machine_clock_synchronize(const struct vcpus *vcpus, unsigned first, struct error *err)
{
    int r = machine_clock_set_frequency(vcpus, kvm_get_tsc_khz(vcpus->list[0].fd), err);
    if (r < 0)
        return r;
    const bool has_offsets = machine_clock_copy_offset(vcpus, first);
    for (unsigned i = first; i < vcpus->count; i++) {
        machine_clock_copy_msr(vcpus, i, MSR_IA32_TSC_ADJUST); // not every CPU model has it
        if (!has_offsets && machine_clock_copy_msr(vcpus, i, MSR_IA32_TSC))
            return error_set(err, EIO, "cannot set the TSC on vCPU %u", i);
    }
    // KVM may now derive kvmclock from the host's clock again, and it would jump by as much as the
    // two have drifted apart. Setting it to its current value cancels that drift.
    struct kvm_clock_data data = {0};
    r = kvm_vm_ioctl(vcpus->kvm, KVM_GET_CLOCK, &data);
    data.flags &= KVM_CLOCK_REALTIME; // makes KVM add the time between the two calls
    if (r == 0)
        r = kvm_vm_ioctl(vcpus->kvm, KVM_SET_CLOCK, &data);
    return r < 0 ? error_set_errno(err, -r, "cannot set kvmclock") : 0;
}

// Old snapshots have the host's TSC unscaled. The first vCPU's TSC, which was read a moment later,
// shows that, and replaces the value.
static uint64_t machine_clock_saved_host_tsc(const struct machine_clock *clock)
{
    uint64_t later = clock->tsc[0] - clock->tsc_offset[0];
    return later - clock->host_tsc < cycles_in(NSEC_PER_SEC, clock->tsc_khz) ? clock->host_tsc
                                                                             : later;
}

// Restores the TSCs by their offsets; true if that was possible.
static bool put_offsets(const struct machine_clock *clock, const struct kvm_clock_data *now,
                        const struct vcpus *vcpus)
{
    if (!clock->has_offsets || !clock->has_host_tsc || !(now->flags & KVM_CLOCK_HOST_TSC) ||
        clock->tsc_khz == 0)
        return false;
    // Signed: since the save, the guest's clock may have advanced (migration) or not (restore).
    int64_t passed_ns = (int64_t)(now->clock - clock->kvmclock_ns);
    uint64_t passed = passed_ns >= 0 ? cycles_in((uint64_t)passed_ns, clock->tsc_khz)
                                     : -cycles_in((uint64_t)-passed_ns, clock->tsc_khz);
    for (unsigned i = 0; i < vcpus->count; i++) {
        uint64_t offset =
            clock->tsc_offset[i] + passed + (machine_clock_saved_host_tsc(clock) - now->host_tsc);
        if (tsc_offset_attribute(vcpus->list[i].fd, KVM_SET_DEVICE_ATTR, &offset) < 0)
            return false;
    }
    return true;
}

// Fallback without offsets: writes each saved TSC value plus the time that has passed.
static void put_values(const struct machine_clock *clock, uint64_t passed_ns,
                       const struct vcpus *vcpus)
{
    for (unsigned i = 0; i < vcpus->count; i++) {
        uint64_t value = clock->tsc[i] + cycles_in(passed_ns, clock->tsc_khz);
        if (msr_write(vcpus->list[i].fd, MSR_IA32_TSC, value) < 0)
            log_warning("cannot set the TSC on vCPU %u", i);
    }
}

static uint64_t length_of(const struct machine_gap *gap, const struct machine_clock *clock)
{
    uint64_t since = gap->since_ns, now = clock_boottime_ns();
    if (gap->kind == MACHINE_GAP_NONE)
        return 0;
    if (gap->kind == MACHINE_GAP_BY_DATE) {
        since = clock->realtime_ns;
        now = clock_realtime_ns();
    }
    return gap->before_ns + (now > since ? now - since : 0);
}

int machine_clock_put(const struct machine_clock *clock, const struct vcpus *vcpus,
                      const struct machine_gap *gap, struct error *err)
{
    if (clock->vcpu_count != vcpus->count)
        return error_set(err, EPROTO, "the clock state is for %u vCPUs, but the machine has %u",
                         clock->vcpu_count, vcpus->count);
    int r = machine_clock_set_frequency(vcpus, clock->tsc_khz, err);
    if (r < 0)
        return r;
    // KVM_CLOCK_REALTIME is not used: it would compare the dates of two hosts, which may differ.
    uint64_t passed = length_of(gap, clock);
    struct kvm_clock_data data = {.clock = clock->kvmclock_ns + passed};
    r = kvm_vm_ioctl(vcpus->kvm, KVM_SET_CLOCK, &data);
    struct kvm_clock_data now = {0};
    if (r == 0)
        r = kvm_vm_ioctl(vcpus->kvm, KVM_GET_CLOCK, &now);
    if (r < 0)
        return error_set_errno(err, -r, "cannot set kvmclock");
    if (now.clock < clock->kvmclock_ns)
        return error_set(err, EIO, "kvmclock would go backwards by %llu ns",
                         (unsigned long long)(clock->kvmclock_ns - now.clock));
    machine_clock_scale(&now, vcpus);
    if (!put_offsets(clock, &now, vcpus))
        put_values(clock, passed, vcpus);
    for (unsigned i = 0; i < vcpus->count; i++) {
        uint64_t tsc;
        if (msr_read(vcpus->list[i].fd, MSR_IA32_TSC, &tsc) == 0 && tsc < clock->tsc[i])
            log_warning("vCPU %u: KVM didn't preserve the TSC, which jumped back %llu cycles", i,
                        (unsigned long long)(clock->tsc[i] - tsc));
    }
    return 0;
}
