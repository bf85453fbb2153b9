#include "cluster/api/copy_plan.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/json_fields.h"
#include "host/clones/clone_identity.h"
#include "host/pools/pools.h"

// A 0.4.0 worker's seed would repeat the user data, so it's wrapped in an object, which that
// version ignores. The key must remain "user_data", the only one that its `vm show` hides.
static json_t *copy_plan_take_login(const json_t *seed)
{
    const char *user = json_field_text(seed, "user");
    const json_t *data = json_object_get(seed, "user_data");
    json_t *keys = json_array(), *key;
    size_t i;
    json_array_foreach (json_object_get(seed, "keys"), i, key) {
        if (json_is_string(key))
            json_array_append(keys, key);
    }
    return json_pack("{s:s, s:o, s:{s:s*}}", "user", seed_user_is_valid(user) ? user : "root",
                     "keys", keys, "user_data", "inherited",
                     json_string_value(json_object_get(data, "inherited") ?: data));
}

int copy_plan_describe_original(struct machine_configs *configs,
                                const struct machine_record *machine, struct error *err)
{
    auto_spec struct machine_spec now = {0}, next = {0};
    // Members that only a later version knows are no obstacle.
    if (machine_spec_parse(&now, machine->config_text, NULL) == -ENOMEM ||
        machine_spec_parse(&next, machine->next, NULL) == -ENOMEM)
        return error_set(err, ENOMEM, "out of memory");
    return machine_configs_make(configs, &now.config, machine->next ? &next.config : NULL, err);
}

int copy_plan_begin(struct copy_plan *plan, const struct machine_config *config,
                    const json_t *image, struct error *err)
{
    const json_t *seed = json_object_get(image, "seed");
    *plan = (struct copy_plan){
        .image = json_pack("{s:s, s:o*, s:{s:[]}}", "name", json_field_text(image, "name"), "seed",
                           seed ? copy_plan_take_login(seed) : NULL, "copy", "files")};
    plan->copy = json_object_get(plan->image, "copy");
    return plan->copy ? machine_config_copy(&plan->config, config, err)
                      : error_set(err, ENOMEM, "out of memory");
}

void copy_plan_free(struct copy_plan *plan)
{
    machine_config_free(&plan->config);
    json_decref(plan->image);
}

int copy_plan_choose_directory(struct copy_plan *plan, const char *name, const char *pool,
                               const json_t *hosts, struct error *err)
{
    struct cluster_machine machine = {.pool = pool, .hosts = hosts};
    char directory[PATH_MAX];
    snprintf(machine.config.name, sizeof(machine.config.name), "%s", name);
    memcpy(plan->config.name, machine.config.name, sizeof(plan->config.name));
    int r = cluster_machine_choose_directory(&machine, directory, err);
    if (!r && json_object_set_new(plan->copy, "directory", json_string(directory)))
        r = error_set(err, ENOMEM, "out of memory");
    return r;
}

int copy_plan_add_file(struct copy_plan *plan, char **path, const char *name, json_t *source,
                       struct error *err)
{
    json_auto_t *file = source,
                *whole = json_sprintf("%s/%s", cluster_copy_directory_of(plan->copy, source), name);
    if (!whole || (file && (json_object_set_new(file, "name", json_string(name)) ||
                            json_array_append(json_object_get(plan->copy, "files"), file))))
        return error_set(err, ENOMEM, "out of memory");
    return machine_config_set_text(path, json_string_value(whole), err);
}

int copy_plan_add_disk(struct copy_plan *plan, struct disk_config *disk, uint64_t size,
                       json_t *source, struct error *err)
{
    char name[32];
    if (!source) // the machine would start with an empty disk
        return error_set(err, ENOMEM, "out of memory");
    if (disk->read_only)
        snprintf(name, sizeof(name), POOL_COPIED_PREFIX "disk%u", disk->number);
    else
        snprintf(name, sizeof(name), "disk%.0u", plan->writable++);
    free(disk->base);
    disk->base = NULL;
    disk->size = disk->read_only ? 0 : size - size % 512; // for the quota
    disk->identity = (struct disk_identity){0};
    disk->reconnect_delay = (struct reconnect_delay){0};
    return copy_plan_add_file(plan, &disk->path, name, source, err);
}

int copy_plan_renew(struct copy_plan *plan, const char *name, struct disk_config *seed,
                    json_t *notes, struct error *err)
{
    int r = clone_identity_renew(&plan->config, name, notes, err);
    // As for other machines of a cluster, the MAC addresses follow from the UUID.
    for (unsigned i = 0; i < plan->config.net_count; i++)
        machine_config_forget_addresses(&plan->config.nets[i]);
    if (r || !seed)
        return r;
    if (!*json_field_text(plan->image, "name"))
        json_array_append_new(notes, json_string("user data, if any, is not copied because the "
                                                 "original was created outside a cluster"));
    if (!json_object_get(plan->image, "seed"))
        json_object_set_new(plan->image, "seed", copy_plan_take_login(NULL));
    json_object_set_new(json_object_get(plan->image, "seed"), "name", json_string(name));
    json_object_set_new(plan->copy, "new_seed", json_true());
    return copy_plan_add_file(plan, &seed->path, CLUSTER_COPY_SEED, NULL, err);
}

int copy_plan_finish(const struct copy_plan *plan, struct machine_record *machine,
                     struct error *err)
{
    auto_spec struct machine_spec spec = {0};
    if (machine_config_check(&plan->config, err) ||
        machine_spec_make(&spec, &plan->config, plan->image, err))
        return -err->code;
    machine->cpus = plan->config.cpus;
    machine->memory = plan->config.memory;
    machine->config_text = machine_spec_to_text(&spec);
    return machine->config_text ? 0 : error_set(err, ENOMEM, "out of memory");
}

bool copy_plan_is_own_file(const struct machine_config *config, const char *path)
{
    const char *first = machine_config_first_disk(config), *end = strrchr(first, '/'), *start = end;
    char directory[NAME_MAX + 1];
    if (!path || !end || strcmp(end, "/disk") != 0)
        return false;
    while (start > first && !strchr("/:", start[-1]))
        start--;
    snprintf(directory, sizeof(directory), "%.*s", (int)(end - start), start);
    return pool_volume_is_generated(directory) &&
           strncmp(path, first, (size_t)(end + 1 - first)) == 0;
}
