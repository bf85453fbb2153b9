// Converts an image in any supported format to a raw disk.
#pragma once

#include "base/error.h"
#include "host/images/image_format.h"
#include "host/images/report.h"
#include "host/images/store_internal.h"

// Checks before a download that the programs for this kind of file are installed. Returns 0, or
// -ENOENT with a message.
int convert_check_programs(const char *file, struct error *err);
// Finds the format of a file, and refuses what is not a disk. `has_any_content` is as in struct
// convert_request. Returns 0 or -errno with a message.
int convert_find_format(int fd, bool has_any_content, enum image_format *format, struct error *err);

// Returns 0, or -EFBIG with a message if `packed_size` bytes may not grow to `stored` bytes.
int convert_check_growth(uint64_t packed_size, uint64_t stored, struct error *err);

// One extent of a split VMDK disk: a file in the work directory, named by CONVERT_EXTENT.
#define CONVERT_EXTENT "extent%u"
struct convert_extent {
    uint64_t end; // offset in the disk at which this extent ends
    uint64_t file_size;
};

struct convert_request {
    uint64_t limit; // maximum size of the disk, in bytes
    // The size of the archive that the source came from, or 0. The disk may only grow to a multiple
    // of this size or of the source's data, whichever is smaller. With extents, only this size
    // counts.
    uint64_t packed_size;
    bool has_any_content; // accept a raw file even if it doesn't look like a disk
    struct image_report *report;
    // Optional. Called several times a second while a program unpacks or converts. Returning true
    // cancels the conversion.
    bool (*is_needless)(void *opaque);
    void *opaque;
    const struct convert_extent *extents; // if the source is a VMDK descriptor that ferry wrote
    unsigned extent_count;
};

// Checks the work directory's file "source" for damage, converts it to "disk", and removes
// "source". `size` returns the size that the guest sees. Unpackers and converters are confined.
// Returns 0 or -errno with a message.
int convert_source(const struct image_work *work, const struct convert_request *request,
                   uint64_t *size, struct error *err);
// Whether the file is compressed, and unpacks to an archive.
bool convert_is_compressed_archive(const struct image_store *store, int fd);
// Unpacks a compressed file. Returns the descriptor of a file without a name, or -errno with a
// message.
int convert_decompress(const struct image_work *work, int fd, const struct convert_request *request,
                       struct error *err);
