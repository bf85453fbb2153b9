// ferry backup restore
#include <string.h>

#include "base/json_fields.h"
#include "base/units.h"
#include "cli/access/machine_access.h"
#include "cli/backups/backups.h"
#include "cli/backups/in_cluster.h"
#include "cli/cluster/cluster_access.h"
#include "cli/cluster/vm.h"
#include "host/machines/machine_spawn.h"

static int backups_option_net(void *opaque, const char *text, struct error *err)
{
    struct backup_restore *restore = opaque;
    if (restore->net_count == MACHINE_NETS_LIMIT)
        return error_set(err, E2BIG, "a machine has at most %d network cards", MACHINE_NETS_LIMIT);
    restore->nets[restore->net_count++] = text;
    return 0;
}

// A disk goes to a machine that only has the same name if the user has named that machine.
static int backups_restore_disk(const struct backup_options *o, struct backup *backup,
                                unsigned number, const char *name, struct error *err)
{
    char uuid[UUID_TEXT_SIZE];
    if (!o->restore.name && backups_find_uuid(o->common.runtime_dir, name, uuid) &&
        strcmp(uuid, json_field_text(backup->summary, "uuid")) != 0)
        return error_set(err, EINVAL,
                         "the backup is of another machine than this host's '%s': to give it the "
                         "disk anyway, add --name %s",
                         name, name);
    return backup_restore_disk(backup, number, o->common.runtime_dir, name, err);
}

// Adds what was restored to the backup's summary: "file" or "name".
static int backups_restore_from(const struct backup_options *o, struct backup *backup,
                                unsigned disk, struct error *err)
{
    char file[BACKUP_FILE_SIZE];
    struct backup_restore restore = o->restore;
    restore.runtime_dir = o->common.runtime_dir;
    if (!restore.name)
        restore.name = basename(json_field_text(backup->summary, "machine")); // without a tenant
    json_object_set_new(backup->summary, o->output ? "file" : "name",
                        json_string(o->output ? o->output : restore.name));
    if (o->output && backup->record && !o->disk)
        return error_set(err, EINVAL, "say which disk goes to the file, such as --disk disk0");
    if (o->output)
        return backup_restore_to_file(
            backup, o->disk ? backup_disk_file(disk, file) : "cluster.backup", o->output, err);
    if (o->disk)
        return backups_restore_disk(o, backup, disk, restore.name, err);
    if (json_object_get(backup->record, "extra"))
        backup_observer_note(&backup->observer,
                             "the machine will belong to this host alone: `ferry vm backup "
                             "restore` restores into a cluster");
    int r = backup_restore_machine(backup, &restore, err);
    json_object_set_new(backup->summary, "copy", json_boolean(!restore.keeps_identity));
    return r;
}

static int backups_restore_here(const struct backup_options *o, unsigned disk, json_t **summary,
                                struct error *err)
{
    struct backup_target target;
    int r = backups_find_source(o, &target, err);
    if (r)
        return r;
    auto_display struct backup_display display;
    backup_display_begin(&display, IMAGE_STEP_RESTORE);
    auto_backup struct backup backup;
    r = backups_open(o, &target, &display, &backup, err);
    *summary = json_incref(backup.summary);
    return r ? r : backups_restore_from(o, &backup, disk, err);
}

// A machine goes to the cluster if the user says so, or if the original is there.
static int backups_restore_find_place(const struct subcommand *command, struct backup_options *o,
                                      struct error *err)
{
    if (o->output)
        o->common.cluster = NULL; // this computer reads the repository, whatever FERRY_CLUSTER says
    else if ((o->pool || o->tenant) && cluster_access_is_none(&o->common))
        return error_set(err, EINVAL, "--pool and --tenant are only for a cluster");
    else if (o->pool || o->tenant)
        o->common.in_cluster = true;
    else
        return machine_access_find(command, &o->common, o->common.arguments[0], err);
    return 0;
}

static int backups_restore(const struct subcommand *command, void *values, struct error *err)
{
    const struct backup_options *o = values;
    json_auto_t *summary = NULL;
    char outcome[PATH_MAX];
    const int disk = o->disk ? disk_id_parse(o->disk) : 0;
    if (disk < 0)
        return options_usage_error(command, "--disk takes the ID of a disk, such as disk0");
    if (o->output &&
        options_check_form(command, o->common.given, "with --output",
                           "output disk from at password-file format runtime-dir") != OPTIONS_GO)
        return STATUS_USAGE;
    if (backups_restore_find_place(command, values, err))
        return -err->code;
    if (o->common.in_cluster)
        return backups_cluster_restore(o, err);
    int r = backups_restore_here(o, (unsigned)disk, &summary, err);
    if (r)
        return r;
    const char *name = json_field_text(summary, "name");
    if (o->start &&
        machine_spawn_saved(name, &(struct start_request){.runtime_dir = o->common.runtime_dir},
                            err) != STATUS_OK) {
        error_prefix(err, "'%s' is restored, but doesn't start", name);
        return command_fail(command, err);
    }
    snprintf(outcome, sizeof(outcome),
             o->output  ? "is restored to %s"
             : o->start ? "is restored, and '%s' runs"
                        : "is restored. To start it: ferry start %s",
             o->output ? o->output : name);
    backups_print(summary, outcome, o->common.format);
    return STATUS_OK;
}

static const struct option_spec options[] = {
    BACKUP_OPTION_FROM,
    BACKUP_OPTION_AT,
    BACKUP_OPTION_PASSWORD,
    TEXT_OPTION("name", "NAME", struct backup_options, restore.name,
                "the name of the restored machine (that in the backup)"),
    FLAG_OPTION("declare-dead", struct backup_options, restore.is_original_dead,
                "the original will never run again, so keep its UUID, MAC addresses and SSH keys",
                .excludes = "disk"),
    OPTION_USE_ROOM(struct backup_options, use_room),
    MEMBER_CALL_OPTION("net", "KIND[,...]", backups_option_net, struct backup_options, restore,
                       "the network of the next card, as for `ferry run`; can be repeated (user)",
                       .excludes = "disk"),
    FLAG_OPTION("start", struct backup_options, start,
                "then start the machine, as a cluster always does"),
    TEXT_OPTION("disk", "ID", struct backup_options, disk,
                "restore only this disk, such as disk0, to the stopped machine. Its present disk "
                "is detached, and keeps its data"),
    TEXT_OPTION("output", "FILE", struct backup_options, output,
                "write that disk to a new file instead: raw, or .qcow2, .vmdk, .vdi or .vhdx",
                .letter = 'o'),
    TEXT_OPTION("pool", "POOL", struct backup_options, pool,
                "the pool for the disks (the original's, or the only one)",
                .scope = OPTION_IN_CLUSTER),
    TEXT_OPTION("tenant", "NAME", struct backup_options, tenant,
                "the tenant that owns the machine (the one in TENANT/NAME)",
                .scope = OPTION_IN_CLUSTER),
    OPTIONS_COMMON,
    {0},
};
const struct subcommand backup_restore_command = {
    .name = "backup restore",
    .arguments = "NAME",
    .summary = "makes a machine, or one disk, from a backup",
    .details = "The machine keeps its UUID and MAC addresses only if the original was removed or "
               "is declared dead. Otherwise it is a copy. NAME may also be a UUID.",
    .examples = "ferry backup restore web --at 2026-12-20 --name web2\n"
                "ferry backup restore web --from /mnt/nas/backups --declare-dead --start\n"
                "ferry backup restore web --disk disk0 --output web.raw\n",
    .options = options,
    OPTION_VALUES(struct backup_options),
    .act = backups_restore,
};
