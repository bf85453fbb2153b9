// ferry inspect
#include <stdio.h>

#include "base/text/text_list.h"
#include "cli/access/daemon_access.h"
#include "cli/command.h"
#include "cli/commands.h"
#include "cli/text/output.h"
#include "host/machines/running_machine.h"
#include "host/machines/saved_machine.h"

struct inspect_options {
    struct common_options common;
    bool next;
};

static const struct option_spec options[] = {
    FLAG_OPTION("next", struct inspect_options, next,
                "show the description that a running machine will have from its next start on"),
    OPTIONS_COMMON,
    {0},
};

// Whether two members are the same. The process chooses the slots of devices, and a disk's size
// only matters until the image has been resized.
static bool inspect_is_same(const json_t *a, const json_t *b)
{
    json_t *copies[] = {json_deep_copy(a), json_deep_copy(b)}, *device;
    size_t i;
    for (int n = 0; n < 2; n++)
        json_array_foreach (copies[n], i, device) {
            json_object_del(device, "slot");
            json_object_del(device, "size");
        }
    bool same = copies[0] == copies[1] || json_equal(copies[0], copies[1]);
    json_decref(copies[0]);
    json_decref(copies[1]);
    return same;
}

static int inspect_saved(const char *runtime_dir, const char *name, struct error *err)
{
    struct machine_config config;
    if (machine_config_init(&config) != 0)
        return error_set(err, ENOMEM, "out of memory");
    int r = saved_machine_read(runtime_dir, name, &config, err);
    json_auto_t *description = r ? NULL : machine_config_to_json(&config);
    if (description)
        output_json(description);
    machine_config_free(&config);
    return r;
}

// Says on standard error what `ferry set` has changed for the next start of a running machine.
static void note_changes(const struct common_options *common, const char *name,
                         const json_t *present)
{
    static const char *const keys[] = {"memory", "cpus", "disks", "nets", "restart"};
    struct machine_config config;
    char text[80] = "";
    if (machine_config_init(&config) != 0)
        return;
    json_t *next = saved_machine_read(common->runtime_dir, name, &config, NULL)
                       ? NULL
                       : machine_config_to_json(&config);
    for (size_t i = 0; next && i < sizeof(keys) / sizeof(keys[0]); i++)
        if (!inspect_is_same(json_object_get(present, keys[i]), json_object_get(next, keys[i])))
            text_list_add(text, sizeof(text), ", ", "%s", keys[i]);
    if (*text)
        fprintf(stderr, "note: '%s' changes with its next start: %s (`ferry inspect --next %s`)\n",
                name, text, name);
    json_decref(next);
    machine_config_free(&config);
}

// Users pass the output to --config, so it must contain no path, port or limit that only the
// process claims.
static int inspect_running(const struct common_options *common, struct control_client *client,
                           const char *name, json_t **description, struct error *err)
{
    auto_config struct machine_config config;
    auto_offer struct machine_offer offer = {0};
    struct unknown_devices unknown;
    int r = running_machine_describe(client, common->runtime_dir, name, &config, &unknown, err);
    if (r == -ENODATA) {
        fprintf(stderr, "note: %s, so this is only the guest's hardware\n", err->message);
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
    if (unknown.card.code)
        fprintf(stderr, "note: %s\n", unknown.card.message);
    *description = machine_config_to_json(&config);
    return *description ? 0 : error_set(err, ENOMEM, "out of memory");
}

static int inspect_one(const struct runtime_dir *dir, const char *name, void *opaque,
                       struct error *err)
{
    const struct inspect_options *o = opaque;
    const struct common_options *common = &o->common;
    json_auto_t *description = NULL;
    if ((o->next || runtime_dir_is_alive(dir, name) != 1) &&
        saved_machine_exists(common->runtime_dir, name))
        return inspect_saved(common->runtime_dir, name, err);
    struct control_client *client = NULL;
    int r = machine_client_connect(dir, name, ACCESS_TIMEOUT_MS, &client, err);
    if (!r)
        r = inspect_running(common, client, name, &description, err);
    control_client_close(client);
    if (!r) {
        output_json(description);
        note_changes(common, name, description);
    }
    return r;
}

// Also prints the machine's host and state.
static int inspect_in_cluster(const char *name, void *opaque, struct error *err)
{
    const struct inspect_options *o = opaque;
    json_auto_t *machine = NULL;
    int r = daemon_call(&o->common, "vm.show", json_pack("{s:s}", "name", name), &machine, err);
    const json_t *next = json_object_get(machine, "next");
    if (!r)
        output_json(!o->next ? machine : next ? next : json_object_get(machine, "description"));
    return r;
}

static const struct option_hint hints[] = {
    {"-f", "use `ferry inspect NAME | jq`"},
    {0},
};
const struct subcommand command_inspect = {
    .name = "inspect",
    .hints = hints,
    .arguments = "NAME",
    .summary = "prints a machine's description as JSON, for `ferry run --config`",
    .details = "The description is JSON in either format. For a machine of a cluster, it is in the "
               "member \"description\",\n"
               "and the other members give the machine's host and state.",
    .examples = "ferry inspect web >web.json\n"
                "ferry inspect web --next\n",
    .options = options,
    OPTION_VALUES(struct inspect_options),
    .machines =
        &(const struct machine_command){.here = inspect_one, .in_cluster = inspect_in_cluster},
};
