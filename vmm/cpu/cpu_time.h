// Reports steal time to the guest.
//
// KVM's steal-time record counts the time for which the host's scheduler kept a vCPU from running.
// A vCPU that waits for a grant of ferry's slicer sleeps, which KVM does not count. So ferry adds
// that time to the same record. Guests that cannot use the record find ferry's part in read-only
// pages at LAYOUT_CPU_TIME (docs/internals/scheduling.md), which they read without an exit.
//
//   0   u64 magic "FERRYCPU", u32 version (1), u32 number of vCPUs
//   64  for each vCPU 64 bytes: u32 sequence (odd during a write), u32 0, u64 steal time in ns
//
// Threads: cpu_time_add() and cpu_time_total() of a vCPU run on its thread, or while it is parked.
#pragma once

#include "base/error.h"
#include "devices/guest_memory.h"

struct machine_ops;

struct cpu_time {
    struct guest_memory *memory;
    uint8_t *page; // NULL if this machine has no page
    unsigned count;
};

// Creates the page and maps it into the guest. On failure it logs a warning, and the machine runs
// without the page.
void cpu_time_create(struct cpu_time *cpu_time, struct guest_memory *memory, unsigned vcpus,
                     const struct machine_ops *ops, void *machine);
// Call it after the machine's memory slots were removed, or just before the VM is closed.
void cpu_time_destroy(struct cpu_time *cpu_time);

// Adds `ns` of steal time to this vCPU, which must not be in the guest.
void cpu_time_add(struct cpu_time *cpu_time, unsigned index, int vcpu_fd, uint64_t ns);
uint64_t cpu_time_total(const struct cpu_time *cpu_time, unsigned index);
// Sets the total that came from another host or a snapshot. The guest's steal-time record is in its
// RAM and needs no update.
void cpu_time_restore(struct cpu_time *cpu_time, unsigned index, uint64_t total);
