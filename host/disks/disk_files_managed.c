#include "host/disks/disk_files_managed.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/sync_directory.h"

int disk_files_delete_side_file(const char *path, const char *suffix, struct error *err)
{
    char name[PATH_MAX];
    int r = snprintf(name, sizeof(name), "%s%s", path, suffix) < (int)sizeof(name)
                ? path_remove(name)
                : -ENAMETOOLONG;
    return r && r != -ENOENT ? error_set_errno(err, -r, "cannot delete '%s%s'", path, suffix) : 0;
}

// Delete the epoch file last. Without it, the remaining files would look like a user's files.
int disk_files_delete_managed(const char *path, const struct disk_facts *facts, struct error *err)
{
    int r = disk_files_delete(path, facts, err);
    return r ? r : disk_files_delete_side_file(path, ".epoch", err);
}

int disk_files_publish(const char *unfinished, const char *path, struct error *err)
{
    int fd = path_open(unfinished, O_RDONLY | O_CLOEXEC | O_NOFOLLOW, 0);
    int r = 0;
    if (fd < 0)
        r = fd;
    else if (fsync(fd) != 0)
        r = -errno;
    if (fd >= 0)
        close(fd);
    const char *from = "", *to = strrchr(path, '/') + 1;
    auto_close int dir = r ? r : path_open_parent(unfinished, &from);
    r = dir < 0 ? dir : 0;
    // Some file systems, such as NFS, don't support RENAME_NOREPLACE. linkat() never replaces a
    // file either.
    if (!r && renameat2(dir, from, dir, to, RENAME_NOREPLACE) != 0 && errno != EEXIST &&
        linkat(dir, from, dir, to, 0) != 0 && errno != EEXIST)
        r = -errno;
    path_remove(unfinished);
    if (!r)
        r = sync_directory_of(path);
    return r ? error_set_errno(err, -r, "cannot create '%s'", path) : 0;
}
