// What a device may ask of its machine. Devices know nothing else about the machine, and nothing
// about KVM. vmm/ implements these functions with irqfd, ioeventfd and routes; tests implement them
// with counters.
//
// Invariant: a device's destroy releases everything that it got here, before its memory is freed.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "devices/guest_memory.h"
#include "devices/lease.h"

// Why a device stops or restarts the machine.
enum machine_request {
    MACHINE_REQUEST_POWER_OFF, // the guest entered S5
    MACHINE_REQUEST_RESET,     // the guest wrote the reset register
    MACHINE_REQUEST_EXIT,      // the guest wrote the debug-exit port; value = process exit code
    MACHINE_REQUEST_PANIC,     // the guest's kernel reported a crash; value = events of pvpanic.h
};

// A guest write to this address signals an eventfd without leaving the kernel.
struct doorbell {
    uint64_t address; // port or gpa
    uint32_t length;  // bytes of the access: 1, 2, 4, 8; 0 = any (only without match)
    bool port;        // a port, else MMIO
    bool match;       // only writes of `value`
    uint64_t value;
    int event_fd;
};

struct machine_ops {
    // Sets the level of an interrupt line, by its global system interrupt number. Any thread.
    void (*irq_line)(void *machine, uint32_t gsi, bool level);

    // Creates a message-signalled interrupt vector. *event_fd belongs to the vector: to raise the
    // interrupt, the device writes 1 to it, from any thread. While the vector is masked, the count
    // stays in the eventfd (readable = pending) and is delivered after unmasking. New vectors are
    // masked. Returns a handle >= 0, or -errno.
    int (*msi_new)(void *machine, int *event_fd);
    // Updates address, data and mask as the guest programmed them. 0 or -errno.
    int (*msi_update)(void *machine, int vector, uint64_t address, uint32_t data, bool masked);
    void (*msi_free)(void *machine, int vector);

    // 0 or -errno. The address must not have a doorbell with the same match yet.
    int (*doorbell_add)(void *machine, const struct doorbell *doorbell);
    void (*doorbell_remove)(void *machine, const struct doorbell *doorbell);

    // Maps host memory (page-aligned) into the guest. It does not count as RAM.
    int (*memory_map)(void *machine, uint64_t gpa, void *hva, uint64_t size, bool read_only);
    void (*memory_unmap)(void *machine, uint64_t gpa, uint64_t size);

    // Requests a stop or a restart of the machine. Returns immediately; the calling vCPU stops soon
    // afterwards.
    void (*request)(void *machine, enum machine_request request, int value);
};

// The machine, as its devices see it.
struct machine_bus {
    const struct machine_ops *ops;
    void *machine;
    struct guest_memory *memory;
    struct lease *lease; // NULL: none
};

// Whether the machine may still send something to the network. Check it before each frame. Any
// thread.
static inline bool machine_may_act(const struct machine_bus *machine)
{
    return !machine->lease || lease_holds(machine->lease);
}
