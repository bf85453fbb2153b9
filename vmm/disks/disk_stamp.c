#include "vmm/disks/disk_stamp.h"

#include "base/clock.h"
#include "base/files/file_stamp.h"

struct disk_stamp disk_stamp_of(const struct stat *st)
{
    if (!S_ISREG(st->st_mode))
        return (struct disk_stamp){0};
    const struct file_stamp file = file_stamp_of(st);
    return (struct disk_stamp){
        .size = file.size, .mtime_ns = file.mtime_ns, .ctime_ns = file.ctime_ns};
}

struct disk_stamp disk_stamp_read(const char *path)
{
    struct stat st;
    return stat(path, &st) == 0 ? disk_stamp_of(&st) : (struct disk_stamp){0};
}

enum disk_change disk_stamp_compare(const struct disk_stamp *stamp, const char *path)
{
    const struct disk_stamp now = disk_stamp_read(path);
    const uint64_t after_tar = stamp->mtime_ns / NSEC_PER_SEC * NSEC_PER_SEC;
    if (now.size != stamp->size || (now.mtime_ns != stamp->mtime_ns && now.mtime_ns != after_tar))
        return DISK_WRITTEN;
    return now.ctime_ns == stamp->ctime_ns ? DISK_UNCHANGED : DISK_TOUCHED;
}
