// The memory that a machine has in addition to its boot size: where it's placed, and when the guest
// may plug and unplug it (docs/internals/memory-hotplug.md). Main thread only. Every function also
// accepts a machine that can't grow.
#pragma once

#include "devices/guest_memory.h"
#include "vmm/machine.h"

// Plugs the blocks of an incoming machine, before its RAM is loaded. Returns 0, or -errno with a
// message, which is -EPROTO if the blocks exceed the machine's configuration.
int machine_plugged_memory_restore(struct machine *machine, const struct memory_blocks *blocks,
                                   struct error *err);

// Returns the boot size plus the plugged blocks, in bytes. The configuration's `memory` is larger
// until the guest has plugged everything that was requested.
uint64_t machine_plugged_memory_total(const struct machine *machine);

// The remaining functions are for the files of vmm/.

// Adds the RAM region, after the CPU model is chosen and before any device exists. At a cold start,
// this first reduces the boot size's maximum to what fits. Returns 0, or -errno with a message.
int machine_plugged_memory_place(struct machine *machine, struct error *err);
int machine_plugged_memory_create_device(struct machine *machine, struct error *err);
// Checks that `bytes` is a possible total size, and reserves the host address space for it. Returns
// 0, or -errno with a message.
int machine_plugged_memory_prepare(struct machine *machine, uint64_t bytes, struct error *err);
// Asks the guest to adopt a total size that was prepared.
void machine_plugged_memory_request(struct machine *machine, uint64_t bytes);
// Whether the guest still has blocks that it was asked to unplug.
bool machine_plugged_memory_is_shrinking(const struct machine *machine);
// Handles the guest's next request. This may halt the machine briefly.
void machine_plugged_memory_serve(struct machine *machine);
// Interrupts a driver that was told to wait, if the machine is no longer busy. Linux would
// otherwise wait for up to five minutes.
void machine_plugged_memory_retry(struct machine *machine);
// Unplugs all blocks of a halted machine, before its devices are reset.
void machine_plugged_memory_reset(struct machine *machine);
