// ferry prune: lists what ferry no longer needs, asks, and deletes it.
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/json_fields.h"
#include "base/process/terminal.h"
#include "base/units.h"
#include "host/disks/inventory_templates.h"
#include "host/images/image_store.h"
#include "host/images/prune_list.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/snapshots.h"
#include "programs/ferry/cluster/cluster_disks.h"
#include "programs/ferry/command.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"

struct prune_options {
    struct common_options common;
    bool dry_run, yes, all, old, in_cluster;
    const char *host, *image_dir;
};

static bool prune_includes(const struct prune_options *o, const char *kind)
{
    return !o->common.arguments[0] || strcmp(o->common.arguments[0], kind) == 0;
}

static int prune_images(const struct prune_options *o, struct prune_list *list, struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    struct image_store store;
    int r = image_store_open(&store, o->image_dir, err);
    if (r)
        return r;
    r = saved_machine_protect_images(o->common.runtime_dir, &inventory, &store, err);
    if (!r)
        r = inventory_check_readable(&inventory, NULL, err);
    if (!r)
        r = image_store_prune(&store, list, err);
    image_store_close(&store);
    return r;
}

static void prune_disk(const struct prune_options *o, struct prune_list *list,
                       struct inventory *inventory, struct inventory_machine *machine,
                       struct inventory_disk *disk)
{
    char name[INVENTORY_NAME_SIZE];
    struct error why = {0};
    const bool is_old = disk->state == DISK_STATE_OLD, is_requested = is_old && o->old;
    if (!disk->made_by_ferry || disk->is_missing ||
        (!is_old && disk->state != DISK_STATE_INCOMPLETE))
        return;
    inventory->is_dry_run = true;
    int r = inventory_check_storage(disk, &why);
    if (!r && is_requested)
        r = cluster_disks_check_unneeded(&o->common, disk->path, &why);
    if (!r)
        r = saved_machine_delete_disk(o->common.runtime_dir, inventory, machine, disk, is_requested,
                                      &why);
    if (r && !list->is_confirmed)
        fprintf(stderr, "note: %s\n", why.message);
    inventory_name_disk(machine, disk, name);
    if (r || !prune_offer(list, "disk", name, disk->path, prune_measure(AT_FDCWD, disk->path)))
        return;
    inventory->is_dry_run = false;
    r = saved_machine_delete_disk(o->common.runtime_dir, inventory, machine, disk, is_requested,
                                  &why);
    prune_record(list, disk->path, r, &why);
}

static int prune_disks(const struct prune_options *o, struct prune_list *list, struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    int r = saved_machine_inventory(o->common.runtime_dir, NULL,
                                    INVENTORY_EVERYTHING | INVENTORY_LOCK, &inventory, err);
    if (!r)
        r = inventory_check_readable(&inventory, NULL, err);
    for (size_t m = 0; m < inventory.machine_count && !r; m++) {
        struct inventory_machine *machine = &inventory.machines[m];
        for (size_t i = 0; i < machine->disk_count; i++)
            prune_disk(o, list, &inventory, machine, &machine->disks[i]);
        snapshot_prune(SNAPSHOTS_OF(o->common.runtime_dir, machine->name), list);
        prune_temporary(list, machine->directory, "memory.partial", "memory.partial");
    }
    return r;
}

// Fills the list, or deletes its items once it is confirmed. Returns an exit status or -errno.
static int prune_pass(const struct prune_options *o, struct prune_list *list, struct error *err)
{
    char root[PATH_MAX];
    if (o->in_cluster || o->host)
        return cluster_disks_prune(&command_prune, &o->common, o->host, o->old, list, err);
    int r = saved_machine_root(o->common.runtime_dir, root, err);
    if (!r && prune_includes(o, "disks"))
        r = prune_disks(o, list, err);
    if (!r && prune_includes(o, "templates"))
        r = inventory_templates_collect(root, list, err);
    if (!r && prune_includes(o, "images"))
        r = prune_images(o, list, err);
    return r;
}

static void prune_add_row(struct table *table, const json_t *item)
{
    table_add(table, "%s", output_text_of(item, "kind"));
    table_add_size(table, output_number_of(item, "stored_bytes"));
    table_add(table, "%s", output_text_of(item, "name"));
}

static void prune_print_total(const json_t *items, const char *state, const char *verb)
{
    char size[32];
    uint64_t bytes = 0;
    for (size_t i = 0; i < json_array_size(items); i++)
        if (strcmp(json_field_text(json_array_get(items, i), "state"), state) == 0)
            bytes += json_field_number(json_array_get(items, i), "stored_bytes");
    printf("%s %s\n", verb, units_format_size(bytes, size, sizeof(size)));
    fflush(stdout);
}

static int prune_delete(const struct prune_options *o, struct prune_list *list, struct error *err)
{
    const bool is_text = o->common.format == OUTPUT_TEXT;
    if (!o->yes && !(is_text && isatty(STDIN_FILENO) && terminal_confirm()))
        return error_set(err, ECANCELED, "nothing was deleted. Pass --yes to delete these items");
    list->is_confirmed = true;
    int status = prune_pass(o, list, err);
    for (size_t i = 0; i < json_array_size(list->items) && status >= 0; i++) {
        json_t *item = json_array_get(list->items, i);
        const char *name = output_text_of(item, "name"), *state = json_field_text(item, "state");
        if (strcmp(state, "failed") == 0) {
            error_set(err, EIO, "cannot delete '%s': %s", name, json_field_text(item, "error"));
            status = command_fail(&command_prune, err);
        } else if (strcmp(state, "unused") == 0) {
            fprintf(stderr, "note: skipped '%s', which is now in use or no longer available\n",
                    name);
            json_object_set_new(item, "state", json_string("skipped"));
        }
    }
    if (is_text)
        prune_print_total(list->items, "removed", "Freed");
    return status;
}

static int prune_run(const struct subcommand *command, void *values, struct error *err)
{
    static const struct table_column columns[] = {
        {.title = "TYPE"}, {.title = "SIZE", .right = true}, {.title = "NAME"}, {0}};
    struct prune_options *o = values;
    if (!prune_includes(o, "images") && !prune_includes(o, "disks") &&
        !prune_includes(o, "templates"))
        return options_usage_error(command,
                                   "cannot prune '%s': expected images, disks or templates",
                                   o->common.arguments[0]);
    if (!prune_includes(o, "disks") && (o->old || o->in_cluster || o->host))
        return options_usage_error(command, "--old, --cluster and --host only apply to disks");
    if (o->image_dir && (!prune_includes(o, "images") || o->in_cluster || o->host))
        return options_usage_error(command, "--image-dir only applies to local images");
    o->common.cluster = getenv("FERRY_CLUSTER");
    o->common.certificates = getenv("FERRY_CERTIFICATES");

    json_auto_t *items = json_array();
    struct prune_list list = {.items = items};
    const int status = prune_pass(o, &list, err);
    if (status < 0)
        return status;
    if (o->common.format == OUTPUT_TEXT && json_array_size(items)) {
        output_list(items, &o->common, columns, prune_add_row);
        prune_print_total(items, "unused", "Deleting these items will free");
    } else if (o->common.format == OUTPUT_TEXT && status == STATUS_OK) {
        puts("Nothing to prune");
    }
    const int r = o->dry_run || !json_array_size(items) ? 0 : prune_delete(o, &list, err);
    if (o->common.format == OUTPUT_JSON)
        output_json(items);
    return r ? r : status;
}

static const struct option_spec options[] = {
    FLAG_OPTION("dry-run", struct prune_options, dry_run, "Only list what would be deleted"),
    FLAG_OPTION("yes", struct prune_options, yes, "Delete without asking", .letter = 'y'),
    // Docker users type these two. Docker's --all, which includes named downloads, is our default.
    FLAG_OPTION("force", struct prune_options, yes, NULL, .letter = 'f'),
    FLAG_OPTION("all", struct prune_options, all, NULL, .letter = 'a'),
    FLAG_OPTION("old", struct prune_options, old,
                "Also delete old disk copies of machines that are now on other hosts"),
    TEXT_OPTION("image-dir", "DIR", struct prune_options, image_dir, "Image store to prune"),
    FLAG_OPTION("cluster", struct prune_options, in_cluster,
                "Prune the cluster's disks on all hosts (see FERRY_CLUSTER)",
                .scope = OPTION_CHOOSES_CLUSTER),
    TEXT_OPTION("host", "HOST", struct prune_options, host, "Like --cluster, but only on HOST",
                .scope = OPTION_CHOOSES_CLUSTER),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};

const struct subcommand command_prune = {
    .name = "prune",
    .arguments = "[images|disks|templates]",
    .summary = "Delete unused downloads, disk copies and templates",
    .details =
        "Lists what will be deleted and asks for confirmation. Machines, snapshots, backups, "
        "imported or committed images, and detached or diverged disks are always kept.",
    .examples = "# See how much space you can free\n"
                "ferry prune --dry-run\n"
                "# Delete unused downloads without asking\n"
                "ferry prune images --yes\n",
    .options = options,
    OPTION_VALUES(struct prune_options),
    .act = prune_run,
};
