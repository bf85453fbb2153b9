// What the files of the stand-in for KVM share. README: docs/internals/testing.md.
//
// A VM's lock guards its memory slots' table, interrupt controllers (also the vCPUs' local APICs),
// routes and event descriptors. A vCPU's registers belong to its thread while that is in KVM_RUN,
// and to whoever asks otherwise.
#pragma once

#include <linux/kvm.h>
#include <pthread.h>
#include <setjmp.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "tests/lib/kvm/recording.h"

enum {
    RUN_SIZE = 3 * 4096, // as KVM's: struct kvm_run, port data, coalesced MMIO
    PORT_DATA = 4096,
    XSAVE_SIZE = 4096,
    SLOTS = 64,
    VCPUS = 64,
    EVENTS = 1024,
    ROUTES = 4096,
    CPUID_ENTRIES = 256,
    MSRS = 512,
    ACCESSES = 4,
    IOAPIC_PINS = 24,
};

struct slot {
    uint64_t gpa, size; // size 0: unused
    uint8_t *hva;
    bool read_only;
    _Atomic uint64_t
        *dirty; // one bit a page; kept when the log ends, as vCPUs may just write to it
    atomic_bool logs;
};

// An access to a device that an instruction made, answered by an exit.
struct access {
    uint64_t address, value;
    uint8_t size;
    bool is_write, is_port;
};

enum stop {
    STOP_NONE,
    STOP_EXIT, // the exit is described in kvm_run
    STOP_HALT,
    STOP_EXCEPTION,
    STOP_SHUTDOWN,
    STOP_UNKNOWN, // an instruction that x86.c doesn't know
};

// A vCPU's statistics, laid out as KVM's (KVM_GET_STATS_FD).
struct statistics {
    struct kvm_stats_header header;
    struct kvm_stats_desc description;
    char name[16]; // follows the description
    uint64_t faults;
};

struct vcpu {
    struct vm *vm;
    uint32_t index;
    int fd;
    struct kvm_run *run;

    // Registers in the order of their numbers in instructions; kvm_regs has another.
    uint64_t gpr[16], rip, rflags;
    struct kvm_sregs sregs;
    _Alignas(16) uint8_t xsave[XSAVE_SIZE]; // has the XMM registers (x86.c)
    struct kvm_xcrs xcrs;
    struct kvm_vcpu_events events;
    struct kvm_debugregs debug;
    struct kvm_msr_entry msrs[MSRS];
    unsigned msr_count;
    struct kvm_cpuid_entry2 cpuid[CPUID_ENTRIES];
    unsigned cpuid_count;
    bool has_run;
    uint32_t tsc_khz;
    uint64_t tsc_offset;
    atomic_bool clock_is_old; // kvmclock's record has to be written again

    // Guarded by the VM's lock, as is the timer.
    int wake; // an eventfd that ends its sleep
    _Atomic uint32_t mp_state;
    struct kvm_lapic_state lapic;
    uint64_t deadline;     // of the timer, in its guest's TSC; 0: off
    uint64_t timer_start;  // when the count began, on the host's clock
    atomic_bool attention; // an interrupt may have to be taken

    // The instruction that is being executed.
    jmp_buf escape;
    struct access accesses[ACCESSES]; // those that were answered, in order
    unsigned answered, used;
    bool pending;   // the exit of accesses[answered] has no answer yet
    bool inhibited; // no interrupt before the next instruction: STI
    enum stop stop;
    uint8_t exception;
    uint32_t error_code;
    struct slot *last_slot;
    struct statistics *statistics; // NULL until they are asked for
};

struct event {
    int fd;       // -1: unused
    uint32_t gsi; // irqfd
    struct kvm_ioeventfd io;
};

struct vm {
    int fd;
    pthread_mutex_t lock;
    struct slot slots[SLOTS]; // by number
    struct vcpu *vcpus[VCPUS];
    unsigned vcpu_count;
    struct kvm_irqchip chips[3];
    struct kvm_pit_state2 pit;
    uint32_t lines; // levels of the IOAPIC's pins
    struct kvm_irq_routing_entry routes[ROUTES];
    unsigned route_count;
    struct event irqfds[EVENTS], ioeventfds[EVENTS];
    unsigned irqfd_count, ioeventfd_count;
    int64_t clock_offset; // kvmclock less the host's clock
    bool manual_log, log_initially_set;
    bool has_irqchip;
};

uint64_t host_ns(void);
// A host's TSC begins with its CLOCK_MONOTONIC.
static inline uint64_t tsc_at(uint64_t ns, uint32_t khz)
{
    return ns / 1000000 * khz + ns % 1000000 * khz / 1000000;
}
static inline uint64_t guest_tsc(const struct vcpu *v)
{
    return tsc_at(host_ns(), v->tsc_khz) + v->tsc_offset;
}

// ---- x86.c ----

// Executes up to `budget` instructions, or until something stops it (v->stop).
void x86_run(struct vcpu *v, unsigned budget);
// Ends the instruction that is being executed without an effect on registers.
void x86_leave(struct vcpu *v, enum stop why) __attribute__((noreturn));
// An interrupt or exception, by the guest's IDT. False: the machine shuts down.
bool x86_deliver(struct vcpu *v, uint8_t vector, uint32_t error_code);
void x86_start_at(struct vcpu *v, uint8_t page); // a startup IPI's

// ---- apic.c: all called without the VM's lock unless noted ----

void apic_reset(struct vcpu *v);
void apic_restart_timer(struct vcpu *v); // its registers were set
uint32_t apic_read(struct vcpu *v, uint32_t offset);
void apic_write(struct vcpu *v, uint32_t offset,
                uint64_t value); // value has 64 bits for the x2APIC's command
void apic_set_deadline(struct vcpu *v, uint64_t deadline);
uint64_t apic_deadline(struct vcpu *v);
// The vector that the vCPU takes now, or -1.
int apic_take(struct vcpu *v);
uint32_t ioapic_read(struct vm *vm, uint32_t offset);
void ioapic_write(struct vm *vm, uint32_t offset, uint32_t value);
void interrupt_line(struct vm *vm, uint32_t gsi, bool level);
void interrupt_message(struct vm *vm, uint64_t address, uint32_t data);
// Takes what came by event descriptors, and timers that are over.
void interrupts_poll(struct vm *vm);
void interrupts_changed(struct vm *vm); // sleeping vCPUs check new descriptors
// Until the vCPU has something to do. False where a signal came, or immediate_exit is set.
bool vcpu_sleep(struct vcpu *v);

// ---- registers.c ----

bool msr_get(struct vcpu *v, uint32_t index, uint64_t *value);
bool msr_set(struct vcpu *v, uint32_t index, uint64_t value);
void msrs_reset(struct vcpu *v);
void cpuid_get(const struct vcpu *v, uint32_t leaf, uint32_t subleaf, uint32_t registers[4]);
int cpuid_supported(struct kvm_cpuid2 *to);    // -errno
int msr_list(struct kvm_msr_list *to);         // -errno
int feature_msr_list(struct kvm_msr_list *to); // -errno
int feature_msrs_get(struct kvm_msrs *msrs);   // how many were read
bool msr_is_refused(uint32_t index);           // by KVM_SET_MSRS
void clock_write(struct vcpu *v);              // kvmclock's record, where the guest wants one

// ---- stand_in.c ----

void vcpu_reset(struct vcpu *v);

struct slot *memory_slot(struct vcpu *v, uint64_t gpa, uint64_t size);
void memory_written(struct vcpu *v, struct slot *slot, uint64_t gpa, uint64_t size);
// The answer of a device inside KVM, or of an exit; may leave the instruction. Memory and ports.
uint64_t device_access(struct vcpu *v, struct access access);
