#include "vmm/disks/foreign_file.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/files/confined_path.h"
#include "devices/block/block_image.h"
#include "devices/block/block_overlay.h"
#include "vmm/qcow2/qcow2_chain.h"

static int foreign_file_check(int fd, const char *path, bool writes, struct error *err)
{
    struct error why = {0};
    struct stat st;
    if (fstat(fd, &st) != 0 || !S_ISREG(st.st_mode))
        return error_set(err, EINVAL, "'%s' is not a regular file", path);
    if (block_overlay_find_kind(path, NULL) == BLOCK_OVERLAY_NEEDED)
        return error_set(
            err, ENOTSUP,
            "'%s' is an overlay, not a complete disk. Export it with `ferry disk export` first",
            path);
    const int r = writes ? block_image_claim(fd, path, false, &why)
                         : qcow2_chain_lock_for_reading(fd, path, &why);
    // Other errors mean that the file system has no locks.
    return r == -EAGAIN ? error_set(err, EAGAIN, "%s", why.message) : 0;
}

int foreign_file_open(const char *path, bool writes, struct error *err)
{
    struct stat st;
    // Opening a device can have side effects, and opening a FIFO can block.
    if (stat(path, &st) == 0 && !S_ISREG(st.st_mode))
        return error_set(err, EINVAL, "'%s' is not a regular file", path);
    const int fd =
        path_open(path, (writes ? O_RDWR : O_RDONLY) | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0);
    if (fd < 0)
        return error_set_errno(err, errno, "cannot open '%s'", path);
    const int r = foreign_file_check(fd, path, writes, err);
    if (r)
        close(fd);
    return r ? r : fd;
}
