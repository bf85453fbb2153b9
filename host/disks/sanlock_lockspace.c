// The part of sanlock_lease.h that needs no library, and that every build has.
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "host/disks/sanlock_lease.h"

bool sanlock_protects(const char *path)
{
    char file[PATH_MAX];
    const char *slash = strrchr(path, '/');
    return slash &&
           snprintf(file, sizeof(file), "%.*s/" SANLOCK_LOCKSPACE, (int)(slash - path), path) <
               (int)sizeof(file) &&
           access(file, F_OK) == 0;
}
