#include "host/clones/clone.h"

#include <string.h>
#include <unistd.h>

#include "base/json_fields.h"
#include "devices/block/block_create.h"
#include "host/clones/clone_identity.h"
#include "host/clones/template_files.h"
#include "host/machines/host_path.h"
#include "host/machines/image_name.h"
#include "host/machines/login.h"
#include "host/machines/machine_files.h"
#include "host/machines/machine_spawn.h"
#include "host/machines/saved_machine.h"

static int clone_use_own_file(const struct new_clone *c, char **member, const char *file,
                              struct error *err)
{
    char path[PATH_MAX];
    int r = saved_machine_path(c->from->runtime_dir, c->config.name, file, path, err);
    return r ? r : machine_config_set_text(member, path, err);
}

int clone_describe(struct new_clone *c, const char *name, json_t *notes, struct error *err)
{
    struct machine_config *config = &c->config;
    int r = template_describe(c->from, config, err);
    if (!r)
        r = clone_identity_renew(config, name, notes, err);
    json_array_append(notes, json_object_get(c->from->facts, "note"));
    for (unsigned i = 0; i < config->disk_count && !r; i++) {
        char file[24];
        snprintf(file, sizeof(file), "disk%.0u", config->disks[i].number);
        if (!config->disks[i].read_only)
            r = clone_use_own_file(c, &config->disks[i].path, file, err);
    }
    if (!r && config->firmware_vars)
        r = clone_use_own_file(c, &config->firmware_vars, "uefi-variables", err);
    if (!r && json_object_get(c->from->facts, "seed"))
        r = login_add_own_port(config, &(uint16_t){0}, err);
    return r;
}

// ---- files ----

// The new seed takes the place of the original's, because the guest knows that device.
static int clone_create_login(struct new_clone *c, const json_t *seed, struct error *err)
{
    char directory[PATH_MAX], original[PATH_MAX];
    struct machine_config *config = &c->config;
    const struct disk_config *old =
        machine_config_find_disk(config, (unsigned)json_field_number(seed, "number"));
    if (!old)
        return error_set(err, EBADMSG, "template %s is corrupt: its cloud-init seed is missing",
                         c->from->id);
    const unsigned index = (unsigned)(old - config->disks), number = old->number, slot = old->slot;
    snprintf(original, sizeof(original), "%s", old->path);
    struct login_options options = {.user = json_string_value(json_object_get(seed, "user")),
                                    .is_of_clone = true,
                                    .original_seed = original,
                                    .made = &c->login};
    machine_config_remove_disk(config, index);
    int r = saved_machine_path(c->from->runtime_dir, config->name, NULL, directory, err);
    if (!r)
        r = login_create(config, directory, &options, err);
    login_keys_free(&options.keys);
    if (r)
        return r;
    struct disk_config added = config->disks[config->disk_count - 1];
    added.number = number;
    added.slot = slot;
    memmove(&config->disks[index + 1], &config->disks[index],
            (config->disk_count - 1 - index) * sizeof(added));
    config->disks[index] = added;
    return block_create(added.path, NULL, json_field_number(seed, "size"), false, err);
}

static int clone_begin_disk(const struct clone_template *from, struct disk_config *disk,
                            bool is_preloaded, struct error *err)
{
    char path[PATH_MAX];
    int r = template_files_disk_path(from->directory, disk->number, path, err);
    if (r)
        return r;
    if (!is_preloaded || disk->cache != BLOCK_CACHE_NONE)
        return machine_config_set_text(&disk->base, path, err);
    free(disk->base);
    disk->base = NULL;
    return snapshot_copy_file(path, disk->path, err);
}

int clone_create_disks(const struct clone_template *from, struct machine_config *config,
                       bool is_preloaded, struct error *err)
{
    char path[PATH_MAX];
    int r = 0;
    for (unsigned i = 0; i < config->disk_count && !r; i++) {
        struct disk_config *disk = &config->disks[i];
        disk->size = 0;
        disk->is_raw = !disk->is_qcow2; // a guest has written the template
        r = disk_identity_create(&disk->identity, err);
        if (!r && !disk->read_only)
            r = clone_begin_disk(from, disk, is_preloaded, err);
    }
    if (r)
        return r;
    r = machine_files_create_disks(config, UINT32_MAX, true, err);
    if (r < 0)
        return r;
    r = host_path_join(from->directory, TEMPLATE_VARIABLES, path, err);
    return r || !config->firmware_vars || access(path, F_OK) != 0
               ? r
               : snapshot_copy_file(path, config->firmware_vars, err);
}

// Saves the configuration for the clone's next start, which has the original's pending changes.
static int clone_save(const struct new_clone *c, struct error *err)
{
    const json_t *pending = json_object_get(c->from->facts, "pending");
    auto_config struct machine_config before = {0}, after = {0}, next = {0};
    if (!pending)
        return saved_machine_write(c->from->runtime_dir, &c->config, err);
    int r = machine_config_read(&before, json_object_get(pending, "now"), ORIGIN_HOST, err);
    if (!r)
        r = machine_config_read(&after, json_object_get(pending, "next"), ORIGIN_HOST, err);
    if (!r)
        r = clone_identity_describe_next(&next, &c->config, &before, &after, err);
    if (!r)
        r = machine_config_add_macs(&next, err);
    return r ? r : saved_machine_write(c->from->runtime_dir, &next, err);
}

int clone_create(struct new_clone *c, struct error *err)
{
    const char *runtime_dir = c->from->runtime_dir, *name = c->config.name;
    const json_t *seed = json_object_get(c->from->facts, "seed");
    int record = saved_migration_open(runtime_dir, name, true, err);
    if (record < 0)
        return record;
    if (saved_machine_exists(runtime_dir, name)) {
        close(record);
        return error_set(err, EEXIST, "machine '%s' was just created by another command", name);
    }
    c->record = record;
    int r = seed ? clone_create_login(c, seed, err) : 0;
    if (!r)
        r = clone_create_disks(c->from, &c->config, c->is_preloaded, err);
    if (!r)
        r = image_name_record(runtime_dir, name, json_field_text(c->from->facts, "image"), err);
    if (!r)
        r = machine_config_check(&c->config, err);
    return r ? r : clone_save(c, err);
}

// ---- the start ----

int clone_start(const struct new_clone *c, struct error *err)
{
    char state[PATH_MAX];
    const struct start_request request = {.runtime_dir = c->from->runtime_dir,
                                          .name = c->config.name,
                                          .save = true,
                                          .again = true,
                                          .is_clone = true,
                                          .load_whole = c->is_preloaded,
                                          .record = c->record};
    int r = host_path_join(c->from->directory, TEMPLATE_STATE, state, err);
    if (r)
        return r;
    *err = (struct error){0};
    int status = c->from->has_memory ? machine_spawn_with_memory(&c->config, state, &request, err)
                                     : machine_spawn_saved(c->config.name, &request, err);
    if (status == STATUS_OK)
        return 0;
    return err->code ? -err->code : error_set(err, EIO, "the machine process failed");
}

int clone_introduce(const struct clone_template *from, const struct machine_config *config,
                    const json_t *login, struct error *err)
{
    struct runtime_dir dir;
    auto_config struct machine_config original = {0};
    int r = template_describe(from, &original, err);
    if (r)
        return r;
    r = runtime_dir_open(&dir, from->runtime_dir, err);
    if (r)
        return r;
    r = clone_identity_give(&dir, config->name, config, &original, login, err);
    runtime_dir_close(&dir);
    return r;
}

void clone_free(struct new_clone *c)
{
    if (c->record)
        close(c->record);
    json_decref(c->login);
    machine_config_free(&c->config);
    *c = (struct new_clone){.from = c->from};
}
