// The gate from CPL 3 into ring 0. It is INT3, which takes about 4 us for both directions where
// ring 0 is emulated. Only operations that need privilege use it.
#pragma once

#include <stdint.h>

#include "guest/layout.h"

// Calls a function in ring 0 with interrupts off. The function must be built for ring 0, without
// SSE and red zone (guest/lib/privileged.c).
//
// KVM omits a pending INT3 from a vCPU's saved state and expects it to run again, but where ring 0
// is emulated, RIP may already be past it. A snapshot or migration would then skip the call, so it
// is repeated until the gate has cleared RCX.
static inline uint64_t gate_call(const void *function, uint64_t a, uint64_t b, uint64_t c)
{
    uint64_t result = (uint64_t)function;
    __asm__ volatile("1: mov $1, %%ecx; int3; test %%ecx, %%ecx; jnz 1b"
                     : "+a"(result), "+D"(a), "+S"(b), "+d"(c)
                     :
                     : "rcx", "r8", "r9", "r10", "r11", "cc", "memory");
    return result;
}

// Halts until an interrupt arrives, unless *counter differs from `seen`. The check and the halt are
// atomic with respect to this vCPU's interrupts.
static inline void gate_sleep(const volatile uint64_t *counter, uint64_t seen)
{
    __asm__ volatile("int3"
                     :
                     : "a"((uint64_t)GATE_SLEEP), "D"(counter), "S"(seen)
                     : "cc", "memory");
}
