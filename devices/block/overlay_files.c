// The files of an overlay by name: what they are, and whether they belong together.
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/file_range.h"
#include "base/files/sync_directory.h"
#include "devices/block/block_base.h"
#include "devices/block/block_image.h"
#include "devices/block/block_map.h"
#include "devices/block/block_overlay.h"
#include "devices/block/overlay_mark.h"

int block_overlay_map_path(const char *path, char out[PATH_MAX])
{
    return snprintf(out, PATH_MAX, "%s.map", path) < PATH_MAX ? 0 : -ENAMETOOLONG;
}

int block_overlay_create_map(const char *path, int base_fd, uint64_t size, const char *base,
                             const struct uuid *mark, struct error *err)
{
    char name[PATH_MAX];
    struct block_map_header header = {.kind = base ? BLOCK_MAP_OVERLAY : BLOCK_MAP_COPY,
                                      .block_size = block_map_choose_block_size(size),
                                      .has_mark = mark != NULL,
                                      .point = "base"};
    int r = block_overlay_map_path(path, name);
    if (mark)
        header.id = *mark;
    else if (r == 0)
        r = uuid_generate_random(&header.id);
    if (r < 0)
        return error_set_errno(err, -r, "cannot access disk image '%s'", path);
    r = block_base_describe(base_fd, base, &header, err);
    if (r < 0)
        return r;
    // After a crash, there may be a map without an image.
    r = path_remove(name);
    if (r && r != -ENOENT)
        return error_set_errno(err, -r, "cannot remove '%s'", name);
    int fd = path_open(name, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC | O_NOFOLLOW | O_NOCTTY, 0600);
    r = fd < 0 ? fd : block_map_write_header(fd, &header);
    cleanup_close(&fd);
    if (r == 0)
        r = sync_directory_of(name);
    return r < 0 ? error_set_errno(err, -r, "cannot create '%s'", name) : 0;
}

int block_overlay_write_warning(int fd)
{
    // The numbers of qcow2 are big-endian. qemu-img prints the name of the feature.
    static const struct {
        uint8_t header[104], extension[10];
        char feature[46];
    } warning = {
        .header = {'Q', 'F', 'I', 0xfb, [7] = 3 /* version */, [23] = 12 /* cluster bits */,
                   [72] = 0x80 /* incompatible feature 63 */, [99] = 4 /* refcount order */,
                   [103] = sizeof(warning.header)},
        .extension = {0x68, 0x03, 0xf8, 0x57 /* names of features */, [7] = 48, [9] = 63},
        .feature = "only part of a disk: use ferry disk export",
    };
    return file_range_write(fd, &warning, sizeof(warning), 0);
}

bool block_overlay_has_map(const char *path)
{
    char name[PATH_MAX], start[sizeof(BLOCK_MAP_MAGIC) - 1];
    if (block_overlay_map_path(path, name) != 0)
        return false;
    auto_close int fd = path_open(name, O_RDONLY | O_CLOEXEC | O_NOCTTY | O_NONBLOCK, 0);
    const ssize_t length = file_range_read(fd, start, sizeof(start), 0);
    return length == 0 ||
           (length == sizeof(start) && memcmp(start, BLOCK_MAP_MAGIC, sizeof(start)) == 0) ||
           (length > 0 && overlay_mark_exists(path));
}

int block_overlay_read_map(const char *path, struct block_map_header *header, struct error *err)
{
    char name[PATH_MAX];
    *header = (struct block_map_header){0};
    auto_close int fd = block_overlay_map_path(path, name)
                            ?: path_open(name, O_RDONLY | O_CLOEXEC | O_NOCTTY | O_NONBLOCK, 0);
    return fd < 0 ? error_set_errno(err, -fd, "cannot open '%s.map'", path)
                  : block_map_read_header(fd, name, header, err);
}

int block_overlay_find_kind(const char *path, struct error *err)
{
    struct block_map_header header;
    struct error why = {0};
    if (overlay_mark_exists(path))
        return BLOCK_OVERLAY_NEEDED;
    const int r = block_overlay_read_map(path, &header, &why);
    if (r == -ENOENT || r == -ENOTDIR)
        return BLOCK_OVERLAY_NONE;
    if (r < 0)
        return error_set(err, -r, "%s", why.message);
    return header.kind == BLOCK_MAP_COPY ? BLOCK_OVERLAY_COPY : BLOCK_OVERLAY_NEEDED;
}

int block_overlay_check(const char *path, uint64_t size, struct error *err)
{
    struct block_map_header header;
    int r = block_overlay_read_map(path, &header, err);
    if (!r)
        r = block_map_check_size(&header, path, size, err);
    return r ? r : overlay_mark_check(path, &header, err);
}

int block_overlay_check_base(const char *path, const char *base, struct error *err)
{
    struct block_map_header header;
    if (!base || !base[0])
        return 0;
    const int r = block_overlay_read_map(path, &header, err);
    if (r || header.kind == BLOCK_MAP_COPY)
        return r;
    auto_close int fd =
        block_overlay_open_base(path, base, &header, &(struct block_file_config){0}, err);
    return fd < 0 ? fd : 0;
}

// Reads the file's first block of data. The page cache would hide a failed drive, so this does
// nothing if the file system doesn't support direct I/O.
static int overlay_files_read_sample(const char *path, struct error *err)
{
    _Alignas(BLOCK_MAP_SMALLEST_BLOCK) uint8_t block[BLOCK_MAP_SMALLEST_BLOCK];
    auto_close int fd = path_open(path, O_RDONLY | O_DIRECT | O_CLOEXEC | O_NOCTTY | O_NONBLOCK, 0);
    int r = MIN(fd, 0);
    if (!r) {
        const uint64_t at = file_range_skip_hole(fd, 0, (uint64_t)lseek(fd, 0, SEEK_END));
        r = pread(fd, block, sizeof(block), (off_t)(at - at % sizeof(block))) < 0 ? -errno : 0;
    }
    return !r || r == -EINVAL ? 0 : error_set_errno(err, -r, "cannot read '%s'", path);
}

int block_overlay_check_files(const char *path, const char *base, bool samples, struct error *err)
{
    int r = block_overlay_check_base(path, base, err);
    if (!r && samples && base[0] && block_overlay_find_kind(path, NULL) == BLOCK_OVERLAY_NEEDED)
        r = overlay_files_read_sample(base, err);
    return r || !samples ? r : overlay_files_read_sample(path, err);
}

int block_overlay_refuse_alone(const char *path, struct error *err)
{
    if (!block_overlay_has_map(path))
        return error_set(
            err, EINVAL,
            "disk image '%s' is incomplete because it was copied from an overlay, which holds only "
            "part of a disk. To create a full copy, run `ferry disk export` on the original",
            path);
    return error_set(err, EINVAL,
                     "disk image '%s' is an overlay. Specify its backing file with ',base=IMAGE'",
                     path);
}

int block_overlay_open_base(const char *path, const char *base, struct block_map_header *map,
                            const struct block_file_config *config, struct error *err)
{
    // Through the page cache even with cache=none: machines with the same base share it there.
    const struct block_file_config read_only = {.read_only = true};
    int kind = block_overlay_find_kind(base, err);
    if (kind < 0)
        return kind;
    if (kind == BLOCK_OVERLAY_NEEDED)
        return error_set(
            err, EINVAL,
            "backing file '%s' for disk '%s' is itself an overlay, which isn't supported", base,
            path);
    int fd = block_image_open(base, &read_only, err);
    if (fd < 0)
        return fd;
    int r = block_image_lock(fd, base, true, err);
    if (r == 0)
        r = block_base_check(fd, base, path, map, err);
    if (r == 0)
        return fd;
    close(fd);
    return r;
}

int block_overlay_open(const char *path, const char *base, const struct block_file_config *config,
                       struct block_files *files, struct error *err)
{
    char name[PATH_MAX];
    struct block_map_header header;
    const struct block_file_config plain = {.read_only = config->read_only};
    int r = block_overlay_map_path(path, name);
    if (r < 0)
        return error_set_errno(err, -r, "cannot access disk image '%s'", path);
    int map_fd = block_image_open(name, &plain, err);
    if (map_fd < 0)
        return map_fd;
    r = block_map_read_header(map_fd, name, &header, err);
    if (r == 0)
        r = overlay_mark_check(path, &header, err);
    if (r == 0 && header.kind != BLOCK_MAP_OVERLAY)
        r = error_set(err, EINVAL, "disk image '%s' is standalone and doesn't need a backing file",
                      path);
    int base_fd = r == 0 ? block_overlay_open_base(path, base, &header, config, err) : r;
    if (base_fd < 0) {
        close(map_fd);
        return base_fd;
    }
    if (!config->read_only) // after a failure, the next start reads the base again
        block_map_update_digest(map_fd, &header.base_digest);
    files->fds[BLOCK_IN_BASE] = base_fd;
    files->fds[BLOCK_IN_MAP] = map_fd;
    return 0;
}
