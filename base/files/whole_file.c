#include "base/files/whole_file.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/regular_file.h"
#include "base/files/sync_directory.h"

// The file to remove if a signal terminates this process, or "". A command writes only one such
// file at a time.
static char unfinished[NAME_MAX + 1];
static int unfinished_directory;

static void remove_unfinished(int number)
{
    if (unfinished[0])
        unlinkat(unfinished_directory, unfinished, 0);
    raise(number); // SA_RESETHAND restored the default action, so the signal terminates the process
                   // when this returns
}

static void whole_file_remove_at_signal(int directory, const char *name)
{
    static const int numbers[] = {SIGINT, SIGTERM, SIGHUP};
    struct sigaction action = {.sa_handler = remove_unfinished, .sa_flags = SA_RESETHAND}, before;
    unfinished_directory = directory;
    snprintf(unfinished, sizeof(unfinished), "%.*s", NAME_MAX, name);
    for (size_t i = 0; i < sizeof(numbers) / sizeof(numbers[0]); i++) {
        // Leave signals that the caller ignores (nohup) or that the command handles itself.
        if (sigaction(numbers[i], NULL, &before) == 0 && before.sa_handler == SIG_DFL)
            sigaction(numbers[i], &action, NULL);
    }
}

// Whether a symbolic link stands for a device, or for a descriptor as /dev/stdout does.
static bool is_special_link(const char *path)
{
    char start[sizeof("/proc/")] = "";
    struct stat target;
    if (readlink(path, start, sizeof(start) - 1) > 0 && strcmp(start, "/proc/") == 0)
        return true;
    return stat(path, &target) == 0 && !S_ISREG(target.st_mode);
}

int whole_file_check_path(const char *path, struct error *err)
{
    struct stat there;
    if (lstat(path, &there) < 0)
        return 0; // the path is free, or creating the file reports the error
    if (S_ISDIR(there.st_mode))
        return error_set(err, EISDIR, "'%s' is a directory. Specify a file name", path);
    if (S_ISLNK(there.st_mode) ? is_special_link(path) : !S_ISREG(there.st_mode))
        return error_set(err, EINVAL, "'%s' exists and is not a regular file. Use a different path",
                         path);
    struct flock lock = {.l_type = F_WRLCK};
    auto_close int fd = regular_file_open(AT_FDCWD, path);
    if (fd >= 0 && fcntl(fd, F_OFD_GETLK, &lock) == 0 && lock.l_type != F_UNLCK)
        return error_set(
            err, EBUSY, "'%s' is in use, possibly as a machine's disk. Use a different path", path);
    return 0;
}

int whole_file_check_kind(const char *path, const char *magic, const char *kind, struct error *err)
{
    char start[16];
    struct stat st;
    if (stat(path, &st) != 0 || !S_ISREG(st.st_mode) || !st.st_size)
        return 0;
    auto_close int fd = path_open(path, O_RDONLY | O_NONBLOCK | O_CLOEXEC, 0);
    if (fd == -ELOOP && lstat(path, &st) == 0 && S_ISLNK(st.st_mode))
        return 0; // at most the link is replaced
    if (fd == -ELOOP)
        return error_set_errno(err, ELOOP, "cannot write '%s'", path);
    ssize_t length = (ssize_t)strlen(magic);
    if (fd >= 0 && read(fd, start, sizeof(start)) >= length &&
        memcmp(start, magic, (size_t)length) == 0)
        return 0;
    return error_set(err, EEXIST,
                     "'%s' already exists and is not a %s. Remove it or use a different path", path,
                     kind);
}

// Opens and empties the file, and locks it through this open file description. A child that
// inherits the descriptor keeps the lock, even if this process is killed. Returns -EWOULDBLOCK if
// another process holds the lock, or -errno.
static int open_alone(int dir, const char *name)
{
    for (;;) {
        struct stat here, there;
        int fd = openat(dir, name, O_RDWR | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600);
        int r = fd < 0 || flock(fd, LOCK_EX | LOCK_NB) < 0 || fstat(fd, &here) < 0 ? -errno : 0;
        // Refuse a file that another user created in advance: that user could read it. Refuse one
        // with other links too, because the data would stay visible under them.
        if (r == 0 && (here.st_uid != geteuid() || here.st_nlink > 1 || !S_ISREG(here.st_mode)))
            r = -EEXIST;
        if (r == 0 && fstatat(dir, name, &there, 0) == 0 && here.st_ino == there.st_ino) {
            if (fchmod(fd, 0600) == 0 && ftruncate(fd, 0) == 0)
                return fd;
            r = -errno;
        }
        cleanup_close(&fd);
        // Otherwise its last owner renamed or removed the file after it was opened here. Try again.
        if (r < 0)
            return r;
    }
}

// Creates the partial file in file->directory.
static int whole_file_begin(struct whole_file *file, struct error *err)
{
    const char *path = file->path;
    int r = whole_file_check_path(path, err);
    if (r)
        return r;
    if (snprintf(file->partial, sizeof(file->partial), "%s.partial", path) >=
        (int)sizeof(file->partial))
        return error_set(err, ENAMETOOLONG, "path '%s' is too long", path);
    int fd = open_alone(file->directory, basename(file->partial));
    if (fd == -EWOULDBLOCK)
        return error_set(
            err, EBUSY,
            "another process is writing to '%s'. Wait for it to finish or use a different path",
            path);
    if (fd == -EEXIST)
        return error_set(err, EEXIST,
                         "'%s' already exists and isn't a private file owned by you. Remove it or "
                         "use a different path",
                         file->partial);
    if (fd < 0)
        return error_set_errno(err, -fd, "cannot create '%s'", file->partial);
    file->stream = fdopen(fd, "r+b");
    if (file->stream) {
        whole_file_remove_at_signal(file->directory, basename(file->partial));
        return 0;
    }
    r = error_set_errno(err, errno, "cannot create '%s'", file->partial);
    unlinkat(file->directory, basename(file->partial), 0);
    close(fd);
    return r;
}

int whole_file_open(struct whole_file *file, const char *path, struct error *err)
{
    char above[PATH_MAX];
    snprintf(above, sizeof(above), "%.*s.", (int)(basename(path) - path), path);
    file->path = path;
    file->directory = open(above, O_PATH | O_DIRECTORY | O_CLOEXEC);
    if (file->directory < 0)
        return error_set_errno(err, errno, "cannot create '%s'", path);
    const int r = whole_file_begin(file, err);
    if (r)
        close(file->directory);
    return r;
}

int whole_file_end(struct whole_file *file, int error, struct error *err)
{
    int r = 0;
    if (!error && (fflush(file->stream) || fsync(fileno(file->stream))))
        r = -errno;
    unfinished[0] = 0; // the name is free soon, and another process may then use it
    if (!error && !r &&
        renameat(file->directory, basename(file->partial), file->directory, basename(file->path)))
        r = -errno;
    // Remove the file while it is locked: afterwards it may belong to another process.
    if (error || r)
        unlinkat(file->directory, basename(file->partial), 0);
    fclose(file->stream);
    close(file->directory);
    if (error)
        return error;
    if (r)
        return error_set_errno(err, -r, "cannot write '%s'", file->path);
    r = sync_directory_of(file->path);
    return r ? error_set(err, WHOLE_FILE_UNFLUSHED, "cannot flush '%s' to disk: %s", file->path,
                         strerror(-r))
             : 0;
}
