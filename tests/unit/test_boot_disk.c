// What a disk says about how it boots: partition tables and ISO images as programs write them, and
// damaged ones.
#include <check.h>
#include <errno.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/bytes.h"
#include "tests/unit/run_suite.h"
#include "vmm/boot/boot_disk.h"

enum { SIZE = 8 << 20, ISO_SECTOR = 2048 };
static uint8_t disk[SIZE];
static unsigned reads;

static int read_disk(void *opaque, uint64_t offset, void *buffer, size_t length)
{
    ck_assert_uint_le(offset + length, SIZE);
    reads++;
    memcpy(buffer, disk + offset, length);
    return 0;
}

static void expect(bool uefi, bool bios)
{
    struct boot_disk found;
    reads = 0;
    ck_assert_int_eq(boot_disk_probe(&found, SIZE, read_disk, NULL), 0);
    ck_assert_int_eq(found.uefi, uefi);
    ck_assert_int_eq(found.bios, bios);
    ck_assert_uint_lt(reads, 3000);
}

static void set_up(void)
{
    memset(disk, 0, sizeof(disk));
}

static void write_mbr(uint8_t type, bool code)
{
    disk[0] = code ? 0xeb : 0;
    disk[446 + 4] = type;
    bytes_put_u32(disk + 446 + 8, 1);
    bytes_put_u32(disk + 446 + 12, 100);
    bytes_put_u16(disk + 510, 0xaa55);
}

static void write_gpt(uint32_t sector, unsigned place, uint32_t entry_size)
{
    static const uint8_t efi[] = {0x28, 0x73, 0x2a, 0xc1, 0x1f, 0xf8, 0xd2, 0x11,
                                  0xba, 0x4b, 0x00, 0xa0, 0xc9, 0x3e, 0xc9, 0x3b};
    write_mbr(0xee, false);
    memcpy(disk + sector, "EFI PART", 8);
    bytes_put_u64(disk + sector + 24, 1); // its own place
    bytes_put_u64(disk + sector + 72, 2);
    bytes_put_u32(disk + sector + 80, 128);
    bytes_put_u32(disk + sector + 84, entry_size);
    memcpy(disk + 2 * sector + place * entry_size, efi, sizeof(efi));
    bytes_put_u64(disk + 2 * sector + place * entry_size + 32, 40); // its first sector
}

static void expect_kind(bool cdrom, uint32_t sector_size)
{
    struct boot_disk found;
    ck_assert_int_eq(boot_disk_probe(&found, SIZE, read_disk, NULL), 0);
    ck_assert_int_eq(found.cdrom, cdrom);
    ck_assert_uint_eq(found.sector_size, sector_size);
}

START_TEST(partition_tables)
{
    expect(false, false);
    write_mbr(0x83, true);
    expect(false, true);
    write_mbr(0x83, false); // a data disk
    expect(false, false);
    write_mbr(0xef, false);
    expect(true, false);
    write_gpt(512, 14, 128); // as in Debian's cloud images
    expect(true, false);
    disk[0] = 0xeb; // they also have GRUB for a BIOS
    expect(true, true);
    set_up();
    write_gpt(4096, 0, 256);
    expect(true, false);
}
END_TEST

START_TEST(sizes_of_sectors)
{
    expect_kind(false, 0);
    write_mbr(0x83, false);
    expect_kind(false, 512);
    write_gpt(4096, 0, 128);
    expect_kind(false, 4096);
    write_gpt(512, 0, 128); // beside the older table, whose place it doesn't use
    expect_kind(false, 512);
}
END_TEST

// Firmware and Linux use the table in the last sector if the first one is damaged.
START_TEST(copies_of_tables)
{
    for (uint32_t sector = 512; sector <= 4096; sector += 3584) {
        set_up();
        write_gpt(sector, 0, 128);
        uint8_t *last = disk + SIZE - sector;
        memcpy(last, disk + sector, 92);
        memset(disk + sector, 0, 92);
        bytes_put_u64(last + 24, SIZE / sector - 1);
        expect_kind(false, sector);
        expect(true, false);
    }
    // The copy of a table that a later one has replaced.
    write_mbr(0x83, true);
    expect_kind(false, 512);
    expect(false, true);
}
END_TEST

// The boot sector of a FAT file system without partitions, as seeds for cloud-init have, has code.
START_TEST(file_system_without_partitions)
{
    memset(disk, 'x', 512);
    bytes_put_u16(disk + 510, 0xaa55);
    expect(false, false);
    memset(disk + 200, 0, 310);
    expect(false, false);
}
END_TEST

START_TEST(damaged_gpt)
{
    write_gpt(512, 200, 128); // beyond the number of entries
    expect(false, false);
    bytes_put_u32(disk + 512 + 80, UINT32_MAX);
    expect(true, false);
    bytes_put_u32(disk + 512 + 84, 0);
    expect(false, false);
    bytes_put_u32(disk + 512 + 84, UINT32_MAX);
    expect(false, false);
    bytes_put_u32(disk + 512 + 84, 128);
    bytes_put_u64(disk + 512 + 72, UINT64_MAX / 512);
    expect(false, false);
    bytes_put_u64(disk + 512 + 72, SIZE / 512);
    expect(false, false);
}
END_TEST

START_TEST(iso_images)
{
    uint8_t *record = disk + 17 * ISO_SECTOR, *catalogue = disk + 40 * ISO_SECTOR;
    memcpy(disk + 16 * ISO_SECTOR, "\1CD001\1", 8);
    memcpy(record, "\0CD001\1EL TORITO SPECIFICATION", 30);
    bytes_put_u32(record + 71, 40);
    expect(false, false);
    catalogue[0] = 1;
    bytes_put_u16(catalogue + 30, 0xaa55);
    catalogue[32] = 0x88;
    expect(false, true);
    catalogue[64] = 0x91;
    catalogue[65] = 0xef;
    bytes_put_u16(catalogue + 66, UINT16_MAX);
    expect(false, true);
    catalogue[96] = 0x88;
    expect(true, true);
    catalogue[32] = 0; // not bootable
    expect(true, false);
    bytes_put_u32(record + 71, UINT32_MAX);
    expect(false, false);
}
END_TEST

// An installer has a partition table for USB sticks. A disk that once was an installer has one of
// its own.
START_TEST(disks_that_were_cds)
{
    uint8_t *record = disk + 17 * ISO_SECTOR, *catalogue = disk + 40 * ISO_SECTOR;
    uint8_t *volume = disk + 16 * ISO_SECTOR;
    memcpy(volume, "\1CD001\1", 8);
    bytes_put_u32(volume + 80, (1 << 20) / ISO_SECTOR);
    memcpy(record, "\0CD001\1EL TORITO SPECIFICATION", 30);
    bytes_put_u32(record + 71, 40);
    catalogue[0] = 1;
    bytes_put_u16(catalogue + 30, 0xaa55);
    catalogue[32] = 0x88;
    expect_kind(true, 0);
    expect(false, true);
    write_mbr(0x83, false);
    expect_kind(false, 512);
    expect(false, false);
    bytes_put_u32(volume + 80, SIZE / ISO_SECTOR); // it fills the disk
    expect_kind(true, 512);
    bytes_put_u32(volume + 80, 0);
    bytes_put_u32(disk + 446 + 8, 0); // the partition is the CD
    expect_kind(true, 512);
    write_gpt(512, 1, 128);
    expect_kind(false, 512);
    bytes_put_u64(disk + 1024 + 128 + 32, 64); // the CD's contents, without its first sectors
    expect_kind(true, 512);
}
END_TEST

static int broken_disk(void *opaque, uint64_t offset, void *buffer, size_t length)
{
    return -EIO;
}

START_TEST(small_and_unreadable_disks)
{
    struct boot_disk found;
    write_mbr(0xef, true);
    for (uint64_t size = 0; size < 512; size += 73)
        ck_assert_int_eq(boot_disk_probe(&found, size, broken_disk, NULL), 0);
    ck_assert_int_eq(boot_disk_probe(&found, 512, read_disk, NULL), 0);
    ck_assert(found.uefi);
    ck_assert_int_eq(boot_disk_probe(&found, SIZE, broken_disk, NULL), -EIO);
    ck_assert(!found.uefi && !found.bios);
    ck_assert_int_eq(boot_disk_probe_fd(&found, -1), -EBADF);
}
END_TEST

// The three answers are those without a preference, with UEFI and with BIOS.
static void expect_choices(enum firmware none, enum firmware uefi, enum firmware bios)
{
    int fd = memfd_create("disk", MFD_CLOEXEC);
    ck_assert_int_eq(write(fd, disk, sizeof(disk)), sizeof(disk));
    ck_assert_int_eq(boot_disk_choose_firmware(fd, FIRMWARE_NONE), none);
    ck_assert_int_eq(boot_disk_choose_firmware(fd, FIRMWARE_UEFI), uefi);
    ck_assert_int_eq(boot_disk_choose_firmware(fd, FIRMWARE_BIOS), bios);
    close(fd);
}

START_TEST(boot_code)
{
    ck_assert(!boot_disk_has_boot_code(disk));
    write_mbr(0x83, false);
    ck_assert(!boot_disk_has_boot_code(disk));
    disk[439] = 1;
    ck_assert(boot_disk_has_boot_code(disk));
    disk[510] = 0;
    ck_assert(!boot_disk_has_boot_code(disk));
}
END_TEST

START_TEST(choice_of_firmware)
{
    expect_choices(FIRMWARE_NONE, FIRMWARE_UEFI, FIRMWARE_BIOS);
    write_mbr(0x83, true);
    expect_choices(FIRMWARE_BIOS, FIRMWARE_BIOS, FIRMWARE_BIOS);
    write_mbr(0xef, false);
    expect_choices(FIRMWARE_UEFI, FIRMWARE_UEFI, FIRMWARE_UEFI);
    write_mbr(0xef, true);
    expect_choices(FIRMWARE_UEFI, FIRMWARE_UEFI, FIRMWARE_BIOS);
}
END_TEST

int main(void)
{
    Suite *suite = suite_create("boot disk");
    TCase *tests = tcase_create("boot disk");
    tcase_add_checked_fixture(tests, set_up, NULL);
    tcase_add_test(tests, partition_tables);
    tcase_add_test(tests, file_system_without_partitions);
    tcase_add_test(tests, damaged_gpt);
    tcase_add_test(tests, sizes_of_sectors);
    tcase_add_test(tests, copies_of_tables);
    tcase_add_test(tests, disks_that_were_cds);
    tcase_add_test(tests, iso_images);
    tcase_add_test(tests, small_and_unreadable_disks);
    tcase_add_test(tests, boot_code);
    tcase_add_test(tests, choice_of_firmware);
    suite_add_tcase(suite, tests);
    return run_suite(suite);
}
