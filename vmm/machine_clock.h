// The guest's clocks during a migration or restore: kvmclock and the TSC of each vCPU.
//
// The saved state has kvmclock, the offset of each vCPU's TSC to the host's TSC and, if KVM
// provides them, the host's real time and TSC at the same instant. Loading follows one rule for all
// vCPUs (Linux, Documentation/virt/kvm/devices/vcpu.rst, 4.1): kvmclock and the TSCs advance by the
// same real time. So no clock goes backwards, and the differences between the TSCs stay the same.
//
// That time is never the difference between the dates of two hosts, which may differ by minutes.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "base/bytes.h"
#include "base/error.h"
#include "vmm/config/machine_config.h"
#include "vmm/cpu/vcpu.h"

// How far the guest's clock advances for the time during which the guest was stopped.
enum machine_gap_kind {
    MACHINE_GAP_MEASURED, // migration: `before_ns`, plus the time since `since_ns`
                          // (CLOCK_BOOTTIME)
    MACHINE_GAP_BY_DATE,  // restore: the time since the date in the saved state
    MACHINE_GAP_NONE,     // restore on request: continues as if no time had passed
    // A clone: no time passes if ferry-guest sets the date, so that no watchdog or timer of the
    // guest
    // fires. Otherwise by the date.
    MACHINE_GAP_OF_CLONE,
};
struct machine_gap {
    enum machine_gap_kind kind;
    uint64_t before_ns, since_ns;
};

struct machine_clock {
    uint64_t kvmclock_ns;
    bool has_realtime, has_host_tsc;
    uint64_t realtime_ns; // of the host, at the time when kvmclock was read
    uint64_t host_tsc;    // the host's TSC at the same time, scaled to the guest's frequency
    uint32_t tsc_khz;     // of the guest's TSC; 0 if KVM does not report it
    uint32_t vcpu_count;
    uint64_t tsc[MACHINE_CPUS_LIMIT];        // each vCPU's TSC when it was read
    uint64_t tsc_offset[MACHINE_CPUS_LIMIT]; // guest TSC - host TSC; valid if has_offsets
    bool has_offsets;
};

// Reads the clocks. The vCPUs are parked.
int machine_clock_get(struct machine_clock *clock, const struct vcpus *vcpus, struct error *err);
// Gives the vCPUs' TSCs this frequency; 0 changes nothing. Returns -ENOTSUP if this host cannot.
int machine_clock_set_frequency(const struct vcpus *vcpus, uint32_t khz, struct error *err);
// Gives the newly added vCPUs from `first` on the TSC frequency and value of vCPU 0. All vCPUs must
// have been parked since before they were added.
int machine_clock_synchronize(const struct vcpus *vcpus, unsigned first, struct error *err);
// Sets the clocks. Returns -ENOTSUP if this host cannot keep the TSC's frequency.
int machine_clock_put(const struct machine_clock *clock, const struct vcpus *vcpus,
                      const struct machine_gap *gap, struct error *err);
void machine_clock_save(const struct machine_clock *clock, struct byte_writer *w);
int machine_clock_load(struct machine_clock *clock, struct byte_reader *r, struct error *err);
