// ferry rename
#include "host/machines/saved_machine.h"
#include "host/rename/machine_rename.h"
#include "programs/ferry/cluster/cluster_disks.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"

static int rename_in_cluster(const char *name, void *opaque, struct error *err)
{
    return error_set(err, ENOTSUP, "cannot rename '%s': not supported for cluster machines", name);
}

// A cluster machine may refer to one of the machine's disks by its path.
static int rename_check_disks(const struct common_options *common, const char *name,
                              struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    int r = saved_machine_inventory(common->runtime_dir, name, 0, &inventory, err);
    const struct inventory_machine *machine = inventory_find_machine(&inventory, name);
    for (size_t i = 0; machine && i < machine->disk_count && !r; i++)
        if (inventory_is_inside(machine, machine->disks[i].path))
            r = cluster_disks_check_unneeded(common, machine->disks[i].path, err);
    return r ? error_prefix(err, "cannot rename '%s'", name) : 0;
}

static int rename_here(const struct runtime_dir *dir, const char *name, void *opaque,
                       struct error *err)
{
    const struct common_options *common = opaque;
    const char *to = common->arguments[1];
    if (uuid_parse(name, &(struct uuid){0}) == 0)
        return rename_in_cluster(name, opaque, err);
    if (!name_is_free(to))
        return error_set(err, EINVAL, "cannot rename '%s' to '%s': expected " NAME_RULE, name, to);
    if (runtime_dir_is_alive(dir, name) >= 0 &&
        !saved_machine_has_directory(common->runtime_dir, name))
        return error_set(err, ENOENT,
                         "cannot rename '%s': it has no saved configuration because it was started "
                         "without --name",
                         name);
    int r = rename_check_disks(common, name, err);
    if (!r)
        r = machine_rename(dir, common->runtime_dir, name, to, err);
    if (r)
        return r;
    machine_access_warn_of_namesake(common, to);
    output_name(to, "renamed", common->format);
    return 0;
}

const struct subcommand command_rename = {
    .name = "rename",
    .arguments = "NAME NEW",
    .summary = "Rename a stopped machine",
    .details = "The machine keeps its UUID, MAC addresses, disks, snapshots, backups and SSH "
               "login. The guest's hostname doesn't change. Cluster machines can't be renamed.",
    .examples = "# Rename web to shop\n"
                "ferry rename web shop\n",
    .options = options_common,
    .machines =
        &(const struct machine_command){.here = rename_here, .in_cluster = rename_in_cluster},
};
