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
        [CHANGES_UNKNOWN] = "the disk has no map of the changes since the last backup",
        [CHANGES_CRASHED] = "the machine's process didn't end cleanly",
        [CHANGES_DAMAGED] = "the saved map of changes is damaged, or from a newer ferry",
        [CHANGES_FILE_CHANGED] =
            "the disk's file was changed or replaced while the machine was stopped",
        [CHANGES_NO_FILE] =
            "the disk or its base isn't a file, so changes by other programs can't be detected",
        [CHANGES_RESIZED] = "the disk was resized",
        [CHANGES_NOT_MIGRATED] = "the machine has migrated without a map of changes",
        [CHANGES_UNLOCKED] = "the disk was unlocked for a while, and may have changed",
        [CHANGES_WRITE_FAILED] = "the host has failed to read or write the disk",
        [CHANGES_WRONG] = "a spot check has found a change that the guest didn't make",
        [CHANGES_WRITTEN_IN_PAUSE] = "the disk's file was changed while the machine was paused",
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

struct change_record {
    uint32_t number, loss;
    struct change_stamp stamp;
    const uint8_t *map;
    size_t length; // of the map
};

static bool change_file_next(struct byte_reader *r, struct change_record *record)
{
    if (!byte_reader_left(r))
        return false;
    record->number = byte_reader_u32(r);
    record->loss = byte_reader_u32(r);
    record->stamp.file.size = byte_reader_u64(r);
    record->stamp.file.mtime_ns = byte_reader_u64(r);
    record->stamp.file.ctime_ns = byte_reader_u64(r);
    record->stamp.file.inode = byte_reader_u64(r);
    record->stamp.overlay = byte_reader_u64(r);
    record->map = byte_reader_blob(r, CHANGE_FILE_LIMIT, &record->length);
    return !r->failed;
}

static bool change_file_find(struct byte_reader r, unsigned number, struct change_record *record)
{
    while (change_file_next(&r, record))
        if (record->number == number)
            return true;
    return false;
}

// `records` points into *data, which the caller frees. Returns CHANGES_UNKNOWN for an intact or
// empty file.
static enum change_loss change_file_read(int fd, char **data, struct byte_reader *records)
{
    size_t length = 0;
    *records = (struct byte_reader){0};
    if (bounded_read(fd, CHANGE_FILE_LIMIT, data, &length) != 0)
        return CHANGES_DAMAGED;
    const char *bytes = *data;
    if (length >= MAGIC_SIZE && memcmp(bytes, in_use_magic, MAGIC_SIZE) == 0)
        return CHANGES_CRASHED;
    if (length < HEADER_SIZE + CRC_SIZE || memcmp(bytes, saved_magic, MAGIC_SIZE) != 0 ||
        bytes_get_u32(bytes + MAGIC_SIZE) != VERSION ||
        bytes_get_u32(bytes + length - CRC_SIZE) != crc32c(0, bytes, length - CRC_SIZE))
        return length ? CHANGES_DAMAGED : CHANGES_UNKNOWN;
    byte_reader_init(records, bytes + HEADER_SIZE, length - HEADER_SIZE - CRC_SIZE);
    return CHANGES_UNKNOWN;
}

void change_file_load(int fd, struct tracked_disk *disks, unsigned count)
{
    auto_free char *data = NULL;
    struct byte_reader records;
    const enum change_loss loss = change_file_read(fd, &data, &records);
    for (unsigned i = 0; i < count; i++) {
        struct change_record record;
        disks[i].loss = loss;
        if (!change_file_find(records, disks[i].number, &record))
            continue;
        disks[i].loss =
            record.loss < CHANGE_LOSSES ? (enum change_loss)record.loss : CHANGES_UNKNOWN;
        disks[i].loaded = record.stamp;
        if (record.length)
            change_file_load_map(&disks[i], &record.stamp, record.map, record.length);
    }
}

bool change_file_may_have_written(int fd, const struct file_stamp *file, uint64_t noted_ns)
{
    auto_free char *data = NULL;
    struct byte_reader records;
    struct change_record record;
    struct stat st;
    if (change_file_read(fd, &data, &records) != CHANGES_UNKNOWN || fstat(fd, &st) != 0)
        return true;
    bool has_record = false;
    while (change_file_next(&records, &record)) {
        if (record.stamp.file.mtime_ns == file->mtime_ns)
            return true;
        has_record |= record.stamp.file.inode == file->inode;
    }
    // A disk that was removed during the run has no record, and another one may have its number.
    return !has_record && st.st_size && noted_ns <= file_stamp_of(&st).mtime_ns;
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
    const bool is_final = disk->map ? is_durable : disk->loss != CHANGES_WRITE_FAILED;
    const struct change_stamp stamp = disk->image_fd < 0 ? disk->loaded
                                      : is_final         ? change_file_stamp(disk)
                                                         : (struct change_stamp){0};
    if (is_durable)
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
    struct byte_writer w;
    byte_writer_init(&w);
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
