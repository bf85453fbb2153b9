#include "migrate/snapshot/snapshot_disks.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/fs.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/files/file_range.h"
#include "devices/block/overlay_mark.h"
#include "vmm/disks/machine_changes.h"
#include "vmm/machine_migration.h"

enum { PIECE = 1 << 20 }; // bytes that are read at a time

static int snapshot_disks_fail(const struct snapshot_file_copy *file, int code, struct error *err)
{
    if (code == -ESTALE)
        return error_set(err, EBUSY, "'%s' was resized during the snapshot. Try again", file->path);
    if (code == -ENOBUFS)
        return error_refuse(err, "too-large", ENOBUFS,
                            "the remaining changes don't fit in the buffer");
    return error_set_errno(err, -code, "cannot copy '%s' for the snapshot", file->path);
}

// ---- begin and end ----

// An overlay gets whole blocks, also where the guest has written only a part.
static int find_unit(struct snapshot_file_copy *file, int map_fd, struct error *err)
{
    struct block_map_header header;
    int r = map_fd < 0 ? 0 : block_map_read_header(map_fd, file->path, &header, err);
    file->unit = map_fd < 0 || r ? DIRTY_BLOCK_SIZE : header.block_size;
    return r;
}

// A layer starts with the changes since its point. A whole copy needs no earlier changes.
static int snapshot_disks_track(struct snapshot_disks *d, struct snapshot_file_copy *file,
                                struct error *err)
{
    const struct change_map *map = machine_changes_get(d->machine, (unsigned)file->disk, err);
    if (!map)
        return -err->code;
    const uint32_t since = change_map_find(map, file->point);
    if (file->map_fd >= 0 && !since)
        return error_set(err, EBUSY, "'%s' was resized or replaced during the copy", file->path);
    if (d->is_replica && machine_changes_follow(d->machine, (unsigned)file->disk, err))
        return -err->code;
    file->changes = calloc(1, sizeof(*file->changes));
    if (!file->changes || block_changes_init(file->changes, file->size) < 0) {
        free(file->changes);
        file->changes = NULL;
        return snapshot_disks_fail(file, -ENOMEM, err);
    }
    // In this order, so that no write falls between the two.
    machine_disk_track(d->machine, (unsigned)file->disk, file->changes, 0);
    if (since && d->is_replica) {
        struct block_changes *blocks = change_map_collect_blocks(map, since, false);
        for (uint64_t i = 0; (i = block_changes_next(blocks, i)) < blocks->word_count; i++)
            block_changes_mark_word(file->changes, i, blocks->words[i]);
    } else if (since) {
        change_map_collect(map, since, file->changes);
    }
    return 0;
}

// Reads the size and the time of the original, which may be a block device. A snapshot keeps an
// overlay's mark, and a backup only has the disk's contents.
static int snapshot_disks_measure(const struct snapshot_disks *d, struct snapshot_file_copy *file)
{
    int r = machine_file_fingerprint(file->from, &file->size, &file->changed_ns);
    off_t end = lseek(file->from, 0, SEEK_END);
    file->size =
        file->is_served ? machine_disk_size(d->machine, (unsigned)file->disk) : (uint64_t)end;
    if (d->buffer_limit && file->is_overlay)
        file->size = overlay_disk_size(file->size);
    return end < 0 ? -errno : r;
}

static int snapshot_disks_begin_file(struct snapshot_disks *d, struct snapshot_file_copy *file,
                                     struct error *err)
{
    int map_fd, disk;
    file->from = machine_find_file(d->machine, file->path, &disk, &map_fd);
    if (file->from < 0 || (disk < 0 && file->map_fd >= 0))
        return error_set(err, ENOENT, "'%s' isn't one of the machine's writable files", file->path);
    if (disk >= 0 && snapshot_disks_have(d, (unsigned)disk))
        return error_set(err, EINVAL, "'%s' is specified twice", file->path);
    file->disk = disk;
    file->is_overlay = map_fd >= 0;
    file->is_served = disk >= 0 && machine_config(d->machine)->disks[disk].is_qcow2;
    int r = snapshot_disks_measure(d, file);
    if (r == 0 && ftruncate(file->fd, (off_t)file->size) < 0)
        r = -errno;
    if (r < 0)
        return snapshot_disks_fail(file, r, err);
    if (disk < 0)
        return 0;
    r = snapshot_disks_track(d, file, err);
    if (r == 0)
        r = find_unit(file, map_fd, err);
    if (r == 0 && file->map_fd >= 0)
        r = block_map_load(&file->map, file->map_fd, "the layer's map", file->size, err);
    return r;
}

bool snapshot_disks_have(const struct snapshot_disks *d, unsigned index)
{
    for (unsigned i = 0; i < d->count; i++)
        if (d->files[i].changes && d->files[i].disk == (int)index)
            return true;
    return false;
}

int snapshot_disks_begin(struct snapshot_disks *d, struct machine *machine, struct error *err)
{
    d->machine = machine;
    int r = posix_memalign((void **)&d->buffer, GUEST_PAGE_SIZE, PIECE);
    if (r > 0)
        return error_set_errno(err, r, "cannot set up the disk copy");
    for (unsigned i = 0; i < d->count && r == 0; i++)
        r = snapshot_disks_begin_file(d, &d->files[i], err);
    return r;
}

void snapshot_disks_limit(struct snapshot_disks *d, uint64_t bytes_per_second)
{
    for (unsigned i = 0; i < d->count; i++)
        if (d->files[i].changes)
            machine_disk_track(d->machine, (unsigned)d->files[i].disk, d->files[i].changes,
                               bytes_per_second / d->count);
}

int snapshot_disks_set_points(struct snapshot_disks *d, struct error *err)
{
    for (struct snapshot_file_copy *file = d->files; file < d->files + d->count; file++) {
        if (!file->changes)
            continue;
        const unsigned disk = (unsigned)file->disk;
        const struct change_map *map = machine_changes_get(d->machine, disk, err);
        if (!map)
            return -err->code;
        const uint32_t since = change_map_find(map, file->point);
        change_map_point(map, machine_changes_advance(d->machine, disk, !d->buffer_limit),
                         file->point);
        if (since && d->is_replica)
            change_map_collect_blocks(map, since, true);
    }
    return 0;
}

void snapshot_disks_end(struct snapshot_disks *d)
{
    for (unsigned i = 0; i < d->count; i++) {
        struct snapshot_file_copy *file = &d->files[i];
        if (file->changes) {
            machine_disk_track(d->machine, (unsigned)file->disk, NULL, 0);
            block_changes_free(file->changes);
            free(file->changes);
        }
        file->changes = NULL;
        block_map_free(&file->map);
        descriptor_close(&file->fd);
        descriptor_close(&file->map_fd);
        free(file->path);
        file->path = NULL;
    }
    free(d->buffer);
    d->buffer = NULL;
}

// ---- copying ----

// Returns how much is copied for a write at `offset`. A layer gets each of its blocks whole at
// first.
static uint64_t snapshot_disks_unit_at(const struct snapshot_file_copy *file, uint64_t offset)
{
    const uint64_t block = file->map.header.block_size;
    return block > file->unit && offset < file->size && !block_map_has(&file->map, offset)
               ? block
               : file->unit;
}

// Writes the data in d->buffer to the copy. -ENOBUFS: a backup's buffer is full.
static int snapshot_disks_store(struct snapshot_disks *d, struct snapshot_output *output,
                                const struct snapshot_file_copy *file, size_t length,
                                uint64_t offset)
{
    const uint64_t block = file->map.header.block_size, end = offset + length;
    for (uint64_t at = offset, next; d->buffer_limit && block && at < end; at = next) {
        next = MIN((at / block + 1) * block, end);
        if (!block_map_has(&file->map, at) || file_range_is_hole(file->fd, next - at, at))
            d->buffered += next - at;
    }
    return d->buffered > d->buffer_limit
               ? -ENOBUFS
               : snapshot_output_write(output, file->fd, d->buffer, length, offset);
}

// Returns the offset of the next data, or `end`.
static uint64_t snapshot_disks_skip_hole(const struct snapshot_disks *d,
                                         const struct snapshot_file_copy *file, uint64_t offset,
                                         uint64_t end)
{
    if (!file->is_served)
        return file_range_skip_hole(file->from, offset, end);
    machine_disk_find_data(d->machine, (unsigned)file->disk, &offset, end);
    return offset;
}

static int snapshot_disks_read(const struct snapshot_disks *d,
                               const struct snapshot_file_copy *file, size_t length,
                               uint64_t offset)
{
    return file->is_served ? machine_disk_read(d->machine, (unsigned)file->disk, d->buffer, length,
                                               offset, &(struct error){0})
                           : machine_file_read(file->from, d->buffer, length, offset);
}

// A guest that discards its free space marks most of its disk. So holes aren't read.
static int snapshot_disks_copy(struct snapshot_disks *d, struct snapshot_output *output,
                               struct snapshot_file_copy *file, uint64_t offset, uint64_t end)
{
    int r = 0;
    end = end < file->size ? end : file->size;
    while (offset < end && r == 0) {
        size_t length = end - offset < PIECE ? (size_t)(end - offset) : PIECE;
        uint64_t hole =
            length > file->unit ? snapshot_disks_skip_hole(d, file, offset, end) - offset : 0;
        bool is_hole = hole >= length;
        if (hole > PIECE)
            length = hole / PIECE * PIECE;
        r = is_hole ? 0 : snapshot_disks_read(d, file, length, offset);
        if (r == 0 && !is_hole && !bytes_are_zero(d->buffer, length))
            r = snapshot_disks_store(d, output, file, length, offset);
        else if (r == 0)
            r = snapshot_output_is_cancelled(output) ? -ECANCELED
                                                     : file_range_zero(file->fd, length, offset);
        if (file->map_fd >= 0)
            block_map_mark(&file->map, offset, length);
        offset += length;
    }
    return r;
}

// Copies all that isn't a hole.
static int copy_data(struct snapshot_disks *d, struct snapshot_output *output,
                     struct snapshot_file_copy *file)
{
    int r = 0;
    for (uint64_t at = 0, length;
         r == 0 && (length = file_range_find_data(file->from, &at, file->size)); at += length)
        r = snapshot_disks_copy(d, output, file, at / GUEST_PAGE_SIZE * GUEST_PAGE_SIZE,
                                at + length);
    return r;
}

// Copies the dirty blocks, and clears their bits.
static int copy_changes(struct snapshot_disks *d, struct snapshot_output *output,
                        struct snapshot_file_copy *file)
{
    int r = 0;
    uint64_t begin = 0, end = 0; // neighbors are copied together
    for (uint64_t word = 0;
         r == 0 && (word = block_changes_next(file->changes, word)) < file->changes->word_count;
         word++) {
        uint64_t dirty = block_changes_take(file->changes, word);
        for (; dirty && r == 0; dirty &= dirty - 1) {
            uint64_t at =
                word * BLOCK_CHANGES_WORD + (uint64_t)__builtin_ctzll(dirty) * DIRTY_BLOCK_SIZE;
            const uint64_t unit = snapshot_disks_unit_at(file, at);
            at = at / unit * unit;
            if (at > end) {
                r = snapshot_disks_copy(d, output, file, begin, end);
                begin = at;
            }
            end = MAX(end, at + unit);
        }
    }
    return r ? r : snapshot_disks_copy(d, output, file, begin, end);
}

static int snapshot_disks_round_of(struct snapshot_disks *d, struct snapshot_output *output,
                                   struct snapshot_file_copy *file, bool first)
{
    if (!first || file->map_fd >= 0)
        return copy_changes(d, output, file);
    if (file->is_served)
        return snapshot_disks_copy(d, output, file, 0, file->size);
    // A reflink takes longer the more extents the file has, so it isn't made during the pause.
    return ioctl(file->fd, FICLONE, file->from) == 0 ? 0 : copy_data(d, output, file);
}

int snapshot_disks_round(struct snapshot_disks *d, struct snapshot_output *output, bool first,
                         struct error *err)
{
    for (unsigned i = 0; i < d->count; i++) {
        struct snapshot_file_copy *file = &d->files[i];
        int r = file->changes ? snapshot_disks_round_of(d, output, file, first) : 0;
        if (r < 0)
            return snapshot_disks_fail(file, r, err);
    }
    return 0;
}

// The bytes of the large blocks that a layer is missing, and that have changed.
static uint64_t snapshot_disks_left_in_blocks(const struct snapshot_file_copy *file)
{
    const uint64_t block = file->map.header.block_size, words = block / BLOCK_CHANGES_WORD;
    uint64_t bytes = 0;
    for (uint64_t word = 0;
         words && (word = block_changes_next(file->changes, word)) < file->changes->word_count;
         word = (word / words + 1) * words)
        if (snapshot_disks_unit_at(file, word * BLOCK_CHANGES_WORD) == block)
            bytes += block;
    return bytes;
}

uint64_t snapshot_disks_left(const struct snapshot_disks *d)
{
    uint64_t bytes = 0;
    for (unsigned i = 0; i < d->count; i++)
        if (d->files[i].changes)
            bytes += block_changes_bytes(d->files[i].changes) +
                     snapshot_disks_left_in_blocks(&d->files[i]);
    return bytes;
}

int snapshot_disks_sync(struct snapshot_disks *d, struct error *err)
{
    // A backup needs nothing to be durable.
    for (struct snapshot_file_copy *file = d->files; file < d->files + d->count; file++)
        if (!d->buffer_limit && fdatasync(file->fd) < 0)
            return snapshot_disks_fail(file, -errno, err);
    return 0;
}

static int snapshot_disks_finish_file(struct snapshot_disks *d, struct snapshot_output *output,
                                      struct snapshot_file_copy *file)
{
    uint64_t size = file->size;
    int r = snapshot_disks_measure(d, file);
    if (r == 0 && file->size != size && file->changes)
        return -ESTALE;
    // The pause has saved an overlay's map, which grows with the guest's writes.
    if (r == 0 && file->size != size && ftruncate(file->fd, (off_t)file->size) < 0)
        r = -errno;
    if (r < 0)
        return r;
    return file->changes ? copy_changes(d, output, file) : copy_data(d, output, file);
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

int snapshot_disks_save_maps(struct snapshot_disks *d, struct error *err)
{
    for (unsigned i = 0; i < d->count; i++) {
        struct snapshot_file_copy *file = &d->files[i];
        int r = file->map_fd < 0 ? 0 : block_map_save(&file->map, file->map_fd);
        if (r < 0)
            return snapshot_disks_fail(file, r, err);
    }
    return 0;
}
