// The two oldest ways to reset a PC: a command to the keyboard controller (port 0x64) and the fast
// reset of system control port A (0x92). Guests use them when ACPI is off, or by request (Linux:
// reboot=k). A machine with a screen has a whole keyboard controller instead of the first.
#pragma once

#include <stdbool.h>

#include "devices/bus.h"
#include "devices/device.h"
#include "devices/machine_ops.h"

struct reset_ports_config {
    const char *id;
    uint16_t keyboard_port; // of commands and status: 0x64. 0: another device has it
    uint16_t control_port;  // 0x92
    // The status reads as ones, as without a controller. Otherwise UEFI firmware waits some seconds
    // for answers of a keyboard.
    bool no_status;
};

int reset_ports_create(struct device **device, struct machine_bus *machine, struct bus *ports,
                       const struct reset_ports_config *config, struct error *err);
