// Writes the OVF description of an exported snapshot. Other systems read the standard sections.
// <FerrySection> has the rest of the machine (docs/internals/images.md).
#pragma once

#include <stdio.h>

#include "host/images/import/appliance.h"

struct snapshot_ovf {
    const struct machine_config *config;
    const char *settings; // JSON
    const char *omitted;  // a human-readable list; "" if nothing is omitted
    unsigned file_count;
    struct snapshot_ovf_file {
        char name[24];
        uint64_t capacity;                          // bytes of a disk; 0 for other files
    } files[MACHINE_DISKS_LIMIT + APPLIANCE_FILES]; // the disks come first
};

void snapshot_ovf_write(const struct snapshot_ovf *ovf, FILE *out);
