#include "host/snapshots/saved_changes.h"

#include <fcntl.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "host/machines/machine_client.h"
#include "host/snapshots/snapshots_internal.h"
#include "vmm/disks/change_file.h"

// A cluster's directory is beside the first disk that the machine writes to, unless that is a block
// device.
static void saved_changes_make_directory(const struct snapshot_home *home)
{
    struct stat st;
    for (unsigned i = 0; i < home->config->disk_count; i++) {
        const struct disk_config *disk = &home->config->disks[i];
        if (disk->read_only || disk->path[0] != '/')
            continue;
        if (stat(disk->path, &st) != 0 || S_ISREG(st.st_mode))
            path_make_directory(home->directory, 0700);
        return;
    }
}

int saved_changes_open(const struct snapshot_home *home, bool create)
{
    const int flags = O_RDWR | O_NOFOLLOW | O_NONBLOCK | O_NOCTTY | O_CLOEXEC;
    char path[PATH_MAX];
    struct stat st;
    if (home->directory && !*home->directory)
        return -ENOENT;
    int r = snapshots_path(home, CHANGE_FILE_NAME, path, NULL);
    if (r)
        return r;
    if (create && home->directory)
        saved_changes_make_directory(home);
    int fd = create ? path_open(path, flags | O_CREAT, 0600) : path_open(path, flags, 0);
    if (fd < 0 || (fstat(fd, &st) == 0 && S_ISREG(st.st_mode)))
        return fd;
    close(fd);
    return -EPERM;
}

void saved_changes_pass(const struct snapshot_home *home, struct control_client *machine)
{
    auto_close int fd = saved_changes_open(home, true);
    if (fd >= 0)
        control_client_call(machine, "changes.keep", json_pack("{s:{s:i}}", "file", "fd", 0), &fd,
                            1, ACCESS_TIMEOUT_MS, NULL, &(struct error){0});
}
