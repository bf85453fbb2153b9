// Makes a raw disk of an image in any supported format.
#pragma once

#include "base/error.h"
#include "host/images/image_format.h"
#include "host/images/report.h"
#include "host/images/store_internal.h"

// Checks before a download that the programs for this kind of file are installed. Returns 0, or
// -ENOENT with a message.
int convert_check_programs(const char *file, struct error *err);
// Finds the format of a file, and refuses what is no disk. Returns 0 or -errno with a message.
int convert_find_format(int fd, enum image_format *format, struct error *err);

// Returns 0, or -EFBIG with a message if `packed_size` bytes may not grow to `stored` bytes.
int convert_check_growth(uint64_t packed_size, uint64_t stored, struct error *err);

// Asked several times a second while a program unpacks or converts.
struct convert_cancel {
    bool (*is_needless)(void *opaque);
    void *opaque;
};

// Converts the work directory's file "source" to "disk", and removes "source". `limit` is the
// largest disk. `size` returns the size that the guest sees. Unpackers and converters are confined.
// The disk's growth is limited by the source's data, or by `packed_size` if that is less and not 0:
// the bytes that the source took in an archive. `cancel` may be NULL. Returns 0 or -errno with a
// message.
int convert_source(const struct image_work *work, uint64_t limit, uint64_t packed_size,
                   struct image_report *report, const struct convert_cancel *cancel, uint64_t *size,
                   struct error *err);
