// Stops or resets the machine.
#pragma once

#include <stdint.h>

// Stops the machine with a status (0: pass). `exit=` selects how: `debug` (port 0xf4), `s5` (ACPI
// power-off), `reset` or `none` (halt). By default it tries debug and s5, and then halts.
void guest_exit(uint32_t status) __attribute__((noreturn));

// The same for the report of an exception, which can't use the gate: debug exit, or halt with
// interrupts off.
void machine_end_from_ring0(uint32_t status) __attribute__((noreturn));

// Resets the machine. `how` is "acpi" (the FADT's reset register), "cf9", "8042" or "triple"
// (triple fault), or NULL for the first that works.
void guest_reset(const char *how) __attribute__((noreturn));
