// The memory balloon of a machine. Main thread only.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "vmm/machine.h"

// Requests that the guest use only `bytes` of its RAM: whole pages, at most the machine's RAM.
// Returns -ENOTSUP if the machine has no balloon, or -EBUSY while the guest is unplugging memory.
int machine_balloon_set(struct machine *machine, uint64_t bytes, struct error *err);
// Like machine_balloon_set(), but `bytes` is how much the balloon should hold. While the guest is
// unplugging memory, the inflation is queued, because the balloon's pages could pin those blocks.
int machine_balloon_reclaim(struct machine *machine, uint64_t bytes, struct error *err);
// Starts an inflation that no longer has to wait.
void machine_balloon_serve(struct machine *machine);
// Requests new statistics from the guest. When they arrive, machine_balloon_count() increases, and
// MACHINE_EVENT_BALLOON follows. Returns false if none will arrive.
bool machine_balloon_request_statistics(struct machine *machine);
// The number of times that statistics have arrived.
uint64_t machine_balloon_count(const struct machine *machine);
// Returns a new object (docs/reference/control.md), or NULL if memory is exhausted. The machine
// must have a balloon.
json_t *machine_balloon_status(struct machine *machine);
bool machine_has_balloon(const struct machine *machine);
