// Recognizes the type of a file by its content: a disk (and its format), a CD or a kernel. All
// commands that take files use this. ferry always tells converters the format, and never lets them
// guess: a guest can write any header to its raw disk.
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/error.h"
#include "vmm/boot/boot_disk.h"

enum image_format {
    IMAGE_FORMAT_RAW,
    IMAGE_FORMAT_QCOW2,
    IMAGE_FORMAT_VMDK,
    IMAGE_FORMAT_VHDX,
    IMAGE_FORMAT_VDI,
    IMAGE_FORMAT_VHD,
    // Compressed files.
    IMAGE_FORMAT_XZ,
    IMAGE_FORMAT_GZIP,
    IMAGE_FORMAT_ZSTD,
    IMAGE_FORMAT_BZIP2,
    // Files that contain or name other files.
    IMAGE_FORMAT_ARCHIVE, // tar, ZIP or 7z
    IMAGE_FORMAT_SPLIT_VMDK,
    IMAGE_FORMAT_XML,
    IMAGE_FORMAT_TORRENT,
    // Not disks, but `ferry run` can boot them.
    IMAGE_FORMAT_CDROM, // ISO 9660
    IMAGE_FORMAT_KERNEL,
};

enum { IMAGE_FORMAT_BYTES = 68 * 1024 }; // how much of a file is read

#define IMAGE_FORMAT_NEEDS_PARENT                                                                  \
    "the disk depends on a parent or backing file. Flatten it first, for example with `qemu-img "  \
    "convert -O qcow2`"
#define IMAGE_FORMAT_IS_ENCRYPTED "the disk is encrypted. Decrypt it first with `qemu-img convert`"

// Finds the format by a file's first bytes, and by what boot_disk_probe() has found. Returns 0, or
// a message and one of these errors: -EINVAL if the format isn't supported, or if the disk needs a
// parent; -ENODATA if the file has no known signature. That may still be the disk of a guest that
// uses it without a file system.
int image_format_find(const uint8_t *bytes, size_t length, const struct boot_disk *disk,
                      enum image_format *format, struct error *err);
// The same for an open file. `disk` receives what boot_disk_probe_fd() has found.
int image_format_find_in_file(int fd, struct boot_disk *disk, enum image_format *format,
                              struct error *err);
// The format's name. For disks, it is the one that qemu-img uses.
const char *image_format_name(enum image_format format);
// Returns an open file's format without checks: IMAGE_FORMAT_RAW if the file has no known
// signature.
enum image_format image_format_of(int fd);
// Whether the bytes of such a file need no conversion.
bool image_format_is_plain(enum image_format format);
bool image_format_is_compressed(enum image_format format);
