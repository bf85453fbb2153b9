// ferry restore
#include <stdio.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/ids.h"
#include "host/machines/host_path.h"
#include "host/machines/machine_spawn.h"
#include "host/machines/saved_machine.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/access/machine_access.h"
#include "programs/ferry/cluster/cluster_access.h"
#include "programs/ferry/cluster/vm.h"
#include "programs/ferry/cluster/vm_snapshots.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/options/grant_options.h"
#include "programs/ferry/options/lease_option.h"
#include "programs/ferry/snapshots/snapshots.h"
#include "programs/ferry/text/output.h"

struct restore_options {
    struct grant_options granted; // must be the first member
    struct machine_lease_params lease;
    bool detach, preload, force, keep_clock, yes, disks_only, wait, no_wait, use_spare_capacity;
    uint64_t timeout;
    const char *name, *file;
    int sandbox;
};

static const struct option_spec options[] = {
    TEXT_OPTION("file", "FILE", struct restore_options, file,
                "Start a machine from a file saved by `ferry snapshot --file`"),
    FLAG_OPTION("detach", struct restore_options, detach,
                "Run in the background and return once the machine is running", .letter = 'd'),
    FLAG_OPTION("preload", struct restore_options, preload,
                "Load the entire file up front instead of while the machine runs"),
    FLAG_OPTION("keep-clock", struct restore_options, keep_clock,
                "Resume the guest clock from the snapshot time instead of the current time"),
    FLAG_OPTION("yes", struct restore_options, yes,
                "Discard changes made since SNAPSHOT without asking", .letter = 'y'),
    FLAG_OPTION("disks-only", struct restore_options, disks_only,
                "Restore only the disks from SNAPSHOT and leave the machine stopped"),
    TEXT_OPTION("name", "NAME", struct restore_options, name,
                "Restore as a new machine with this name (with SNAPSHOT, it boots from copies of "
                "the disks)"),
    FLAG_OPTION("force", struct restore_options, force,
                "Restore even if disks have changed or belong to a cluster (see below)"),
    OPTIONS_NO_WAIT(struct restore_options, wait, no_wait),
    TIMEOUT_OPTION("timeout", "TIME", struct restore_options, timeout,
                   "Time to wait (default: 24h)", .excludes = "no-wait",
                   .scope = OPTION_IN_CLUSTER),
    OPTION_USE_SPARE(struct restore_options, use_spare_capacity),
    OPTION_LEASE(struct restore_options, lease),
    OPTIONS_GRANTS,
    OPTION_MEMORY_MARGIN(),
    OPTION_SANDBOX(struct restore_options, sandbox),
    OPTIONS_COMMON,
    {0},
};

// ---- machines of a cluster ----

// A file has only memory. A snapshot's disks replace those of the machine.
static int restore_send(const struct restore_options *o, const char *machine, const char *snapshot,
                        struct error *err)
{
    enum { DAY_MS = 24 * 3600 * 1000 }; // verifying and copying disks can take a long time
    const struct vm_options vm = {.common = o->granted.common,
                                  .no_wait = o->no_wait,
                                  .use_spare_capacity = o->use_spare_capacity};
    const struct vm_request request = {
        .method = "vm.restore",
        .params = json_pack("{s:s, s:b, s:o*}", o->file ? "file" : "snapshot", o->file ?: snapshot,
                            "force", o->force, "disks_only", o->disks_only ? json_true() : NULL),
        .call_ms = DAY_MS,
        .wait_ns = o->timeout ?: DAY_MS * NSEC_PER_MSEC,
        .shows = isatty(STDERR_FILENO)};
    return vm_operate(&vm, machine, &request, NULL, err);
}

static int restore_in_cluster(const struct restore_options *o, const char *machine,
                              const char *snapshot, struct error *err)
{
    const struct common_options *common = &o->granted.common;
    json_auto_t *shown = NULL;
    if (o->name)
        return error_set(err, ENOTSUP,
                         "--name isn't supported for cluster machines. Instead, run: ferry clone "
                         "%s%s%s --name %s",
                         machine, snapshot ? "/" : "", snapshot ?: "", o->name);
    if (!o->file && (vm_snapshots_check(common, machine, snapshot, err) ||
                     snapshots_make_sure(machine, snapshot, o->yes, err)))
        return -err->code;
    int r = restore_send(o, machine, snapshot, err);
    if (r)
        return r;
    if (o->no_wait)
        output_name(machine, "restoring", common->format);
    else if (daemon_call(common, "vm.show", json_pack("{s:s}", "name", machine), &shown, err))
        return error_prefix(err, "'%s' was restored, but its state is unknown", machine);
    else
        snapshots_report_restore(common, machine,
                                 strcmp(output_text_of(shown, "desired"), "running") == 0);
    return 0;
}

// ---- ferry restore ----

#define RESTORE_MACHINE_OPTIONS                                                                    \
    "name disks-only wait yes detach format runtime-dir cluster certificates"

static int restore_machine(const struct subcommand *command, struct restore_options *o,
                           char **arguments)
{
    struct common_options *common = &o->granted.common;
    struct error err = {0};
    if (machine_access_find(command, common, arguments[0], o->name ? NEED_NOTHING : NEED_CHANGE,
                            &err))
        return command_fail(command, &err);
    if (!common->in_cluster && !saved_machine_exists(common->runtime_dir, arguments[0])) {
        error_set(&err, ENOENT,
                  "machine '%s' not found. Use `ferry restore MACHINE SNAPSHOT` or `ferry restore "
                  "--file FILE`",
                  arguments[0]);
        return command_fail(command, &err);
    }
    if (snapshots_read_name_or_file(command, arguments[1], &o->file) != OPTIONS_GO)
        return STATUS_USAGE;
    if (o->file && !common->in_cluster)
        return options_usage_error(command,
                                   "a snapshot file can only be restored as a new machine. Run: "
                                   "ferry restore --file %s [--name NAME]",
                                   o->file);
    int status =
        common->in_cluster
            ? options_check_form(command, common->given, "on a cluster machine",
                                 "file force no-wait timeout use-room " RESTORE_MACHINE_OPTIONS)
            : options_check_form(command, common->given, "without --file",
                                 "force ram-margin " RESTORE_MACHINE_OPTIONS);
    if (status != OPTIONS_GO)
        return status;
    if (common->in_cluster)
        return restore_in_cluster(o, arguments[0], arguments[1], &err) ? command_fail(command, &err)
                                                                       : STATUS_OK;
    const struct restore_choices choices = {
        .yes = o->yes, .force = o->force, .disks_only = o->disks_only};
    return o->name ? snapshots_clone(command, common, arguments[0], arguments[1], o->name,
                                     o->disks_only)
                   : snapshots_restore(command, common, arguments[0], arguments[1], &choices);
}

static int restore_file(const struct subcommand *command, struct restore_options *o)
{
    struct common_options *common = &o->granted.common;
    struct error err = {0};
    if (o->disks_only)
        return options_usage_error(
            command, "cannot use --disks-only with a snapshot file because snapshot files don't "
                     "include disks. Specify a snapshot name instead of a path");
    if (command->cluster_only || cluster_access_is_chosen(common) || o->no_wait || o->timeout ||
        o->use_spare_capacity)
        return options_usage_error(
            command, "a machine name is required in a cluster: ferry restore MACHINE --file FILE");
    if (o->name && !(o->lease.epoch ? name_is_valid : name_is_free)(o->name))
        return options_usage_error(command, "invalid machine name '%s'", o->name);
    struct start_request request = {.runtime_dir = common->runtime_dir,
                                    .command = o->detach ? NULL : command->name,
                                    .foreground = !o->detach,
                                    .started = o->detach ? output_running : NULL,
                                    .opaque = &common->format,
                                    .name = o->name,
                                    .grants = &o->granted.grants,
                                    .load_whole = o->preload,
                                    .keep_clock = o->keep_clock,
                                    .force = o->force,
                                    .lease = lease_option_params(&o->lease),
                                    .sandbox_off = o->sandbox == SANDBOX_OFF};
    char file[PATH_MAX];
    if (host_path_resolve(o->file, NULL, file, &err) != 0 ||
        host_path_resolve_machine(&o->granted.grants.devices, NULL, &err) != 0)
        return command_fail(command, &err);
    int status = machine_spawn_snapshot(file, &request, &err);
    if (err.code)
        command_fail(command, &err);
    return status;
}

static int restore_choose_form(const struct subcommand *command, struct restore_options *o,
                               char **arguments)
{
    if (!arguments[0])
        return o->file
                   ? restore_file(command, o)
                   : options_usage_error(command, "specify either MACHINE SNAPSHOT or --file FILE");
    if (!snapshots_is_path(arguments[0]))
        return restore_machine(command, o, arguments);
    if (o->file || (o->name && arguments[1]))
        return options_usage_error(command, "specify only one file and one name");
    o->file = arguments[0];
    o->name = o->name ? o->name : arguments[1];
    return restore_file(command, o);
}

static int cli_restore(const struct subcommand *command, int argc, char **argv)
{
    struct restore_options o = {0};
    char **arguments;
    if (grants_init(&o.granted.grants) < 0) {
        fprintf(stderr, "ferry restore: out of memory\n");
        return STATUS_FAILED;
    }
    int status = options_parse_given(command, argc, argv, &o, &arguments, o.granted.common.given);
    if (status == OPTIONS_GO)
        status = restore_choose_form(command, &o, arguments);
    grants_free(&o.granted.grants);
    return status;
}

const struct subcommand command_restore = {
    .name = "restore",
    .arguments = "MACHINE SNAPSHOT | --file=FILE",
    .summary = "Restore a machine from a snapshot",
    .details = "Reverts MACHINE's disks and memory to the snapshot and resumes it in the "
               "background. If the snapshot doesn't include memory, a running machine reboots and "
               "a stopped one remains stopped.\n\n"
               "A machine restored from FILE keeps its name unless you pass --name, and remains "
               "paused if it was saved that way. Because the file could come from anywhere, the "
               "machine can only use host files and networks that you specify or allow; if it "
               "needs more, the error lists the options to add. As with `ferry run`, your terminal "
               "attaches to the console unless you pass --detach.\n\n"
               "Use --force to restore even if a disk has changed since the snapshot, or the "
               "machine or a disk belongs to a cluster. With SNAPSHOT, it also accepts replaced "
               "disk files and, in a cluster, missing disks.",
    .examples = "# Roll back to a snapshot\n"
                "ferry restore web before-upgrade\n"
                "# Restore it as a new machine\n"
                "ferry restore web before-upgrade --name web-copy\n"
                "# Restore from a file in the background\n"
                "ferry restore --file web.snap --disk disk0=web.img -d\n",
    .options = options,
    .run = cli_restore,
};
