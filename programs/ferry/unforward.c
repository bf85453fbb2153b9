// ferry unforward
#include <errno.h>
#include <string.h>

#include "base/json_fields.h"
#include "host/machines/forwarding.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/forwarding_text.h"
#include "programs/ferry/text/output.h"
#include "vmm/runtime_dir.h"

struct unforward_options {
    struct common_options common;
    bool all;
};

static const struct option_spec options[] = {
    FLAG_OPTION("all", struct unforward_options, all, "every machine that has left this host",
                .letter = 'a'),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};

// Adds the machine's name on this host to `chosen`, with the name that people know as its value.
static void unforward_choose(json_t *chosen, const json_t *card)
{
    const char *known = *json_field_text(card, "cluster_name") ? "cluster_name" : "name";
    json_object_set(chosen, json_field_text(card, "name"), json_object_get(card, known));
}

static bool unforward_affects_others(const json_t *cards)
{
    for (size_t i = 0; i < json_array_size(cards); i++)
        if (json_field_number(json_array_get(cards, i), "former_hosts"))
            return true;
    return false;
}

static int unforward_in(const char *directory, const struct unforward_options *o, struct error *err)
{
    json_auto_t *cards = forwarding_list(directory, NULL), *chosen = json_object();
    const json_t *known;
    const char *name;
    for (size_t i = 0; o->all && i < json_array_size(cards); i++)
        unforward_choose(chosen, json_array_get(cards, i));
    for (char **argument = o->common.arguments; *argument; argument++) {
        const json_t *card = json_list_find(cards, "name", *argument);
        if (!card && **argument)
            card = json_list_find(cards, "cluster_name", *argument);
        if (!card)
            return error_set(err, ENOENT,
                             "this host forwards nothing to '%s': see `ferry ps` on the host that "
                             "the machine has left",
                             *argument);
        unforward_choose(chosen, card);
    }
    json_object_foreach (chosen, name, known) {
        char text[FORWARDING_TEXT_SIZE];
        json_auto_t *ended = forwarding_list(directory, name);
        int r = forwarding_end(directory, name, false, err);
        if (r)
            return r;
        if (unforward_affects_others(ended))
            fprintf(stderr, "note: %s: this host no longer forwards %s\n", output_text(known),
                    forwarding_text_format(ended, text));
        output_name(output_text(known), "ended", o->common.format);
    }
    return 0;
}

static int unforward(const struct subcommand *command, void *values, struct error *err)
{
    const struct unforward_options *o = values;
    struct runtime_dir dir;
    if (o->all == (*o->common.arguments != NULL))
        return options_usage_error(command, "give names, or --all");
    int r = runtime_dir_open(&dir, o->common.runtime_dir, err);
    if (r)
        return r;
    r = unforward_in(dir.path, o, err);
    runtime_dir_close(&dir);
    return r;
}

const struct subcommand command_unforward = {
    .name = "unforward",
    .arguments = "NAME... | --all",
    .summary = "stops forwarding to machines that have migrated away",
    .details = "After a migration, the old host forwards the open connections and the published "
               "ports of `--net user`.\n`ferry ps` shows them. This command frees the ports, and "
               "breaks the connections through this host.",
    .options = options,
    OPTION_VALUES(struct unforward_options),
    .act = unforward,
};
