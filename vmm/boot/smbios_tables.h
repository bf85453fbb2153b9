// SMBIOS tables (DMTF DSP0134, version 2.8): who made the machine, its UUID, and strings for the
// guest. systemd reads credentials from them ("io.systemd.credential:NAME=VALUE"), and
// programs/ferry-guest/mount_shares.sh reads the shared folders ("io.ferry.share:TAG MOUNT_POINT").
// Firmware adds what it knows better.
#pragma once

#include "base/error.h"
#include "base/ids.h"
#include "devices/firmware/fw_cfg.h"
#include "devices/guest_memory.h"
#include "vmm/config/machine_config.h"

struct smbios_config {
    const struct uuid *uuid;
    char *const *oem_strings;    // not empty, and together at most 32 KiB
    unsigned oem_string_count;   // at most MACHINE_OEM_STRINGS_LIMIT
    const char *last_oem_string; // one more, or NULL
    const struct share_config *shares;
    unsigned share_count; // at most MACHINE_SHARES_LIMIT
};

// Passes the tables to firmware, which places them.
int smbios_tables_add(struct fw_cfg *fw_cfg, const struct smbios_config *config, struct error *err);
// Places them where a kernel without firmware finds them: at LAYOUT_SMBIOS_TABLES.
int smbios_tables_write(struct guest_memory *memory, const struct smbios_config *config,
                        struct error *err);
