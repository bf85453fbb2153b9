#include "host/machines/running_disks.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>

#include "base/array.h"
#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/directory_names.h"
#include "base/json_fields.h"
#include "base/process/run_program.h"
#include "devices/block/block_image.h"
#include "devices/block/block_nbd.h"
#include "devices/block/block_overlay.h"
#include "host/machines/machine_client.h"
#include "host/machines/run_record.h"

enum { CONNECT_MS = 2000, PROBE_MS = 5000 };

// Whether the disk is a regular file of this host that no process has locked.
static bool running_disks_is_unlocked(const struct disk_config *disk)
{
    char holder[80];
    struct stat st;
    if (block_nbd_is_address(disk->path))
        return false;
    auto_close int fd = path_open(disk->path, O_RDONLY | O_NONBLOCK | O_CLOEXEC, 0);
    if (fd < 0 || fstat(fd, &st) != 0 || !S_ISREG(st.st_mode))
        return false;
    return !block_image_holder(fd, disk->read_only, holder, sizeof(holder));
}

// ---- the files of the machine's process ----
// They come from /proc, so the machine can't lie about them, and older versions needn't help.

#define DELETED_SUFFIX " (deleted)"

struct open_file {
    struct stat st;
    int deleted; // a descriptor for reading if the file no longer has a name, or -1
    char *former_path;
    char *name;    // as the kernel shows it, or NULL
    char link[48]; // its path in /proc
};

struct open_files {
    struct open_file *list;
    size_t count, capacity;
    bool has_deleted;
};

static void open_files_free(struct open_files *files)
{
    for (size_t i = 0; i < files->count; i++) {
        cleanup_close(&files->list[i].deleted);
        free(files->list[i].former_path);
        free(files->list[i].name);
    }
    free(files->list);
}
#define auto_open_files __attribute__((cleanup(open_files_free)))

static bool open_files_have(const struct open_files *files, const struct stat *st)
{
    for (size_t i = 0; i < files->count; i++)
        if (files->list[i].st.st_dev == st->st_dev && files->list[i].st.st_ino == st->st_ino)
            return true;
    return false;
}

// Opens a deleted file. The process may exchange its descriptor meanwhile, so only the first open()
// goes by the number, and it has no side effects.
static void open_files_take_deleted(struct open_file *file, int directory, const char *number)
{
    char own[32], path[PATH_MAX];
    struct stat st;
    auto_close int handle = openat(directory, number, O_PATH | O_CLOEXEC);
    if (handle < 0 || fstat(handle, &st) != 0 || !S_ISREG(st.st_mode) || st.st_nlink)
        return;
    snprintf(own, sizeof(own), "/proc/self/fd/%d", handle);
    const ssize_t length = readlink(own, path, sizeof(path)) - (ssize_t)strlen(DELETED_SUFFIX);
    if (length <= 0 || strncmp(path, "/memfd:", strlen("/memfd:")) == 0)
        return;
    file->former_path = strndup(path, (size_t)length);
    if (file->former_path)
        file->deleted = open(own, O_RDONLY | O_CLOEXEC);
}

static void open_files_read(struct open_files *files, pid_t process)
{
    char path[32];
    snprintf(path, sizeof(path), "/proc/%d/fd", (int)process);
    auto_close int directory = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    auto_free char **numbers = directory < 0 ? NULL : directory_names(directory, ".");
    for (char **number = numbers; number && *number; number++) {
        struct open_file file = {.deleted = -1};
        struct statx cached; // a file server that hangs must not block `ferry ps`
        if (statx(directory, *number, AT_STATX_DONT_SYNC, STATX_BASIC_STATS, &cached) != 0 ||
            !S_ISREG(cached.stx_mode))
            continue;
        file.st.st_dev = makedev(cached.stx_dev_major, cached.stx_dev_minor);
        file.st.st_ino = cached.stx_ino;
        file.st.st_mtime = cached.stx_mtime.tv_sec;
        if (open_files_have(files, &file.st))
            continue;
        if (array_reserve(files->list, files->count, files->capacity))
            return;
        if (!cached.stx_nlink)
            open_files_take_deleted(&file, directory, *number);
        char name[PATH_MAX];
        const ssize_t length = readlinkat(directory, *number, name, sizeof(name));
        file.name = length > 0 ? strndup(name, (size_t)length) : NULL;
        snprintf(file.link, sizeof(file.link), "%s/%.12s", path, *number);
        files->has_deleted |= file.deleted >= 0;
        files->list[files->count++] = file;
    }
}

// ---- deleted disks ----

// Whether the process no longer has the file at this path. Paths in /proc and /dev are left out:
// they can name a file that never had a name.
static bool running_disks_is_lost(const struct open_files *files, const char *path)
{
    struct stat st;
    if (*path != '/' || strncmp(path, "/proc/", 6) == 0 || strncmp(path, "/dev/fd/", 8) == 0)
        return false;
    // Only ask the storage if in doubt, because it may hang.
    for (size_t i = 0; i < files->count; i++)
        if (!files->list[i].former_path && files->list[i].name &&
            strcmp(files->list[i].name, path) == 0)
            return false;
    return stat(path, &st) != 0 || (S_ISREG(st.st_mode) && !open_files_have(files, &st));
}

// Counts the last components that two paths share. The others may differ because of symbolic links,
// or because the machine has a mount namespace of its own.
static unsigned running_disks_count_common(const char *first, const char *second)
{
    const char *a = first + strlen(first), *b = second + strlen(second);
    unsigned count = 0;
    while (a > first && b > second && *--a == *--b)
        count += *a == '/';
    return count;
}

// Returns the deleted file that had this path, or NULL.
static struct open_file *running_disks_find_by_path(struct open_files *files, const char *path)
{
    struct open_file *best = NULL;
    unsigned most = 0;
    if (!running_disks_is_lost(files, path))
        return NULL;
    for (struct open_file *file = files->list; file < files->list + files->count; file++) {
        const unsigned common =
            file->deleted < 0 ? 0 : running_disks_count_common(file->former_path, path);
        if (common > most) {
            most = common;
            best = file;
        }
    }
    return best;
}

// Takes a file that belongs to one disk out of `files`. Returns its descriptor, or -1.
static int running_disks_take_by_path(struct open_files *files, const char *path)
{
    struct open_file *file = running_disks_find_by_path(files, path);
    if (!file)
        return -1;
    const int fd = file->deleted;
    file->deleted = -1;
    return fd;
}

// Several disks can have the same base.
static int running_disks_open_base(struct open_files *files, const char *path)
{
    const struct open_file *file = running_disks_find_by_path(files, path);
    return file ? fcntl(file->deleted, F_DUPFD_CLOEXEC, 0) : -1;
}

// An image may have had another name than its disk: behind a symbolic link, or after a rename. The
// machine's lock tells it from other deleted files. A reader then compares the inode numbers.
static int running_disks_take_by_lock(struct open_files *files, const char *path,
                                      const struct machine_config *running)
{
    char holder[80];
    if (!running_disks_is_lost(files, path))
        return -1;
    for (struct open_file *file = files->list; file < files->list + files->count; file++) {
        const int fd = file->deleted;
        if (fd < 0 || !block_image_holder(fd, true, holder, sizeof(holder)))
            continue;
        const char *extension = strrchr(file->former_path, '.');
        if ((extension && strcmp(extension, ".map") == 0) ||
            running_disks_count_common(file->former_path, running->firmware_vars ?: ""))
            continue;
        file->deleted = -1;
        return fd;
    }
    return -1;
}

static void running_disks_match(struct open_files *files, const struct machine_config *running,
                                struct block_files deleted[MACHINE_DISKS_LIMIT])
{
    char map[PATH_MAX];
    for (unsigned i = 0; i < MACHINE_DISKS_LIMIT; i++)
        deleted[i] = (struct block_files){{-1, -1, -1}};
    for (unsigned i = 0; i < running->disk_count && files->has_deleted; i++) {
        const struct disk_config *disk = &running->disks[i];
        if (disk->read_only)
            continue;
        deleted[i].fds[BLOCK_IN_IMAGE] = running_disks_take_by_path(files, disk->path);
        if (disk->base && block_overlay_map_path(disk->path, map) == 0)
            deleted[i].fds[BLOCK_IN_MAP] = running_disks_take_by_path(files, map);
    }
    for (unsigned i = 0; i < running->disk_count && files->has_deleted; i++) {
        const struct disk_config *disk = &running->disks[i];
        if (disk->read_only)
            continue;
        if (deleted[i].fds[BLOCK_IN_IMAGE] < 0)
            deleted[i].fds[BLOCK_IN_IMAGE] = running_disks_take_by_lock(files, disk->path, running);
        if (disk->base)
            deleted[i].fds[BLOCK_IN_BASE] = running_disks_open_base(files, disk->base);
    }
}

void running_disks_open_deleted(struct control_client *machine,
                                const struct machine_config *running,
                                struct block_files deleted[MACHINE_DISKS_LIMIT])
{
    auto_open_files struct open_files files = {0};
    open_files_read(&files, control_client_peer_pid(machine));
    running_disks_match(&files, running, deleted);
}

static bool running_disks_lacks_backing(struct open_files *files, const struct disk_config *disk)
{
    for (unsigned i = 0; i < DISK_BACKING_LIMIT && disk->backing[i] && !disk->read_only; i++)
        if (running_disks_find_by_path(files, disk->backing[i]))
            return true;
    return false;
}

json_t *running_disks_list_deleted(struct control_client *machine)
{
    auto_config struct machine_config running = {0};
    struct block_files deleted[MACHINE_DISKS_LIMIT];
    auto_open_files struct open_files files = {0};
    json_auto_t *list = json_array();
    open_files_read(&files, control_client_peer_pid(machine));
    json_auto_t *record = files.has_deleted ? run_record_read(machine) : NULL;
    if (record)
        run_record_describe(record, &running, &(struct error){0});
    running_disks_match(&files, &running, deleted);
    for (unsigned i = 0; i < running.disk_count; i++) {
        const struct disk_config *disk = &running.disks[i];
        if (running_disks_has_any(&deleted[i]) || running_disks_lacks_backing(&files, disk))
            json_array_append_new(
                list, json_pack("{s:s, s:s}", "id", DISK_ID(disk->number), "path", disk->path));
        block_files_close(&deleted[i]);
    }
    return json_array_size(list) ? json_incref(list) : NULL;
}

json_t *running_disks_list_deleted_of(const struct runtime_dir *dir, const char *name)
{
    struct control_client *machine = NULL;
    if (machine_client_connect(dir, name, CONNECT_MS, &machine, &(struct error){0}) != 0)
        return NULL;
    json_t *list = running_disks_list_deleted(machine);
    control_client_close(machine);
    return list;
}

int running_disks_check_not_deleted(struct control_client *machine, const char *id,
                                    struct error *err)
{
    json_auto_t *list = running_disks_list_deleted(machine);
    const json_t *disk = id ? json_list_find(list, "id", id) : json_array_get(list, 0);
    if (!disk)
        return 0;
    return error_set(err, ESTALE,
                     "this operation would lose the data on %s, whose file was deleted or replaced "
                     "while in use. To save the data, run `ferry stop` or `ferry disk export`",
                     json_field_text(disk, "id"));
}

// ---- displaced disks ----

static void open_files_read_machine(struct open_files *files, const struct runtime_dir *dir,
                                    const char *name)
{
    pid_t pid = 0;
    auto_close int process = machine_client_open_process(dir, name, &pid);
    if (process >= 0)
        open_files_read(files, pid);
}

// Whether the open file is still accessible, and differs from `current`. A child process checks
// this, because the old mount may hang.
static bool open_file_has_own_data(const struct open_file *file, const struct stat *current)
{
    int status = 0;
    const pid_t child = fork();
    if (child == 0) {
        struct statx held;
        if (statx(AT_FDCWD, file->link, AT_STATX_FORCE_SYNC, STATX_CTIME, &held) != 0)
            _exit(errno != ESTALE && errno != ENOTCONN && errno != EIO);
        _exit(held.stx_ctime.tv_sec != current->st_ctim.tv_sec ||
              held.stx_ctime.tv_nsec != current->st_ctim.tv_nsec);
    }
    const int r = child < 0 ? -errno : program_wait_within(child, PROBE_MS, &status);
    return r != -ETIMEDOUT && (r || status);
}

// Whether the process opened the file at `path` through an earlier mount. The inode number survives
// a remount, but an outdated snapshot or replica of the file system has the same number.
static bool running_disks_is_remounted(const struct open_files *files, const char *path)
{
    struct stat st;
    if (stat(path, &st) != 0)
        return false;
    for (size_t i = 0; i < files->count; i++)
        if (files->list[i].st.st_ino == st.st_ino && files->list[i].st.st_mtime <= st.st_mtime &&
            !open_file_has_own_data(&files->list[i], &st))
            return true;
    return false;
}

int running_disks_check_same_files(const struct runtime_dir *dir, const char *name,
                                   const struct machine_config *running, struct error *err)
{
    auto_open_files struct open_files files = {0};
    open_files_read_machine(&files, dir, name);
    for (unsigned i = 0; i < running->disk_count; i++) {
        const struct disk_config *disk = &running->disks[i];
        if (!disk->read_only && running_disks_is_unlocked(disk) &&
            !running_disks_is_remounted(&files, disk->path))
            return error_set(err, ESTALE,
                             "disk image '%s' was moved, replaced or deleted while in use. Put the "
                             "original file back if you still have it. Otherwise, stop the "
                             "machine, and ferry will recover the file",
                             disk->path);
    }
    return 0;
}

// Whether another file is at this path.
static bool running_disks_is_displaced(const struct open_files *files, const char *path)
{
    return files->count && running_disks_is_lost(files, path) && access(path, F_OK) == 0 &&
           !running_disks_is_remounted(files, path);
}

void running_disks_warn_of_displaced(const struct runtime_dir *dir, const char *name)
{
    auto_config struct machine_config running = {0};
    struct block_files deleted[MACHINE_DISKS_LIMIT];
    auto_open_files struct open_files files = {0};
    open_files_read_machine(&files, dir, name);
    if (!files.count)
        return;
    run_record_describe_running(dir, name, &running);
    running_disks_match(&files, &running, deleted);
    for (unsigned i = 0; i < running.disk_count; i++) {
        const struct disk_config *disk = &running.disks[i];
        if (!disk->read_only && deleted[i].fds[BLOCK_IN_IMAGE] < 0 &&
            running_disks_is_displaced(&files, disk->path))
            fprintf(stderr,
                    "warning: %s: '%s' was replaced by a file that doesn't contain the guest's "
                    "latest writes. The original still exists under another name. Move it back "
                    "before you start the machine again\n",
                    name, disk->path);
        block_files_close(&deleted[i]);
    }
}

struct held_devices running_disks_hold_devices(const struct machine_config *config)
{
    struct held_devices held = {0};
    for (unsigned i = 0; i < config->disk_count; i++) {
        struct stat status;
        if (stat(config->disks[i].path, &status) != 0 || !S_ISBLK(status.st_mode))
            continue;
        const int fd =
            path_open(config->disks[i].path, O_RDONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0);
        if (fd >= 0)
            held.fds[held.count++] = fd;
    }
    return held;
}

void running_disks_release_devices(struct held_devices *held)
{
    while (held->count)
        close(held->fds[--held->count]);
}
