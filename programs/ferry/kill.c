// ferry kill
#include <stdio.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "host/machines/running_disks.h"
#include "host/machines/saved_machine.h"
#include "host/machines/supervisor.h"
#include "programs/ferry/cluster/vm.h"
#include "programs/ferry/cluster/vm_replica.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/kill.h"
#include "programs/ferry/stop.h"
#include "programs/ferry/text/output.h"

int kill_and_report_loss(const struct runtime_dir *dir, const char *name, struct error *err)
{
    json_auto_t *deleted = running_disks_list_deleted_of(dir, name);
    int r = kill_machine(dir, name, err);
    if (r == -EAGAIN || r == -EPIPE) { // the process was exiting on its own
        *err = (struct error){0};
        r = kill_machine(dir, name, err);
    }
    for (size_t i = 0; i < json_array_size(deleted) && !r; i++)
        fprintf(stderr,
                "warning: %s: the data on %s was lost because a file backing '%s' was deleted or "
                "replaced\n",
                name, output_text_of(json_array_get(deleted, i), "id"),
                output_text_of(json_array_get(deleted, i), "path"));
    return r;
}

static int kill_one(const struct runtime_dir *dir, const char *name, void *opaque,
                    struct error *err)
{
    const struct common_options *common = opaque;
    __attribute__((unused)) auto_close int hold =
        supervisor_hold_back(dir, common->runtime_dir, name);
    running_disks_warn_of_displaced(dir, name);
    int r = kill_and_report_loss(dir, name, err);
    // The machine has stopped, but would be started again.
    if (saved_machine_stop_restarts(common->runtime_dir, name) && r == -ESRCH)
        r = 0;
    return stop_report(dir, common, name, r, "killed");
}

static int kill_in_cluster(const char *name, void *opaque, struct error *err)
{
    const struct vm_options *o = opaque;
    const char *how;
    json_auto_t *deleted = vm_list_deleted_disks(&o->common, name);
    int r = stop_by_cluster(o, name, "vm.stop", &how, err);
    for (size_t i = 0; i < json_array_size(deleted) && !r; i++)
        fprintf(stderr, "warning: %s: killing the machine caused data loss. %s\n", name,
                json_string_value(json_array_get(deleted, i)) ?: "");
    if (!r && deleted)
        vm_replica_suggest_recovery(&o->common, name);
    if (!r)
        output_stopped(name, how, o->common.format);
    return r;
}

static const struct option_spec options[] = {VM_OPTIONS_NO_WAIT, OPTIONS_COMMON, {0}};

// Hints for options that users know from other tools.
static const struct option_hint hints[] = {
    {"-a", "use `ferry kill $(ferry ps -q)`"},
    {"--all", "use `ferry kill $(ferry ps -q)`"},
    {0},
};

const struct subcommand command_kill = {
    .name = "kill",
    .arguments = "NAME...",
    .summary = "Power off machines without shutting them down",
    .details = "If a machine's process doesn't respond within 5 seconds, ferry sends it SIGKILL. "
               "Killing a machine loses the data on any disk whose file was deleted; use `ferry "
               "stop` instead to rescue it.",
    .examples = "# Power off web immediately\nferry kill web\n",
    .options = options,
    OPTION_VALUES(struct vm_options, .timeout = 0),
    .hints = hints,
    .machines = &(const struct machine_command){.need = NEED_NOTHING,
                                                .here = kill_one,
                                                .in_cluster = kill_in_cluster},
};
