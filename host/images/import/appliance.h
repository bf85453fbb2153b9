// A machine of another system, read from its description: OVF, a libvirt domain, or the metadata of
// a Vagrant box. Each element of a description is mapped, dropped, reported or refused
// (appliance_rules.h).
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/error.h"
#include "vmm/config/machine_config.h"

enum {
    APPLIANCE_PATH_SIZE = 1024,
    APPLIANCE_SETTINGS_SIZE = 12 << 10,
    APPLIANCE_LIST_SIZE = 16 << 10,
    APPLIANCE_TEXT_LIMIT = 16 << 20, // maximum size of a description, in bytes
};

// The files of a machine that aren't disks.
enum appliance_file { APPLIANCE_KERNEL, APPLIANCE_INITRD, APPLIANCE_VARIABLES, APPLIANCE_FILES };
extern const char *const appliance_file_names[APPLIANCE_FILES];

struct appliance_disk {
    char path[APPLIANCE_PATH_SIZE]; // as the description has it; "" for an empty disk
    uint64_t capacity, file_size;   // bytes; 0: unknown
    uint64_t address;               // the guest sees its disks in the order of this number
    uint64_t boot_order;            // the lowest one boots; 0: none
    uint32_t sector_size;           // 0: unknown
    bool is_raw;                    // the description says that the file is raw
    bool read_only;
};

// Has no pointers, so that a confined process can fill it in.
struct appliance {
    unsigned cpus;          // 0: unknown
    uint64_t memory;        // bytes, in whole MiB; 0: unknown
    enum firmware firmware; // FIRMWARE_NONE: unknown
    bool screen, guest_agent;
    struct appliance_disk disks[MACHINE_DISKS_LIMIT]; // in the guest's order
    unsigned disk_count, boot_disk;
    uint8_t macs[MACHINE_NETS_LIMIT][6]; // all zero: unknown
    unsigned nic_count;
    char files[APPLIANCE_FILES][APPLIANCE_PATH_SIZE]; // "" for none
    char append[4096];
    char settings[APPLIANCE_SETTINGS_SIZE]; // JSON of `ferry snapshot export`, unchecked; or ""
    // Lists for users, in which each line ends with a newline.
    char dropped[APPLIANCE_LIST_SIZE];  // omitted settings that guests don't need
    char reported[APPLIANCE_LIST_SIZE]; // changes that the guest or its user may notice
};

// Parses an untrusted description in this process, and opens none of its files. Returns 0, -ENOTSUP
// if the machine can't work with ferry, or another -errno; with a message.
int appliance_parse(const char *text, size_t length, struct appliance *appliance,
                    struct error *err);
// Like appliance_parse(), but in a confined process.
int appliance_read(const char *text, size_t length, struct appliance *appliance, struct error *err);
// Adds a line to appliance->reported, unless the list has that line already.
void appliance_report(struct appliance *appliance, const char *format, ...)
    __attribute__((format(printf, 2, 3)));
