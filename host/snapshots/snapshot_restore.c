// Replaces the files of a machine by those of a snapshot (snapshots.h).
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/confined_path.h"
#include "base/files/directory_names.h"
#include "base/files/replace_file.h"
#include "base/files/sync_directory.h"
#include "base/json_fields.h"
#include "devices/block/block_image.h"
#include "devices/block/block_overlay.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/snapshot_tree.h"
#include "host/snapshots/snapshots_internal.h"
#include "vmm/disks/disk_epoch.h"

#define RESTORING "restoring"
#define NEW       ".restored"

// Returns the disk of a description that has this image or map, or NULL.
static const json_t *snapshots_find_disk(const json_t *description, const char *path)
{
    const json_t *disks = json_object_get(description, "disks");
    for (size_t i = 0; i < json_array_size(disks); i++) {
        const char *image = json_field_text(json_array_get(disks, i), "path");
        size_t length = strlen(image);
        if (strncmp(path, image, length) == 0 &&
            (!path[length] || strcmp(path + length, ".map") == 0))
            return json_array_get(disks, i);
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

// Writes the path of the copy that will replace `place`. In a cluster each attempt has a number of
// its own: a lost host may go on writing to its copy, which must never become the disk.
static bool snapshots_name_copy(const json_t *record, const char *place, char out[PATH_MAX])
{
    unsigned attempt = (unsigned)json_integer_value(json_object_get(record, "attempt"));
    return place && snprintf(out, PATH_MAX, "%s" NEW "%.0u", place, attempt) < PATH_MAX;
}

// Finds the file that a copy replaces. Returns NULL if there is none. The hosts of a cluster have a
// pool at different paths, and its records prove nothing. So there only the machine's description
// names files.
static const char *snapshots_place_of(const struct snapshot_home *home, const json_t *record,
                                      const json_t *file, char out[PATH_MAX])
{
    const json_t *description = json_object_get(record, "description");
    const char *path = snapshot_path_of(file);
    if (!path || !home->config)
        return path;
    if (strcmp(path, json_field_text(description, "firmware_vars")) == 0)
        return home->config->firmware_vars;
    const json_t *then = snapshots_find_disk(description, path);
    const char *image = json_field_text(then, "path");
    for (unsigned i = 0; then && i < home->config->disk_count; i++) {
        const struct disk_config *disk = &home->config->disks[i];
        char id[24];
        snprintf(id, sizeof(id), "disk%u", disk->number);
        if (snapshots_is_plain_file(disk) && strcmp(id, json_field_text(then, "id")) == 0 &&
            strcmp(basename(disk->path), basename(image)) == 0 &&
            snprintf(out, PATH_MAX, "%s%s", disk->path, path + strlen(image)) < PATH_MAX)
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
        const char *place = snapshots_place_of(home, record, json_array_get(files, i), buffer);
        if (place && strcmp(place, path) == 0)
            return true;
    }
    return false;
}

// The copy gets the owner and the mode of the file that it replaces, if there is one.
static int snapshots_copy_access(const char *from_path, const char *to_path)
{
    struct stat st;
    auto_close int from = path_open(from_path, O_PATH | O_CLOEXEC, 0);
    if (from < 0 || fstat(from, &st) != 0)
        return 0;
    auto_close int to = path_open(to_path, O_RDONLY | O_NONBLOCK | O_NOFOLLOW | O_CLOEXEC, 0);
    if (to < 0)
        return to;
    return fchown(to, st.st_uid, st.st_gid) != 0 || fchmod(to, st.st_mode & 07777) != 0 ? -errno
                                                                                        : 0;
}

// Copies a file beside the one that it will replace. Snapshots of memory know their disks by size
// and time (migrate/snapshot/snapshot.h).
static int copy_back(const struct snapshot_restore *restore, const char *name, const json_t *file,
                     const char *place, struct error *err)
{
    char path[PATH_MAX];
    uint64_t changed = (uint64_t)json_integer_value(json_object_get(file, "changed_ns"));
    const struct timespec time = {(time_t)(changed / NSEC_PER_SEC), (long)(changed % NSEC_PER_SEC)};
    if (!snapshots_name_copy(restore->record, place, path))
        return error_set(err, EINVAL, "the snapshot's record is damaged");
    if (restore->home.config)
        snapshot_remove_copies_of(place);
    int r = snapshots_extract(restore->snapshots, name, snapshot_path_of(file), path, &time, err);
    if (!r && (r = snapshots_copy_access(place, path)))
        error_set_errno(err, -r, "copying to '%s'", path);
    return r;
}

static void remove_copies(const struct snapshot_home *home, const json_t *record)
{
    const json_t *files = json_object_get(record, "files");
    for (size_t i = 0; i < json_array_size(files); i++) {
        char path[PATH_MAX], buffer[PATH_MAX];
        const char *place = snapshots_place_of(home, record, json_array_get(files, i), buffer);
        if (snapshots_name_copy(record, place, path))
            path_remove(path);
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
        if (strncmp(entry, prefix, length) == 0 && entry[length] &&
            !entry[length + strspn(entry + length, "0123456789")])
            unlinkat(dir, entry, 0);
    }
}

static int replace_text(char **text, const char *with, struct error *err)
{
    char *copy = with ? strdup(with) : NULL;
    if (with && !copy)
        return error_set(err, ENOMEM, "out of memory");
    free(*text);
    *text = copy;
    return 0;
}

static int take_disk_paths(struct machine_config *config, void *opaque, struct error *err)
{
    const struct machine_config *snapshot = opaque;
    int r = 0;
    for (unsigned i = 0; i < config->disk_count; i++)
        for (unsigned k = 0; k < snapshot->disk_count && !r; k++) {
            const struct disk_config *disk = &snapshot->disks[k];
            if (disk->number != config->disks[i].number)
                continue;
            r = replace_text(&config->disks[i].path, disk->path, err);
            if (!r)
                r = replace_text(&config->disks[i].base, disk->base, err);
        }
    return r;
}

// After a migration to another host and back, the machine's disks have other paths than those of
// the snapshot (host/machines/arrival.h).
static int use_restored_disks(const struct snapshot_home *home, const json_t *record,
                              struct error *err)
{
    const json_t *description = json_object_get(record, "description");
    struct machine_config snapshot, config;
    if (!description || home->config) // the snapshot is of an older version, or of a cluster
        return 0;
    if (machine_config_init(&snapshot) != 0)
        return error_set(err, ENOMEM, "out of memory");
    int r = machine_config_from_json(&snapshot, description, err);
    if (!r && machine_config_init(&config) != 0)
        r = error_set(err, ENOMEM, "out of memory");
    else if (!r) {
        r = saved_machine_edit(home->runtime_dir, home->machine, &config, take_disk_paths,
                               &snapshot, err);
        machine_config_free(&config);
    }
    machine_config_free(&snapshot);
    return r;
}

int snapshot_has_run_since(const struct snapshot_home *home, const json_t *record, uint64_t epoch,
                           struct error *err)
{
    const struct machine_config *config = home->config;
    for (unsigned i = 0; i < config->disk_count; i++) {
        uint64_t last;
        if (!snapshots_replaces(home, record, config->disks[i].path))
            continue;
        int r = disk_epoch_read(config->disks[i].path, &config->uuid, &last, err);
        if (r || last > epoch)
            return r ? r : 1;
    }
    return 0;
}

// A cluster's machine may have started on a host that didn't see the marker, or didn't know it.
// Returns 1 if so, 0 if not, or -errno with a message.
static int snapshots_is_outdated(const struct snapshot_home *home, const json_t *marker,
                                 struct error *err)
{
    if (!home->config)
        return 0;
    for (unsigned i = 0; i < home->config->disk_count; i++)
        if (disk_epoch_find_copy(home->config->disks[i].path, &home->config->uuid))
            return 1; // it has begun a migration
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
        const char *place = snapshots_place_of(home, record, file, buffer);
        if (r || !snapshots_name_copy(record, place, path))
            continue;
        // It may be in place already. If neither is there, their storage is missing.
        int failed = path_rename(path, place);
        if (failed && (failed != -ENOENT || access(place, F_OK) != 0))
            r = error_set_errno(err, -failed, "putting '%s' in its place", path);
        if (!r)
            r = sync_directory_of(place);
    }
    if (!r)
        r = use_restored_disks(home, record, err);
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
    json_auto_t *record = snapshots_read_record(marker, err);
    r = record ? snapshots_is_outdated(home, record, err) : -EINVAL;
    if (r > 0)
        remove_copies(home, record);
    else if (r || (r = snapshots_put_in_place(home, record, err)))
        return r;
    // If the marker came back after a power failure, it would count for the next restore's copies.
    r = path_remove(marker);
    if (!r)
        r = sync_directory_of(marker);
    return r ? error_set_errno(err, -r, "removing '%s'", marker) : 0;
}

// A cluster's machine keeps its description. An overlay without its map would be damaged.
static int snapshots_check_disks(const struct snapshot_restore *restore, const char *name,
                                 struct error *err)
{
    const struct machine_config *config = restore->home.config;
    bool any = false;
    for (unsigned i = 0; i < config->disk_count; i++) {
        const struct disk_config *disk = &config->disks[i];
        char map[PATH_MAX];
        if (!snapshots_replaces(&restore->home, restore->record, disk->path))
            continue;
        any = true;
        if (block_overlay_map_path(disk->path, map) != 0 ||
            snapshot_has_map(disk) != snapshots_replaces(&restore->home, restore->record, map))
            return error_set(err, ESTALE,
                             "disk%u has got or lost its base since the snapshot '%s', so that "
                             "doesn't fit any more",
                             disk->number, name);
    }
    return any ? 0
               : error_set(err, ENOENT, "the snapshot '%s' has none of the machine's disks", name);
}

int snapshot_restore_begin(struct snapshot_restore *restore, const struct snapshot_home *home,
                           const char *name, struct error *err)
{
    char path[PATH_MAX];
    *restore = (struct snapshot_restore){.home = *home, .layers = -1};
    restore->snapshots = snapshots_lock(home, err);
    if (restore->snapshots < 0)
        return restore->snapshots;
    if (!snapshot_is_saved(home, name))
        return snapshots_refuse_unknown(home->machine, name, err);
    restore->layers = snapshot_tree_lock(restore->snapshots, LOCK_SH, err);
    if (restore->layers < 0)
        return restore->layers;
    // Its copies have the same names. While it isn't finished, the machine doesn't run.
    int r = snapshot_restore_finish(home, err);
    if (!r)
        r = snapshot_file_path(home, name, "snapshot.json", path, err);
    restore->record = r ? NULL : snapshots_read_record(path, err);
    if (!restore->record)
        return r ? r : -EINVAL;
    restore->was_running = json_is_true(json_object_get(restore->record, "running"));
    json_object_set_new(restore->record, "snapshot", json_string(name));
    const json_t *files = json_object_get(restore->record, "files");
    uint32_t attempt = 0;
    if (home->config && random_bytes(&attempt, sizeof(attempt)))
        return error_set(err, EIO, "this host gives no random bytes");
    json_object_set_new(restore->record, "attempt", json_integer(home->config ? attempt | 1 : 0));
    r = home->config ? snapshots_check_disks(restore, name, err) : 0;
    for (size_t i = 0; i < json_array_size(files) && !r; i++) {
        const json_t *file = json_array_get(files, i);
        const char *place = snapshots_place_of(home, restore->record, file, path);
        if (!place && home->config) // the machine has lost this disk since
            continue;
        if (place && !home->config)
            r = saved_machine_check_file(home->runtime_dir, home->machine, place, err);
        if (!r)
            r = copy_back(restore, name, file, place, err);
    }
    return r;
}

int snapshot_restore_claim(struct snapshot_restore *restore, struct error *err)
{
    const json_t *files = json_object_get(restore->record, "files");
    restore->claims = calloc(json_array_size(files) + 1, sizeof(*restore->claims));
    if (!restore->claims)
        return error_set(err, ENOMEM, "out of memory");
    for (size_t i = 0; i < json_array_size(files); i++) {
        char buffer[PATH_MAX];
        const char *path =
            snapshots_place_of(&restore->home, restore->record, json_array_get(files, i), buffer);
        int fd = path ? path_open(path, O_RDWR | O_NONBLOCK | O_CLOEXEC, 0) : -ENOENT;
        restore->claims[i] = fd;
        if (fd < 0 && fd != -ENOENT && restore->home.config)
            return error_set_errno(err, -fd, "locking '%s'", path);
        int r = fd < 0 ? 0 : block_image_claim(fd, path, false, err);
        if (r)
            return r == -EAGAIN ? -(err->code = EBUSY) : r;
    }
    return 0;
}

int snapshot_restore_commit(struct snapshot_restore *restore, struct error *err)
{
    char directory[PATH_MAX];
    int r = restore->claims ? 0 : snapshot_restore_claim(restore, err);
    if (!r)
        r = snapshots_path(&restore->home, NULL, directory, err);
    if (r)
        return r;
    auto_close int dir = path_open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC, 0);
    if (dir < 0)
        return error_set_errno(err, -dir, "'%s'", directory);
    // From here on, the restore will be completed.
    auto_free char *text = json_dumps(restore->record, JSON_INDENT(2));
    r = text ? replace_file(dir, RESTORING, text, 0600) : -ENOMEM;
    restore->is_committed = r == 0;
    return r ? error_set_errno(err, -r, "restoring '%s'", restore->home.machine)
             : snapshot_restore_finish(&restore->home, err);
}

void snapshot_restore_end(struct snapshot_restore *restore)
{
    json_t *files = json_object_get(restore->record, "files");
    if (!restore->is_committed)
        remove_copies(&restore->home, restore->record);
    for (size_t i = 0; restore->claims && i < json_array_size(files); i++)
        if (restore->claims[i] > 0)
            close(restore->claims[i]);
    free(restore->claims);
    json_decref(restore->record);
    snapshot_tree_unlock(restore->layers);
    snapshot_tree_unlock(restore->snapshots);
}
