#include "cli/snapshots/disk_export.h"

#include <stdio.h>
#include <string.h>

#include "cli/access/machine_access.h"
#include "cli/cluster/vm_snapshots.h"
#include "cli/command.h"
#include "cli/text/output.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/disk_export.h"

struct export_options {
    struct common_options common;
    const char *snapshot;
};

static int disk_export_act(const struct subcommand *command, void *values, struct error *err)
{
    struct export_options *o = values;
    const char *disk = o->common.arguments[0], *file = o->common.arguments[1];
    const char *slash = strrchr(disk, '/'); // a tenant's machine has one in its name, too
    char machine[2 * NAME_LIMIT + 3];
    snprintf(machine, sizeof(machine), "%.*s", slash ? (int)(slash - disk) : 0, disk);
    if (machine[0] && machine_access_find(command, &o->common, machine, err))
        return -err->code;
    if (!slash || (!o->common.in_cluster && !name_is_valid(machine)))
        return options_usage_error(command, "'%s' names no disk: write it like web/disk0", disk);
    int r = o->common.in_cluster
                ? vm_snapshots_export_disk(&o->common, machine, o->snapshot, slash + 1, file, err)
                : disk_export(SNAPSHOTS_OF(o->common.runtime_dir, machine), o->snapshot, slash + 1,
                              file, err);
    if (r)
        return r;
    if (!o->snapshot && !o->common.in_cluster &&
        saved_migration_check(o->common.runtime_dir, machine, NULL) != 0)
        fprintf(stderr, "ferry: disk export: '%s' has migrated: its new host may have newer data\n",
                machine);
    output_name(file, "written", o->common.format);
    return STATUS_OK;
}

static const struct option_spec options[] = {
    TEXT_OPTION("snapshot", "NAME", struct export_options, snapshot,
                "the disk as this snapshot has it. Then the machine may run"),
    OPTIONS_COMMON,
    {0},
};

const struct subcommand disk_export_command = {
    .name = "disk export",
    .arguments = "DISK FILE",
    .summary = "writes a whole disk to a new file that other programs can read",
    .details = "DISK is a name such as web/disk0. FILE has all that the guest sees, also what "
               "comes from the base.\n"
               "It is a raw image, unless its name ends with .qcow2, .vmdk, .vdi or .vhdx. These "
               "formats need\n"
               "qemu-img, and meanwhile space for a raw copy beside FILE.",
    .options = options,
    OPTION_VALUES(struct export_options),
    .act = disk_export_act,
};
