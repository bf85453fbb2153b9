// Locks, flushes and claims the disks of a machine.
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/file_stamp.h"
#include "base/log.h"
#include "devices/block/block_image.h"
#include "devices/block/block_nbd.h"
#include "devices/block/block_overlay.h"
#include "devices/firmware/flash.h"
#include "devices/virtio/virtio_blk.h"
#include "vmm/boot/firmware_files.h"
#include "vmm/disks/disk_epoch.h"
#include "vmm/disks/machine_space.h"
#include "vmm/disks/variables_owner.h"
#include "vmm/machine_internal.h"
#include "vmm/machine_lease.h"
#include "vmm/machine_migration.h"

// Whether the disk is a file or device on this host. An NBD disk needs no lock here, because its
// server decides who may use it. It also needs no flush, because the next user sees every completed
// write.
static bool machine_disks_is_file(const struct disk_config *disk)
{
    return !disk_config_is_served(disk);
}

// Whether lock_fds has the disk's file. That of a qcow2 disk is only open for reading.
static bool machine_disks_has_file(const struct disk_config *disk)
{
    return !block_nbd_is_address(disk->path);
}

static bool is_to_be_flushed(const struct disk_config *disk)
{
    return !disk->read_only && machine_disks_is_file(disk);
}

int machine_disk_open_server(struct machine *m, unsigned index, bool open, struct error *err)
{
    const struct disk_config *disk = &m->config.disks[index];
    return disk->is_qcow2 && !disk->read_only
               ? block_nbd_command(m->disks[index], open ? BLOCK_NBD_OPEN : BLOCK_NBD_CLOSE, 0, err)
               : 0;
}

// A disk that is being copied stays on this host, so its server needn't exit during the pause.
static int machine_disk_release_server(struct machine *m, unsigned index, struct error *err)
{
    return m->disks[index]->changes ? 0 : machine_disk_open_server(m, index, false, err);
}

static void machine_disk_unlock(struct machine *m, unsigned index)
{
    if (m->config.disks[index].is_qcow2)
        machine_disk_release_server(m, index, &(struct error){0});
    if (!machine_disks_is_file(&m->config.disks[index]))
        return;
    block_image_unlock(m->lock_fds[index]);
    if (m->map_fds[index] >= 0)
        block_image_unlock(m->map_fds[index]);
}

static int machine_disks_lock(struct machine *m, unsigned index, struct error *err)
{
    const struct disk_config *disk = &m->config.disks[index];
    if (!machine_disks_is_file(disk))
        return machine_disk_open_server(m, index, true, err);
    int r = block_image_lock(m->lock_fds[index], disk->path, disk->read_only, err);
    if (r < 0 || m->map_fds[index] < 0)
        return r;
    // On NFS, the map's own lock makes sure that its current contents are read.
    r = block_image_lock(m->map_fds[index], disk->path, disk->read_only, err);
    if (r < 0)
        machine_disk_unlock(m, index);
    return r;
}

// Locks all images, or none on failure.
static int lock_all(struct machine *m, struct error *err)
{
    for (unsigned i = 0; i < m->config.disk_count; i++) {
        int r = machine_disks_lock(m, i, err);
        if (r == 0)
            continue;
        while (i-- > 0)
            machine_disk_unlock(m, i);
        return r;
    }
    int rc = m->config.firmware_vars ? firmware_vars_lock(&m->config, m->files.vars_fd, err) : 0;
    if (rc < 0)
        machine_disks_unlock(m);
    else if (m->config.firmware_vars)
        variables_owner_claim(m->files.vars_owner_fd, &m->config.uuid);
    return rc;
}

static void machine_disks_unlock_variables(struct machine *m)
{
    variables_owner_release(m->files.vars_owner_fd, m->files.vars_fd, &m->config.uuid);
    block_image_unlock(m->files.vars_fd);
}

void machine_disks_unlock(struct machine *m)
{
    machine_changes_unlocking(m);
    for (unsigned i = 0; i < m->config.disk_count; i++) {
        machine_disk_unlock(m, i);
        if (m->files.epoch_fds[i] >= 0)
            disk_epoch_release(m->files.epoch_fds[i], m->config.disks[i].path);
    }
    if (m->config.firmware_vars)
        machine_disks_unlock_variables(m);
}

static bool machine_disks_is_deleted(int fd)
{
    struct stat st;
    return fd >= 0 && fstat(fd, &st) == 0 && S_ISREG(st.st_mode) && !st.st_nlink;
}

const struct disk_config *machine_disks_find_deleted(const struct machine *m)
{
    for (unsigned i = 0; i < m->config.disk_count; i++) {
        const struct disk_config *disk = &m->config.disks[i];
        // These paths can name a file that never had a name.
        if (disk->read_only || strncmp(disk->path, "/proc/", 6) == 0 ||
            strncmp(disk->path, "/dev/fd/", 8) == 0)
            continue;
        if (machine_disks_is_deleted(m->lock_fds[i]) || machine_disks_is_deleted(m->map_fds[i]) ||
            machine_disks_is_deleted(m->base_fds[i]))
            return disk;
        for (unsigned layer = 0; layer < DISK_BACKING_LIMIT; layer++)
            if (machine_disks_is_deleted(m->files.backing_fds[layer][i]))
                return disk;
    }
    return NULL;
}

void machine_disk_close(struct machine *m, unsigned index)
{
    descriptor_close(&m->base_fds[index]);
    int *const fds[] = {&m->lock_fds[index], &m->map_fds[index]};
    for (unsigned i = 0; i < 2; i++) {
        if (*fds[i] < 0)
            continue;
        // The kernel keeps a ring's registered file open for some time after the ring was closed.
        // The explicit unlock releases the disk immediately.
        block_image_unlock(*fds[i]);
        descriptor_close(fds[i]);
    }
}

void machine_disk_retry(struct machine *m, unsigned index)
{
    struct device *device = machine_devices_find_disk(m, m->config.disks[index].number);
    device->ops->resume(device);
    device->ops->quiesce(device);
}

int machine_disks_settle(struct machine *m, struct error *err)
{
    for (unsigned i = 0; i < m->config.disk_count; i++) {
        if (!m->disks[i]->holding && !m->disks[i]->lacking)
            continue;
        // The server may be back since the machine was stopped, or there may be space again.
        machine_disk_retry(m, i);
        if (m->disks[i]->lacking)
            return machine_space_check(m, err);
        if (block_is_out_of_space(m->disks[i]->unsaved))
            return error_set_errno(err, ENOSPC, "cannot flush disk '%s'", m->config.disks[i].path);
        if (m->disks[i]->holding)
            return error_set(err, ENOTCONN,
                             "disk '%s' is disconnected from its server and has pending guest I/O. "
                             "Try again once the server is reachable",
                             m->config.disks[i].path);
    }
    return 0;
}

static int machine_disks_check_map(const struct machine *m, unsigned index, struct error *err)
{
    return m->disks[index]->unsaved < 0
               ? error_set_errno(err, -m->disks[index]->unsaved,
                                 "cannot write the overlay map for disk '%s'",
                                 m->config.disks[index].path)
               : 0;
}

int machine_disk_sync(struct machine *m, unsigned index, struct error *err)
{
    const int r = m->disks[index]->ops->sync(m->disks[index]);
    return r ? error_set_errno(err, -r, "cannot flush disk '%s'", m->config.disks[index].path) : 0;
}

// Makes everything durable that the guest has written. Its I/O has finished.
static int machine_disks_flush(struct machine *m, unsigned index, struct error *err)
{
    if (!is_to_be_flushed(&m->config.disks[index]))
        return 0;
    int r = machine_disks_check_map(m, index, err);
    return r ?: machine_disk_sync(m, index, err);
}

int machine_disks_release(struct machine *m, struct error *err)
{
    for (unsigned i = 0; i < m->config.disk_count; i++) {
        int r = m->disks[i]->changes ? 0 : machine_disks_flush(m, i, err);
        if (r < 0)
            return r;
    }
    for (unsigned i = 0; i < m->config.disk_count; i++) {
        int r = machine_disk_release_server(m, i, err);
        for (unsigned k = 0; r < 0 && k <= i; k++) // the machine continues here
            machine_disk_open_server(m, k, true, &(struct error){0});
        if (r < 0)
            return r;
    }
    machine_disks_unlock(m);
    return 0;
}

void machine_disks_flush_and_unlock(struct machine *m)
{
    struct error err = {0};
    for (unsigned i = 0; i < m->config.disk_count; i++)
        if (is_to_be_flushed(&m->config.disks[i]) && machine_disk_sync(m, i, &err) < 0)
            log_error("%s", err.message);
    machine_disks_unlock(m);
}

// The restore of a snapshot may have replaced the file between its opening and its lock. Then all
// that the guest writes would be lost.
static int machine_disks_check_names(const struct machine *m, struct error *err)
{
    struct stat st;
    for (unsigned i = 0; i < m->config.disk_count; i++)
        if (is_to_be_flushed(&m->config.disks[i]) &&
            (fstat(m->lock_fds[i], &st) != 0 || !st.st_nlink))
            return error_set(err, ESTALE, "disk '%s' was replaced during startup",
                             m->config.disks[i].path);
    return 0;
}

static int claim_all(struct machine *m, uint64_t epoch, uint64_t most, struct error *err)
{
    unsigned new_disks = machine_lease_new_disks(m);
    for (unsigned i = 0; i < m->config.disk_count; i++) {
        if (m->files.epoch_fds[i] < 0)
            continue;
        int rc = disk_epoch_claim(m->files.epoch_fds[i], m->config.disks[i].path, &m->config.uuid,
                                  epoch, disk_epoch_most(epoch, most, m->claimed_epochs[i]),
                                  new_disks & 1u << i, err);
        if (rc < 0)
            return rc;
        m->claimed_epochs[i] = epoch;
    }
    return 0;
}

// Forgets what this host knows of the disks, because another one may have written to them until
// now.
static int forget_old_contents(struct machine *m, struct error *err)
{
    struct stat st;
    for (unsigned i = 0; i < m->config.disk_count; i++) {
        int fd = m->lock_fds[i];
        if (!machine_disks_is_file(&m->config.disks[i]))
            continue;
        // Drops pages that a process on this host (udev, for example) has read from a block device.
        // File systems check for changes themselves when a lock is taken.
        if (fstat(fd, &st) == 0 && S_ISBLK(st.st_mode))
            posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED);
        struct device *device = machine_devices_find_disk(m, m->config.disks[i].number);
        int r = m->map_fds[i] < 0 ? 0 : virtio_blk_reload(device, err);
        if (r < 0)
            return r;
    }
    return machine_firmware_refresh(m, err);
}

int machine_disks_take(struct machine *m, uint64_t epoch, uint64_t most, struct error *err)
{
    int r = lock_all(m, err);
    if (r < 0)
        return r;
    if (m->managed && m->state == MACHINE_CREATED)
        r = machine_disks_check_names(m, err);
    if (m->managed && r == 0)
        r = claim_all(m, epoch, most, err);
    // The previous owner may write until the claim succeeds, so nothing that was read before
    // counts.
    if (r == 0)
        r = forget_old_contents(m, err);
    if (r < 0)
        machine_disks_unlock(m);
    else
        machine_changes_locked(m);
    return r;
}

int machine_disks_acquire(struct machine *m, struct error *err)
{
    uint64_t epoch = m->managed ? machine_lease_epoch(m) : 0;
    if (!machine_lease_holds(m))
        return error_set(err, ETIMEDOUT,
                         "the machine lost its lease, so another host may now own its disks");
    return machine_disks_take(m, epoch, epoch, err);
}

int machine_find_file(const struct machine *m, const char *path, int *disk, int *map_fd)
{
    char map[PATH_MAX];
    *disk = *map_fd = -1;
    for (unsigned i = 0; i < m->config.disk_count; i++) {
        const struct disk_config *config = &m->config.disks[i];
        if (config->read_only || !machine_disks_has_file(config))
            continue;
        if (strcmp(config->path, path) == 0) {
            *disk = (int)i;
            *map_fd = m->map_fds[i];
            return m->lock_fds[i];
        }
        if (m->map_fds[i] >= 0 && block_overlay_map_path(config->path, map) == 0 &&
            strcmp(map, path) == 0)
            return m->map_fds[i];
    }
    bool is_vars = m->config.firmware_vars && strcmp(m->config.firmware_vars, path) == 0;
    return is_vars ? m->files.vars_fd : -1;
}

static int machine_disks_mark_copy(struct machine *m, unsigned index, enum disk_copy copy,
                                   struct error *err)
{
    int fd = m->files.epoch_fds[index];
    int r = fd < 0 ? 0
                   : disk_epoch_mark_copy(fd, m->lock_fds[index], &m->config.uuid, copy,
                                          machine_lease_epoch(m));
    return r < 0 ? error_set_errno(err, -r, "cannot write '%s.epoch'", m->config.disks[index].path)
                 : 0;
}

// The source still has its file locked. So a file that can be locked is one that only this host
// has.
static int machine_disks_store_variables(struct machine *m, struct error *err)
{
    if (!m->firmware.flash || !m->config.firmware_vars ||
        block_image_lock(m->files.vars_fd, m->config.firmware_vars, false, NULL) < 0)
        return 0;
    variables_owner_claim(m->files.vars_owner_fd, &m->config.uuid);
    int r = flash_store(m->firmware.flash);
    machine_disks_unlock_variables(m);
    return r < 0 ? error_set_errno(err, -r, "cannot write UEFI variables to '%s'",
                                   m->config.firmware_vars)
                 : 0;
}

int machine_disks_complete(struct machine *m, unsigned disks, struct error *err)
{
    int r = disks && m->state == MACHINE_CREATED ? machine_disks_store_variables(m, err) : 0;
    for (unsigned i = 0; i < m->config.disk_count && r == 0; i++)
        if (disks & 1u << i)
            r = machine_disks_mark_copy(m, i, DISK_COPY_UNDECIDED, err);
    return r;
}

void machine_disks_disown(struct machine *m, unsigned disks)
{
    struct error err = {0};
    m->disowned_disks = disks;
    // A server may write to its file when it exits, so it must exit before the file is stamped.
    for (unsigned i = 0; i < m->config.disk_count; i++)
        if (disks & 1u << i && (machine_disk_open_server(m, i, false, &err) < 0 ||
                                machine_disks_mark_copy(m, i, DISK_COPY_OLD, &err) < 0))
            log_warning("cannot mark a disk copy as stale: %s", err.message);
}

bool machine_disk_is_disowned(const struct machine *m, unsigned index, struct stat *st)
{
    if (!machine_disks_has_file(&m->config.disks[index]) || fstat(m->lock_fds[index], st) != 0)
        *st = (struct stat){0};
    return m->disowned_disks & 1u << index;
}

int machine_file_fingerprint(int fd, uint64_t *size, uint64_t *changed_ns)
{
    struct stat st;
    if (fstat(fd, &st) < 0)
        return -errno;
    *size = (uint64_t)st.st_size;
    *changed_ns = S_ISREG(st.st_mode) ? file_stamp_of(&st).mtime_ns : 0;
    return 0;
}

int machine_disk_fingerprint(struct machine *m, unsigned index, bool flush, uint64_t *size,
                             uint64_t *changed_ns, struct error *err)
{
    const struct disk_config *disk = &m->config.disks[index];
    if (!machine_disks_has_file(disk)) { // there is no file to compare
        *size = *changed_ns = 0;
        return 0;
    }
    int rc = flush ? machine_disks_flush(m, index, err) : machine_disks_check_map(m, index, err);
    if (rc < 0)
        return rc;
    rc = machine_file_fingerprint(m->lock_fds[index], size, changed_ns);
    return rc < 0 ? error_set_errno(err, -rc, "cannot read disk '%s'", disk->path) : 0;
}
