#include "host/machines/incoming_files.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/free_space.h"
#include "base/files/regular_file.h"
#include "base/files/sync_directory.h"
#include "base/log.h"
#include "base/units.h"
#include "devices/block/block_create.h"
#include "devices/block/block_image.h"
#include "devices/block/block_map.h"
#include "devices/block/block_nbd.h"
#include "devices/block/block_overlay.h"
#include "host/disks/disk_files.h"
#include "host/disks/qcow2_contents.h"
#include "host/images/store_internal.h"
#include "host/machines/machine_files.h"
#include "host/machines/saved_machine.h"
#include "host/pools/incoming_volumes.h"
#include "host/pools/pools.h"
#include "vmm/machine.h"
#include "vmm/qcow2/qcow2_chain.h"

// Finds the file on which the source holds its probe lock. The source has that file open, so it
// gains no new access here. `path` receives the file's path with symbolic links resolved, because
// other users may be able to change links.
static bool find_marked(const struct disk_config *disk, struct claim claimed, uint64_t probe,
                        char path[PATH_MAX])
{
    char link[40];
    auto_close int fd = probe ? regular_file_open(AT_FDCWD, claimed.unchecked) : -1;
    if (fd < 0 || !block_image_has_probe(fd, disk->read_only, probe))
        return false;
    snprintf(link, sizeof(link), "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, PATH_MAX - 1);
    path[length > 0 ? length : 0] = 0;
    return length > 0;
}

static bool incoming_files_find_backing(const void *probe, const char *named, char path[PATH_MAX])
{
    return find_marked(&(struct disk_config){.read_only = true}, (struct claim){(char *)named},
                       *(const uint64_t *)probe, path);
}

// Gives a shared qcow2 disk at `path` its backing files, or returns false. A header is a claim, so
// each of them needs the source's probe lock, too.
static bool incoming_files_share_backing(struct disk_config *disk, const char *path, uint64_t probe)
{
    struct disk_config found = {.path = (char *)path, .is_qcow2 = true};
    struct error ignored = {0};
    const bool is_shared =
        qcow2_chain_allow_backing(&found, incoming_files_find_backing, &probe, &ignored) == 0 &&
        disk_config_take_format(disk, &found, &ignored) == 0;
    disk_config_clear_backing(&found);
    return is_shared;
}

// Sets the path of a shared disk. A returning machine keeps the path that it has had here, whose
// links a user of this host has named.
static int incoming_files_use_shared(struct disk_config *disk, struct claim claimed,
                                     const char *path, const struct disk_config *old,
                                     struct error *err)
{
    bool is_old = old && strcmp(old->path, claimed.unchecked) == 0;
    return machine_config_set_text(&disk->path, is_old ? old->path : path, err);
}

// Searches this host's store for the image that a disk was made from. The local image is safe to
// use as the base, because the source compares the contents. The overlay's map must use the same
// block size as the migration. `digest` is optional, and finds the image behind a template.
static bool find_image(struct claim base, const char *digest, uint64_t size, struct image *image)
{
    struct image_store store;
    if (!base.unchecked || block_map_choose_block_size(size) != DIRTY_BLOCK_SIZE ||
        image_store_open(&store, NULL, NULL) != 0)
        return false;
    bool found = image_store_find_path(&store, base.unchecked, image, NULL) == 0 ||
                 (digest && image_digest_is_valid(digest) &&
                  image_store_find(&store, digest, image, NULL) == 0);
    image_store_close(&store);
    if (found)
        image_release(image);
    return found && image->size <= size;
}

// Chooses the path of a new disk. The file name must not come from the source, because the
// directory also has files that ssh reads.
static int choose_path(const struct incoming_files *incoming, const char *runtime_dir,
                       const char *name, const struct disk_config *disk, char path[PATH_MAX],
                       struct error *err)
{
    char file[32];
    snprintf(file, sizeof(file), "disk%.0u%s", disk->number,
             disk->read_only && !incoming->directory ? "-ro" : "");
    if (!incoming->directory)
        return saved_machine_path(runtime_dir, name, file, path, err);
    int n = snprintf(path, PATH_MAX, "%s/%s-%s.img", incoming->directory, name, file);
    return n < PATH_MAX ? 0 : error_set(err, ENAMETOOLONG, "'%s'", incoming->directory);
}

// Whether the disk can be made from its base here too. The base needn't be the same file as the
// source's, because the source compares the contents.
static bool incoming_files_has_base(const char *path, uint64_t size)
{
    struct stat base;
    return path && block_map_choose_block_size(size) == DIRTY_BLOCK_SIZE &&
           stat(path, &base) == 0 && S_ISREG(base.st_mode) && (uint64_t)base.st_size <= size;
}

// The arguments of incoming_files_choose(), and what this host knows of the machine.
struct choice {
    struct incoming_files *incoming;
    struct grants *grants;
    struct migrate_description *description;
    const char *runtime_dir;
    const char *saved_name; // of the data directory, which a preview doesn't rename
    const struct inventory *inventory;
    // Both are NULL unless the machine was here before.
    const struct inventory_machine *machine;
    struct machine_config *old;
};

// A read-only file of the user needs no copy when its machine comes back. The source compares all
// of its contents.
static bool incoming_files_can_reuse(const struct inventory_disk *copy,
                                     const struct disk_config *disk,
                                     const struct migrate_disk *offered)
{
    auto_chain struct qcow2_chain chain = {0};
    if (!copy || !copy->read_only || copy->made_by_ferry || copy->base || !disk->read_only ||
        !offered->probe)
        return false;
    const struct disk_config files = inventory_files_of(copy);
    if (files.is_qcow2 && qcow2_chain_open(&chain, &files, false, &(struct error){0}) != 0)
        return false;
    return (files.is_qcow2 ? chain.size : copy->stamp.size) / 512 == offered->size / 512 &&
           disk_stamp_compare(&copy->stamp, copy->path) == DISK_UNCHANGED;
}

// Chooses a local base for the new disk, if there is one. A disk whose path is a symbolic link gets
// no base, because an overlay's map must be next to its image.
static int incoming_files_choose_base(const struct choice *c, unsigned index, const char *path,
                                      const struct inventory_disk *copy, struct error *err)
{
    struct disk_config *disk = &c->description->config.disks[index];
    const uint64_t size = c->description->disks[index].size;
    struct image image;
    struct stat st;
    bool is_allowed = c->incoming->may_use_images && !disk->is_qcow2 &&
                      c->incoming->disks.ways[index] != INCOMING_IN_PLACE &&
                      (lstat(path, &st) != 0 || !S_ISLNK(st.st_mode));
    // A returning clone has more in common with its template than with the template's image.
    if (is_allowed && copy && incoming_files_has_base(copy->base, size))
        return machine_config_set_text(&disk->base, copy->base, err);
    const char *digest = disk->number == 0 ? c->incoming->image : NULL;
    if (is_allowed && find_image(c->description->offer.disks[index].base, digest, size, &image))
        return machine_config_set_text(&disk->base, image.path, err);
    return 0;
}

// Whether ferry has made the file `path` for this machine in another data directory. Sharing that
// file would keep `ferry rm` from removing the old machine.
static bool incoming_files_is_in_old_directory(const struct choice *c, const char *path)
{
    char own[PATH_MAX], tail[PATH_MAX];
    const char *name = c->description->offer.name.unchecked, *file = basename(path);
    const size_t length = (size_t)snprintf(tail, sizeof(tail), "machines/%s/%s", name, file);
    if ((strcmp(file, "seed.iso") != 0 && !inventory_is_disk_name(file)) || length > strlen(path) ||
        strcmp(path + strlen(path) - length, tail) != 0)
        return false;
    return saved_machine_path(c->runtime_dir, c->saved_name, file, own, NULL) == 0 &&
           !inventory_is_same_file(own, path);
}

// Whether a user's file on this host is an older copy of this disk. That file would stay outdated
// if the machine continued with the file at `shared`, which both hosts reach.
static bool incoming_files_is_awaited(const struct inventory_disk *copy, const char *shared)
{
    return copy && !copy->made_by_ferry && !copy->read_only && copy->state != DISK_STATE_SHARED &&
           (copy->is_missing || disk_stamp_read(copy->path).size) &&
           !inventory_is_same_file(copy->path, shared);
}

static int incoming_files_check_qcow2(const struct disk_config *disk, struct error *err)
{
    auto_chain struct qcow2_chain chain = {0};
    return qcow2_chain_open(&chain, disk, false, err)
               ? error_prefix(err,
                              "cannot reuse disk%u's qcow2 file on the destination (repair the "
                              "file or move it aside)",
                              disk->number)
               : 0;
}

static int incoming_files_choose_disk(const struct choice *c, unsigned index, struct error *err)
{
    struct incoming_files *incoming = c->incoming;
    struct machine_config *config = &c->description->config;
    struct disk_config *disk = &config->disks[index];
    const struct migrate_disk *offered = &c->description->disks[index];
    const struct offered_disk *claimed = &c->description->offer.disks[index];
    const bool has_base = claimed->base.unchecked;
    char path[PATH_MAX];
    if (machine_config_find_disk(&c->grants->devices, disk->number))
        return 0;
    const struct inventory_disk *copy = incoming_disks_find_copy(c->machine, disk);
    bool can_copy = incoming->may_bring_disks && offered->size;
    // A read-only file is small, and a disk that returns has a copy here.
    const bool comes_home =
        can_copy && (disk->read_only || (copy && copy->state != DISK_STATE_SHARED));
    if (!has_base && find_marked(disk, claimed->path, offered->probe, path) &&
        !(can_copy && incoming_files_is_awaited(copy, path)) &&
        !(comes_home && incoming_files_is_in_old_directory(c, path)) &&
        (!claimed->is_qcow2 || incoming_files_share_backing(disk, path, offered->probe))) {
        incoming->probed_disks |= 1u << index;
        return incoming_files_use_shared(disk, claimed->path, path,
                                         machine_config_find_disk(c->old, disk->number), err);
    }
    if (!can_copy)
        return 0;
    if (!has_base && incoming_files_can_reuse(copy, disk, offered)) {
        const struct disk_config files = inventory_files_of(copy);
        return disk_config_take_format(disk, &files, err)
                   ?: machine_config_set_text(&disk->path, copy->path, err);
    }
    const bool needs_consent =
        !disk->read_only &&
        (disk->identity.needs_consent || !inventory_is_disk_path(claimed->path.unchecked));
    if (!disk_identity_is_set(&disk->identity))
        disk->identity =
            incoming_disks_derive_identity(&config->uuid, disk->number, claimed->path.unchecked);
    // This disk will be the only current copy of a user's file. So make the machine permanent,
    // because a temporary machine's disks are deleted when it stops.
    disk->identity.needs_consent = needs_consent;
    config->temporary &= !needs_consent;
    int r = choose_path(incoming, c->runtime_dir, config->name, disk, path, err);
    if (!r)
        r = incoming_disks_choose(&incoming->disks, c->inventory, c->machine, config, index,
                                  incoming->directory != NULL, path, err);
    if (!r && copy && copy->is_missing)
        r = inventory_check_mounted(c->inventory->root, copy->path, err)
                ?: pool_check_mounted(path, err);
    char root[PATH_MAX];
    if (!r && incoming->directory && saved_machine_root(c->runtime_dir, root, NULL) == 0)
        r = inventory_check_mounted(root, path, err) ?: pool_check_mounted(path, err);
    if (!r)
        r = incoming_files_choose_base(c, index, path, copy, err);
    incoming->new_disks |= r ? 0 : 1u << index;
    if (!r)
        r = machine_config_set_text(&disk->path, path, err);
    return r || !disk->is_qcow2 ? r : incoming_files_check_qcow2(disk, err);
}

// Subtract instead of adding, because the source chooses the sizes and could cause an overflow.
static int incoming_files_check_size(const struct incoming_files *incoming,
                                     const struct migrate_description *description,
                                     struct error *err)
{
    uint64_t left = incoming->size_limit;
    char limit[32];
    for (unsigned i = 0; incoming->size_limit && i < MACHINE_DISKS_LIMIT; i++) {
        uint64_t size = incoming->new_disks & 1u << i ? description->disks[i].size : 0;
        if (size > left)
            return error_set(err, EFBIG, "the machine's disks exceed this host's %s limit (%s)",
                             units_format_size(incoming->size_limit, limit, sizeof(limit)),
                             incoming->lease ? "the size declared by the other cluster"
                                             : "set with --new-disks");
        left -= size;
    }
    return 0;
}

int incoming_files_check_disks(const struct incoming_files *incoming,
                               struct migration_target *target, const struct machine_files *files,
                               struct error *err)
{
    const struct machine_config *config = migration_target_config(target);
    for (unsigned i = 0; i < config->disk_count; i++)
        if (incoming->probed_disks & 1u << i &&
            !block_image_has_probe(files->disks[i].fds[BLOCK_IN_IMAGE], config->disks[i].read_only,
                                   migration_target_disk(target, i)->probe))
            return error_set(err, ESTALE, "disk '%s' was just replaced by another file",
                             config->disks[i].path);
    return 0;
}

// A machine that comes back uses the file that the user has named, if its directory still exists.
static int incoming_files_choose_variables(const struct choice *c, struct error *err)
{
    char path[PATH_MAX];
    const char *name, *old = c->machine && c->old ? c->old->firmware_vars : NULL;
    int r = saved_machine_path(c->runtime_dir, c->saved_name, "uefi-variables", path, err);
    if (r)
        return r;
    auto_close int dir = old ? path_open_parent(old, &name) : -1;
    bool is_named = dir >= 0 && !inventory_is_same_file(path, old);
    r = is_named ? incoming_disks_check_variables(c->inventory, c->machine, old, err) : 0;
    return r ? r : grants_set_firmware_vars(c->grants, is_named ? old : path, err);
}

// Finds the nearest directory above `path` that exists.
static void incoming_files_find_directory(const char *path, char directory[PATH_MAX])
{
    snprintf(directory, PATH_MAX, "%s%s", *path == '/' ? "" : "./", path);
    for (char *slash; (slash = strrchr(directory, '/'));) {
        slash[slash == directory] = 0;
        if (slash == directory || access(directory, F_OK) == 0)
            return;
    }
}

// Returns the bytes that the new disks need on the file system of `directory`. Data that the base
// already has needs no space, nor does data that overwrites an old copy in place.
static uint64_t incoming_files_sum_disks(const struct incoming_files *incoming,
                                         const struct migrate_description *description,
                                         const char *directory)
{
    uint64_t needed = 0;
    for (unsigned i = 0; i < description->config.disk_count; i++) {
        const struct disk_config *disk = &description->config.disks[i];
        char parent[PATH_MAX];
        struct stat image = {0}, wanted, own;
        if (!(incoming->new_disks & 1u << i))
            continue;
        incoming_files_find_directory(disk->path, parent);
        if (stat(directory, &wanted) == 0 && stat(parent, &own) == 0 && own.st_dev != wanted.st_dev)
            continue;
        uint64_t data = description->disks[i].data;
        if (disk->base && stat(disk->base, &image) != 0)
            image.st_blocks = 0;
        if (incoming->disks.ways[i] == INCOMING_IN_PLACE && stat(disk->path, &image) != 0)
            image.st_blocks = 0;
        // Without --allow-images, the source also sends the backing files' data.
        for (int k = 0; incoming->may_use_images && k < DISK_BACKING_LIMIT && disk->backing[k];
             k++) {
            struct stat backing;
            image.st_blocks += stat(disk->backing[k], &backing) == 0 ? backing.st_blocks : 0;
        }
        uint64_t shared = (uint64_t)image.st_blocks * 512;
        needed += data > shared ? data - shared : 0;
    }
    return needed;
}

// Returns the bytes that the machine may fill, after `reclaimable` bytes have been freed.
static uint64_t incoming_files_usable_space(const char *directory, uint64_t reclaimable)
{
    struct free_space space;
    if (free_space_measure(-1, directory, &space) != 0)
        return INT64_MAX; // there is no limit, or creating the file will fail with the reason
    space.available += reclaimable;
    return space.available - MIN(space.available, free_space_margin(&space));
}

static int incoming_files_check_space(const struct incoming_files *incoming,
                                      const struct migrate_description *description,
                                      uint64_t reclaimable, struct error *err)
{
    for (unsigned i = 0; i < description->config.disk_count; i++) {
        char directory[PATH_MAX], sizes[2][32];
        if (!(incoming->new_disks & 1u << i))
            continue;
        incoming_files_find_directory(description->config.disks[i].path, directory);
        const uint64_t needed = incoming_files_sum_disks(incoming, description, directory);
        const uint64_t free_bytes = incoming_files_usable_space(directory, reclaimable);
        if (needed > free_bytes)
            return error_set(
                err, ENOSPC,
                "the machine's disks need %s, but '%s' has only %s free after reserving space for "
                "other machines. Either %s or choose another directory with --new-disks",
                units_format_size(needed, sizes[0], sizeof(sizes[0])), directory,
                units_format_size(free_bytes, sizes[1], sizeof(sizes[1])),
                incoming->disks.ways[i] == INCOMING_STAGED
                    ? "delete the machine's old disks from this host (see `ferry disk ls`)"
                    : "free up space");
    }
    return 0;
}

// In a preview, adds the error to the obstacles and returns 0. Otherwise returns `result`.
static int incoming_files_list_obstacle(const struct incoming_files *incoming, int result,
                                        const struct error *err)
{
    return result && json_array_append_new(incoming->obstacles, json_string(err->message)) ? result
                                                                                           : 0;
}

// A file that an interrupted migration has left, and that the next migration deletes.
static bool incoming_files_is_partial_copy(const struct inventory_disk *disk)
{
    return disk && disk->state == DISK_STATE_INCOMPLETE && disk->made_by_ferry;
}

static int incoming_files_preview_new_file(const struct choice *c, const struct disk_config *disk,
                                           struct error *err)
{
    char directory[PATH_MAX];
    struct stat st;
    if (lstat(disk->path, &st) == 0 &&
        !incoming_files_is_partial_copy(inventory_find_file(c->machine, disk->path)))
        return error_set(err, EEXIST, "cannot create disk%u: '%s' already exists", disk->number,
                         disk->path);
    incoming_files_find_directory(disk->path, directory);
    return access(directory, W_OK) ? error_set_errno(err, errno, "cannot create disk%u in '%s'",
                                                     disk->number, directory)
                                   : 0;
}

// Checks for the errors that incoming_files_create_disks() would hit, without creating anything.
static int incoming_files_preview_disks(const struct choice *c, struct error *err)
{
    const struct machine_config *config = &c->description->config;
    uint64_t reclaimable = 0;
    struct stat st;
    int r = 0;
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        if (c->incoming->disks.ways[i] == INCOMING_NEW)
            r = incoming_files_list_obstacle(
                c->incoming, incoming_files_preview_new_file(c, &config->disks[i], err), err);
    for (size_t i = 0; c->machine && i < c->machine->disk_count; i++)
        if (incoming_files_is_partial_copy(&c->machine->disks[i]) &&
            stat(c->machine->disks[i].path, &st) == 0)
            reclaimable += (uint64_t)st.st_blocks * 512;
    char path[PATH_MAX] = "", directory[PATH_MAX];
    saved_machine_path(c->runtime_dir, c->saved_name, "snapshots/", path, NULL);
    incoming_files_find_directory(path, directory);
    const uint64_t usable = incoming_files_usable_space(directory, reclaimable);
    const uint64_t needed = incoming_files_sum_disks(c->incoming, c->description, directory);
    c->incoming->space_left = usable - MIN(usable, needed);
    return r ? r : incoming_files_check_space(c->incoming, c->description, reclaimable, err);
}

int incoming_files_choose(struct incoming_files *incoming, struct grants *grants,
                          struct migrate_description *description, const char *runtime_dir,
                          struct error *err)
{
    struct machine_config *config = &description->config;
    auto_config struct machine_config old = {0}, saved = {.uuid = config->uuid};
    const bool will_rename = incoming->obstacles && *incoming->former_name;
    strcpy(saved.name, will_rename ? incoming->former_name : config->name);
    const bool has_variables = description->offer.firmware_vars.unchecked;
    bool was_here = saved_machine_read_same(runtime_dir, &saved, &old);
    auto_inventory struct inventory inventory = {0};
    int r = was_here && (config->disk_count || has_variables)
                ? saved_machine_inventory(runtime_dir, NULL, INVENTORY_EVERYTHING, &inventory, err)
                : 0;
    struct inventory_machine *machine = inventory_find_machine(&inventory, saved.name);
    if (!r && machine)
        r = inventory_check_responsive(machine, err);
    if (!r && machine && will_rename)
        r = inventory_check_independent(&inventory, machine, err);
    incoming_disks_recognise(machine, config);
    // If the machine hasn't left this host, a later check refuses the whole migration.
    bool has_left =
        machine && (machine->migration == SAVED_MIGRATED || machine->migration == SAVED_ARRIVING);
    const struct choice choice = {.incoming = incoming,
                                  .grants = grants,
                                  .description = description,
                                  .runtime_dir = runtime_dir,
                                  .saved_name = saved.name,
                                  .inventory = &inventory,
                                  .machine = has_left ? machine : NULL,
                                  .old = was_here ? &old : NULL};
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        r = incoming_files_list_obstacle(incoming, incoming_files_choose_disk(&choice, i, err),
                                         err);
    if (!r && incoming->may_bring_disks && has_variables && !grants->devices.firmware_vars)
        r = incoming_files_list_obstacle(incoming, incoming_files_choose_variables(&choice, err),
                                         err);
    if (!r && incoming->obstacles)
        r = incoming_files_preview_disks(&choice, err);
    if (!r)
        r = incoming_files_check_size(incoming, description, err);
    return r || !incoming->may_bring_disks ? r : grants_add_net_pattern(grants, "user", err);
}

// If the base is an image in the store, keeps the image from being removed while the machine
// exists.
static int use_image(const char *runtime_dir, const char *name, const char *path, struct error *err)
{
    struct image_store store;
    struct image image;
    char directory[PATH_MAX];
    int r = saved_machine_path(runtime_dir, name, NULL, directory, err);
    if (!r)
        r = image_store_open(&store, NULL, err);
    if (r)
        return r;
    if (image_store_find_path(&store, path, &image, NULL) == 0) {
        r = image_store_use(&store, &image, directory, err);
        image_release(&image);
    }
    image_store_close(&store);
    return r;
}

// Creates the disk, from the image if there is one, and gives it to the target.
static int incoming_files_create_disk(struct migration_target *target, unsigned index,
                                      const char *path, bool marks, struct error *err)
{
    struct disk_config *disk = &migration_target_config(target)->disks[index];
    bool is_similar = disk->base;
    char map[PATH_MAX];
    int map_fd = -1;
    int r =
        block_create_new(path, disk->base, migration_target_disk(target, index)->size, marks, err);
    if (r > 0 && disk->base && block_overlay_find_kind(path, NULL) == BLOCK_OVERLAY_COPY) {
        free(disk->base); // the disk is a reflink copy of the base
        disk->base = NULL;
    }
    int fd = r < 0 ? -1 : path_open(path, O_RDWR | O_NOFOLLOW | O_CLOEXEC, 0);
    if (fd >= 0 && disk->base && block_overlay_map_path(path, map) == 0)
        map_fd = path_open(map, O_RDWR | O_NOFOLLOW | O_CLOEXEC, 0);
    if (fd >= 0 && (!disk->base || map_fd >= 0))
        return migration_target_receive_disk(target, index, fd, map_fd, is_similar, err);
    if (r > 0) {
        r = error_set_errno(err, errno, "cannot open disk '%s'", path);
        disk_files_undo_creation(path);
    }
    descriptor_close(&fd);
    return r;
}

// Makes a file that a user has named. Returns its descriptor, or -errno with a message.
static int create_named(const char *path, uint64_t size, struct error *err)
{
    int fd = path_open(path, O_RDWR | O_CREAT | O_EXCL | O_NOFOLLOW | O_CLOEXEC, 0600);
    int r = 0;
    if (fd < 0)
        r = fd;
    else if (size > INT64_MAX)
        r = -EFBIG;
    else if (ftruncate(fd, (off_t)size) != 0)
        r = -errno;
    if (!r)
        r = sync_directory_of(path);
    if (r && fd >= 0)
        close(fd);
    return r ? error_set_errno(err, -r, "cannot create disk '%s'", path) : fd;
}

bool incoming_files_is_missing(const struct machine_lease_params *lease, const char *path)
{
    return lease && lease->new_disks != UINT32_MAX && path && path[0] == '/' &&
           (strncmp(path, "/dev/", 5) != 0 || strncmp(path, "/dev/shm/", 9) == 0) &&
           access(path, F_OK) != 0;
}

int incoming_files_make_parents(const char *path, const struct uuid *machine, struct error *err)
{
    for (const char *slash = path; (slash = strchr(slash + 1, '/'));) {
        auto_free char *directory = strndup(path, (size_t)(slash - path));
        if (!directory || access(directory, F_OK) == 0)
            continue;
        if (!strchr(slash + 1, '/') && pool_volume_is_generated(basename(directory)))
            return pool_make_directory_of(path, machine, err);
        const int r = path_make_directory(directory, 0755) ?: sync_directory_of(directory);
        if (r && r != -EEXIST)
            return error_set_errno(err, -r, "cannot create directory '%s'", directory);
    }
    return 0;
}

// Prepares the disk's path in a pool, or in the directory of a machine from an image.
static int incoming_files_prepare_path(struct incoming_files *incoming,
                                       const struct machine_config *config, unsigned index,
                                       struct error *err)
{
    const struct disk_config *disk = &config->disks[index];
    const struct machine_lease_params *lease = incoming->lease;
    // An old cloud-init seed may be deleted: seeds never change, and the source has a copy.
    const struct disk_facts seed = {
        .state = DISK_STATE_OLD, .made_by_ferry = true, .relation = DISK_SAME};
    char buffer[PATH_MAX];
    const int r = incoming_files_make_parents(disk->path, &lease->uuid, err);
    if (r)
        return r;
    if (!disk->read_only)
        return incoming_volumes_begin(&incoming->disks, config, index, incoming->expected,
                                      lease->epoch, err);
    if (pool_is_seed(disk->path, &lease->uuid))
        return disk_files_delete(disk->path, &seed, err);
    if (incoming_files_is_missing(lease, disk->path)) { // a 0.4.0 source can only send it as a disk
        incoming->disks.ways[index] = INCOMING_STAGED;
        disk_files_undo_creation(incoming_disks_path(&incoming->disks, config, index, buffer));
    }
    return 0;
}

// Creates a disk that will be copied in full. Returns its descriptor, or -errno with a message.
static int create_in_pool(const struct machine_lease_params *lease, const char *path, uint64_t size,
                          struct error *err)
{
    const char *file = strrchr(path, '/') + 1;
    struct pool pool = {.type = &pool_type_dir};
    if (!pool_volume_is_generated(file))
        return create_named(path, size, err);
    snprintf(pool.path, sizeof(pool.path), "%.*s", (int)(file - path - 1), path);
    int r = pool.type->create(&pool, file, size, &lease->uuid, err);
    int fd = r ? r : path_open(path, O_RDWR | O_NOFOLLOW | O_CLOEXEC, 0);
    return r || fd >= 0 ? fd : error_set_errno(err, -fd, "cannot open disk '%s'", path);
}

// Gives the target a disk that needs no base. If its configuration names a base, a map records that
// the disk is complete.
static int incoming_files_create_whole(const struct incoming_files *incoming,
                                       struct migration_target *target, unsigned index,
                                       const char *path, struct error *err)
{
    struct disk_config *disk = &migration_target_config(target)->disks[index];
    uint64_t size = migration_target_disk(target, index)->size;
    free(disk->base);
    disk->base = NULL;
    const enum incoming_way way = incoming->disks.ways[index];
    int fd;
    if (way == INCOMING_IN_PLACE)
        fd = disk_files_open_in_place(path, size, true, err);
    else if (way == INCOMING_STAGED)
        fd = create_named(path, size, err);
    else
        fd = create_in_pool(incoming->lease, path, size, err);
    if (fd < 0)
        return fd;
    int r = incoming->based_disks & 1u << index
                ? block_overlay_create_map(path, fd, size, NULL, NULL, err)
                : 0;
    if (r == 0)
        return migration_target_receive_disk(target, index, fd, -1, way == INCOMING_IN_PLACE, err);
    close(fd);
    return r;
}

// Opens an old copy, whose unchanged data the target reuses. Without an old copy, the whole disk is
// sent.
static bool open_old_disk(const struct disk_config *old, struct block_files *files)
{
    struct disk_config disk = *old;
    struct error err = {0};
    disk.read_only = true;
    disk.cache = BLOCK_CACHE_WRITEBACK;
    if (block_nbd_is_address(disk.path) || access(disk.path, F_OK) != 0)
        return false;
    if (machine_files_open_disk(&disk, false, files, &err) == 0)
        return true;
    log_warning("cannot reuse an old disk copy: %s", err.message);
    return false;
}

// Gives a file that will replace the disk's old copy the owner and the mode of that copy.
static int incoming_files_keep_access(const struct disk_config *disk, const char *path,
                                      struct error *err)
{
    int r = path == disk->path ? 0 : disk_files_copy_access(disk->path, path);
    return r ? error_set_errno(err, -r, "cannot preserve ownership and permissions for '%s'", path)
             : 0;
}

// Checks all disks first, so that no old copy is changed unless every disk can be received.
static int incoming_files_check_pool_disks(struct incoming_files *incoming,
                                           struct migration_target *target, struct error *err)
{
    const struct machine_config *config = migration_target_config(target);
    int r = incoming_files_check_size(incoming, migration_target_description(target), err);
    for (unsigned i = 0; i < config->disk_count && !r; i++) {
        const bool is_copied = incoming->new_disks & 1u << i;
        if (!is_copied && incoming_files_is_missing(incoming->lease, config->disks[i].path))
            return error_set_errno(err, errno, "cannot open disk image '%s'",
                                   config->disks[i].path);
        if (!is_copied)
            continue;
        if (!migration_target_disk(target, i)->size)
            return error_set(err, ENOTSUP,
                             "cannot copy disk '%s': not supported by the source (the disk may use "
                             "large sectors)",
                             config->disks[i].path);
        if (!config->disks[i].read_only)
            r = incoming_volumes_choose(&incoming->disks, config, i, incoming->expected, err);
    }
    return r;
}

static int incoming_files_create_pool_disk(struct incoming_files *incoming,
                                           struct migration_target *target, unsigned index,
                                           struct error *err)
{
    const struct machine_config *config = migration_target_config(target);
    const struct disk_config *disk = &config->disks[index];
    struct disk_config before = *disk;
    struct block_files old;
    char buffer[PATH_MAX];
    if (block_overlay_find_kind(disk->path, NULL) != BLOCK_OVERLAY_NEEDED)
        before.base = NULL;
    // Open it now: the next call deletes an incomplete copy.
    bool has_old = open_old_disk(&before, &old);
    int r = incoming_files_prepare_path(incoming, config, index, err);
    const char *path = incoming_disks_path(&incoming->disks, config, index, buffer);
    const bool is_in_place = incoming->disks.ways[index] == INCOMING_IN_PLACE;
    if (!r)
        r = !is_in_place &&
                    incoming_files_has_base(disk->base, migration_target_disk(target, index)->size)
                ? incoming_files_create_disk(target, index, path, false, err)
                : incoming_files_create_whole(incoming, target, index, path, err);
    if (!r)
        r = incoming_files_keep_access(disk, path, err);
    if (!r && has_old && !is_in_place)
        migration_target_use_old_disk(target, index, &old);
    else if (has_old)
        block_files_close(&old);
    return r;
}

// `created` has a bit for each disk whose file this process has made.
static void incoming_files_undo_pool_disks(const struct incoming_files *incoming,
                                           const struct machine_config *config, unsigned created)
{
    for (unsigned i = 0; i < config->disk_count; i++) {
        char buffer[PATH_MAX];
        if (incoming->disks.ways[i] == INCOMING_STAGED && !config->disks[i].read_only)
            incoming_volumes_abort(config->disks[i].path, &config->uuid, NULL);
        else if (created & 1u << i && incoming->disks.ways[i] != INCOMING_IN_PLACE)
            disk_files_undo_creation(incoming_disks_path(&incoming->disks, config, i, buffer));
    }
}

// Lets the source overwrite the old copy, which the inventory now lists as incomplete.
static int incoming_files_overwrite_disk(const struct incoming_files *incoming,
                                         struct migration_target *target, unsigned index,
                                         struct error *err)
{
    const char *path = migration_target_config(target)->disks[index].path;
    int fd = disk_files_open_in_place(path, migration_target_disk(target, index)->size,
                                      incoming->may_use_images, err);
    return fd < 0 ? fd
                  : migration_target_receive_disk(target, index, fd, -1, incoming->may_use_images,
                                                  err);
}

// Lets the target reuse unchanged data from the machine's earlier disk. The source compares the
// contents, so for a disk without a UUID, a guess by its number is good enough.
static void incoming_files_use_old_disk(const struct inventory_machine *machine,
                                        struct migration_target *target, unsigned index)
{
    const struct disk_config *disk = &migration_target_config(target)->disks[index];
    const struct inventory_disk *copy = incoming_disks_find_copy(machine, disk);
    struct block_files files;
    for (size_t i = 0; i < machine->disk_count && !copy; i++)
        if (machine->disks[i].number == (int)disk->number &&
            machine->disks[i].state == DISK_STATE_UNKNOWN)
            copy = &machine->disks[i];
    if (!copy || copy->is_forgotten || copy->backing)
        return;
    bool is_overlay = block_overlay_find_kind(copy->path, NULL) == BLOCK_OVERLAY_NEEDED;
    const struct disk_config old = {.path = copy->path, .base = is_overlay ? copy->base : NULL};
    if (open_old_disk(&old, &files))
        migration_target_use_old_disk(target, index, &files);
}

// The disk returns to the user's qcow2 file, or to a copy that will replace that file.
static int incoming_files_create_qcow2(const struct incoming_files *incoming,
                                       struct migration_target *target, unsigned index,
                                       const char *path, struct error *err)
{
    const struct disk_config *disk = &migration_target_config(target)->disks[index];
    int r =
        qcow2_contents_prepare(disk, path, migration_target_disk(target, index)->size, false, err);
    if (!r)
        r = incoming_files_keep_access(disk, path, err);
    const int fd =
        r ? r : block_image_open(path, &(struct block_file_config){.read_only = true}, err);
    return fd < 0 ? fd
                  : migration_target_receive_disk(target, index, fd, -1, incoming->may_use_images,
                                                  err);
}

static int incoming_files_create_host_disk(const struct incoming_files *incoming,
                                           struct migration_target *target,
                                           const struct inventory_machine *machine, unsigned index,
                                           const char *runtime_dir, struct error *err)
{
    char buffer[PATH_MAX];
    const struct machine_config *config = migration_target_config(target);
    const struct disk_config *disk = &config->disks[index];
    const char *path = incoming_disks_path(&incoming->disks, config, index, buffer);
    if (disk->is_qcow2)
        return incoming_files_create_qcow2(incoming, target, index, path, err);
    if (incoming->disks.ways[index] == INCOMING_IN_PLACE)
        return incoming_files_overwrite_disk(incoming, target, index, err);
    int r = disk->base ? use_image(runtime_dir, config->name, disk->base, err) : 0;
    if (!r)
        r = incoming_files_create_disk(target, index, path, true, err);
    if (!r)
        r = incoming_files_keep_access(disk, path, err);
    if (!r && incoming->may_use_images)
        incoming_files_use_old_disk(machine, target, index);
    return r;
}

static int incoming_files_create_host_disks(const struct incoming_files *incoming,
                                            struct migration_target *target,
                                            const char *runtime_dir, struct error *err)
{
    const struct machine_config *config = migration_target_config(target);
    auto_inventory struct inventory inventory = {0};
    int r = saved_machine_inventory(runtime_dir, NULL, INVENTORY_LOCK | INVENTORY_EVERYTHING,
                                    &inventory, err);
    struct inventory_machine *machine = inventory_find_machine(&inventory, config->name);
    if (r || !machine)
        return r ? r : error_set(err, ENOENT, "machine '%s' was just removed", config->name);
    incoming_disks_recognise(machine, config);
    incoming_disks_clear(&inventory, machine);
    r = incoming_files_check_space(incoming, migration_target_description(target), 0, err);
    if (!r)
        r = incoming_disks_begin(&incoming->disks, &inventory, machine, config, err);
    if (r)
        return r;
    // Unlock now, because reading a base can take a long time. The lock on the machine's migration
    // record still protects the new files.
    inventory_unlock(&inventory);
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        if (incoming->new_disks & 1u << i)
            r = incoming_files_create_host_disk(incoming, target, machine, i, runtime_dir, err);
    if (r)
        incoming_files_undo_disks(incoming, config, runtime_dir);
    return r;
}

int incoming_files_create_disks(struct incoming_files *incoming, struct migration_target *target,
                                const char *runtime_dir, struct error *err)
{
    const struct machine_config *config = migration_target_config(target);
    unsigned created = 0;
    if (!incoming->lease)
        return incoming->new_disks
                   ? incoming_files_create_host_disks(incoming, target, runtime_dir, err)
                   : 0;
    int r = incoming_files_check_pool_disks(incoming, target, err);
    for (unsigned i = 0; i < config->disk_count && !r; i++) {
        if (!(incoming->new_disks & 1u << i))
            continue;
        r = incoming_files_create_pool_disk(incoming, target, i, err);
        created |= r ? 0 : 1u << i;
    }
    if (r)
        incoming_files_undo_pool_disks(incoming, config, created);
    return r;
}

int incoming_files_open(const struct incoming_files *incoming, const struct machine_config *config,
                        const struct machine_opening *how, struct machine_files *files,
                        struct error *err)
{
    struct machine_config present = *config;
    auto_free char *paths = malloc((size_t)MACHINE_DISKS_LIMIT * PATH_MAX);
    if (!paths)
        return error_set(err, ENOMEM, "out of memory");
    for (size_t i = 0; i < config->disk_count; i++)
        present.disks[i].path = (char *)incoming_disks_path(&incoming->disks, config, (unsigned)i,
                                                            paths + i * PATH_MAX);
    return machine_files_open(files, &present, how, err);
}

bool incoming_files_replaces_disks(const struct incoming_files *incoming)
{
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++)
        if (incoming->disks.ways[i] == INCOMING_STAGED)
            return true;
    return false;
}

void incoming_files_undo_disks(const struct incoming_files *incoming,
                               const struct machine_config *config, const char *runtime_dir)
{
    char root[PATH_MAX];
    if (incoming->lease)
        incoming_files_undo_pool_disks(incoming, config, incoming->new_disks);
    else if (incoming->new_disks && saved_machine_root(runtime_dir, root, NULL) == 0)
        incoming_disks_abort(&incoming->disks, root, config);
}
