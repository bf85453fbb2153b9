// The time stamp counter of x86 processors.
#pragma once

#include <stdbool.h>
#include <stdint.h>

// Whether a guest needs no scaling between these frequencies. Like KVM, this allows 250 ppm,
// because hosts measure their frequency anew at each boot.
static inline bool tsc_frequencies_match(uint32_t guest_khz, uint32_t host_khz)
{
    uint64_t difference = guest_khz > host_khz ? guest_khz - host_khz : host_khz - guest_khz;
    return difference * 4000 <= guest_khz;
}
