#include "base/files/free_space.h"

#include <errno.h>
#include <stdbool.h>
#include <sys/param.h>
#include <sys/statvfs.h>

int free_space_measure(int fd, const char *path, struct free_space *space)
{
    struct statvfs fs;
    *space = (struct free_space){.files_available = UINT64_MAX};
    if ((path ? statvfs(path, &fs) : fstatvfs(fd, &fs)) != 0)
        return -errno;
    if (fs.f_files)
        space->files_available = fs.f_favail;
    if (!fs.f_blocks)
        return -ENODATA;
    space->size = fs.f_blocks * fs.f_frsize;
    space->available = fs.f_bavail * fs.f_frsize;
    space->unused = fs.f_bfree * fs.f_frsize;
    return 0;
}

uint64_t free_space_margin(const struct free_space *space)
{
    return MIN(space->size / 50, UINT64_C(1) << 30);
}

int free_space_check(int fd, uint64_t bytes)
{
    struct free_space space;
    const bool is_known = free_space_measure(fd, NULL, &space) == 0;
    return is_known && space.available < free_space_margin(&space) + bytes ? -ENOSPC : 0;
}
