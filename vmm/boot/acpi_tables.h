// The machine's ACPI tables (ACPI 6.4, 5.2): RSDP, XSDT, FADT, FACS, DSDT, MADT and MCFG. They
// describe the classic hardware model, not the hardware-reduced one.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/error.h"
#include "devices/guest_memory.h"

struct acpi_tables_config {
    unsigned cpus;            // 1 to MACHINE_CPUS_LIMIT
    const uint32_t *apic_ids; // one for each CPU, the boot CPU first
    bool firmware;            // for a machine with firmware
    bool keyboard;            // it has a PS/2 keyboard
    // 0, or the limit for vCPU hotplug, which adds an SSDT. Each APIC ID must then equal its index.
    unsigned max_cpus;
};

// Writes the tables to guest RAM at LAYOUT_ACPI_TABLES. *rsdp returns the gpa of the RSDP, which
// does not depend on the configuration. Returns 0, or -EINVAL or -ENOSPC with a message.
int acpi_tables_write(const struct acpi_tables_config *config, struct guest_memory *memory,
                      uint64_t *rsdp, struct error *err);

enum { ACPI_RSDP_SIZE = 36, ACPI_TABLES_SIZE = 0x4000 }; // more than the tables for 64 CPUs need

// Tables that firmware will place. All addresses in them count from the start of `bytes`.
struct acpi_tables {
    uint8_t bytes[ACPI_TABLES_SIZE]; // the FACS first, then the others
    size_t length;
    uint32_t xsdt; // its offset
    uint8_t rsdp[ACPI_RSDP_SIZE];
};
int acpi_tables_build(const struct acpi_tables_config *config, struct acpi_tables *tables,
                      struct error *err);
// Returns the byte that brings the sum of these bytes to zero. SMBIOS uses the same checksum.
uint8_t acpi_tables_checksum(const uint8_t *bytes, size_t length);
