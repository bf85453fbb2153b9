// Renaming the machine's data directory is the commit point. The steps before it are harmless under
// the old name, and the machine works under its new name without the steps after it.
#include "host/rename/machine_rename.h"

#include <fcntl.h>
#include <string.h>
#include <sys/file.h>

#include "base/cleanup.h"
#include "base/files/directory_names.h"
#include "base/files/replace_file.h"
#include "base/files/whole_file.h"
#include "base/json_fields.h"
#include "base/retry.h"
#include "host/backups/backup_schedules.h"
#include "host/disks/disk_files.h"
#include "host/disks/relocation.h"
#include "host/machines/incoming_check.h"
#include "host/machines/login.h"
#include "host/machines/removal_proof.h"
#include "host/machines/restart_lock.h"
#include "host/machines/saved_machine.h"
#include "host/machines/supervisor.h"
#include "host/snapshots/snapshots.h"
#include "vmm/config/machine_macs.h"

struct renaming {
    const struct runtime_dir *dir; // NULL for an old copy
    const char *runtime_dir, *from, *to;
    char root[PATH_MAX], old_path[PATH_MAX], new_path[PATH_MAX];
    // The logs have this hidden name during the commit, so that `ferry ps` never lists two
    // machines.
    char logs[UUID_TEXT_SIZE + 8];
    bool is_committed;
};

static int rename_logs(const struct renaming *n, const char *from, const char *to,
                       struct error *err)
{
    return n->dir ? runtime_dir_rename(n->dir, from, to, err) : 0;
}

// ---- after the commit ----

// The image store knows an image's users by the paths of their "image-DIGEST" links. Errors are
// ignored because the inventory also protects the images.
static void rename_register_images(const char *directory)
{
    auto_free char **files = directory_names(AT_FDCWD, directory);
    for (char **file = files; file && *file; file++) {
        struct image_store store;
        struct image image;
        if (strncmp(*file, "image-", 6) != 0 || image_store_open(&store, NULL, NULL) != 0)
            continue;
        if (image_store_find(&store, *file + 6, &image, &(struct error){0}) == 0) {
            image_store_use(&store, &image, directory, NULL);
            image_release(&image);
        }
        image_store_close(&store);
    }
}

// Reading the configuration has already applied the new name, so it only needs to be saved.
static int rename_update_login(struct machine_config *config, void *directory, struct error *err)
{
    return login_follow_name(config, directory, err);
}

// Every step is repeatable.
static int rename_finish(const struct renaming *n, const char *from, const char *to,
                         char *directory, struct error *err)
{
    char marker[PATH_MAX + sizeof(RENAME_MARKER)];
    auto_config struct machine_config config = {0};
    int r = rename_logs(n, n->logs, to, err);
    if (!r)
        r = saved_machine_edit(n->runtime_dir, to, &config, rename_update_login, directory, err);
    if (!r && !saved_machine_has_directory(n->runtime_dir, from))
        r = backup_schedules_drop(n->runtime_dir, from, err);
    if (r < 0)
        return r;
    r = removal_proof_rename(n->runtime_dir, &config, from);
    if (r)
        return error_set_errno(err, -r, "cannot update the backup records");
    rename_register_images(directory);
    snprintf(marker, sizeof(marker), "%s/" RENAME_MARKER, directory);
    return unlink(marker) == 0 ? 0 : error_set_errno(err, errno, "cannot remove '%s'", marker);
}

// ---- the commit ----

// *lock keeps `ferry backup schedule run` from dropping the copies, which have no machine yet.
static int rename_copy_schedules(const struct renaming *n, int *lock, struct error *err)
{
    json_auto_t *schedules = NULL;
    int r = backup_schedules_read(n->runtime_dir, &schedules, err);
    if (r || !json_list_find(schedules, "machine", n->from))
        return r;
    *lock = backup_schedules_lock_run(n->runtime_dir, err);
    r = *lock < 0 ? *lock : 0;
    for (json_t *each; !r && (each = json_list_find(schedules, "machine", n->from));) {
        if (json_object_set_new(each, "machine", json_string(n->to)) != 0)
            return error_set(err, ENOMEM, "out of memory");
        r = backup_schedules_change(n->runtime_dir, n->to, json_field_text(each, "location"), each,
                                    false, err);
    }
    return r;
}

static int rename_move_directory(struct renaming *n, int directory, struct error *err)
{
    char marker[2 * NAME_LIMIT + 2];
    auto_close int schedules = -1;
    snprintf(marker, sizeof(marker), "%s %s", n->from, n->to);
    int r = machine_macs_retire(n->from) ?: replace_file(directory, RENAME_MARKER, marker, 0600);
    if (r)
        return error_set_errno(err, -r, "cannot write to the data directory");
    r = rename_copy_schedules(n, &schedules, err);
    if (!r)
        r = rename_logs(n, n->from, n->logs, err);
    if (!r)
        r = disk_files_move(n->old_path, n->new_path, err);
    n->is_committed = !r || !saved_machine_has_directory(n->runtime_dir, n->from);
    if (n->is_committed)
        return r;
    rename_logs(n, n->logs, n->from, NULL);
    if (schedules >= 0)
        backup_schedules_drop(n->runtime_dir, n->to, &(struct error){0});
    unlinkat(directory, RENAME_MARKER, 0);
    return r;
}

// A qcow2 file's header contains the path of its backing file, which ferry doesn't rewrite.
static int rename_check_backing(const struct inventory_machine *machine, struct error *err)
{
    for (size_t i = 0; i < machine->disk_count; i++) {
        const struct disk_config files = inventory_files_of(&machine->disks[i]);
        for (unsigned k = 0; k < DISK_BACKING_LIMIT && files.backing[k]; k++)
            if (inventory_is_inside(machine, files.backing[k]))
                return error_set(err, EBUSY, "'%s' depends on the backing file at '%s'", files.path,
                                 files.backing[k]);
    }
    return 0;
}

static int rename_commit(struct renaming *n, struct error *err)
{
    auto_close int directory = open(n->old_path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (directory < 0)
        return error_set_errno(err, errno, "cannot open '%s'", n->old_path);
    auto_close int snapshots = openat(directory, "snapshots", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (snapshots >= 0 && flock(snapshots, LOCK_EX | LOCK_NB) != 0 && errno == EWOULDBLOCK)
        return error_set(err, EBUSY, "another command is using its snapshots. Try again later");
    flock(directory, LOCK_EX); // waits for commands that are reading or merging snapshots
    auto_inventory struct inventory inventory = {0};
    int r = inventory_open(&inventory, n->root, NULL, INVENTORY_LOCK | INVENTORY_EVERYTHING, err);
    if (r)
        return r;
    if (inventory_find_machine(&inventory, n->to) ||
        (n->dir && runtime_dir_is_alive(n->dir, n->to) != -ENOENT))
        return error_set(err, EEXIST, "machine '%s' already exists. Choose another name", n->to);
    const struct inventory_machine *machine = inventory_find_machine(&inventory, n->from);
    if (!machine || machine->damage.code)
        return error_set(err, EIO, "%s", machine ? machine->damage.message : "it was removed");
    r = inventory_check_independent(&inventory, machine, err) ?: rename_check_backing(machine, err);
    if (!r) // version 0.4.0 didn't record the machine's name in disks.json
        r = inventory_save(&inventory, machine, err);
    return r ? r : rename_move_directory(n, directory, err);
}

// ---- before the commit ----

// The caller holds the lock of the migration record, which keeps the machine stopped.
static int rename_stopped(struct renaming *n, struct error *err)
{
    char earlier[NAME_LIMIT + 1], path[PATH_MAX + 32];
    struct whole_file configuration;
    int r =
        n->dir ? saved_machine_check_current(n->runtime_dir, n->from, err)
               : incoming_check_return(n->from, saved_migration_read(n->runtime_dir, n->from), err);
    if (!r) // an earlier rename may have been interrupted, before or after its commit
        r = relocation_find_rename(n->root, n->from, earlier)
                ? rename_finish(n, earlier, n->from, n->old_path, err)
                : rename_logs(n, n->logs, n->from, err);
    snprintf(path, sizeof(path), "%s/description.json", n->old_path);
    if (!r) // writes nothing, but locks out `ferry set`
        r = whole_file_open(&configuration, path, err);
    if (r)
        return r;
    r = rename_commit(n, err);
    whole_file_end(&configuration, -ECANCELED, NULL);
    return r;
}

static int rename_perform(struct renaming *n, struct error *err)
{
    char earlier[NAME_LIMIT + 1], uuid[UUID_TEXT_SIZE];
    auto_config struct machine_config config = {0};
    n->is_committed = !saved_machine_has_directory(n->runtime_dir, n->from) &&
                      relocation_find_rename(n->root, n->to, earlier) &&
                      strcmp(earlier, n->from) == 0;
    const char *name = n->is_committed ? n->to : n->from;
    __attribute__((unused)) auto_close int restart = restart_lock_take(n->runtime_dir, name);
    if (n->dir && (runtime_dir_may_run(n->dir, name) ||
                   supervisor_is_restarting(n->dir, n->runtime_dir, name)))
        return error_set(err, EBUSY, "the machine is running. Stop it first: ferry stop %s", name);
    int r = saved_machine_read(n->runtime_dir, name, &config, err);
    if (!r)
        r = snapshot_restore_recover(SNAPSHOTS_OF(n->runtime_dir, name), err);
    if (r)
        return r;
    snprintf(n->logs, sizeof(n->logs), ".logs-%s", uuid_format(&config.uuid, uuid));
    auto_close int record = saved_migration_open(n->runtime_dir, name, false, err);
    if (record < 0)
        return record;
    r = n->is_committed ? 0 : rename_stopped(n, err);
    return r ? r : rename_finish(n, n->from, n->to, n->new_path, err);
}

int machine_rename(const struct runtime_dir *dir, const char *runtime_dir, const char *from,
                   const char *to, struct error *err)
{
    struct renaming n = {.dir = dir, .runtime_dir = runtime_dir, .from = from, .to = to};
    int r = saved_machine_root(runtime_dir, n.root, err);
    if (!r)
        r = saved_machine_path(runtime_dir, from, NULL, n.old_path, err);
    if (!r)
        r = saved_machine_path(runtime_dir, to, NULL, n.new_path, err);
    if (!r)
        r = rename_perform(&n, err);
    if (r && n.is_committed)
        return error_prefix(
            err,
            "the machine was renamed to '%s', but cleanup failed (retry with `ferry rename %s %s`)",
            to, from, to);
    return r ? error_prefix(err, "cannot rename '%s'", from) : 0;
}

// The processes of the previous migration may hold their locks for a moment longer.
int machine_rename_old_copy(const char *runtime_dir, const char *from, const char *to,
                            struct error *err)
{
    enum { LIMIT_MS = 5000, PAUSE_MS = 50 };
    struct retry retry = retry_begin(LIMIT_MS, PAUSE_MS);
    int r;
    while ((r = machine_rename(NULL, runtime_dir, from, to, err)) == -EBUSY && retry_pause(&retry))
        *err = (struct error){0};
    return r;
}
