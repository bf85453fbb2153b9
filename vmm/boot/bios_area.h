// Writes what guests expect below 1 MiB of any PC, even without firmware: interrupt vectors whose
// services report failures, the BIOS data area, and a reset vector that resets the machine.
#pragma once

#include "base/error.h"
#include "devices/guest_memory.h"

// Returns 0, or -ENOSPC with a message.
int bios_area_write(struct guest_memory *memory, struct error *err);
