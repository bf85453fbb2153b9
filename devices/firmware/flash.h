// The flash chip with the UEFI variables: one that understands Intel's basic commands (Common Flash
// Memory Interface; JEDEC JESD68.01), of which UEFI firmware uses these:
//
//   0xff  read the array          0x50  clear the status
//   0x70  read the status         0x20, 0xd0  erase a block of 4 KiB
//   0x10, DATA  program: clears the bits that are 0 in DATA
//
// Reads of the array don't leave the guest, because the array is mapped read-only. While the chip
// answers otherwise, it is not mapped. Mapping is slow, so it waits until the guest has read some
// time.
//
// The array takes memory from its first use on. A machine that starts without firmware may never
// need it.
//
// The contents are part of the device's state. If there is a file, changes are also written there,
// at the latest when the guest reads the array again.
//
// Threads: accesses on vCPU threads. One mutex guards all state; memory_map is called under it.
#pragma once

#include <stdint.h>

#include "base/error.h"
#include "devices/bus.h"
#include "devices/device.h"
#include "devices/machine_ops.h"

enum { FLASH_BLOCK_SIZE = 4096 };

struct flash_config {
    const char *id;
    uint64_t address;
    uint32_t size; // a multiple of FLASH_BLOCK_SIZE
    int fd;        // the file for changes, which belongs to the caller; -1 for none
};

// Creates an erased chip.
int flash_create(struct device **device, struct machine_bus *machine, struct bus *mmio,
                 const struct flash_config *config, struct error *err);
// The array starts as a file of at least its size, which stays open until the device is destroyed.
// No vCPU runs. Returns 0 or -errno with a message.
int flash_set_contents(struct device *device, int fd, struct error *err);
// Firmware is about to run, and starts with long reads.
void flash_start(struct device *device);
// Writes what the file is missing to stable storage. Returns 0 or -errno.
int flash_store(struct device *device);
