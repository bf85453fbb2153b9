#include "migrate/snapshot/snapshot_disks.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/falloc.h>
#include <linux/fs.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/bytes.h"
#include "devices/block/block_map.h"
#include "vmm/machine_migration.h"

enum { PIECE = 1 << 20 }; // bytes that are read at once

static int snapshot_disks_fail(const struct snapshot_file_copy *file, int code, struct error *err)
{
    if (code == -ESTALE)
        return error_set(err, EBUSY, "'%s' got another size during the snapshot: try it again",
                         file->path);
    return error_set_errno(err, -code, "copying '%s' for the snapshot", file->path);
}

// ---- begin and end ----

// An overlay gets whole clusters, also where the guest has written only a part.
static int find_unit(struct snapshot_file_copy *file, int map_fd, struct error *err)
{
    struct block_map_header header;
    int r = map_fd < 0 ? 0 : block_map_read_header(map_fd, file->path, &header, err);
    file->unit = map_fd < 0 || r ? BLOCK_CHANGES_CLUSTER : header.cluster_size;
    return r;
}

static int snapshot_disks_begin_file(struct machine *machine, struct snapshot_file_copy *file,
                                     struct error *err)
{
    int map_fd;
    file->from = machine_find_file(machine, file->path, &file->disk, &map_fd);
    if (file->from < 0)
        return error_set(err, ENOENT, "the machine doesn't write to '%s'", file->path);
    int r = machine_file_fingerprint(file->from, &file->size, &file->changed_ns);
    if (r == 0 && ftruncate(file->fd, (off_t)file->size) < 0)
        r = -errno;
    if (r < 0)
        return snapshot_disks_fail(file, r, err);
    if (file->disk < 0 || ioctl(file->fd, FICLONE, file->from) == 0)
        return 0;
    r = block_changes_init(&file->changes, file->size);
    if (r < 0)
        return snapshot_disks_fail(file, r, err);
    file->is_tracked = true;
    return find_unit(file, map_fd, err);
}

int snapshot_disks_begin(struct snapshot_disks *d, struct machine *machine, struct error *err)
{
    d->machine = machine;
    int r = posix_memalign((void **)&d->buffer, GUEST_PAGE_SIZE, PIECE);
    if (r > 0)
        return error_set_errno(err, r, "preparing to copy the machine's disks");
    for (unsigned i = 0; i < d->count && r == 0; i++)
        r = snapshot_disks_begin_file(machine, &d->files[i], err);
    if (r == 0)
        snapshot_disks_limit(d, 0);
    return r;
}

void snapshot_disks_limit(struct snapshot_disks *d, uint64_t bytes_per_second)
{
    for (unsigned i = 0; i < d->count; i++)
        if (d->files[i].is_tracked)
            machine_disk_track(d->machine, (unsigned)d->files[i].disk, &d->files[i].changes,
                               bytes_per_second / d->count);
}

void snapshot_disks_end(struct snapshot_disks *d)
{
    for (unsigned i = 0; i < d->count; i++) {
        struct snapshot_file_copy *file = &d->files[i];
        if (file->is_tracked)
            machine_disk_track(d->machine, (unsigned)file->disk, NULL, 0);
        file->is_tracked = false;
        block_changes_free(&file->changes);
        if (file->fd >= 0)
            close(file->fd);
        file->fd = -1;
        free(file->path);
        file->path = NULL;
    }
    free(d->buffer);
    d->buffer = NULL;
}

// ---- copying ----

static int snapshot_disks_copy(struct snapshot_disks *d, struct snapshot_output *output,
                               const struct snapshot_file_copy *file, uint64_t offset, uint64_t end)
{
    int r = 0;
    end = end < file->size ? end : file->size;
    while (offset < end && r == 0) {
        size_t length = end - offset < PIECE ? (size_t)(end - offset) : PIECE;
        r = machine_file_read(file->from, d->buffer, length, offset);
        if (r == 0 && bytes_are_zero(d->buffer, length))
            r = fallocate(file->fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, (off_t)offset,
                          (off_t)length) < 0
                    ? -errno
                    : 0;
        else if (r == 0)
            r = snapshot_output_write(output, file->fd, d->buffer, length, offset);
        offset += length;
    }
    return r;
}

// Copies all that isn't a hole.
static int copy_data(struct snapshot_disks *d, struct snapshot_output *output,
                     const struct snapshot_file_copy *file)
{
    int r = 0;
    for (off_t data = 0, hole; r == 0 && (data = lseek(file->from, data, SEEK_DATA)) >= 0;
         data = hole) {
        hole = lseek(file->from, data, SEEK_HOLE);
        if (hole <= data) // the file was cut off meanwhile
            return -ESTALE;
        r = snapshot_disks_copy(d, output, file, (uint64_t)data / GUEST_PAGE_SIZE * GUEST_PAGE_SIZE,
                                (uint64_t)hole);
    }
    return r;
}

// Copies what is marked, and takes the marks.
static int copy_changes(struct snapshot_disks *d, struct snapshot_output *output,
                        struct snapshot_file_copy *file)
{
    int r = 0;
    for (uint64_t word = 0; word < file->changes.word_count && r == 0; word++) {
        uint64_t done = 0; // everything before it was copied since the marks were taken
        uint64_t marks = block_changes_take(&file->changes, word);
        for (; marks && r == 0; marks &= marks - 1) {
            uint64_t at = word * BLOCK_CHANGES_WORD +
                          (uint64_t)__builtin_ctzll(marks) * BLOCK_CHANGES_CLUSTER;
            uint64_t begin = at / file->unit * file->unit;
            uint64_t end = begin + file->unit;
            if (end > done)
                r = snapshot_disks_copy(d, output, file, begin, end);
            done = end;
        }
    }
    return r;
}

int snapshot_disks_round(struct snapshot_disks *d, struct snapshot_output *output, bool first,
                         struct error *err)
{
    for (unsigned i = 0; i < d->count; i++) {
        struct snapshot_file_copy *file = &d->files[i];
        int r = !file->is_tracked ? 0
                : first           ? copy_data(d, output, file)
                                  : copy_changes(d, output, file);
        if (r < 0)
            return snapshot_disks_fail(file, r, err);
    }
    return 0;
}

uint64_t snapshot_disks_left(const struct snapshot_disks *d)
{
    uint64_t bytes = 0;
    for (unsigned i = 0; i < d->count; i++)
        if (d->files[i].is_tracked)
            bytes += block_changes_bytes(&d->files[i].changes);
    return bytes;
}

int snapshot_disks_sync(struct snapshot_disks *d, struct error *err)
{
    for (unsigned i = 0; i < d->count; i++)
        if (fdatasync(d->files[i].fd) < 0 || fdatasync(d->files[i].from) < 0)
            return snapshot_disks_fail(&d->files[i], -errno, err);
    return 0;
}

static int snapshot_disks_finish_file(struct snapshot_disks *d, struct snapshot_output *output,
                                      struct snapshot_file_copy *file)
{
    uint64_t size = file->size;
    int r = machine_file_fingerprint(file->from, &file->size, &file->changed_ns);
    if (r == 0 && file->size != size)
        return -ESTALE;
    if (r < 0)
        return r;
    if (file->is_tracked)
        return copy_changes(d, output, file);
    if (file->disk >= 0)
        return ioctl(file->fd, FICLONE, file->from) < 0 ? -errno : 0;
    return copy_data(d, output, file);
}

int snapshot_disks_finish(struct snapshot_disks *d, struct snapshot_output *output,
                          struct error *err)
{
    for (unsigned i = 0; i < d->count; i++) {
        int r = snapshot_disks_finish_file(d, output, &d->files[i]);
        if (r < 0)
            return snapshot_disks_fail(&d->files[i], r, err);
    }
    return 0;
}
