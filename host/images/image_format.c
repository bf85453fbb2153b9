#include "host/images/image_format.h"

#include <ctype.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "vmm/qcow2/qcow2_header.h"

struct magic {
    size_t offset, length;
    const char *bytes;
    enum image_format format;
    const char *refusal; // why such files are refused; NULL for formats that are supported
};

// The signatures of tar and bzImage come first. These files start with a file name or a boot
// sector, which could match another signature.
static const struct magic magics[] = {
    {257, 5, "ustar", IMAGE_FORMAT_ARCHIVE, NULL},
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
    {1, 3, "\x2a\x4d\x18", IMAGE_FORMAT_ZSTD, NULL}, // a skippable frame, with which pzstd starts
    {0, 3, "BZh", IMAGE_FORMAT_BZIP2, NULL},
    {0, 17, "# Disk Descriptor", IMAGE_FORMAT_SPLIT_VMDK, NULL},
    {0, 4, "PK\x03\x04", IMAGE_FORMAT_ARCHIVE, NULL},
    {0, 6, "7z\xbc\xaf\x27\x1c", IMAGE_FORMAT_ARCHIVE, NULL},
    {0, 4, "COWD", 0, IMAGE_FORMAT_NEEDS_PARENT},
    {0, 4, "Rar!", 0, "RAR archives aren't supported. Extract the archive first"},
    {0, 4, "\x04\x22\x4d\x18", 0, "LZ4 isn't supported. Decompress the file first with `lz4 -d`"},
    {0, 6, "Withou", 0,
     "Parallels disks aren't supported. Convert the disk first with `qemu-img convert`"},
    {0, 3, "QED", 0, "QED disks aren't supported. Convert the disk first with `qemu-img convert`"},
};

// How raw disks start: with a partition table, a boot sector, or a file system without either.
static const struct {
    size_t offset, length;
    const char *bytes;
} disk_signatures[] = {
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

// Whether the bytes have one of these signatures, or are all zeros like an empty disk.
static bool is_disk(const uint8_t *bytes, size_t length)
{
    if (length >= 512 && bytes[0] == 0 && memcmp(bytes, bytes + 1, length - 1) == 0)
        return true;
    for (size_t i = 0; i < sizeof(disk_signatures) / sizeof(disk_signatures[0]); i++)
        if (length >= disk_signatures[i].offset + disk_signatures[i].length &&
            memcmp(bytes + disk_signatures[i].offset, disk_signatures[i].bytes,
                   disk_signatures[i].length) == 0)
            return true;
    return false;
}

static uint64_t big_endian(const uint8_t *bytes, size_t length)
{
    uint64_t value = 0;
    for (size_t i = 0; i < length; i++)
        value = value << 8 | bytes[i];
    return value;
}

static int check_qcow2(const uint8_t *bytes, size_t length, struct error *err)
{
    struct qcow2_header header;
    if (qcow2_header_parse(bytes, length, &header, err) != 0)
        return -EINVAL;
    if (*header.backing)
        return error_set(err, EINVAL, IMAGE_FORMAT_NEEDS_PARENT);
    if (header.has_data_file)
        return error_set(
            err, EINVAL,
            "the disk uses an external data file. Merge it first with `qemu-img convert -O qcow2`");
    if (header.is_encrypted)
        return error_set(err, EINVAL, IMAGE_FORMAT_IS_ENCRYPTED);
    return 0;
}

// A VHD disk ends with a footer. A dynamic one also starts with a copy of the footer.
enum { VHD_FOOTER = 512, VHD_TYPE = 60, VHD_FIXED = 2, VHD_DIFFERENCING = 4 };

static bool image_format_is_fixed_vhd(int fd)
{
    uint8_t footer[VHD_FOOTER];
    const off_t at = lseek(fd, 0, SEEK_END) - VHD_FOOTER;
    return at > 0 && pread(fd, footer, sizeof(footer), at) == sizeof(footer) &&
           memcmp(footer, "conectix", 8) == 0 && big_endian(footer + VHD_TYPE, 4) == VHD_FIXED;
}

// The text is in UTF-8 or UTF-16, with or without a byte order mark.
static bool image_format_is_xml(const uint8_t *bytes, size_t length)
{
    size_t at = 0;
    while (at < length && at < 3 && memchr("\xef\xbb\xbf\xfe\xff", bytes[at], 6))
        at++;
    while (at < length && isspace(bytes[at]))
        at++;
    if (at == length || bytes[at] != '<')
        return false;
    for (; at + 1 < length && at < 512; at++) // binary data may start with '<', too
        if (bytes[at] ? iscntrl(bytes[at]) && !isspace(bytes[at]) : !bytes[at + 1])
            return false;
    return true;
}

// A torrent is a dictionary in bencoding, with the key "info".
static bool image_format_is_torrent(const uint8_t *bytes, size_t length)
{
    return length > 2 && bytes[0] == 'd' && isdigit(bytes[1]) &&
           memmem(bytes, length, "4:infod", 7);
}

// Partitioning tools don't erase a disk's previous contents, so other signatures are ignored if
// there is a partition table. A kernel's signature still counts, because its first sector can look
// like a table.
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
        // qemu-img would ignore the parent.
        if (*format == IMAGE_FORMAT_VHD && length >= VHD_FOOTER &&
            big_endian(bytes + VHD_TYPE, 4) == VHD_DIFFERENCING)
            return error_set(err, EINVAL, IMAGE_FORMAT_NEEDS_PARENT);
        return *format == IMAGE_FORMAT_QCOW2 ? check_qcow2(bytes, length, err) : 0;
    }
    if (disk->cdrom || disk->sector_size)
        return 0;
    if (image_format_is_torrent(bytes, length))
        *format = IMAGE_FORMAT_TORRENT;
    else if (image_format_is_xml(bytes, length))
        *format = IMAGE_FORMAT_XML;
    else if (!is_disk(bytes, length))
        return error_set(err, ENODATA,
                         "the file is not a disk image (it has no partition table or file system)");
    return 0;
}

int image_format_find_in_file(int fd, struct boot_disk *disk, enum image_format *format,
                              struct error *err)
{
    auto_free uint8_t *bytes = malloc(IMAGE_FORMAT_BYTES);
    if (!bytes)
        return error_set(err, ENOMEM, "out of memory");
    ssize_t n = pread(fd, bytes, IMAGE_FORMAT_BYTES, 0);
    int r = n < 0 ? -errno : boot_disk_probe_fd(disk, fd);
    if (r)
        return error_set_errno(err, -r, "cannot read the file");
    r = image_format_find(bytes, (size_t)n, disk, format, err);
    if (r == -EINVAL || !image_format_is_plain(*format) || !image_format_is_fixed_vhd(fd))
        return r;
    *format = IMAGE_FORMAT_VHD;
    if (err)
        err->code = 0;
    return 0;
}

enum image_format image_format_of(int fd)
{
    struct boot_disk disk;
    enum image_format format = IMAGE_FORMAT_RAW;
    image_format_find_in_file(fd, &disk, &format, NULL);
    return format;
}

bool image_format_is_plain(enum image_format format)
{
    return format == IMAGE_FORMAT_RAW || format == IMAGE_FORMAT_CDROM ||
           format == IMAGE_FORMAT_KERNEL;
}

const char *image_format_name(enum image_format format)
{
    static const char *const names[] = {[IMAGE_FORMAT_RAW] = "raw",
                                        [IMAGE_FORMAT_QCOW2] = "qcow2",
                                        [IMAGE_FORMAT_VMDK] = "vmdk",
                                        [IMAGE_FORMAT_VHDX] = "vhdx",
                                        [IMAGE_FORMAT_VDI] = "vdi",
                                        [IMAGE_FORMAT_VHD] = "vpc",
                                        [IMAGE_FORMAT_XZ] = "xz",
                                        [IMAGE_FORMAT_GZIP] = "gzip",
                                        [IMAGE_FORMAT_ZSTD] = "zstd",
                                        [IMAGE_FORMAT_CDROM] = "ISO 9660",
                                        [IMAGE_FORMAT_KERNEL] = "kernel",
                                        [IMAGE_FORMAT_BZIP2] = "bzip2",
                                        [IMAGE_FORMAT_ARCHIVE] = "tar, ZIP or 7z",
                                        [IMAGE_FORMAT_SPLIT_VMDK] = "vmdk",
                                        [IMAGE_FORMAT_XML] = "XML",
                                        [IMAGE_FORMAT_TORRENT] = "BitTorrent"};
    return names[format];
}

bool image_format_is_compressed(enum image_format format)
{
    return format == IMAGE_FORMAT_XZ || format == IMAGE_FORMAT_GZIP ||
           format == IMAGE_FORMAT_ZSTD || format == IMAGE_FORMAT_BZIP2;
}
