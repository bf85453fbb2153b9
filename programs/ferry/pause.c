// ferry pause, resume and reset: each calls the machine's method of the same name.
#include <stdio.h>

#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"

struct state_options {
    struct common_options common;
    const char *method;
    bool force;
};

static int change_state(struct machine_link *link, void *opaque, struct error *err)
{
    const struct state_options *o = opaque;
    json_auto_t *result = NULL;
    if (o->force && link->is_proxied)
        return error_set(err, EINVAL,
                         "--force isn't supported for cluster machines: the cluster decides where "
                         "they resume after a migration");
    int r = machine_link_call(link, o->method, o->force ? json_pack("{s:b}", "force", true) : NULL,
                              &result, err);
    if (!r && o->common.format == OUTPUT_JSON) {
        json_object_set_new(result, "name", json_string(link->name));
        output_json_line(result);
    } else if (!r) {
        printf("%s: %s\n", link->name, output_text_of(result, "state"));
    }
    return r;
}

const struct subcommand command_pause = {
    .name = "pause",
    .arguments = "NAME...",
    .summary = "Pause running machines",
    .details =
        "In a cluster, a paused machine remains in memory on its host, and migrating it doesn't "
        "resume it. If the host fails, the machine restarts unpaused on another host.",
    .examples = "# Pause a machine\nferry pause web\n",
    .options = options_common,
    OPTION_VALUES(struct state_options, .method = "pause"),
    .machines = &(const struct machine_command){.need = NEED_GUEST, .on_link = change_state},
};

const struct subcommand command_reset = {
    .name = "reset",
    .arguments = "NAME...",
    .summary = "Reset machines without shutting them down",
    .examples = "# Reset an unresponsive machine\n"
                "ferry reset web\n",
    .options = options_common,
    OPTION_VALUES(struct state_options, .method = "reset"),
    .machines = &(const struct machine_command){.on_link = change_state},
};

static int resume_machines(const struct subcommand *command, void *values, struct error *err)
{
    struct state_options *o = values;
    return machine_link_each(command, &o->common, o->common.arguments,
                             o->force ? NEED_NO_MIGRATION : NEED_GUEST, change_state, o);
}

static const struct option_spec resume_options[] = {
    FLAG_OPTION("force", struct state_options, force,
                "Resume after a migration with an unknown outcome. Make sure the machine isn't "
                "running on the destination first"),
    OPTIONS_COMMON,
    {0},
};
const struct subcommand command_resume = {
    .name = "resume",
    .arguments = "NAME...",
    .summary = "Resume paused machines, or wake suspended guests",
    .examples = "# Resume a paused machine\nferry resume web\n",
    .options = resume_options,
    OPTION_VALUES(struct state_options, .method = "resume"),
    .act = resume_machines,
};
