// The memory map that every boot protocol passes to the guest (as e820, PVH memmap or multiboot
// mmap). It is built from the RAM regions and the layout. Addresses outside of its entries are
// unused.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "devices/guest_memory.h"

// Values as in e820 (ACPI 6.4, table 15.4).
enum memory_kind {
    MEMORY_USABLE = 1,
    MEMORY_RESERVED = 2,
    MEMORY_ACPI_TABLES = 3,
    MEMORY_ACPI_NVS = 4,
};

enum { MEMORY_MAP_LIMIT = 16 };

struct memory_map_entry {
    uint64_t start, size;
    enum memory_kind kind;
};

// Entries are in ascending order and do not overlap.
struct memory_map {
    struct memory_map_entry entries[MEMORY_MAP_LIMIT];
    unsigned count;
};

void memory_map_build(struct memory_map *map, const struct guest_memory *memory);
// Whether [start, start + size) is inside one usable entry.
bool memory_map_is_usable(const struct memory_map *map, uint64_t start, uint64_t size);
// Finds the highest aligned address for `size` bytes in a usable entry within [floor, ceiling]
// (`ceiling` is the last allowed byte). `align` is a power of two. Returns false if there is none.
bool memory_map_find_highest(const struct memory_map *map, uint64_t size, uint64_t align,
                             uint64_t floor, uint64_t ceiling, uint64_t *address);
