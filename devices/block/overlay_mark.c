#include "devices/block/overlay_mark.h"

#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/uio.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "devices/block/block_map.h"

enum { PAGE = 4096 };

struct overlay_mark {
    char text[48];
    struct uuid id;
};
_Static_assert(sizeof(struct overlay_mark) == OVERLAY_MARK_SIZE, "the mark has no padding");
static const struct overlay_mark blank = {.text = "ferry overlay: only part of a disk\n"};

bool overlay_mark_read(int fd, struct uuid *id)
{
    _Alignas(PAGE) uint8_t page[PAGE]; // aligned for O_DIRECT
    struct stat st;
    if (fstat(fd, &st) != 0 || !S_ISREG(st.st_mode) || st.st_size % 512 != OVERLAY_MARK_SIZE)
        return false;
    const off_t length = st.st_size % PAGE;
    const uint8_t *mark = page + length - OVERLAY_MARK_SIZE;
    if (pread(fd, page, sizeof(page), st.st_size - length) != length ||
        memcmp(mark, blank.text, sizeof(blank.text)) != 0)
        return false;
    memcpy(id, mark + sizeof(blank.text), sizeof(*id));
    return true;
}

bool overlay_mark_exists(const char *path)
{
    struct uuid id;
    struct stat st;
    // Opening a device can have side effects.
    if (stat(path, &st) != 0 || st.st_size % 512 != OVERLAY_MARK_SIZE)
        return false;
    auto_close int fd = path_open(path, O_RDONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0);
    return overlay_mark_read(fd, &id);
}

uint64_t overlay_mark_subtract(const char *path, uint64_t file_size)
{
    return overlay_mark_exists(path) ? overlay_disk_size(file_size) : file_size;
}

// fdatasync() would also wait for all that the guest has written.
static int overlay_mark_put(int fd, const struct overlay_mark *mark, uint64_t offset)
{
    const struct iovec bytes = {(void *)mark, sizeof(*mark)};
    const ssize_t written = pwritev2(fd, &bytes, 1, (off_t)offset, RWF_DSYNC);
    if (written < 0)
        return -errno;
    return written == sizeof(*mark) ? 0 : -ENOSPC;
}

int overlay_mark_write(int fd, uint64_t size, const struct uuid *id)
{
    struct overlay_mark mark = blank;
    struct uuid old_id;
    struct stat st;
    const int flags = fcntl(fd, F_GETFL);
    // Direct I/O can't write a part of a sector. Other requests may use the cache for that moment.
    if (flags < 0 || fstat(fd, &st) != 0 || fcntl(fd, F_SETFL, flags & ~O_DIRECT) != 0)
        return -errno;
    const uint64_t old_size = overlay_disk_size((uint64_t)st.st_size);
    const bool has_old = old_size < size && overlay_mark_read(fd, &old_id);
    mark.id = *id;
    int r = overlay_mark_put(fd, &mark, size);
    if (!r && has_old)
        r = overlay_mark_put(fd, &(struct overlay_mark){0}, old_size);
    fcntl(fd, F_SETFL, flags);
    return r;
}

int overlay_mark_check(const char *path, const struct block_map_header *map, struct error *err)
{
    struct uuid id;
    auto_close int fd = path_open(path, O_RDONLY | O_CLOEXEC | O_NOCTTY | O_NONBLOCK, 0);
    const bool is_marked = overlay_mark_read(fd, &id);
    if (is_marked && !uuid_equal(&id, &map->id))
        return error_set(err, ESTALE,
                         "disk image '%s' has the changes of another disk than its map: put the "
                         "map of that disk at '%s.map'",
                         path, path);
    // The code that uses the image reports a missing file.
    if (fd < 0 || is_marked || !map->has_mark)
        return 0;
    return error_set(err, ESTALE,
                     "another program has replaced or resized the overlay '%s', so its map is no "
                     "longer valid: undo that. If the file is a whole disk now, delete '%s.map', "
                     "and attach the file without a base",
                     path, path);
}
