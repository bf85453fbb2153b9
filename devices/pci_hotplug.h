// Hot plug of PCI slots through ACPI (ACPI 6.4, 5.6.6). The methods of the DSDT read these
// registers to find out which slots have changed, and the guest ejects devices through them.
//
// Ports, as double words; bit N is slot N:
//   0  inserted   new devices; writing ones clears the bits
//   4  removal    devices that the guest should release; writing ones clears the bits
//   8  present    read: slots with a device; write: eject these devices
//
// A general-purpose event stays raised while there is something to read. An eject is reported to
// the machine, which removes the device before the guest's next instruction. During a migration or
// snapshot the request is kept here until later, also across the migration.
//
// Threads: registers on vCPU threads, the other functions on any thread. One mutex guards all
// state. It is never held while the PCI bus's mutex is taken.
#pragma once

#include <stdint.h>

#include "base/error.h"
#include "devices/acpi_pm.h"
#include "devices/pci.h"

enum {
    PCI_HOTPLUG_INSERTED = 0,
    PCI_HOTPLUG_REMOVAL = 4,
    PCI_HOTPLUG_PRESENT = 8,
    PCI_HOTPLUG_LENGTH = 12,
    PCI_HOTPLUG_GPE = 1, // the event's number: _E01 in the DSDT
};

struct pci_hotplug;

struct pci_hotplug_config {
    const char *id; // "hotplug0"
    uint16_t port;
    struct pci_bus *pci;
    struct acpi_pm *pm;
    // The guest has ejected a device: call pci_hotplug_take_ejected(). On a vCPU thread.
    void (*ejected)(void *opaque);
    void *opaque;
};

int pci_hotplug_create(struct pci_hotplug **hotplug, struct bus *ports,
                       const struct pci_hotplug_config *config, struct error *err);
struct device *pci_hotplug_device(struct pci_hotplug *hotplug);

// Notifies the guest that the slot has a device now.
void pci_hotplug_insert(struct pci_hotplug *hotplug, unsigned slot);
// Asks the guest to release the slot's device. After a reset the next kernel is asked too, until
// one has released it.
void pci_hotplug_request_removal(struct pci_hotplug *hotplug, unsigned slot);
// The slot's device was removed: drops all pending notifications about it.
void pci_hotplug_forget(struct pci_hotplug *hotplug, unsigned slot);
// The slots whose removal was requested, but that still have their device.
uint32_t pci_hotplug_unanswered(const struct pci_hotplug *hotplug);
// The slots that the guest has ejected. Each one is returned once.
// With `only_requested`, it drops those whose removal the host hasn't requested.
uint32_t pci_hotplug_take_ejected(struct pci_hotplug *hotplug, bool only_requested);
