// The file moves first, and then the records follow. After a crash in between, the same command
// finds a file that was moved already.
#include "host/snapshots/disk_move.h"

#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/text/shell.h"
#include "devices/block/block_image.h"
#include "devices/block/block_overlay.h"
#include "host/disks/disk_files.h"
#include "host/machines/host_path.h"
#include "host/machines/machine_files.h"
#include "host/machines/saved_machine.h"
#include "host/machines/saved_memory.h"
#include "host/pools/pools.h"
#include "host/snapshots/disk_export.h"
#include "host/snapshots/snapshot_layers.h"
#include "vmm/disks/disk_epoch.h"
#include "vmm/qcow2/backing_record.h"
#include "vmm/runtime_dir.h"

struct move {
    const char *runtime_dir;
    const struct inventory *inventory;
    struct inventory_machine *machine;
    struct inventory_disk *disk;
    const char *to;
    bool is_there;  // the file is already at `to`, usually because the user moved it
    bool is_copied; // to another file system
};

// ---- checks ----

// A path that ends with a slash must be a directory.
static int disk_move_resolve(const char *to, const char *runtime_dir, const char *machine,
                             char resolved[PATH_MAX], struct error *err)
{
    const int r = host_path_resolve_for(to, runtime_dir, machine, resolved, err);
    if (!r && !*basename(to) && access(to, F_OK) != 0)
        return error_set_errno(err, errno, "cannot access directory '%s'", to);
    return r;
}

// `to` is resolved.
static int disk_move_choose_path(const char *from, const char *to, char path[PATH_MAX],
                                 struct error *err)
{
    struct stat st;
    const bool is_directory = stat(to, &st) == 0 && S_ISDIR(st.st_mode);
    auto_free char *given = strndup(to, is_directory ? strlen(to) : (size_t)(basename(to) - to));
    if (!given || access(given, F_OK) != 0)
        return error_set_errno(err, errno, "cannot access the parent directory of '%s'", to);
    if (snprintf(path, PATH_MAX, "%s%s%s", to, is_directory && to[1] ? "/" : "",
                 is_directory ? basename(from) : "") >= PATH_MAX)
        return error_set_errno(err, ENAMETOOLONG, "cannot move the disk to '%s'", to);
    json_auto_t *utf8 = json_string(path);
    return utf8 ? 0 : error_set(err, EINVAL, "'%s' isn't valid UTF-8", path);
}

static int disk_move_check_not_runtime(const struct move *move, const char *directory,
                                       struct error *err)
{
    struct runtime_dir runtime;
    int r = runtime_dir_open(&runtime, move->runtime_dir, err);
    if (r)
        return r;
    if (inventory_is_inside(&(struct inventory_machine){.directory = runtime.path}, directory))
        r = error_set(err, EINVAL,
                      "cannot move the disk to '%s': files there are deleted automatically",
                      runtime.path);
    runtime_dir_close(&runtime);
    return r;
}

static int disk_move_check_target(const struct move *move, struct error *err)
{
    const struct inventory_machine all = {.directory = move->inventory->root};
    auto_free char *directory = strndup(move->to, (size_t)(basename(move->to) - move->to));
    if (!directory || inventory_is_inside(&all, directory) ||
        inventory_is_same_file(all.directory, directory))
        return error_set(err, EINVAL, "'%s' is managed by ferry. Choose another location",
                         all.directory);
    if (disk_move_check_not_runtime(move, directory, err) != 0)
        return -err->code;
    for (size_t m = 0; m < move->inventory->machine_count; m++) {
        const struct inventory_machine *machine = &move->inventory->machines[m];
        const struct inventory_disk *other = inventory_find_file(machine, move->to);
        if (other && other != move->disk && !other->is_forgotten &&
            (other->number >= 0 || !other->is_missing) && !inventory_may_be_replaced(other))
            return error_set(err, EEXIST,
                             "'%s' is already a disk on machine '%s' (see `ferry disk ls`)",
                             move->to, machine->name);
    }
    return 0;
}

// Nothing else may rely on the former path.
static int disk_move_check_users(const struct move *move, struct error *err)
{
    const char *from = move->disk->path;
    struct qcow2_header header;
    char backing[PATH_MAX];
    if (disk_epoch_exists(from) || (move->is_there && disk_epoch_exists(move->to)))
        return error_set(err, EPERM, "the file belongs to a cluster-managed machine");
    if (move->is_there && !move->disk->read_only && !inventory_is_same_file(move->to, from))
        return inventory_check_not_base(move->inventory, move->to, err)
                   ? error_prefix(err, "cannot use the destination as a writable disk")
                   : 0;
    if (move->is_there)
        return 0;
    for (size_t i = 0; i < move->machine->disk_count; i++)
        if (inventory_is_overlay_of(&move->machine->disks[i], from))
            return error_set(err, EBUSY, "cannot move the disk: '%s' uses '%s' as its backing file",
                             move->machine->disks[i].path, from);
    if (move->disk->backing && qcow2_chain_peek(from, &header, backing, err) == 0 &&
        *header.backing && *header.backing != '/' &&
        (basename(from) - from != basename(move->to) - move->to ||
         strncmp(from, move->to, (size_t)(basename(from) - from)) != 0))
        return error_set(err, EINVAL,
                         "'%s' uses a relative path to its backing file. Make it absolute first: "
                         "qemu-img rebase -u -b %s -F FORMAT %s",
                         from, shell_plain_or(backing, "BACKING"), shell_plain_or(from, "DISK"));
    return inventory_check_unneeded(move->inventory, from, move->machine, err);
}

static int disk_move_check(struct move *move, struct error *err)
{
    const struct inventory_disk *disk = move->disk;
    struct stat st;
    if (disk->path[0] != '/' ||
        (disk->state != DISK_STATE_CURRENT && disk->state != DISK_STATE_DETACHED))
        return error_set(err, EINVAL,
                         "cannot move '%s': only current or detached disk files that belong to a "
                         "local machine can be moved",
                         disk->path);
    if (strcmp(disk->path, move->to) == 0)
        return error_set(err, EEXIST, "the disk is already at '%s'", move->to);
    if ((!disk->is_missing && inventory_check_storage(disk, err) != 0) ||
        inventory_check_mounted(move->inventory->root, move->to, err) != 0 ||
        pool_check_mounted(move->to, err) != 0 || disk_move_check_target(move, err) != 0)
        return -err->code;
    move->is_there = lstat(move->to, &st) == 0;
    if (move->is_there && !disk->is_missing && !inventory_is_same_file(move->to, disk->path))
        return error_set(err, EEXIST,
                         "'%s' already exists. An existing file can only be used if the original "
                         "disk ('%s') is missing. Choose another path",
                         move->to, disk->path);
    if (!move->is_there && (lstat(disk->path, &st) != 0 || !S_ISREG(st.st_mode)))
        return error_set(err, EINVAL,
                         "'%s' is missing or not a regular file. Move the disk manually, then "
                         "rerun this command with its new path",
                         disk->path);
    // A disk doesn't start beside a file that has the name of its map.
    char map[PATH_MAX];
    if (block_overlay_map_path(move->to, map) == 0 && lstat(map, &st) == 0 &&
        !block_overlay_has_map(move->to))
        return error_set(err, EEXIST,
                         "'%s' would be mistaken for the disk's metadata file. Choose another path",
                         map);
    return disk_move_check_users(move, err);
}

// ---- the file ----

static int disk_move_write_copy(void *opaque, int raw, struct error *err)
{
    const char *path = opaque;
    auto_layers struct snapshot_layers whole = {0};
    auto_close int from = path_open(path, O_RDONLY | O_NOFOLLOW | O_CLOEXEC, 0);
    if (from < 0)
        return error_set_errno(err, -from, "cannot copy '%s'", path);
    int r = block_reader_add(&whole.reader, fcntl(from, F_DUPFD_CLOEXEC, 0), -1, path, err);
    if (!r)
        r = snapshot_layers_extract(&whole, raw, err);
    if (r)
        return r;
    r = disk_files_give_access(from, raw);
    if (r == -EPERM || r == -ENOTSUP) // as with mv: exFAT, for example, has no owners
        return 0;
    return r ? error_set_errno(err, -r, "cannot copy ownership and permissions from '%s'", path)
             : 0;
}

static int disk_move_copy(const char *from, const char *to, struct error *err)
{
    return disk_export_as("", disk_move_write_copy, (void *)from, to, err);
}

// Copying the disk would erase the evidence of a rebase, so update the record first.
static int disk_move_copy_backing_record(const struct move *move, struct error *err)
{
    const struct disk_config disk = inventory_files_of(move->disk);
    char from[PATH_MAX], to[PATH_MAX];
    if (access(backing_record_path(disk.path, from), F_OK) != 0)
        return 0;
    if (backing_record_check_disk(&disk, BACKING_UPDATE, err) != 0)
        return -err->code;
    return access(backing_record_path(move->to, to), F_OK) == 0 ? 0 : disk_move_copy(from, to, err);
}

// An overlay is never without its map: that is copied first, and its original is deleted last.
static int disk_move_file(struct move *move, struct error *err)
{
    const char *from = move->disk->path;
    char map[PATH_MAX], new_map[PATH_MAX];
    if (block_overlay_map_path(from, map) || block_overlay_map_path(move->to, new_map))
        return error_set_errno(err, ENAMETOOLONG, "cannot move the disk to '%s'", move->to);
    // A crash can leave a map or a backing record without its image.
    if (!move->is_there)
        disk_files_delete_moved(move->to, false, NULL);
    const bool needs_map =
        block_overlay_has_map(from) && !(move->is_there && block_overlay_has_map(move->to));
    int r =
        needs_map ? disk_move_copy(map, new_map, err) : disk_move_copy_backing_record(move, err);
    if (r)
        return r;
    if (!move->is_there)
        r = disk_files_move(from, move->to, err);
    move->is_copied = r == -EXDEV;
    if (move->is_copied)
        r = disk_move_copy(from, move->to, err);
    if (r && needs_map)
        disk_files_delete_map(move->to);
    if (r)
        backing_record_delete(move->to);
    return r;
}

// The user may have named the wrong file.
static int disk_move_check_moved(const struct move *move, struct error *err)
{
    auto_chain struct qcow2_chain chain = {0};
    struct disk_config disk = inventory_files_of(move->disk);
    struct block_files files;
    disk.path = (char *)move->to;
    if (disk.is_qcow2)
        return qcow2_chain_open(&chain, &disk, false, err);
    if (!inventory_needs_base(disk.path, disk.base))
        disk.base = NULL;
    int r = machine_files_open_disk(&disk, false, &files, err);
    if (!r)
        block_files_close(&files);
    return r;
}

// ---- the records ----

static int disk_move_edit(struct machine_config *config, void *opaque, struct error *err)
{
    const struct move *move = opaque;
    int r = 0;
    // A read-only file can be attached twice.
    for (struct disk_config *disk;
         !r && (disk = machine_config_find_path(config, move->disk->path));) {
        if (!disk_identity_is_set(&disk->identity))
            disk->identity = move->disk->identity;
        disk->identity.needs_consent = move->disk->identity.needs_consent;
        r = machine_config_set_text(&disk->path, move->to, err);
    }
    return r;
}

static int disk_move_record(const struct move *move, struct error *err)
{
    auto_config struct machine_config config = {0};
    char root[PATH_MAX];
    int r = saved_machine_root(move->runtime_dir, root, err);
    if (!r && move->disk->number >= 0)
        r = saved_machine_edit(move->runtime_dir, move->machine->name, &config, disk_move_edit,
                               (void *)move, err);
    return r ? r : inventory_note_move(root, move->machine->name, move->disk, move->to, err);
}

// Puts the file back unless a record has its new path. Returns whether it is back.
static bool disk_move_undo(const struct move *move)
{
    auto_inventory struct inventory inventory = {0};
    const char *name = move->machine->name;
    if (move->is_there || saved_machine_inventory(move->runtime_dir, name, 0, &inventory, NULL) ||
        inventory_find_file(inventory_find_machine(&inventory, name), move->to))
        return false;
    return (move->is_copied || disk_files_move(move->to, move->disk->path, NULL) == 0) &&
           disk_files_delete_moved(move->to, move->is_copied, NULL) == 0;
}

// Deletes the copied original if that frees space for the records, and returns whether it did.
// Detached disks are skipped, because the inventory drops one whose file is missing.
static bool disk_move_free_space(struct move *move, int *original)
{
    struct stat file, directory;
    if (move->disk->number < 0 || fstat(*original, &file) != 0 ||
        stat(move->machine->directory, &directory) != 0 || file.st_dev != directory.st_dev ||
        file.st_nlink > 1 || !file.st_blocks)
        return false;
    move->is_there = true; // from here on, the copy must survive every failure
    move->is_copied = false;
    const int r = disk_files_delete_moved(move->disk->path, true, NULL);
    close(*original); // an open file keeps its blocks
    *original = -1;
    return r == 0;
}

static int disk_move_locked(struct move *move, struct error *err)
{
    const struct snapshot_home *home = SNAPSHOTS_OF(move->runtime_dir, move->machine->name);
    struct inventory_disk *disk = move->disk;
    const struct block_file_config access = {.read_only = disk->read_only};
    int r = disk_move_check(move, err);
    auto_close int fd =
        r ? r : block_image_open(move->is_there ? move->to : disk->path, &access, err);
    r = fd < 0 ? fd : block_image_claim(fd, disk->path, disk->read_only, err);
    if (!r && !disk_identity_is_set(&disk->identity))
        r = disk_identity_create(&disk->identity, err);
    disk->identity.needs_consent |= disk->made_by_ferry;
    if (!r)
        r = snapshot_identify_disk(home, disk->path, &disk->identity, NULL, err);
    const bool had_map = block_overlay_has_map(move->to);
    if (r)
        return r;
    r = disk_move_file(move, err);
    if (r)
        return r;
    r = move->is_there ? disk_move_check_moved(move, err) : 0;
    if (r && !had_map)
        disk_files_delete_map(move->to);
    if (r)
        return r;
    r = disk_move_record(move, err);
    if ((r == -ENOSPC || r == -EDQUOT) && move->is_copied && disk_move_free_space(move, &fd))
        r = disk_move_record(move, err);
    if (r && disk_move_undo(move))
        return error_prefix(err, "cannot move the disk");
    if (r || snapshot_identify_disk(home, disk->path, &disk->identity, move->to, err) != 0)
        return error_set(err, err->code,
                         "moved the disk to '%s' but couldn't update its metadata: %s. If `ferry "
                         "disk ls` still shows the old path, rerun the command",
                         move->to, err->message);
    return disk_files_delete_moved(disk->path, move->is_copied, err);
}

static int disk_move_find(const char *runtime_dir, const char *reference,
                          struct inventory *inventory, struct move *move, struct error *err)
{
    inventory_close(inventory);
    return saved_machine_inventory(runtime_dir, NULL, INVENTORY_EVERYTHING, inventory, err)
               ?: inventory_find(inventory, reference, &move->machine, &move->disk, err);
}

int disk_move(const char *runtime_dir, const char *reference, const char *to, char path[PATH_MAX],
              struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    struct move move = {.runtime_dir = runtime_dir, .inventory = &inventory, .to = path};
    char name[NAME_LIMIT + 1], target[PATH_MAX];
    int r = disk_move_find(runtime_dir, reference, &inventory, &move, err);
    if (r)
        return r;
    snprintf(name, sizeof(name), "%s", move.machine->name);
    // This lock keeps the machine stopped.
    auto_close int record = saved_migration_open(runtime_dir, name, false, err);
    r = machine_location_require(runtime_dir, name, NEED_CHANGE, err);
    if (r)
        return r;
    if (record == -EBUSY)
        return error_set(err, EBUSY, "'%s' is in use. Stop it first: ferry stop %s", name, name);
    r = record < 0 ? record : snapshot_restore_finish(SNAPSHOTS_OF(runtime_dir, name), err);
    if (!r)
        r = saved_memory_admit_disk_change(runtime_dir, name, err);
    if (!r)
        r = disk_move_find(runtime_dir, reference, &inventory, &move, err);
    if (!r && strcmp(name, move.machine->name) != 0)
        r = error_set(err, EBUSY, "'%s' was just modified by another command. Try again",
                      reference);
    if (!r)
        r = disk_move_resolve(to, runtime_dir, name, target, err);
    if (!r)
        r = disk_move_choose_path(move.disk->path, target, path, err);
    return r ? r : disk_move_locked(&move, err);
}
