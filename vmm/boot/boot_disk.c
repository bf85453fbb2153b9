#include "vmm/boot/boot_disk.h"

#include <errno.h>
#include <string.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/files/file_range.h"

enum {
    // Master boot record (UEFI 2.10, 5.2.1).
    MBR_CODE_SIZE = 440,
    MBR_ENTRIES = 446,
    MBR_ENTRY_SIZE = 16,
    MBR_ENTRY_COUNT = 4,
    MBR_ENTRY_TYPE = 4,
    MBR_ENTRY_START = 8,
    MBR_ENTRY_LENGTH = 12,
    MBR_SIGNATURE = 510,
    MBR_VALID = 0xaa55,
    MBR_TYPE_EFI_SYSTEM = 0xef,
    MBR_TYPE_PROTECTIVE = 0xee, // the disk has a GPT

    // GUID partition table (5.3).
    GPT_OWN_LBA = 24,
    GPT_ENTRIES_LBA = 72,
    GPT_ENTRY_COUNT = 80,
    GPT_ENTRY_SIZE = 84,
    GPT_ENTRIES_LIMIT = 1024, // Linux uses 128 and firmware refuses huge tables
    GPT_ENTRY_SIZE_LEAST = 128,
    GPT_ENTRY_SIZE_MOST = 4096,
    GPT_ID = 16, // in an entry
    GPT_FIRST_LBA = 32,
    GPT_LAST_LBA = 40,

    // ISO 9660 (ECMA-119) and El Torito 1.0.
    ISO_SECTOR = 2048,
    ISO_VOLUME = 16,         // sector of the first descriptor
    ISO_VOLUME_SECTORS = 80, // how long the volume is
    ISO_BOOT_RECORD = 17,    // sector
    ISO_CATALOGUE = 71,      // offset of the catalog's sector in the boot record
    CATALOGUE_ENTRY = 32,
    CATALOGUE_HEADER = 0x90,      // a section header; more follow
    CATALOGUE_LAST_HEADER = 0x91, // the last section header
    CATALOGUE_BOOTABLE = 0x88,
    PLATFORM_X86 = 0,
    PLATFORM_EFI = 0xef,
};

// The functions that take it return a negative value for a failed read, and nothing else about
// their success.
struct probe {
    uint64_t size;
    boot_disk_read read;
    void *opaque;
};

// Returns 1 if the bytes were read, 0 if they are beyond the end of the disk, or -errno.
static int boot_disk_read_at(const struct probe *p, uint64_t offset, void *buffer, size_t length)
{
    if (length > p->size || offset > p->size - length)
        return 0;
    int r = p->read(p->opaque, offset, buffer, length);
    return r < 0 ? r : 1;
}

// ---- GUID partition table ----

// C12A7328-F81F-11D2-BA4B-00A0C93EC93B, in the byte order of the table.
static const uint8_t efi_system_partition[16] = {0x28, 0x73, 0x2a, 0xc1, 0x1f, 0xf8, 0xd2, 0x11,
                                                 0xba, 0x4b, 0x00, 0xa0, 0xc9, 0x3e, 0xc9, 0x3b};

struct partitions {
    struct boot_disk_partition efi;
    // One has the place where a CD has its first descriptor, so the table belongs to the CD.
    // Installers have such tables, to boot from USB sticks, too.
    bool has_volume;
    uint32_t sector_size; // 0: there is no valid table
    uint64_t used_sectors;
    uint32_t largest;
    uint64_t largest_sectors;
};

static void partitions_note_size(struct partitions *found, uint32_t number, uint64_t sectors)
{
    if (sectors <= found->largest_sectors)
        return;
    found->largest = number;
    found->largest_sectors = sectors;
}

// Whether a partition that starts here, in bytes, is a CD's own. A disk's first one starts later,
// or at the old place of DOS, in sector 63.
static bool boot_disk_is_volume(uint64_t start)
{
    return start == 0 || start == ISO_VOLUME * ISO_SECTOR;
}

// Reads the entries of a table. `header` is valid.
static int read_gpt_entries(const struct probe *p, uint32_t sector, const uint8_t *header,
                            struct partitions *found)
{
    uint8_t entry[48];
    uint64_t lba = bytes_get_u64(header + GPT_ENTRIES_LBA);
    uint32_t count = bytes_get_u32(header + GPT_ENTRY_COUNT);
    uint32_t size = bytes_get_u32(header + GPT_ENTRY_SIZE);
    if (count > GPT_ENTRIES_LIMIT)
        count = GPT_ENTRIES_LIMIT;
    for (uint32_t i = 0; i < count; i++) {
        int r = boot_disk_read_at(p, lba * sector + (uint64_t)i * size, entry, sizeof(entry));
        if (r <= 0)
            return r;
        if (bytes_are_zero(entry, sizeof(efi_system_partition)))
            continue;
        uint64_t first = bytes_get_u64(entry + GPT_FIRST_LBA);
        partitions_note_size(found, i + 1, bytes_get_u64(entry + GPT_LAST_LBA) + 1 - first);
        if (bytes_get_u64(entry + GPT_LAST_LBA) >= found->used_sectors)
            found->used_sectors = bytes_get_u64(entry + GPT_LAST_LBA) + 1;
        if (!found->efi.number && memcmp(entry, efi_system_partition, 16) == 0) {
            found->efi = (struct boot_disk_partition){
                .number = i + 1, .first = first, .last = bytes_get_u64(entry + GPT_LAST_LBA)};
            memcpy(found->efi.id, entry + GPT_ID, sizeof(found->efi.id));
        }
        found->has_volume |= first <= p->size / sector && boot_disk_is_volume(first * sector);
    }
    return 0;
}

// Reads the table whose header is in this sector. A header names its own place, so it isn't taken
// for one of a disk with other sectors.
static int probe_gpt(const struct probe *p, uint32_t sector, uint64_t at, struct partitions *found)
{
    uint8_t header[92];
    int r = boot_disk_read_at(p, at * sector, header, sizeof(header));
    if (r <= 0 || memcmp(header, "EFI PART", 8) != 0 || bytes_get_u64(header + GPT_OWN_LBA) != at)
        return r;
    uint32_t entry = bytes_get_u32(header + GPT_ENTRY_SIZE);
    if (bytes_get_u64(header + GPT_ENTRIES_LBA) > p->size / sector ||
        entry < GPT_ENTRY_SIZE_LEAST || entry > GPT_ENTRY_SIZE_MOST)
        return 0;
    found->sector_size = sector;
    found->used_sectors = found->largest_sectors = found->largest = 0;
    return read_gpt_entries(p, sector, header, found);
}

// Tries the first table for each size of sectors, and then the copies in the last sector, which
// firmware and Linux use if the first one is damaged.
static int find_gpt(const struct probe *p, struct partitions *found)
{
    static const uint32_t sectors[] = {512, 4096};
    int r = 0;
    for (unsigned i = 0; i < 4 && r >= 0 && !found->sector_size; i++) {
        uint32_t sector = sectors[i % 2];
        uint64_t count = p->size / sector;
        if (i < 2 || count > 1)
            r = probe_gpt(p, sector, i < 2 ? 1 : count - 1, found);
    }
    return r;
}

// ---- master boot record ----

bool boot_disk_has_boot_code(const uint8_t *sector)
{
    return bytes_get_u16(sector + MBR_SIGNATURE) == MBR_VALID &&
           !bytes_are_zero(sector, MBR_CODE_SIZE);
}

static int probe_partitions(const struct probe *p, struct boot_disk *result,
                            struct partitions *found)
{
    uint8_t mbr[BOOT_DISK_SECTOR];
    int r = boot_disk_read_at(p, 0, mbr, sizeof(mbr));
    if (r <= 0 || bytes_get_u16(mbr + MBR_SIGNATURE) != MBR_VALID)
        return r;
    bool protective = false, partitions = false;
    for (unsigned i = 0; i < MBR_ENTRY_COUNT; i++) {
        const uint8_t *entry = mbr + MBR_ENTRIES + i * MBR_ENTRY_SIZE;
        if (entry[0] & 0x7f)
            return 0; // no table: the boot sector of a file system, whose code fills this place
    }
    for (unsigned i = 0; i < MBR_ENTRY_COUNT; i++) {
        const uint8_t *entry = mbr + MBR_ENTRIES + i * MBR_ENTRY_SIZE;
        uint64_t start = bytes_get_u32(entry + MBR_ENTRY_START);
        // Installers also have an entry without a type for the whole CD.
        if (!bytes_get_u32(entry + MBR_ENTRY_LENGTH))
            continue;
        found->has_volume |= boot_disk_is_volume(start * BOOT_DISK_SECTOR);
        if (!entry[MBR_ENTRY_TYPE])
            continue;
        partitions = true;
        partitions_note_size(found, i + 1, bytes_get_u32(entry + MBR_ENTRY_LENGTH));
        const uint64_t end = start + bytes_get_u32(entry + MBR_ENTRY_LENGTH);
        if (entry[MBR_ENTRY_TYPE] != MBR_TYPE_PROTECTIVE && end > found->used_sectors)
            found->used_sectors = end;
        protective |= entry[MBR_ENTRY_TYPE] == MBR_TYPE_PROTECTIVE;
        result->uefi |= entry[MBR_ENTRY_TYPE] == MBR_TYPE_EFI_SYSTEM;
    }
    result->bios = partitions && boot_disk_has_boot_code(mbr);
    if (protective)
        r = find_gpt(p, found);
    if (partitions && !found->sector_size)
        found->sector_size = BOOT_DISK_SECTOR;
    result->uefi |= found->efi.number != 0;
    return r;
}

// ---- El Torito ----

static void note_platform(struct boot_disk *result, uint8_t platform, const uint8_t *entry)
{
    if (entry[0] != CATALOGUE_BOOTABLE)
        return;
    result->uefi |= platform == PLATFORM_EFI;
    result->bios |= platform == PLATFORM_X86;
}

// The catalog starts with a validation entry and the initial entry. Sections follow: a header and
// its entries.
static void read_catalogue(const uint8_t *catalogue, struct boot_disk *result)
{
    if (catalogue[0] != 1 || bytes_get_u16(catalogue + 30) != 0xaa55)
        return;
    note_platform(result, catalogue[1], catalogue + CATALOGUE_ENTRY);
    uint8_t platform = 0;
    unsigned entries = 0;
    bool last = false;
    for (unsigned at = 2 * CATALOGUE_ENTRY; at < ISO_SECTOR; at += CATALOGUE_ENTRY) {
        const uint8_t *entry = catalogue + at;
        if (entries > 0) {
            note_platform(result, platform, entry);
            entries--;
        } else if (!last && (entry[0] == CATALOGUE_HEADER || entry[0] == CATALOGUE_LAST_HEADER)) {
            last = entry[0] == CATALOGUE_LAST_HEADER;
            platform = entry[1];
            entries = bytes_get_u16(entry + 2);
        } else {
            return;
        }
    }
}

static int probe_boot_record(const struct probe *p, struct boot_disk *result)
{
    static const char name[] = "EL TORITO SPECIFICATION";
    uint8_t sector[ISO_SECTOR];
    int r = boot_disk_read_at(p, ISO_BOOT_RECORD * ISO_SECTOR, sector, sizeof(sector));
    if (r <= 0 || memcmp(sector, "\0CD001\1", 7) != 0 ||
        memcmp(sector + 7, name, sizeof(name)) != 0)
        return r;
    r = boot_disk_read_at(p, (uint64_t)bytes_get_u32(sector + ISO_CATALOGUE) * ISO_SECTOR, sector,
                          sizeof(sector));
    if (r > 0)
        read_catalogue(sector, result);
    return r;
}

// A disk that once was a CD keeps its descriptor, because a new partition table is elsewhere. So
// the descriptor only counts if the table belongs to the CD, or if the CD fills the disk.
static int probe_iso(const struct probe *p, const struct partitions *found,
                     struct boot_disk *result)
{
    enum { PADDING = 2 << 20 }; // what programs append that make installers
    uint8_t volume[ISO_VOLUME_SECTORS + 4];
    int r = boot_disk_read_at(p, ISO_VOLUME * ISO_SECTOR, volume, sizeof(volume));
    if (r <= 0 || memcmp(volume + 1, "CD001", 5) != 0)
        return r;
    uint64_t size = (uint64_t)bytes_get_u32(volume + ISO_VOLUME_SECTORS) * ISO_SECTOR;
    result->cdrom = !found->sector_size || found->has_volume || size + PADDING >= p->size;
    return result->cdrom ? probe_boot_record(p, result) : 0;
}

int boot_disk_probe(struct boot_disk *result, uint64_t size, boot_disk_read read, void *opaque)
{
    const struct probe p = {size, read, opaque};
    struct partitions found = {0};
    *result = (struct boot_disk){0};
    int r = probe_partitions(&p, result, &found);
    if (r >= 0)
        r = probe_iso(&p, &found, result);
    result->sector_size = found.sector_size;
    result->efi = found.efi;
    result->largest = found.largest;
    result->used_sectors = found.used_sectors;
    return r < 0 ? r : 0;
}

// ---- files ----

int boot_disk_read_fd(void *opaque, uint64_t offset, void *buffer, size_t length)
{
    return file_range_read_all(*(int *)opaque, buffer, length, offset);
}

int boot_disk_probe_fd(struct boot_disk *result, int fd)
{
    *result = (struct boot_disk){0};
    off_t size = lseek(fd, 0, SEEK_END); // also for block devices
    if (size < 0)
        return -errno;
    return boot_disk_probe(result, (uint64_t)size, boot_disk_read_fd, &fd);
}

enum firmware boot_disk_choose_firmware(int fd, enum firmware preferred)
{
    struct boot_disk found;
    boot_disk_probe_fd(&found, fd);
    return boot_disk_firmware(&found, preferred);
}

enum firmware boot_disk_firmware(const struct boot_disk *found, enum firmware preferred)
{
    if (found->uefi != found->bios)
        return found->uefi ? FIRMWARE_UEFI : FIRMWARE_BIOS;
    return preferred || !found->uefi ? preferred : FIRMWARE_UEFI;
}
