#include "host/machines/machine_trial.h"

#include <stdio.h>

#include "base/json_fields.h"
#include "host/machines/login.h"
#include "host/machines/machine_spawn.h"
#include "host/machines/saved_machine.h"

// Sets a member, unless `path` is NULL.
static int machine_trial_set_path(json_t *object, const char *key, const char *path,
                                  struct error *err)
{
    if (path && json_object_set_new(object, key, json_string(path)) != 0)
        return error_set(err, EINVAL, "'%s' isn't valid UTF-8", path);
    return 0;
}

static int machine_trial_set_config(json_t *object, const char *key,
                                    const struct machine_config *config, struct error *err)
{
    json_t *config_json = machine_config_to_request(config, err);
    if (!config_json)
        return -err->code;
    if (json_object_set_new(object, key, config_json) != 0)
        return error_set(err, ENOMEM, "out of memory");
    return 0;
}

// A staged disk is a member with the disk's ID, such as "disk0".
static int machine_trial_to_json(const struct machine_trial *trial, json_t *object,
                                 struct error *err)
{
    const struct machine_config *config = trial->config;
    int r = machine_trial_set_config(object, "description", config, err);
    if (!r && trial->predecessor)
        r = machine_trial_set_config(object, "predecessor", trial->predecessor, err);
    if (!r)
        r = machine_trial_set_path(object, "memory_file", trial->memory_file, err);
    if (!r)
        r = machine_trial_set_path(object, "variables", trial->staged_variables, err);
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        r = machine_trial_set_path(object, DISK_ID(config->disks[i].number), trial->staged_disks[i],
                                   err);
    return r;
}

// A start chooses another port only for a machine with login files (login_renew_port()).
static uint16_t machine_trial_find_login_port(const struct machine_trial *trial)
{
    char directory[PATH_MAX], user[LOGIN_USER_SIZE];
    struct error ignored = {0};
    if (saved_machine_path(trial->runtime_dir, trial->config->name, NULL, directory, NULL) != 0 ||
        login_read_user(directory, user, &ignored) != 0)
        return 0;
    return login_find_port(trial->config);
}

int machine_trial_from_json(struct machine_trial *trial, const json_t *object,
                            struct machine_config *predecessor, struct error *err)
{
    const json_t *running = json_object_get(object, "predecessor");
    trial->predecessor = running ? predecessor : NULL;
    trial->predecessor_is_elsewhere = json_is_true(json_object_get(object, "elsewhere"));
    trial->is_managed = json_is_true(json_object_get(object, "managed"));
    trial->memory_file = json_string_value(json_object_get(object, "memory_file"));
    trial->staged_variables = json_string_value(json_object_get(object, "variables"));
    for (unsigned i = 0; i < trial->config->disk_count; i++)
        trial->staged_disks[i] =
            json_string_value(json_object_get(object, DISK_ID(trial->config->disks[i].number)));
    trial->new_disks = (unsigned)json_field_number(object, "new_disks");
    trial->replaced_disks = (unsigned)json_field_number(object, "replaced_disks");
    trial->new_volumes = (unsigned)json_field_number(object, "new_volumes");
    trial->cluster_nics = (unsigned)json_field_number(object, "cluster_cards");
    trial->login_port = machine_trial_find_login_port(trial);
    return running ? machine_config_read(predecessor, running, ORIGIN_HOST, err) : 0;
}

int machine_trial_run(struct machine_trial *trial, struct error *err)
{
    json_auto_t *answer = NULL;
    json_auto_t *object = json_from_fields(
        (struct json_field[]){{"elsewhere", json_boolean(trial->predecessor_is_elsewhere)},
                              {"managed", json_boolean(trial->is_managed)},
                              {"new_disks", json_integer(trial->new_disks)},
                              {"replaced_disks", json_integer(trial->replaced_disks)},
                              {"new_volumes", json_integer(trial->new_volumes)},
                              {"cluster_cards", json_integer(trial->cluster_nics)},
                              {0}});
    if (!object)
        return error_set(err, ENOMEM, "out of memory");
    int r = machine_trial_to_json(trial, object, err);
    if (r)
        return r;
    r = machine_spawn_trial(trial->runtime_dir, object, &answer, err);
    snprintf(trial->untried, sizeof(trial->untried), "%s", json_field_text(answer, "untried"));
    return r;
}
