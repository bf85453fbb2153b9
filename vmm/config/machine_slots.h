// The PCI slots of a machine's devices. Linux names NICs by their slots, and disks by the
// order of their slots. So a device keeps its slot until it is removed.
#pragma once

#include "vmm/config/machine_config.h"

// A new machine's seed has the last slot that is free with any firmware, so that it follows the
// user's disks, including those that are added later.
enum { SEED_SLOT = 30 };
// The virtio-mem device only exists while a machine is running, so saved configurations don't
// record its slot. This one is rarely taken, because devices fill the slots from either end.
enum { MEMORY_DEVICE_SLOT = 26 };

// A set of slots has bit N for slot N.

// Gives a slot to each device without one. That is the lowest free slot, but a disk comes after the
// disks before it in the list. If a disk must come before others and no slot is free there, those
// disks move up. Devices for which no slot is left keep 0, and the machine doesn't start.
//
// A configuration without slots always gets the same ones, on which its snapshots rely.
void machine_slots_assign(struct machine_config *config);
// The same after a change of the configuration `before`. A disk or NIC that replaces the one with
// its ID gets that one's slot. New devices avoid the set `reserved`.
void machine_slots_update(struct machine_config *config, const struct machine_config *before,
                          uint32_t reserved);
// Sorts the disks by their slots, which is the order in which the guest finds them.
void machine_slots_sort_disks(struct machine_config *config);
// The opposite, for a user who has put the disks in another order: the first `count` disks
// exchange their slots.
void machine_slots_follow_order(struct machine_config *config, unsigned count);
// Takes the slots away from all devices.
void machine_slots_forget(struct machine_config *config);
// Returns the set of slots that the configuration uses.
uint32_t machine_slots_used(const struct machine_config *config);

bool machine_config_has_builtin(const struct machine_config *config, enum builtin_device device);
// The IDs by enum builtin_device, such as "rng0". The list ends with NULL.
extern const char *const machine_builtin_ids[];
