#include "programs/ferry/snapshots/snapshots.h"

#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/json_fields.h"
#include "base/process/run_program.h"
#include "base/process/terminal.h"
#include "host/machines/forwarding.h"
#include "host/machines/host_path.h"
#include "host/machines/saved_command.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/machine_snapshot.h"
#include "host/snapshots/snapshot_clone.h"
#include "host/snapshots/snapshot_export.h"
#include "host/snapshots/snapshots.h"
#include "programs/ferry/access/machine_access.h"
#include "programs/ferry/cluster/vm_snapshots.h"
#include "programs/ferry/start.h"
#include "programs/ferry/text/forwarding_text.h"
#include "programs/ferry/text/output.h"
#include "programs/ferry/text/table.h"

// ---- ferry snapshot MACHINE SNAPSHOT ----

static void snapshots_print_note(const char *text)
{
    fprintf(stderr, "note: %s\n", text);
}

int snapshots_take(const struct subcommand *command, const struct common_options *common,
                   const char *machine, const char *name, bool disks_only,
                   enum freeze_choice choice)
{
    struct runtime_dir dir;
    struct error err = {0};
    int r = common->in_cluster
                ? vm_snapshots_change(common, "vm.snapshot.create", machine, name,
                                      json_pack("{s:b, s:s}", "disks_only", disks_only, "freeze",
                                                freeze_choice_names[choice]),
                                      &err)
                : runtime_dir_open(&dir, common->runtime_dir, &err);
    if (!r && !common->in_cluster) {
        struct machine_freeze freeze = {
            .choice = choice, .runtime_dir = common->runtime_dir, .machine = machine};
        const struct machine_snapshot request = {.dir = &dir,
                                                 .runtime_dir = common->runtime_dir,
                                                 .machine = machine,
                                                 .name = name,
                                                 .disks_only = disks_only,
                                                 .freeze = &freeze,
                                                 .note = snapshots_print_note};
        r = machine_snapshot_take(&request, &err);
        runtime_dir_close(&dir);
    }
    if (r)
        return command_fail(command, &err);
    output_name(name, "saved", common->format);
    return STATUS_OK;
}

// ---- ferry restore MACHINE SNAPSHOT ----

int snapshots_make_sure(const char *machine, const char *name, bool yes, struct error *err)
{
    if (yes)
        return 0;
    if (!isatty(STDIN_FILENO))
        return error_set(
            err, EPERM,
            "cannot restore '%s' without confirmation: all changes since snapshot '%s' would be "
            "lost. Pass --yes to continue, or save the current state first: ferry snapshot %s NAME",
            machine, name, machine);
    fprintf(stderr, "All changes to '%s' since snapshot '%s' will be lost. ", machine, name);
    if (!terminal_confirm())
        return error_set(err, ECANCELED, "nothing was changed");
    return 0;
}

void snapshots_report_restore(const struct common_options *common, const char *machine, bool runs)
{
    output_name(machine, runs ? "running" : "stopped", common->format);
    if (!runs && common->format != OUTPUT_JSON)
        fprintf(stderr, "note: the machine is stopped. To boot it, run: ferry start %s\n", machine);
}

static int cli_snapshots_restore(const struct common_options *common, const struct runtime_dir *dir,
                                 const char *machine, const char *name,
                                 const struct restore_choices *choices, struct error *err)
{
    struct machine_snapshot request = {.dir = dir,
                                       .runtime_dir = common->runtime_dir,
                                       .machine = machine,
                                       .name = name,
                                       .disks_only = choices->disks_only,
                                       .force = choices->force};
    json_auto_t *notes = json_array();
    if (!snapshot_is_saved(SNAPSHOTS_OF(common->runtime_dir, machine), name))
        return error_set(
            err, ENOENT,
            "'%s' has no snapshot named '%s'. To list snapshots, run: ferry snapshot ls %s",
            machine, name, machine);
    int r = snapshots_make_sure(machine, name, choices->yes, err);
    if (r)
        return r;
    const unsigned former_hosts = forwarding_count_former_hosts(dir->path, machine);
    signal(SIGHUP, SIG_IGN); // a lost login must not leave the machine stopped
    signal(SIGPIPE, SIG_IGN);
    request.will_boot = !choices->disks_only && runtime_dir_may_run(dir, machine);
    const bool no_command = saved_command_is_left_out(dir, common->runtime_dir, machine);
    r = machine_snapshot_restore(&request, notes, err);
    if (r == 0 && !request.will_boot)
        forwarding_dismiss(dir->path, machine);
    forwarding_text_note_loss(dir->path, machine, former_hosts);
    for (size_t i = 0; i < json_array_size(notes); i++)
        fprintf(stderr, "note: %s\n", json_string_value(json_array_get(notes, i)));
    if (r == 0 && request.will_boot)
        return start_machine(common, machine, no_command, err)
                   ? error_prefix(err, "'%s' was restored but failed to start", machine)
                   : 0;
    if (r >= 0)
        snapshots_report_restore(common, machine, r > 0);
    return r < 0 ? r : 0;
}

int snapshots_restore(const struct subcommand *command, const struct common_options *common,
                      const char *machine, const char *name, const struct restore_choices *choices)
{
    struct runtime_dir dir;
    struct error err = {0};
    int r = runtime_dir_open(&dir, common->runtime_dir, &err);
    if (!r) {
        r = cli_snapshots_restore(common, &dir, machine, name, choices, &err);
        runtime_dir_close(&dir);
    }
    return r ? command_fail(command, &err) : STATUS_OK;
}

static void snapshots_undo_clone(const struct subcommand *command, const char *runtime_dir,
                                 const char *name)
{
    struct runtime_dir dir;
    struct error err = {0};
    int r = runtime_dir_open(&dir, runtime_dir, &err);
    if (!r) {
        r = saved_machine_remove_whole(&dir, runtime_dir, name, &err);
        runtime_dir_close(&dir);
    }
    if (r)
        error_prefix(&err, "cannot remove clone '%s'", name);
    else
        error_set(&err, ECANCELED,
                  "clone '%s' failed to start and was removed. To create it without starting it, "
                  "add --disks-only",
                  name);
    command_fail(command, &err);
}

int snapshots_clone(const struct subcommand *command, const struct common_options *common,
                    const char *machine, const char *snapshot, const char *name, bool disks_only)
{
    struct error err = {0};
    if (snapshot_clone(common->runtime_dir, machine, snapshot, name, &err))
        return command_fail(command, &err);
    if (disks_only) {
        output_name(name, "stopped", common->format);
        return STATUS_OK;
    }
    int status = start_machine(common, name, false, &err) ? command_fail(command, &err) : STATUS_OK;
    if (status != STATUS_OK)
        snapshots_undo_clone(command, common->runtime_dir, name);
    return status;
}

// ---- ferry snapshot ls, rm ----

static const struct table_column columns[] = {
    {.title = "SNAPSHOT"}, {.title = "CREATED"}, {.title = "SIZE", .right = true},
    {.title = "MEMORY"},   {.title = "PARENT"},  {0},
};

static void snapshots_add_row(struct table *table, const json_t *snapshot)
{
    table_add(table, "%s%s", output_text_of(snapshot, "name"),
              json_is_true(json_object_get(snapshot, "present")) ? " *" : "");
    table_add_local_time(table, "%Y-%m-%d %H:%M", output_number_of(snapshot, "created"));
    table_add_size(table, output_number_of(snapshot, "bytes"));
    table_add(table, "%s", json_is_true(json_object_get(snapshot, "memory")) ? "yes" : "no");
    table_add(table, "%s", output_text_of(snapshot, "parent"));
}

// The names include snapshots whose metadata can't be read.
static json_t *snapshots_list_names(const struct common_options *common, struct error *err)
{
    const char *machine = common->arguments[0];
    return common->in_cluster
               ? vm_snapshots_list_names(common, machine, err)
               : snapshot_list_names(SNAPSHOTS_OF(common->runtime_dir, machine), err);
}

static void snapshots_warn_of_unreadable(const struct common_options *common, const json_t *list)
{
    json_auto_t *names = snapshots_list_names(common, &(struct error){0});
    for (size_t i = 0; i < json_array_size(names); i++) {
        const char *name = output_text(json_array_get(names, i));
        if (!json_list_find(list, "name", name))
            fprintf(stderr,
                    "warning: snapshot '%s' isn't listed. To find out why, run: ferry snapshot "
                    "verify %s %s\n",
                    name, common->arguments[0], name);
    }
}

static int list_snapshots(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    char **arguments = common->arguments;
    if (machine_access_find(command, values, arguments[0], NEED_NOTHING, err))
        return -err->code;
    json_auto_t *list = common->in_cluster
                            ? vm_snapshots_list(common, arguments[0], err)
                            : snapshot_list(SNAPSHOTS_OF(common->runtime_dir, arguments[0]), err);
    if (!list)
        return -err->code;
    output_list(list, common, columns, snapshots_add_row);
    if (common->format != OUTPUT_JSON)
        snapshots_warn_of_unreadable(common, list);
    if (common->format != OUTPUT_JSON && !common->in_cluster &&
        snapshot_count_unmerged(SNAPSHOTS_OF(common->runtime_dir, arguments[0])))
        fprintf(stderr,
                "note: removed snapshots use disk space until they're merged. To finish merging, "
                "run: ferry snapshot rm %s --wait\n",
                arguments[0]);
    return STATUS_OK;
}

static const struct subcommand snapshot_ls = {
    .name = "snapshot ls",
    .arguments = "MACHINE",
    .summary = "List a machine's snapshots",
    .details = "An asterisk (*) marks the snapshot that the current disks are "
               "based on. SIZE includes memory plus disk changes since the parent.",
    .examples = "# List a machine's snapshots\n"
                "ferry snapshot ls db\n",
    .options = options_common,
    .act = list_snapshots,
};

struct remove_options {
    struct common_options common;
    bool wait;
};

// If the merge fails in the background, the next command tries it again.
static int snapshots_merge(const struct remove_options *o, struct error *err)
{
    pid_t child = o->wait ? -1 : program_fork_detached();
    int r = child > 0
                ? 0
                : snapshot_merge(SNAPSHOTS_OF(o->common.runtime_dir, o->common.arguments[0]), err);
    if (child <= 0)
        saved_machine_collect_templates(o->common.runtime_dir);
    if (child == 0)
        _exit(r ? STATUS_FAILED : STATUS_OK);
    return r;
}

static int remove_snapshots(const struct subcommand *command, void *values, struct error *err)
{
    const struct remove_options *o = values;
    const struct common_options *common = &o->common;
    char **arguments = common->arguments;
    if (!arguments[1] && !o->wait)
        return options_usage_error(
            command,
            "specify a snapshot to remove, or use --wait to wait for earlier removals to finish");
    if (machine_access_find(command, values, arguments[0], NEED_NO_MIGRATION, err))
        return -err->code;
    if (!common->in_cluster && !saved_machine_exists(common->runtime_dir, arguments[0]))
        return error_set(err, ENOENT, "machine '%s' not found. To list machines, run: ferry ps -a",
                         arguments[0]);
    int status = STATUS_OK;
    bool merges = !arguments[1];
    for (char **name = arguments + 1; *name; name++) {
        struct error why = {0};
        if (common->in_cluster
                ? vm_snapshots_change(common, "vm.snapshot.remove", arguments[0], *name, NULL, &why)
                : snapshot_discard(SNAPSHOTS_OF(common->runtime_dir, arguments[0]), *name, &why))
            status = command_fail(command, &why);
        else
            output_name(*name, "removed", common->format);
        merges |= !why.code;
    }
    int r = merges && !common->in_cluster ? snapshots_merge(o, err) : 0;
    return r ? r : status;
}

static const struct option_spec remove_options[] = {
    FLAG_OPTION("wait", struct remove_options, wait,
                "Wait until all removed snapshots are merged and their space is freed"),
    OPTIONS_COMMON,
    {0},
};

static const struct subcommand snapshot_rm = {
    .name = "snapshot rm",
    .arguments = "MACHINE [SNAPSHOT]...",
    .summary = "Remove snapshots of a running or stopped machine",
    .details = "Data that later snapshots still need is merged into them in the background.",
    .examples = "# Remove a snapshot and wait for its space to be freed\n"
                "ferry snapshot rm db before-upgrade --wait\n",
    .options = remove_options,
    OPTION_VALUES(struct remove_options),
    .act = remove_snapshots,
};

// ---- ferry snapshot verify, export ----

static int snapshots_verify_one(const struct subcommand *command,
                                const struct common_options *common, const char *name)
{
    struct error why = {0};
    int r =
        common->in_cluster
            ? vm_snapshots_verify(common, common->arguments[0], name, &why)
            : snapshot_verify(SNAPSHOTS_OF(common->runtime_dir, common->arguments[0]), name, &why);
    if (r < 0)
        return command_fail(command, &why);
    if (common->format == OUTPUT_JSON)
        output_name(name, r ? "intact" : "readable", common->format);
    else
        printf("%s: %s\n", name, r ? "intact" : "readable, but too old to have checksums");
    return STATUS_OK;
}

static int snapshots_verify(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    char **arguments = common->arguments;
    if (machine_access_find(command, values, arguments[0], NEED_NOTHING, err))
        return -err->code;
    json_auto_t *names = arguments[1] ? json_array() : snapshots_list_names(common, err);
    if (!names)
        return -err->code;
    int status = STATUS_OK;
    for (char **name = arguments + 1; *name; name++)
        status |= snapshots_verify_one(command, common, *name);
    for (size_t i = 0; i < json_array_size(names); i++)
        status |=
            snapshots_verify_one(command, common, json_string_value(json_array_get(names, i)));
    return status;
}

static const struct subcommand snapshot_verify_command = {
    .name = "snapshot verify",
    .arguments = "MACHINE [SNAPSHOT]...",
    .summary = "Verify snapshots against their checksums",
    .details = "Reads the disks and memory of the specified snapshots (all by default) and checks "
               "overlay base images. Exits with status 1 if a snapshot is corrupt, in which case "
               "you should remove it before taking another.",
    .examples = "# Verify all of a machine's snapshots\n"
                "ferry snapshot verify db\n",
    .options = options_common,
    .act = snapshots_verify,
};

static int export_snapshot(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    char **arguments = common->arguments;
    if (machine_access_find(command, values, arguments[0], NEED_NOTHING, err))
        return -err->code;
    if (common->in_cluster)
        return error_set(err, ENOTSUP,
                         "cannot export snapshots of cluster machines. Use `ferry backup`, or "
                         "`ferry disk export` for each disk");
    char omitted[SNAPSHOT_OMITTED_SIZE], file[PATH_MAX];
    int r = host_path_resolve_output(arguments[2], common->runtime_dir, arguments[0], file, err);
    if (!r)
        r = snapshot_export(common->runtime_dir, arguments[0], arguments[1], file, omitted, err);
    if (r)
        return r;
    if (*omitted)
        fprintf(stderr, "note: not exported: %s\n", omitted);
    output_name(arguments[2], "written", common->format);
    return STATUS_OK;
}

static const struct subcommand snapshot_export_command = {
    .name = "snapshot export",
    .arguments = "MACHINE SNAPSHOT FILE",
    .summary = "Export a snapshot as an OVA archive",
    .details = "The archive includes the disks and hardware configuration, but not memory. On "
               "another host, `ferry snapshot import FILE --name NAME` creates and starts a "
               "machine from it, like `ferry run`. Other hypervisors can import it too.",
    .examples = "# Export a snapshot as an OVA archive\n"
                "ferry snapshot export db before-upgrade db.ova\n",
    .options = options_here,
    .act = export_snapshot,
};

const struct subcommand *snapshots_command(const char *word)
{
    static const struct {
        const char *word;
        const struct subcommand *command;
    } commands[] = {{"ls", &snapshot_ls},
                    {"list", &snapshot_ls},
                    {"rm", &snapshot_rm},
                    {"remove", &snapshot_rm},
                    {"delete", &snapshot_rm},
                    {"verify", &snapshot_verify_command},
                    {"export", &snapshot_export_command},
                    {"import", &snapshot_import}};
    for (size_t i = 0; i < sizeof(commands) / sizeof(commands[0]); i++)
        if (strcmp(word, commands[i].word) == 0)
            return commands[i].command;
    return NULL;
}

bool snapshots_is_path(const char *argument)
{
    return argument[strspn(argument, ".")] == '/';
}

int snapshots_read_name_or_file(const struct subcommand *command, const char *snapshot,
                                const char **file)
{
    if (!snapshot == !*file)
        return options_usage_error(command, "specify either a snapshot name or --file FILE");
    if (snapshot && snapshots_is_path(snapshot))
        *file = snapshot;
    if (*file || snapshot_name_is_valid(snapshot))
        return OPTIONS_GO;
    return options_usage_error(
        command,
        "invalid snapshot name '%s': expected up to %d characters (lowercase letters, digits, '-' "
        "and '_'). If you meant a file name, pass --file (snapshot files don't include disks)",
        snapshot, NAME_LIMIT);
}
