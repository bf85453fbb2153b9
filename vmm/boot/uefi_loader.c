#include "vmm/boot/uefi_loader.h"

#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"
#include "base/cleanup.h"

// The FAT file system (Microsoft's specification 1.03). Only short names are read: firmware finds
// files by them, too.
enum {
    FAT_SECTOR_SIZE = 11, // offsets in the boot sector
    FAT_CLUSTER_SECTORS = 13,
    FAT_RESERVED_SECTORS = 14,
    FAT_TABLES = 16,
    FAT_ROOT_ENTRIES = 17,
    FAT_SECTORS_16 = 19,
    FAT_TABLE_SECTORS_16 = 22,
    FAT_SECTORS_32 = 32,
    FAT_TABLE_SECTORS_32 = 36,
    FAT_ROOT_CLUSTER = 44,
    FAT12_CLUSTERS = 4085, // with fewer clusters, it is FAT12
    FAT16_CLUSTERS = 65525,

    ENTRY_SIZE = 32,
    ENTRY_ATTRIBUTES = 11,
    ENTRY_CLUSTER_HIGH = 20,
    ENTRY_CLUSTER_LOW = 26,
    ATTRIBUTE_VOLUME = 8, // the volume's name, or a part of a long name
    ATTRIBUTE_DIRECTORY = 16,
    NAME_SIZE = 11, // "BOOTX64 EFI"

    DIRECTORY_LIMIT = 32 * 1024, // more isn't read
};

struct fat {
    boot_disk_read read;
    void *opaque;
    uint64_t start, end; // of the partition, in bytes
    uint64_t table, root, data;
    uint32_t root_size; // 0: the root directory is a chain of clusters, as all others
    uint32_t root_cluster, cluster_size, clusters;
};

struct directory {
    uint32_t length;
    uint8_t bytes[DIRECTORY_LIMIT];
};

static bool read_part(const struct fat *fat, uint64_t offset, void *buffer, size_t length)
{
    uint64_t size = fat->end - fat->start;
    return length <= size && offset <= size - length &&
           fat->read(fat->opaque, fat->start + offset, buffer, length) == 0;
}

static bool open_fat(struct fat *fat)
{
    uint8_t b[BOOT_DISK_SECTOR];
    if (!read_part(fat, 0, b, sizeof(b)) || bytes_get_u16(b + 510) != 0xaa55)
        return false;
    uint32_t sector = bytes_get_u16(b + FAT_SECTOR_SIZE),
             sectors = bytes_get_u16(b + FAT_SECTORS_16);
    uint32_t table = bytes_get_u16(b + FAT_TABLE_SECTORS_16);
    if (!sectors)
        sectors = bytes_get_u32(b + FAT_SECTORS_32);
    if (!table)
        table = bytes_get_u32(b + FAT_TABLE_SECTORS_32);
    fat->cluster_size = sector * b[FAT_CLUSTER_SECTORS];
    fat->root_size = bytes_get_u16(b + FAT_ROOT_ENTRIES) * ENTRY_SIZE;
    fat->root_cluster = bytes_get_u32(b + FAT_ROOT_CLUSTER);
    fat->table = (uint64_t)bytes_get_u16(b + FAT_RESERVED_SECTORS) * sector;
    fat->root = fat->table + (uint64_t)b[FAT_TABLES] * table * sector;
    fat->data = fat->root + fat->root_size;
    uint64_t size = (uint64_t)sectors * sector;
    // Tiny clusters would need very many reads.
    if (sector < BOOT_DISK_SECTOR || !fat->cluster_size || size <= fat->data)
        return false;
    fat->clusters = (uint32_t)((size - fat->data) / fat->cluster_size);
    return true;
}

// Returns the cluster that follows this one, or 0 at the end of a chain.
static uint32_t next_cluster(const struct fat *fat, uint32_t cluster)
{
    uint8_t bytes[4] = {0};
    bool is_12 = fat->clusters < FAT12_CLUSTERS, is_16 = fat->clusters < FAT16_CLUSTERS;
    uint64_t offset = is_12   ? cluster + cluster / 2
                      : is_16 ? (uint64_t)cluster * 2
                              : (uint64_t)cluster * 4;
    if (!read_part(fat, fat->table + offset, bytes, is_16 ? 2 : 4))
        return 0;
    uint32_t next = bytes_get_u32(bytes) & 0x0fffffff;
    if (is_12)
        next = cluster & 1 ? next >> 4 : next & 0xfff;
    return next >= 2 && next - 2 < fat->clusters ? next : 0;
}

static void read_directory(const struct fat *fat, uint32_t cluster, struct directory *d)
{
    d->length = 0;
    if (!cluster && fat->root_size) {
        uint32_t size = fat->root_size < DIRECTORY_LIMIT ? fat->root_size : DIRECTORY_LIMIT;
        d->length = read_part(fat, fat->root, d->bytes, size) ? size : 0;
        return;
    }
    if (!cluster)
        cluster = fat->root_cluster;
    while (cluster >= 2 && d->length < DIRECTORY_LIMIT) {
        uint32_t rest = DIRECTORY_LIMIT - d->length;
        uint32_t size = fat->cluster_size < rest ? fat->cluster_size : rest;
        if (!read_part(fat, fat->data + (uint64_t)(cluster - 2) * fat->cluster_size,
                       d->bytes + d->length, size))
            return;
        d->length += size;
        cluster = next_cluster(fat, cluster);
    }
}

// Returns the next file or directory from *at on, or NULL.
static const uint8_t *next_entry(const struct directory *d, uint32_t *at)
{
    while (*at + ENTRY_SIZE <= d->length && d->bytes[*at]) {
        const uint8_t *entry = d->bytes + *at;
        *at += ENTRY_SIZE;
        if (entry[0] != 0xe5 && entry[0] != '.' && !(entry[ENTRY_ATTRIBUTES] & ATTRIBUTE_VOLUME))
            return entry;
    }
    return NULL;
}

static const uint8_t *find_entry(const struct directory *d, const char *name)
{
    uint32_t at = 0;
    const uint8_t *entry;
    while ((entry = next_entry(d, &at)) != NULL)
        if (memcmp(entry, name, NAME_SIZE) == 0)
            return entry;
    return NULL;
}

// Returns the first cluster of a directory, or 0 if the entry is none.
static uint32_t cluster_of(const uint8_t *entry)
{
    if (!entry || !(entry[ENTRY_ATTRIBUTES] & ATTRIBUTE_DIRECTORY))
        return 0;
    return (uint32_t)bytes_get_u16(entry + ENTRY_CLUSTER_HIGH) << 16 |
           bytes_get_u16(entry + ENTRY_CLUSTER_LOW);
}

// ---- the loader ----

// What installers use, in the order of preference. With shim, a system also starts with Secure
// Boot. SYSTEM~1.EFI is systemd-bootx64.efi.
static const struct {
    const char *name, *text;
} loaders[] = {{"SHIMX64 EFI", "SHIMX64.EFI"},
               {"GRUBX64 EFI", "GRUBX64.EFI"},
               {"SYSTEM~1EFI", "SYSTEM~1.EFI"}};

// Directories' names have no suffix. Others than these characters aren't used by any system.
static bool copy_name(const uint8_t *entry, char out[9])
{
    unsigned length = 0;
    for (; length < 8 && entry[length] != ' '; length++) {
        if (!isalnum(entry[length]) && !strchr("-_~", entry[length]))
            return false;
        out[length] = (char)entry[length];
    }
    out[length] = 0;
    return length && memcmp(entry + 8, "   ", 3) == 0;
}

static bool find_in(const struct directory *d, const char *directory, char path[UEFI_PATH_SIZE])
{
    for (size_t i = 0; i < sizeof(loaders) / sizeof(loaders[0]); i++) {
        if (!find_entry(d, loaders[i].name))
            continue;
        snprintf(path, UEFI_PATH_SIZE, "\\EFI\\%s\\%s", directory, loaders[i].text);
        return true;
    }
    return false;
}

// `d` has space for two directories.
static bool find_loader(const struct fat *fat, struct directory d[2], char path[UEFI_PATH_SIZE])
{
    uint32_t at = 0, cluster;
    const uint8_t *entry;
    char name[9];
    read_directory(fat, 0, &d[0]);
    cluster = cluster_of(find_entry(&d[0], "EFI        "));
    if (!cluster)
        return false;
    read_directory(fat, cluster, &d[0]);
    cluster = cluster_of(find_entry(&d[0], "BOOT       "));
    if (cluster) {
        read_directory(fat, cluster, &d[1]);
        if (find_entry(&d[1], "BOOTX64 EFI"))
            return false; // firmware finds this one itself
    }
    // A hostile disk could have many of them.
    for (int i = 0; i < 32 && (entry = next_entry(&d[0], &at)) != NULL; i++) {
        cluster = cluster_of(entry);
        if (!cluster || !copy_name(entry, name))
            continue;
        read_directory(fat, cluster, &d[1]);
        if (find_in(&d[1], name, path))
            return true;
    }
    return false;
}

bool uefi_loader_find(struct uefi_loader *loader, uint64_t size, boot_disk_read read, void *opaque)
{
    struct boot_disk disk;
    if (boot_disk_probe(&disk, size, read, opaque) != 0 || !disk.efi.number || disk.cdrom)
        return false;
    uint64_t sectors = size / disk.sector_size;
    if (disk.efi.first > disk.efi.last || disk.efi.last >= sectors)
        return false;
    struct fat fat = {.read = read,
                      .opaque = opaque,
                      .start = disk.efi.first * disk.sector_size,
                      .end = (disk.efi.last + 1) * disk.sector_size};
    auto_free struct directory *directories = malloc(2 * sizeof(*directories));
    *loader = (struct uefi_loader){.partition = disk.efi};
    return directories && open_fat(&fat) && find_loader(&fat, directories, loader->path);
}
