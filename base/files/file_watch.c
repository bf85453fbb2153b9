#include "base/files/file_watch.h"

#include <string.h>
#include <sys/stat.h>

#include "base/clock.h"

// A file that is written or replaced gets another number.
static uint64_t file_watch_describe(const char *path)
{
    struct stat there;
    if (!path || stat(path, &there) != 0)
        return 0;
    return ((uint64_t)there.st_mtim.tv_sec * NSEC_PER_SEC + (uint64_t)there.st_mtim.tv_nsec) * 31 +
           there.st_ino;
}

bool file_watch_changed(struct file_watch *watch)
{
    bool changed = false;
    for (int i = 0; i < FILE_WATCH_MAX; i++) {
        uint64_t now = file_watch_describe(watch->paths[i]);
        changed = changed || now != watch->seen[i];
        watch->seen[i] = now;
    }
    return changed;
}
