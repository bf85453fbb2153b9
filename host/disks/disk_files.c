#include "host/disks/disk_files.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/fs.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <sys/xattr.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/file_range.h"
#include "base/files/path_links.h"
#include "base/files/sync_directory.h"
#include "devices/block/block_image.h"
#include "devices/block/block_overlay.h"
#include "devices/block/overlay_mark.h"
#include "host/disks/migration_record.h"
#include "host/images/store_internal.h"
#include "vmm/qcow2/backing_record.h"

static int disk_files_unlink(const char *path)
{
    int r = path_remove(path);
    return r == -ENOENT ? 0 : r;
}

// Checks the deletion rules, and locks the image. *fd is negative if there is no file to lock.
static int disk_files_claim(const char *path, const struct disk_facts *facts, int *fd,
                            struct error *err)
{
    struct error why = {0};
    const char *refusal = disk_rules_refuse_deletion(facts);
    if (refusal)
        return error_set(err, EPERM, "cannot delete '%s': %s", path, refusal);
    const int flags = O_CLOEXEC | O_NOFOLLOW | O_NOCTTY | O_NONBLOCK;
    *fd = path_open(path, O_RDWR | flags, 0);
    bool read_only = *fd == -EACCES;
    if (read_only)
        *fd = path_open(path, O_RDONLY | flags, 0);
    if (*fd == -ENOENT || *fd == -ELOOP)
        return block_image_refuse_unfilled(path, err);
    if (*fd < 0)
        return error_set_errno(err, -*fd, "cannot delete '%s'", path);
    // Other errors mean that the file system has no locks.
    return block_image_claim(*fd, path, read_only, &why) == -EAGAIN
               ? error_set(err, EBUSY, "%s", why.message)
               : 0;
}

int disk_files_check_deletion(const char *path, const struct disk_facts *facts, struct error *err)
{
    auto_close int fd = -1;
    return disk_files_claim(path, facts, &fd, err);
}

// Delete the image first: without its map, an overlay would look like a whole disk.
int disk_files_delete(const char *path, const struct disk_facts *facts, struct error *err)
{
    char map[PATH_MAX];
    auto_close int fd = -1;
    int r = disk_files_claim(path, facts, &fd, err);
    if (r)
        return r;
    const bool has_map = block_overlay_has_map(path); // another program's NAME.map stays
    r = disk_files_unlink(path);
    if (!r && has_map && block_overlay_map_path(path, map) == 0)
        r = disk_files_unlink(map);
    if (!r)
        r = backing_record_delete(path);
    if (!r && fd >= 0)
        r = sync_directory_of(path);
    return r ? error_set_errno(err, -r, "cannot delete '%s'", path) : 0;
}

int disk_files_delete_medium(const char *path, struct error *err)
{
    auto_close int fd = path_open(path, O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK, 0);
    if (fd >= 0 && block_image_claim(fd, path, true, err) == -EAGAIN)
        return -EAGAIN;
    int r = fd < 0 ? fd : disk_files_unlink(path);
    return r ? error_set_errno(err, -r, "cannot delete '%s'", path) : 0;
}

void disk_files_undo_creation(const char *path)
{
    const struct disk_facts facts = {.state = DISK_STATE_INCOMPLETE, .made_by_ferry = true};
    disk_files_delete(path, &facts, NULL);
}

void disk_files_undo_growth(const char *path, uint64_t size)
{
    struct stat st;
    auto_close int fd = path_open(path, O_RDWR | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0);
    if (fd < 0 || block_image_lock(fd, path, false, NULL) != 0 || fstat(fd, &st) != 0 ||
        (uint64_t)st.st_size <= size)
        return;
    if (overlay_mark_read(fd, &(struct uuid){0}))
        return; // a larger overlay needs no space, and must keep its mark
    if (file_range_is_hole(fd, (uint64_t)st.st_size - size, size) &&
        ftruncate(fd, (off_t)size) == 0)
        fsync(fd);
}

int disk_files_delete_directory(const char *path, const char *first, int *record, struct error *err)
{
    auto_free char *target = disk_files_link_target(path);
    auto_close int dir =
        path_open(target ? target : path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC, 0);
    int r = dir < 0 ? dir : image_remove_tree(dir, first);
    if (!r && record) {
        r = image_remove_tree(dir, MIGRATION_RECORD);
        cleanup_close(record);
        *record = -1;
    }
    if (!r)
        r = image_remove_tree(AT_FDCWD, path);
    if (!r && target)
        r = image_remove_tree(AT_FDCWD, target);
    if (!r) // otherwise a power failure would bring the machine back without its disks
        r = sync_directory_of(path);
    return r && r != -ENOENT ? error_set_errno(err, -r, "cannot remove '%s'", path) : 0;
}

int disk_files_move(const char *from, const char *to, struct error *err)
{
    int r = path_move(from, to);
    if (!r)
        r = sync_directory_of(to) ?: sync_directory_of(from);
    return r ? error_set_errno(err, -r, "cannot move '%s' to '%s'", from, to) : 0;
}

int disk_files_delete_moved(const char *path, bool is_copied, struct error *err)
{
    int r = is_copied ? disk_files_unlink(path) ?: sync_directory_of(path) : 0;
    if (!r && access(path, F_OK) != 0)
        r = disk_files_delete_map(path) ?: backing_record_delete(path);
    return r ? error_set_errno(err, -r, "moved the disk but couldn't delete '%s'", path) : 0;
}

bool disk_files_can_share(int from, int dir)
{
    const struct file_clone_range start = {.src_fd = from, .src_length = 64 << 10};
    auto_close int probe = openat(dir, ".", O_RDWR | O_TMPFILE | O_CLOEXEC, 0600);
    return probe >= 0 && ioctl(probe, FICLONERANGE, &start) == 0;
}

uint64_t disk_files_measure_copy(const char *path)
{
    struct stat st;
    const char *name;
    auto_free char *target = disk_files_link_target(path);
    auto_close int from = path_open(path, O_RDONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0);
    auto_close int dir = path_open_parent(target ? target : path, &name);
    if (fstat(from, &st) != 0 || disk_files_can_share(from, dir))
        return 0;
    return (uint64_t)st.st_blocks * 512;
}

// Access control lists and security labels are extended attributes.
static int disk_files_copy_attributes(int from, int to)
{
    auto_free char *names = malloc(XATTR_LIST_MAX + XATTR_SIZE_MAX);
    if (!names)
        return -ENOMEM;
    char *value = names + XATTR_LIST_MAX;
    ssize_t length = flistxattr(from, names, XATTR_LIST_MAX);
    for (ssize_t at = 0; at < length; at += (ssize_t)strlen(names + at) + 1) {
        ssize_t size = fgetxattr(from, names + at, value, XATTR_SIZE_MAX);
        if (size >= 0 && fsetxattr(to, names + at, value, (size_t)size, 0) != 0 && errno != EPERM &&
            errno != EACCES && errno != ENOTSUP)
            return -errno;
    }
    return 0;
}

int disk_files_give_access(int from, int to)
{
    struct stat st, now;
    if (fstat(from, &st) != 0 || fstat(to, &now) != 0)
        return -errno;
    // Some file systems give all files the same owner and mode, and refuse each request to set
    // them.
    if ((now.st_uid != st.st_uid || now.st_gid != st.st_gid) &&
        fchown(to, st.st_uid, st.st_gid) != 0)
        return -errno;
    if ((now.st_mode & 07777) != (st.st_mode & 0777) && fchmod(to, st.st_mode & 0777) != 0)
        return -errno;
    return disk_files_copy_attributes(from, to);
}

int disk_files_copy_access(const char *path, const char *staged)
{
    auto_close int from = path_open(path, O_RDONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0);
    if (from < 0)
        return from == -ENOENT ? 0 : from;
    auto_close int to = path_open(staged, O_RDONLY | O_NONBLOCK | O_NOFOLLOW | O_CLOEXEC, 0);
    return to < 0 ? to : disk_files_give_access(from, to);
}

// An unrelated file that happens to have the name of a map is kept.
int disk_files_delete_map(const char *path)
{
    char map[PATH_MAX];
    if (!block_overlay_has_map(path))
        return 0;
    int r = block_overlay_map_path(path, map);
    if (!r)
        r = disk_files_unlink(map);
    return r ? r : sync_directory_of(map);
}

int disk_files_open_in_place(const char *path, uint64_t size, bool keeps_contents,
                             struct error *err)
{
    int fd = path_open(path, O_RDWR | O_NOCTTY | O_CLOEXEC, 0);
    int r = fd < 0 ? fd : disk_files_delete_map(path);
    if (!r && ((!keeps_contents && ftruncate(fd, 0) != 0) || ftruncate(fd, (off_t)size) != 0))
        r = -errno;
    if (r && fd >= 0)
        close(fd);
    return r ? error_set_errno(err, -r, "cannot overwrite old copy '%s'", path) : fd;
}

static int disk_files_move_map(const char *staged, const char *path)
{
    char from[PATH_MAX], to[PATH_MAX];
    if (block_overlay_map_path(staged, from) != 0 || block_overlay_map_path(path, to) != 0)
        return -ENAMETOOLONG;
    int r = path_rename(from, to);
    return r && r != -ENOENT ? r : sync_directory_of(to);
}

char *disk_files_link_target(const char *path)
{
    struct stat st;
    char target[PATH_MAX];
    const bool is_link = lstat(path, &st) == 0 && S_ISLNK(st.st_mode);
    return is_link && path_links_follow(path, target) == 0 ? strdup(target) : NULL;
}

// Rename the image last, so that `staged` exists as long as something is left to do.
int disk_files_replace(const char *staged, const char *path, bool has_map, struct error *err)
{
    int r = block_image_refuse_unfilled(path, err);
    if (r)
        return r;
    auto_free char *target = disk_files_link_target(path);
    r = has_map ? disk_files_move_map(staged, path) : disk_files_delete_map(path);
    if (!r)
        r = path_rename(staged, target ? target : path);
    if (!r)
        r = sync_directory_of(staged);
    return r ? error_set_errno(err, -r, "cannot rename '%s' to '%s'", staged, path) : 0;
}
