#include "vmm/disks/change_file.h"

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/crc32c.h"
#include "base/files/bounded_read.h"
#include "base/files/file_range.h"
#include "devices/block/block_map.h"
#include "devices/block/overlay_mark.h"
#include "vmm/config/machine_config.h"

enum { MAGIC_SIZE = 8, VERSION = 1, HEADER_SIZE = MAGIC_SIZE + 4, CRC_SIZE = 4 };
static const char saved_magic[] = "ferryCHG", in_use_magic[] = "ferryRUN";

const char *change_loss_text(uint64_t loss)
{
    static const char *const texts[CHANGE_LOSSES] = {
        [CHANGES_UNKNOWN] = "changes since the last backup weren't tracked",
        [CHANGES_CRASHED] = "the machine process didn't exit cleanly",
        [CHANGES_DAMAGED] = "the saved change map is corrupt or from a newer version of ferry",
        [CHANGES_FILE_CHANGED] =
            "the disk file was modified or replaced while the machine was stopped",
        [CHANGES_NO_FILE] = "the disk or its backing file isn't a regular file, so external "
                            "changes can't be detected",
        [CHANGES_RESIZED] = "the disk was resized",
        [CHANGES_NOT_MIGRATED] = "the machine was migrated without its change map",
        [CHANGES_UNLOCKED] = "the disk was temporarily unlocked and may have changed",
        [CHANGES_WRITE_FAILED] = "the disk had an I/O error on the host",
        [CHANGES_WRONG] = "a spot check found a change made outside the guest",
        [CHANGES_WRITTEN_IN_PAUSE] = "the disk file was modified while the machine was paused",
    };
    return texts[loss < CHANGE_LOSSES ? loss : CHANGES_UNKNOWN];
}

// ---- stamps ----

// The times of an overlay's map don't count, because a start may update the note about its base.
// The map's ID stands for the base, whose contents each start checks, unless it is a block device.
static bool change_stamp_sum_overlay(int fd, uint64_t *sum)
{
    struct block_map_header header;
    uint8_t page[BLOCK_MAP_PAGE];
    const off_t end = lseek(fd, 0, SEEK_END);
    if (end < 0 || block_map_read_header(fd, "", &header, NULL) != 0 ||
        (!header.base_digest.is_known && !header.base_changed_ns))
        return false;
    uint32_t crc = crc32c(0, &header.id, sizeof(header.id));
    for (uint64_t at = sizeof(page);
         (at = file_range_skip_hole(fd, at, (uint64_t)end)) < (uint64_t)end; at += sizeof(page)) {
        const ssize_t length = file_range_read(fd, page, sizeof(page), at);
        if (length < 0)
            return false;
        if (!bytes_are_zero(page, (size_t)length))
            crc = crc32c(crc32c(crc, &at, sizeof(at)), page, (size_t)length);
    }
    *sum = crc;
    return true;
}

struct change_stamp change_stamp_read(int image_fd, int overlay_fd)
{
    struct stat st;
    uint64_t overlay = 0;
    if (fstat(image_fd, &st) != 0 || !S_ISREG(st.st_mode) ||
        (overlay_fd >= 0 && !change_stamp_sum_overlay(overlay_fd, &overlay)))
        return (struct change_stamp){0};
    return (struct change_stamp){file_stamp_of(&st), overlay};
}

// The change time doesn't count, because libvirtd changes the owner of a backing file whenever one
// of its own domains uses it. A block device may have changed at any time.
uint64_t change_stamp_sum_backing(const struct disk_config *disk)
{
    uint32_t crc = 0;
    for (unsigned i = 0; i < DISK_BACKING_LIMIT && disk->backing[i]; i++) {
        struct stat st;
        if (stat(disk->backing[i], &st) != 0)
            continue;
        const uint64_t facts[] = {(uint64_t)st.st_size, st.st_ino,
                                  S_ISREG(st.st_mode) ? file_stamp_of(&st).mtime_ns
                                                      : clock_realtime_ns()};
        crc = crc32c(crc, facts, sizeof(facts));
    }
    return crc;
}

static struct change_stamp change_file_stamp(const struct tracked_disk *disk)
{
    struct change_stamp stamp = change_stamp_read(disk->image_fd, disk->overlay_fd);
    stamp.overlay ^= disk->backing;
    return stamp;
}

bool change_stamp_matches(const struct change_stamp *a, const struct change_stamp *b)
{
    return a->file.ctime_ns && file_stamp_equal(&a->file, &b->file) && a->overlay == b->overlay;
}

void change_stamp_settle(const struct change_stamp *stamp)
{
    // Two ticks of the slowest kernel, or the unit of file systems without fractions of seconds.
    const uint64_t changed = stamp->file.ctime_ns, now = clock_realtime_ns();
    const uint64_t unit = changed % NSEC_PER_SEC ? 20 * NSEC_PER_MSEC : 2 * NSEC_PER_SEC;
    if (now < changed + unit)
        clock_sleep_ns(now < changed ? unit : changed + unit - now);
}

// ---- loading ----

static void change_file_load_map(struct tracked_disk *disk, const struct change_stamp *saved,
                                 const uint8_t *map, size_t length)
{
    const struct change_stamp now = change_file_stamp(disk);
    if (!change_stamp_matches(saved, &now)) {
        disk->loss = !now.file.ctime_ns                                 ? CHANGES_NO_FILE
                     : !disk->size && now.file.size != saved->file.size ? CHANGES_RESIZED
                                                                        : CHANGES_FILE_CHANGED;
        return;
    }
    const uint64_t size = disk->overlay_fd < 0 ? now.file.size : overlay_disk_size(now.file.size);
    disk->map = change_map_create(disk->size ? disk->size : size);
    if (!disk->map || change_map_merge(disk->map, map, length))
        return;
    change_map_free(disk->map);
    disk->map = NULL;
    disk->loss = CHANGES_DAMAGED;
}

static void change_file_load_disk(struct byte_reader r, struct tracked_disk *disk)
{
    while (byte_reader_left(&r)) {
        const uint32_t number = byte_reader_u32(&r), loss = byte_reader_u32(&r);
        struct change_stamp saved;
        size_t length;
        saved.file.size = byte_reader_u64(&r);
        saved.file.mtime_ns = byte_reader_u64(&r);
        saved.file.ctime_ns = byte_reader_u64(&r);
        saved.file.inode = byte_reader_u64(&r);
        saved.overlay = byte_reader_u64(&r);
        const uint8_t *map = byte_reader_blob(&r, CHANGE_FILE_LIMIT, &length);
        if (r.failed || number != disk->number)
            continue;
        disk->loss = loss < CHANGE_LOSSES ? (enum change_loss)loss : CHANGES_UNKNOWN;
        if (length)
            change_file_load_map(disk, &saved, map, length);
        return;
    }
}

void change_file_load(int fd, struct tracked_disk *disks, unsigned count)
{
    auto_free char *data = NULL;
    struct byte_reader records = {0};
    enum change_loss loss = CHANGES_UNKNOWN;
    size_t length = 0;
    const bool is_read = bounded_read(fd, CHANGE_FILE_LIMIT, &data, &length) == 0;
    if (is_read && length >= MAGIC_SIZE && memcmp(data, in_use_magic, MAGIC_SIZE) == 0)
        loss = CHANGES_CRASHED;
    else if (is_read && length >= HEADER_SIZE + CRC_SIZE &&
             memcmp(data, saved_magic, MAGIC_SIZE) == 0 &&
             bytes_get_u32(data + MAGIC_SIZE) == VERSION &&
             bytes_get_u32(data + length - CRC_SIZE) == crc32c(0, data, length - CRC_SIZE))
        byte_reader_init(&records, data + HEADER_SIZE, length - HEADER_SIZE - CRC_SIZE);
    else if (!is_read || length)
        loss = CHANGES_DAMAGED;
    for (unsigned i = 0; i < count; i++) {
        disks[i].loss = loss;
        change_file_load_disk(records, &disks[i]);
    }
}

// ---- saving ----

int change_file_mark_in_use(int fd)
{
    // A full file system may refuse even to overwrite.
    if (file_range_write(fd, in_use_magic, MAGIC_SIZE, 0) != 0 && ftruncate(fd, 0) != 0)
        return -errno;
    return fdatasync(fd) != 0 ? -errno : 0;
}

static void change_file_save_disk(const struct tracked_disk *disk, struct byte_writer *w)
{
    const bool is_durable = disk->map && fsync(disk->image_fd) == 0;
    const struct change_stamp stamp =
        is_durable ? change_file_stamp(disk) : (struct change_stamp){0};
    change_stamp_settle(&stamp);
    byte_writer_u32(w, disk->number);
    byte_writer_u32(w, disk->map && !is_durable ? CHANGES_WRITE_FAILED : disk->loss);
    byte_writer_u64(w, stamp.file.size);
    byte_writer_u64(w, stamp.file.mtime_ns);
    byte_writer_u64(w, stamp.file.ctime_ns);
    byte_writer_u64(w, stamp.file.inode);
    byte_writer_u64(w, stamp.overlay);
    byte_writer_u32(w, 0);
    const size_t begin = w->length;
    if (is_durable)
        change_map_encode(disk->map, 1, w);
    if (!w->failed)
        byte_writer_patch_u32(w, begin - 4, (uint32_t)(w->length - begin));
}

// The file is written in place, because a machine can't rename. A torn file fails its checksum.
int change_file_save(int fd, const struct tracked_disk *disks, unsigned count)
{
    struct byte_writer w = {0};
    byte_writer_bytes(&w, saved_magic, MAGIC_SIZE);
    byte_writer_u32(&w, VERSION);
    for (unsigned i = 0; i < count; i++)
        change_file_save_disk(&disks[i], &w);
    byte_writer_u32(&w, crc32c(0, w.data, w.length));
    int r;
    if (w.failed)
        r = -ENOMEM;
    else if (w.length > CHANGE_FILE_LIMIT)
        r = -EFBIG;
    else
        r = file_range_write(fd, w.data, w.length, 0);
    if (!r && (ftruncate(fd, (off_t)w.length) != 0 || fdatasync(fd) != 0))
        r = -errno;
    byte_writer_free(&w);
    return r;
}
