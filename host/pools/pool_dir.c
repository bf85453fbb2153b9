// Pools that are directories. A volume is a sparse file. VOLUME.machine-UUID beside it says for
// which machine it was made.
#include <fcntl.h>
#include <fnmatch.h>
#include <mntent.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/directory_names.h"
#include "base/files/free_space.h"
#include "base/files/sync_directory.h"
#include "devices/block/block_map.h"
#include "devices/block/block_overlay.h"
#include "host/disks/disk_files_managed.h"
#include "host/pools/incoming_volumes.h"
#include "host/pools/pools.h"
#include "host/pools/volumes.h"
#include "vmm/config/machine_config.h"
#include "vmm/disks/disk_epoch.h"

// The facts for a volume that ferry has made for a machine which the user has deleted.
static const struct disk_facts of_deleted_machine = {.made_by_ferry = true, .is_requested = true};

static int pool_dir_find(const char *where, char path[PATH_MAX], struct error *err)
{
    size_t length = strlen(where);
    while (length > 1 && where[length - 1] == '/')
        length--;
    if (*where != '/')
        return error_set(err, EINVAL, "invalid directory '%s': expected an absolute path", where);
    return (size_t)snprintf(path, PATH_MAX, "%.*s", (int)length, where) < PATH_MAX
               ? 0
               : error_set(err, ENAMETOOLONG, "path '%s' is too long", where);
}

// Makes an empty file, unless it exists. Returns 0 or -errno.
static int touch(int directory, const char *name)
{
    auto_close int fd = openat(directory, name, O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600);
    if (fd < 0)
        return -errno;
    return 0;
}

// Create the marker file first, so that a crash can't leave a volume that belongs to no machine. A
// volume is never made smaller, so it doesn't matter which of two hosts makes it.
static int pool_dir_make(int directory, const char *volume, uint64_t size,
                         const struct uuid *machine)
{
    char mark[NAME_MAX + 1] = "", text[UUID_TEXT_SIZE];
    struct stat st;
    if (machine && snprintf(mark, sizeof(mark), "%s" POOL_VOLUME_INFIX "%s", volume,
                            uuid_format(machine, text)) >= (int)sizeof(mark))
        return -ENAMETOOLONG;
    bool is_new = fstatat(directory, volume, &st, AT_SYMLINK_NOFOLLOW) != 0;
    int r = is_new && machine ? touch(directory, mark) : 0;
    if (r)
        return r;
    int fd = openat(directory, volume, O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600);
    if (fd < 0)
        return -errno;
    if (fstat(fd, &st) != 0 || ((uint64_t)st.st_size < size && ftruncate(fd, (off_t)size) != 0) ||
        fsync(fd) != 0)
        r = -errno;
    close(fd);
    return r || fsync(directory) == 0 ? r : -errno;
}

// Resolves the symbolic links in `path`, as far as it exists. Below an empty mount point, the rest
// is missing, also in the target of a link. Returns false if nothing can be resolved.
static bool pool_dir_resolve(const char *path, char resolved[PATH_MAX])
{
    enum { LINKS_LIMIT = 40 };
    char rest[PATH_MAX], target[PATH_MAX];
    snprintf(rest, sizeof(rest), "%s", path);
    for (unsigned links = 0; !realpath(rest, resolved);) {
        const ssize_t length = links++ < LINKS_LIMIT ? readlink(rest, target, PATH_MAX - 1) : -1;
        char *slash = strrchr(rest, '/');
        if (!slash)
            return false;
        if (length <= 0) {
            *slash = 0;
            continue;
        }
        target[length] = 0;
        char *name = target[0] == '/' ? rest : slash + 1;
        if (snprintf(name, PATH_MAX - (size_t)(name - rest), "%s", target) >=
            PATH_MAX - (name - rest))
            return false;
    }
    return true;
}

// Whether the entry of the fstab is for a file system that should hold `path`, but isn't mounted.
static bool pool_dir_misses_mount(const struct mntent *entry, const char *path)
{
    struct statx st;
    size_t length = strlen(entry->mnt_dir);
    while (length && entry->mnt_dir[length - 1] == '/')
        length--;
    if (!length || strncmp(path, entry->mnt_dir, length) != 0 ||
        (path[length] && path[length] != '/') || hasmntopt(entry, "noauto"))
        return false;
    return statx(AT_FDCWD, entry->mnt_dir, 0, 0, &st) == 0 &&
           (st.stx_attributes_mask & STATX_ATTR_MOUNT_ROOT) &&
           !(st.stx_attributes & STATX_ATTR_MOUNT_ROOT);
}

int pool_check_mounted(const char *path, struct error *err)
{
    char line[2 * PATH_MAX], resolved[PATH_MAX];
    struct mntent entry;
    const bool is_resolved = pool_dir_resolve(path, resolved);
    int r = 0;
    FILE *table = setmntent("/etc/fstab", "r");
    if (!table)
        return 0;
    while (!r && getmntent_r(table, &entry, line, sizeof(line)))
        if (pool_dir_misses_mount(&entry, path) ||
            (is_resolved && pool_dir_misses_mount(&entry, resolved)))
            r = error_set(err, ENODEV,
                          "'%s' is listed in /etc/fstab but isn't mounted. Mount it first",
                          entry.mnt_dir);
    endmntent(table);
    return r;
}

// The directory can be one that an operator has named. With "/.", path_open() also refuses a
// private directory itself.
static int pool_dir_open_pool(const struct pool *pool, struct error *err)
{
    char path[PATH_MAX + 2];
    int r = pool_check_mounted(pool->path, err);
    if (r)
        return r;
    snprintf(path, sizeof(path), "%s/.", pool->path);
    int fd = path_open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC, 0);
    return fd < 0 ? error_set_errno(err, -fd, "cannot open pool directory '%s'", pool->path) : fd;
}

static int pool_dir_create(const struct pool *pool, const char *volume, uint64_t size,
                           const struct uuid *machine, struct error *err)
{
    auto_close int directory = pool_dir_open_pool(pool, err);
    if (directory < 0)
        return directory;
    int r = size > INT64_MAX ? -EFBIG : pool_dir_make(directory, volume, size, machine);
    return r ? error_set_errno(err, -r, "cannot create disk '%s/%s'", pool->path, volume) : 0;
}

static bool pool_dir_has(const char *path, const char *suffix)
{
    char name[PATH_MAX];
    struct stat st;
    return snprintf(name, sizeof(name), "%s%s", path, suffix) < (int)sizeof(name) &&
           lstat(name, &st) == 0;
}

int pool_check_not_base(const char *path, bool only_claimed, struct error *err)
{
    const struct file_stamp own = file_stamp_read(path);
    auto_free char *pool = strndup(path, pool_storage_length(path));
    auto_free char **names = pool && own.size ? directory_names(AT_FDCWD, pool) : NULL;
    for (char **name = names; name && *name; name++) {
        const char *suffix = strrchr(*name, '.');
        char overlay[PATH_MAX];
        struct block_map_header map;
        if (!suffix || strcmp(suffix, ".map") != 0)
            continue;
        snprintf(overlay, sizeof(overlay), "%s/%.*s", pool, (int)(suffix - *name), *name);
        if (block_overlay_read_map(overlay, &map, NULL) != 0 || map.kind != BLOCK_MAP_OVERLAY ||
            map.base_digest.stamp.inode != own.inode ||
            map.base_digest.stamp.mtime_ns != own.mtime_ns || access(overlay, F_OK) != 0)
            continue;
        struct disk_evidence found;
        disk_epoch_examine(overlay, &found);
        if (!only_claimed ||
            (found.status != DISK_EVIDENCE_UNCLAIMED && found.copy != DISK_COPY_OLD))
            return error_set(
                err, EBUSY,
                "disk '%s' must be kept intact because it's the backing file for '%s'. "
                "If you no longer need '%s', delete it first",
                basename(path), basename(overlay), basename(overlay));
    }
    return 0;
}

int pool_delete_volume(const char *path, const struct uuid *machine, const struct disk_facts *facts,
                       struct error *err)
{
    char mark[sizeof(POOL_VOLUME_INFIX) + UUID_TEXT_SIZE] = POOL_VOLUME_INFIX;
    uuid_format(machine, mark + strlen(mark));
    int r = incoming_volumes_abort(path, machine, err);
    if (!r)
        r = disk_files_delete_managed(path, facts, err);
    return r ? r : disk_files_delete_side_file(path, mark, err);
}

static int pool_dir_remove_volume(const char *directory, const char *volume,
                                  const struct pool_removal *removal, struct error *err)
{
    char path[PATH_MAX];
    if (snprintf(path, sizeof(path), "%s/%s", directory, volume) >= (int)sizeof(path))
        return error_set(err, ENAMETOOLONG, "'%s/%s'", directory, volume);
    // A volume that is detached or needed stays, and another machine may use it. The volume's
    // marker file keeps it listed.
    if (!pool_removal_includes(removal, path) && pool_dir_has(path, ""))
        return pool_was_made_for(path, &removal->machine)
                   ? volumes_give_up(path, &removal->machine, err)
                   : 0;
    int r = pool_dir_has(path, "") ? removal->check(removal, path, err) : 0;
    return r ? r : pool_delete_volume(path, &removal->machine, &of_deleted_machine, err);
}

static int pool_dir_remove_marked(const struct pool *pool, const struct pool_removal *removal,
                                  struct error *err)
{
    char mark[sizeof(POOL_VOLUME_INFIX) + UUID_TEXT_SIZE] = POOL_VOLUME_INFIX;
    int r = 0;
    auto_close int directory = pool_dir_open_pool(pool, err);
    if (directory < 0)
        return directory;
    uuid_format(&removal->machine, mark + strlen(POOL_VOLUME_INFIX));
    auto_free char **names = directory_names(directory, ".");
    for (char **name = names; name && *name; name++) {
        size_t length = strlen(*name), end = strlen(mark);
        char volume[NAME_MAX + 1];
        struct error why = {0};
        if (length <= end || strcmp(*name + length - end, mark) != 0)
            continue;
        snprintf(volume, sizeof(volume), "%.*s", (int)(length - end), *name);
        if (pool_dir_remove_volume(pool->path, volume, removal, &why))
            r = error_set(err, why.code, "%s", why.message);
    }
    return r;
}

static int pool_dir_list(const struct pool *pool, const struct pool_visitor *visitor,
                         struct error *err)
{
    auto_close int directory = pool_dir_open_pool(pool, err);
    if (directory < 0)
        return directory;
    auto_free char **names = directory_names(directory, ".");
    if (!names)
        return error_set_errno(err, errno, "cannot read pool directory '%s'", pool->path);
    for (char **name = names; *name; name++) {
        struct pool_volume volume = {.name = *name};
        struct stat st;
        char *mark = strrchr(*name, '.');
        if (!mark || strncmp(mark, POOL_VOLUME_INFIX, strlen(POOL_VOLUME_INFIX)) != 0 ||
            uuid_parse(mark + strlen(POOL_VOLUME_INFIX), &volume.machine) != 0)
            continue;
        *mark = 0;
        if (!pool_visitor_wants(visitor, volume.name) ||
            fstatat(directory, volume.name, &st, AT_SYMLINK_NOFOLLOW) != 0)
            continue;
        volume.size = (uint64_t)st.st_size;
        visitor->visit(visitor->opaque, &volume);
    }
    return 0;
}

static int pool_dir_space(const struct pool *pool, struct pool_space *out, struct error *err)
{
    struct free_space space;
    int r = pool_check_mounted(pool->path, err);
    if (r)
        return r;
    r = free_space_measure(-1, pool->path, &space);
    if (r && r != -ENODATA)
        return error_set_errno(err, -r, "cannot check free space in '%s'", pool->path);
    *out = (struct pool_space){.size = space.size, .free = space.available};
    return 0;
}

int pool_make_directory_of(const char *path, const struct uuid *uuid, struct error *err)
{
    char name[PATH_MAX], mark[UUID_TEXT_SIZE + 8] = POOL_DIRECTORY_PREFIX;
    int length = (int)(strrchr(path, '/') - path);
    uuid_format(uuid, mark + strlen(POOL_DIRECTORY_PREFIX));
    snprintf(name, sizeof(name), "%.*s", length, path);
    int r = path_make_directory(name, 0700);
    if (r)
        return r == -EEXIST ? 0
                            : error_set_errno(err, -r, "cannot create disk directory '%s'", name);
    int directory = path_open(name, O_RDONLY | O_DIRECTORY | O_CLOEXEC | O_NOFOLLOW, 0);
    r = directory < 0 ? directory : touch(directory, mark);
    cleanup_close(&directory);
    if (!r)
        r = sync_directory_of(name);
    return r ? error_set_errno(err, -r, "cannot initialize disk directory '%s'", name) : 0;
}

// A machine from another cluster can have additional disks: "disk1", "disk2", ... A file with such
// a name but no epoch file belongs to a user, and is kept.
static int pool_dir_remove_disks(const char *directory, const struct pool_removal *removal,
                                 struct error *err)
{
    int r = pool_dir_remove_volume(directory, "disk", removal, err);
    for (unsigned i = 1; i < MACHINE_DISKS_LIMIT; i++) {
        char name[32], epoch[48];
        snprintf(name, sizeof(name), "disk%u", i);
        snprintf(epoch, sizeof(epoch), "/%s.epoch", name);
        if (pool_dir_has(directory, epoch) &&
            pool_dir_remove_volume(directory, name, removal, err) != 0)
            r = -err->code;
    }
    return r;
}

// Removes a file that is no writable disk. `name` starts with '/'.
static int pool_dir_remove_file(const char *directory, const char *name,
                                const struct pool_removal *removal, struct error *err)
{
    char path[PATH_MAX];
    snprintf(path, sizeof(path), "%s%s", directory, name);
    if (removal->is_needed && removal->is_needed(removal, path))
        return 0;
    return disk_files_delete_side_file(directory, name, err);
}

// Removes the read-only files of a clone or a restored machine, and files that were never
// completed.
static int pool_dir_remove_copied(const char *directory, const struct pool_removal *removal,
                                  struct error *err)
{
    static const char *const patterns[] = {POOL_COPIED_PREFIX "*", "disk*.*.new", "seed.iso.*.new",
                                           "uefi-variables.*.new"};
    auto_free char **names = directory_names(AT_FDCWD, directory);
    int r = 0;
    for (char **name = names; name && *name; name++) {
        char suffix[NAME_MAX + 2];
        snprintf(suffix, sizeof(suffix), "/%s", *name);
        for (size_t i = 0; i < sizeof(patterns) / sizeof(patterns[0]) && !r; i++)
            if (fnmatch(patterns[i], *name, 0) == 0)
                r = pool_dir_remove_file(directory, suffix, removal, err);
    }
    return r;
}

int pool_remove_directory(const char *directory, const struct pool_removal *removal,
                          struct error *err)
{
    char mark[sizeof(POOL_DIRECTORY_PREFIX) + UUID_TEXT_SIZE] = "/" POOL_DIRECTORY_PREFIX,
                                              opened[32];
    // ferry 0.3.0 may have left the first two files beside a disk that it has completed.
    const char *const others[] = {"/disk.part", "/disk.chunks", "/seed.iso", "/uefi-variables",
                                  mark};
    uuid_format(&removal->machine, mark + strlen(mark));
    auto_close int fd = path_open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC | O_NOFOLLOW, 0);
    if (fd < 0)
        return errno == ENOENT ? 0 : error_set_errno(err, errno, "cannot open '%s'", directory);
    // Use the open descriptor from here on, because a guest that can write to the pool could
    // replace the directory with a symbolic link.
    snprintf(opened, sizeof(opened), "/proc/self/fd/%d", fd);
    if (!pool_dir_has(opened, mark)) // an earlier machine with the same name created it
        return errno == ENOENT ? 0 : error_set_errno(err, errno, "cannot read '%s'", directory);
    int r = pool_dir_remove_disks(opened, removal, err);
    if (!r && pool_dir_has(opened, "/disk"))
        return 0; // the other files belong to the first disk
    if (!r)
        r = pool_dir_remove_copied(opened, removal, err);
    for (size_t i = 0; i < sizeof(others) / sizeof(others[0]) && !r; i++)
        r = pool_dir_remove_file(opened, others[i], removal, err);
    if (r)
        return error_prefix(err, "cannot clean up '%s'", directory);
    // Files that users have put there are kept.
    r = path_remove_directory(directory);
    return !r || r == -ENOTEMPTY || r == -EEXIST
               ? 0
               : error_set_errno(err, -r, "cannot remove '%s'", directory);
}

// Whether the path is that of the file `name` in a directory that was made for this machine.
static bool pool_dir_is_own_file(const char *path, const char *name, const struct uuid *machine)
{
    char mark[PATH_MAX], text[UUID_TEXT_SIZE];
    const char *file = strrchr(path, '/');
    return file && strcmp(file + 1, name) == 0 &&
           snprintf(mark, sizeof(mark), "%.*s/" POOL_DIRECTORY_PREFIX "%s", (int)(file - path),
                    path, uuid_format(machine, text)) < (int)sizeof(mark) &&
           access(mark, F_OK) == 0;
}

bool pool_is_seed(const char *path, const struct uuid *uuid)
{
    return pool_dir_is_own_file(path, "seed.iso", uuid);
}

bool pool_is_copied(const char *path, const struct uuid *uuid)
{
    const char *name = basename(path);
    return strncmp(name, POOL_COPIED_PREFIX, strlen(POOL_COPIED_PREFIX)) == 0 &&
           pool_dir_is_own_file(path, name, uuid);
}

bool pool_was_made_for(const char *path, const struct uuid *machine)
{
    char mark[sizeof(POOL_VOLUME_INFIX) + UUID_TEXT_SIZE] = POOL_VOLUME_INFIX;
    uuid_format(machine, mark + strlen(mark));
    return pool_dir_has(path, mark) || pool_dir_is_own_file(path, "disk", machine) ||
           pool_dir_is_own_file(path, "uefi-variables", machine) || pool_is_seed(path, machine) ||
           pool_is_copied(path, machine);
}

const struct pool_type pool_type_dir = {
    .name = "dir",
    .syntax = "dir:/DIRECTORY",
    .find = pool_dir_find,
    .create = pool_dir_create,
    .remove = pool_dir_remove_marked,
    .list = pool_dir_list,
    .space = pool_dir_space,
};
