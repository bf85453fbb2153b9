// ferry image: ls, inspect, search and rm
#include "programs/ferry/host/image.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "host/images/catalogue.h"
#include "host/machines/saved_machine.h"
#include "programs/ferry/cluster/cluster_image.h"
#include "programs/ferry/commands.h"
#include "programs/ferry/text/output.h"

enum { DIGEST_SHOWN = 12 };

int image_run(const struct subcommand *command, void *values, struct error *err)
{
    const struct image_options *o = values;
    struct image_store store;
    char **argument = o->common.arguments;
    int status = image_store_open(&store, o->directory, err);
    if (status)
        return status;
    do {
        *err = (struct error){0};
        if (o->each(o, &store, *argument, err))
            status = command_fail(command, err);
    } while (*argument && *++argument);
    image_store_close(&store);
    return status;
}

static json_t *image_to_json(const struct image *image)
{
    return json_pack("{s:s, s:s, s:s, s:s, s:s, s:s, s:I, s:I, s:I, s:i, s:s}", "name", image->name,
                     "digest", image->digest, "distribution", image->distribution, "user",
                     image->user, "firmware", firmware_names[image->firmware], "path", image->path,
                     "size", (json_int_t)image->size, "stored", (json_int_t)image->stored, "added",
                     (json_int_t)image->added, "machines", (int)image->users, "origin",
                     image_origin_names[image->origin]);
}

void image_print(const struct image *image, const char *state, int format)
{
    if (format == OUTPUT_JSON) {
        json_auto_t *object = image_to_json(image);
        json_object_set_new(object, "state", json_string(state));
        output_json_line(object);
    } else if (*image->name) {
        printf("%s\n", image->name);
    } else {
        printf("%.*s\n", DIGEST_SHOWN, image->digest);
    }
}

// Here --cluster has no value, so only the environment can name a remote cluster.
#define IMAGE_OPTION_CLUSTER(text)                                                                 \
    FLAG_OPTION("cluster", struct image_options, in_cluster, text,                                 \
                .scope = OPTION_CHOOSES_CLUSTER, .excludes = "image-dir")

// Runs `ls` or `rm`, here or with --cluster.
static int image_run_anywhere(const struct subcommand *command, void *values, struct error *err)
{
    struct image_options *o = values;
    if (!o->in_cluster)
        return image_run(command, values, err);
    o->common.cluster = getenv("FERRY_CLUSTER");
    o->common.certificates = getenv("FERRY_CERTIFICATES");
    if (!o->common.arguments[0])
        return cluster_image_list(&o->common, err);
    // In other commands, the word after --cluster names another cluster.
    if (o->common.arguments[1])
        return options_usage_error(command,
                                   "too many arguments: --cluster doesn't take a value in this "
                                   "command. To select a remote cluster, set FERRY_CLUSTER");
    return cluster_image_remove(&o->common, o->common.arguments[0], o->host, err);
}

// ---- ls ----

static const struct option_spec ls_options[] = {
    IMAGE_OPTION_CLUSTER("List images on all cluster hosts (see FERRY_CLUSTER)"),
    IMAGE_OPTIONS_DIRECTORY,
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};

static const struct option_spec plain_options[] = {IMAGE_OPTIONS_DIRECTORY, OPTIONS_FORMAT, {0}};

static int image_collect(const struct image *image, void *opaque)
{
    json_array_append_new(opaque, image_to_json(image));
    return 0;
}

static const struct table_column columns[] = {{.title = "NAME"},
                                              {.title = "DIGEST"},
                                              {.title = "SIZE", .right = true},
                                              {.title = "ON DISK", .right = true},
                                              {.title = "ADDED"},
                                              {.title = "MACHINES", .right = true},
                                              {0}};

static void image_add_row(struct table *table, const json_t *image, const char *name)
{
    table_add(table, "%s", name);
    table_add(table, "%.*s", DIGEST_SHOWN, output_text_of(image, "digest"));
    table_add_size(table, output_number_of(image, "size"));
    table_add_size(table, output_number_of(image, "stored"));
    table_add_local_time(table, "%Y-%m-%d", output_number_of(image, "added"));
    table_add(table, "%u", (unsigned)output_number_of(image, "machines"));
}

static void image_add_rows(struct table *table, const json_t *image)
{
    const json_t *names = json_object_get(image, "names");
    for (size_t i = 0; i < json_array_size(names); i++)
        image_add_row(table, image, json_string_value(json_array_get(names, i)));
    if (!json_array_size(names))
        image_add_row(table, image, "-");
}

static void image_add_names(const struct image_store *store, json_t *image)
{
    auto_free char **names = image_store_list_names(store, output_text_of(image, "digest"));
    json_t *list = json_array();
    for (char **name = names; name && *name; name++)
        json_array_append_new(list, json_string(*name));
    json_object_set_new(image, "names", list);
}

static int image_list_all(const struct image_options *o, struct image_store *store,
                          const char *name, struct error *err)
{
    json_auto_t *images = json_array();
    int r = image_store_list(store, image_collect, images, err);
    for (size_t i = 0; i < json_array_size(images); i++)
        image_add_names(store, json_array_get(images, i));
    if (!r)
        output_list(images, &o->common, columns, image_add_rows);
    return r;
}

static const struct subcommand image_ls = {
    .name = "image ls",
    .arguments = "",
    .summary = "List images on this host",
    .details = "ON DISK is the space an image uses, and MACHINES counts the machines whose disks "
               "are based "
               "on it. An image with several names is listed under each but stored only once.",
    .examples = "# List the cluster's images\n"
                "ferry image ls --cluster\n",
    .options = ls_options,
    OPTION_VALUES(struct image_options, .each = image_list_all),
    .act = image_run_anywhere,
};

// ---- inspect ----

static int image_inspect_one(const struct image_options *o, struct image_store *store,
                             const char *name, struct error *err)
{
    struct image image;
    int r = image_store_find(store, name, &image, err);
    if (r)
        return r;
    json_t *object = image_to_json(&image), *machine = image_read_machine(&image);
    if (machine)
        json_object_set_new(object, "machine", machine);
    output_json(object);
    json_decref(object);
    image_release(&image);
    return 0;
}

static const struct subcommand image_inspect = {
    .name = "image inspect",
    .arguments = "IMAGE",
    .summary = "Show image details as JSON",
    .details = "IMAGE is a name or at least 8 digits of a digest. The `path` field points to the "
               "raw disk, which you must not modify.",
    .examples = "# Show an image's details\n"
                "ferry image inspect debian:12\n",
    .options = plain_options,
    OPTION_VALUES(struct image_options, .each = image_inspect_one),
    .act = image_run,
};

// ---- search ----

static const struct option_spec search_options[] = {OPTIONS_FORMAT, {0}};

static void image_print_found(const json_t *found)
{
    const char *name;
    json_t *entry, *alias;
    size_t i;
    static const char format[] = "%-16s %-28s %-10s %-10s ";
    printf(format, "NAME", "DESCRIPTION", "MIN CPU", "TESTED");
    puts("ALIASES");
    json_object_foreach ((json_t *)(uintptr_t)found, name, entry) {
        printf(format, name, output_text_of(entry, "title"), output_text_of(entry, "cpu"),
               output_text_of(entry, "tried"));
        json_array_foreach (json_object_get(entry, "aliases"), i, alias)
            printf("%s%s", i ? ", " : "", json_string_value(alias));
        putchar('\n');
    }
}

static int cli_image_search(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    const char *text = common->arguments[0] ? common->arguments[0] : "", *name;
    auto_catalogue struct catalogue catalogue = {0};
    json_auto_t *found = json_object();
    json_t *entry;
    int r = catalogue_load(&catalogue, err);
    if (r)
        return r;
    json_object_foreach (catalogue.images, name, entry) {
        if (strstr(name, text) || strcasestr(output_text_of(entry, "title"), text))
            json_object_set(found, name, entry);
    }
    output_answer(json_incref(found), common->format, image_print_found);
    return 0;
}

static const struct subcommand image_search = {
    .name = "image search",
    .arguments = "[TEXT]",
    .summary = "List images available for download",
    .details = "MIN CPU is the oldest CPU type the image can boot on. TESTED shows whether ferry's "
               "authors have booted it; \"a rebuild\" means they booted their own build of the "
               "same packages. To test images on this host, run `ferry image check --boot`.",
    .examples = "# Find Debian images\n"
                "ferry image search debian\n",
    .options = search_options,
    .act = cli_image_search,
};

// ---- rm ----

static int image_remove_one(const struct image_options *o, struct image_store *store,
                            const char *name, struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    int r = saved_machine_protect_images(o->common.runtime_dir, &inventory, store, err);
    if (!r)
        r = image_store_remove(store, name, err);
    if (!r)
        output_name(name, "removed", o->common.format);
    return r;
}

static const struct option_spec rm_options[] = {
    IMAGE_OPTION_CLUSTER("Remove a single image from all cluster hosts (see FERRY_CLUSTER)"),
    TEXT_OPTION("host", "HOST", struct image_options, host, "Remove only from HOST",
                .needs = "cluster", .scope = OPTION_IN_CLUSTER),
    IMAGE_OPTIONS_DIRECTORY,
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};

static const struct subcommand image_rm = {
    .name = "image rm",
    .arguments = "IMAGE...",
    .summary = "Remove the specified images, unless they're in use",
    .examples = "# Remove an unused image\n"
                "ferry image rm ubuntu:24.04\n",
    .options = rm_options,
    OPTION_VALUES(struct image_options, .each = image_remove_one),
    .act = image_run_anywhere,
};

// ---- the group ----

static const struct subcommand *const subcommands[] = {
    &image_ls, &image_inspect, &image_search, &image_pull,  &image_import,
    &image_rm, &image_trial,   &image_spread, &image_peers, NULL,
};

const struct subcommand command_image = {
    .name = "image",
    .arguments = "COMMAND ...",
    .summary = "Download, import and manage images",
    .examples = "# Find Ubuntu images\n"
                "ferry image search ubuntu\n"
                "# Download an image\n"
                "ferry image pull debian:12\n"
                "# Import an appliance\n"
                "ferry image import appliance.ova --name appliance\n",
    .group = subcommands,
};
