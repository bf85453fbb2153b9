// Disks of any contents: the probe reads only what is there, and not much of it.
#include <stdlib.h>
#include <string.h>

#include "vmm/boot/boot_disk.h"
#include "vmm/boot/uefi_loader.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { ISO_VOLUME = 16 * 2048, READS_LIMIT = 10000 };

struct disk {
    const uint8_t *data;
    uint64_t start, size; // the disk is zero before `start`
    unsigned reads;
};

static int read_disk(void *opaque, uint64_t offset, void *buffer, size_t length)
{
    struct disk *disk = opaque;
    if (length > disk->size || offset > disk->size - length || ++disk->reads > READS_LIMIT)
        abort();
    for (size_t i = 0; i < length; i++)
        ((uint8_t *)buffer)[i] =
            offset + i < disk->start ? 0 : disk->data[offset + i - disk->start];
    return 0;
}

// The input is the start of a partitioned disk, or of the volume descriptors of an ISO image.
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct boot_disk found;
    for (uint64_t start = 0; start <= ISO_VOLUME; start += ISO_VOLUME) {
        struct disk disk = {.data = data, .start = start, .size = start + size};
        if (boot_disk_probe(&found, disk.size, read_disk, &disk) != 0)
            abort();
        struct uefi_loader loader;
        disk.reads = 0;
        if (uefi_loader_find(&loader, disk.size, read_disk, &disk) &&
            (strncmp(loader.path, "\\EFI\\", 5) != 0 || !memchr(loader.path, 0, UEFI_PATH_SIZE)))
            abort();
    }
    return 0;
}
