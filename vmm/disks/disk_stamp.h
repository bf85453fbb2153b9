// The part of a file's stamp (base/files/file_stamp.h) that the records of disks keep. These
// records must outlast a copy of their directory, so they have no inode number, and a comparison
// tells a copy from a write.
#pragma once

#include <stdint.h>
#include <sys/stat.h>

// All zero for what is no regular file.
struct disk_stamp {
    uint64_t size, mtime_ns, ctime_ns;
};

enum disk_change {
    DISK_UNCHANGED,
    DISK_TOUCHED, // it has got another mode or link, or is a copy; the contents may be the same
    DISK_WRITTEN,
};

struct disk_stamp disk_stamp_of(const struct stat *st);
struct disk_stamp disk_stamp_read(const char *path);
// Returns what has happened to the file since the stamp was taken.
enum disk_change disk_stamp_compare(const struct disk_stamp *stamp, const char *path);

// The rows of a stamp in a table of base/json_record.h.
#define DISK_STAMP_FIELDS(type, stamp)                                                             \
    {.key = "size", RECORD_U64, offsetof(type, stamp.size)},                                       \
        {.key = "mtime_ns", RECORD_U64, offsetof(type, stamp.mtime_ns)},                           \
    {                                                                                              \
        .key = "ctime_ns", RECORD_U64, offsetof(type, stamp.ctime_ns)                              \
    }
