// Changes the number of vCPUs and the memory size of a running or paused machine. The guest has to
// cooperate, so each has a requested and an actual value. Main thread only.
#pragma once

#include "vmm/machine.h"

// Requests `cpus` vCPUs and `memory` bytes, where 0 keeps the current request, and returns without
// waiting for the guest. MACHINE_EVENT_RESIZE reports progress. A failure changes nothing: -EINVAL
// means that a size is out of range, -EBUSY that the machine can't be changed right now, and
// -ENOTSUP that the machine or its guest doesn't support the change.
int machine_resize(struct machine *machine, uint64_t cpus, uint64_t memory, struct error *err);
// Returns a new object with the result of the control method `resize` (docs/reference/control.md).
json_t *machine_size_status(struct machine *machine);
// Takes back what the guest has released, and emits the event if the size has changed. Call it
// periodically too, because no event signals that the storage which delayed a shrink has recovered.
void machine_resize_serve(struct machine *machine);

// The remaining functions are for the files of vmm/.

// Creates the vCPU hotplug device if the machine is resizable.
int machine_resize_create_device(struct machine *machine, struct error *err);
// Completes a pending vCPU removal. Call it on a halted machine, before its devices are reset.
void machine_resize_reset(struct machine *machine);
