// Each kind of device in a fake machine of its own, with a host side. For tests of rules that hold
// for all devices.
#pragma once

#include "devices/acpi_pm.h"
#include "devices/cpu_hotplug.h"
#include "devices/firmware/fw_cfg.h"
#include "devices/net/net_addressing.h"
#include "devices/pci_hotplug.h"
#include "devices/serial.h"
#include "tests/unit/fake_block.h"
#include "tests/unit/fake_machine.h"
#include "tests/unit/fake_net.h"

enum rig_kind {
    RIG_BLK,
    RIG_NET,
    RIG_CONSOLE,
    RIG_AGENT_PORT,
    RIG_GUEST_PORT,
    RIG_RNG,
    RIG_BALLOON,
    RIG_MEM,
    RIG_VSOCK,
    RIG_GPU,
    RIG_KEYBOARD,
    RIG_TABLET,
    RIG_SERIAL,
    RIG_RTC,
    RIG_ACPI,
    RIG_HOTPLUG,
    RIG_CPU_HOTPLUG,
    RIG_PANIC,
    RIG_RESET_PORTS,
    RIG_CHIPSET,
    RIG_FLASH,
    RIG_FW_CFG,
    RIG_PS2,
    RIG_VGA_TEXT,
    RIG_TEST_DEVICES,
    RIG_HOST_BRIDGE,
    RIG_KINDS
};

// Where the devices are. Those that PCs have are at their usual ports.
enum { RIG_SLOT = 2, RIG_PM_PORT = 0x600, RIG_GPE_PORT = 0x620, RIG_HOTPLUG_PORT = 0x640 };
enum { RIG_CPUS = 64 };
#define RIG_MMIO 0xd0000000u
enum { RIG_DISK_SIZE = 16 * 1024, RIG_NET_PAIRS = 2, RIG_FLASH_BLOCKS = 4 };

struct device_rig {
    enum rig_kind kind;

    // What belongs to the machine's process.
    struct fake_machine machine;
    struct machine_ops ops;
    _Atomic uint32_t lines; // the level of each interrupt line
    struct device *devices; // the host bridge, what `device` needs, and `device`
    struct device *device;
    struct serial *serial;
    struct acpi_pm *pm;
    struct pci_hotplug *hotplug;
    struct fw_cfg *fw_cfg;

    // The host side, which a migration keeps.
    struct fake_block disk;
    struct fake_net net;
    struct net_addressing addressing; // for the next NIC
    size_t output_capacity;           // bytes that a console may still write
    struct byte_writer output;        // those bytes, and the devices' requests to the machine
};

struct rig_kind_entry {
    const char *name;
    int (*create)(struct device_rig *rig);
};
extern const struct rig_kind_entry rig_kinds[RIG_KINDS];

// These functions never fail: they abort instead.
void device_rig_init(struct device_rig *rig, enum rig_kind kind, uint64_t ram_size);
void device_rig_destroy(struct device_rig *rig);
// Saves the devices, and loads them into a new machine with new devices and a copy of the RAM.
void device_rig_migrate(struct device_rig *rig);
