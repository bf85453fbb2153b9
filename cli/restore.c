// ferry restore and ferry vm restore
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/ids.h"
#include "cli/access/daemon_access.h"
#include "cli/cluster/vm.h"
#include "cli/commands.h"
#include "cli/options/grant_options.h"
#include "cli/options/lease_option.h"
#include "cli/snapshots.h"
#include "cli/text/output.h"
#include "host/life/saved_machine.h"
#include "host/process/machine_launch.h"
#include "host/process/machine_process.h"

struct restore_options {
    struct grant_options granted; // must be the first member
    struct machine_lease_params lease;
    bool detach, preload, force, keep_clock, yes;
    const char *name;
    int sandbox;
};

static const struct option_spec options[] = {
    {.name = "detach",
     .letter = 'd',
     .kind = OPTION_FLAG,
     .offset = offsetof(struct restore_options, detach),
     .help = "run in the background: return when the machine runs"},
    {.name = "preload",
     .kind = OPTION_FLAG,
     .offset = offsetof(struct restore_options, preload),
     .help = "read the whole file first. Without this, the file must not change while the machine "
             "runs"},
    {.name = "keep-clock",
     .kind = OPTION_FLAG,
     .offset = offsetof(struct restore_options, keep_clock),
     .help = "continue the guest's clock from the time of the snapshot, not from now"},
    {.name = "yes",
     .letter = 'y',
     .kind = OPTION_FLAG,
     .offset = offsetof(struct restore_options, yes),
     .help = "with MACHINE SNAPSHOT: don't ask before later changes are lost"},
    {.name = "name",
     .kind = OPTION_TEXT,
     .offset = offsetof(struct restore_options, name),
     .argument = "NAME",
     .help = "with MACHINE SNAPSHOT: make a second machine with this name, which boots from copies "
             "of the disks"},
    {.name = "force",
     .kind = OPTION_FLAG,
     .offset = offsetof(struct restore_options, force),
     .help = "restore even if a disk has changed since the snapshot, or if the machine or a disk "
             "belongs to a cluster"},
    OPTION_LEASE(struct restore_options, lease),
    OPTIONS_GRANTS,
    OPTION_SANDBOX(struct restore_options, sandbox),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};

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
    if (arguments[1] && access(arguments[0], F_OK) != 0 &&
        saved_machine_exists(o.granted.common.runtime_dir, arguments[0])) {
        grants_free(&o.granted.grants);
        return o.name
                   ? snapshots_clone(command, &o.granted.common, arguments[0], arguments[1], o.name)
                   : snapshots_restore(command, &o.granted.common, arguments[0], arguments[1],
                                       o.yes);
    }
    if (arguments[1] && access(arguments[0], F_OK) != 0 &&
        snapshots_refuse_cluster(command, &o.granted.common, arguments[0], &err)) {
        grants_free(&o.granted.grants);
        return command_fail(command, &err);
    }
    const char *name = o.name ? o.name : arguments[1];
    if (name && !(o.lease.epoch ? name_is_valid : name_is_free)(name)) {
        fprintf(stderr, "ferry: restore: '%s' is not a name for a machine\n", name);
        return STATUS_USAGE;
    }
    struct start_request request = {.runtime_dir = o.granted.common.runtime_dir,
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
    status = machine_launch_snapshot(arguments[0], &request, &err);
    if (err.code)
        fprintf(stderr, "ferry: restore: %s\n", err.message);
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

// ---- machines of a cluster ----

static int vm_restore_run(const struct subcommand *command, int argc, char **argv)
{
    struct vm_options o = {0};
    struct error err = {0};
    char **arguments;
    int status = options_parse(command, argc, argv, &o, &arguments);
    if (status != OPTIONS_GO)
        return status;
    int r = daemon_call(
        &o.common, "vm.restore",
        json_pack("{s:s, s:s, s:b}", "name", arguments[0], "file", arguments[1], "force", o.force),
        NULL, &err);
    if (!r && o.wait)
        r = vm_await_state(&o, arguments[0], "running", false, &err);
    if (r)
        return command_fail(command, &err);
    output_name(arguments[0], o.wait ? "running" : "restoring", o.common.format);
    return STATUS_OK;
}

static const struct option_spec vm_restore_options[] = {
    {.name = "force",
     .kind = OPTION_FLAG,
     .offset = offsetof(struct vm_options, force),
     .help = "restore even if a disk has changed since the snapshot"},
    VM_OPTIONS_WAIT("return when it runs"),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    OPTIONS_CLUSTER,
    {0},
};
const struct subcommand vm_restore = {
    .name = "vm restore",
    .arguments = "NAME FILE",
    .summary = "starts a stopped machine from a snapshot of it",
    .details = "Hosts find FILE by an absolute path, which is the same on all of them, or as "
               "POOL:FILE. If the\n"
               "snapshot can't be restored, the machine is stopped, and `ferry vm show` says why.",
    .options = vm_restore_options,
    .run = vm_restore_run,
};
