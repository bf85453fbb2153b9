#include "host/snapshots/snapshot_clone.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "devices/block/block_overlay.h"
#include "host/images/image_store.h"
#include "host/machines/login.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/disk_export.h"
#include "host/snapshots/snapshot_configs.h"

struct clone {
    const char *runtime_dir, *machine, *name;
    char directory[PATH_MAX]; // the new machine's data directory
    struct snapshot_source source;
    struct machine_config config;
    const char *seed; // the original's; NULL if it has none
};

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

// Whether a file is in the original machine's directory, and so is removed with that machine.
static bool clone_is_of_first(const struct clone *c, const char *path)
{
    char directory[PATH_MAX];
    return saved_machine_path(c->runtime_dir, c->machine, NULL, directory, NULL) == 0 &&
           strncmp(path, directory, strlen(directory)) == 0 && path[strlen(directory)] == '/';
}

// Gives `disk` a file and an identity of its own.
static int clone_copy_disk(struct clone *c, const struct disk_config *then,
                           struct disk_config *disk, struct error *err)
{
    char to[PATH_MAX], map[PATH_MAX], file[24] = "disk";
    const char *base = NULL;
    if (disk->number)
        snprintf(file, sizeof(file), "disk%u", disk->number);
    int r = saved_machine_path(c->runtime_dir, c->name, file, to, err);
    if (!r && block_overlay_map_path(to, map))
        r = error_set(err, ENAMETOOLONG, "path '%s' is too long", to);
    if (!r)
        r = then->read_only ? disk_export_files(disk, to, err)
                            : snapshot_source_copy_disk(&c->source, then, to, map, &base, err);
    free(disk->base);
    disk->base = NULL;
    disk_config_make_raw(disk);
    if (!r && base) {
        r = clone_use_image(c, base, err);
        if (!r)
            r = machine_config_set_text(&disk->base, base, err);
    }
    if (!r)
        r = disk_identity_create(&disk->identity, err);
    return r ? r : machine_config_set_text(&disk->path, to, err);
}

// Read-only disks are only included if the original machine still has them.
static int clone_take_disk(struct clone *c, const struct disk_config *then, struct error *err)
{
    const struct disk_config *from =
        then->read_only ? snapshot_source_find_disk(&c->source, then) : then;
    bool is_seed = from && then->read_only && snapshot_source_is_seed(&c->source, from);
    c->seed = is_seed ? from->path : c->seed;
    if (!from || is_seed)
        return 0;
    int r = snapshot_describe_disk(&c->config, from, then->number, err);
    if (r)
        return r;
    struct disk_config *disk = &c->config.disks[c->config.disk_count - 1];
    disk->read_only = then->read_only;
    disk->slot = then->slot;
    return then->read_only && !clone_is_of_first(c, disk->path)
               ? 0
               : clone_copy_disk(c, then, disk, err);
}

// The host's files and networks are those of the original machine's current configuration.
static int clone_build_config(struct clone *c, struct error *err)
{
    const struct machine_config *then = &c->source.then;
    struct machine_config *config = &c->config;
    int r = machine_config_copy(config, &c->source.present, err)
                ?: machine_config_reset(config, CONFIG_DISKS | CONFIG_BOOT, err);
    for (unsigned i = 0; i < then->disk_count && !r; i++)
        r = clone_take_disk(c, &then->disks[i], err);
    const struct machine_config *next = &c->source.next; // the copy boots
    for (unsigned i = 0; i < next->boot_count; i++)
        if (machine_config_find_disk(config, next->boot[i]))
            config->boot[config->boot_count++] = next->boot[i];
    return r ? r
             : machine_config_take(config, next,
                                   CONFIG_CPUS | CONFIG_MEMORY | CONFIG_MAXIMUMS | CONFIG_APPEND,
                                   err);
}

// Copies the kernel or initrd, if a migration has put it into the original machine's directory.
static int clone_take_image(struct clone *c, char **path, const char *file, struct error *err)
{
    char from[PATH_MAX], to[PATH_MAX];
    int r = saved_machine_path(c->runtime_dir, c->machine, file, from, err);
    if (r || !*path || strcmp(*path, from) != 0)
        return r;
    r = saved_machine_path(c->runtime_dir, c->name, file, to, err);
    if (!r)
        r = snapshot_copy_file(from, to, err);
    return r ? r : machine_config_set_text(path, to, err);
}

static int clone_take_files(struct clone *c, struct error *err)
{
    struct machine_config *config = &c->config;
    char to[PATH_MAX];
    int r = clone_take_image(c, &config->kernel, "kernel", err);
    if (!r)
        r = clone_take_image(c, &config->initrd, "initrd", err);
    if (r || !config->firmware_vars)
        return r;
    r = saved_machine_path(c->runtime_dir, c->name, "uefi-variables", to, err);
    if (!r && snapshot_source_has_variables(&c->source))
        r = snapshot_source_copy_file(&c->source, c->source.then.firmware_vars, to, err);
    return r ? r : machine_config_set_text(&config->firmware_vars, to, err);
}

static int clone_renew_identity(struct clone *c, struct error *err)
{
    struct machine_config *config = &c->config;
    snprintf(config->name, sizeof(config->name), "%s", c->name);
    for (unsigned i = 0; i < config->net_count; i++)
        machine_config_forget_addresses(&config->nets[i]);
    machine_config_choose_macs(config);
    return uuid_generate_random(&config->uuid)
               ? error_set(err, EIO, "cannot generate a random UUID")
               : 0;
}

static int clone_renew_login(struct clone *c, struct error *err)
{
    char first[PATH_MAX], user[LOGIN_USER_SIZE];
    int r = saved_machine_path(c->runtime_dir, c->machine, NULL, first, err);
    // A machine may have arrived with its seed, but without the files for `ferry ssh`.
    const bool has_user = !r && login_read_user(first, user, NULL) == 0;
    struct login_options options = {
        .user = has_user ? user : NULL, .is_of_clone = true, .original_seed = c->seed};
    if (r || (!c->seed && !options.user))
        return r;
    r = login_create(&c->config, c->directory, &options, err);
    login_keys_free(&options.keys);
    return r;
}

static int clone_make(struct clone *c, struct error *err)
{
    int r = saved_machine_path(c->runtime_dir, c->name, NULL, c->directory, err);
    if (!r)
        r = clone_build_config(c, err);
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
    struct clone c = {runtime_dir, machine, .name = name};
    if (!name_is_free(name))
        return error_set(err, EINVAL, "invalid machine name '%s'", name);
    if (saved_machine_has_directory(runtime_dir, name))
        return error_set(err, EEXIST, "machine '%s' already exists. Use a different --name", name);
    if (machine_config_init(&c.config) != 0)
        return error_set(err, ENOMEM, "out of memory");
    int r = snapshot_source_open(&c.source, SNAPSHOTS_OF(runtime_dir, machine), snapshot, err);
    int lock = r ? -1 : saved_migration_open(runtime_dir, name, true, err);
    if (!r)
        r = lock < 0 ? lock : clone_make(&c, err);
    if (lock >= 0)
        close(lock);
    if (r && lock >= 0)
        saved_machine_remove(runtime_dir, name, NULL);
    snapshot_source_close(&c.source);
    machine_config_free(&c.config);
    return r;
}
