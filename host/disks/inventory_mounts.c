// The mount points of disks. An empty mount point looks like storage whose disks were deleted, and
// a disk that is made there is hidden after the mount. Device numbers are no proof of a mount,
// because they change at a boot.
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "host/disks/inventory.h"

static bool inventory_is_mount_point(const char *path)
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

bool inventory_update_mounts(const struct inventory_machine *machine)
{
    bool has_changed = false;
    for (size_t i = 0; i < machine->disk_count; i++) {
        struct inventory_disk *disk = &machine->disks[i];
        if (disk->path[0] != '/' ||
            (disk->mount && !inventory_is_mount_point(disk->mount) && disk->is_missing) ||
            inventory_is_below(disk->path, machine->directory))
            continue;
        char *mount = inventory_find_mount(machine, disk->path);
        has_changed |= strcmp(mount ? mount : "", disk->mount ? disk->mount : "") != 0;
        free(disk->mount);
        disk->mount = mount;
    }
    return has_changed;
}

int inventory_check_mounted(const char *root, const char *path, struct error *err)
{
    if (path[0] != '/' || access(path, F_OK) == 0)
        return 0;
    auto_inventory struct inventory inventory = {0};
    auto_free char *directory = inventory_real_directory(path);
    int r = inventory_open(&inventory, root, NULL, INVENTORY_EVERYTHING, err);
    for (size_t m = 0; m < inventory.machine_count && !r; m++) {
        const struct inventory_machine *machine = &inventory.machines[m];
        for (size_t i = 0; i < machine->disk_count && !r; i++) {
            const struct inventory_disk *disk = &machine->disks[i];
            if (!disk->mount || !disk->is_missing || disk->is_forgotten ||
                inventory_is_mount_point(disk->mount))
                continue;
            if (strcmp(path, disk->path) == 0 || inventory_is_below(path, disk->mount) ||
                inventory_is_below(directory, disk->mount) ||
                (directory && strcmp(directory, disk->mount) == 0))
                r = error_set(err, ENODEV,
                              "the storage '%s', which has a disk of '%s', isn't mounted: mount "
                              "it. If it is gone for "
                              "good: `mount --bind %s %s`",
                              disk->mount, machine->name, disk->mount, disk->mount);
        }
    }
    return r;
}
