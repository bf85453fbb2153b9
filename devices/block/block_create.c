#include "devices/block/block_create.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/fs.h>
#include <stdbool.h>
#include <stdio.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/sync_directory.h"
#include "base/units.h"
#include "devices/block/block_image.h"
#include "devices/block/block_overlay.h"
#include "devices/block/overlay_mark.h"

static int block_create_size_of(int fd, const char *path, uint64_t *size, bool *is_file,
                                struct error *err)
{
    struct stat st;
    if (fstat(fd, &st) < 0)
        return error_set_errno(err, errno, "cannot access disk image '%s'", path);
    *size = (uint64_t)st.st_size;
    *is_file = S_ISREG(st.st_mode);
    if (S_ISBLK(st.st_mode) && ioctl(fd, BLKGETSIZE64, size) < 0)
        return error_set_errno(err, errno, "cannot access disk image '%s'", path);
    return 0;
}

static int set_size(int fd, const char *path, uint64_t size, struct error *err)
{
    char text[32];
    if (size <= INT64_MAX && ftruncate(fd, (off_t)size) == 0)
        return 0;
    return error_set_errno(err, size > INT64_MAX ? EFBIG : errno,
                           "cannot resize disk image '%s' to %s", path,
                           units_format_size(size, text, sizeof(text)));
}

static int block_create_mark(int fd, const char *path, uint64_t size, const struct uuid *id,
                             struct error *err)
{
    const int r = overlay_mark_write(fd, size, id);
    return r ? error_set_errno(err, -r, "cannot resize disk image '%s'", path) : 0;
}

int block_create_grow(const char *path, uint64_t size, struct error *err)
{
    uint64_t current = 0;
    bool is_file = false;
    struct uuid id;
    auto_close int fd = block_image_open(path, &(struct block_file_config){0}, err);
    int r = fd < 0 ? fd : block_create_size_of(fd, path, &current, &is_file, err);
    if (r < 0 || size <= current)
        return r;
    if (!is_file)
        return error_set(err, EINVAL,
                         "cannot grow disk '%s' to the requested size: not a regular file", path);
    r = block_overlay_has_map(path) ? block_overlay_check(path, size, err) : 0;
    if (!r)
        r = block_image_claim(fd, path, false, err);
    if (!r) // the lock's previous holder may have grown the image
        r = block_create_size_of(fd, path, &current, &is_file, err);
    if (r || size <= current)
        return r;
    if (overlay_mark_read(fd, &id))
        return block_create_mark(fd, path, size, &id, err);
    r = set_size(fd, path, size, err);
    if (r || fdatasync(fd) == 0)
        return r;
    r = error_set_errno(err, errno, "cannot flush disk '%s'", path);
    set_size(fd, path, current, NULL);
    return r;
}

// Lets the new image share the contents of its base where the file system can do that. Otherwise it
// gets only the changes. The map is complete before the image has its name, so an image without a
// map is never taken for one that needs no base.
static int begin_as(int fd, const char *path, int base_fd, const char *base, uint64_t size,
                    bool marks, struct error *err)
{
    uint64_t base_size = 0;
    bool is_file = false;
    int r = block_create_size_of(base_fd, base, &base_size, &is_file, err);
    if (r < 0)
        return r;
    if (size && size < base_size)
        return error_set(err, EINVAL,
                         "disk image '%s' must be at least as large as its backing file '%s'", path,
                         base);
    bool copied = ioctl(fd, FICLONE, base_fd) == 0;
    if (size < base_size)
        size = base_size + (512 - base_size % 512) % 512;
    r = set_size(fd, path, size, err);
    if (r || copied)
        return r ? r : block_overlay_create_map(path, base_fd, size, NULL, NULL, err);
    struct uuid id;
    r = uuid_generate_random(&id);
    if (r == 0 && size >= 512)
        r = block_overlay_write_warning(fd);
    if (r)
        return error_set_errno(err, -r, "cannot create disk image '%s'", path);
    r = marks ? block_create_mark(fd, path, size, &id, err) : 0;
    return r ? r : block_overlay_create_map(path, base_fd, size, base, marks ? &id : NULL, err);
}

// Fills the new, empty file `fd`.
static int block_create_fill(int fd, const char *path, const char *base, uint64_t size, bool marks,
                             struct error *err)
{
    const struct block_file_config read_only = {.read_only = true};
    char map[PATH_MAX];
    struct stat st;
    if (block_overlay_map_path(path, map) == 0 && stat(map, &st) == 0 && st.st_size &&
        block_overlay_find_kind(path, NULL) < 0)
        return error_set(err, EEXIST,
                         "cannot create disk image '%s': ferry needs '%s' for metadata, but that "
                         "file already exists. Move it first",
                         path, map);
    if (!base) { // after a crash, there may be a map without an image
        const int r = block_overlay_map_path(path, map) == 0 ? path_remove(map) : 0;
        if (r && r != -ENOENT)
            return error_set_errno(err, -r, "cannot remove '%s'", map);
        return set_size(fd, path, size, err);
    }
    int kind = block_overlay_find_kind(base, err);
    if (kind < 0)
        return kind;
    if (kind == BLOCK_OVERLAY_NEEDED)
        return error_set(err, EINVAL, "cannot use '%s' as a backing file because it's an overlay",
                         base);
    auto_close int base_fd = block_image_open(base, &read_only, err);
    if (base_fd < 0)
        return base_fd;
    int r = block_image_lock(base_fd, base, true, err);
    if (r == 0)
        r = begin_as(fd, path, base_fd, base, size, marks, err);
    return r;
}

// Fills the new image `fd` and gives it its name.
static int block_create_finish(int fd, const char *unfinished, const char *path, const char *base,
                               uint64_t size, bool marks, struct error *err)
{
    int r = ftruncate(fd, 0) < 0 ? error_set_errno(err, errno, "cannot truncate '%s'", unfinished)
                                 : block_create_fill(fd, path, base, size, marks, err);
    if (r < 0)
        return r;
    r = fsync(fd) < 0 ? -errno : path_rename(unfinished, path);
    if (!r)
        r = sync_directory_of(path);
    return r < 0 ? error_set_errno(err, -r, "cannot create disk image '%s'", path) : 0;
}

// Writes the image under another name and renames it, so that it is never seen half done. The lock
// of that file excludes other processes that create the same image.
static int create(const char *path, const char *base, uint64_t size, bool marks, struct error *err)
{
    char unfinished[PATH_MAX];
    if (snprintf(unfinished, sizeof(unfinished), "%s.ferry-new", path) >= (int)sizeof(unfinished))
        return error_set(err, ENAMETOOLONG, "disk image path '%s' is too long", path);
    auto_close int fd =
        path_open(unfinished, O_RDWR | O_CREAT | O_CLOEXEC | O_NOFOLLOW | O_NOCTTY, 0600);
    if (fd < 0)
        return error_set_errno(err, -fd, "cannot create disk image '%s'", path);
    int r = block_image_lock(fd, unfinished, false, err);
    bool create = r == 0 && access(path, F_OK) != 0; // else another process was faster
    if (create) {
        r = block_create_finish(fd, unfinished, path, base, size, marks, err);
        if (r < 0)
            path_remove(unfinished);
    }
    return r == 0 ? create : r;
}

int block_create_new(const char *path, const char *base, uint64_t size, bool marks,
                     struct error *err)
{
    struct stat st;
    int r = lstat(path, &st) == 0 ? 0 : create(path, base, size, marks, err);
    return r ? r : error_set(err, EEXIST, "disk '%s' already exists", path);
}

int block_create(const char *path, const char *base, uint64_t size, bool marks, struct error *err)
{
    int fd = path_open(path, O_RDWR | O_CLOEXEC | O_NOCTTY, 0);
    if (fd == -ENOENT)
        return size || base ? create(path, base, size, marks, err) : 0;
    if (fd < 0)
        return error_set_errno(err, -fd, "cannot open disk image '%s' for writing", path);
    close(fd);
    return size ? block_create_grow(path, size, err) : 0;
}
