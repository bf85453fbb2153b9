// The VM generation ID (Microsoft, "Virtual Machine Generation ID"): 16 bytes in guest memory that
// change when a machine continues from a copy of its past. The guest must then draw new random
// numbers and other unique values. A reset and a migration keep them.
//
// The ID lies in memory that the guest's kernel does not use, behind a signature. So a migration
// copies it with the RAM. Machines of older versions have no ID, because their ACPI tables do not
// mention it.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#include "devices/guest_memory.h"

enum {
    GENERATION_ID_SIZE = 16,
    GENERATION_ID_GPE = 2, // the event's number: _E02 in the DSDT
};

// Writes signature and ID at `address`, a multiple of 8. If `value` is NULL, the ID is a new random
// one. 0 or -errno.
int generation_id_write(struct guest_memory *memory, uint64_t address,
                        const uint8_t value[GENERATION_ID_SIZE]);
// False if there is no ID.
bool generation_id_read(struct guest_memory *memory, uint64_t address,
                        uint8_t value[GENERATION_ID_SIZE]);
