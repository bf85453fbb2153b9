#include "base/files/confined_path.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/openat2.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/path_links.h"

#define PRIVATE_MARKER_FILE ".ferry-private"

enum { DEPTH_LIMIT = 100, DIRECTORY_FLAGS = O_PATH | O_DIRECTORY | O_CLOEXEC };

// ---- opening without links ----

// Whether open() would follow no link in the last component. Alone, O_EXCL claims a block device.
static bool path_keeps_last_link(int flags)
{
    return flags & O_NOFOLLOW || (flags & O_CREAT && flags & O_EXCL);
}

// For sandboxes, which refuse openat2().
static int path_open_stepwise(int top, const char *path, int flags, mode_t mode)
{
    char name[NAME_MAX + 1];
    struct stat st;
    const size_t length = *path == '/' ? 1 : strcspn(path, "/");
    const char *rest = path + length + strspn(path + length, "/");
    if (length > NAME_MAX)
        return -ENAMETOOLONG;
    *(char *)mempcpy(name, path, length) = 0;
    const bool keeps_link = !*rest && path_keeps_last_link(flags);
    if (!keeps_link && fstatat(top, name, &st, AT_SYMLINK_NOFOLLOW) == 0 && S_ISLNK(st.st_mode))
        return -ELOOP;
    const int fd = openat(top, name, (*rest ? DIRECTORY_FLAGS : flags) | O_NOFOLLOW, mode);
    if (fd < 0 || !*rest)
        return fd < 0 ? -errno : fd;
    const int below = path_open_stepwise(fd, rest, flags, mode);
    close(fd);
    return below;
}

static int path_open_without_links(int top, const char *path, int flags, mode_t mode)
{
    const struct open_how how = {.flags = (uint64_t)flags,
                                 .mode = flags & O_CREAT ? mode : 0,
                                 .resolve = RESOLVE_NO_SYMLINKS};
    const int fd = (int)TEMP_FAILURE_RETRY(syscall(SYS_openat2, top, path, &how, sizeof(how)));
    if (fd < 0 && errno == ENOSYS)
        return path_open_stepwise(top, path, flags, mode);
    return fd < 0 ? -errno : fd;
}

// `path` is a result of path_links_follow().
static int path_open_resolved(char *path, int flags, mode_t mode)
{
    const size_t length = path_links_measure_anchor(path);
    if (!length)
        return path_open_without_links(AT_FDCWD, path, flags, mode);
    const bool has_rest = path[length];
    path[length] = 0;
    const int anchor = open(path, has_rest ? DIRECTORY_FLAGS : flags, mode);
    if (anchor < 0 || !has_rest)
        return anchor < 0 ? -errno : anchor;
    const int fd = path_open_without_links(anchor, path + length + 1, flags, mode);
    close(anchor);
    return fd;
}

// Most paths have no links, and cost one system call.
static int path_open_permitted(const char *path, int flags, mode_t mode)
{
    char resolved[PATH_MAX];
    const int fd = path_open_without_links(AT_FDCWD, path, flags, mode);
    if (fd != -ELOOP)
        return fd;
    if (!path_keeps_last_link(flags)) {
        const int r = path_links_follow(path, resolved);
        return r ? r : path_open_resolved(resolved, flags, mode);
    }
    const char *name;
    auto_close int parent = path_open_parent(path, &name);
    return parent < 0 ? parent : path_open_without_links(parent, name, flags, mode);
}

// ---- confined paths ----

static pthread_mutex_t confined_lock = PTHREAD_MUTEX_INITIALIZER; // guards the next line
static json_t *confined_prefixes; // {PREFIX: length of its directory}

int path_confine(const char *prefix, size_t directory_length)
{
    pthread_mutex_lock(&confined_lock);
    if (!confined_prefixes)
        confined_prefixes = json_object();
    const int r = json_object_set_new_nocheck(confined_prefixes, prefix,
                                              json_integer((json_int_t)directory_length));
    pthread_mutex_unlock(&confined_lock);
    return r ? -ENOMEM : 0;
}

// Returns the length of the pool or offered directory at the start of a confined path, or 0.
static size_t path_find_confinement(const char *path)
{
    const char *prefix;
    json_t *value;
    size_t length = 0;
    pthread_mutex_lock(&confined_lock);
    json_object_foreach (confined_prefixes, prefix, value)
        if (strncmp(path, prefix, strlen(prefix)) == 0)
            length = (size_t)json_integer_value(value);
    pthread_mutex_unlock(&confined_lock);
    return length;
}

bool path_is_reserved(const char *path)
{
    return strstr(path, PRIVATE_MARKER_FILE) != NULL;
}

// Whether the directory or one above it is ferry's own.
static bool path_is_private(int directory)
{
    struct stat here, above = {0};
    auto_close int at = fcntl(directory, F_DUPFD_CLOEXEC, 0);
    bool found = at < 0, top = false;
    for (int i = 0; i < DEPTH_LIMIT && !found && !top; i++) {
        found = faccessat(at, PRIVATE_MARKER_FILE, F_OK, AT_SYMLINK_NOFOLLOW) == 0;
        int next = openat(at, "..", O_PATH | O_DIRECTORY | O_CLOEXEC);
        found = found || next < 0 || fstat(at, &here) != 0 || fstat(next, &above) != 0;
        top = !found && here.st_dev == above.st_dev && here.st_ino == above.st_ino;
        close(at);
        at = next;
    }
    return found || !top;
}

// An operator can name any file below the first `length` bytes of `directory`. So no link is
// followed there, not even a recorded one.
static int path_open_confined_directory(char *directory, size_t length)
{
    directory[length] = 0;
    auto_close int top = path_open_permitted(directory, DIRECTORY_FLAGS, 0);
    const char *rest = directory + length + 1;
    const int fd =
        top < 0 ? top : path_open_without_links(top, rest + strspn(rest, "/"), DIRECTORY_FLAGS, 0);
    if (fd < 0 || !path_is_private(fd))
        return fd;
    close(fd);
    return -EPERM;
}

static int path_open_confined(const char *path, int flags, mode_t mode)
{
    const char *name;
    struct stat st;
    auto_close int parent = path_open_parent(path, &name);
    if (parent < 0)
        return parent;
    const int fd = path_open_without_links(parent, *name ? name : ".", flags, mode);
    if (fd < 0 || (fstat(fd, &st) == 0 && (!S_ISREG(st.st_mode) || st.st_nlink <= 1)))
        return fd;
    close(fd);
    return -EMLINK;
}

// ---- files ----

static int path_open_any(const char *path, int flags, mode_t mode)
{
    return (path_find_confinement(path) ? path_open_confined : path_open_permitted)(path, flags,
                                                                                    mode);
}

static int path_open_without_waiting(const char *path, int flags, mode_t mode)
{
    struct stat st;
    if (flags & (O_NONBLOCK | O_PATH | O_DIRECTORY) || (flags & O_CREAT && flags & O_EXCL))
        return path_open_any(path, flags, mode);
    const int fd = path_open_any(path, flags | O_NONBLOCK, mode);
    if (fd == -EAGAIN) // a regular file whose lease, such as an NFS delegation, is being recalled
        return path_open_any(path, flags, mode);
    if (fd < 0)
        return fd;
    int r = fstat(fd, &st) != 0 || fcntl(fd, F_SETFL, flags) != 0 ? -errno : 0;
    if (!r && S_ISFIFO(st.st_mode))
        r = -ESPIPE;
    if (r)
        close(fd);
    return r ? r : fd;
}

int path_open(const char *path, int flags, mode_t mode)
{
    const int fd = path_open_without_waiting(path, flags, mode);
    if (fd < 0)
        errno = -fd;
    return fd;
}

int path_open_parent(const char *path, const char **name)
{
    char directory[PATH_MAX];
    *name = basename(path);
    if (snprintf(directory, sizeof(directory), "%.*s.", (int)(*name - path), path) >= PATH_MAX)
        return -ENAMETOOLONG;
    const size_t length = path_find_confinement(path);
    return length ? path_open_confined_directory(directory, length)
                  : path_open_permitted(directory, DIRECTORY_FLAGS, 0);
}

int path_make_directory(const char *path, mode_t mode)
{
    const char *name;
    auto_close int parent = path_open_parent(path, &name);
    if (parent < 0)
        return parent;
    return mkdirat(parent, *name ? name : ".", mode) != 0 ? -errno : 0;
}

static int path_unlink(const char *path, int flags)
{
    const char *name;
    auto_close int parent = path_open_parent(path, &name);
    if (parent < 0)
        return parent;
    return unlinkat(parent, name, flags) != 0 ? -errno : 0;
}

int path_remove(const char *path)
{
    return path_unlink(path, 0);
}

int path_remove_directory(const char *path)
{
    return path_unlink(path, AT_REMOVEDIR);
}

// With two lookups, a guest could put a symbolic link in the directory's place between them.
int path_rename(const char *from, const char *to)
{
    const char *name;
    auto_close int parent = path_open_parent(from, &name);
    if (parent < 0)
        return parent;
    size_t length = (size_t)(name - from);
    if (strncmp(from, to, length) != 0 || strchr(to + length, '/'))
        return -EXDEV;
    return renameat(parent, name, parent, to + length) != 0 ? -errno : 0;
}

int path_move(const char *from, const char *to)
{
    const char *old_name, *new_name = NULL;
    auto_close int source = path_open_parent(from, &old_name);
    auto_close int target = source < 0 ? source : path_open_parent(to, &new_name);
    if (target < 0)
        return target;
    if (renameat2(source, old_name, target, new_name, RENAME_NOREPLACE) == 0)
        return 0;
    if (errno != EINVAL) // NFS and FUSE don't support that flag
        return -errno;
    if (faccessat(target, new_name, F_OK, AT_SYMLINK_NOFOLLOW) == 0)
        return -EEXIST;
    return renameat(source, old_name, target, new_name) != 0 ? -errno : 0;
}

int path_link_unnamed(int fd, const char *path)
{
    char from[32];
    const char *name;
    auto_close int parent = path_open_parent(path, &name);
    if (parent < 0)
        return parent;
    snprintf(from, sizeof(from), "/proc/self/fd/%d", fd);
    return linkat(AT_FDCWD, from, parent, name, AT_SYMLINK_FOLLOW) != 0 ? -errno : 0;
}

bool directory_may_have_links(int directory)
{
    struct stat st;
    return fstat(directory, &st) == 0 && st.st_uid == geteuid() &&
           !(st.st_mode & (S_IWGRP | S_IWOTH));
}

bool private_directory_mark_at(int directory)
{
    static const char text[] =
        "ferry offers no file below this directory to a cluster's clients.\n";
    auto_close int fd =
        openat(directory, PRIVATE_MARKER_FILE, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    return fd < 0 ? errno == EEXIST : write(fd, text, sizeof(text) - 1) > 0;
}

bool private_directory_mark(const char *path)
{
    auto_close int directory = open(path, O_PATH | O_DIRECTORY | O_CLOEXEC);
    return directory >= 0 && private_directory_mark_at(directory);
}
