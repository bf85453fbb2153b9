// Reads the disks of a running machine, for a copy on another host (migrate/disk_sender.h).
#include <errno.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/files/file_range.h"
#include "devices/block/block_map.h"
#include "devices/block/block_nbd.h"
#include "devices/virtio/virtio_blk.h"
#include "vmm/machine_internal.h"
#include "vmm/machine_migration.h"

enum { PAGE = 4096 };

bool machine_disk_can_be_copied(struct machine *m, unsigned index)
{
    // The copy is a file, which has sectors of 512 bytes unless the configuration names others.
    const struct block_backend *disk = m->disks[index];
    return (disk->ops->find || m->config.disks[index].is_qcow2) &&
           (disk->logical_block_size == 512 || m->config.disks[index].sector_size);
}

// Opening an overlay saves its base's stamp in the map. Only that stamp can be compared here,
// because block_base_check() opens files and starts a helper, which the sandbox forbids.
static bool machine_disk_base_has_changed(const struct machine *m, unsigned index)
{
    struct block_map_header map;
    struct stat st;
    if (m->config.disks[index].read_only || fstat(m->base_fds[index], &st) != 0 ||
        !S_ISREG(st.st_mode) ||
        block_map_read_header(m->map_fds[index], "", &map, &(struct error){0}) != 0)
        return false;
    return map.base_digest.is_known &&
           map.base_digest.stamp.mtime_ns != file_stamp_of(&st).mtime_ns;
}

int machine_disk_check_intact(struct machine *m, unsigned index, struct error *err)
{
    const struct disk_config *disk = &m->config.disks[index];
    struct stat st;
    if (machine_disk_base_has_changed(m, index))
        return error_set(err, ESTALE,
                         "the base image of disk%u was modified. Restart the machine to verify it, "
                         "or recover the disk from a replica or backup",
                         disk->number);
    if (disk->is_qcow2 || fstat(m->lock_fds[index], &st) != 0 || !S_ISREG(st.st_mode) ||
        (uint64_t)st.st_size >= m->disks[index]->size)
        return 0;
    return error_set(err, ESTALE,
                     "disk%u was truncated by another program. Stop the machine, and recover the "
                     "disk from a replica, snapshot or backup",
                     disk->number);
}

void machine_disk_track(struct machine *m, unsigned index, struct block_changes *changes,
                        uint64_t bytes_per_second)
{
    virtio_blk_track(machine_devices_find_disk(m, m->config.disks[index].number), changes,
                     bytes_per_second);
}

void machine_disk_track_cache(struct machine *m, unsigned index, struct block_changes *changes,
                              uint64_t bytes_per_second)
{
    virtio_blk_track_cache(machine_devices_find_disk(m, m->config.disks[index].number), changes,
                           bytes_per_second);
}

uint64_t machine_disk_oldest_request(struct machine *m, unsigned index)
{
    return virtio_device_oldest_request(
        machine_devices_find_disk(m, m->config.disks[index].number));
}

uint64_t machine_disk_find_data(struct machine *m, unsigned index, uint64_t *offset, uint64_t end)
{
    struct block_backend *disk = m->disks[index];
    if (m->config.disks[index].is_qcow2)
        return block_nbd_find_data(disk, offset, end);
    while (*offset < end) {
        uint64_t run = end - *offset;
        int fd = disk->ops->find(disk, BLOCK_IN_IMAGE, *offset, &run);
        const uint64_t run_end = *offset + run;
        const uint64_t length = fd < 0 ? 0 : file_range_find_data(fd, offset, run_end);
        if (length)
            return length;
        *offset = run_end;
    }
    return 0;
}

// Returns the bytes that are no holes, and marks them if there are `changes`.
static uint64_t machine_disk_visit_data(struct machine *m, unsigned index,
                                        struct block_changes *changes)
{
    const uint64_t size = m->disks[index]->size;
    uint64_t sum = 0;
    for (uint64_t at = 0, length; at < size; at += length) {
        length = machine_disk_find_data(m, index, &at, size);
        if (changes && length)
            block_changes_mark(changes, at, length);
        sum += length;
    }
    return sum;
}

void machine_disk_mark_data(struct machine *m, unsigned index, struct block_changes *changes)
{
    machine_disk_visit_data(m, index, changes);
}

uint64_t machine_disk_data(struct machine *m, unsigned index)
{
    return machine_disk_visit_data(m, index, NULL);
}

int machine_disk_write(struct machine *m, unsigned index, const uint8_t *buffer, uint64_t length,
                       uint64_t offset)
{
    return block_nbd_write(m->disks[index], buffer, length, offset);
}

int machine_disk_flush_writes(struct machine *m, unsigned index)
{
    return block_nbd_flush(m->disks[index]);
}

int machine_file_read(int fd, uint8_t *buffer, size_t length, uint64_t offset)
{
    size_t whole = (length + PAGE - 1) / PAGE * PAGE;
    for (size_t done = 0; done < length;) {
        ssize_t n = pread(fd, buffer + done, whole - done, (off_t)(offset + done));
        if (n <= 0 && !(n < 0 && errno == EINTR))
            return n < 0 ? -errno : -EIO;
        done += n > 0 ? (size_t)n : 0;
    }
    return 0;
}

int machine_disk_read(struct machine *m, unsigned index, uint8_t *buffer, size_t length,
                      uint64_t offset, struct error *err)
{
    const struct block_backend *disk = m->disks[index];
    const bool is_served = m->config.disks[index].is_qcow2;
    int r = is_served ? block_nbd_read(m->disks[index], buffer, length, offset) : 0;
    for (size_t done = 0; !is_served && done < length && r == 0;) {
        uint64_t run = length - done;
        int fd = disk->ops->find(disk, BLOCK_IN_IMAGE, offset + done, &run);
        if (fd < 0)
            memset(buffer + done, 0, run);
        else
            r = machine_file_read(fd, buffer + done, run, offset + done);
        done += run;
    }
    return r < 0 ? error_set_errno(err, -r, "cannot read disk '%s' for copying",
                                   m->config.disks[index].path)
                 : 0;
}
