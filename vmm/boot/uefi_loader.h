// Finds the boot loader of a system that was installed on another machine.
//
// Installers put it into a directory of their own on the EFI system partition, such as EFI/debian,
// and its name into the variables of that machine's firmware. Other firmware only looks for
// EFI/BOOT/BOOTX64.EFI. Not all systems have that, so their disks don't start elsewhere.
#pragma once

#include <stdbool.h>

#include "vmm/boot/boot_disk.h"

enum { UEFI_PATH_SIZE = 40 };

struct uefi_loader {
    struct boot_disk_partition partition;
    char path[UEFI_PATH_SIZE]; // "\EFI\DEBIAN\SHIMX64.EFI"
};

// Whether the disk has a loader that firmware doesn't find without its name. The disk may be
// hostile: the result is a name of this form, after a bounded number of reads.
bool uefi_loader_find(struct uefi_loader *loader, uint64_t size, boot_disk_read read, void *opaque);
