// ferry backup ls, ferry backup prune
#include <string.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "cli/backups/backups.h"
#include "cli/backups/in_cluster.h"
#include "cli/cluster/cluster_access.h"
#include "cli/text/output.h"

// Returns a new array with --from, or else with the known locations; or NULL with a message.
static json_t *backups_list_locations(const struct backup_options *o, struct error *err)
{
    json_auto_t *locations = o->location ? json_pack("[o]", json_string_nocheck(o->location))
                             : cluster_access_is_elsewhere(&o->common)
                                 ? json_array()
                                 : backup_target_list_known(o->common.runtime_dir);
    // This host's own backups must not depend on its ferryd.
    if (!o->location && backups_cluster_add_locations(&o->common, locations, err) &&
        cluster_access_is_elsewhere(&o->common))
        return NULL;
    *err = (struct error){0};
    if (json_array_size(locations))
        return json_incref(locations);
    error_set(err, ENOENT, "this host has made no backups: name the repository with --from");
    return NULL;
}

// Appends the argument's backups in one repository to `all`, even if some are damaged.
static int backups_collect(const struct backup_options *o, const json_t *location,
                           struct backup_target *target, json_t *all, struct error *err)
{
    json_auto_t *list = NULL;
    const bool is_remote = cluster_access_is_elsewhere(&o->common) && !o->password_file;
    int r = is_remote ? backup_target_parse(target, json_string_value(location), err)
                      : backups_find_target(o, json_string_value(location), target, err);
    if (!r)
        r = is_remote ? backups_cluster_list(o, target->location, &list, err)
                      : backup_list(target, o->common.arguments[0], &list, err);
    for (size_t i = 0; i < json_array_size(list); i++)
        json_object_set_new(json_array_get(list, i), "repository", json_string(target->location));
    json_array_extend(all, list);
    return r;
}

int backups_find_source(const struct backup_options *o, struct backup_target *target,
                        struct error *err)
{
    json_auto_t *locations = backups_list_locations(o, err), *all = json_array();
    char uuid[UUID_TEXT_SIZE];
    if (!locations)
        return -ENOENT;
    for (size_t i = 0; json_array_size(locations) > 1 && i < json_array_size(locations); i++)
        if (backups_collect(o, json_array_get(locations, i), target, all, err))
            return error_prefix(err, "without --from, all repositories of this host are searched");
    const json_t *chosen = backup_choose(
        all, o->at, backups_find_uuid(o->common.runtime_dir, o->common.arguments[0], uuid));
    return backups_find_target(o,
                               chosen ? json_field_text(chosen, "repository")
                                      : json_string_value(json_array_get(locations, 0)),
                               target, err);
}

// ---- ferry backup ls ----

static void backups_add_row(struct table *table, const json_t *summary)
{
    const bool is_cluster = strcmp(json_field_text(summary, "kind"), "cluster") == 0;
    table_add(table, "%.8s", output_text_of(summary, "id"));
    table_add(table, "%s%s", output_text_of(summary, "machine"), is_cluster ? " (records)" : "");
    table_add_local_time(table, "%F %T", output_number_of(summary, "time_ns") / NSEC_PER_SEC);
    table_add_size(table, output_number_of(summary, "bytes"));
    table_add(table, "%s", output_text_of(summary, "uuid"));
    table_add(table, "%s", output_text_of(summary, "repository"));
}

void backups_print_list(const json_t *list, const struct common_options *common)
{
    static const struct table_column columns[] = {
        {.title = "ID"},
        {.title = "MACHINE"},
        {.title = "TIME"},
        {.title = "SIZE", .right = true},
        {.title = "UUID", .wide = true},
        {.title = "REPOSITORY", .optional = true, .least = 12},
        {0},
    };
    output_list(list, common, columns, backups_add_row);
}

static int backups_ls(const struct subcommand *command, void *values, struct error *err)
{
    const struct backup_options *o = values;
    json_auto_t *locations = backups_list_locations(o, err), *all = json_array();
    struct backup_target target;
    int status = STATUS_OK;
    if (!locations)
        return -ENOENT;
    for (size_t i = 0; i < json_array_size(locations); i++)
        if (backups_collect(o, json_array_get(locations, i), &target, all, err))
            status = command_fail(command, err);
    if (status == STATUS_OK || json_array_size(all))
        backups_print_list(all, &o->common);
    return status;
}

static const struct option_spec ls_options[] = {
    BACKUP_OPTION_FROM, BACKUP_OPTION_PASSWORD, OPTIONS_WIDE, OPTIONS_COMMON, {0},
};
const struct subcommand backup_ls_command = {
    .name = "backup ls",
    .arguments = "[NAME]",
    .summary = "lists the backups of a machine, or of all machines",
    .details =
        "SIZE is that of the disks. Backups share their unchanged blocks, so they take less space.",
    .examples = "ferry backup ls web\n"
                "ferry backup ls --from /mnt/nas/backups --password-file password\n",
    .options = ls_options,
    OPTION_VALUES(struct backup_options),
    .act = backups_ls,
};

// ---- ferry backup prune ----

// Another host's machine of the same name must not lose its backups.
static int backups_find_only_machine(const char *name, const json_t *list, struct uuid *uuid,
                                     struct error *err)
{
    const char *first = json_field_text(json_array_get(list, 0), "uuid");
    for (size_t i = 1; i < json_array_size(list); i++)
        if (strcmp(json_field_text(json_array_get(list, i), "uuid"), first) != 0)
            return error_set(err, EINVAL,
                             "several machines have had the name '%s': give a UUID instead (see "
                             "`ferry backup ls --wide`)",
                             name);
    return uuid_parse(first, uuid)
               ? error_set(err, ENOENT, "there is no backup of '%s' (see `ferry backup ls`)", name)
               : 0;
}

static int backups_prune(const struct subcommand *command, void *values, struct error *err)
{
    const struct backup_options *o = values;
    const char *name = o->common.arguments[0];
    if (!name != !o->keep)
        return options_usage_error(command, "give both a machine's name and --keep, or neither");
    json_auto_t *locations = backups_list_locations(o, err), *list = json_array();
    struct backup_target target;
    struct uuid uuid;
    if (json_array_size(locations) != 1)
        return locations ? error_set(err, EINVAL,
                                     "this host has several repositories: choose one with --from")
                         : -ENOENT;
    int r = backups_collect(o, json_array_get(locations, 0), &target, list, err);
    if (!r && name && !(r = backups_find_only_machine(name, list, &uuid, err)))
        r = backup_forget(&target, &uuid, o->keep, false, err);
    if (!r)
        r = backup_prune(&target, err);
    if (!r)
        output_name(target.location, "pruned", o->common.format);
    return r;
}

static const struct option_spec prune_options[] = {
    CALL_OPTION("keep", "RULE", backups_option_keep,
                "remove the machine's backups except these, such as 7d,4w,12m"),
    BACKUP_OPTION_FROM,
    BACKUP_OPTION_PASSWORD,
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};
const struct subcommand backup_prune_command = {
    .name = "backup prune",
    .arguments = "[NAME]",
    .summary = "removes old backups, and frees the space that no backup needs",
    .details = "The command runs `restic forget` and `restic prune`. No backup to the repository "
               "can run meanwhile.",
    .examples = "ferry backup prune web --keep 7d,4w,12m\n",
    .options = prune_options,
    OPTION_VALUES(struct backup_options),
    .act = backups_prune,
};
