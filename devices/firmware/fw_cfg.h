// The firmware configuration device, by which firmware gets its tables and settings from the
// hypervisor (QEMU Documentation/specs/fw_cfg). The guest writes the key of an item to the selector
// port, and reads the item byte by byte at the next port. Unknown keys, and reads behind the end of
// an item, return zeros. The guest can't change anything, unless the device also has DMA.
//
// Items with a name are files. The guest finds their keys in a directory.
//
// Threads: ports on vCPU threads, and items change only while no vCPU runs. One mutex guards all
// state.
#pragma once

#include <stddef.h>
#include <stdint.h>

#include "base/error.h"
#include "devices/bus.h"
#include "devices/device.h"
#include "devices/guest_memory.h"

enum {
    FW_CFG_ITEMS = 24,
    FW_CFG_NAME_SIZE = 56, // with the terminating zero
    FW_CFG_CPUS = 0x05,    // u16: number of present CPUs
    FW_CFG_MAX_CPUS = 0x0f,
};

struct fw_cfg;

int fw_cfg_create(struct fw_cfg **fw_cfg, struct bus *ports, const char *id, uint16_t port,
                  struct error *err);
struct device *fw_cfg_device(struct fw_cfg *fw_cfg);
// Adds the DMA interface, before the guest runs. By it, the guest may write the file with the name
// `writable`, which must outlive the device.
int fw_cfg_enable_dma(struct fw_cfg *fw_cfg, struct guest_memory *memory, const char *writable,
                      struct error *err);
// Copies a file that has exactly this length. Any thread.
bool fw_cfg_read_file(struct fw_cfg *fw_cfg, const char *name, void *bytes, size_t length);
// Removes all items, so that the next ones can be added.
void fw_cfg_clear(struct fw_cfg *fw_cfg);
// Add a copy of the bytes. Return 0, -ENOSPC or -ENOMEM.
int fw_cfg_add(struct fw_cfg *fw_cfg, uint16_t key, const void *bytes, size_t length);
int fw_cfg_add_file(struct fw_cfg *fw_cfg, const char *name, const void *bytes, size_t length);
