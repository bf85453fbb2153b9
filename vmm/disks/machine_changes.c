#include "vmm/disks/machine_changes.h"

#include <unistd.h>

#include "devices/block/block_overlay.h"
#include "devices/block/overlay_mark.h"
#include "devices/virtio/virtio_blk.h"
#include "vmm/machine_internal.h"
#include "vmm/machine_lease.h"
#include "vmm/machine_migration.h"

static struct device *machine_changes_device(struct machine *m, unsigned index)
{
    return machine_devices_find_disk(m, m->config.disks[index].number);
}

// Gives the device its map. This also waits for a mark that the I/O thread is making.
static void machine_changes_apply(struct machine *m, unsigned index)
{
    struct change_map *map = m->changes.disks[index].map;
    virtio_blk_set_change_map(machine_changes_device(m, index), map, map ? m->changes.limit : 0);
}

// ---- snapshots and backups ----

void machine_changes_void(struct machine *m, unsigned index, enum change_loss loss)
{
    struct change_map *map = m->changes.disks[index].map;
    m->changes.disks[index] =
        (struct machine_disk_changes){.loss = loss, .backing = m->changes.disks[index].backing};
    if (!map)
        return;
    log_info("discarding the change map for disk '%s': %s", m->config.disks[index].path,
             change_loss_text(loss));
    machine_changes_apply(m, index);
    change_map_free(map);
}

// ---- pauses ----

static void machine_changes_stamp(struct machine *m, unsigned index)
{
    struct machine_disk_changes *disk = &m->changes.disks[index];
    // The server of a qcow2 disk may write its tables at any time.
    if (!disk->map || !m->changes.is_paused || m->config.disks[index].is_qcow2)
        return;
    disk->paused = change_stamp_read(m->lock_fds[index], -1);
    change_stamp_settle(&disk->paused);
}

// Voids the map of a disk that another program has written to since the pause began.
static void machine_changes_check_stamp(struct machine *m, unsigned index)
{
    const struct change_stamp *before = &m->changes.disks[index].paused;
    if (!m->changes.is_paused || !before->file.ctime_ns)
        return;
    const struct change_stamp now = change_stamp_read(m->lock_fds[index], -1);
    if (!change_stamp_matches(before, &now))
        machine_changes_void(m, index, CHANGES_WRITTEN_IN_PAUSE);
}

void machine_changes_paused(struct machine *m)
{
    m->changes.is_paused = true;
    for (unsigned i = 0; i < m->config.disk_count; i++)
        machine_changes_stamp(m, i);
}

void machine_changes_resuming(struct machine *m)
{
    for (unsigned i = 0; i < m->config.disk_count; i++) {
        machine_changes_check_stamp(m, i);
        m->changes.disks[i].paused = (struct change_stamp){0};
    }
    m->changes.is_paused = false;
}

// ---- reading maps ----

const struct change_map *machine_changes_get(struct machine *m, unsigned index, struct error *err)
{
    struct machine_disk_changes *disk = &m->changes.disks[index];
    off_t size = m->config.disks[index].is_qcow2 ? (off_t)m->disks[index]->size
                                                 : lseek(m->lock_fds[index], 0, SEEK_END);
    if (size > 0 && m->map_fds[index] >= 0)
        size = (off_t)overlay_disk_size((uint64_t)size);
    if (disk->map && change_map_size(disk->map) != (uint64_t)size)
        machine_changes_void(m, index, CHANGES_RESIZED);
    machine_changes_check_stamp(m, index);
    if (disk->map)
        return disk->map;
    disk->map = size < 0 ? NULL : change_map_create((uint64_t)size);
    machine_changes_stamp(m, index);
    if (disk->map)
        machine_changes_apply(m, index);
    else
        error_set_errno(err, errno, "cannot track writes to '%s'", m->config.disks[index].path);
    return disk->map;
}

uint32_t machine_changes_advance(struct machine *m, unsigned index, bool is_exact)
{
    change_map_advance(m->changes.disks[index].map, is_exact);
    machine_changes_apply(m, index);
    return change_map_generation(m->changes.disks[index].map);
}

int machine_changes_follow(struct machine *m, unsigned index, struct error *err)
{
    const int r = change_map_follow(m->changes.disks[index].map);
    return r ? error_set_errno(err, -r, "cannot track writes to '%s'", m->config.disks[index].path)
             : 0;
}

enum change_loss machine_changes_loss(const struct machine *m, unsigned index)
{
    return m->changes.disks[index].loss;
}

void machine_changes_limit(struct machine *m, uint64_t bytes_per_second)
{
    if (bytes_per_second == m->changes.limit)
        return;
    log_info("backup: %s",
             bytes_per_second ? "throttling guest writes" : "no longer throttling guest writes");
    m->changes.limit = bytes_per_second;
    for (unsigned i = 0; i < m->config.disk_count; i++)
        machine_changes_apply(m, i);
}

int machine_changes_image_fd(const struct machine *m, unsigned index)
{
    return m->lock_fds[index];
}

int machine_changes_write_overlay(struct machine *m, unsigned index, int fd)
{
    return m->map_fds[index] < 0 ? 0 : block_overlay_write_unsaved(m->disks[index], fd);
}

// ---- the file ----

static void machine_changes_list(const struct machine *m, struct tracked_disk *disks)
{
    for (unsigned i = 0; i < m->config.disk_count; i++)
        disks[i] =
            (struct tracked_disk){.number = m->config.disks[i].number,
                                  .image_fd = m->lock_fds[i],
                                  .overlay_fd = m->map_fds[i],
                                  .size = m->config.disks[i].is_qcow2 ? m->disks[i]->size : 0,
                                  .backing = m->changes.disks[i].backing,
                                  .map = m->changes.disks[i].map,
                                  .loss = m->changes.disks[i].loss};
}

void machine_changes_set_backing(struct machine *m, unsigned index, uint64_t sum)
{
    m->changes.disks[index].backing = sum;
}

void machine_changes_load(struct machine *m, int fd)
{
    struct tracked_disk disks[MACHINE_DISKS_LIMIT] = {0};
    machine_changes_list(m, disks);
    change_file_load(fd, disks, m->config.disk_count);
    for (unsigned i = 0; i < m->config.disk_count; i++) {
        m->changes.disks[i] = (struct machine_disk_changes){
            .map = disks[i].map, .loss = disks[i].loss, .backing = disks[i].backing};
        if (disks[i].map)
            machine_changes_apply(m, i);
    }
}

static bool machine_changes_is_same_file(int a, int b)
{
    struct stat first, second;
    return fstat(a, &first) == 0 && fstat(b, &second) == 0 && first.st_dev == second.st_dev &&
           first.st_ino == second.st_ino;
}

void machine_changes_keep(struct machine *m, int fd)
{
    const int old = m->changes.fd;
    int r = old && machine_changes_is_same_file(old, fd) ? 0 : change_file_mark_in_use(fd);
    if (r)
        log_warning("cannot invalidate the saved change maps: %s", strerror(-r));
    if (old)
        close(old);
    m->changes.fd = fd;
}

void machine_changes_save(struct machine *m)
{
    struct tracked_disk disks[MACHINE_DISKS_LIMIT] = {0};
    if (!m->changes.fd || m->state != MACHINE_STOPPED || !m->started_ns || m->changes.is_unlocked ||
        !machine_lease_holds(m))
        return;
    for (unsigned i = 0; i < m->config.disk_count; i++)
        machine_changes_check_stamp(m, i);
    // A write that is still held has no mark, but may be done in part. After a failed flush, blocks
    // may return to their earlier contents. The server of a qcow2 disk may write when it exits.
    for (unsigned i = 0; i < m->config.disk_count; i++)
        if (m->disks[i]->holding || m->disks[i]->lacking || m->disks[i]->unsaved ||
            virtio_blk_errors(machine_changes_device(m, i)) ||
            machine_disk_open_server(m, i, false, &(struct error){0}) != 0)
            machine_changes_void(m, i, CHANGES_WRITE_FAILED);
    machine_changes_list(m, disks);
    int r = change_file_save(m->changes.fd, disks, m->config.disk_count);
    if (r)
        log_warning("cannot save the change maps: %s. The next backup will read the disks in full",
                    strerror(-r));
}

// ---- migrations ----

bool machine_changes_has_map(const struct machine *m, unsigned index)
{
    return m->changes.disks[index].map != NULL;
}

bool machine_changes_send(struct machine *m, unsigned index, uint32_t *next, struct byte_writer *w)
{
    machine_changes_check_stamp(m, index);
    const struct change_map *map = m->changes.disks[index].map;
    const uint32_t since = *next;
    // A copy is missing the bytes of a file that lie behind the guest's last sector.
    if (!map || change_map_size(map) != m->disks[index]->size)
        return false;
    *next = machine_changes_advance(m, index, false);
    change_map_encode(map, since, w);
    return true;
}

bool machine_changes_receive(struct machine *m, unsigned index, const void *data, size_t length,
                             bool is_last, bool is_copy)
{
    if (index >= m->config.disk_count)
        return false;
    struct machine_disk_changes *disk = &m->changes.disks[index];
    if (!disk->map)
        disk->map = change_map_create(m->disks[index]->size);
    disk->is_arriving = true;
    if (!disk->map || !change_map_merge(disk->map, data, length))
        return false;
    disk->is_arriving = !is_last;
    // Snapshots have the image's file, and a copy may divide the disk differently between image and
    // base. So the next snapshot must not build on an earlier point.
    if (is_last)
        machine_changes_advance(m, index, is_copy);
    return true;
}

// ---- locks and devices ----

void machine_changes_unlocking(struct machine *m)
{
    for (unsigned i = 0; i < m->config.disk_count && !m->changes.is_unlocked; i++)
        if (m->changes.disks[i].map)
            m->changes.disks[i].unlocked = change_stamp_read(m->lock_fds[i], -1);
    m->changes.is_unlocked = true;
}

void machine_changes_locked(struct machine *m)
{
    for (unsigned i = 0; i < m->config.disk_count; i++) {
        const struct machine_disk_changes *disk = &m->changes.disks[i];
        if (m->state == MACHINE_CREATED) {
            if (m->incoming && (!disk->map || disk->is_arriving))
                machine_changes_void(m, i, CHANGES_NOT_MIGRATED);
        } else if (disk->map && m->changes.is_unlocked) {
            const struct change_stamp now = change_stamp_read(m->lock_fds[i], -1);
            if (m->in_doubt || !change_stamp_matches(&disk->unlocked, &now))
                machine_changes_void(m, i, CHANGES_UNLOCKED);
        }
    }
    m->changes.is_unlocked = false;
}

void machine_changes_remove(struct machine *m, unsigned index)
{
    struct machine_disk_changes *disks = m->changes.disks;
    change_map_free(disks[index].map);
    memmove(&disks[index], &disks[index + 1], (MACHINE_DISKS_LIMIT - 1 - index) * sizeof(*disks));
    disks[MACHINE_DISKS_LIMIT - 1] = (struct machine_disk_changes){0};
}

void machine_changes_destroy(struct machine *m)
{
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++)
        change_map_free(m->changes.disks[i].map);
    if (m->changes.fd)
        close(m->changes.fd);
    m->changes = (struct machine_changes){0};
}
