// ferry backup restore
#include <string.h>
#include <unistd.h>

#include "base/json_fields.h"
#include "base/process/terminal.h"
#include "host/backups/backup_hosts.h"
#include "host/machines/host_path.h"
#include "host/machines/machine_spawn.h"
#include "host/machines/saved_machine.h"
#include "programs/ferry/access/machine_access.h"
#include "programs/ferry/backups/backups.h"
#include "programs/ferry/backups/in_cluster.h"
#include "programs/ferry/cluster/cluster_access.h"
#include "programs/ferry/cluster/vm.h"
#include "programs/ferry/text/output.h"

static int backups_option_net(void *opaque, const char *text, struct error *err)
{
    struct backup_restore *restore = opaque;
    if (restore->net_count == MACHINE_NETS_LIMIT)
        return error_set(err, E2BIG, "too many NICs (maximum: %d)", MACHINE_NETS_LIMIT);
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
                         "the backup belongs to a different machine, not the local '%s'. To "
                         "restore the disk anyway, add --name %s",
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
    const char *asked = o->common.arguments[0];
    if (uuid_parse(asked, &(struct uuid){0}) == 0)
        asked = json_field_text(backup->summary, "machine");
    if (!restore.name)
        restore.name = basename(asked); // without a tenant
    json_object_set_new(backup->summary, o->output ? "file" : "name",
                        json_string(o->output ? o->output : restore.name));
    if (o->output && backup->record && !o->disk)
        return error_set(err, EINVAL, "--output requires --disk, for example --disk disk0");
    char output[PATH_MAX];
    if (o->output &&
        host_path_resolve_output(o->output, restore.runtime_dir, restore.name, output, err) != 0)
        return -err->code;
    if (o->output)
        return backup_restore_to_file(
            backup, o->disk ? backup_disk_file(disk, file) : "cluster.backup", output, err);
    if (o->disk)
        return backups_restore_disk(o, backup, disk, restore.name, err);
    if (json_object_get(backup->record, "extra"))
        backup_observer_note(&backup->observer, "restoring as a local machine. To restore into a "
                                                "cluster, use `ferry vm backup restore`");
    int r = backup_restore_machine(backup, &restore, err);
    json_object_set_new(backup->summary, "copy", json_boolean(!restore.keeps_identity));
    return r;
}

static int backups_restore_here(const struct backup_options *o, const struct backup_target *target,
                                unsigned disk, json_t **summary, struct error *err)
{
    auto_display struct backup_display display;
    backup_display_begin(&display, IMAGE_STEP_RESTORE);
    auto_backup struct backup backup;
    int r = backups_open(o, true, target, &display, &backup, err);
    *summary = json_incref(backup.summary);
    if (!r)
        r = backups_restore_from(o, &backup, disk, err);
    if (r)
        backups_record_damage(o, target, &backup, err);
    return r;
}

static int backups_restore_one(const struct backup_options *o, const struct backup_target *target,
                               unsigned disk, struct error *err)
{
    json_auto_t *summary = NULL;
    char outcome[PATH_MAX];
    int r = backups_restore_here(o, target, disk, &summary, err);
    if (r)
        return r;
    const char *name = json_field_text(summary, "name");
    if (o->start &&
        machine_spawn_saved(name, &(struct start_request){.runtime_dir = o->common.runtime_dir},
                            err) != STATUS_OK) {
        error_prefix(err, "'%s' was restored but failed to start", name);
        return -EIO;
    }
    if (o->output)
        snprintf(outcome, sizeof(outcome), "restored to %s", o->output);
    else if (o->start)
        snprintf(outcome, sizeof(outcome), "restored; '%s' is running", name);
    else
        snprintf(outcome, sizeof(outcome), "restored. To boot it, run: ferry start %s", name);
    backups_print(summary, outcome, o->common.format);
    return 0;
}

// Whether a later backup of another machine has the same name, as it does if this machine was
// renamed after its last backup.
static bool backups_name_was_reused(const json_t *summaries, const json_t *summary)
{
    const json_t *other;
    size_t i;
    json_array_foreach (summaries, i, other)
        if (json_equal(json_object_get(other, "machine"), json_object_get(summary, "machine")) &&
            json_field_number(other, "time_ns") > json_field_number(summary, "time_ns"))
            return true;
    return false;
}

// A machine that is here already is left alone, so the command can be retried after a failure.
static int backups_restore_next(const struct backup_options *o, const struct backup_target *target,
                                const json_t *summaries, const json_t *newest, struct error *err)
{
    const char *name = json_field_text(newest, "machine");
    auto_config struct machine_config present = {0};
    char text[UUID_TEXT_SIZE], other_name[NAME_LIMIT + 1];
    struct backup_options one = *o;
    struct uuid uuid;
    uuid_parse(json_field_text(newest, "uuid"), &uuid);
    int r = saved_machine_find_copy(o->common.runtime_dir, &uuid, "", &present, err);
    if (r > 0) {
        fprintf(stderr, "note: '%s' already exists on this host\n", present.name);
        return 0;
    }
    one.common.arguments = (char *[]){uuid_format(&uuid, text), NULL};
    one.restore.name = basename(name);
    if (backups_name_was_reused(summaries, newest)) {
        snprintf(other_name, sizeof(other_name), "%.*s-%.8s", NAME_LIMIT - 9, basename(name), text);
        fprintf(stderr,
                "note: two machines were named '%s', so the older one is being restored as '%s'\n",
                name, other_name);
        one.restore.name = other_name;
    }
    return r || backups_restore_one(&one, target, 0, err)
               ? error_prefix(err, "cannot restore '%s'", name)
               : 0;
}

// The user only declared the host dead, and the repository may not know about recent migrations.
static bool backups_confirm_dead(const struct backup_options *o, const json_t *summaries)
{
    fprintf(stderr, "warning: these machines will be declared dead and restored:\n");
    for (size_t i = 0; i < json_array_size(summaries); i++)
        fprintf(stderr, "  %s\n", output_text_of(json_array_get(summaries, i), "machine"));
    fprintf(stderr,
            "Any that migrated after the host's last backup could end up running on two hosts.\n"
            "To exclude them, first back up your surviving hosts to the same repository.\n");
    return o->yes || (isatty(STDIN_FILENO) && terminal_confirm());
}

static int backups_restore_all(const struct subcommand *command, const struct backup_options *o,
                               const struct backup_target *target, struct error *err)
{
    json_auto_t *summaries = NULL;
    struct backup_display display;
    int status = STATUS_OK;
    backup_display_begin(&display, IMAGE_STEP_RESTORE);
    int r = backup_host_find_machines(target, o->host, o->at, &display.observer, &summaries, err);
    backup_display_end(&display);
    if (o->restore.is_original_dead && json_array_size(summaries) &&
        !backups_confirm_dead(o, summaries))
        return error_set(err, ECANCELED,
                         "cannot restore without confirmation. Make sure that none of the machines "
                         "above is running on another host, then pass --yes");
    for (size_t i = 0; i < json_array_size(summaries); i++)
        if (backups_restore_next(o, target, summaries, json_array_get(summaries, i), err))
            status = command_fail(command, err);
    if (r > 0)
        return error_set(err, EAGAIN, "skipped %d machine%s whose host couldn't be determined", r,
                         r == 1 ? "" : "s");
    return r ? r : status;
}

// A machine goes to the cluster if the user says so, or if the original is there.
static int backups_restore_find_place(const struct subcommand *command, struct backup_options *o,
                                      struct error *err)
{
    if (o->all && (command->cluster_only || cluster_access_is_elsewhere(&o->common)))
        return error_set(err, EINVAL,
                         "--all isn't supported for clusters. Restore each machine by name");
    if (o->all)
        return 0;
    if (o->output)
        o->common.cluster = NULL; // this host reads the repository, whatever FERRY_CLUSTER says
    else if ((o->pool || o->tenant) && cluster_access_is_none(&o->common))
        return error_set(err, EINVAL, "--pool and --tenant only apply to clusters");
    else if (o->pool || o->tenant)
        o->common.in_cluster = true;
    else
        return machine_access_find(command, &o->common, o->common.arguments[0], NEED_NOTHING, err);
    return 0;
}

static int backups_restore(const struct subcommand *command, void *values, struct error *err)
{
    const struct backup_options *o = values;
    struct backup_target target;
    const int disk = o->disk ? disk_id_parse(o->disk) : 0;
    if (disk < 0)
        return options_usage_error(command, "--disk expects a disk ID, such as disk0");
    if (o->output &&
        options_check_form(command, o->common.given, "with --output",
                           "output disk from at password-file format runtime-dir") != OPTIONS_GO)
        return STATUS_USAGE;
    if (o->all == (o->common.arguments[0] != NULL))
        return options_usage_error(command, "specify either a machine name or --all");
    if (o->all &&
        options_check_form(command, o->common.given, "with --all",
                           "all host from at password-file declare-dead accept-settings disk-dir "
                           "start yes format runtime-dir cluster") != OPTIONS_GO)
        return STATUS_USAGE;
    if (backups_restore_find_place(command, values, err))
        return -err->code;
    if (o->common.in_cluster && o->restore.disk_dir)
        return error_set(err, EINVAL, "--disk-dir doesn't apply to clusters. Use --pool");
    if (o->common.in_cluster)
        return backups_cluster_restore(o, err);
    if (backups_find_source(o, true, &target, err))
        return -err->code;
    if (o->all)
        return backups_restore_all(command, o, &target, err);
    return backups_restore_one(o, &target, (unsigned)disk, err) ? command_fail(command, err)
                                                                : STATUS_OK;
}

static const struct option_spec options[] = {
    BACKUP_OPTION_FROM,
    BACKUP_OPTION_AT,
    BACKUP_OPTION_PASSWORD,
    TEXT_OPTION("name", "NAME", struct backup_options, restore.name,
                "Name for the restored machine (default: its original name)"),
    FLAG_OPTION("declare-dead", struct backup_options, restore.is_original_dead,
                "Confirm that the original will never run again, and reuse its UUID, MAC addresses "
                "and SSH keys",
                .excludes = "disk"),
    FLAG_OPTION(
        "accept-settings", struct backup_options, restore.accepts_settings,
        "Also restore networks, ports, shared folders and policies (see `ferry backup inspect`)",
        .excludes = "disk"),
    TEXT_OPTION("disk-dir", "DIR", struct backup_options, restore.disk_dir,
                "Directory for the disks (default: the machine's data directory)",
                .excludes = "disk"),
    FLAG_OPTION("all", struct backup_options, all,
                "Restore all of a lost host's machines from its latest backups"),
    TEXT_OPTION("host", "NAME", struct backup_options, host,
                "Host to recover, as shown by `ferry backup ls --wide` (default: the repository's "
                "only host)",
                .needs = "all"),
    FLAG_OPTION("yes", struct backup_options, yes,
                "Don't ask before declaring all of a host's machines dead", .letter = 'y',
                .needs = "all"),
    OPTION_USE_SPARE(struct backup_options, use_spare_capacity),
    MEMBER_CALL_OPTION("net", "KIND[,...]", backups_option_net, struct backup_options, restore,
                       "Network for each NIC in order, as in `ferry run` (repeatable)",
                       .excludes = "disk"),
    FLAG_OPTION("start", struct backup_options, start,
                "Start the restored machine (cluster machines are always started)"),
    TEXT_OPTION("disk", "ID", struct backup_options, disk,
                "Restore a single disk, such as disk0, to a stopped machine. The disk it replaces "
                "is detached and kept"),
    TEXT_OPTION("output", "FILE", struct backup_options, output,
                "Write the disk to a new raw, .qcow2, .vmdk, .vdi or .vhdx file instead",
                .letter = 'o'),
    TEXT_OPTION("pool", "POOL", struct backup_options, pool,
                "Pool for all disks (default: each disk's original pool)",
                .scope = OPTION_IN_CLUSTER),
    TEXT_OPTION("tenant", "NAME", struct backup_options, tenant,
                "Tenant that owns the machine (default: taken from TENANT/NAME)",
                .scope = OPTION_IN_CLUSTER),
    OPTIONS_COMMON,
    {0},
};
const struct subcommand backup_restore_command = {
    .name = "backup restore",
    .arguments = "[NAME]",
    .summary = "Restore a machine or a single disk from a backup",
    .details = "Specify the machine by name or UUID. It's restored as a copy, with a new UUID and "
               "MAC addresses, unless the original was removed or declared dead. Limits and other "
               "restrictions are always reapplied.",
    .examples = "# Restore an earlier backup under a new name\n"
                "ferry backup restore web --at 2026-12-20 --name web2\n"
                "# Extract a disk to a file\n"
                "ferry backup restore web --disk disk0 --output web.raw\n"
                "# Recover all machines after losing a host\n"
                "ferry backup restore --all --from /mnt/nas/backups --declare-dead\n",
    .options = options,
    OPTION_VALUES(struct backup_options),
    .act = backups_restore,
};
