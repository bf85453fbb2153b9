// vCPUs: the block of each one, the workers on all but the boot vCPU, sleep, and interrupt counts.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "guest/layout.h"

struct cpu {
    uint32_t index; // CPU_INDEX
    uint32_t apic_id;
    volatile uint64_t irq_total; // CPU_IRQ_TOTAL: number of interrupts that the stub has counted
    uint64_t tss_reloaded;       // CPU_TSS_RELOADED
    void (*volatile job)(void *argument); // what the worker must run; NULL when it is idle
    void *job_argument;
    volatile bool online;
    // The TSC value for which time_sleep_until_or() has armed the timer, or 0.
    uint64_t timer_deadline;
    uint64_t timer_count; // value of the timer's interrupt count when it was armed
    void *steal_time;     // KVM's steal-time record of this vCPU, or NULL
    struct pvclock *clock;
    volatile uint64_t irq_count[256] __attribute__((aligned(CPU_IRQ_COUNT))); // indexed by vector
};

_Static_assert(__builtin_offsetof(struct cpu, index) == CPU_INDEX, "layout.h");
_Static_assert(__builtin_offsetof(struct cpu, irq_total) == CPU_IRQ_TOTAL, "layout.h");
_Static_assert(__builtin_offsetof(struct cpu, irq_count) == CPU_IRQ_COUNT, "layout.h");
_Static_assert(sizeof(struct cpu) <= CPU_TSS, "layout.h");

static inline struct cpu *this_cpu(void)
{
    uint64_t stack;
    __asm__("mov %%rsp, %0" : "=r"(stack));
    return (struct cpu *)(stack & -(uint64_t)CPU_BLOCK_SIZE);
}

// Starts the other vCPUs that the MADT lists, up to `cpus=` in all. Returns how many run. Further
// calls only return the number.
unsigned cpu_start_all(void);
// Starts one vCPU and waits for it. Returns false if it doesn't answer within a second.
bool cpu_start(uint32_t apic_id);
// Stops using the vCPU that was started last, which must be idle.
void cpu_forget_last(void);
unsigned cpu_count(void);
struct cpu *cpu_get(unsigned index);

// Runs job(argument(index)) on the first `count` vCPUs at the same time, including the caller
// (index 0), and waits for all. `arguments` is an array with one element of `size` bytes per vCPU.
void cpu_run(unsigned count, void (*job)(void *argument), void *arguments, uint64_t size);

// Sleeps, unless an interrupt has arrived since irq_total was `seen`.
void cpu_sleep(uint64_t seen);

// Wakes another vCPU.
void cpu_wake(struct cpu *cpu);

// The entry point of a started vCPU.
void cpu_worker(void) __attribute__((noreturn));
