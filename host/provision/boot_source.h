// The first argument of `ferry run`: what to run. The type is detected from the file's content, not
// from its name.
#pragma once

#include "base/error.h"

#include "vmm/config/machine_config.h"

enum boot_source {
    BOOT_SOURCE_KERNEL,
    BOOT_SOURCE_DISK,   // a raw disk or block device
    BOOT_SOURCE_CDROM,  // an ISO 9660 image
    BOOT_SOURCE_FORMAT, // a disk in a format of another hypervisor, a compressed file, or an OVA
                        // archive
    BOOT_SOURCE_IMAGE,  // not a file: the name of an image, such as "debian:12"
};

// Recognizes `text`. Text with a slash is always a file. Returns 0, or -errno with a message if the
// file can't be read, or if `text` is neither a file nor the name of an image.
int boot_source_recognise(const char *text, const struct machine_config *config,
                          enum boot_source *source, struct error *err);
