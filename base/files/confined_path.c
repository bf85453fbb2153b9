#include "base/files/confined_path.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/openat2.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/cleanup.h"

#define PRIVATE_MARKER_FILE ".ferry-private"

enum { DEPTH_LIMIT = 100 };

int confined_path_make(const char *directory, const char *file, char out[PATH_MAX])
{
    // Whoever makes such a file would take the whole directory from all others.
    if (strstr(file, PRIVATE_MARKER_FILE))
        return -EPERM;
    int n = snprintf(out, PATH_MAX, "%s" CONFINED_SEPARATOR "%s", directory, file);
    return n < PATH_MAX ? 0 : -ENAMETOOLONG;
}

static int open_below(int top, const char *file, int flags, mode_t mode)
{
    const struct open_how how = {.flags = (uint64_t)flags,
                                 .mode = flags & O_CREAT ? mode : 0,
                                 .resolve = RESOLVE_BENEATH | RESOLVE_NO_SYMLINKS};
    int fd;
    do
        fd = (int)syscall(SYS_openat2, top, *file ? file : ".", &how, sizeof(how));
    while (fd < 0 && (errno == EINTR || errno == EAGAIN));
    return fd < 0 ? -errno : fd;
}

// Whether the directory or one above it is ferry's own.
static bool is_private(int directory)
{
    struct stat here, above = {0};
    int at = fcntl(directory, F_DUPFD_CLOEXEC, 0);
    bool found = at < 0, top = false;
    for (int i = 0; i < DEPTH_LIMIT && !found && !top; i++) {
        found = faccessat(at, PRIVATE_MARKER_FILE, F_OK, AT_SYMLINK_NOFOLLOW) == 0;
        int next = openat(at, "..", O_PATH | O_DIRECTORY | O_CLOEXEC);
        found = found || next < 0 || fstat(at, &here) != 0 || fstat(next, &above) != 0;
        top = !found && here.st_dev == above.st_dev && here.st_ino == above.st_ino;
        close(at);
        at = next;
    }
    if (at >= 0)
        close(at);
    return found || !top;
}

// Opens the directory of a confined path. *name returns the rest, which has no '/'.
static int open_parent(const char *path, const char *mark, const char **name)
{
    char text[PATH_MAX];
    const char *file = mark + strlen(CONFINED_SEPARATOR), *slash = strrchr(file, '/');
    if (snprintf(text, sizeof(text), "%.*s", (int)(mark - path), path) >= (int)sizeof(text))
        return -ENAMETOOLONG;
    int top = open(*text ? text : "/", O_PATH | O_DIRECTORY | O_CLOEXEC);
    if (top < 0)
        return -errno;
    snprintf(text, sizeof(text), "%.*s", slash ? (int)(slash - file) : 0, file);
    int parent = open_below(top, text, O_PATH | O_DIRECTORY | O_CLOEXEC, 0);
    close(top);
    *name = slash ? slash + 1 : file;
    if (parent >= 0 && (is_private(parent) || strcmp(*name, "..") == 0)) {
        close(parent);
        return -EPERM;
    }
    return parent;
}

int path_open(const char *path, int flags, mode_t mode)
{
    const char *mark = strstr(path, CONFINED_SEPARATOR), *name;
    struct stat st;
    int fd;
    if (!mark) {
        do
            fd = open(path, flags, mode);
        while (fd < 0 && errno == EINTR);
        return fd < 0 ? -errno : fd;
    }
    int parent = open_parent(path, mark, &name);
    if (parent < 0)
        return parent;
    fd = open_below(parent, name, flags, mode);
    close(parent);
    if (fd < 0 || fstat(fd, &st) != 0 || !S_ISREG(st.st_mode) || st.st_nlink <= 1)
        return fd;
    close(fd);
    return -EPERM;
}

int path_make_directory(const char *path, mode_t mode)
{
    const char *mark = strstr(path, CONFINED_SEPARATOR), *name = path;
    int parent = mark ? open_parent(path, mark, &name) : AT_FDCWD;
    if (parent < 0 && mark)
        return parent;
    int r = mkdirat(parent, name, mode) != 0 ? -errno : 0;
    if (mark)
        close(parent);
    return r;
}

int path_open_parent(const char *path, const char **name)
{
    char text[PATH_MAX];
    const char *mark = strstr(path, CONFINED_SEPARATOR), *slash = strrchr(path, '/');
    if (mark)
        return open_parent(path, mark, name);
    *name = slash ? slash + 1 : path;
    if (snprintf(text, sizeof(text), "%.*s.", (int)(*name - path), path) >= (int)sizeof(text))
        return -ENAMETOOLONG;
    int fd = open(text, O_PATH | O_DIRECTORY | O_CLOEXEC);
    return fd < 0 ? -errno : fd;
}

int path_remove(const char *path)
{
    const char *name;
    auto_close int parent = path_open_parent(path, &name);
    if (parent < 0)
        return parent;
    return unlinkat(parent, name, 0) != 0 ? -errno : 0;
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

void private_directory_mark(const char *path)
{
    char name[PATH_MAX];
    if (snprintf(name, sizeof(name), "%s/" PRIVATE_MARKER_FILE, path) >= (int)sizeof(name))
        return;
    int fd = open(name, O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600);
    if (fd >= 0)
        close(fd);
}
