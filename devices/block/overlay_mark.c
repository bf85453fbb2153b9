#include "devices/block/overlay_mark.h"

#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <sys/uio.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/file_range.h"
#include "base/text/shell.h"
#include "devices/block/block_image.h"
#include "devices/block/block_map.h"

enum { SECTOR = 512, PAGE = 4096, SEARCH_STEP = 64 << 10 };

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

// Returns the offset of the mark with this ID if only zeros lie between the mark and `end`.
// Otherwise returns -ENODATA, or another -errno if the file can't be read.
static int64_t overlay_mark_find(int fd, uint64_t end, const struct uuid *id)
{
    struct overlay_mark sector[SECTOR / OVERLAY_MARK_SIZE] = {blank};
    sector[0].id = *id;
    for (end = roundup(end, SECTOR); end;) {
        uint8_t bytes[SEARCH_STEP] = {0};
        for (uint64_t n = SEARCH_STEP; n <= end && file_range_is_hole(fd, n, end - n); n *= 2)
            end -= n;
        const uint64_t start = end - MIN(end, SEARCH_STEP);
        const ssize_t length = file_range_read(fd, bytes, end - start, start);
        if (length < 0)
            return length;
        while (end > start) {
            end -= SECTOR;
            if (!bytes_are_zero(bytes + (end - start), SECTOR))
                return memcmp(bytes + (end - start), sector, SECTOR) ? -ENODATA : (int64_t)end;
        }
    }
    return -ENODATA;
}

// fdatasync() would also wait for all that the guest has written.
static int overlay_mark_put(int fd, const void *mark, size_t length, uint64_t offset)
{
    const struct iovec bytes = {(void *)mark, length};
    const ssize_t written = pwritev2(fd, &bytes, 1, (off_t)offset, RWF_DSYNC);
    if (written < 0)
        return -errno;
    return (size_t)written == length ? 0 : -ENOSPC;
}

// Padding follows the new mark until the old one is erased. After a crash, the image therefore
// looks as if another program had grown it, and overlay_mark_check() finishes the job.
static int overlay_mark_move(int fd, uint64_t file_size, uint64_t size, const struct uuid *id)
{
    struct overlay_mark padded[2] = {blank};
    padded[0].id = *id;
    const int64_t old = overlay_mark_find(fd, MIN(file_size, size), id);
    if (old < 0 && old != -ENODATA)
        return (int)old;
    int r = overlay_mark_put(fd, padded, sizeof(padded), size);
    if (!r && old >= 0)
        r = overlay_mark_put(fd, &padded[1], OVERLAY_MARK_SIZE, (uint64_t)old);
    if (r)
        return r;
    return ftruncate(fd, (off_t)size + OVERLAY_MARK_SIZE) == 0 ? 0 : -errno;
}

int overlay_mark_write(int fd, uint64_t size, const struct uuid *id)
{
    struct stat st;
    const int flags = fcntl(fd, F_GETFL);
    if (flags < 0 || fstat(fd, &st) != 0)
        return -errno;
    if ((uint64_t)st.st_size == size + OVERLAY_MARK_SIZE &&
        overlay_mark_read(fd, &(struct uuid){0}))
        return 0;
    // Direct I/O can't write a part of a sector. Other requests may use the cache for that moment.
    if (fcntl(fd, F_SETFL, flags & ~O_DIRECT) != 0)
        return -errno;
    const int r = overlay_mark_move(fd, (uint64_t)st.st_size, size, id);
    fcntl(fd, F_SETFL, flags);
    return r;
}

// Moves the mark to the end of an image that has grown, or explains that the mark is missing.
static int overlay_mark_recover(int reading, const char *path, const struct block_map_header *map,
                                struct error *err)
{
    const off_t end = lseek(reading, 0, SEEK_END);
    const int64_t found = end < 0 ? -errno : overlay_mark_find(reading, (uint64_t)end, &map->id);
    if (found == -ENODATA)
        return error_set(err, ENODATA,
                         "overlay '%s' was truncated or replaced by another program. If you "
                         "deliberately replaced it with a standalone image, delete its .map file. "
                         "If not, keep the .map file and restore a snapshot or backup. To salvage "
                         "what's left, run: ferry disk export --salvage %s recovered.img",
                         path, shell_plain_or(path, "FILE"));
    if (found < 0)
        return error_set_errno(err, (int)-found, "cannot read '%s'", path);
    const uint64_t size = overlay_disk_size((uint64_t)end);
    auto_close int fd = block_image_open(path, &(struct block_file_config){0}, err);
    const int locked = fd < 0 ? fd : block_image_claim(fd, path, false, err);
    if (locked == -EAGAIN)
        return error_set(err, EAGAIN,
                         "disk image '%s' was resized outside ferry while in use. To accept the "
                         "new size, run: ferry set NAME --disk ID,size=auto",
                         path);
    if (locked || block_map_check_size(map, path, size, err))
        return error_prefix(err, "cannot apply the overlay's new size");
    // Another process may have grown the image again before this one acquired the lock.
    const bool is_unchanged = overlay_disk_size((uint64_t)lseek(fd, 0, SEEK_END)) == size;
    const int r = is_unchanged ? overlay_mark_write(fd, size, &map->id) : -EAGAIN;
    return r ? error_set_errno(err, -r, "cannot apply the new size of '%s'", path) : 0;
}

int overlay_mark_check(const char *path, const struct block_map_header *map, struct error *err)
{
    struct uuid id;
    auto_close int fd = path_open(path, O_RDONLY | O_CLOEXEC | O_NOCTTY | O_NONBLOCK, 0);
    const bool is_marked = overlay_mark_read(fd, &id);
    if (is_marked && !uuid_equal(&id, &map->id))
        return error_set(err, ESTALE,
                         "map file '%s.map' was created for a different disk image. Replace it "
                         "with the one for '%s'",
                         path, path);
    // The code that uses the image reports a missing file.
    if (fd < 0 || is_marked || !map->has_mark)
        return 0;
    return overlay_mark_recover(fd, path, map, err);
}
