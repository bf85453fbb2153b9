// Shows whether a file has changed. Anybody can set the time of the last write back, but not that
// of the inode's last change.
#pragma once

#include <jansson.h>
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
// Set and read the keys "size", "mtime_ns" and "ctime_ns" of an object.
void disk_stamp_to_json(const struct disk_stamp *stamp, json_t *object);
struct disk_stamp disk_stamp_from_json(const json_t *object);
