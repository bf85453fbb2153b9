// Functions that run in ring 0 (those named ring0_) use the stub's stack. So this file is built
// without SSE and red zone.
#include "guest/lib/privileged.h"

#include "guest/lib/gate.h"

static uint64_t ring0_msr_read(uint64_t index)
{
    uint32_t low, high;
    __asm__ volatile("rdmsr" : "=a"(low), "=d"(high) : "c"((uint32_t)index));
    return (uint64_t)high << 32 | low;
}

static void ring0_msr_write(uint64_t index, uint64_t value)
{
    __asm__ volatile("wrmsr"
                     :
                     : "a"((uint32_t)value), "d"((uint32_t)(value >> 32)), "c"((uint32_t)index)
                     : "memory");
}

static void ring0_cpuid(struct cpuid_registers *registers, uint64_t leaf, uint64_t subleaf)
{
    __asm__ volatile("cpuid"
                     : "=a"(registers->eax), "=b"(registers->ebx), "=c"(registers->ecx),
                       "=d"(registers->edx)
                     : "a"((uint32_t)leaf), "c"((uint32_t)subleaf));
}

static void ring0_tlb_flush(void)
{
    uint64_t cr3;
    __asm__ volatile("mov %%cr3, %0; mov %0, %%cr3" : "=r"(cr3) : : "memory");
}

// A handler of #GP that skips RDMSR, and clears ESI to report the fault.
extern const char ring0_skip_rdmsr[];
__asm__(".pushsection .text\n"
        "ring0_skip_rdmsr: add $8, %rsp; addq $2, (%rsp); xor %esi, %esi; iretq\n"
        ".popsection");

static uint64_t ring0_msr_try_read(uint64_t index, uint64_t *value)
{
    enum { GENERAL_PROTECTION = 13, INTERRUPT_GATE = 0x8e00 };
    static uint16_t gates[GENERAL_PROTECTION + 1][8];
    struct {
        uint16_t limit;
        uint64_t base;
    } __attribute__((packed)) usual, own = {sizeof(gates) - 1, (uint64_t)gates};
    uint16_t *gate = gates[GENERAL_PROTECTION];
    gate[0] = (uint16_t)(uint64_t)ring0_skip_rdmsr;
    __asm__("mov %%cs, %0" : "=r"(gate[1]));
    gate[2] = INTERRUPT_GATE;
    gate[3] = (uint16_t)((uint64_t)ring0_skip_rdmsr >> 16);
    uint32_t low, high, exists = 1;
    __asm__ volatile("sidt %3; lidt %5; rdmsr; lidt %3"
                     : "=&a"(low), "=&d"(high), "+S"(exists), "=m"(usual)
                     : "c"((uint32_t)index), "m"(own)
                     : "memory");
    *value = (uint64_t)high << 32 | low;
    return exists;
}

static uint64_t ring0_xcr0_read(void)
{
    enum { CR4_OSXSAVE = 1 << 18 };
    uint64_t cr4;
    uint32_t low, high;
    __asm__ volatile("mov %%cr4, %0" : "=r"(cr4));
    __asm__ volatile("mov %2, %%cr4; xgetbv; mov %3, %%cr4"
                     : "=&a"(low), "=&d"(high)
                     : "r"(cr4 | CR4_OSXSAVE), "r"(cr4), "c"(0));
    return (uint64_t)high << 32 | low;
}

bool msr_try_read(uint32_t index, uint64_t *value)
{
    return gate_call(ring0_msr_try_read, index, (uint64_t)value, 0);
}

uint64_t xcr0_read(void)
{
    return gate_call(ring0_xcr0_read, 0, 0, 0);
}

uint64_t rdmsr(uint32_t index)
{
    return gate_call(ring0_msr_read, index, 0, 0);
}

void wrmsr(uint32_t index, uint64_t value)
{
    gate_call(ring0_msr_write, index, value, 0);
}

struct cpuid_registers cpuid_read(uint32_t leaf, uint32_t subleaf)
{
    struct cpuid_registers registers;
    gate_call(ring0_cpuid, (uint64_t)&registers, leaf, subleaf);
    return registers;
}

void tlb_flush(void)
{
    gate_call(ring0_tlb_flush, 0, 0, 0);
}

static void ring0_triple_fault(void)
{
    // With an empty IDT, neither the exception nor the double fault that follows has a handler.
    const struct {
        uint16_t limit;
        uint64_t base;
    } __attribute__((packed)) none = {0, 0};
    __asm__ volatile("lidt %0; ud2" : : "m"(none));
}

static void ring0_halt_for_good(void)
{
    for (;;)
        __asm__ volatile("cli; hlt");
}

static void ring0_jump(uint64_t address)
{
    __asm__ volatile("jmp *%0" : : "r"(address));
}

static void ring0_page_table(uint64_t address)
{
    __asm__ volatile("mov %0, %%cr3; nop" : : "r"(address) : "memory");
}

static void ring0_bad_state(void)
{
    // Disabling PAE in long mode causes #GP, which is a shutdown with an empty IDT.
    const struct {
        uint16_t limit;
        uint64_t base;
    } __attribute__((packed)) none = {0, 0};
    __asm__ volatile("lidt %0; mov %1, %%cr4" : : "m"(none), "r"(0x600ul));
}

static void ring0_vector_load(uint64_t address)
{
    // For an access to device memory, the processor exits to the hypervisor, whose emulator may not
    // know the instruction.
    __asm__ volatile("paddb (%0), %%xmm0" : : "r"(address) : "memory");
}

void privileged_triple_fault(void)
{
    gate_call(ring0_triple_fault, 0, 0, 0);
}

void privileged_halt_for_good(void)
{
    gate_call(ring0_halt_for_good, 0, 0, 0);
}

void privileged_jump(uint64_t address)
{
    gate_call(ring0_jump, address, 0, 0);
}

void privileged_page_table(uint64_t address)
{
    gate_call(ring0_page_table, address, 0, 0);
}

void privileged_bad_state(void)
{
    gate_call(ring0_bad_state, 0, 0, 0);
}

void privileged_vector_load(uint64_t address)
{
    gate_call(ring0_vector_load, address, 0, 0);
}
