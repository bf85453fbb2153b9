// ferry restore and ferry vm restore
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/ids.h"
#include "cli/access/daemon_access.h"
#include "cli/cluster/vm_snapshots.h"
#include "cli/commands.h"
#include "cli/kill.h"
#include "cli/options/grant_options.h"
#include "cli/options/lease_option.h"
#include "cli/snapshots/snapshots.h"
#include "cli/text/output.h"
#include "host/machines/machine_spawn.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/snapshots.h"

struct restore_options {
    struct grant_options granted; // must be the first member
    struct machine_lease_params lease;
    bool detach, preload, force, keep_clock, yes, disks_only;
    const char *name;
    int sandbox;
};

static const struct option_spec options[] = {
    FLAG_OPTION("detach", struct restore_options, detach,
                "run in the background: return when the machine runs", .letter = 'd'),
    FLAG_OPTION(
        "preload", struct restore_options, preload,
        "read the whole file first. Without this, the file must not change while the machine "
        "runs"),
    FLAG_OPTION("keep-clock", struct restore_options, keep_clock,
                "continue the guest's clock from the time of the snapshot, not from now"),
    FLAG_OPTION("yes", struct restore_options, yes,
                "with MACHINE SNAPSHOT: don't ask before later changes are lost", .letter = 'y'),
    FLAG_OPTION("disks-only", struct restore_options, disks_only,
                "with MACHINE SNAPSHOT: leave the memory out: the machine is then stopped"),
    TEXT_OPTION(
        "name", "NAME", struct restore_options, name,
        "with MACHINE SNAPSHOT: make a second machine with this name, which boots from copies "
        "of the disks"),
    FLAG_OPTION(
        "force", struct restore_options, force,
        "restore even if a disk has changed since the snapshot, or if the machine or a disk "
        "belongs to a cluster"),
    OPTION_LEASE(struct restore_options, lease),
    OPTIONS_GRANTS,
    OPTION_SANDBOX(struct restore_options, sandbox),
    OPTIONS_COMMON,
    {0},
};

// ---- machines of a cluster ----

// A file has only memory. A snapshot's disks replace those of the machine, which ends first.
static int restore_request(const struct vm_options *o, const char *machine, const char *from,
                           struct error *err)
{
    bool is_named = snapshot_name_is_valid(from);
    int r = is_named ? vm_snapshots_check(&o->common, machine, from, err) : 0;
    if (!r && is_named)
        r = snapshots_make_sure(machine, from, o->yes, err);
    if (!r && is_named && vm_snapshots_verify(&o->common, machine, from, true, err) < 0)
        return -err->code;
    if (!r && is_named)
        r = kill_cluster_machine(&o->common, machine, err);
    return r ? r
             : daemon_call(&o->common, "vm.restore",
                           json_pack("{s:s, s:s, s:b}", "name", machine,
                                     is_named ? "snapshot" : "file", from, "force", o->force),
                           NULL, err);
}

static int restore_in_cluster(const struct subcommand *command, const struct vm_options *o,
                              char **arguments)
{
    struct error err = {0};
    struct vm_options waiting = *o;
    waiting.or_paused = true; // as it was at the snapshot
    int r = restore_request(o, arguments[0], arguments[1], &err);
    if (!r && o->wait)
        r = vm_await_state(&waiting, arguments[0], "running", false, &err);
    if (r)
        return command_fail(command, &err);
    output_name(arguments[0], o->wait ? "running" : "restoring", o->common.format);
    return STATUS_OK;
}

// ---- ferry restore ----

// Whether the argument has the form TENANT/NAME, and is no path in an existing directory.
static bool restore_names_tenant(const char *argument)
{
    const char *slash = strchr(argument, '/');
    auto_free char *tenant = slash ? strndup(argument, (size_t)(slash - argument)) : NULL;
    return tenant && name_is_valid(tenant) && name_is_valid(slash + 1) && access(tenant, F_OK) != 0;
}

// Returns OPTIONS_GO if the first argument is no machine.
static int restore_machine(const struct subcommand *command, struct restore_options *o,
                           char **arguments)
{
    struct common_options *common = &o->granted.common;
    struct error err = {0};
    if (access(arguments[0], F_OK) == 0 ||
        !(name_is_valid(arguments[0]) || (arguments[1] && restore_names_tenant(arguments[0]))))
        return OPTIONS_GO;
    if (machine_access_find(command, common, arguments[0], &err))
        return command_fail(command, &err);
    if (!common->in_cluster && !saved_machine_exists(common->runtime_dir, arguments[0])) {
        error_set(&err, ENOENT,
                  "there is no machine or file '%s': say `ferry restore MACHINE SNAPSHOT`",
                  arguments[0]);
        return command_fail(command, &err);
    }
    if (!arguments[1])
        return options_usage_error(command, "name a snapshot of '%s' (ferry snapshot ls %s)",
                                   arguments[0], arguments[0]);
    if (common->in_cluster && (o->name || o->disks_only))
        return options_usage_error(command, "%s is only for machines of this host",
                                   o->name ? "--name" : "--disks-only");
    if (common->in_cluster) {
        const struct vm_options cluster = {.common = *common,
                                           .wait = true,
                                           .shows = true,
                                           .force = o->force,
                                           .yes = o->yes,
                                           .timeout = 24 * 3600 * NSEC_PER_SEC}; // for the disks
        return restore_in_cluster(command, &cluster, arguments);
    }
    return o->name ? snapshots_clone(command, common, arguments[0], arguments[1], o->name,
                                     o->disks_only)
                   : snapshots_restore(command, common, arguments[0], arguments[1], o->yes,
                                       o->disks_only);
}

static int cli_restore(const struct subcommand *command, int argc, char **argv)
{
    struct restore_options o = {0};
    struct error err = {0};
    char **arguments;
    if (grants_init(&o.granted.grants) < 0) {
        fprintf(stderr, "ferry: restore: out of memory\n");
        return STATUS_FAILED;
    }
    int status = options_parse(command, argc, argv, &o, &arguments);
    if (status != OPTIONS_GO)
        return status;
    status = restore_machine(command, &o, arguments);
    if (status != OPTIONS_GO) {
        grants_free(&o.granted.grants);
        return status;
    }
    if (o.disks_only)
        return options_usage_error(command,
                                   "--disks-only needs a named snapshot: a file has no disks");
    const char *name = o.name ? o.name : arguments[1];
    if (name && !(o.lease.epoch ? name_is_valid : name_is_free)(name)) {
        fprintf(stderr, "ferry: restore: '%s' is not a name for a machine\n", name);
        return STATUS_USAGE;
    }
    struct start_request request = {.runtime_dir = o.granted.common.runtime_dir,
                                    .command = o.detach ? NULL : command->name,
                                    .foreground = !o.detach,
                                    .started = o.detach ? output_running : NULL,
                                    .opaque = &o.granted.common.format,
                                    .name = name,
                                    .grants = &o.granted.grants,
                                    .load_whole = o.preload,
                                    .keep_clock = o.keep_clock,
                                    .force = o.force,
                                    .lease = lease_option_params(&o.lease),
                                    .sandbox_off = o.sandbox == SANDBOX_OFF};
    status = machine_spawn_snapshot(arguments[0], &request, &err);
    if (err.code)
        command_fail(command, &err);
    grants_free(&o.granted.grants);
    return status;
}

const struct subcommand command_restore = {
    .name = "restore",
    .arguments = "MACHINE SNAPSHOT | FILE [NAME]",
    .summary = "brings a machine back to a snapshot",
    .details =
        "MACHINE gets the disks and the memory of its snapshot, and continues in the "
        "background.\n"
        "\n"
        "A machine from FILE keeps its name, or gets NAME. If it was paused at the snapshot, "
        "it is paused now.\n"
        "It can use only the files and networks of this host that an option names or "
        "allows, because a\n"
        "snapshot can come from anywhere. If some are missing, the error message lists the "
        "options to add.\n"
        "Without --detach, the terminal is the machine's console, as with `ferry run`.",
    .options = options,
    .run = cli_restore,
};

// ---- ferry vm restore ----

static int vm_restore_run(const struct subcommand *command, int argc, char **argv)
{
    struct vm_options o = {0};
    char **arguments;
    int status = options_parse(command, argc, argv, &o, &arguments);
    return status == OPTIONS_GO ? restore_in_cluster(command, &o, arguments) : status;
}

static const struct option_spec vm_restore_options[] = {
    FLAG_OPTION("force", struct vm_options, force,
                "with FILE: restore even if a disk has changed since the snapshot"),
    FLAG_OPTION("yes", struct vm_options, yes,
                "with SNAPSHOT: don't ask before later changes are lost", .letter = 'y'),
    VM_OPTIONS_WAIT("return when it runs"),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    OPTIONS_CLUSTER,
    {0},
};
const struct subcommand vm_restore = {
    .name = "vm restore",
    .arguments = "NAME SNAPSHOT|FILE",
    .summary = "brings a machine back to a snapshot",
    .details =
        "The machine gets the disks of SNAPSHOT, and continues with its memory, or boots.\n"
        "FILE has only the memory, and needs a stopped machine. Hosts find it by an absolute "
        "path, which is\n"
        "the same on all of them, or as POOL:FILE. If the memory can't be loaded, the "
        "machine is stopped, and\n"
        "`ferry vm show` says why.",
    .options = vm_restore_options,
    .run = vm_restore_run,
};
