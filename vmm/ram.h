// Guest RAM: its host mappings, registered with the accessor (devices/guest_memory.h), and its KVM
// slots.
//
// RAM regions use the first slots. Memory that devices map uses the slots after these
// (memory_slots.used), followed by one slot for each plugged block.
#pragma once

#include <stdint.h>

#include "base/error.h"
#include "devices/guest_memory.h"
#include "vmm/config/host_tuning.h"
#include "vmm/cpu/kvm.h"
#include "vmm/host_memory.h"
#include "vmm/layout.h"

enum { RAM_SLOTS = 3, MAPPED_SLOTS = 16, FIRST_BLOCK_SLOT = RAM_SLOTS + MAPPED_SLOTS };

struct ram {
    struct guest_memory memory;
    unsigned reserved_blocks; // how much of the pluggable region has host address space
};

// The bytes in all regions of a machine with `size` bytes of RAM.
static inline uint64_t ram_total(const struct machine_layout *layout, uint64_t size)
{
    return size + (layout == &layout_firmware ? GUEST_PAGE_SIZE : 0); // LAYOUT_FIRMWARE_PAGE
}

// Maps `size` bytes, and registers them with the accessor and the VM. `size` is page-aligned and at
// least LAYOUT_RAM_MINIMUM. `host` limits preallocation, and may be NULL.
int ram_create(struct ram *ram, const struct kvm *kvm, const struct machine_layout *layout,
               uint64_t size, const struct host_tuning *tuning, struct host_memory *host,
               struct error *err);
// Maps zero memory that may get huge pages. Returns its address, or NULL with a message.
void *ram_map_region(uint64_t size, struct error *err);
// Checks that the kernel would grant a region of `size` bytes, which is page-aligned and not 0.
// Touches no memory. Returns 0 or -errno with a message.
int ram_check_size(uint64_t size, struct error *err);
void ram_destroy(struct ram *ram);
// Sets all RAM to zero and returns its pages to the host, unless they are preallocated. No vCPU
// may run, and no I/O may be in flight.
void ram_clear(struct ram *ram);

// The remaining functions require a pluggable region, and return 0 or -errno with a message.

// Ensures that there is host address space for the first `blocks` blocks. This commits no memory.
int ram_reserve(struct ram *ram, unsigned blocks, struct error *err);
// Turns unplugged blocks into zeroed RAM, either all of them or none.
int ram_plug(struct ram *ram, const struct kvm *kvm, unsigned first, unsigned count,
             struct error *err);
// Returns the plugged blocks in a range to the host. No vCPU may run, and no I/O may be in flight.
int ram_unplug(struct ram *ram, const struct kvm *kvm, unsigned first, unsigned count,
               struct error *err);
