// The host that the stand-in plays. recording.awk makes this struct from a file of hosts/, which
// `ferry doctor --record-kvm` has printed. Each host has a library of its own, so LD_PRELOAD is the
// stand-in's only setting.
#pragma once

#include <linux/kvm.h>
#include <stdbool.h>
#include <stdint.h>

struct recorded_capability {
    int number, answer;
};

struct recorded_msr {
    uint32_t index;
    bool is_refused;
};

struct recording {
    bool emulates_ring0;
    uint32_t tsc_khz;
    const struct recorded_capability *capabilities;
    const struct kvm_cpuid_entry2 *cpuid;
    const struct recorded_msr *msrs;
    const struct kvm_msr_entry *feature_msrs;
    unsigned capability_count, cpuid_count, msr_count, feature_msr_count;
};

extern const struct recording recording;
