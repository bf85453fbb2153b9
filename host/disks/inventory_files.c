// Recognizes the files of a stopped machine's disks, which no lock protects.
#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/confined_path.h"
#include "host/disks/inventory.h"

struct inventory_file_id inventory_file_id_of(int fd)
{
    struct statx st;
    if (fd < 0 || statx(fd, "", AT_EMPTY_PATH, STATX_TYPE | STATX_INO | STATX_BTIME, &st) != 0 ||
        !S_ISREG(st.stx_mode))
        return (struct inventory_file_id){0};
    const uint64_t born_ns = (uint64_t)st.stx_btime.tv_sec * NSEC_PER_SEC + st.stx_btime.tv_nsec;
    // JSON has no larger integers.
    return (struct inventory_file_id){.inode = st.stx_ino & INT64_MAX,
                                      .born_ns =
                                          st.stx_mask & STATX_BTIME ? born_ns & INT64_MAX : 0};
}

struct inventory_file_id inventory_read_file_id(const char *path)
{
    auto_close int fd = path[0] == '/' ? path_open(path, O_PATH | O_CLOEXEC, 0) : -1;
    return inventory_file_id_of(fd);
}

static bool inventory_file_id_equal(struct inventory_file_id a, struct inventory_file_id b)
{
    return a.inode == b.inode && a.born_ns == b.born_ns;
}

// Returns whether an entry has changed.
static bool inventory_update_files(const struct inventory_machine *machine, const char *only)
{
    char snapshots[PATH_MAX];
    bool has_changed = false;
    snprintf(snapshots, sizeof(snapshots), "%s/snapshots", machine->directory);
    const bool has_snapshots = access(snapshots, F_OK) == 0;
    for (size_t i = 0; i < machine->disk_count; i++) {
        struct inventory_disk *disk = &machine->disks[i];
        // Only a restore needs this record, and the deletion of a disk among the user's files.
        if (!has_snapshots && !disk->file.inode)
            continue;
        // A restore also replaces disks that are only plugged in, which look detached.
        const bool is_in_use = disk->state == DISK_STATE_CURRENT ||
                               disk->state == DISK_STATE_SHARED ||
                               (only && disk->state == DISK_STATE_DETACHED);
        if (disk->read_only || !is_in_use || (only && !inventory_is_same_file(disk->path, only)))
            continue;
        const struct inventory_file_id now = inventory_read_file_id(disk->path);
        if (!now.inode || inventory_file_id_equal(now, disk->file))
            continue;
        disk->file = now;
        has_changed = true;
    }
    return has_changed;
}

int inventory_note_files(const char *root, const char *name, const char *only, struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    // Usually there is nothing to do, so check without the lock first.
    int r = inventory_open(&inventory, root, name, 0, err);
    const struct inventory_machine *machine = inventory_find_machine(&inventory, name);
    if (r || !machine || machine->damage.code ||
        (!inventory_update_mounts(machine) && !inventory_update_files(machine, only)))
        return r;
    inventory_close(&inventory);
    r = inventory_open(&inventory, root, name, INVENTORY_LOCK, err);
    machine = inventory_find_machine(&inventory, name);
    if (r || !machine)
        return r;
    inventory_update_files(machine, only);
    return inventory_save(&inventory, machine, err);
}

bool inventory_is_other_file(const struct inventory_machine *machine,
                             const struct inventory_disk *disk)
{
    char record[PATH_MAX];
    const struct inventory_file_id now = inventory_read_file_id(disk->path);
    if (!now.inode)
        return false;
    if (disk->file.inode)
        return !inventory_file_id_equal(now, disk->file);
    // Version 0.3.0 has recorded no files. Each start writes the migration record, so a file that
    // is younger than that record hasn't been the machine's.
    snprintf(record, sizeof(record), "%s/" MIGRATION_RECORD, machine->directory);
    return !disk->made_by_ferry && now.born_ns > disk_stamp_read(record).mtime_ns;
}
