#include "base/files/sync_directory.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"

int sync_directory_of(const char *path)
{
    char directory[PATH_MAX];
    if (snprintf(directory, sizeof(directory), "%s", path) >= (int)sizeof(directory))
        return -ENAMETOOLONG;
    char *slash = strrchr(directory, '/');
    if (slash == directory)
        slash++;
    if (slash)
        *slash = 0;
    auto_close int fd = open(slash ? directory : ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0)
        return -errno;
    return fsync(fd) < 0 ? -errno : 0;
}
