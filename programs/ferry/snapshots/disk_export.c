#include "programs/ferry/snapshots/disk_export.h"

#include <stdio.h>
#include <string.h>

#include "base/json_fields.h"
#include "host/backups/disk_rescue.h"
#include "host/machines/host_path.h"
#include "host/machines/running_disks.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/disk_export.h"
#include "programs/ferry/access/machine_access.h"
#include "programs/ferry/cluster/vm_snapshots.h"
#include "programs/ferry/text/output.h"

struct export_options {
    struct common_options common;
    const char *snapshot;
    bool salvage;
};

static int disk_export_listed(const char *runtime_dir, const char *reference, const char *named,
                              bool salvage, struct error *err)
{
    char file[PATH_MAX];
    auto_inventory struct inventory inventory = {0};
    struct inventory_machine *machine;
    struct inventory_disk *disk;
    int r = saved_machine_inventory(runtime_dir, NULL, INVENTORY_EVERYTHING, &inventory, err);
    if (r)
        return r;
    r = inventory_find(&inventory, reference, &machine, &disk, err);
    if (!r)
        r = inventory_check_storage(disk, err);
    if (!r)
        r = host_path_resolve_output(named, runtime_dir, machine->name, file, err);
    if (r)
        return r;
    if (disk->state == DISK_STATE_INCOMPLETE)
        return error_set(
            err, EINVAL,
            "'%s' is an incomplete copy. Export the disk from the machine's current host",
            reference);
    if (disk->state != DISK_STATE_CURRENT)
        fprintf(stderr, "note: disk '%s' is in state '%s'\n", reference,
                disk_state_names[disk->state]);
    const struct disk_config files = inventory_files_of(disk);
    if (salvage)
        return disk_export_salvage(&files, file, err);
    if (disk->number < 0)
        return disk_export_files(&files, file, err);
    return disk_export(SNAPSHOTS_OF(runtime_dir, machine->name), NULL,
                       DISK_ID((unsigned)disk->number), file, err);
}

// Exports a disk of which only a running machine has a copy. Returns 1 for any other disk.
static int disk_export_deleted(const char *runtime_dir, const char *name, const char *id,
                               const char *file, struct error *err)
{
    struct control_client *machine = NULL;
    struct runtime_dir dir;
    int r = runtime_dir_open(&dir, runtime_dir, err);
    if (r)
        return r;
    json_auto_t *deleted = running_disks_list_deleted_of(&dir, name);
    r = json_list_find(deleted, "id", id)
            ? machine_client_connect(&dir, name, ACCESS_TIMEOUT_MS, &machine, err)
            : 1;
    runtime_dir_close(&dir);
    if (!r)
        r = disk_rescue_export(machine, runtime_dir, name, id, file, err);
    control_client_close(machine);
    return r;
}

static int disk_export_act(const struct subcommand *command, void *values, struct error *err)
{
    struct export_options *o = values;
    const char *disk = o->common.arguments[0];
    const char *slash = strrchr(disk, '/'); // a tenant's machine has a slash in its name, too
    char machine[2 * NAME_LIMIT + 3], file[PATH_MAX];
    snprintf(machine, sizeof(machine), "%.*s", slash ? (int)(slash - disk) : 0, disk);
    bool is_name = slash && disk[0] != '/' && disk[0] != '.'; // not a path or a UUID
    if (is_name && machine_access_find(command, &o->common, machine, NEED_NOTHING, err))
        return -err->code;
    bool in_cluster = is_name && o->common.in_cluster;
    if (o->snapshot && !in_cluster && !(is_name && name_is_valid(machine)))
        return options_usage_error(command, "--snapshot requires MACHINE/DISK, such as web/disk0");
    // The file at the path of a deleted disk isn't that disk.
    if (in_cluster && !o->snapshot && vm_refuse_deleted_disks(&o->common, machine, err))
        return -err->code;
    if (host_path_resolve_output(o->common.arguments[1], o->common.runtime_dir,
                                 in_cluster ? "" : machine, file, err) != 0)
        return -err->code;
    int r = 1;
    if (in_cluster)
        r = disk_export_as(file, vm_snapshots_receive_disk,
                           &(struct vm_disk_source){&o->common, machine, o->snapshot, slash + 1},
                           file, err);
    else if (o->snapshot)
        r = disk_export(SNAPSHOTS_OF(o->common.runtime_dir, machine), o->snapshot, slash + 1, file,
                        err);
    else if (is_name && name_is_valid(machine))
        r = disk_export_deleted(o->common.runtime_dir, machine, slash + 1, file, err);
    if (r > 0)
        r = disk_export_listed(o->common.runtime_dir, disk, o->common.arguments[1], o->salvage,
                               err);
    if (r)
        return r;
    output_name(o->common.arguments[1], "written", o->common.format);
    return STATUS_OK;
}

static const struct option_spec options[] = {
    TEXT_OPTION("snapshot", "NAME", struct export_options, snapshot,
                "Export from this snapshot, even while the machine is running"),
    FLAG_OPTION("salvage", struct export_options, salvage,
                "Export what remains of a truncated overlay on this host"),
    OPTIONS_COMMON,
    {0},
};

const struct subcommand disk_export_command = {
    .name = "disk export",
    .arguments = "DISK FILE",
    .summary = "Export a disk to a new standalone image file",
    .details = "DISK is a name such as web/disk0. The export contains the entire disk as the guest "
               "sees it, including the base image. Stop the machine first, unless you're "
               "recovering a disk whose file was deleted while in use.\n\n"
               "The output is raw unless FILE ends in .qcow2, .vmdk, .vdi or .vhdx. Those formats "
               "require qemu-img and enough space next to FILE for a temporary raw copy.",
    .examples = "# Export a stopped machine's disk as qcow2\n"
                "ferry disk export db/disk0 db.qcow2\n"
                "# Export a disk from a snapshot\n"
                "ferry disk export db/disk0 db.raw --snapshot before-upgrade\n",
    .options = options,
    OPTION_VALUES(struct export_options),
    .act = disk_export_act,
};
