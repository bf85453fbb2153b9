// vm.clone, vm.prune_templates, vm.template. The host with the original's disks makes a template
// (cluster/worker/cluster_templates.h). Each clone is then created like any other machine, with a
// transaction of its own that checks its name, its addresses and its tenant's quota.
#include <stdio.h>
#include <stdlib.h>

#include "base/json_fields.h"
#include "cluster/api/ask_worker.h"
#include "cluster/api/copy_plan.h"
#include "cluster/api/methods.h"
#include "cluster/api/reach.h"
#include "cluster/api/tenant_budget.h"
#include "cluster/records/whereabouts.h"
#include "host/clones/clone_identity.h"
#include "host/clones/template_files.h"
#include "host/pools/pools.h"

enum { NAME_TRIES = 1000 };

// ---- templates ----

// Lists the templates of clones that haven't run yet.
static json_t *api_clone_list_needed(const struct record_view *view)
{
    json_t *needed = json_array();
    for (size_t i = 0; i < view->machine_count; i++) {
        const struct machine_entry *entry = &view->machines[i];
        if (entry->owner.ran || entry->tombstone.mod || !entry->machine.config_text)
            continue;
        auto_spec struct machine_spec spec = {0};
        machine_spec_parse(&spec, entry->machine.config_text, NULL);
        json_array_append(needed, json_object_get(cluster_copy_of(&spec), "template"));
    }
    return needed;
}

// Sets call->result to the answer of cluster_templates_ask(), with the original's "host".
static int api_clone_ask_host(struct api_call *call, json_t *task, bool only_here)
{
    const struct machine_entry *entry =
        api_read_machine_and_hosts(call) ? NULL : api_find_machine(call);
    const char *host = entry ? api_choose_reader(call, entry, READS_DATA) : NULL;
    char tenant[NAME_LIMIT + 1];
    json_decref(call->result);
    call->result = NULL;
    if (!host)
        return -call->err.code;
    if (strcmp(host, call->api->host) != 0)
        return only_here ? error_refuse(&call->err, "busy", EBUSY,
                                        "'%s' just migrated to another host", entry->machine.name)
                         : reach_host(call, host, "vm.template",
                                      json_pack("{s:s, s:O}", "name", entry->uuid, "task", task));
    json_auto_t *request = api_snapshots_make_request(call, entry, READS_DATA);
    // The clones share the original's read-only files, which only its holder may have.
    json_auto_t *holder =
        json_string(entry->owner.host[0] ? host : whereabouts_holder(&entry->owner));
    memcpy(tenant, entry->machine.tenant, sizeof(tenant));
    if (!request || api_read_machines_of(call, tenant[0] ? tenant : NULL))
        return -call->err.code;
    json_object_set_new(request, "needed", api_clone_list_needed(&call->view));
    json_object_set_new(request, "action", json_string("template"));
    json_object_update_missing(request, task);
    call->result =
        api_ask_worker(call, "snapshots", json_incref(request), "cannot create the template");
    json_object_set(call->result, "host", holder);
    return call->result ? 0 : -call->err.code;
}

int api_vm_template(struct api_call *call)
{
    int r = api_check_caller_is_host(call);
    return r ? r : api_clone_ask_host(call, json_object_get(call->params, "task"), true);
}

// File systems aren't frozen for clones that continue, because those would stay frozen.
static int api_clone_ask_template(struct api_call *call, const char *action, const char *id)
{
    const bool disks_only = json_is_true(json_object_get(call->params, "disks_only"));
    json_auto_t *task = json_pack("{s:s, s:s*, s:s*, s:b, s:s}", "template_action", action,
                                  "template", id, "snapshot", api_text(call, "snapshot"),
                                  "disks_only", disks_only, "freeze", disks_only ? "auto" : "off");
    return api_clone_ask_host(call, task, false);
}

int api_vm_prune_templates(struct api_call *call)
{
    int r = api_clone_ask_template(call, "prune", api_text(call, "template"));
    json_object_clear(call->result);
    return r;
}

// ---- a clone's record ----

struct cloning {
    struct api_call *call;
    struct machine_record original;
    struct machine_spec spec;       // the original's
    struct machine_configs configs; // the original's, with its pending changes
    char uuid[UUID_TEXT_SIZE];      // the original's
    char id[UUID_TEXT_SIZE];        // the template's
    json_t *template;               // as api_clone_ask_host() returns it
    json_t *clones, *notes;
    unsigned number; // in the last name that was tried
};

// Returns {"path"} for a file of the template, or NULL if the template is missing the file.
static json_t *api_clone_source(const struct cloning *cloning, const char *file)
{
    const char *disk = machine_config_first_disk(&cloning->spec.config);
    const char *end = strrchr(disk, strchr(disk, '/') ? '/' : ':');
    if (!end || !json_object_get(json_object_get(cloning->template, "files"), file))
        return NULL;
    return json_pack("{s:o}", "path",
                     json_sprintf("%.*s%s/%s", (int)(end + 1 - disk), disk,
                                  json_field_text(cloning->template, "directory"), file));
}

// The clone's directory is in the original's pool, or else beside the original's files.
static int api_clone_choose_directory(const struct cloning *cloning, struct copy_plan *plan,
                                      const char *name, struct error *err)
{
    const char *disk = machine_config_first_disk(&cloning->spec.config);
    char pool[PATH_MAX], *slash;
    snprintf(pool, sizeof(pool), "%.*s",
             pool_name_length(disk) ? (int)pool_name_length(disk) : PATH_MAX - 1, disk);
    for (int levels = 1 + copy_plan_is_own_file(&cloning->spec.config, disk);
         levels && (slash = strrchr(pool, '/')); levels--)
        slash[slash == pool] = 0;
    return copy_plan_choose_directory(plan, name, pool, NULL, err);
}

// A clone shares the original's read-only files, except those that are deleted with the original.
static int api_clone_plan_shared(const struct cloning *cloning, struct copy_plan *plan, char **path,
                                 const char *name, struct error *err)
{
    return copy_plan_is_own_file(&cloning->spec.config, *path)
               ? copy_plan_add_file(plan, path, name, json_pack("{s:s}", "path", *path), err)
               : 0;
}

static int api_clone_plan_disk(const struct cloning *cloning, struct copy_plan *plan,
                               struct disk_config *disk, struct error *err)
{
    char file[32];
    snprintf(file, sizeof(file), "%sdisk%u", disk->read_only ? POOL_COPIED_PREFIX : "",
             disk->number);
    if (disk->read_only)
        return api_clone_plan_shared(cloning, plan, &disk->path, file, err);
    json_t *source = api_clone_source(cloning, file);
    if (!source)
        return error_set(err, ENOTSUP,
                         "%s was added after the snapshot was taken. Clone a newer snapshot", file);
    uint64_t size = json_field_number(json_object_get(cloning->template, "files"), file);
    if (size < disk->size && !api_text(cloning->call, "snapshot"))
        size = disk->size; // the clone inherits the pending growth
    return copy_plan_add_disk(plan, disk, size, source, err);
}

static int api_clone_plan(struct cloning *cloning, struct copy_plan *plan, const char *name,
                          struct error *err)
{
    struct machine_config *config = &plan->config;
    struct disk_config *seed = NULL;
    json_auto_t *state = api_clone_source(cloning, TEMPLATE_STATE);
    const struct machine_configs *original = &cloning->configs;
    if (copy_plan_begin(plan, state ? &original->now : &original->next, cloning->spec.image, err) ||
        api_clone_choose_directory(cloning, plan, name, err) ||
        api_clone_plan_shared(cloning, plan, &config->kernel, POOL_COPIED_PREFIX "kernel", err) ||
        api_clone_plan_shared(cloning, plan, &config->initrd, POOL_COPIED_PREFIX "initrd", err) ||
        (config->firmware_vars &&
         copy_plan_add_file(plan, &config->firmware_vars, CLUSTER_COPY_VARIABLES,
                            api_clone_source(cloning, TEMPLATE_VARIABLES), err)))
        return -err->code;
    for (struct disk_config *disk = config->disks; disk < config->disks + config->disk_count;
         disk++) {
        if (disk->read_only && copy_plan_is_own_file(&cloning->spec.config, disk->path) &&
            strcmp(basename(disk->path), CLUSTER_COPY_SEED) == 0)
            seed = disk;
        else if (api_clone_plan_disk(cloning, plan, disk, err))
            return -err->code;
    }
    json_object_update_new(plan->copy,
                           json_pack("{s:s, s:s, s:O*, s:O*}", "template", cloning->id, "host",
                                     json_field_text(cloning->template, "host"), "state",
                                     json_object_get(state, "path"), "preload",
                                     json_object_get(cloning->call->params, "preload")));
    json_object_set(plan->copy, "extra_size",
                    json_object_get(cluster_copy_of(&cloning->spec), "extra_size"));
    json_array_clear(cloning->notes);
    if (*original->note)
        json_array_append_new(cloning->notes, json_string(original->note));
    if (state && !config->guest_program)
        json_array_append_new(
            cloning->notes,
            json_string("without ferry's guest agent, a clone keeps the original's addresses, "
                        "hostname, keys and entropy pool until it reboots"));
    return copy_plan_renew(plan, name, seed, cloning->notes, err);
}

// A clone that continues from memory gets the original's pending changes at its next start.
static int api_clone_defer_changes(struct cloning *cloning, const struct copy_plan *plan,
                                   struct machine_record *machine, struct error *err)
{
    const struct machine_configs *original = &cloning->configs;
    if (!machine->restore[0] || !original->differ)
        return 0;
    struct copy_plan later = {.image = plan->image}; // borrows the image
    struct machine_record next = {0};
    int r = clone_identity_describe_next(&later.config, &plan->config, &original->now,
                                         &original->next, err);
    if (!r)
        r = copy_plan_finish(&later, &next, err);
    machine_config_free(&later.config);
    machine->next = next.config_text;
    machine->next_cpus = next.cpus;
    machine->next_memory = next.memory;
    return r;
}

static int api_clone_create(struct cloning *cloning, const char *name)
{
    struct api_call *call = cloning->call;
    const struct machine_record *original = &cloning->original;
    auto_copy_plan struct copy_plan plan = {0};
    const bool starts = !json_is_false(json_object_get(call->params, "start"));
    if (!starts && !json_is_true(json_object_get(call->params, "disks_only")))
        return api_refuse(call, EINVAL,
                          "creating clones without starting them requires \"disks_only\"");
    struct machine_record machine = {.desired = starts ? DESIRED_RUNNING : DESIRED_STOPPED,
                                     .restart = original->restart,
                                     .no_ha = original->no_ha,
                                     .placement = original->placement};
    if (api_clone_plan(cloning, &plan, name, &call->err))
        return -call->err.code;
    if (snprintf(machine.restore, sizeof(machine.restore), "%s",
                 json_field_text(plan.copy, "state")) >= RECORD_FILES_SIZE)
        return error_set(&call->err, ENAMETOOLONG,
                         "the path to the machine's first disk is too long");
    snprintf(machine.name, sizeof(machine.name), "%.*s", (int)sizeof(machine.name) - 1, name);
    memcpy(machine.tenant, original->tenant, sizeof(machine.tenant));
    memcpy(machine.host, original->host, sizeof(machine.host));
    int r = copy_plan_finish(&plan, &machine, &call->err);
    if (!r)
        r = api_clone_defer_changes(cloning, &plan, &machine, &call->err);
    // ferryd has chosen all new paths, beside the original's first disk.
    machine.path_policy = path_policy_update(
        original, &machine,
        path_policy_level_of_disk(original->path_policy,
                                  machine_config_first_disk(&cloning->spec.config)));
    uuid_format(&plan.config.uuid, call->operation.uuid);
    call->changed = &machine;
    call->read = api_create_read_view;
    if (!r)
        r = machine.path_policy ? api_change(call, api_create_fill)
                                : error_set(&call->err, ENOMEM, "out of memory");
    if (!r)
        json_array_append(cloning->clones, call->result);
    call->changed = NULL;
    free(machine.config_text);
    free(machine.next);
    free(machine.path_policy);
    return r;
}

// ---- all clones ----

static bool api_clone_has_numbers(const struct api_call *call)
{
    return !api_text(call, "new_name") || json_object_get(call->params, "count");
}

// Chooses the next name that no machine has.
static int api_clone_choose_name(struct cloning *cloning, char name[RECORD_NAME_SIZE])
{
    struct api_call *call = cloning->call;
    const char *stem =
        api_text(call, "new_name") ? api_text(call, "new_name") : cloning->original.name;
    char full[RECORD_NAME_SIZE];
    do {
        snprintf(name, RECORD_NAME_SIZE, "%s", stem);
        if (api_clone_has_numbers(call))
            snprintf(name, RECORD_NAME_SIZE, "%s-%u", stem, ++cloning->number);
        if (!name_is_free(name))
            return api_refuse(call, EINVAL, "invalid machine name '%s': expected " NAME_RULE, name);
        record_name_of(cloning->original.tenant, name, full);
        struct record record;
        int r = record_client_get(&call->records, RECORD_NAME, full, &record, &call->err);
        if (r || !record.value.mod)
            return r;
    } while (api_clone_has_numbers(call));
    return error_refuse(&call->err, "exists", EEXIST, "machine '%s' already exists", name);
}

// Tries the clones in call->view, so that a request over the quota fails before anything is copied.
static int api_clone_check_quota(struct cloning *cloning)
{
    struct api_call *call = cloning->call;
    struct machine_record clone = cloning->original;
    const uint64_t count = clone.tenant[0] ? api_number(call, "count", 1) : 0;
    int r = count ? api_read_machines_of(call, clone.tenant) : 0;
    clone.desired =
        json_is_false(json_object_get(call->params, "start")) ? DESIRED_STOPPED : DESIRED_RUNNING;
    for (unsigned i = 1; i <= count && !r; i++) {
        struct change change;
        char key[UUID_TEXT_SIZE];
        snprintf(key, sizeof(key), "clone-%u", i);
        change_clear(&change);
        if (i == count && api_reserve(call, key, &clone, &change))
            return error_prefix(&call->err, "cannot create %u clone%s", i, i == 1 ? "" : "s");
        change_put(&change, RECORD_MACHINE, key)->machine = clone;
        if (record_view_apply(&call->view, &change, call->view.revision))
            r = error_set(&call->err, ENOMEM, "out of memory");
    }
    return r;
}

static int api_clone_admit(struct cloning *cloning)
{
    struct api_call *call = cloning->call;
    const struct machine_entry *entry =
        api_read_machine_and_hosts(call) ? NULL : api_find_machine(call);
    char name[RECORD_NAME_SIZE];
    if (!entry || api_snapshots_check_state(entry, &call->err))
        return -call->err.code;
    cloning->original = entry->machine;
    memcpy(cloning->uuid, entry->uuid, UUID_TEXT_SIZE);
    if (record_copy_texts(RECORD_MACHINE, &cloning->original))
        return error_set(&call->err, ENOMEM, "out of memory");
    if (machine_spec_parse(&cloning->spec, cloning->original.config_text, &call->err) ||
        copy_plan_describe_original(&cloning->configs, &cloning->original, &call->err) ||
        api_blame_caller(call, clone_identity_check(&cloning->configs.now, &call->err)) ||
        api_blame_caller(call, clone_identity_check(&cloning->configs.next, &call->err)) ||
        api_clone_choose_name(cloning, name))
        return -call->err.code;
    if (cloning->configs.now.vsock.socket || cloning->configs.next.vsock.socket)
        return api_refuse(call, ENOTSUP,
                          "cloning a machine with vsock isn't supported in a cluster because the "
                          "socket can't be shared");
    cloning->number -= cloning->number > 0;
    return api_clone_check_quota(cloning);
}

static int api_clone_create_all(struct cloning *cloning)
{
    struct api_call *call = cloning->call;
    char name[RECORD_NAME_SIZE], request[RECORD_NAME_SIZE];
    unsigned conflicts = 0;
    int r = 0;
    // The request's ID is recorded after the last transaction, and not with each one.
    memcpy(request, call->id, sizeof(request));
    call->id[0] = 0;
    while (!r && json_array_size(cloning->clones) < api_number(call, "count", 1)) {
        r = api_clone_choose_name(cloning, name);
        if (!r)
            r = api_clone_create(cloning, name);
        if (r == -EEXIST && api_clone_has_numbers(call) && ++conflicts < NAME_TRIES)
            r = 0; // another request has taken the name
    }
    tenant_budget_charge(call->api->budgets, call->caller->tenant,
                         (unsigned)json_array_size(cloning->clones), 0);
    memcpy(call->id, request, sizeof(request));
    call->recorded = false;
    return r;
}

// Deletes the clones of a request that has failed, and their template. The deletions are this
// host's, because the tenant's budget may be used up.
static int api_clone_undo(struct cloning *cloning)
{
    struct api_call *call = cloning->call;
    struct error why = call->err;
    const json_t *clone;
    size_t i;
    json_array_foreach (cloning->clones, i, clone) {
        json_auto_t *params = json_pack("{s:s}", "name", json_field_text(clone, "uuid")),
                    *result = NULL;
        if (api_run(&call->api->here, "vm.delete", params, &result, &call->err)) {
            error_prefix(&why, "cloning failed and left %zu clones behind, starting with '%s'",
                         json_array_size(cloning->clones) - i, json_field_text(clone, "name"));
            break;
        }
    }
    api_clone_ask_template(call, "prune", cloning->id);
    call->err = why;
    return -why.code;
}

static int api_clone_run(struct cloning *cloning)
{
    struct api_call *call = cloning->call;
    const char *earlier = api_text(call, "template");
    struct uuid random;
    if (uuid_generate_random(&random))
        return error_set(&call->err, EIO, "getrandom() failed");
    uuid_format(&random, cloning->id);
    if (earlier)
        snprintf(cloning->id, sizeof(cloning->id), "%s", earlier);
    if (api_clone_admit(cloning) ||
        api_clone_ask_template(call, earlier ? "show" : "make", cloning->id))
        return -call->err.code;
    cloning->template = json_incref(call->result);
    if (json_is_true(json_object_get(cloning->template, "busy")))
        return error_refuse(
            &call->err, "busy", EBUSY,
            "'%s' is being saved by another command, or its previous clones haven't started yet",
            cloning->original.name);
    const bool is_complete = json_object_get(cloning->template, "files");
    if (is_complete && api_clone_create_all(cloning))
        return api_clone_undo(cloning);
    call->recorded = !is_complete; // the repeated call must not get this answer again
    call->err = (struct error){0};
    json_decref(call->result);
    call->result = json_pack("{s:s, s:O*, s:O}", "template", cloning->id, "clones",
                             is_complete ? cloning->clones : NULL, "notes", cloning->notes);
    memcpy(call->operation.uuid, cloning->uuid, UUID_TEXT_SIZE);
    return 0;
}

int api_vm_clone(struct api_call *call)
{
    struct cloning cloning = {.call = call, .clones = json_array(), .notes = json_array()};
    int r =
        cloning.clones ? api_clone_run(&cloning) : error_set(&call->err, ENOMEM, "out of memory");
    record_free(RECORD_MACHINE, &cloning.original);
    machine_spec_free(&cloning.spec);
    machine_configs_free(&cloning.configs);
    json_decref(cloning.template);
    json_decref(cloning.clones);
    json_decref(cloning.notes);
    return r;
}
