// The qcow2 disks of a configuration (docs/internals/disks.md).
#include <stdlib.h>
#include <string.h>

#include "base/text/shell.h"
#include "devices/block/block_nbd.h"
#include "vmm/config/machine_config_internal.h"

bool disk_config_is_served(const struct disk_config *disk)
{
    return disk->is_qcow2 || block_nbd_is_address(disk->path);
}

int disk_config_allow_backing(struct disk_config *disk, const char *path, struct error *err)
{
    if (!path || !*path)
        return error_set(err, EINVAL, "backing: must be a file path");
    for (unsigned i = 0; i < DISK_BACKING_LIMIT; i++) {
        if (!disk->backing[i])
            disk->backing[i] = strdup(path);
        if (!disk->backing[i])
            return error_set(err, ENOMEM, "out of memory");
        if (strcmp(disk->backing[i], path) == 0)
            return 0;
    }
    return error_set(err, EINVAL,
                     "too many backing files (maximum: %d). Merge some with qemu-img rebase",
                     DISK_BACKING_LIMIT);
}

void disk_config_clear_backing(struct disk_config *disk)
{
    for (unsigned i = 0; i < DISK_BACKING_LIMIT; i++) {
        free(disk->backing[i]);
        disk->backing[i] = NULL;
    }
}

void disk_config_make_raw(struct disk_config *disk)
{
    disk->is_qcow2 = false;
    disk->is_raw = true;
    disk_config_clear_backing(disk);
}

int disk_config_take_format(struct disk_config *disk, const struct disk_config *from,
                            struct error *err)
{
    int r = 0;
    disk_config_clear_backing(disk);
    disk->is_qcow2 = from->is_qcow2;
    disk->is_raw = !from->is_qcow2;
    for (unsigned i = 0; i < DISK_BACKING_LIMIT && from->backing[i] && !r; i++)
        r = disk_config_allow_backing(disk, from->backing[i], err);
    return r;
}

json_t *disk_config_backing_json(const struct disk_config *disk)
{
    json_t *list = json_array();
    for (unsigned i = 0; i < DISK_BACKING_LIMIT && disk->backing[i]; i++)
        json_array_append_new(list, json_string(disk->backing[i]));
    return list;
}

int config_read_disk_format(struct disk_config *disk, const json_t *value, struct error *err)
{
    const char *text = json_is_string(value) ? json_string_value(value) : "";
    disk->is_raw = strcmp(text, "raw") == 0;
    disk->is_qcow2 = strcmp(text, "qcow2") == 0;
    return disk->is_raw || disk->is_qcow2
               ? 0
               : error_set(err, EINVAL, "format: must be \"raw\" or \"qcow2\"");
}

int config_read_backing(struct disk_config *disk, const json_t *value, struct error *err)
{
    int r = json_is_array(value) ? 0 : error_set(err, EINVAL, "backing: must be an array");
    for (size_t i = 0; i < json_array_size(value) && !r; i++)
        r = disk_config_allow_backing(disk, json_string_value(json_array_get(value, i)), err);
    return r;
}

int disk_config_check_format(const struct disk_config *disk, struct error *err)
{
    if (!disk->is_qcow2 && disk->backing[0])
        return error_set(err, EINVAL, "disk '%s': backing= requires format=qcow2", disk->path);
    if (disk->is_qcow2 && block_nbd_is_address(disk->path))
        return error_set(err, EINVAL, "disk '%s': format=qcow2 is only supported for files",
                         disk->path);
    if (disk->is_qcow2 && (disk->size || disk->base))
        return error_set(err, EINVAL,
                         "size= and base= only apply to raw disks, but '%s' is qcow2. Use a raw "
                         "file such as NAME.img, or manage the qcow2 file with qemu-img",
                         disk->path);
    return 0;
}

int disk_config_refuse_qcow2(const char *path, const char *what, struct error *err)
{
    return error_set(err, ENOTSUP,
                     "%s can't use qcow2 disk '%s'. To convert it to raw, run: qemu-img convert -f "
                     "qcow2 -O raw %s NAME.img",
                     what, path, shell_plain_or(path, "FILE"));
}
