#include "host/snapshots/disk_convert.h"

#include <fcntl.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "host/disks/disk_files.h"
#include "host/machines/saved_machine.h"
#include "host/machines/saved_memory.h"
#include "host/snapshots/disk_export.h"

// Chooses a free name: the machine may have got the qcow2 file back after an earlier conversion.
static char *disk_convert_choose_path(const char *from)
{
    const char *dot = strrchr(basename(from), '.');
    const int stem = (int)(dot && strcmp(dot, ".qcow2") == 0 ? (size_t)(dot - from) : strlen(from));
    for (unsigned attempt = 1;; attempt++) {
        char *path;
        if ((attempt == 1 ? asprintf(&path, "%.*s.img", stem, from)
                          : asprintf(&path, "%.*s-%u.img", stem, from, attempt)) < 0)
            return NULL;
        if (faccessat(AT_FDCWD, path, F_OK, AT_SYMLINK_NOFOLLOW) != 0)
            return path;
        free(path);
    }
}

static int disk_convert_one(struct disk_config *disk, json_t *converted, struct error *err)
{
    auto_free char *path = disk_convert_choose_path(disk->path);
    int r = path ? disk_export_files(disk, path, err) : error_set(err, ENOMEM, "out of memory");
    if (r)
        return r;
    json_array_append_new(converted, json_pack("{s:s, s:s, s:s}", "id", DISK_ID(disk->number),
                                               "from", disk->path, "path", path));
    disk_files_copy_access(disk->path, path); // if this fails, only the caller can read the copy
    disk_config_make_raw(disk);
    r = disk_identity_create(&disk->identity, err);
    return r ? r : machine_config_set_text(&disk->path, path, err);
}

static int disk_convert_all(struct machine_config *config, void *converted, struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        if (config->disks[i].is_qcow2)
            r = disk_convert_one(&config->disks[i], converted, err);
    return r || json_array_size(converted)
               ? r
               : error_set(err, ENOENT, "machine '%s' has no qcow2 disks", config->name);
}

// The configuration may have been saved although that was reported as a failure.
static void disk_convert_undo(const char *runtime_dir, const char *name, const json_t *converted)
{
    auto_inventory struct inventory inventory = {0};
    if (saved_machine_inventory(runtime_dir, name, 0, &inventory, NULL) != 0)
        return;
    for (size_t i = 0; i < json_array_size(converted); i++) {
        const char *path = json_field_text(json_array_get(converted, i), "path");
        if (inventory_check_unneeded(&inventory, path, NULL, NULL) == 0)
            disk_files_undo_creation(path);
    }
}

int disk_convert(const char *runtime_dir, const char *name, json_t *converted, struct error *err)
{
    auto_config struct machine_config config = {0};
    int r = saved_machine_read(runtime_dir, name, &config, err);
    if (!r)
        r = machine_location_require(runtime_dir, name, NEED_CHANGE, err);
    if (r)
        return r;
    r = snapshot_restore_recover(SNAPSHOTS_OF(runtime_dir, name), err);
    if (r)
        return r;
    // This lock keeps the machine from starting with the old disks meanwhile.
    auto_close int record = saved_migration_open(runtime_dir, name, false, err);
    if (record == -EBUSY)
        return error_set(err, EBUSY, "'%s' is in use. Stop it first: ferry stop %s", name, name);
    r = record < 0 ? record : saved_machine_check_current(runtime_dir, name, err);
    if (!r)
        r = saved_memory_admit_disk_change(runtime_dir, name, err);
    if (!r)
        r = saved_machine_edit(runtime_dir, name, &config, disk_convert_all, converted, err);
    if (r)
        disk_convert_undo(runtime_dir, name, converted);
    return r;
}
