// ferry cpu: shows and changes the CPU time settings of a machine.

#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/vm.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/options/cpu_options.h"
#include "programs/ferry/text/output.h"
#include "vmm/config/cluster_description.h"

struct cpu_command_options {
    struct common_options common;
    json_t *changes;
};

static int cpu_here(const struct runtime_dir *dir, const char *name, void *opaque,
                    struct error *err)
{
    const struct cpu_command_options *o = opaque;
    struct control_client *client = NULL;
    json_t *result = NULL;
    int r = machine_client_connect(dir, name, ACCESS_TIMEOUT_MS, &client, err);
    if (!r) {
        r = machine_client_cpu(dir, client, o->changes, &result, err);
        if (r)
            error_prefix(err, "'%s'", name);
    }
    if (!r)
        output_answer(result, o->common.format, NULL);
    control_client_close(client);
    return r;
}

// The record in the store has the settings of a running machine, and those of one that will start.
static int cpu_in_cluster(const char *name, void *opaque, struct error *err)
{
    const struct cpu_command_options *o = opaque;
    json_auto_t *machine = NULL;
    bool running;
    int r = o->changes ? vm_set_cpu_time(&o->common, name, o->changes, &running, err) : 0;
    if (!r)
        r = daemon_call(&o->common, "vm.show", json_pack("{s:s}", "name", name), &machine, err);
    if (r)
        return r;
    auto_description struct cluster_description description = {0};
    cluster_description_read(&description, json_object_get(machine, "description"), NULL);
    output_answer(cpu_settings_to_json(&description.config.cpu_time), o->common.format, NULL);
    return 0;
}

static const struct option_spec options[] = {
    CPU_OPTIONS(struct cpu_command_options, changes),
    OPTIONS_COMMON,
    {0},
};
const struct subcommand command_cpu = {
    .name = "cpu",
    .arguments = "NAME",
    .summary = "shows or changes the CPU time settings of a machine",
    .details =
        "Without an option the command prints the settings. The value `none` removes a setting.\n"
        "Outside a cluster, changes last until the machine ends. `ferry set` makes them permanent.",
    .examples = "ferry cpu web --cpu-weight 200\n"
                "ferry cpu batch --cpu-cap 50%\n",
    .options = options,
    OPTION_VALUES(struct cpu_command_options),
    .machines = &(const struct machine_command){.here = cpu_here, .in_cluster = cpu_in_cluster},
};
