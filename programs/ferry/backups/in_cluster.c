// Also has `ferry backup repository`.
#include "programs/ferry/backups/in_cluster.h"

#include <string.h>

#include "base/clock.h"
#include "base/json_fields.h"
#include "base/time_zone.h"
#include "cluster/worker/cluster_backups.h"
#include "programs/ferry/access/daemon_access.h"
#include "programs/ferry/cluster/cluster_access.h"
#include "programs/ferry/cluster/vm.h"
#include "programs/ferry/command.h"
#include "programs/ferry/text/output.h"
#include "vmm/config/machine_spec.h"

enum { SILENCE_SECONDS = 120 }; // how long a command waits for a ferryd that doesn't answer
enum { QUESTION_MS = 10000 };   // the same if the command can do without the answer

int backups_choose_cluster(const struct subcommand *command, struct common_options *common,
                           struct error *err)
{
    struct error why = {0};
    common->in_cluster = command->cluster_only || cluster_access_is_elsewhere(common);
    if (common->in_cluster || cluster_access_is_none(common))
        return 0;
    int r = daemon_call(common, "cluster.hosts", NULL, NULL, &why);
    common->in_cluster = r == 0;
    if (!r || r == -ENOENT || error_is(&why, "wrong-state"))
        return 0;
    return error_set(err, why.code,
                     "the cluster isn't responding: %s. For local machines, use --cluster none",
                     why.message);
}

// ---- repositories ----

int backups_cluster_add_locations(const struct common_options *common, json_t *locations,
                                  struct error *err)
{
    json_auto_t *result = NULL;
    const json_t *one;
    size_t i;
    if (!cluster_access_is_none(common) &&
        daemon_call(common, "backup.repositories", NULL, &result, err))
        return -err->code;
    json_array_foreach (json_object_get(result, "repositories"), i, one) {
        if (!json_list_has(locations, json_field_text(one, "location")))
            json_array_append_new(locations, json_string(json_field_text(one, "location")));
    }
    return 0;
}

void backups_cluster_find_secrets(const struct common_options *common, struct backup_target *target)
{
    json_auto_t *secrets = NULL;
    struct error ignored = {0};
    if (daemon_call(&(struct common_options){.runtime_dir = common->runtime_dir}, "backup.secrets",
                    json_pack("{s:s}", "location", target->location), &secrets, &ignored) == 0)
        cluster_backups_take_target(secrets, target, &ignored);
}

static int backups_cluster_add(const struct backup_options *o, const char *tenant, bool may_create,
                               struct backup_target *target, struct error *err)
{
    json_auto_t *params = json_pack("{s:s, s:s*}", "location", target->location, "tenant", tenant);
    int r = daemon_call_patiently(&o->common, "backup.repository_check", json_incref(params), NULL,
                                  err);
    if (!r)
        r = may_create ? backups_prepare_target(o, target, err)
                       : backups_find_target(o, o->location, target, err);
    if (!r && !may_create)
        r = backup_target_try(target, err);
    if (r)
        return r;
    if (json_object_update_new(params,
                               json_pack("{s:s, s:s, s:s}", "password", target->password, "key",
                                         target->key, "environment", target->environment)))
        return error_set(err, EINVAL,
                         "the password and credentials must be valid UTF-8 in a cluster");
    return daemon_call_patiently(&o->common, "backup.repository_add", json_incref(params), NULL,
                                 err);
}

int backups_cluster_prepare(const struct backup_options *o, bool may_create,
                            struct backup_target *target, struct error *err)
{
    json_auto_t *known = json_array();
    int r = backup_target_parse(target, o->location, err);
    if (r)
        return r;
    if (cluster_access_is_elsewhere(&o->common))
        return o->password_file ? error_set(err, EINVAL,
                                            "--password-file cannot be used with a remote cluster. "
                                            "Run `ferry backup repository add` on a cluster host")
                                : 0;
    if (backups_cluster_add_locations(&o->common, known, err))
        return -err->code;
    return json_list_has(known, target->location) && !o->password_file
               ? 0
               : backups_cluster_add(o, NULL, may_create, target, err);
}

static int backups_repository_add(const struct subcommand *command, void *values, struct error *err)
{
    struct backup_options *o = values;
    struct backup_target target;
    o->location = o->common.arguments[0];
    if (backup_target_parse(&target, o->location, err) ||
        backups_cluster_add(o, o->tenant, true, &target, err))
        return -err->code;
    output_name(target.location, "added", o->common.format);
    return 0;
}

static int backups_repository_rm(const struct subcommand *command, void *values, struct error *err)
{
    const struct common_options *common = values;
    struct backup_target target;
    if (backup_target_parse(&target, common->arguments[0], err) ||
        daemon_call_patiently(common, "backup.repository_remove",
                              json_pack("{s:s}", "location", target.location), NULL, err))
        return -err->code;
    output_name(target.location, "removed", common->format);
    return 0;
}

static void backups_repository_add_row(struct table *table, const json_t *repository)
{
    table_add(table, "%s", output_text_of(repository, "location"));
    table_add(table, "%s", output_text_of(repository, "tenant"));
}

static const struct option_spec add_options[] = {
    BACKUP_OPTION_PASSWORD,
    TEXT_OPTION("tenant", "NAME", struct backup_options, tenant,
                "Allow this tenant to use the repository and read every backup in it"),
    OPTIONS_FORMAT,
    OPTIONS_RUNTIME_DIR,
    {0},
};
static const struct subcommand repository_add = {
    .name = "backup repository add",
    .arguments = "DIR|URL",
    .summary = "Add a repository to the cluster or update its credentials",
    .details = "Run this command on a cluster member. The repository is created if needed and must "
               "be reachable from every host.",
    .examples = "# Add a repository for a tenant\n"
                "ferry backup repository add /mnt/nas/acme --tenant acme\n",
    .options = add_options,
    OPTION_VALUES(struct backup_options),
    .act = backups_repository_add,
};
static const struct subcommand repository_rm = {
    .name = "backup repository rm",
    .arguments = "DIR|URL",
    .summary = "Remove a repository from the cluster but keep its backups",
    .examples = "# Remove a repository but keep its backups\n"
                "ferry backup repository rm /mnt/nas/backups\n",
    .options = options_here,
    .act = backups_repository_rm,
};
static const struct table_column repository_columns[] = {
    {.title = "REPOSITORY"}, {.title = "TENANT", .optional = true}, {0}};
static const struct subcommand repository_ls = {
    .name = "backup repository ls",
    .arguments = "",
    .summary = "List the cluster's repositories",
    .calls = &(const struct method_command){"backup.repositories", .list = "repositories",
                                            .columns = repository_columns,
                                            .add_row = backups_repository_add_row},
};
const struct subcommand backup_repository_command = {
    .name = "backup repository",
    .arguments = "COMMAND ...",
    .summary = "Manage the cluster's backup repositories",
    .examples = "# Add a repository for a tenant\n"
                "ferry backup repository add /mnt/nas/acme --tenant acme\n",
    .group =
        (const struct subcommand *const[]){&repository_add, &repository_ls, &repository_rm, NULL},
};

// ---- backups ----

static void backups_cluster_print_notes(const json_t *result)
{
    const json_t *notes = json_object_get(result, "notes");
    for (size_t i = 0; i < json_array_size(notes); i++)
        fprintf(stderr, "note: %s\n", output_text(json_array_get(notes, i)));
}

// Returns the machine's status once the job no longer runs, or NULL with a message. The job
// doesn't depend on this command, nor on ferryd.
static json_t *backups_cluster_await(const struct common_options *common, const char *name,
                                     const char *job, struct error *err)
{
    auto_display struct backup_display display;
    backup_display_begin(&display, IMAGE_STEP_BACK_UP);
    const uint64_t begun_ns = clock_monotonic_ns();
    for (uint64_t heard_ns = begun_ns;;) {
        json_auto_t *status = NULL;
        if (daemon_call(common, "vm.backup.status", json_pack("{s:s}", "name", name), &status,
                        err) == 0 &&
            strcmp(json_field_text(status, "job"), job) != 0)
            return json_incref(status);
        const json_t *progress = json_object_get(status, "progress");
        const uint64_t now = clock_monotonic_ns();
        heard_ns = status ? now : heard_ns;
        if (!status &&
            (error_is(err, "not-found") || now - heard_ns > SILENCE_SECONDS * NSEC_PER_SEC)) {
            error_prefix(err, "cannot get the backup result");
            return NULL;
        }
        if (display.observer.is_cancelled(&display)) {
            backup_observer_note(&display.observer,
                                 "the backup is still running on the machine's host");
            error_set(err, EINTR, "interrupted");
            return NULL;
        }
        if (progress)
            display.observer.progress(&display, output_text_of(progress, "step"),
                                      json_field_number(progress, "done"),
                                      json_field_number(progress, "total"));
        clock_sleep_ns(now - begun_ns < 2 * NSEC_PER_SEC ? NSEC_PER_SEC / 10 : NSEC_PER_SEC);
    }
}

int backups_cluster_make(const struct backup_options *o, const char *location, const char *name,
                         struct error *err)
{
    json_auto_t *begun = NULL;
    json_t *params = json_pack("{s:s, s:s, s:s*, s:s, s:b, s:b, s:o*}", "name", name, "location",
                               location, "keep", o->keep, "freeze", freeze_choice_names[o->freeze],
                               "read_all", o->full, "slow_guest", o->slow_guest, "buffer",
                               o->buffer ? json_integer((json_int_t)o->buffer) : NULL);
    char zone[TIME_ZONE_SIZE];
    json_object_update_new(params, json_pack("{s:s, s:b}", "zone", time_zone_local(zone),
                                             "is_declared_real", o->is_declared_real));
    int r = daemon_call_patiently(&o->common, "vm.backup.create", params, &begun, err);
    json_auto_t *status =
        r ? NULL : backups_cluster_await(&o->common, name, json_field_text(begun, "job"), err);
    if (!status)
        return -err->code;
    const json_t *end =
        json_list_find(json_object_get(status, "ended"), "job", json_field_text(begun, "job"));
    if (!end)
        return error_set(
            err, EAGAIN,
            "the result was superseded by newer backups of '%s' (see `ferry backup ls %s`)", name,
            name);
    backups_cluster_print_notes(end);
    if (json_object_get(end, "summary"))
        backups_print_made(json_object_get(end, "summary"), o->common.format);
    const char *failure = json_field_text(end, "failure");
    if (failure[0] && json_object_get(end, "summary"))
        return error_set(err, EIO, "%s", failure);
    return failure[0] ? error_set(err, EIO, "cannot back up '%s': %s", name, failure) : 0;
}

int backups_cluster_list(const struct backup_options *o, const char *machine, const char *location,
                         json_t **list, struct error *err)
{
    json_auto_t *result = NULL;
    int r = daemon_call_patiently(&o->common, "backup.list",
                                  json_pack("{s:s, s:s*}", "location", location, "name", machine),
                                  &result, err);
    *list = json_incref(json_object_get(result, "backups"));
    return r;
}

const char *backups_cluster_find_uuid(const struct common_options *common, const char *name,
                                      char text[UUID_TEXT_SIZE])
{
    json_auto_t *machine = NULL;
    struct uuid uuid;
    if (cluster_access_is_none(common) ||
        daemon_call_for(common, QUESTION_MS, "vm.show", json_pack("{s:s}", "name", name), &machine,
                        &(struct error){0}) != 0 ||
        uuid_parse(json_field_text(machine, "uuid"), &uuid) != 0)
        return NULL;
    return uuid_format(&uuid, text);
}

bool backups_cluster_find_lineage(const struct common_options *common, const char *uuid,
                                  struct machine_lineage *lineage)
{
    json_auto_t *machine = NULL;
    struct error ignored = {0};
    if (cluster_access_is_none(common) ||
        daemon_call_for(common, QUESTION_MS, "vm.show", json_pack("{s:s}", "name", uuid), &machine,
                        &ignored) != 0)
        return false;
    auto_spec struct machine_spec spec = {0};
    if (machine_spec_read(&spec, json_object_get(machine, "description"), &ignored))
        return false;
    *lineage = spec.config.lineage;
    return true;
}

void backups_cluster_record_damage(const struct common_options *common, const char *uuid,
                                   const char *location, const char *reason)
{
    if (!cluster_access_is_none(common))
        daemon_call_for(
            &(struct common_options){.runtime_dir = common->runtime_dir}, QUESTION_MS,
            "backup.damage",
            json_pack("{s:s, s:s, s:s}", "uuid", uuid, "location", location, "reason", reason),
            NULL, &(struct error){0});
}

// ---- restores ----

// Without --from, the repository is that of the machine's newest backup, or the cluster's only one.
static int backups_cluster_find_source(const struct backup_options *o, struct backup_target *target,
                                       struct error *err)
{
    json_auto_t *status = NULL, *known = json_array();
    if (o->location)
        return backups_cluster_prepare(o, false, target, err);
    if (daemon_call_patiently(&o->common, "vm.backup.status",
                              json_pack("{s:s}", "name", o->common.arguments[0]), &status, err) &&
        !error_is(err, "not-found"))
        return -err->code;
    if (json_field_text(status, "location")[0])
        json_array_append(known, json_object_get(status, "location"));
    else if (backups_cluster_add_locations(&o->common, known, err))
        return -err->code;
    if (json_array_size(known) != 1 || o->password_file)
        return error_set(err, EINVAL,
                         "specify a repository with --from (see `ferry backup repository ls`)");
    return backup_target_parse(target, json_string_value(json_array_get(known, 0)), err);
}

static int backups_cluster_add_nets(const struct backup_restore *restore, json_t *params,
                                    struct error *err)
{
    auto_config struct machine_config config = {0};
    for (unsigned i = 0; i < restore->net_count; i++)
        if (machine_config_add_net(&config, restore->nets[i], err))
            return error_prefix(err, "--net");
    if (restore->net_count &&
        json_object_update_new(params, machine_config_part_to_json(&config, CONFIG_NETS)))
        return error_set(err, ENOMEM, "out of memory");
    return 0;
}

int backups_cluster_restore(const struct backup_options *o, struct error *err)
{
    json_auto_t *result = NULL,
                *params =
                    json_pack("{s:s, s:s*, s:s*, s:s*, s:s*, s:b, s:b}", "name",
                              o->common.arguments[0], "at", o->at, "new_name", o->restore.name,
                              "pool", o->pool, "tenant", o->tenant, "original_is_dead",
                              o->restore.is_original_dead, "use_room", o->use_spare_capacity);
    struct backup_target target;
    char name[DAEMON_NAME_SIZE], outcome[DAEMON_NAME_SIZE + 60];
    if (o->disk)
        return error_set(err, ENOTSUP,
                         "cannot restore a single disk in a cluster. Use --output to save it to a "
                         "file in a pool, then attach it: ferry set NAME --disk FILE");
    if (backups_cluster_add_nets(&o->restore, params, err) ||
        backups_cluster_find_source(o, &target, err))
        return -err->code;
    json_object_set_new(params, "location", json_string(target.location));
    json_object_set_new(params, "accept_settings", json_boolean(o->restore.accepts_settings));
    if (daemon_call_patiently(&o->common, "backup.restore", json_incref(params), &result, err))
        return -err->code;
    backups_cluster_print_notes(result);
    daemon_name_of(cluster_access_is_tenant(&o->common) ? result : NULL, result, name);
    if (vm_await_first_start(&o->common, name, true, err))
        return error_append(err, "The cluster will keep retrying this restore. To restore a "
                                 "different backup, stop or delete the machine first");
    json_t *summary = json_object_get(result, "backup"), *is_copy = json_object_get(result, "copy");
    json_object_update_new(summary, json_pack("{s:s, s:O}", "name", name, "copy", is_copy));
    snprintf(outcome, sizeof(outcome), "restored%s; '%s' is running",
             json_is_true(is_copy) ? " as a copy" : "", name);
    backups_print(summary, outcome, o->common.format);
    return 0;
}
