// Finds out what a disk is: a disk with partitions or a CD, with which sectors, and by which
// firmware it can boot. The disk may be hostile: whatever it contains, the result is only one of
// these answers, after a bounded number of small reads.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "vmm/firmware.h"

struct boot_disk_partition {
    uint32_t number;      // from 1 on; 0: there is none
    uint64_t first, last; // sectors
    uint8_t id[16];       // its GUID, in the byte order of the table
};

struct boot_disk {
    bool uefi; // it has an EFI system partition, or an El Torito entry for EFI
    bool bios; // it has boot code for a BIOS
    // It is a CD or an installer (ISO 9660). Not set for a disk that once was one, and has got
    // partitions since.
    bool cdrom;
    uint32_t sector_size;  // in which its partition table counts: 512 or 4096; 0: it has no table
    uint64_t used_sectors; // up to the end of its last partition
    uint32_t largest;      // the number of its largest partition; 0: there is none
    struct boot_disk_partition efi; // the first EFI system partition, if it has a GPT
};

// Reads `length` bytes at `offset`, which are below the size given to boot_disk_probe(). Returns 0
// or -errno.
typedef int (*boot_disk_read)(void *opaque, uint64_t offset, void *buffer, size_t length);

enum { BOOT_DISK_SECTOR = 512 };
// Whether a disk's first sector has code that a BIOS starts.
bool boot_disk_has_boot_code(const uint8_t *sector);

// `size` is the disk's size in bytes. Returns 0, or the error of `read`. A disk from which nothing
// can boot is no error: both answers are false.
int boot_disk_probe(struct boot_disk *result, uint64_t size, boot_disk_read read, void *opaque);
// The same for a file or a block device.
int boot_disk_probe_fd(struct boot_disk *result, int fd);
// A boot_disk_read() for a file or a block device. `opaque` points to its descriptor.
int boot_disk_read_fd(void *opaque, uint64_t offset, void *buffer, size_t length);
// Chooses the firmware for the disk in a file: the only one that can boot it, or else `preferred`.
// Without a preference it is UEFI if the disk can boot by both, and none if it can't boot at all.
enum firmware boot_disk_choose_firmware(int fd, enum firmware preferred);
// The same for a disk that has been probed.
enum firmware boot_disk_firmware(const struct boot_disk *found, enum firmware preferred);
