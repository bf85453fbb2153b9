// SMBIOS tables (DMTF DSP0134, version 2.8): who made the machine, its UUID, and strings for the
// guest. systemd reads credentials from them ("io.systemd.credential:NAME=VALUE"). Firmware adds
// what it knows better.
#pragma once

#include "base/error.h"
#include "base/ids.h"
#include "devices/firmware/fw_cfg.h"
#include "devices/guest_memory.h"

enum { SMBIOS_OEM_STRINGS_LIMIT = 254 };

struct smbios_config {
    const struct uuid *uuid;
    char *const *oem_strings;    // not empty, and together at most 32 KiB
    unsigned oem_string_count;   // at most SMBIOS_OEM_STRINGS_LIMIT
    const char *last_oem_string; // one more, or NULL
};

// Passes the tables to firmware, which places them.
int smbios_tables_add(struct fw_cfg *fw_cfg, const struct smbios_config *config, struct error *err);
// Places them where a kernel without firmware finds them: at LAYOUT_SMBIOS_TABLES.
int smbios_tables_write(struct guest_memory *memory, const struct smbios_config *config,
                        struct error *err);
