// The I/O ports of PCI hot plug, as in devices/pci_hotplug.h and the DSDT. Each has one bit for
// each slot.
#pragma once

enum {
    HOTPLUG_INSERTED = 0x640,
    HOTPLUG_REMOVAL = 0x644, // the host asks for the device
    HOTPLUG_PRESENT = 0x648, // a write ejects the device
};
