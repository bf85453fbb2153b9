#include "host/machines/running_disks.h"

#include <fcntl.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "devices/block/block_image.h"
#include "devices/block/block_nbd.h"

// Whether the disk is a regular file of this host that no process has locked.
static bool running_disks_is_unlocked(const struct disk_config *disk)
{
    char holder[80];
    struct stat st;
    if (block_nbd_is_address(disk->path))
        return false;
    auto_close int fd = path_open(disk->path, O_RDONLY | O_NONBLOCK | O_CLOEXEC, 0);
    if (fd < 0 || fstat(fd, &st) != 0 || !S_ISREG(st.st_mode))
        return false;
    return !block_image_holder(fd, disk->read_only, holder, sizeof(holder));
}

int running_disks_check_same_files(const struct machine_config *running, struct error *err)
{
    for (unsigned i = 0; i < running->disk_count; i++) {
        const struct disk_config *disk = &running->disks[i];
        if (!disk->read_only && running_disks_is_unlocked(disk))
            return error_set(err, ESTALE,
                             "'%s' is no longer the file that the machine writes to: put that file "
                             "back, or give its data up by stopping the machine",
                             disk->path);
    }
    return 0;
}
