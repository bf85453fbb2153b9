#include "host/machines/disk_growth.h"

#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "devices/block/block_create.h"
#include "devices/block/block_image.h"
#include "devices/block/block_nbd.h"
#include "devices/block/block_overlay.h"
#include "devices/block/overlay_mark.h"
#include "host/disks/inventory.h"
#include "host/machines/saved_machine.h"
#include "host/machines/saved_memory.h"
#include "vmm/disks/disk_epoch.h"
#include "vmm/machine_hotplug.h"
#include "vmm/qcow2/backing_record.h"
#include "vmm/qcow2/qcow2_helper.h"

int disk_growth_measure(const struct disk_config *disk, uint64_t *size, struct error *err)
{
    if (block_nbd_is_address(disk->path))
        return error_set(err, ENOTSUP, "disk '%s' must be resized on its storage server",
                         disk->path);
    if (disk->is_qcow2) {
        auto_chain struct qcow2_chain chain = {0};
        const int r = qcow2_chain_open(&chain, disk, false, err);
        *size = chain.size;
        return r;
    }
    auto_close int fd =
        block_image_open(disk->path, &(struct block_file_config){.read_only = true}, err);
    if (fd < 0)
        return fd;
    const off_t end = lseek(fd, 0, SEEK_END);
    if (end < 0)
        return error_set_errno(err, errno, "cannot get the size of disk '%s'", disk->path);
    *size = overlay_disk_size((uint64_t)end);
    return 0;
}

// Growing a file changes it, so nothing may depend on its current contents.
static int disk_growth_check_users(const char *runtime_dir, const struct disk_config *disk,
                                   struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    const struct machine_config writer = {.disks = {*disk}, .disk_count = 1}; // borrows the strings
    char root[PATH_MAX];
    if (disk_epoch_exists(disk->path))
        return error_set(err, EPERM, "'%s' belongs to a cluster machine", disk->path);
    int r = saved_machine_root(runtime_dir, root, err);
    if (r)
        return r;
    r = inventory_open(&inventory, root, NULL, INVENTORY_EVERYTHING | INVENTORY_ONLY_PATHS, err);
    for (size_t i = 0; i < inventory.machine_count && !r; i++) {
        const struct inventory_machine *machine = &inventory.machines[i];
        const struct inventory_disk *known = inventory_find_file(machine, disk->path);
        // If a machine that has left still reads the file, its lock prevents the change.
        if (!known || known->number < 0 || known->is_forgotten ||
            (known->read_only && machine->migration == SAVED_MIGRATED))
            continue;
        r = machine_location_require(runtime_dir, machine->name, NEED_CHANGE, err);
        if (r)
            return r;
        r = saved_memory_admit_disk_change(runtime_dir, machine->name, err)
                ?: inventory_check_storage(known, err);
    }
    return r ? r : inventory_check_bases(root, &writer, err);
}

// Fails if the file isn't writable, or if another process is using it.
static int disk_growth_try_lock(const struct disk_config *disk, struct error *err)
{
    auto_chain struct qcow2_chain chain = {0};
    if (disk->is_qcow2)
        return qcow2_chain_open(&chain, disk, true, err)
                   ?: backing_record_check(&chain, BACKING_COMPARE, NULL, err);
    auto_close int fd = block_image_open(disk->path, &(struct block_file_config){0}, err);
    return fd < 0 ? fd : block_image_claim(fd, disk->path, false, err);
}

int disk_growth_check(const char *runtime_dir, const struct disk_config *disk, uint64_t size,
                      struct error *err)
{
    uint64_t current;
    struct stat st;
    int r = disk_growth_measure(disk, &current, err);
    if (r)
        return r;
    if (stat(disk->path, &st) != 0)
        return error_set_errno(err, errno, "cannot access disk '%s'", disk->path);
    if (size == current)
        return 0;
    r = machine_check_disk_growth(disk, S_ISREG(st.st_mode), current, size, err);
    if (!r && disk->base)
        r = block_overlay_check(disk->path, size, err);
    if (!r)
        r = disk_growth_check_users(runtime_dir, disk, err);
    return r ? r : disk_growth_try_lock(disk, err);
}

int disk_growth_apply(const char *runtime_dir, const struct disk_config *disk, uint64_t size,
                      struct error *err)
{
    uint64_t current;
    int r = disk_growth_check(runtime_dir, disk, size, err);
    if (!r)
        r = disk_growth_measure(disk, &current, err);
    if (r || size == current)
        return r;
    return disk->is_qcow2 ? qcow2_helper_resize(disk, size, false, err)
                          : block_create_grow(disk->path, size, err);
}
