// Sets of a configuration's members, for code that compares configurations or changes a part of
// one.
#pragma once

#include <stdint.h>

#include "vmm/config/builtin_devices.h"

enum {
    CONFIG_NAME = 1 << 0,
    CONFIG_UUID = 1 << 1,
    CONFIG_KERNEL = 1 << 2,
    CONFIG_INITRD = 1 << 3,
    CONFIG_APPEND = 1 << 4,
    CONFIG_FIRMWARE = 1 << 5,
    CONFIG_FIRMWARE_VARS = 1 << 6,
    CONFIG_BOOT = 1 << 7,
    CONFIG_OEM_STRINGS = 1 << 8,
    CONFIG_CPUS = 1 << 9,
    CONFIG_MEMORY = 1 << 10,
    CONFIG_CPU_MODEL = 1 << 11,
    CONFIG_CPU_TIME = 1 << 12,
    CONFIG_TUNING = 1 << 13,
    CONFIG_DISKS = 1 << 14,
    CONFIG_NETS = 1 << 15,
    CONFIG_RESIZABLE = 1 << 16,
    CONFIG_MAX_CPUS = 1 << 17,
    CONFIG_MAX_MEMORY = 1 << 18,
    CONFIG_BOOT_SIZE = 1 << 19,
    CONFIG_VSOCK = 1 << 22,
    CONFIG_SHARES = 1 << 23,
    CONFIG_ON_REBOOT = 1 << 24,
    CONFIG_ON_TRIPLE_FAULT = 1 << 25,
    CONFIG_ON_PANIC = 1 << 26,
    CONFIG_RESTART = 1 << 27,
    CONFIG_TEMPORARY = 1 << 28,
    CONFIG_DEBUG_EXIT = 1 << 29,
    CONFIG_FORCE = 1 << 30,
};

typedef uint64_t config_members;

// The settings of built-in devices, such as CONFIG_BALLOON, have the bits from 40 on.
#define BUILTIN_BIT(name, position, ...) CONFIG_##name = UINT64_C(1) << (40 + (position)),
enum { BUILTIN_DEVICE_TABLE(BUILTIN_BIT, BUILTIN_SKIP) };
#define CONFIG_BUILTIN_DEVICES (UINT64_MAX << 40)

#define CONFIG_SLOTS    (UINT64_C(1) << 31) // of built-in devices
#define CONFIG_LINEAGE  (UINT64_C(1) << 32)
#define CONFIG_ALL      UINT64_MAX
#define CONFIG_FILES    (CONFIG_KERNEL | CONFIG_INITRD | CONFIG_FIRMWARE_VARS | CONFIG_DISKS)
#define CONFIG_DEVICES  (CONFIG_DISKS | CONFIG_NETS)
#define CONFIG_MAXIMUMS (CONFIG_RESIZABLE | CONFIG_MAX_CPUS | CONFIG_MAX_MEMORY)

// The allow list of the gate. A new member belongs to the host until it is listed here.
// Whoever describes a guest may switch on built-in devices, also a tenant.
#define CONFIG_GUEST_SETTINGS                                                                      \
    (CONFIG_CPUS | CONFIG_MEMORY | CONFIG_CPU_MODEL | CONFIG_FIRMWARE | CONFIG_BOOT |              \
     CONFIG_APPEND | CONFIG_OEM_STRINGS | CONFIG_BUILTIN_DEVICES | CONFIG_DEBUG_EXIT |             \
     CONFIG_ON_REBOOT | CONFIG_ON_TRIPLE_FAULT | CONFIG_ON_PANIC | CONFIG_SLOTS |                  \
     CONFIG_MAXIMUMS | CONFIG_BOOT_SIZE)
// A tenant has no kernel of its own, and no test devices.
#define CONFIG_TENANT_SETTINGS (CONFIG_GUEST_SETTINGS & ~(CONFIG_APPEND | CONFIG_DEBUG_EXIT))
