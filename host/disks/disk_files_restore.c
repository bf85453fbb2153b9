// Moves the files of a restored snapshot into place (disk_files.h).
#include <errno.h>
#include <fcntl.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/free_space.h"
#include "base/files/sync_directory.h"
#include "host/disks/disk_files.h"
#include "host/images/sparse.h"

int disk_files_create_unnamed(const char *path)
{
    const char *name;
    auto_close int dir = path_open_parent(path, &name);
    const int fd = dir < 0 ? dir : openat(dir, ".", O_RDWR | O_TMPFILE | O_CLOEXEC, 0600);
    return fd >= 0 ? fd : path_open(path, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
}

int disk_files_link(int fd, const char *path)
{
    if (fsync(fd) != 0)
        return -errno;
    const int r = (fcntl(fd, F_GETFL) & O_TMPFILE) == O_TMPFILE ? path_link_unnamed(fd, path) : 0;
    return r ? r : sync_directory_of(path);
}

void disk_files_delete_staged(const char *staged)
{
    path_remove(staged);
}

// A rename would separate the file from its other hard links, or give it another owner or group.
static bool disk_files_needs_overwriting(const char *staged, const struct stat *now)
{
    struct stat next;
    if (now->st_nlink > 1)
        return true;
    return stat(staged, &next) == 0 && (next.st_uid != now->st_uid || next.st_gid != now->st_gid);
}

int disk_files_check_restore(const char *staged, const char *path, struct error *err)
{
    struct stat now, next;
    struct free_space space;
    if (stat(path, &now) != 0 || !disk_files_needs_overwriting(staged, &now))
        return 0; // a rename needs no space
    if (stat(staged, &next) != 0 || free_space_measure(-1, path, &space) != 0)
        return 0; // the need is unknown, so only the attempt can tell
    if (next.st_blocks - now.st_blocks <= (int64_t)(space.available / 512))
        return 0;
    return error_set_errno(
        err, ENOSPC, "cannot overwrite '%s', which is hard-linked or owned by another user", path);
}

int disk_files_hold_contents(int fd, const char *staged, const char *path, bool keep_links)
{
    struct stat st;
    const char *name;
    if (!keep_links || (fstat(fd, &st) == 0 && !disk_files_needs_overwriting(staged, &st))) {
        int same = fcntl(fd, F_DUPFD_CLOEXEC, 1);
        return same < 0 ? -errno : same;
    }
    auto_close int dir = path_open_parent(path, &name);
    int copy = openat(dir, ".", O_RDWR | O_TMPFILE | O_CLOEXEC, 0600);
    if (copy < 0)
        return -errno;
    int r = sparse_copy(fd, &(struct sparse_writer){.fd = copy, .limit = UINT64_MAX});
    if (!r) // the copy must not take the space that the restore needs
        r = disk_files_check_restore(staged, path, NULL);
    if (r)
        close(copy);
    return r ? r : copy;
}

// Delete `staged` last, so that this can be retried after a crash.
static int disk_files_overwrite(const char *staged, const char *path)
{
    auto_close int from = path_open(staged, O_RDONLY | O_NOFOLLOW | O_CLOEXEC, 0);
    auto_close int to =
        from < 0 ? from : path_open(path, O_RDWR | O_TRUNC | O_NOFOLLOW | O_CLOEXEC, 0);
    int r = to < 0 ? to : sparse_copy(from, &(struct sparse_writer){.fd = to, .limit = UINT64_MAX});
    if (!r && fsync(to) != 0)
        r = -errno;
    return r ? r : path_remove(staged);
}

int disk_files_restore(const char *staged, const char *path, bool keep_links, struct error *err)
{
    struct stat st;
    bool exists = lstat(path, &st) == 0;
    const bool overwrites = keep_links && exists && disk_files_needs_overwriting(staged, &st);
    int r = overwrites ? disk_files_overwrite(staged, path) : path_rename(staged, path);
    // ENOENT means that an earlier attempt has moved `staged`, provided that `path` exists. If both
    // files are missing, their storage is unavailable.
    if (!r || (r == -ENOENT && exists))
        r = sync_directory_of(path);
    return r ? error_set_errno(err, -r, "cannot finish restoring a disk from '%s'", staged) : 0;
}
