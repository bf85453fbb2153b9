// Privileged operations, called from CPL 3 through the gate.
#pragma once

#include <stdbool.h>
#include <stdint.h>

struct cpuid_registers {
    uint32_t eax, ebx, ecx, edx;
};

uint64_t rdmsr(uint32_t index);
void wrmsr(uint32_t index, uint64_t value);
// Returns false if the processor doesn't support the MSR.
bool msr_try_read(uint32_t index, uint64_t *value);
// The processor must have XSAVE.
uint64_t xcr0_read(void);

// Returns CPUID as the hypervisor defines it. Where ring 0 is emulated, CPUID at CPL 3 returns the
// host's values.
struct cpuid_registers cpuid_read(uint32_t leaf, uint32_t subleaf);

// Reloads CR3, so that changes of the page tables take effect.
void tlb_flush(void);

// Each of these functions stops the machine in another way (test=crash).
void privileged_triple_fault(void);
void privileged_halt_for_good(void);
void privileged_jump(uint64_t address);
void privileged_page_table(uint64_t address); // a page table that maps nothing
void privileged_bad_state(void);
void privileged_vector_load(uint64_t address); // doesn't stop a machine whose emulator knows PADDB
