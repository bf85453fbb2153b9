#include "host/images/work_files.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/bounded_read.h"
#include "base/files/file_range.h"

int work_box_open(const struct image_work *work, struct error *err)
{
    int r = image_remove_tree(work->fd, "box");
    if (!r && mkdirat(work->fd, "box", 0700) != 0)
        r = -errno;
    int box = r ? r : openat(work->fd, "box", O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    if (box < 0)
        return error_set_errno(err, r ? -r : errno, "cannot create a directory in the image store");
    return box;
}

void work_box_close(const struct image_work *work, int box)
{
    close(box);
    image_remove_tree(work->fd, "box");
}

int work_file_create(int dir, const char *name, const void *bytes, size_t length, struct error *err)
{
    int fd = openat(dir, name, O_WRONLY | O_CREAT | O_TRUNC | O_NOFOLLOW | O_CLOEXEC, 0600);
    int r = fd < 0 ? -errno : file_stream_write(fd, bytes, length);
    if (fd >= 0 && close(fd) != 0 && !r)
        r = -errno;
    return r ? error_set_errno(err, -r, "cannot write '%s' in the image directory", name) : 0;
}

int work_file_read(int dir, const char *name, size_t limit, char **text, size_t *length)
{
    struct stat st = {0};
    int flags = dir == AT_FDCWD ? 0 : O_NOFOLLOW;
    auto_close int fd = openat(dir, name, O_RDONLY | O_NONBLOCK | O_CLOEXEC | flags);
    int r = fd < 0 || fstat(fd, &st) != 0 ? -errno : 0;
    if (!r && !S_ISREG(st.st_mode))
        r = -EFBIG;
    *text = NULL;
    if (!r)
        r = bounded_read(fd, limit, text, length);
    return r;
}
