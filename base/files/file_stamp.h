// Tells whether a path or a descriptor still has the very same file, unchanged.
//
// A program can set a file's modification time back, but not the time of the inode's last change.
// So equal stamps mean equal contents, unless both writes were within one tick of the file system's
// clock. A stamp also differs after chmod(), a new link or a copy. The device's number isn't part
// of it, because that differs between hosts and between boots.
#pragma once

#include <stdbool.h>
#include <stdint.h>
#include <sys/stat.h>

struct file_stamp {
    uint64_t inode, size;
    uint64_t mtime_ns, ctime_ns; // since 1970
};

enum { FILE_STAMP_TEXT_SIZE = 4 * 17 };

struct file_stamp file_stamp_of(const struct stat *st);
// Follows symbolic links. The stamp is all zero if `path` is NULL, or if stat() fails.
struct file_stamp file_stamp_read(const char *path);
// Whether the stamp is that of a file, and not all zero.
bool file_stamp_is_known(const struct file_stamp *stamp);
bool file_stamp_equal(const struct file_stamp *a, const struct file_stamp *b);
// Writes a text for records, which is equal only for equal stamps. Returns `text`.
const char *file_stamp_format(const struct file_stamp *stamp, char text[FILE_STAMP_TEXT_SIZE]);
