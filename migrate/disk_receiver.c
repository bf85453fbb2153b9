#include "migrate/disk_receiver.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/falloc.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/files/file_range.h"
#include "base/files/free_space.h"
#include "migrate/disk_fingerprint.h"
#include "migrate/protocol.h"
#include "vmm/machine_migration.h"

enum { SECTOR = 512, BLOCK = DIRTY_BLOCK_SIZE };

void disk_receiver_init(struct disk_receiver *r)
{
    *r = (struct disk_receiver){0};
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++)
        r->disks[i] = (struct arriving_disk){.fd = -1, .map_fd = -1};
    pthread_mutex_init(&r->lock, NULL);
}

void disk_receiver_close(struct disk_receiver *r)
{
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++) {
        struct arriving_disk *disk = &r->disks[i];
        if (disk->fd >= 0)
            close(disk->fd);
        if (disk->map_fd >= 0) {
            close(disk->map_fd);
            block_map_free(&disk->map);
        }
        disk->fd = disk->map_fd = -1;
        block_reader_close(&disk->old);
    }
}

void disk_receiver_destroy(struct disk_receiver *r)
{
    disk_receiver_close(r);
    pthread_mutex_destroy(&r->lock);
}

static int disk_receiver_refuse(struct error *err, const char *what)
{
    return error_set(err, EPROTO, "corrupt disk stream: %s", what);
}

static int disk_receiver_fail(const struct disk_receiver *r, const struct arriving_disk *disk,
                              int code, struct error *err)
{
    return error_set_errno(err, code, "cannot write disk%u on the destination",
                           (unsigned)(disk - r->disks));
}

// Returns the disk that a frame names, or NULL if it doesn't arrive or has no such range.
static struct arriving_disk *find_disk(struct disk_receiver *r, uint32_t index, uint64_t offset,
                                       uint64_t length)
{
    struct arriving_disk *disk = index < MACHINE_DISKS_LIMIT ? &r->disks[index] : NULL;
    bool fits = disk && disk->fd >= 0 && length && offset % SECTOR == 0 && length % SECTOR == 0 &&
                offset <= disk->size && length <= disk->size - offset;
    return fits ? disk : NULL;
}

// ---- changing a disk ----

// Whether a write would allocate blocks from the margin of free space. The space is only measured
// once per MiB, because that takes a round trip on network storage.
static bool disk_receiver_hits_margin(struct arriving_disk *disk, uint64_t length, uint64_t offset)
{
    const uint64_t before = atomic_fetch_add(&disk->written, length);
    if (before >> 20 == (before + length) >> 20 || free_space_check(disk->fd, 0) == 0)
        return false;
    return disk->is_served || !disk->is_filled || file_range_is_hole(disk->fd, SECTOR, offset);
}

// Without a `buffer`, writes zeroes. Returns 0 or -errno.
static int disk_receiver_write(const struct disk_receiver *r, struct arriving_disk *disk,
                               const uint8_t *buffer, uint64_t length, uint64_t offset)
{
    if (buffer && r->keeps_margin && disk_receiver_hits_margin(disk, length, offset))
        return -ENOSPC;
    if (disk->is_served)
        return machine_disk_write(r->machine, (unsigned)(disk - r->disks), buffer, length, offset);
    return buffer ? file_range_write(disk->fd, buffer, length, offset)
                  : file_range_zero(disk->fd, length, offset);
}

int disk_receiver_start(struct disk_receiver *r, struct machine *machine, struct error *err)
{
    r->machine = machine;
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++) {
        struct arriving_disk *disk = &r->disks[i];
        int rc = disk->is_served ? machine_disk_open_server(machine, i, true, err) : 0;
        if (rc < 0)
            return rc;
        if (disk->is_served && !disk->is_filled)
            rc = disk_receiver_write(r, disk, NULL, disk->size, 0);
        if (rc < 0)
            return disk_receiver_fail(r, disk, -rc, err);
    }
    return 0;
}

// An overlay's map says that the image has the range.
static void disk_receiver_mark(struct disk_receiver *r, struct arriving_disk *disk, uint64_t offset,
                               uint64_t length)
{
    if (disk->map_fd < 0)
        return;
    pthread_mutex_lock(&r->lock);
    block_map_mark(&disk->map, offset, length);
    pthread_mutex_unlock(&r->lock);
}

static int disk_receiver_zero(struct disk_receiver *r, struct arriving_disk *disk, uint64_t offset,
                              uint64_t length, struct error *err)
{
    disk_receiver_mark(r, disk, offset, length);
    int rc = disk_receiver_write(r, disk, NULL, length, offset);
    return rc < 0 ? disk_receiver_fail(r, disk, -rc, err) : 0;
}

// ---- what a connection brings ----

// Receives the beginning of a frame: a disk, and an offset.
static int receive_disk_position(struct unpacker *unpacker, uint8_t *contents, size_t size,
                                 uint32_t *disk, uint64_t *offset, struct error *err)
{
    int rc = unpacker_receive(unpacker, contents, size);
    *disk = bytes_get_u32(contents);
    *offset = bytes_get_u64(contents + 4);
    return rc < 0 ? channel_exchange_error(rc, "cannot receive disk data from the source", err) : 0;
}

int disk_receiver_take_data(struct disk_receiver *r, struct unpacker *unpacker, uint32_t length,
                            uint8_t *buffer, struct error *err)
{
    uint8_t header[MIGRATE_DISK_POSITION_SIZE];
    uint32_t index;
    uint64_t offset;
    if (length <= sizeof(header) || length - sizeof(header) > MIGRATE_DISK_DATA_LIMIT)
        return disk_receiver_refuse(err, "invalid chunk length");
    int rc = receive_disk_position(unpacker, header, sizeof(header), &index, &offset, err);
    if (rc < 0)
        return rc;
    length -= (uint32_t)sizeof(header);
    struct arriving_disk *disk = find_disk(r, index, offset, length);
    if (!disk)
        return disk_receiver_refuse(err, "chunk is out of bounds");
    rc = unpacker_receive(unpacker, buffer, length);
    if (rc < 0)
        return channel_exchange_error(rc, "cannot receive disk data from the source", err);
    rc = disk_receiver_write(r, disk, buffer, length, offset);
    if (rc < 0)
        return disk_receiver_fail(r, disk, -rc, err);
    disk_receiver_mark(r, disk, offset, length);
    // Start writeback immediately. Otherwise all of it would wait for the end of the round, and the
    // source would consider this host dead. Small pieces are few.
    if (length == MIGRATE_DISK_DATA_LIMIT && disk->is_served)
        sync_file_range(disk->fd, 0, 0, SYNC_FILE_RANGE_WRITE);
    else if (length == MIGRATE_DISK_DATA_LIMIT)
        sync_file_range(disk->fd, (off_t)offset, length, SYNC_FILE_RANGE_WRITE);
    return 0;
}

int disk_receiver_take_zeroes(struct disk_receiver *r, struct unpacker *unpacker, uint32_t length,
                              struct error *err)
{
    uint8_t contents[MIGRATE_DISK_ZERO_SIZE];
    uint32_t index;
    uint64_t offset;
    if (length != sizeof(contents))
        return disk_receiver_refuse(err, "invalid zero range length");
    int rc = receive_disk_position(unpacker, contents, sizeof(contents), &index, &offset, err);
    if (rc < 0)
        return rc;
    uint64_t run = bytes_get_u64(contents + MIGRATE_DISK_POSITION_SIZE);
    struct arriving_disk *disk = find_disk(r, index, offset, run);
    if (!disk || run > MIGRATE_DISK_DATA_LIMIT)
        return disk_receiver_refuse(err, "zero range is out of bounds");
    return disk_receiver_zero(r, disk, offset, run, err);
}

// ---- what this host has already ----

// The source has only zeroes there. An overlay is zero behind the end of its base anyway.
static int compare_hole(struct disk_receiver *r, struct arriving_disk *disk, uint64_t offset,
                        uint64_t length, struct error *err)
{
    uint64_t end = disk->map_fd < 0 ? disk->size : disk->map.header.base_size;
    end = (end + SECTOR - 1) / SECTOR * SECTOR;
    if (!disk->is_filled || offset >= end)
        return 0;
    return disk_receiver_zero(r, disk, offset, length < end - offset ? length : end - offset, err);
}

struct comparison {
    struct disk_receiver *receiver;
    struct arriving_disk *disk;
    struct machine *machine;
    const uint8_t *key, *fingerprints; // one for each block
    uint8_t *missing;                  // one bit for each block
    uint8_t *buffer;
};

// Compares the missing blocks of a piece with what the new disk began with, or with its old copy,
// from which they are taken over. Returns the number of those that are still missing, or -errno.
static int compare_piece(const struct comparison *c, uint64_t start, uint64_t offset, size_t length,
                         bool with_old, struct error *err)
{
    const unsigned index = (unsigned)(c->disk - c->receiver->disks);
    int rc = with_old ? block_reader_read(&c->disk->old, c->buffer, length, offset)
                      : machine_disk_read(c->machine, index, c->buffer, length, offset, err);
    if (rc < 0)
        return with_old ? error_set_errno(err, -rc, "cannot read the old copy of disk%u", index)
                        : rc;
    memset(c->buffer + length, 0, MIGRATE_DISK_DATA_LIMIT - length);
    int missing = 0;
    for (size_t at = 0; at < length; at += BLOCK) {
        uint64_t block = (offset + at - start) / BLOCK;
        uint8_t own[MIGRATE_FINGERPRINT_SIZE], bit = (uint8_t)(1 << block % 8);
        if (!(c->missing[block / 8] & bit))
            continue;
        disk_fingerprint(c->key, c->buffer + at, own);
        if (memcmp(own, c->fingerprints + block * sizeof(own), sizeof(own)) != 0) {
            missing++;
            continue;
        }
        c->missing[block / 8] &= (uint8_t)~bit;
        if (!with_old)
            continue;
        size_t bytes = length - at < BLOCK ? length - at : BLOCK;
        rc = disk_receiver_write(c->receiver, c->disk, c->buffer + at, bytes, offset + at);
        if (rc < 0)
            return disk_receiver_fail(c->receiver, c->disk, -rc, err);
        disk_receiver_mark(c->receiver, c->disk, offset + at, bytes);
    }
    return missing;
}

static int compare_blocks(struct comparison *c, uint64_t offset, uint64_t length, struct error *err)
{
    uint64_t end = offset + length;
    if (posix_memalign((void **)&c->buffer, BLOCK, MIGRATE_DISK_DATA_LIMIT))
        return error_set_errno(err, ENOMEM, "cannot compare disks with the source");
    int rc = 0;
    for (uint64_t at = offset; at < end && rc >= 0; at += MIGRATE_DISK_DATA_LIMIT) {
        size_t piece =
            end - at < MIGRATE_DISK_DATA_LIMIT ? (size_t)(end - at) : MIGRATE_DISK_DATA_LIMIT;
        rc = compare_piece(c, offset, at, piece, false, err);
        if (rc > 0 && c->disk->old.count > 0)
            rc = compare_piece(c, offset, at, piece, true, err);
    }
    // As for data that arrives: otherwise all of it would wait for the end of the round.
    sync_file_range(c->disk->fd, (off_t)offset, (off_t)length, SYNC_FILE_RANGE_WRITE);
    free(c->buffer);
    return rc < 0 ? rc : 0;
}

int disk_receiver_compare(struct disk_receiver *r, struct machine *machine,
                          struct byte_reader *question, struct byte_writer *answer,
                          struct error *err)
{
    uint32_t index = byte_reader_u32(question);
    uint64_t offset = byte_reader_u64(question), length = byte_reader_u64(question);
    struct arriving_disk *disk = question->failed ? NULL : find_disk(r, index, offset, length);
    if (!disk)
        return disk_receiver_refuse(err, "comparison range is out of bounds");
    if (byte_reader_left(question) == 0)
        return compare_hole(r, disk, offset, length, err);
    uint64_t blocks = (length - 1) / BLOCK + 1;
    if (offset % BLOCK || blocks > MIGRATE_COMPARE_LIMIT ||
        byte_reader_left(question) != MIGRATE_COMPARE_KEY_SIZE + blocks * MIGRATE_FINGERPRINT_SIZE)
        return disk_receiver_refuse(err, "invalid comparison length");
    size_t bytes = (blocks + 7) / 8;
    uint8_t *missing = byte_writer_reserve(answer, bytes);
    if (!missing)
        return error_set_errno(err, ENOMEM, "cannot compare disk%u", index);
    memset(missing, 0xff, bytes);
    struct comparison c = {
        .receiver = r,
        .disk = disk,
        .machine = machine,
        .key = byte_reader_view(question, MIGRATE_COMPARE_KEY_SIZE),
        .fingerprints = byte_reader_view(question, blocks * MIGRATE_FINGERPRINT_SIZE),
        .missing = missing,
    };
    return compare_blocks(&c, offset, length, err);
}

// ---- the end of a round ----

// The bits become durable after the data (docs/internals/disks.md).
static int sync_map(struct disk_receiver *r, struct arriving_disk *disk)
{
    pthread_mutex_lock(&r->lock);
    int rc = block_map_save(&disk->map, disk->map_fd);
    pthread_mutex_unlock(&r->lock);
    return rc == 0 && fdatasync(disk->map_fd) < 0 ? -errno : rc;
}

// Whether the file still has a name. Otherwise the disk would be lost with the machine's process.
static bool arriving_disk_exists(const struct arriving_disk *disk)
{
    struct stat st;
    return disk->fd < 0 || (fstat(disk->fd, &st) == 0 && st.st_nlink);
}

int disk_receiver_sync(struct disk_receiver *r, struct error *err)
{
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++) {
        struct arriving_disk *disk = &r->disks[i];
        int rc = disk->fd >= 0 && fdatasync(disk->fd) < 0 ? -errno : 0;
        if (rc == 0 && disk->is_served)
            rc = machine_disk_flush_writes(r->machine, i);
        if (rc == 0 && disk->map_fd >= 0)
            rc = sync_map(r, disk);
        if (rc < 0)
            return disk_receiver_fail(r, disk, -rc, err);
        if (!arriving_disk_exists(disk))
            return error_set(err, ENOENT, "the copy of disk%u was deleted on the destination", i);
    }
    return 0;
}
