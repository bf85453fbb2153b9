// The kernel, initrd and command line that an image's boot loader would start, in one file. A
// machine from the image starts directly from it. The image itself writes the file
// (host/images/boot_reader.h), so its contents are as trustworthy as a guest.
//
//   0       "ferry boot files 1", the size of the kernel, that of the initrd, and the command line:
//           a line each; then zeros
//   1 MiB   the kernel
//   then    the initrd, from the next whole MiB on
#pragma once

#include <stddef.h>
#include <stdint.h>

#include "base/error.h"

enum { BOOT_FILES_HEADER_SIZE = 8192, BOOT_FILES_UNIT = 1 << 20 };

struct boot_files {
    uint64_t kernel_at, kernel_size; // in the file
    uint64_t initrd_at, initrd_size; // size 0: none
    char command_line[BOOT_FILES_HEADER_SIZE];
};

// Reads the header, the first `length` bytes of a file with `file_size` bytes. Returns 0 or -EINVAL
// with a message.
int boot_files_parse(const uint8_t *header, size_t length, uint64_t file_size,
                     struct boot_files *files, struct error *err);
