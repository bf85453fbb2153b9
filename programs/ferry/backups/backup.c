// ferry backup
#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/text/text_list.h"
#include "base/time_zone.h"
#include "base/units.h"
#include "host/backups/backup_schedules.h"
#include "host/machines/host_path.h"
#include "host/machines/machine_configs.h"
#include "host/machines/saved_machine.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/backups/backups.h"
#include "programs/ferry/backups/in_cluster.h"
#include "programs/ferry/command.h"
#include "programs/ferry/command_group.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"

// ---- a machine of this host ----

struct backups_machine {
    struct control_client *client; // NULL: it is stopped
    int record;                    // then this lock keeps it stopped
    struct machine_configs configs;
};

int backups_check_machine(const char *runtime_dir, const char *name, struct error *err)
{
    struct runtime_dir dir;
    if (saved_machine_exists(runtime_dir, name))
        return 0;
    int r = runtime_dir_open(&dir, runtime_dir, err);
    if (r)
        return r;
    // The processes of a cluster's machines have UUIDs as their names.
    const bool runs = name_is_free(name) && runtime_dir_may_run(&dir, name);
    runtime_dir_close(&dir);
    return runs ? 0
                : error_set(err, ENOENT,
                            "machine '%s' not found (see `ferry ps -a` and `ferry backup --help`)",
                            name);
}

static int backups_hold_stopped(const struct snapshot_home *home, struct backups_machine *machine,
                                struct error *err)
{
    machine->record = saved_migration_open(home->runtime_dir, home->machine, false, err);
    int r = machine->record < 0
                ? machine->record
                : saved_machine_check_current(home->runtime_dir, home->machine, err);
    return r ? r : snapshot_restore_finish(home, err);
}

static int backups_reach_machine(const struct snapshot_home *home, struct backups_machine *machine,
                                 struct error *err)
{
    struct runtime_dir dir;
    int r = backups_check_machine(home->runtime_dir, home->machine, err);
    if (r)
        return r;
    r = runtime_dir_open(&dir, home->runtime_dir, err);
    if (r)
        return r;
    r = machine_client_connect(&dir, home->machine, ACCESS_TIMEOUT_MS, &machine->client, err);
    runtime_dir_close(&dir);
    if (r == -ESRCH || r == -ENOENT) {
        *err = (struct error){0};
        r = backups_hold_stopped(home, machine, err);
    }
    if (r)
        return r;
    return machine_configs_read(&machine->configs, machine->client, home->runtime_dir,
                                home->machine, err);
}

int backups_make_here(const struct backup_options *o, const struct backup_target *target,
                      const char *name, json_t **summary, json_t *rules, struct error *err)
{
    char zone[TIME_ZONE_SIZE];
    const struct snapshot_home *home = SNAPSHOTS_OF(o->common.runtime_dir, name);
    struct backups_machine machine = {.record = -1};
    auto_display struct backup_display display;
    backup_display_begin(&display, IMAGE_STEP_BACK_UP);
    struct machine_freeze freeze = {
        .runtime_dir = o->common.runtime_dir, .machine = name, .choice = o->freeze};
    int r = host_path_check_private(target->location, o->common.runtime_dir, name, err);
    if (!r)
        r = backups_reach_machine(home, &machine, err);
    const struct backup_request request = {.target = target,
                                           .name = name,
                                           .home = home,
                                           .configs = &machine.configs,
                                           .client = machine.client,
                                           .reads_all = o->full,
                                           .is_declared_real = o->is_declared_real,
                                           .slows_guest = o->slow_guest,
                                           .buffer_size = o->buffer,
                                           .freeze = &freeze,
                                           .observer = display.observer};
    if (!r)
        r = backup_make(&request, summary, err);
    struct error why = {0};
    if (!r && backup_histories_add(o->common.runtime_dir, &machine.configs.now.uuid,
                                   target->location, *summary, NULL, &why))
        backup_observer_note(&display.observer,
                             "failed to record this backup for `ferry ps` and schedules: %s",
                             why.message);
    if (!r && o->keep)
        backup_rules_add(rules, json_field_text(*summary, "uuid"), o->keep, time_zone_local(zone),
                         &machine.configs.now);
    control_client_close(machine.client);
    cleanup_close(&machine.record);
    machine_configs_free(&machine.configs);
    return r;
}

// ---- the command ----

void backups_print_made(const json_t *summary, int format)
{
    const json_t *omitted = json_object_get(summary, "omitted");
    const unsigned long long cycle = json_field_number(summary, "check_cycle");
    char read[32], added[32], lacking[300] = "", text[500];
    for (size_t i = 0; i < json_array_size(omitted); i++)
        text_list_add(lacking, sizeof(lacking), ", ", "%s",
                      output_text_of(json_array_get(omitted, i), "what"));
    snprintf(text, sizeof(text), "completed%s%s: %s read, %s added", *lacking ? " without " : "",
             lacking,
             units_format_size(json_field_number(summary, "read_bytes"), read, sizeof(read)),
             units_format_size(json_field_number(summary, "added_bytes"), added, sizeof(added)));
    if (cycle > 1)
        text_list_add(text, sizeof(text), "; ",
                      "unchanged data is rechecked gradually, over %llu backups", cycle);
    backups_print(summary, text, format);
}

static int backups_create_one(const struct backup_options *o, const struct backup_target *target,
                              const char *name, struct error *err)
{
    json_auto_t *summary = NULL, *rules = json_object();
    if (o->common.in_cluster)
        return backups_cluster_make(o, target->location, name, err);
    if (backups_make_here(o, target, name, &summary, rules, err))
        return o->common.arguments[1] ? error_prefix(err, "cannot back up '%s'", name) : -err->code;
    backups_print_made(summary, o->common.format);
    if (o->keep && backup_remove_old(target, rules, false, err))
        return error_prefix(err, "backed up '%s', but failed to remove old backups", name);
    return 0;
}

static int backups_find_machines(const struct subcommand *command, struct common_options *common,
                                 struct error *err)
{
    for (char **name = common->arguments; *name; name++) {
        const bool was_in_cluster = common->in_cluster;
        if (machine_access_find(command, common, *name, NEED_GUEST, err) ||
            (common->in_cluster
                 ? daemon_call(common, "vm.show", json_pack("{s:s}", "name", *name), NULL, err)
                 : backups_check_machine(common->runtime_dir, *name, err)))
            return -err->code;
        if (name > common->arguments && common->in_cluster != was_in_cluster)
            return error_set(err, EINVAL,
                             "cannot back up local and cluster machines in the same command");
    }
    return 0;
}

static int backups_create(const struct subcommand *command, void *values, struct error *err)
{
    const struct backup_options *o = values;
    struct backup_target target;
    int status = STATUS_OK;
    if (!o->location)
        return options_usage_error(command, "no repository specified. Use --to DIR");
    if (backups_find_machines(command, values, err))
        return -err->code;
    int r = o->common.in_cluster ? backups_cluster_prepare(o, true, &target, err)
                                 : backups_prepare_target(o, &target, err);
    for (char **name = o->common.arguments; *name && !r; name++)
        if (backups_create_one(o, &target, *name, err))
            status = command_fail(command, err);
    return r ? r : status;
}

static const struct option_spec create_options[] = {
    TEXT_OPTION("to", "DIR|URL", struct backup_options, location,
                "Destination repository: a directory, sftp:[USER@]HOST:PATH, "
                "s3:HOST/BUCKET[/PATH], rest:https://HOST/PATH or rclone:REMOTE:PATH"),
    BACKUP_OPTION_PASSWORD,
    CALL_OPTION("keep", "RULE", backups_option_keep,
                "After the backup, delete old backups not kept by RULE, such as 7d,4w,12m"),
    CHOICE_OPTION("freeze", "auto|on|off", freeze_choice_names, struct backup_options, freeze,
                  "Briefly freeze the guest's file systems; auto does so if a guest agent is "
                  "available (default: auto)"),
    FLAG_OPTION("full", struct backup_options, full,
                "Read the disks in full, but still store only new blocks"),
    FLAG_OPTION("declare-real", struct backup_options, is_declared_real,
                "Treat this copy of the machine as the real one, and block further backups from "
                "the copy that was backed up last"),
    SIZE_OPTION("buffer", "SIZE", struct backup_options, buffer,
                "Maximum local space for buffering a running guest's final changes (default: 4G)",
                .min = 1 << 20),
    FLAG_OPTION("slow-guest", struct backup_options, slow_guest,
                "Throttle guest writes instead of failing when the buffer is too small"),
    OPTIONS_COMMON,
    {0},
};
static const struct subcommand backup_create_command = {
    .name = "backup create",
    .arguments = "NAME...",
    .summary = "Back up running or stopped machines incrementally",
    .details =
        "Backups read only the data that changed and are stored in a restic repository. The first "
        "backup creates the repository, with a random password unless you provide one.\n\n"
        "The rule 7d,4w,12m keeps 7 daily, 4 weekly and 12 monthly backups and removes the rest. "
        "You can also use h for hourly, y for yearly, or a plain number N for the latest N "
        "backups.",
    .examples = "# Back up a machine to a directory\n"
                "ferry backup create web --to /mnt/nas/backups\n",
    .options = create_options,
    OPTION_VALUES(struct backup_options),
    .act = backups_create,
};

int backups_run_group(const struct subcommand *command, int argc, char **argv)
{
    struct subcommand create = *command->group[0];
    create.cluster_only = command->cluster_only;
    create.name = command->name;
    if (argc >= 2 && !command_group_find(command->group, argv[1])) {
        bool all;
        if (!options_is_help(argv[1], &all))
            return command_execute(&create, argc, argv);
        create.examples = NULL; // the group's examples follow
        options_print_help(&create, all);
        putchar('\n');
    }
    return command_group_run(command, argc, argv);
}

static const struct subcommand *const backup_commands[] = {
    &backup_create_command,   &backup_ls_command,         &backup_inspect_command,
    &backup_restore_command,  &backup_verify_command,     &backup_prune_command,
    &backup_schedule_command, &backup_repository_command, NULL,
};
const struct subcommand command_backup = {
    .name = "backup",
    .arguments = "NAME...",
    .summary = "Back up machines to other storage, and restore them",
    .examples = "# Back up a machine to a directory\n"
                "ferry backup web --to /mnt/nas/backups\n"
                "# List its backups\n"
                "ferry backup ls web\n"
                "# Back up two machines over SFTP and remove old backups\n"
                "ferry backup web db --to sftp:anna@nas:backups --keep 7d,4w,12m\n"
                "# Restore an earlier backup under a new name\n"
                "ferry backup restore web --at 2026-12-20 --name web2\n",
    .options = create_options,
    .group = backup_commands,
    .run = backups_run_group,
};
