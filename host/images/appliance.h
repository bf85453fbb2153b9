// What a machine of another system had, read from its description: OVF, which is also in an OVA
// archive, or a domain of libvirt.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/error.h"
#include "host/images/image_store.h"

enum {
    APPLIANCE_DISKS_LIMIT = 8,
    APPLIANCE_PATH_SIZE = 512,
    APPLIANCE_TEXT_LIMIT = 1 << 20, // bytes of a description
};

struct appliance {
    char name[IMAGE_NAME_SIZE];
    unsigned cpus; // 0: unknown, as for the next ones
    uint64_t memory;
    unsigned nets;
    bool uefi;
    unsigned disk_count;
    char disks[APPLIANCE_DISKS_LIMIT][APPLIANCE_PATH_SIZE]; // in the order of the guest
    uint64_t empty_sizes[APPLIANCE_DISKS_LIMIT]; // bytes of a disk without a file, else 0
    char omitted[400]; // devices that ferry has no counterpart for, as a list for people
};

// Reads a description, which may be hostile, in a confined process. Returns 0, or -errno with a
// message.
int appliance_read(const char *text, size_t length, struct appliance *appliance, struct error *err);
