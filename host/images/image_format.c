#include "host/images/image_format.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"

struct magic {
    size_t offset, length;
    const char *bytes;
    enum image_format format;
    const char *refusal; // why such files are refused; NULL for formats that are supported
};

// Kernels come first: a bzImage begins like a boot sector.
static const struct magic magics[] = {
    {0x202, 4, "HdrS", IMAGE_FORMAT_KERNEL, NULL}, // Linux boot protocol
    {0, 4,
     "\x7f"
     "ELF",
     IMAGE_FORMAT_KERNEL, NULL},
    {0, 4, "QFI\xfb", IMAGE_FORMAT_QCOW2, NULL},
    {0, 4, "KDMV", IMAGE_FORMAT_VMDK, NULL},
    {0, 8, "vhdxfile", IMAGE_FORMAT_VHDX, NULL},
    {0, 8, "conectix", IMAGE_FORMAT_VHD, NULL},
    {0x40, 4, "\x7f\x10\xda\xbe", IMAGE_FORMAT_VDI, NULL},
    {0, 6,
     "\xfd"
     "7zXZ\0",
     IMAGE_FORMAT_XZ, NULL},
    {0, 3, "\x1f\x8b\x08", IMAGE_FORMAT_GZIP, NULL},
    {0, 4, "\x28\xb5\x2f\xfd", IMAGE_FORMAT_ZSTD, NULL},
    {0, 21, "# Disk DescriptorFile", 0,
     "it only describes a VMDK disk whose data are in other files: use the file with the data, or "
     "convert it first (qemu-img convert -O qcow2)"},
    {257, 5, "ustar", 0, "it is an archive (tar): unpack it, and use the disk in it"},
    {0, 4, "PK\x03\x04", 0, "it is a ZIP archive: unpack it, and use the disk in it"},
    {0, 3, "BZh", 0, "it is compressed with bzip2: unpack it first (bunzip2)"},
    {0, 3, "QED", 0, "QED disks are not supported: convert it first (qemu-img convert)"},
};

// How raw disks begin: with a partition table, a boot sector, or a file system without either.
static const struct {
    size_t offset, length;
    const char *bytes;
} disk_marks[] = {
    {510, 2, "\x55\xaa"},           // MBR, and the boot sectors of FAT and NTFS
    {512, 8, "EFI PART"},           // GPT, sectors of 512 bytes
    {4096, 8, "EFI PART"},          // GPT, sectors of 4 KiB
    {0x438, 2, "\x53\xef"},         // ext2 to ext4
    {0, 4, "XFSB"},                 // XFS
    {0x10040, 8, "_BHRfS_M"},       // btrfs
    {512, 8, "LABELONE"},           // LVM
    {0, 6, "LUKS\xba\xbe"},         // an encrypted disk
    {0, 4, "hsqs"},                 // squashfs
    {0x400, 4, "\xe2\xe1\xf5\xe0"}, // EROFS
};

// A disk may also be empty.
static bool is_disk(const uint8_t *bytes, size_t length)
{
    if (length >= 512 && bytes[0] == 0 && memcmp(bytes, bytes + 1, length - 1) == 0)
        return true;
    for (size_t i = 0; i < sizeof(disk_marks) / sizeof(disk_marks[0]); i++)
        if (length >= disk_marks[i].offset + disk_marks[i].length &&
            memcmp(bytes + disk_marks[i].offset, disk_marks[i].bytes, disk_marks[i].length) == 0)
            return true;
    return false;
}

// The header of qcow2 (docs/interop/qcow2.txt of QEMU). All numbers are big-endian.
enum {
    QCOW2_VERSION = 4,
    QCOW2_BACKING = 8,     // offset of the name of the backing file
    QCOW2_ENCRYPTION = 32, // method
    QCOW2_FEATURES = 72,   // incompatible features, from version 3 on
    QCOW2_EXTERNAL_DATA = 4,
};

static uint64_t big_endian(const uint8_t *bytes, size_t length)
{
    uint64_t value = 0;
    for (size_t i = 0; i < length; i++)
        value = value << 8 | bytes[i];
    return value;
}

static int check_qcow2(const uint8_t *bytes, size_t length, struct error *err)
{
    uint64_t version = length < QCOW2_FEATURES + 8 ? 0 : big_endian(bytes + QCOW2_VERSION, 4);
    if (version != 2 && version != 3)
        return error_set(err, EINVAL, "it is damaged, or no qcow2 disk of version 2 or 3");
    if (big_endian(bytes + QCOW2_BACKING, 8))
        return error_set(err, EINVAL,
                         "it has only the changes to another file (a backing file): merge both "
                         "first (qemu-img convert -O qcow2)");
    if (version == 3 && big_endian(bytes + QCOW2_FEATURES, 8) & QCOW2_EXTERNAL_DATA)
        return error_set(err, EINVAL,
                         "its data are in another file: merge both first (qemu-img convert -O "
                         "qcow2)");
    if (big_endian(bytes + QCOW2_ENCRYPTION, 4))
        return error_set(err, EINVAL, "it is encrypted");
    return 0;
}

// Programs that write a partition table leave what was there before. So an older mark doesn't count
// beside a table. A kernel's does: its first sector can look like a table.
static bool is_outdated(const struct magic *m, const struct boot_disk *disk)
{
    return disk->sector_size && m->format != IMAGE_FORMAT_KERNEL;
}

int image_format_find(const uint8_t *bytes, size_t length, const struct boot_disk *disk,
                      enum image_format *format, struct error *err)
{
    *format = disk->cdrom ? IMAGE_FORMAT_CDROM : IMAGE_FORMAT_RAW;
    for (size_t i = 0; i < sizeof(magics) / sizeof(magics[0]); i++) {
        const struct magic *m = &magics[i];
        if (length < m->offset + m->length || memcmp(bytes + m->offset, m->bytes, m->length) != 0 ||
            is_outdated(m, disk))
            continue;
        if (m->refusal)
            return error_set(err, EINVAL, "%s", m->refusal);
        *format = m->format;
        return *format == IMAGE_FORMAT_QCOW2 ? check_qcow2(bytes, length, err) : 0;
    }
    return disk->cdrom || disk->sector_size || is_disk(bytes, length)
               ? 0
               : error_set(err, ENODATA,
                           "it is no disk: it has neither a partition table nor a file system");
}

bool image_format_is_appliance(int fd)
{
    enum { TAR_NAME = 100, TAR_MAGIC = 257 };
    char header[512];
    if (pread(fd, header, sizeof(header), 0) != sizeof(header) ||
        memcmp(header + TAR_MAGIC, "ustar", 5) != 0)
        return false;
    size_t length = strnlen(header, TAR_NAME);
    return length > 4 && strncasecmp(header + length - 4, ".ovf", 4) == 0;
}

int image_format_find_in_file(int fd, struct boot_disk *disk, enum image_format *format,
                              struct error *err)
{
    auto_free uint8_t *bytes = malloc(IMAGE_FORMAT_BYTES);
    if (!bytes)
        return error_set(err, ENOMEM, "out of memory");
    ssize_t n = pread(fd, bytes, IMAGE_FORMAT_BYTES, 0);
    int r = n < 0 ? -errno : boot_disk_probe_fd(disk, fd);
    return r ? error_set_errno(err, -r, "reading it")
             : image_format_find(bytes, (size_t)n, disk, format, err);
}

const char *image_format_name(enum image_format format)
{
    static const char *const names[] = {
        [IMAGE_FORMAT_RAW] = "raw",      [IMAGE_FORMAT_QCOW2] = "qcow2",
        [IMAGE_FORMAT_VMDK] = "vmdk",    [IMAGE_FORMAT_VHDX] = "vhdx",
        [IMAGE_FORMAT_VDI] = "vdi",      [IMAGE_FORMAT_VHD] = "vpc",
        [IMAGE_FORMAT_XZ] = "xz",        [IMAGE_FORMAT_GZIP] = "gzip",
        [IMAGE_FORMAT_ZSTD] = "zstd",    [IMAGE_FORMAT_CDROM] = "ISO 9660",
        [IMAGE_FORMAT_KERNEL] = "kernel"};
    return names[format];
}

bool image_format_is_compressed(enum image_format format)
{
    return format == IMAGE_FORMAT_XZ || format == IMAGE_FORMAT_GZIP || format == IMAGE_FORMAT_ZSTD;
}
