// The port of ferry-guest, and its hub (vmm/control/guest_hub.h). Main thread only.
#pragma once

#include "vmm/control/guest_hub.h"
#include "vmm/machine.h"

// Returns NULL if the machine has no such port.
struct guest_hub *machine_guest_hub(const struct machine *machine);
// Whether the program has opened the port.
bool machine_guest_is_open(const struct machine *machine);
// Passes the clients of a machine that has migrated to the forwarder. For other clients, the hub
// outlives the machine: the caller passes the result, which may be NULL, to guest_hub_finish().
// `machine` may be NULL.
struct guest_hub *machine_guest_release(struct machine *machine);
// Schedules machine_guest_serve() for the machine `opaque`. Any thread may call this.
void machine_guest_on_changed(void *opaque);
