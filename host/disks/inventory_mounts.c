// The mount points of disks. An empty mount point looks like storage whose disks were deleted, and
// a disk that is made there is hidden after the mount. One that isn't empty often has the older
// copy from before a move to that storage. Device numbers are no proof of a mount, because they
// change at a boot.
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "host/disks/inventory.h"

bool inventory_is_mount_point(const char *path)
{
    struct statx st;
    return statx(AT_FDCWD, path, 0, 0, &st) == 0 && (st.stx_attributes & STATX_ATTR_MOUNT_ROOT);
}

static bool inventory_is_below(const char *path, const char *directory)
{
    const size_t length = strlen(directory);
    return path && strncmp(path, directory, length) == 0 && path[length] == '/';
}

// Returns the real path of a file's directory, which the caller frees, or NULL.
static char *inventory_real_directory(const char *path)
{
    auto_free char *file = realpath(path, NULL);
    const char *real = file ? file : path;
    auto_free char *directory = strndup(real, (size_t)(basename(real) - real));
    return directory ? realpath(directory, NULL) : NULL;
}

// Returns NULL for a file system that can't be missing while the machine's directory is there.
static char *inventory_find_mount(const struct inventory_machine *machine, const char *path)
{
    auto_free char *home = realpath(machine->directory, NULL);
    char *mount = inventory_real_directory(path);
    while (mount && mount[0] && !inventory_is_mount_point(mount))
        *strrchr(mount, '/') = 0;
    if (mount && strlen(mount) > 1 && strcmp(mount, "/dev") != 0 &&
        !inventory_is_below(home, mount))
        return mount;
    free(mount);
    return NULL;
}

// Whether the file at the disk's path lies in the mount point, instead of on the disk's storage.
static bool inventory_is_uncovered(const struct inventory_disk *disk)
{
    if (!disk->mount || disk->is_missing || disk->read_only ||
        inventory_is_mount_point(disk->mount))
        return false;
    auto_free char *file = realpath(disk->path, NULL);
    return inventory_is_below(file, disk->mount);
}

bool inventory_update_mounts(const struct inventory_machine *machine)
{
    bool has_changed = false;
    for (size_t i = 0; i < machine->disk_count; i++) {
        struct inventory_disk *disk = &machine->disks[i];
        if (disk->path[0] != '/' ||
            (disk->mount && !inventory_is_mount_point(disk->mount) && disk->is_missing) ||
            inventory_is_uncovered(disk) || inventory_is_below(disk->path, machine->directory))
            continue;
        char *mount = inventory_find_mount(machine, disk->path);
        has_changed |= strcmp(mount ? mount : "", disk->mount ? disk->mount : "") != 0;
        free(disk->mount);
        disk->mount = mount;
    }
    return has_changed;
}

int inventory_forget_mounts(const char *root, const char *name, struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    const int r = inventory_open(&inventory, root, name, INVENTORY_LOCK, err);
    const struct inventory_machine *machine = inventory_find_machine(&inventory, name);
    bool has_changed = false;
    for (size_t i = 0; !r && machine && i < machine->disk_count; i++) {
        struct inventory_disk *disk = &machine->disks[i];
        if (disk->number < 0 || !inventory_is_uncovered(disk))
            continue;
        free(disk->mount);
        disk->mount = NULL;
        has_changed = true;
    }
    return has_changed ? inventory_save(&inventory, machine, err) : r;
}

int inventory_check_storage(const struct inventory_disk *disk, struct error *err)
{
    if (disk->is_hung)
        return error_set(err, ETIMEDOUT,
                         "cannot access '%s': its storage isn't responding. Check the file server, "
                         "and then try again",
                         disk->path);
    if (inventory_is_uncovered(disk))
        return error_set(
            err, ENODEV,
            "'%s' isn't mounted, so the file found at '%s' may be an outdated copy. Mount the "
            "storage or, if you put the file there yourself, use `ferry start --force`",
            disk->mount, disk->path);
    if (disk->mount && disk->is_missing && !inventory_is_mount_point(disk->mount))
        return error_set(err, ENODEV, "'%s' isn't mounted, so '%s' is unavailable", disk->mount,
                         disk->path);
    return 0;
}

int inventory_check_storages(const char *root, const char *name,
                             const struct machine_config *config, struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    int r = inventory_open(&inventory, root, name, 0, err);
    const struct inventory_machine *machine = inventory_find_machine(&inventory, name);
    for (size_t i = 0; machine && i < machine->disk_count && !r; i++) {
        const struct inventory_disk *disk = &machine->disks[i];
        const bool is_used =
            config ? !!machine_config_find_path(config, disk->path) : disk->number >= 0;
        if (is_used && !disk->is_missing)
            r = inventory_check_storage(disk, err);
    }
    return r;
}

// Whether a file would be on the disk's storage. `directory` is the file's real one, or NULL.
static bool inventory_shares_mount(const struct inventory_disk *disk, const char *path,
                                   const char *directory)
{
    return disk->mount && (strcmp(path, disk->path) == 0 || inventory_is_below(path, disk->mount) ||
                           inventory_is_below(directory, disk->mount) ||
                           (directory && strcmp(directory, disk->mount) == 0));
}

static int inventory_check_mounted_for(const char *root, const char *name, const char *path,
                                       const char *directory, struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    const int r = inventory_open(&inventory, root, name, 0, err);
    const struct inventory_machine *machine = inventory_find_machine(&inventory, name);
    for (size_t i = 0; !r && machine && i < machine->disk_count; i++) {
        const struct inventory_disk *disk = &machine->disks[i];
        if (disk->is_forgotten || (disk->number < 0 && !disk->is_missing))
            continue;
        if (inventory_shares_mount(disk, path, directory) && inventory_check_storage(disk, NULL))
            return error_set(err, ENODEV,
                             "'%s' isn't mounted, and machine '%s' has a disk there. Mount the "
                             "storage and try again. If the storage is permanently lost, bypass "
                             "this check with: mount --bind %s %s",
                             disk->mount, name, disk->mount, disk->mount);
    }
    return r;
}

int inventory_check_mounted(const char *root, const char *path, struct error *err)
{
    if (path[0] != '/' || access(path, F_OK) == 0)
        return 0;
    auto_inventory struct inventory inventory = {0};
    auto_free char *directory = inventory_real_directory(path);
    int r =
        inventory_open(&inventory, root, NULL, INVENTORY_EVERYTHING | INVENTORY_ONLY_PATHS, err);
    for (size_t m = 0; m < inventory.machine_count && !r; m++) {
        const struct inventory_machine *machine = &inventory.machines[m];
        bool is_concerned = false;
        for (size_t i = 0; i < machine->disk_count; i++)
            is_concerned |= inventory_shares_mount(&machine->disks[i], path, directory);
        if (is_concerned)
            r = inventory_check_mounted_for(root, machine->name, path, directory, err);
    }
    return r;
}
