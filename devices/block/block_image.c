#include "devices/block/block_image.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <time.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/retry.h"

void block_files_close(struct block_files *files)
{
    for (unsigned i = 0; i < BLOCK_FILE_ROLES; i++)
        descriptor_close(&files->fds[i]);
}

int block_files_duplicate(const struct block_files *files, struct block_files *copy)
{
    *copy = (struct block_files){{-1, -1, -1}};
    for (unsigned i = 0; i < BLOCK_FILE_ROLES; i++) {
        if (files->fds[i] < 0)
            continue;
        copy->fds[i] = fcntl(files->fds[i], F_DUPFD_CLOEXEC, 0);
        if (copy->fds[i] >= 0)
            continue;
        int code = errno;
        block_files_close(copy);
        return -code;
    }
    return 0;
}

int block_image_refuse_unfilled(const char *path, struct error *err)
{
    static const char mark[] = "its-image-has-not-arrived";
    char target[sizeof(mark) + 1] = "";
    if (readlink(path, target, sizeof(target) - 1) < 0 || strcmp(target, mark) != 0)
        return 0;
    return error_set(err, EUCLEAN,
                     "disk '%s' was only partly copied by ferry 0.3.0. Run the machine with that "
                     "version to finish the copy, or delete the disk and lose its data",
                     path);
}

int block_image_open(const char *path, const struct block_file_config *config, struct error *err)
{
    int flags = (config->read_only ? O_RDONLY : O_RDWR) | O_CLOEXEC | O_NOCTTY;
    if (config->cache == BLOCK_CACHE_NONE)
        flags |= O_DIRECT;
    const int fd = path_open(path, flags, 0);
    if (fd >= 0)
        return fd;
    if (block_image_refuse_unfilled(path, err))
        return -EUCLEAN;
    int code = -fd;
    if (code == ESPIPE)
        return error_set(err, ENOTBLK, "disk image '%s' is not a regular file or block device",
                         path);
    if (code == EINVAL && config->cache == BLOCK_CACHE_NONE)
        return error_set(err, code,
                         "disk image '%s': the file system doesn't support direct I/O (use "
                         "cache=writeback instead of cache=none)",
                         path);
    if ((code == EROFS || code == EACCES) && !config->read_only)
        return error_set_errno(
            err, code, "cannot open disk image '%s' for writing (add ',ro' to attach it read-only)",
            path);
    return error_set_errno(err, code, "cannot open disk image '%s'", path);
}

// The lock of an image covers every byte that a file can have, but not every offset. The probe
// locks of block_image_set_probe() lie behind it.
#define LOCKED_BYTES (INT64_C(1) << 62)

static int set_lock(int fd, short type, off_t start, off_t length)
{
    // l_pid must be 0 for locks of open file descriptions.
    struct flock lock = {.l_type = type, .l_whence = SEEK_SET, .l_start = start, .l_len = length};
    int rc;
    do
        rc = fcntl(fd, F_OFD_SETLK, &lock);
    while (rc < 0 && errno == EINTR);
    return rc < 0 ? -errno : 0;
}

// Whether a line of a process's fdinfo describes a conflicting lock. The line looks like "lock:\t1:
// OFDLCK  ADVISORY  WRITE -1 08:01:1234 0 EOF". Only descriptors that hold the lock have it.
static bool line_has_lock(const char *line, const struct stat *st, bool read_only)
{
    char kind[16], access[8];
    unsigned major_number, minor_number;
    unsigned long inode;
    if (sscanf(line, "lock: %*d: %15s %*s %7s %*d %x:%x:%lu", kind, access, &major_number,
               &minor_number, &inode) != 5)
        return false;
    if (inode != st->st_ino || major_number != major(st->st_dev) ||
        minor_number != minor(st->st_dev))
        return false;
    return !read_only || strcmp(access, "WRITE") == 0;
}

static bool process_holds(const char *pid, const struct stat *st, bool read_only)
{
    char path[600];
    snprintf(path, sizeof(path), "/proc/%s/fdinfo", pid);
    auto_closedir DIR *directory = opendir(path);
    if (!directory)
        return false;
    bool found = false;
    struct dirent *entry;
    while (!found && (entry = readdir(directory))) {
        if (entry->d_name[0] == '.')
            continue;
        snprintf(path, sizeof(path), "/proc/%s/fdinfo/%s", pid, entry->d_name);
        FILE *file = fopen(path, "re");
        if (!file)
            continue;
        char line[256];
        while (!found && fgets(line, sizeof(line), file))
            found = line_has_lock(line, st, read_only);
        fclose(file);
    }
    return found;
}

// Finds the process that holds a conflicting lock, as "process 12 (ferry)"; empty if it is unknown.
// F_OFD_GETLK does not name owners, so this checks every process that it may inspect.
static void block_image_find_holder(int fd, bool read_only, char *out, size_t size)
{
    struct stat st;
    out[0] = 0;
    auto_closedir DIR *proc = fstat(fd, &st) == 0 ? opendir("/proc") : NULL;
    if (!proc)
        return;
    struct dirent *entry;
    while (!out[0] && (entry = readdir(proc))) {
        if (entry->d_name[0] < '1' || entry->d_name[0] > '9')
            continue;
        if (!process_holds(entry->d_name, &st, read_only))
            continue;
        char path[300], command[32] = "?";
        snprintf(path, sizeof(path), "/proc/%s/comm", entry->d_name);
        FILE *file = fopen(path, "re");
        if (file) {
            if (fgets(command, sizeof(command), file))
                command[strcspn(command, "\n")] = 0;
            fclose(file);
        }
        snprintf(out, size, "process %.10s (%s)", entry->d_name, command);
    }
}

// QEMU takes only shared locks: on one byte for each thing that it does, and on one for each thing
// that it forbids. So a shared lock of the whole file would keep away a QEMU that only reads, and
// wouldn't conflict with one that writes. Afterwards, the lock reads and forbids changes.
static int block_image_agree_with_qemu(int fd, const char *path, struct error *err)
{
    enum { WRITES = 101, FORBIDS_WRITES = 201, FORBIDS_UNCHANGING_WRITES = 202 };
    struct flock writer = {.l_type = F_WRLCK, .l_start = WRITES, .l_len = 1};
    set_lock(fd, F_UNLCK, WRITES, FORBIDS_WRITES - WRITES);
    set_lock(fd, F_UNLCK, FORBIDS_UNCHANGING_WRITES, 1);
    // A lock from the first byte on is that of another reader of ferry.
    if (fcntl(fd, F_OFD_GETLK, &writer) != 0 || writer.l_type == F_UNLCK || writer.l_start == 0)
        return 0;
    set_lock(fd, F_UNLCK, 0, LOCKED_BYTES);
    return error_set(
        err, EAGAIN,
        "disk image '%s' is locked for writing by QEMU or a QEMU tool. Stop that program first",
        path);
}

int block_image_lock(int fd, const char *path, bool read_only, struct error *err)
{
    int rc = set_lock(fd, read_only ? F_RDLCK : F_WRLCK, 0, LOCKED_BYTES);
    if (rc == 0)
        return read_only ? block_image_agree_with_qemu(fd, path, err) : 0;
    if (rc != -EAGAIN && rc != -EACCES)
        return error_set_errno(err, -rc, "cannot lock disk image '%s'", path);
    char holder[80];
    block_image_find_holder(fd, read_only, holder, sizeof(holder));
    return error_set(
        err, EAGAIN, "disk image '%s' is %s by %s. Stop that process first%s", path,
        read_only ? "locked for writing" : "in use",
        holder[0] ? holder : "another process (possibly on another host)",
        read_only ? "" : ", or open the image read-only in both processes (add ',ro' to --disk)");
}

int block_image_claim(int fd, const char *path, bool read_only, struct error *err)
{
    enum { LIMIT_MS = 2000, PAUSE_MS = 10 };
    char holder[80];
    struct retry retry = retry_begin(LIMIT_MS, PAUSE_MS);
    while (block_image_holder(fd, read_only, holder, sizeof(holder)) && !holder[0] &&
           retry_pause(&retry))
        continue;
    return block_image_lock(fd, path, read_only, err);
}

bool block_image_holder(int fd, bool read_only, char *out, size_t size)
{
    struct flock lock = {
        .l_type = read_only ? F_RDLCK : F_WRLCK, .l_whence = SEEK_SET, .l_len = LOCKED_BYTES};
    if (fcntl(fd, F_OFD_GETLK, &lock) < 0 || lock.l_type == F_UNLCK)
        return false;
    block_image_find_holder(fd, read_only, out, size);
    return true;
}

int block_image_unlock(int fd)
{
    return set_lock(fd, F_UNLCK, 0, 0);
}

// Never directly behind the image's lock: the kernel would merge the two locks.
static off_t block_image_probe_offset(uint64_t probe)
{
    return LOCKED_BYTES + 2 + (off_t)(probe % (LOCKED_BYTES - 4));
}

int block_image_set_probe(int fd, bool read_only, uint64_t probe)
{
    return set_lock(fd, read_only ? F_RDLCK : F_WRLCK, block_image_probe_offset(probe), 1);
}

void block_image_unmark(int fd)
{
    set_lock(fd, F_UNLCK, LOCKED_BYTES, 0);
}

bool block_image_has_probe(int fd, bool read_only, uint64_t probe)
{
    // A write lock conflicts with every lock, and the answer contains the range of the existing
    // lock.
    struct flock lock = {.l_type = F_WRLCK,
                         .l_whence = SEEK_SET,
                         .l_start = block_image_probe_offset(probe),
                         .l_len = 1};
    return fcntl(fd, F_OFD_GETLK, &lock) == 0 && lock.l_type != F_UNLCK &&
           (read_only || lock.l_type == F_WRLCK) &&
           lock.l_start == block_image_probe_offset(probe) && lock.l_len == 1;
}
