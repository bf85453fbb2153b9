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
                "start a machine from a file that `ferry snapshot --file` has written"),
    FLAG_OPTION("detach", struct restore_options, detach,
                "run in the background: return when the machine runs", .letter = 'd'),
    FLAG_OPTION("preload", struct restore_options, preload,
                "read the whole file first. Otherwise, it is read while the machine runs"),
    FLAG_OPTION("keep-clock", struct restore_options, keep_clock,
                "continue the guest's clock from the time of the snapshot, not from now"),
    FLAG_OPTION("yes", struct restore_options, yes,
                "with MACHINE SNAPSHOT: don't ask before later changes are lost", .letter = 'y'),
    FLAG_OPTION("disks-only", struct restore_options, disks_only,
                "with MACHINE SNAPSHOT: restore only the disks, and leave the machine stopped"),
    TEXT_OPTION(
        "name", "NAME", struct restore_options, name,
        "make a second machine with this name. From SNAPSHOT, it boots from copies of the disks"),
    FLAG_OPTION(
        "force", struct restore_options, force,
        "restore even if a disk has changed since the snapshot, or if the machine or a disk "
        "belongs to a cluster. With SNAPSHOT: even if another file has taken a disk's place, or in "
        "a cluster, if some disks are gone"),
    OPTIONS_NO_WAIT(struct restore_options, wait, no_wait),
    TIMEOUT_OPTION("timeout", "TIME", struct restore_options, timeout, "how long to wait (a day)",
                   .excludes = "no-wait", .scope = OPTION_IN_CLUSTER),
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
                         "a cluster's machines don't have `ferry restore --name`: use `ferry clone "
                         "%s %s --name %s`",
                         machine, snapshot ?: "", o->name);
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
                  "there is no machine named '%s': use `ferry restore MACHINE SNAPSHOT`, or `ferry "
                  "restore --file FILE`",
                  arguments[0]);
        return command_fail(command, &err);
    }
    if (snapshots_read_name_or_file(command, arguments[1], &o->file) != OPTIONS_GO)
        return STATUS_USAGE;
    if (o->file && !common->in_cluster)
        return options_usage_error(
            command, "a file makes a new machine: use `ferry restore --file %s [--name NAME]`",
            o->file);
    int status =
        common->in_cluster
            ? options_check_form(command, common->given, "on a machine of a cluster",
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
        return options_usage_error(command,
                                   "--disks-only needs a named snapshot: a file has no disks");
    if (command->cluster_only || cluster_access_is_chosen(common) || o->no_wait || o->timeout ||
        o->use_spare_capacity)
        return options_usage_error(
            command, "name the cluster's machine: `ferry restore MACHINE --file FILE`");
    if (o->name && !(o->lease.epoch ? name_is_valid : name_is_free)(o->name))
        return options_usage_error(command, "'%s' is not a name for a machine", o->name);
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
        return o->file ? restore_file(command, o)
                       : options_usage_error(command, "give MACHINE SNAPSHOT, or --file FILE");
    if (!snapshots_is_path(arguments[0]))
        return restore_machine(command, o, arguments);
    if (o->file || (o->name && arguments[1]))
        return options_usage_error(command, "give only one file and one name");
    o->file = arguments[0];
    o->name = o->name ? o->name : arguments[1];
    return restore_file(command, o);
}

static int cli_restore(const struct subcommand *command, int argc, char **argv)
{
    struct restore_options o = {0};
    char **arguments;
    if (grants_init(&o.granted.grants) < 0) {
        fprintf(stderr, "ferry: restore: out of memory\n");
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
    .details =
        "MACHINE returns to the snapshot's disks and memory, and continues in the background.\n"
        "If the snapshot has no memory, a running machine reboots and a stopped one remains "
        "stopped.\n"
        "\n"
        "A machine from FILE keeps its name, unless you give --name. If it was paused at "
        "the snapshot, "
        "it is paused now.\n"
        "It can use only the files and networks of this host that an option names or "
        "allows, because a\n"
        "snapshot can come from anywhere. If some are missing, the error message lists the "
        "options to add.\n"
        "Without --detach, the terminal is the machine's console, as with `ferry run`.",
    .examples = "ferry restore web before-upgrade\n"
                "ferry restore web before-upgrade --name web-copy\n"
                "ferry restore --file web.snap --disk disk0=web.img -d\n",
    .options = options,
    .run = cli_restore,
};
