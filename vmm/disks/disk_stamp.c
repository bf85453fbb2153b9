#include "vmm/disks/disk_stamp.h"

#include "base/clock.h"

static uint64_t disk_stamp_time_ns(const struct timespec *time)
{
    return (uint64_t)time->tv_sec * NSEC_PER_SEC + (uint64_t)time->tv_nsec;
}

struct disk_stamp disk_stamp_of(const struct stat *st)
{
    if (!S_ISREG(st->st_mode))
        return (struct disk_stamp){0};
    return (struct disk_stamp){.size = (uint64_t)st->st_size,
                               .mtime_ns = disk_stamp_time_ns(&st->st_mtim),
                               .ctime_ns = disk_stamp_time_ns(&st->st_ctim)};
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
