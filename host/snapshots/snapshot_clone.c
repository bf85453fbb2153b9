#include "host/snapshots/snapshot_clone.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "devices/block/block_overlay.h"
#include "host/images/image_store.h"
#include "host/machines/login.h"
#include "host/machines/machine_options.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/snapshots.h"

struct clone {
    const char *runtime_dir, *machine, *snapshot, *name;
    char directory[PATH_MAX]; // of the new machine
    json_t *record;           // of the snapshot
    struct machine_config config;
};

// Copies the snapshot's copy of `path` to `to`.
static int clone_copy_file(const struct clone *c, const char *path, const char *to,
                           struct error *err)
{
    return snapshot_extract(SNAPSHOTS_OF(c->runtime_dir, c->machine), c->snapshot, c->record, path,
                            to, err);
}

// Keeps the image from being removed while the new machine's disk needs it.
static int clone_use_image(const struct clone *c, const char *base, struct error *err)
{
    struct image_store store;
    struct image image;
    char digest[IMAGE_DIGEST_SIZE] = "";
    int r = image_store_open(&store, NULL, err);
    if (r)
        return r;
    size_t length = strlen(store.path);
    if (strncmp(base, store.path, length) == 0 &&
        sscanf(base + length, "/images/%64[0-9a-f]/", digest) == 1) {
        r = image_store_find(&store, digest, &image, err);
        if (!r) {
            r = image_store_use(&store, &image, c->directory, err);
            image_release(&image);
        }
    }
    image_store_close(&store);
    return r;
}

static int clone_take_disk(struct clone *c, struct disk_config *disk, struct error *err)
{
    char to[PATH_MAX], map[PATH_MAX], new_map[PATH_MAX], file[24] = "disk";
    if (disk->number)
        snprintf(file, sizeof(file), "disk%u", disk->number);
    int r = saved_machine_path(c->runtime_dir, c->name, file, to, err);
    if (!r)
        r = clone_copy_file(c, disk->path, to, err);
    if (!r && disk->base) {
        r = clone_use_image(c, disk->base, err);
        if (!r && (block_overlay_map_path(disk->path, map) || block_overlay_map_path(to, new_map)))
            r = error_set(err, ENAMETOOLONG, "'%s' is too long", disk->path);
        if (!r)
            r = clone_copy_file(c, map, new_map, err);
    }
    return r ? r : machine_option_set_text(&disk->path, to, err);
}

// Copies an image that came with the first machine from another host.
static int clone_take_image(struct clone *c, char **path, const char *file, struct error *err)
{
    char from[PATH_MAX], to[PATH_MAX];
    int r = saved_machine_path(c->runtime_dir, c->machine, file, from, err);
    if (r || !*path || strcmp(*path, from) != 0)
        return r;
    r = saved_machine_path(c->runtime_dir, c->name, file, to, err);
    if (!r)
        r = snapshot_copy_file(from, to, err);
    return r ? r : machine_option_set_text(path, to, err);
}

static int clone_take_files(struct clone *c, struct error *err)
{
    struct machine_config *config = &c->config;
    char to[PATH_MAX];
    int r = clone_take_image(c, &config->kernel, "kernel", err);
    if (!r)
        r = clone_take_image(c, &config->initrd, "initrd", err);
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        if (!config->disks[i].read_only)
            r = clone_take_disk(c, &config->disks[i], err);
    if (r || !config->firmware_vars)
        return r;
    r = saved_machine_path(c->runtime_dir, c->name, "uefi-variables", to, err);
    if (!r)
        r = clone_copy_file(c, config->firmware_vars, to, err);
    return r ? r : machine_option_set_text(&config->firmware_vars, to, err);
}

static int clone_renew_identity(struct clone *c, struct error *err)
{
    struct machine_config *config = &c->config;
    snprintf(config->name, sizeof(config->name), "%s", c->name);
    for (unsigned i = 0; i < config->net_count; i++)
        memset(config->nets[i].mac, 0, sizeof(config->nets[i].mac));
    machine_config_choose_macs(config);
    return uuid_generate_random(&config->uuid)
               ? error_set(err, EIO, "this host gives no random bytes for a UUID")
               : 0;
}

// Replaces the seed of the first machine, which is in its data directory.
static int clone_renew_login(struct clone *c, struct error *err)
{
    char seed[PATH_MAX], user[LOGIN_USER_SIZE];
    struct login_options options = {.user = user};
    struct machine_config *config = &c->config;
    int r = saved_machine_path(c->runtime_dir, c->machine, "seed.iso", seed, err);
    unsigned i = 0;
    while (i < config->disk_count && strcmp(config->disks[i].path, seed) != 0)
        i++;
    if (r || i == config->disk_count)
        return r;
    machine_config_remove_disk(config, i);
    machine_config_clear_oem_strings(config); // with the first one's keys
    *strrchr(seed, '/') = 0;
    r = login_read_user(seed, user, err);
    if (!r)
        r = login_create(config, c->directory, &options, err);
    login_keys_free(&options.keys);
    return r;
}

static int clone_make(struct clone *c, struct error *err)
{
    int r = saved_machine_path(c->runtime_dir, c->name, NULL, c->directory, err);
    if (!r)
        r = clone_take_files(c, err);
    if (!r)
        r = clone_renew_identity(c, err);
    if (!r)
        r = clone_renew_login(c, err);
    return r ? r : saved_machine_write(c->runtime_dir, &c->config, err);
}

int snapshot_clone(const char *runtime_dir, const char *machine, const char *snapshot,
                   const char *name, struct error *err)
{
    struct clone c = {runtime_dir, machine, snapshot, .name = name};
    if (!name_is_free(name))
        return error_set(err, EINVAL, "'%s' is not a name for a machine", name);
    if (saved_machine_has_directory(runtime_dir, name))
        return error_set(err, EEXIST,
                         "there is already a machine named '%s': choose another --name", name);
    if (machine_config_init(&c.config) != 0)
        return error_set(err, ENOMEM, "out of memory");
    c.record = snapshot_read(SNAPSHOTS_OF(runtime_dir, machine), snapshot, &c.config, err);
    int r = c.record ? 0 : -err->code;
    int lock = r ? -1 : saved_migration_open(runtime_dir, name, true, err);
    if (!r)
        r = lock < 0 ? lock : clone_make(&c, err);
    if (lock >= 0)
        close(lock);
    if (r && lock >= 0)
        saved_machine_remove(runtime_dir, name, NULL);
    json_decref(c.record);
    machine_config_free(&c.config);
    return r;
}
