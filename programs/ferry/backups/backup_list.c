// ferry backup ls, ferry backup prune
#include <string.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "base/time_zone.h"
#include "host/disks/hung_storage.h"
#include "host/machines/saved_machine.h"
#include "programs/ferry/backups/backups.h"
#include "programs/ferry/backups/in_cluster.h"
#include "programs/ferry/cluster/cluster_access.h"
#include "programs/ferry/text/output.h"

// Returns a new array with --from, or else with the known locations; or NULL with a message.
static json_t *backups_list_locations(const struct backup_options *o, struct error *err)
{
    json_auto_t *locations;
    if (o->location)
        locations = json_pack("[o]", json_string_nocheck(o->location));
    else if (cluster_access_is_elsewhere(&o->common))
        locations = json_array();
    else
        locations = backup_target_list_known(o->common.runtime_dir);
    // This host's own backups must not depend on its ferryd.
    if (!o->location && backups_cluster_add_locations(&o->common, locations, err) &&
        cluster_access_is_elsewhere(&o->common))
        return NULL;
    *err = (struct error){0};
    if (json_array_size(locations))
        return json_incref(locations);
    error_set(err, ENOENT, "this host has no backup history. Specify a repository with --from");
    return NULL;
}

static int backups_refuse_locations(struct error *err)
{
    return error_set(err, EINVAL, "this host uses multiple repositories. Specify one with --from");
}

// Like backup_list(), but includes the backups from before a local machine was renamed.
static int backups_list_all_names(const struct backup_options *o,
                                  const struct backup_target *target, const char *machine,
                                  json_t **list, struct error *err)
{
    char text[UUID_TEXT_SIZE];
    const char *uuid = machine ? backups_find_uuid(o->common.runtime_dir, machine, text) : NULL;
    const int r = backup_list(target, uuid ? NULL : machine, list, err);
    for (size_t i = json_array_size(*list); uuid && i-- > 0;) {
        const json_t *summary = json_array_get(*list, i);
        if (strcmp(json_field_text(summary, "uuid"), uuid) != 0 &&
            strcmp(json_field_text(summary, "machine"), machine) != 0)
            json_array_remove(*list, i);
    }
    return r;
}

// Appends the backups of a name or UUID in one repository to `all`, even if some are damaged.
static int backups_collect(const struct backup_options *o, const char *machine,
                           const json_t *location, struct backup_target *target, json_t *all,
                           struct error *err)
{
    json_auto_t *list = NULL;
    const bool is_remote = cluster_access_is_elsewhere(&o->common) && !o->password_file;
    const char *path = json_string_value(location) ?: "";
    if (!is_remote && path[0] == '/' && hung_storage_has(path))
        return error_set(err, ETIMEDOUT,
                         "cannot read repository '%s': its file server isn't responding", path);
    int r = is_remote ? backup_target_parse(target, json_string_value(location), err)
                      : backups_find_target(o, json_string_value(location), target, err);
    if (!r)
        r = is_remote ? backups_cluster_list(o, machine, target->location, &list, err)
                      : backups_list_all_names(o, target, machine, &list, err);
    for (size_t i = 0; i < json_array_size(list); i++)
        json_object_set_new(json_array_get(list, i), "repository", json_string(target->location));
    json_array_extend(all, list);
    return r;
}

// Appends the backups that backup_resolve() needs.
static int backups_collect_choice(const struct backup_options *o,
                                  const struct backup_choice *choice, const json_t *location,
                                  struct backup_target *target, json_t *all, struct error *err)
{
    int r = backups_collect(o, choice->machine, location, target, all, err);
    if (!r && choice->uuid && !json_list_find(all, "uuid", choice->uuid))
        r = backups_collect(o, choice->uuid, location, target, all, err);
    return r;
}

int backups_find_source(const struct backup_options *o, bool takes_namesake,
                        struct backup_target *target, struct error *err)
{
    json_auto_t *locations = backups_list_locations(o, err), *all = json_array();
    char own[UUID_TEXT_SIZE], uuid[UUID_TEXT_SIZE];
    if (!locations)
        return -ENOENT;
    if (json_array_size(locations) == 1)
        return backups_find_target(o, json_string_value(json_array_get(locations, 0)), target, err);
    if (!o->common.arguments[0])
        return backups_refuse_locations(err);
    const struct backup_choice choice = backups_choose(o, takes_namesake, own);
    for (size_t i = 0; i < json_array_size(locations); i++)
        if (backups_collect_choice(o, &choice, json_array_get(locations, i), target, all, err))
            return error_prefix(err, "cannot search all repositories (use --from to select one)");
    if (backup_resolve(all, &choice, uuid, err))
        return -err->code;
    const json_t *chosen = backup_choose(all, o->at, uuid);
    if (!chosen) // the repository will say that no backup is old enough
        chosen = backup_choose(all, NULL, uuid);
    return backups_find_target(o, json_field_text(chosen, "repository"), target, err);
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
    table_add(table, "%s", output_text_of(summary, "host"));
    table_add(table, "%s", output_text_of(summary, "repository"));
}

static void backups_print_list(const json_t *list, const struct common_options *common)
{
    static const struct table_column columns[] = {
        {.title = "ID"},
        {.title = "MACHINE"},
        {.title = "TIME"},
        {.title = "SIZE", .right = true},
        {.title = "UUID", .wide = true},
        {.title = "HOST", .wide = true},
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
        if (backups_collect(o, o->common.arguments[0], json_array_get(locations, i), &target, all,
                            err))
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
    .summary = "List backups of one machine or all machines",
    .details = "SIZE is the size of the disks. Backups use less space because they share unchanged "
               "blocks.",
    .examples = "# List a machine's backups\n"
                "ferry backup ls web\n"
                "# List all backups in a repository\n"
                "ferry backup ls --from /mnt/nas/backups --password-file password\n",
    .options = ls_options,
    OPTION_VALUES(struct backup_options),
    .act = backups_ls,
};

// ---- ferry backup prune ----

// Adds the rule for the machine that the argument means.
static int backups_prune_add_rule(const struct backup_options *o, const json_t *location,
                                  struct backup_target *target, json_t *rules, struct error *err)
{
    char own[UUID_TEXT_SIZE], uuid[UUID_TEXT_SIZE], zone[TIME_ZONE_SIZE];
    const struct backup_choice choice = backups_choose(o, false, own);
    auto_config struct machine_config copy = {0};
    json_auto_t *list = json_array();
    struct uuid parsed;
    if (backups_collect_choice(o, &choice, location, target, list, err) ||
        backup_resolve(list, &choice, uuid, err))
        return -err->code;
    uuid_parse(uuid, &parsed);
    int r = saved_machine_find_copy(o->common.runtime_dir, &parsed, "", &copy, err);
    if (r < 0)
        return r;
    struct machine_config of_cluster = {0}; // its records don't know the states of the disks
    const struct machine_config *own_copy = r ? &copy : NULL;
    if (!own_copy && backups_cluster_find_lineage(&o->common, uuid, &of_cluster.lineage))
        own_copy = &of_cluster;
    backup_rules_add(rules, uuid, o->keep, time_zone_local(zone), own_copy);
    return 0;
}

static int backups_prune(const struct subcommand *command, void *values, struct error *err)
{
    const struct backup_options *o = values;
    const char *name = o->common.arguments[0];
    if (!name != !o->keep)
        return options_usage_error(command, "a machine name and --keep must be specified together");
    json_auto_t *locations = backups_list_locations(o, err), *rules = json_object();
    const json_t *location = json_array_get(locations, 0);
    struct backup_target target;
    if (json_array_size(locations) != 1)
        return locations ? backups_refuse_locations(err) : -ENOENT;
    int r = name ? backups_prune_add_rule(o, location, &target, rules, err)
                 : backups_find_target(o, json_string_value(location), &target, err);
    if (!r)
        r = backup_remove_old(&target, rules, true, err);
    if (!r)
        output_name(target.location, "pruned", o->common.format);
    return r;
}

static const struct option_spec prune_options[] = {
    CALL_OPTION("keep", "RULE", backups_option_keep,
                "Retention rule for the machine's backups, such as 7d,4w,12m"),
    BACKUP_OPTION_FROM,
    BACKUP_OPTION_PASSWORD,
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};
const struct subcommand backup_prune_command = {
    .name = "backup prune",
    .arguments = "[NAME]",
    .summary = "Remove old backups and reclaim unused space",
    .details = "Runs `restic forget` and `restic prune`. You can't back up to the repository until "
               "they finish.",
    .examples = "# Keep 7 daily, 4 weekly and 12 monthly backups\n"
                "ferry backup prune web --keep 7d,4w,12m\n",
    .options = prune_options,
    OPTION_VALUES(struct backup_options),
    .act = backups_prune,
};
