#include "base/files/replace_file.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"

static int replace_file_fill(int fd, const char *text, mode_t mode)
{
    size_t length = strlen(text);
    ssize_t n = write(fd, text, length);
    if (n >= 0 && n != (ssize_t)length)
        return -ENOSPC;
    return n < 0 || fchmod(fd, mode) != 0 || fsync(fd) != 0 ? -errno : 0;
}

int replace_file(int dir, const char *name, const char *text, mode_t mode)
{
    char unfinished[NAME_MAX + 1];
    if (snprintf(unfinished, sizeof(unfinished), "%s.new", name) >= (int)sizeof(unfinished))
        return -ENAMETOOLONG;
    // What has this name may be a device, a FIFO or a hard link that a guest has put into a pool.
    unlinkat(dir, unfinished, 0);
    int fd = openat(dir, unfinished, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (fd < 0)
        return -errno;
    int r = replace_file_fill(fd, text, mode);
    close(fd);
    if (!r && renameat(dir, unfinished, dir, name) != 0)
        r = -errno;
    if (r)
        unlinkat(dir, unfinished, 0);
    return r || fsync(dir) == 0 ? r : -errno;
}

int replace_file_in(const char *directory, const char *name, const char *text, mode_t mode)
{
    auto_close int dir = open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (dir < 0)
        return -errno;
    return replace_file(dir, name, text, mode);
}
