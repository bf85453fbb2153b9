// Replaces the files of a machine by those of a snapshot (snapshots.h). A restore first stages
// copies next to the files. It then commits by writing the file "restoring" (the marker), which
// lists the files to replace, so that an interrupted restore can be completed.
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/crc32c.h"
#include "base/files/confined_path.h"
#include "base/files/directory_names.h"
#include "base/files/sync_directory.h"
#include "base/json_fields.h"
#include "base/process/janitor.h"
#include "devices/block/block_image.h"
#include "devices/block/block_overlay.h"
#include "host/disks/disk_files.h"
#include "host/disks/managed_disks.h"
#include "host/disks/qcow2_contents.h"
#include "host/machines/saved_machine.h"
#include "host/pools/pools.h"
#include "host/snapshots/snapshot_configs.h"
#include "host/snapshots/snapshot_qcow2.h"
#include "host/snapshots/snapshot_tree.h"
#include "host/snapshots/snapshots_internal.h"
#include "vmm/disks/disk_epoch.h"

#define NEW ".restored"

// Returns the disk of a configuration that has this image or map, or NULL.
static const struct disk_config *snapshots_find_disk(const struct machine_config *config,
                                                     const char *path)
{
    for (unsigned i = 0; i < config->disk_count; i++) {
        size_t length = strlen(config->disks[i].path);
        if (strncmp(path, config->disks[i].path, length) == 0 &&
            (!path[length] || strcmp(path + length, ".map") == 0))
            return &config->disks[i];
    }
    return NULL;
}

// Whether the machine writes to the disk, and it is a file, or is missing.
static bool snapshots_is_plain_file(const struct disk_config *disk)
{
    struct stat st;
    return !disk->read_only && disk->path[0] == '/' && strncmp(disk->path, "/dev/", 5) != 0 &&
           (lstat(disk->path, &st) != 0 || S_ISREG(st.st_mode));
}

// Writes the path of the copy that will replace `destination`. In a cluster each attempt has a
// number of its own: a lost host may keep writing to its copy, which must never become the disk.
static bool snapshots_name_copy(const json_t *record, const char *destination, char out[PATH_MAX])
{
    unsigned attempt = (unsigned)json_integer_value(json_object_get(record, "attempt"));
    return destination && snprintf(out, PATH_MAX, "%s" NEW "%.0u", destination, attempt) < PATH_MAX;
}

// Finds the file that a copy replaces. Returns NULL if there is none. In a cluster, hosts mount a
// pool at different paths, and the records in a pool can't be trusted. So there, paths come only
// from the machine's configuration.
static const char *snapshots_destination_of(const struct snapshot_home *home, const json_t *record,
                                            const json_t *file, char out[PATH_MAX])
{
    auto_config struct machine_config recorded = {0};
    const char *path = snapshot_path_of(file);
    if (!path || !home->config)
        return path;
    if (machine_config_read_part(&recorded, json_object_get(record, "description"), CONFIG_FILES,
                                 ORIGIN_HOST, NULL) != 0)
        return NULL;
    if (recorded.firmware_vars && strcmp(path, recorded.firmware_vars) == 0)
        return home->config->firmware_vars;
    const struct disk_config *then = snapshots_find_disk(&recorded, path);
    if (!then)
        return NULL;
    for (unsigned i = 0; i < home->config->disk_count; i++) {
        const struct disk_config *disk = &home->config->disks[i];
        if (snapshots_is_plain_file(disk) && snapshot_is_same_disk(home, then, disk) &&
            snprintf(out, PATH_MAX, "%s%s", disk->path, path + strlen(then->path)) < PATH_MAX)
            return out;
    }
    return NULL;
}

// Whether the snapshot has a copy for this file of the machine.
static bool snapshots_replaces(const struct snapshot_home *home, const json_t *record,
                               const char *path)
{
    const json_t *files = json_object_get(record, "files");
    for (size_t i = 0; i < json_array_size(files); i++) {
        char buffer[PATH_MAX];
        const char *destination =
            snapshots_destination_of(home, record, json_array_get(files, i), buffer);
        if (destination && strcmp(destination, path) == 0)
            return true;
    }
    return false;
}

static void remove_copies(const struct snapshot_home *home, const json_t *record)
{
    const json_t *files = json_object_get(record, "files");
    for (size_t i = 0; i < json_array_size(files); i++) {
        char path[PATH_MAX], buffer[PATH_MAX];
        const char *destination =
            snapshots_destination_of(home, record, json_array_get(files, i), buffer);
        if (!snapshots_name_copy(record, destination, path))
            continue;
        disk_files_delete_staged(path);
        sync_directory_of(path); // or a power failure could bring back a copy that no record lists
    }
}

void snapshot_remove_copies_of(const char *path)
{
    char prefix[NAME_MAX + sizeof(NEW)];
    const char *name;
    auto_close int dir = path_open_parent(path, &name);
    auto_free char **entries = dir < 0 ? NULL : directory_names(dir, ".");
    if (!entries)
        return;
    size_t length = (size_t)snprintf(prefix, sizeof(prefix), "%.*s" NEW, NAME_MAX, name);
    for (int i = 0; entries[i]; i++) {
        const char *entry = entries[i];
        char copy[PATH_MAX];
        if (strncmp(entry, prefix, length) == 0 && entry[length] &&
            !entry[length + strspn(entry + length, "0123456789")] &&
            snprintf(copy, sizeof(copy), "%s" NEW "%s", path, entry + length) < PATH_MAX)
            disk_files_delete_staged(copy);
    }
}

void snapshot_remove_uncommitted_copies(const struct snapshot_home *home)
{
    char marker[PATH_MAX];
    if (snapshots_path(home, RESTORING, marker, NULL) != 0 || access(marker, F_OK) == 0 ||
        errno != ENOENT)
        return;
    for (unsigned i = 0; i < home->config->disk_count; i++)
        if (!home->config->disks[i].read_only)
            snapshot_remove_copies_of(home->config->disks[i].path);
}

// For a marker of ferry 0.2, whose configuration is from the time of the snapshot: takes only the
// paths and bases of the writable disks from it.
static int take_disk_paths(struct machine_config *config, void *opaque, struct error *err)
{
    const struct machine_config *snapshot = opaque;
    int r = 0;
    for (unsigned i = 0; i < config->disk_count; i++)
        for (unsigned k = 0; k < snapshot->disk_count && !r; k++) {
            const struct disk_config *disk = &snapshot->disks[k];
            if (disk->number != config->disks[i].number || disk->read_only)
                continue;
            r = machine_config_set_text(&config->disks[i].path, disk->path, err);
            if (!r)
                r = machine_config_set_text(&config->disks[i].base, disk->base, err);
        }
    return r;
}

static int restore_save_config(const struct snapshot_home *home, const json_t *marker,
                               struct error *err)
{
    const json_t *config_json = json_object_get(marker, "description");
    auto_config struct machine_config next = {0}, config = {0};
    if (!config_json || home->config) // a cluster's machine keeps its configuration
        return 0;
    int r = machine_config_read(&next, config_json, ORIGIN_HOST, err);
    if (r)
        return r;
    return json_is_true(json_object_get(marker, "planned"))
               ? saved_machine_write(home->runtime_dir, &next, err)
               : saved_machine_edit(home->runtime_dir, home->machine, &config, take_disk_paths,
                                    &next, err);
}

int snapshot_has_run_since(const struct snapshot_home *home, const json_t *record, uint64_t epoch,
                           struct error *err)
{
    const struct machine_config *config = home->config;
    for (unsigned i = 0; i < config->disk_count; i++) {
        uint64_t last;
        if (!snapshots_replaces(home, record, config->disks[i].path) ||
            managed_disk_is_unused(config->disks[i].path))
            continue;
        int r = disk_epoch_read(config->disks[i].path, &config->uuid, &last, err);
        if (r || last > epoch)
            return r ? r : 1;
    }
    return 0;
}

static bool snapshots_is_on_shared_storage(const struct snapshot_home *home, const char *path)
{
    for (unsigned i = 0; home->config && i < home->config->disk_count; i++)
        if (strcmp(home->config->disks[i].path, path) == 0)
            return !home->config->disks[i].is_local;
    return home->config;
}

// Whether the other hard links of a file in the marker get the restored contents, too. Links to
// ferry's own files are backups. A file on shared storage is never overwritten in place, because a
// lost host might still be writing to it after the machine has started elsewhere.
static bool snapshots_keeps_links(const struct snapshot_home *home, const json_t *file,
                                  const char *path)
{
    return !json_is_true(json_object_get(file, "made_by_ferry")) &&
           !snapshots_is_on_shared_storage(home, path);
}

// A cluster's machine may have started on a host that didn't see the marker, or didn't understand
// it. Returns 1 if so, 0 if not, or -errno with a message.
static int snapshots_is_outdated(const struct snapshot_home *home, const json_t *marker,
                                 struct error *err)
{
    if (!home->config)
        return 0;
    for (unsigned i = 0; i < home->config->disk_count; i++)
        if (disk_epoch_find_copy(home->config->disks[i].path, &home->config->uuid))
            return 1; // the machine has begun a migration since
    return snapshot_has_run_since(home, marker, json_field_number(marker, "epoch"), err);
}

static int snapshots_put_in_place(const struct snapshot_home *home, const json_t *record,
                                  struct error *err)
{
    const json_t *file;
    size_t i;
    int r = 0;
    json_array_foreach (json_object_get(record, "files"), i, file) {
        char path[PATH_MAX], buffer[PATH_MAX];
        const char *destination = snapshots_destination_of(home, record, file, buffer);
        if (r || !snapshots_name_copy(record, destination, path))
            continue;
        r = disk_epoch_unbind(destination, err); // the restored file may overwrite a replica
        if (r)
            break;
        r = disk_files_restore(path, destination, snapshots_keeps_links(home, file, destination),
                               err);
        if (!r && !home->config)
            saved_machine_note_file(home->runtime_dir, home->machine, destination);
    }
    if (!r)
        r = restore_save_config(home, record, err);
    if (!r && !home->config)
        saved_machine_note_files(home->runtime_dir, home->machine);
    auto_close int snapshots = r ? -1 : snapshots_open(home, false, NULL);
    const char *name = json_string_value(json_object_get(record, "snapshot"));
    if (snapshots >= 0 && name)
        snapshot_tree_set_present(snapshots, name);
    return r;
}

int snapshot_restore_finish(const struct snapshot_home *home, struct error *err)
{
    char marker[PATH_MAX];
    int r = snapshots_path(home, RESTORING, marker, err);
    if (r || (access(marker, F_OK) != 0 && errno != EIO && errno != ESTALE))
        return r;
    json_auto_t *record = snapshots_read_record(home, marker, err);
    r = record ? snapshots_is_outdated(home, record, err) : -EINVAL;
    if (r < 0)
        return r;
    if (r > 0) {
        remove_copies(home, record);
    } else {
        r = snapshots_put_in_place(home, record, err);
        if (r)
            return r;
    }
    // If the marker came back after a power failure, it would apply to the next restore's copies.
    r = path_remove(marker);
    if (!r)
        r = sync_directory_of(marker);
    return r ? error_set_errno(err, -r, "cannot remove '%s'", marker) : 0;
}

// Deletes the copies of an uncommitted restore. The caller must hold the snapshot lock.
static void restore_clear_staging(const struct snapshot_home *home)
{
    char path[PATH_MAX];
    struct error ignored = {0};
    if (home->config || snapshots_path(home, RESTORING, path, NULL) != 0 ||
        access(path, F_OK) == 0 || errno != ENOENT ||
        snapshots_path(home, STAGING, path, NULL) != 0)
        return;
    json_auto_t *record = snapshots_read_record(home, path, &ignored);
    remove_copies(home, record);
    if (record)
        snapshot_restore_remove_links(home);
    path_remove(path);
}

int snapshot_restore_recover(const struct snapshot_home *home, struct error *err)
{
    char path[PATH_MAX];
    if (home->config)
        return snapshot_restore_finish(home, err);
    if (snapshots_path(home, STAGING, path, NULL) != 0)
        return 0;
    const int snapshots = access(path, F_OK) == 0 ? snapshots_lock(home, NULL) : -1;
    if (snapshots >= 0)
        restore_clear_staging(home);
    snapshot_tree_unlock(snapshots);
    *strrchr(path, '.') = 0; // turns the path of STAGING into that of RESTORING
    if (access(path, F_OK) != 0)
        return 0;
    auto_close int record = saved_migration_open(home->runtime_dir, home->machine, false, err);
    return record < 0 ? record : snapshot_restore_finish(home, err);
}

// ---- before anything changes ----

// `path` is a disk image or the file with the UEFI variables. If in doubt, it counts as the user's.
static bool restore_is_made_by_ferry(const struct snapshot_home *home, const char *path)
{
    auto_inventory struct inventory inventory = {0};
    struct disk_evidence found;
    if (home->config) {
        disk_epoch_examine(path, &found);
        return found.label.made_by_ferry || pool_was_made_for(path, &home->config->uuid);
    }
    saved_machine_inventory(home->runtime_dir, home->machine, 0, &inventory, NULL);
    const struct inventory_machine *machine = inventory_find_machine(&inventory, home->machine);
    const struct inventory_disk *disk = inventory_find_file(machine, path);
    return disk ? disk->made_by_ferry : machine && inventory_is_inside(machine, path);
}

// A cluster's machine keeps its configuration. So only the disks that it still has are restored.
static int restore_plan_in_cluster(struct restore_plan *plan, const struct snapshot_source *source,
                                   struct error *err)
{
    struct stat st;
    bool any = false;
    for (unsigned i = 0; i < source->then.disk_count; i++) {
        const struct disk_config *then = &source->then.disks[i];
        const struct disk_config *now = snapshot_source_find_disk(source, then);
        if (then->read_only || !now || now->read_only)
            continue;
        // Whoever can write to the pool could choose the file that a link leads to.
        if (!snapshots_is_plain_file(now))
            return error_set(err, EINVAL,
                             "cannot restore disk%u: '%s' isn't a regular file. If it's a symbolic "
                             "link, replace it with its target",
                             now->number, now->path);
        if (snapshots_is_on_shared_storage(&source->home, now->path) && stat(now->path, &st) == 0 &&
            st.st_nlink > 1 && !restore_is_made_by_ferry(&source->home, now->path))
            return error_set(err, EMLINK,
                             "cannot restore disk%u: restoring '%s' in a shared pool would break "
                             "its hard links. Remove the extra links first",
                             now->number, now->path);
        plan->from[now - source->present.disks] = then;
        any = true;
    }
    if (!any)
        return error_set(err, ENOENT, "snapshot '%s' contains none of the machine's disks",
                         source->name);
    int r = snapshots_read_config(&source->home, &plan->config, err);
    return r || !source->has_memory ? r : snapshot_source_check_state(source, err);
}

static int restore_write_record(const struct snapshot_restore *restore, const char *name,
                                struct error *err)
{
    char directory[PATH_MAX];
    int r = snapshots_path(&restore->home, NULL, directory, err);
    if (r)
        return r;
    auto_close int dir = path_open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC, 0);
    if (dir < 0)
        return error_set_errno(err, -dir, "cannot open '%s'", directory);
    snapshots_note_root(&restore->home, restore->record);
    r = snapshot_record_save(dir, name, restore->record);
    return r ? error_set_errno(err, -r, "cannot restore '%s'", restore->home.machine) : 0;
}

// Adds the file `path` to the marker, and names the copy that will replace it. A symbolic link
// stays, and its target is replaced.
static int restore_add_file(struct snapshot_restore *restore, const char *path, bool made_by_ferry,
                            char copy[PATH_MAX], struct error *err)
{
    const struct snapshot_home *home = &restore->home;
    struct stat st;
    auto_close int present = path_open(path, O_PATH | O_CLOEXEC, 0);
    if (present < 0 && present != -ENOENT)
        return error_set_errno(err, -present, "cannot replace '%s'", path);
    auto_free char *target = disk_files_link_target(path) ?: strdup(path);
    if (!target || (access(path, W_OK) != 0 && errno != ENOENT))
        return error_set_errno(err, errno, "cannot replace '%s'", path);
    if (stat(path, &st) == 0 && !S_ISREG(st.st_mode))
        return error_set(err, EINVAL, "cannot replace '%s': not a regular file", path);
    int r =
        home->config ? 0 : saved_machine_check_file(home->runtime_dir, home->machine, path, err);
    if (r)
        return r;
    if (!snapshots_name_copy(restore->record, target, copy) ||
        json_array_append_new(
            json_object_get(restore->record, "files"),
            json_pack("{s:s, s:b}", "path", target, "made_by_ferry", made_by_ferry)))
        return error_set(err, EINVAL, "path '%s' is too long or isn't valid UTF-8", target);
    if (home->config)
        snapshot_remove_copies_of(path);
    disk_files_delete_staged(copy); // left by a restore that was killed
    return home->config ? 0 : restore_write_record(restore, STAGING, err);
}

// An ordinary user can't give a file away. The commit then overwrites `path`, which keeps its
// owner.
static int restore_copy_access(const struct snapshot_home *home, const char *path, const char *copy,
                               struct error *err)
{
    int r = disk_files_copy_access(path, copy);
    if (r == -EPERM && !home->config)
        return 0;
    return r ? error_set_errno(err, -r,
                               "cannot set ownership and permissions on '%s' to match '%s'", copy,
                               path)
             : 0;
}

const char *snapshot_restore_file_at(const struct snapshot_restore *restore, size_t index,
                                     char copy[PATH_MAX])
{
    const json_t *file = json_array_get(json_object_get(restore->record, "files"), index);
    const char *path = json_field_text(file, "path");
    snapshots_name_copy(restore->record, path, copy);
    return path;
}

// Checks the space for the files that will be overwritten.
static int restore_check_space(const struct snapshot_restore *restore, struct error *err)
{
    const json_t *files = json_object_get(restore->record, "files");
    int r = 0;
    for (size_t i = 0; i < json_array_size(files) && !r; i++) {
        char copy[PATH_MAX];
        const char *path = snapshot_restore_file_at(restore, i, copy);
        if (snapshots_keeps_links(&restore->home, json_array_get(files, i), path))
            r = disk_files_check_restore(copy, path, err);
    }
    return r;
}

// Writes a map which says that its image contains all blocks.
static int restore_write_whole_map(const char *path, struct error *err)
{
    const struct block_map_header header = {.kind = BLOCK_MAP_COPY,
                                            .block_size = BLOCK_MAP_SMALLEST_BLOCK};
    auto_close int fd = path_open(path, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    int r = fd < 0 ? fd : block_map_write_header(fd, &header);
    if (!r)
        r = sync_directory_of(path);
    return r ? error_set_errno(err, -r, "cannot write '%s'", path) : 0;
}

// An image and its map are always replaced together. The disk may be an overlay only now, or only
// in the snapshot.
static int restore_stage_disk(struct snapshot_restore *restore,
                              const struct snapshot_source *source, const struct disk_config *then,
                              struct disk_config *disk, struct error *err)
{
    char map[PATH_MAX], image_copy[PATH_MAX], map_copy[PATH_MAX] = "";
    const char *base = NULL;
    int kind = block_overlay_find_kind(disk->path, NULL);
    bool has_map = then->base || disk->base || kind == BLOCK_OVERLAY_NEEDED;
    const bool made_by_ferry = restore_is_made_by_ferry(&restore->home, disk->path);
    if (!made_by_ferry && machine_config_find_path(&source->present, disk->path) &&
        access(disk->path, F_OK) != 0)
        json_array_append_new(
            restore->notes,
            json_sprintf("recreated missing file '%s'. If its storage isn't mounted, stop the "
                         "machine, delete the new file, mount the storage and restore again",
                         disk->path));
    int r = restore_add_file(restore, disk->path, made_by_ferry, image_copy, err);
    if (!r && has_map && block_overlay_map_path(disk->path, map) == 0)
        r = restore_add_file(restore, map, made_by_ferry, map_copy, err);
    if (!r)
        r = snapshot_source_copy_disk(source, then, image_copy, map_copy, &base, err);
    if (!r && has_map && !base)
        r = restore_write_whole_map(map_copy, err);
    if (!r)
        r = restore_copy_access(&restore->home, disk->path, image_copy, err);
    if (!r && has_map)
        r = restore_copy_access(&restore->home, kind == BLOCK_OVERLAY_NONE ? disk->path : map,
                                map_copy, err);
    return r ? r : machine_config_set_text(&disk->base, base, err);
}

static int restore_stage_qcow2(struct snapshot_restore *restore,
                               const struct snapshot_source *source, const struct disk_config *then,
                               const struct disk_config *disk, struct error *err)
{
    struct block_reader contents = {0};
    char copy[PATH_MAX];
    int r = qcow2_contents_check(disk, err);
    if (r == -ESTALE) // the message already explains what to do
        return r;
    if (r)
        return error_prefix(err,
                            "cannot restore disk%u to its qcow2 file (to use a new file, first run "
                            "`ferry set %s --remove disk%u`)",
                            disk->number, restore->home.machine, disk->number);
    r = restore_add_file(restore, disk->path, restore_is_made_by_ferry(&restore->home, disk->path),
                         copy, err);
    if (!r)
        r = snapshot_source_open_disk(source, then, true, &contents, err);
    if (!r)
        r = snapshot_qcow2_prepare(&restore->home, disk, copy, contents.size, err);
    if (!r)
        r = qcow2_contents_write(disk, copy, &contents, err);
    block_reader_close(&contents);
    if (!r)
        return restore_copy_access(&restore->home, disk->path, copy, err);
    return error_append(err, "Nothing was restored");
}

static int restore_stage(struct snapshot_restore *restore, const struct snapshot_source *source,
                         struct restore_plan *plan, struct error *err)
{
    char copy[PATH_MAX];
    const char *variables = plan->config.firmware_vars;
    int r = 0;
    for (unsigned i = 0; i < plan->config.disk_count && !r; i++)
        if (plan->from[i] && plan->config.disks[i].is_qcow2)
            r = restore_stage_qcow2(restore, source, plan->from[i], &plan->config.disks[i], err);
        else if (plan->from[i])
            r = restore_stage_disk(restore, source, plan->from[i], &plan->config.disks[i], err);
    if (r || !variables || !snapshot_source_has_variables(source))
        return r;
    r = restore_add_file(restore, variables, restore_is_made_by_ferry(&restore->home, variables),
                         copy, err);
    if (!r)
        r = snapshot_source_copy_file(source, source->then.firmware_vars, copy, err);
    return r ? r : restore_copy_access(&restore->home, variables, copy, err);
}

static int restore_make_plan(struct restore_plan *plan, const struct snapshot_source *source,
                             json_t *notes, struct error *err)
{
    bool memory = source->has_memory && !source->home.without_memory;
    char root[PATH_MAX];
    if (source->home.config)
        return restore_plan_in_cluster(plan, source, err);
    int r = snapshot_describe_restored(plan, source, memory, notes, err);
    if (!r)
        r = saved_machine_root(source->home.runtime_dir, root, err);
    // A missing disk is made anew, but not in an empty mount point.
    for (unsigned i = 0; i < plan->config.disk_count && !r; i++)
        if (plan->from[i] && access(plan->config.disks[i].path, F_OK) != 0)
            r = pool_check_mounted(plan->config.disks[i].path, err);
    // Like a start, a restore must not write to the old copy of a machine that has migrated away.
    return r ? r : inventory_admit(root, &plan->config, plan->config.force ? ADMIT_FORCE : 0, err);
}

int snapshot_restore_check(const struct snapshot_home *home, const char *name, struct error *err)
{
    struct restore_plan plan = {0};
    const char *base;
    auto_source struct snapshot_source source;
    int r = snapshot_source_open(&source, home, name, err);
    if (!r)
        r = restore_make_plan(&plan, &source, NULL, err);
    for (unsigned i = 0; i < plan.config.disk_count && !r; i++)
        if (plan.from[i])
            r = snapshot_source_copy_disk(&source, plan.from[i], NULL, NULL, &base, err);
    if (!r && snapshot_source_has_variables(&source))
        r = snapshot_source_read_file(&source, source.then.firmware_vars, -1, err);
    if (!r)
        r = snapshot_source_check_space(&source, plan.from, &plan.config, err);
    machine_config_free(&plan.config);
    return r;
}

// The marker gets the configuration that the restore saves, which is the one for the next start.
static int restore_record_plan(struct snapshot_restore *restore,
                               const struct snapshot_source *source,
                               const struct machine_config *planned, struct error *err)
{
    auto_config struct machine_config next = {0};
    int r = restore->has_memory && !restore->home.config
                ? snapshot_describe_next(&next, planned, source, restore->notes, err)
                : snapshot_describe_persistent(&next, planned, source, err);
    if (!r)
        r = machine_config_copy(&restore->continued, restore->has_memory ? planned : &next, err);
    if (!r && json_object_set_new(restore->record, "description", machine_config_to_json(&next)))
        return error_set(err, ENOMEM, "out of memory");
    return r;
}

// Returns a marker without files. `snapshot` may be NULL.
static json_t *restore_make_record(const char *snapshot, uint32_t attempt,
                                   const struct machine_config *config)
{
    return json_pack("{s:s*, s:b, s:I, s:[], s:o}", "snapshot", snapshot, "planned", true,
                     "attempt", (json_int_t)(attempt | 1u << 31), "files", "description",
                     machine_config_to_json(config));
}

static int restore_prepare(struct snapshot_restore *restore, const struct snapshot_source *source,
                           struct error *err)
{
    struct restore_plan plan = {0};
    // This numeric suffix keeps the staged copies' names from colliding with the user's files.
    uint32_t attempt = crc32c(0, &source->present.uuid, sizeof(source->present.uuid));
    if (restore->home.config && random_bytes(&attempt, sizeof(attempt)))
        return error_set(err, EIO, "getrandom() failed");
    restore->was_running = json_is_true(json_object_get(source->record, "running"));
    restore->no_command = json_is_true(json_object_get(source->record, "no_command"));
    restore->has_memory = source->has_memory && !restore->home.without_memory;
    if (machine_config_copy(&restore->before, &source->present, err))
        return -ENOMEM;
    restore->notes = json_array();
    restore->record = restore_make_record(source->name, attempt, &restore->before);
    int r = restore->record ? restore_make_plan(&plan, source, restore->notes, err)
                            : error_set(err, ENOMEM, "out of memory");
    if (!r)
        r = restore_stage(restore, source, &plan, err);
    if (!r)
        r = restore_check_space(restore, err);
    if (!r)
        r = restore_record_plan(restore, source, &plan.config, err);
    machine_config_free(&plan.config);
    return r;
}

// Copying takes a long time. A disk that was removed from the machine meanwhile must not be
// replaced.
static int restore_check_unchanged(const struct snapshot_restore *restore, struct error *err)
{
    auto_config struct machine_config config = {0};
    int r = snapshots_read_config(&restore->home, &config, err);
    return r || !machine_config_differences(&config, &restore->before)
               ? r
               : error_set(err, EBUSY,
                           "another command modified '%s' during the restore. Try again",
                           restore->home.machine);
}

int snapshot_restore_begin(struct snapshot_restore *restore, const struct snapshot_home *home,
                           const char *name, struct error *err)
{
    *restore = (struct snapshot_restore){.home = *home, .snapshots = snapshots_lock(home, err)};
    if (restore->snapshots < 0)
        return restore->snapshots;
    // First complete an interrupted restore, because its staged copies have the same names.
    int r = snapshot_restore_recover(home, err);
    if (r)
        return r;
    restore_clear_staging(home);
    restore->janitor = snapshots_start_janitor(home);
    auto_source struct snapshot_source source;
    r = snapshot_source_open(&source, home, name, err);
    if (!r)
        r = restore_prepare(restore, &source, err);
    return r ? r : restore_check_unchanged(restore, err);
}

// ---- the change ----

int snapshot_restore_claim(struct snapshot_restore *restore, struct error *err)
{
    const json_t *files = json_object_get(restore->record, "files");
    restore->claims = calloc(json_array_size(files) + 1, sizeof(*restore->claims));
    if (!restore->claims)
        return error_set(err, ENOMEM, "out of memory");
    for (size_t i = 0; i < json_array_size(files); i++) {
        char buffer[PATH_MAX];
        const char *path = snapshots_destination_of(&restore->home, restore->record,
                                                    json_array_get(files, i), buffer);
        int fd = path ? path_open(path, O_RDWR | O_NONBLOCK | O_CLOEXEC, 0) : -ENOENT;
        restore->claims[i] = fd;
        if (fd < 0 && fd != -ENOENT && restore->home.config)
            return error_set_errno(err, -fd, "cannot lock '%s'", path);
        int r = fd < 0 ? 0 : block_image_claim(fd, path, false, err);
        if (r == -EAGAIN) {
            err->code = EBUSY;
            return -EBUSY;
        }
        if (r)
            return r;
    }
    return 0;
}

// Once the marker is written, the restore will be completed.
static int restore_apply(struct snapshot_restore *restore, struct error *err)
{
    int r = restore_write_record(restore, RESTORING, err);
    restore->is_committed = r == 0;
    return r ? r : snapshot_restore_finish(&restore->home, err);
}

int snapshot_restore_commit(struct snapshot_restore *restore, struct error *err)
{
    int r = restore->claims ? 0 : snapshot_restore_claim(restore, err);
    if (!r)
        r = restore_check_unchanged(restore, err);
    return r ? r : restore_apply(restore, err);
}

static void restore_release_claims(struct snapshot_restore *restore)
{
    const json_t *files = json_object_get(restore->record, "files");
    for (size_t i = 0; restore->claims && i < json_array_size(files); i++)
        if (restore->claims[i] > 0)
            close(restore->claims[i]);
    free(restore->claims);
    restore->claims = NULL;
}

static int restore_adopt_file(struct snapshot_restore *restore, const char *path,
                              const char *staged, struct error *err)
{
    char copy[PATH_MAX], map[PATH_MAX];
    int r = restore_add_file(restore, path, false, copy, err);
    if (!r)
        r = disk_files_move(staged, copy, err);
    if (!r)
        r = restore_copy_access(&restore->home, path, copy, err);
    if (r || !block_overlay_has_map(path) || block_overlay_map_path(path, map) != 0)
        return r;
    r = restore_add_file(restore, map, false, copy, err);
    if (!r)
        r = restore_write_whole_map(copy, err);
    return r ? r : restore_copy_access(&restore->home, map, copy, err);
}

int snapshot_restore_replace_disk(const struct snapshot_home *home, const char *path,
                                  const char *staged, const struct machine_config *next,
                                  struct error *err)
{
    struct snapshot_restore restore = {.home = *home, .snapshots = snapshots_lock(home, err)};
    if (restore.snapshots < 0)
        return restore.snapshots;
    restore_clear_staging(home);
    restore.record = restore_make_record(NULL, crc32c(0, &next->uuid, sizeof(next->uuid)), next);
    int r = restore.record ? restore_adopt_file(&restore, path, staged, err)
                           : error_set(err, ENOMEM, "out of memory");
    if (!r)
        r = restore_check_space(&restore, err);
    if (!r)
        r = restore_apply(&restore, err);
    snapshot_restore_end(&restore);
    return r;
}

// ---- undoing it ----

// A machine's files and state before its restore.
struct restore_former {
    char snapshot[NAME_LIMIT + 1]; // the snapshot that its disks came from
    size_t count;
    // For each file of the marker: a descriptor with its former contents, -ENOENT if the file
    // didn't exist, or another -errno.
    int fds[2 * MACHINE_DISKS_LIMIT + 1];
};

static void restore_hold_former(const struct snapshot_restore *restore,
                                struct restore_former *former)
{
    char copy[PATH_MAX];
    snapshot_tree_present(restore->snapshots, former->snapshot);
    const json_t *files = json_object_get(restore->record, "files");
    former->count = json_array_size(files);
    for (size_t i = 0; i < former->count; i++) {
        const char *path = snapshot_restore_file_at(restore, i, copy);
        const int fd = restore->claims[i];
        const bool keep_links =
            snapshots_keeps_links(&restore->home, json_array_get(files, i), path);
        former->fds[i] = fd < 0 ? fd : disk_files_hold_contents(fd, copy, path, keep_links);
    }
}

static int restore_stage_former(const struct snapshot_restore *restore,
                                const struct restore_former *former, size_t index,
                                struct error *err)
{
    char copy[PATH_MAX];
    const char *path = snapshot_restore_file_at(restore, index, copy);
    const int fd = former->fds[index];
    if (fd == -ENOENT) {
        // If the restore has added a map to an existing image (the previous entry), stage a map
        // that says the image is complete. Otherwise a crash during the undo could leave the old
        // image with the snapshot's overlay map.
        const struct disk_config *disk = snapshots_find_disk(&restore->before, path);
        bool is_map = index && disk && strcmp(disk->path, path) != 0;
        return is_map && former->fds[index - 1] >= 0 ? restore_write_whole_map(copy, err) : 0;
    }
    int r = fd < 0 ? error_set_errno(err, -fd, "cannot save a copy of '%s'", path)
                   : snapshot_copy_open_file(fd, copy, err);
    return r ? r : restore_copy_access(&restore->home, path, copy, err);
}

// The undo is itself a restore, so after a crash the machine has either all old files or all new
// files.
static int restore_undo(struct snapshot_restore *restore, const struct restore_former *former,
                        struct error *err)
{
    char copy[PATH_MAX];
    int r = 0;
    restore->is_committed = false;
    for (size_t i = 0; i < former->count && !r; i++)
        r = restore_stage_former(restore, former, i, err);
    if (!r)
        r = restore_check_space(restore, err);
    if (r)
        return r;
    if (json_object_set_new(restore->record, "description",
                            machine_config_to_json(&restore->before)) ||
        json_object_set_new(restore->record, "snapshot", json_string(former->snapshot)))
        return error_set(err, ENOMEM, "out of memory");
    r = snapshot_restore_claim(restore, err);
    if (!r)
        r = restore_apply(restore, err);
    for (size_t i = 0; i < former->count && !r; i++)
        if (former->fds[i] == -ENOENT)
            disk_files_delete_staged(snapshot_restore_file_at(restore, i, copy));
    return r;
}

static int restore_give_up(struct snapshot_restore *restore, const struct restore_former *former,
                           struct error *err)
{
    struct error why = {0};
    if (restore_undo(restore, former, &why) != 0 && !restore->is_committed)
        return error_prefix(err,
                            "rollback failed (%s), so the machine now has the snapshot's disks. "
                            "The guest couldn't be resumed",
                            why.message);
    return error_append(err, "The guest couldn't be resumed, so the restore was rolled back");
}

int snapshot_restore_commit_and_launch(struct snapshot_restore *restore,
                                       int (*launch)(void *opaque, struct error *err), void *opaque,
                                       struct error *err)
{
    struct restore_former former;
    int r = snapshot_restore_claim(restore, err);
    if (r)
        return r;
    restore_hold_former(restore, &former);
    r = snapshot_restore_commit(restore, err);
    restore_release_claims(restore);
    if (!r && launch(opaque, err) != 0)
        r = restore_give_up(restore, &former, err);
    for (size_t i = 0; i < former.count; i++)
        cleanup_close(&former.fds[i]);
    return r;
}

void snapshot_restore_end(struct snapshot_restore *restore)
{
    if (!restore->is_committed)
        remove_copies(&restore->home, restore->record);
    if (restore->snapshots >= 0)
        restore_clear_staging(&restore->home);
    restore_release_claims(restore);
    json_decref(restore->record);
    machine_config_free(&restore->before);
    machine_config_free(&restore->continued);
    json_decref(restore->notes);
    janitor_dismiss(&restore->janitor);
    snapshot_tree_unlock(restore->snapshots);
}
