// What the loader passes to the guest: memory map, command line and RSDP, from PVH's start info or
// multiboot's.
#pragma once

#include <stdint.h>

enum { MEMORY_MAP_MAX = 64 };

enum memory_type { // the numbers of e820
    MEMORY_RAM = 1,
    MEMORY_RESERVED = 2,
    MEMORY_ACPI = 3,
    MEMORY_ACPI_NVS = 4,
};

struct memory_range {
    uint64_t start, size;
    uint32_t type;
};

struct boot_parameters {
    const char *protocol; // "pvh", "multiboot" or "unknown"
    uint64_t rsdp;        // 0 if the loader doesn't pass it
    uint64_t module_start, module_size;
    unsigned range_count;
    struct memory_range ranges[MEMORY_MAP_MAX];
};

// Reads what boot.S saved, and passes the command line to options_load(). Everything is copied, so
// the loader's pages can be reused.
void boot_parameters_read(void);
const struct boot_parameters *boot_parameters(void);

// Returns the total size of all RAM.
uint64_t memory_map_total(void);
