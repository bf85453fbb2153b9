// Protects the files on which overlays are based. Locks do that only while an overlay is open.
#include <string.h>

#include "base/json_fields.h"
#include "base/text/shell.h"
#include "devices/block/block_overlay.h"
#include "host/disks/hung_storage.h"
#include "host/disks/inventory.h"
#include "vmm/qcow2/qcow2_chain.h"

#define WOULD_DESTROY(WHAT)                                                                        \
    "writing to '%s' would corrupt " WHAT                                                          \
    " '%s', which uses it as a backing file. Use a copy, or append ',ro' to the path to attach "   \
    "it read-only. Alternatively, "

bool inventory_needs_base(const char *path, const char *base)
{
    return base &&
           (hung_storage_has(path) || block_overlay_find_kind(path, NULL) != BLOCK_OVERLAY_COPY);
}

bool inventory_needs_backing(const struct inventory_disk *disk)
{
    struct qcow2_header header;
    char backing[PATH_MAX];
    return json_array_size(disk->backing) &&
           (hung_storage_has(disk->path) ||
            qcow2_chain_peek(disk->path, &header, backing, &(struct error){0}) || *backing);
}

bool inventory_is_overlay_of(const struct inventory_disk *disk, const char *path)
{
    for (size_t i = 0; i < json_array_size(disk->backing); i++)
        if (inventory_is_same_file(path, json_string_value(json_array_get(disk->backing, i))))
            return inventory_needs_backing(disk);
    return inventory_is_same_file(path, disk->base) && inventory_needs_base(disk->path, disk->base);
}

// Whether the machine's records name the file as a base or a backing file.
static bool inventory_names_base(const struct inventory_machine *machine, const char *path)
{
    for (size_t i = 0; i < machine->disk_count; i++) {
        const struct inventory_disk *disk = &machine->disks[i];
        if (inventory_is_same_file(path, disk->base))
            return true;
        for (size_t k = 0; k < json_array_size(disk->backing); k++)
            if (inventory_is_same_file(path, json_string_value(json_array_get(disk->backing, k))))
                return true;
    }
    return false;
}

static int inventory_check_overlays(const char *root, const char *machine_name, const char *path,
                                    bool is_writer, struct error *err)
{
    char name[INVENTORY_NAME_SIZE];
    auto_inventory struct inventory inventory = {0};
    const int r = inventory_open(&inventory, root, machine_name, INVENTORY_SKIP_HUNG, err);
    const struct inventory_machine *machine = inventory_find_machine(&inventory, machine_name);
    if (r || !machine)
        return r;
    for (size_t i = 0; i < machine->disk_count; i++) {
        const struct inventory_disk *disk = &machine->disks[i];
        const bool is_used = disk->number >= 0 && migration_record_is_here(machine->migration);
        // Another machine's missing disk may be on a file system that isn't mounted.
        const bool is_gone = disk->is_forgotten || (disk->is_missing && (is_writer || !is_used));
        if (is_gone || !inventory_is_overlay_of(disk, path))
            continue;
        inventory_name_disk(machine, disk, name);
        if (is_used)
            return error_set(err, EBUSY,
                             WOULD_DESTROY("disk") "delete the dependent disk with `ferry set %s "
                                                   "--remove disk%d` and `ferry disk rm`",
                             path, name, machine->name, disk->number);
        return error_set(err, EBUSY,
                         WOULD_DESTROY("disk") "remove the dependent disk: ferry disk rm %s", path,
                         name, shell_plain_or(name, "DISK"));
    }
    return 0;
}

static int inventory_check_snapshot_bases(const struct inventory_machine *machine, const char *path,
                                          struct error *err)
{
    const json_t *need;
    size_t i;
    json_array_foreach (machine->needs, i, need)
        if (strcmp(json_field_text(need, "as"), "base") == 0 &&
            inventory_is_same_file(path, json_field_text(need, "path")))
            return error_set(
                err, EBUSY,
                WOULD_DESTROY("snapshot") "remove the snapshot with `ferry snapshot rm`", path,
                json_field_text(need, "user"));
    return 0;
}

int inventory_check_bases(const char *root, const struct machine_config *config, struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    char own[PATH_MAX];
    int r = 0;
    snprintf(own, sizeof(own), "%s/%s/", root, config->name);
    for (unsigned i = 0; i < config->disk_count && !r; i++) {
        const char *path = config->disks[i].path;
        // Most machines only write in their own directory, and don't pay for reading the others.
        if (config->disks[i].read_only || strncmp(path, own, strlen(own)) == 0)
            continue;
        for (unsigned k = 0; k < config->disk_count; k++)
            if (inventory_is_same_file(path, config->disks[k].base) &&
                inventory_needs_base(config->disks[k].path, config->disks[k].base))
                return error_set(err, EBUSY, WOULD_DESTROY("disk") "omit one of the disks", path,
                                 config->disks[k].path);
        if (!inventory.root)
            r = inventory_open(&inventory, root, NULL, INVENTORY_EVERYTHING | INVENTORY_ONLY_PATHS,
                               err);
        for (size_t m = 0; m < inventory.machine_count && !r; m++) {
            const struct inventory_machine *machine = &inventory.machines[m];
            const bool is_writer = strcmp(machine->name, config->name) == 0;
            if (inventory_names_base(machine, path))
                r = inventory_check_overlays(root, machine->name, path, is_writer, err);
            if (!r)
                r = inventory_check_snapshot_bases(machine, path, err);
        }
    }
    return r;
}
