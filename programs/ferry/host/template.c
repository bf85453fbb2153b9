// ferry template: ls, rm and prune
#include "host/disks/inventory_templates.h"
#include "host/machines/saved_machine.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"

static const struct table_column template_columns[] = {
    {.title = "TEMPLATE"}, {.title = "KIND"},
    {.title = "SOURCE"},   {.title = "CREATED"},
    {.title = "MEMORY"},   {.title = "STORED", .right = true},
    {.title = "USED BY"},  {0},
};

static void template_add_row(struct table *table, const json_t *entry)
{
    table_add(table, "%s", output_text_of(entry, "id"));
    table_add(table, "%s", output_text_of(entry, "kind"));
    table_add(table, "%s", output_text_of(entry, "source"));
    table_add_local_time(table, "%Y-%m-%d %H:%M", output_number_of(entry, "created"));
    table_add(table, "%s", json_is_true(json_object_get(entry, "memory")) ? "yes" : "no");
    table_add_size(table, output_number_of(entry, "stored_bytes"));
    output_add_first(table, json_object_get(entry, "used_by"));
}

static int template_ls_run(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    auto_inventory struct inventory inventory = {0};
    int r =
        saved_machine_inventory(common->runtime_dir, NULL, INVENTORY_EVERYTHING, &inventory, err);
    json_auto_t *list = r ? NULL : inventory_templates_list(&inventory);
    if (!r)
        output_list(list, common, template_columns, template_add_row);
    return r;
}

static const struct subcommand template_ls = {
    .name = "template ls",
    .arguments = "",
    .summary = "lists the templates of this host",
    .details = "A template stays while clones need it. KIND says what happens then:\n"
               "  machine     it is deleted\n"
               "  snapshot    it stays as long as its snapshot\n"
               "  cache       it stays for the next `ferry run IMAGE -- COMMAND`\n"
               "  incomplete  a command is making it, or was interrupted",
    .options = options_here,
    .act = template_ls_run,
};

static int template_rm_run(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    char root[PATH_MAX];
    int status = saved_machine_root(common->runtime_dir, root, err);
    for (char **id = common->arguments; *id && status >= 0; id++) {
        if (inventory_templates_remove(root, *id, err) != 0)
            status = command_fail(command, err);
        else
            output_name(*id, "removed", common->format);
    }
    return status;
}

static const struct subcommand template_rm = {
    .name = "template rm",
    .arguments = "TEMPLATE...",
    .summary = "deletes templates that no clone needs",
    .options = options_here,
    .act = template_rm_run,
};

static int template_prune_run(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    char root[PATH_MAX];
    json_auto_t *removed = json_array();
    int r = saved_machine_root(common->runtime_dir, root, err)
                ?: inventory_templates_collect(root, true, removed, err);
    for (size_t i = 0; i < json_array_size(removed); i++)
        output_name(output_text(json_array_get(removed, i)), "removed", common->format);
    return r;
}

static const struct subcommand template_prune = {
    .name = "template prune",
    .arguments = "",
    .summary = "deletes all templates that no clone needs",
    .details = "No data is lost: ferry makes a template again when it is needed.",
    .options = options_here,
    .act = template_prune_run,
};

static const struct subcommand *const subcommands[] = {&template_ls, &template_rm, &template_prune,
                                                       NULL};

const struct subcommand command_template = {
    .name = "template",
    .arguments = "COMMAND ...",
    .summary = "the disks and the memory that clones share",
    .examples = "ferry template ls\n"
                "ferry template prune\n",
    .group = subcommands,
};
