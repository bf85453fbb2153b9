// vCPU hotplug through ACPI (ACPI 6.4, 6.3 and 8.4): the registers behind vmm/boot/processors.asl.
// The present vCPUs are always numbered from 0 without gaps, so only the highest can be removed.
//
// Ports, one byte each. vCPU 0 is never added or removed, so 0 means "none":
//   0  present   read: the number of present vCPUs; write: eject this vCPU
//   1  inserted  read: the next vCPU that the guest should check; reading acknowledges it
//   2  removal   read: the vCPU that the guest should release; reading acknowledges it
//                write: repeat the request for this vCPU, if there is one
//
// A general-purpose event stays raised until everything is acknowledged. Nothing that the guest
// writes can increase the number of present vCPUs, or reduce it below the requested number.
//
// Threads: registers on vCPU threads, everything else on the main thread.
#pragma once

#include "devices/acpi_pm.h"

enum {
    CPU_HOTPLUG_PRESENT,
    CPU_HOTPLUG_INSERTED,
    CPU_HOTPLUG_REMOVAL,
    CPU_HOTPLUG_LENGTH,
    CPU_HOTPLUG_GPE = 3, // the event's number: _E03 in the SSDT
};

struct cpu_hotplug_counts {
    uint32_t present, requested; // 1 <= requested <= present <= 64
};

struct cpu_hotplug_config {
    uint16_t port;
    unsigned cpus; // initially present; a saved state with more is rejected
    struct acpi_pm *pm;
    void (*ejected)(void *opaque); // one vCPU fewer is present; called on a vCPU thread
    void *opaque;
};

// Creates the device "cpu-hotplug". Returns 0, or -errno with a message.
int cpu_hotplug_create(struct device **device, struct bus *ports,
                       const struct cpu_hotplug_config *config, struct error *err);
struct cpu_hotplug_counts cpu_hotplug_get(struct device *device);
// Announces the vCPUs that are newly present, and asks the guest to release those beyond the
// requested number. The counts survive a reset. The vCPUs must be parked.
void cpu_hotplug_set(struct device *device, struct cpu_hotplug_counts counts);
