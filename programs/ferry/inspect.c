// ferry inspect
#include <stdio.h>

#include "base/text/message.h"
#include "host/machines/next_start.h"
#include "host/machines/running_machine.h"
#include "host/machines/saved_machine.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"

struct inspect_options {
    struct common_options common;
    bool next;
};

static const struct option_spec options[] = {
    FLAG_OPTION("next", struct inspect_options, next,
                "Show the configuration that a running machine will use the next time it starts"),
    OPTIONS_COMMON,
    {0},
};

static int inspect_saved(const char *runtime_dir, const char *name, struct error *err)
{
    auto_config struct machine_config config = {0};
    int r = saved_machine_read(runtime_dir, name, &config, err);
    json_auto_t *config_json = r ? NULL : machine_config_to_json(&config);
    if (config_json)
        output_json(config_json);
    return r;
}

// Says on standard error what `ferry set` has changed for the next start of a running machine.
static void note_changes(const struct common_options *common, const char *name,
                         struct machine_config *present)
{
    // The process chooses the firmware, and migrations bring their own kernels.
    const config_members chosen = CONFIG_FIRMWARE | CONFIG_KERNEL | CONFIG_INITRD | CONFIG_UUID;
    auto_config struct machine_config next = {0};
    char text[200];
    if (saved_machine_read(common->runtime_dir, name, &next, NULL) != 0)
        return;
    next_start_forget_details(present);
    next_start_forget_details(&next);
    if (*config_members_format(machine_config_differences(present, &next) & ~chosen, text,
                               sizeof(text)))
        fprintf(stderr,
                "note: '%s' has changes pending until its next start: %s (see `ferry inspect "
                "--next %s`)\n",
                name, text, name);
}

// Users pass the output to --config, so it must contain no path, port or limit that only the
// process claims.
static int inspect_running(const struct common_options *common, struct control_client *client,
                           const char *name, struct error *err)
{
    auto_config struct machine_config config;
    auto_offer struct machine_offer offer = {0};
    struct unknown_devices unknown;
    int r = running_machine_describe(client, common->runtime_dir, name, &config, &unknown, err);
    if (r == -ENODATA) {
        message_print("note: %s, so only the guest's hardware is shown\n", err->message);
        *err = (struct error){0};
        snprintf(config.name, sizeof(config.name), "%s", name);
        r = running_machine_ask(client, &offer, err);
        if (!r)
            r = machine_offer_describe(&offer, &config, err);
    }
    if (r)
        return r;
    if (unknown.disk.code)
        fprintf(stderr, "note: %s\n", unknown.disk.message);
    if (unknown.nic.code)
        fprintf(stderr, "note: %s\n", unknown.nic.message);
    json_auto_t *config_json = machine_config_part_to_json(&config, CONFIG_ALL & ~CONFIG_BOOT_SIZE);
    if (!config_json)
        return error_set(err, ENOMEM, "out of memory");
    output_json(config_json);
    note_changes(common, name, &config);
    return 0;
}

static int inspect_one(const struct runtime_dir *dir, const char *name, void *opaque,
                       struct error *err)
{
    const struct inspect_options *o = opaque;
    const struct common_options *common = &o->common;
    if ((o->next || !runtime_dir_may_run(dir, name)) &&
        saved_machine_exists(common->runtime_dir, name))
        return inspect_saved(common->runtime_dir, name, err);
    struct control_client *client = NULL;
    int r = machine_client_connect(dir, name, ACCESS_TIMEOUT_MS, &client, err);
    if (!r)
        r = inspect_running(common, client, name, err);
    control_client_close(client);
    return r;
}

// Also prints the machine's host and state.
static int inspect_in_cluster(const char *name, void *opaque, struct error *err)
{
    const struct inspect_options *o = opaque;
    json_auto_t *machine = NULL;
    int r = daemon_call(&o->common, "vm.show", json_pack("{s:s}", "name", name), &machine, err);
    if (r)
        return r;
    const json_t *next = json_object_get(machine, "next");
    if (o->next)
        output_json(next ? next : json_object_get(machine, "description"));
    else
        output_json(machine);
    return 0;
}

static const struct option_hint hints[] = {
    {"-f", "use `ferry inspect NAME | jq`"},
    {0},
};
const struct subcommand command_inspect = {
    .name = "inspect",
    .hints = hints,
    .arguments = "NAME",
    .summary = "Print a machine's configuration as JSON",
    .details = "The output is JSON regardless of --format. For cluster machines, the configuration "
               "is in the \"description\" field, alongside the machine's host and state.",
    .examples = "# Save the configuration to a file\n"
                "ferry inspect web >web.json\n"
                "# Include pending changes\n"
                "ferry inspect web --next\n",
    .options = options,
    OPTION_VALUES(struct inspect_options),
    .machines = &(const struct machine_command){.need = NEED_NOTHING,
                                                .here = inspect_one,
                                                .in_cluster = inspect_in_cluster},
};
