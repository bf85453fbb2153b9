#include "host/life/snapshots.h"

#include <dirent.h>
#include <fcntl.h>
#include <linux/fs.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <time.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/descriptor_message.h"
#include "base/files/data_dir.h"
#include "base/files/regular_file.h"
#include "base/files/replace_file.h"
#include "base/files/sync_directory.h"
#include "devices/block/block_image.h"
#include "host/images/sparse.h"
#include "host/images/store_internal.h"
#include "host/life/saved_machine.h"

#define PRESENT   ".present"
#define PARTIAL   ".partial"
#define RESTORING "restoring"
#define NEW       ".restored"

// ---- places ----

bool snapshot_name_is_valid(const char *text)
{
    return name_is_valid(text) && !strchr(text, '.');
}

int snapshot_file_path(const char *runtime_dir, const char *machine, const char *name,
                       const char *file, char *out, struct error *err)
{
    char entry[NAME_LIMIT * 2 + 32];
    snprintf(entry, sizeof(entry), "snapshots/%.*s%s%.32s", NAME_LIMIT, name, *file ? "/" : "",
             file);
    return saved_machine_path(runtime_dir, machine, entry, out, err);
}

bool snapshot_is_saved(const char *runtime_dir, const char *machine, const char *name)
{
    char path[PATH_MAX];
    return snapshot_name_is_valid(name) && name_is_valid(machine) &&
           snapshot_file_path(runtime_dir, machine, name, "snapshot.json", path, NULL) == 0 &&
           access(path, F_OK) == 0;
}

static int open_snapshots(const char *runtime_dir, const char *machine, bool create,
                          struct error *err)
{
    char path[PATH_MAX];
    int r = saved_machine_path(runtime_dir, machine, "snapshots", path, err);
    if (!r && create && mkdir(path, 0700) != 0 && errno != EEXIST)
        r = error_set_errno(err, errno, "making '%s'", path);
    if (r)
        return r;
    int fd = open(path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    return fd >= 0 ? fd : error_set_errno(err, errno, "'%s'", path);
}

// Only one command works on the snapshots of a machine at a time.
static int lock_snapshots(const char *runtime_dir, const char *machine, struct error *err)
{
    int fd = open_snapshots(runtime_dir, machine, true, err);
    if (fd < 0 || flock(fd, LOCK_EX | LOCK_NB) == 0 || errno != EWOULDBLOCK)
        return fd;
    close(fd);
    return error_set(err, EBUSY, "another command is working on snapshots of '%s': wait for it",
                     machine);
}

static void unlock_snapshots(int fd)
{
    if (fd < 0)
        return;
    flock(fd, LOCK_UN); // a child of this process may still have the descriptor
    close(fd);
}

// Reads which snapshot the machine's disks come from. "" for none.
static void read_present(int snapshots, char name[NAME_LIMIT + 1])
{
    int fd = regular_file_open(snapshots, PRESENT);
    ssize_t n = fd < 0 ? 0 : read(fd, name, NAME_LIMIT);
    name[n > 0 ? n : 0] = 0;
    if (fd >= 0)
        close(fd);
}

static uint64_t nanoseconds_of(const struct timespec *time)
{
    return (uint64_t)time->tv_sec * NSEC_PER_SEC + (uint64_t)time->tv_nsec;
}

// ---- what a machine writes to ----

static int snapshots_add_file(struct snapshot_copy *copy, const char *path, const char *what,
                              uint64_t *bytes, struct error *err)
{
    struct stat st;
    if (stat(path, &st) != 0)
        return error_set_errno(err, errno, "%s '%s'", what, path);
    if (!S_ISREG(st.st_mode))
        return error_set(err, EINVAL,
                         "%s '%s' is no file, so ferry can't copy it. Let its storage make a "
                         "snapshot while the machine is paused, and save the memory to a file "
                         "(ferry snapshot %s ./FILE)",
                         what, path, copy->machine);
    *bytes += (uint64_t)st.st_blocks * 512;
    json_array_append_new(copy->files, json_pack("{s:s}", "path", path));
    return 0;
}

static int find_files(struct snapshot_copy *copy, const struct machine_config *config,
                      uint64_t *bytes, struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < config->disk_count && !r; i++) {
        const struct disk_config *disk = &config->disks[i];
        char map[PATH_MAX];
        if (disk->read_only)
            continue;
        r = snapshots_add_file(copy, disk->path, "disk", bytes, err);
        if (!r && disk->base && snprintf(map, sizeof(map), "%s.map", disk->path) < PATH_MAX)
            r = snapshots_add_file(copy, map, "disk", bytes, err);
    }
    if (!r && config->firmware_vars && access(config->firmware_vars, F_OK) == 0)
        r = snapshots_add_file(copy, config->firmware_vars, "UEFI variables", bytes, err);
    return r;
}

// With shared blocks, a snapshot needs nearly no space. That is only known once it is made.
static int check_space(const struct snapshot_copy *copy, uint64_t bytes, struct error *err)
{
    struct statvfs space;
    if (fstatvfs(copy->fd, &space) != 0 || space.f_bavail * space.f_frsize > bytes)
        return 0;
    int probe = openat(copy->fd, ".", O_RDWR | O_TMPFILE | O_CLOEXEC, 0600);
    const char *path = json_string_value(json_object_get(json_array_get(copy->files, 0), "path"));
    int from = probe < 0 || !path ? -1 : open(path, O_RDONLY | O_CLOEXEC);
    bool shares = from >= 0 && ioctl(probe, FICLONE, from) == 0;
    if (from >= 0)
        close(from);
    if (probe >= 0)
        close(probe);
    return shares ? 0
                  : error_set(err, ENOSPC,
                              "the snapshot needs up to %llu MiB, and there are %llu MiB free in "
                              "'%s': remove older ones (ferry snapshot rm), or free some space",
                              (unsigned long long)(bytes >> 20),
                              (unsigned long long)(space.f_bavail * space.f_frsize >> 20),
                              copy->directory);
}

// ---- making a snapshot ----

// Makes the directory for the incomplete snapshot. An interrupted command may have left one.
static int open_partial(struct snapshot_copy *copy, struct error *err)
{
    int r = image_remove_tree(copy->snapshots, PARTIAL);
    if (!r && mkdir(copy->partial, 0700) != 0)
        r = -errno;
    copy->fd = r ? -1 : open(copy->partial, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    return copy->fd < 0 ? error_set_errno(err, r ? -r : errno, "making '%s'", copy->partial) : 0;
}

int snapshot_copy_begin(struct snapshot_copy *copy, const char *runtime_dir,
                        const struct machine_config *config, const char *name, struct error *err)
{
    uint64_t bytes = 0;
    *copy = (struct snapshot_copy){.machine = config->name,
                                   .name = name,
                                   .snapshots = -1,
                                   .fd = -1,
                                   .files = json_array(),
                                   .description = machine_config_to_json(config)};
    copy->snapshots = lock_snapshots(runtime_dir, config->name, err);
    if (copy->snapshots < 0)
        return copy->snapshots;
    if (snapshot_is_saved(runtime_dir, config->name, name))
        return error_set(err, EEXIST,
                         "'%s' has a snapshot '%s' already: choose another name, or remove it "
                         "(ferry snapshot rm %s %s)",
                         config->name, name, config->name, name);
    int r = snapshot_file_path(runtime_dir, config->name, name, "", copy->directory, err);
    if (!r)
        r = snapshot_file_path(runtime_dir, config->name, PARTIAL, "", copy->partial, err);
    if (!r)
        r = open_partial(copy, err);
    if (!r)
        r = find_files(copy, config, &bytes, err);
    return r ? r : check_space(copy, bytes, err);
}

static int create_copy(const struct snapshot_copy *copy, const char *name, struct error *err)
{
    int fd = openat(copy->fd, name, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    return fd >= 0 ? fd : error_set_errno(err, errno, "making a file in '%s'", copy->partial);
}

// Creates the copies, and describes them for the machine.
static json_t *snapshots_request(struct snapshot_copy *copy, int *fds, unsigned *count,
                                 struct error *err)
{
    json_t *params = json_object(), *files = json_array();
    if (copy->has_state) {
        fds[*count] = create_copy(copy, "state", err);
        json_object_set_new(params, "file", json_pack("{s:i}", "fd", (int)*count));
        *count += fds[*count] >= 0;
    }
    for (size_t i = 0; i < json_array_size(copy->files) && !err->code; i++) {
        char name[24];
        snprintf(name, sizeof(name), "%zu", i);
        if (*count == DESCRIPTORS_IN_MESSAGE) {
            error_set(err, E2BIG, "the machine has too many disks for a snapshot");
            break;
        }
        fds[*count] = create_copy(copy, name, err);
        json_array_append_new(files,
                              json_pack("{s:O, s:{s:i}}", "path",
                                        json_object_get(json_array_get(copy->files, i), "path"),
                                        "copy", "fd", (int)*count));
        *count += fds[*count] >= 0;
    }
    json_object_set_new(params, "files", files);
    return params;
}

// Sends the request. Returns this side of its gate (migrate/snapshot.h), or -errno with a message.
static int snapshots_ask(struct snapshot_copy *copy, struct control_client *client,
                         struct error *err)
{
    int fds[DESCRIPTORS_IN_MESSAGE];
    unsigned count = 1;
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, fds) != 0)
        return error_set_errno(err, errno, "making a socket");
    int gate = fds[1];
    json_auto_t *params = snapshots_request(copy, fds, &count, err);
    json_object_set_new(params, "gate", json_pack("{s:i}", "fd", 0));
    int r = err->code
                ? -err->code
                : control_client_send(client, "snapshot", json_incref(params), fds, count, err);
    while (count > 0)
        close(fds[--count]);
    if (r)
        close(gate);
    return r ? r : gate;
}

int snapshot_copy_running(struct snapshot_copy *copy, struct control_client *client, bool memory,
                          int (*prepare)(void *opaque, struct error *err), void *opaque,
                          struct error *err)
{
    json_t *result = NULL, *file;
    char byte = 0;
    size_t i;
    if (!control_client_has_feature(client, "snapshot-files"))
        return error_set(err, EPROTONOSUPPORT,
                         "'%s' was started by an older version of ferry, which can't copy disks: "
                         "stop and start it first, or save only its memory (ferry snapshot %s "
                         "./FILE)",
                         copy->machine, copy->machine);
    copy->has_state = memory;
    int gate = snapshots_ask(copy, client, err);
    if (gate < 0)
        return gate;
    // If the machine closes the gate, its answer has the reason.
    int r = recv(gate, &byte, 1, 0) == 1 ? prepare(opaque, err) : 0;
    if (!r)
        send(gate, &byte, 1, MSG_NOSIGNAL);
    close(gate);
    int answer = control_client_await(client, &result, r ? &(struct error){0} : err);
    copy->was_running = json_is_true(json_object_get(result, "running"));
    json_array_foreach(copy->files, i, file)
        json_object_update(file, json_array_get(json_object_get(result, "files"), i));
    json_decref(result);
    return r ? r : answer;
}

static int snapshots_copy_file(struct snapshot_copy *copy, json_t *file, const char *name,
                               struct error *err)
{
    const char *path = json_string_value(json_object_get(file, "path"));
    struct stat st;
    int from = open(path, O_RDONLY | O_CLOEXEC);
    int to = create_copy(copy, name, NULL);
    struct sparse_writer writer = {.fd = to, .limit = UINT64_MAX};
    int r = from < 0 || to < 0 || fstat(from, &st) != 0 ? -errno : sparse_copy(from, &writer);
    if (!r) {
        json_object_set_new(file, "size", json_integer(st.st_size));
        json_object_set_new(file, "changed_ns",
                            json_integer((json_int_t)nanoseconds_of(&st.st_mtim)));
    }
    if (from >= 0)
        close(from);
    if (to >= 0)
        close(to);
    return r ? error_set_errno(err, -r, "copying '%s'", path) : 0;
}

int snapshot_copy_stopped(struct snapshot_copy *copy, struct error *err)
{
    json_t *file;
    size_t i;
    json_array_foreach(copy->files, i, file)
    {
        char name[24];
        snprintf(name, sizeof(name), "%zu", i);
        int r = snapshots_copy_file(copy, file, name, err);
        if (r)
            return r;
    }
    return 0;
}

static int sync_file(int dir, const char *name)
{
    int fd = openat(dir, name, O_RDONLY | O_NOFOLLOW | O_CLOEXEC);
    int r = fd < 0 || fsync(fd) != 0 ? -errno : 0;
    if (fd >= 0)
        close(fd);
    return r;
}

static int snapshots_complete(struct snapshot_copy *copy)
{
    char parent[NAME_LIMIT + 1];
    read_present(copy->snapshots, parent);
    int r = copy->has_state ? sync_file(copy->fd, "state") : 0;
    for (size_t i = 0; i < json_array_size(copy->files) && !r; i++) {
        char name[24];
        snprintf(name, sizeof(name), "%zu", i);
        r = sync_file(copy->fd, name);
    }
    json_t *record = json_pack(
        "{s:I, s:I, s:b, s:b, s:s, s:O, s:O}", "created", (json_int_t)time(NULL), "created_ns",
        (json_int_t)clock_realtime_ns(), "memory", copy->has_state, "running", copy->was_running,
        "parent", parent, "files", copy->files, "description", copy->description);
    char *text = json_dumps(record, JSON_INDENT(2));
    json_decref(record);
    if (!r)
        r = text ? replace_file(copy->fd, "snapshot.json", text, 0600) : -ENOMEM;
    free(text);
    if (!r && fsync(copy->fd) != 0)
        r = -errno;
    if (!r && rename(copy->partial, copy->directory) != 0)
        r = -errno;
    if (!r)
        r = sync_directory_of(copy->directory);
    if (!r)
        r = replace_file(copy->snapshots, PRESENT, copy->name, 0600);
    return r;
}

int snapshot_copy_end(struct snapshot_copy *copy, int result, struct error *err)
{
    int r = result ? result : snapshots_complete(copy);
    if (r && !result)
        error_set_errno(err, -r, "saving the snapshot '%s'", copy->name);
    if (r && copy->fd >= 0)
        image_remove_tree(AT_FDCWD, copy->partial);
    if (copy->fd >= 0)
        close(copy->fd);
    unlock_snapshots(copy->snapshots);
    json_decref(copy->files);
    json_decref(copy->description);
    return r;
}

// ---- the way back ----

static json_t *snapshots_read_record(const char *path, struct error *err)
{
    json_error_t why;
    int fd = regular_file_open(AT_FDCWD, path);
    json_t *record = fd < 0 ? NULL : json_loadfd(fd, 0, &why);
    if (fd < 0)
        error_set_errno(err, -fd, "reading '%s'", path);
    else if (!record)
        error_set(err, EINVAL, "'%s' is damaged: %s", path, why.text);
    if (fd >= 0)
        close(fd);
    return record;
}

int snapshot_copy_file(const char *from_path, const char *to_path, const struct timespec *changed,
                       struct error *err)
{
    auto_close int from = open(from_path, O_RDONLY | O_NOFOLLOW | O_CLOEXEC);
    return from < 0 ? error_set_errno(err, errno, "copying '%s'", from_path)
                    : snapshot_copy_open_file(from, to_path, changed, err);
}

int snapshot_copy_open_file(int from, const char *to_path, const struct timespec *changed,
                            struct error *err)
{
    int to = open(to_path, O_RDWR | O_CREAT | O_TRUNC | O_NOFOLLOW | O_CLOEXEC, 0600);
    struct sparse_writer writer = {.fd = to, .limit = UINT64_MAX};
    int r = to < 0 ? -errno : sparse_copy(from, &writer);
    if (!r && changed && futimens(to, (const struct timespec[]){*changed, *changed}) != 0)
        r = -errno;
    if (!r && fsync(to) != 0)
        r = -errno;
    if (!r)
        r = sync_directory_of(to_path);
    if (to >= 0)
        close(to);
    return r ? error_set_errno(err, -r, "copying to '%s'", to_path) : 0;
}

// Copies a file beside the one that it will replace. Snapshots of memory know their disks by size
// and time (migrate/snapshot/snapshot.h).
static int copy_back(const char *from_path, const json_t *file, struct error *err)
{
    char path[PATH_MAX];
    const char *place = json_string_value(json_object_get(file, "path"));
    uint64_t changed = (uint64_t)json_integer_value(json_object_get(file, "changed_ns"));
    const struct timespec time = {(time_t)(changed / NSEC_PER_SEC), (long)(changed % NSEC_PER_SEC)};
    struct stat st;
    if (!place || snprintf(path, sizeof(path), "%s" NEW, place) >= PATH_MAX)
        return error_set(err, EINVAL, "the snapshot's record is damaged");
    int r = snapshot_copy_file(from_path, path, &time, err);
    if (!r && stat(place, &st) == 0 &&
        (chown(path, st.st_uid, st.st_gid) != 0 || chmod(path, st.st_mode & 07777) != 0))
        r = error_set_errno(err, errno, "copying to '%s'", path);
    return r;
}

static void remove_copies(const json_t *files)
{
    const json_t *file;
    size_t i;
    json_array_foreach(files, i, file)
    {
        char path[PATH_MAX];
        const char *place = json_string_value(json_object_get(file, "path"));
        if (place && snprintf(path, sizeof(path), "%s" NEW, place) < PATH_MAX)
            unlink(path);
    }
}

static int replace_text(char **text, const char *with, struct error *err)
{
    char *copy = with ? strdup(with) : NULL;
    if (with && !copy)
        return error_set(err, ENOMEM, "out of memory");
    free(*text);
    *text = copy;
    return 0;
}

static int take_disk_paths(struct machine_config *config, void *opaque, struct error *err)
{
    const struct machine_config *snapshot = opaque;
    int r = 0;
    for (unsigned i = 0; i < config->disk_count; i++)
        for (unsigned k = 0; k < snapshot->disk_count && !r; k++) {
            const struct disk_config *disk = &snapshot->disks[k];
            if (disk->number != config->disks[i].number)
                continue;
            r = replace_text(&config->disks[i].path, disk->path, err);
            if (!r)
                r = replace_text(&config->disks[i].base, disk->base, err);
        }
    return r;
}

// After a migration to another host and back, the machine's disks have other paths than those of
// the snapshot (host/life/arrival.h).
static int use_restored_disks(const char *runtime_dir, const char *machine, const json_t *record,
                              struct error *err)
{
    const json_t *description = json_object_get(record, "description");
    struct machine_config snapshot, config;
    if (!description) // the snapshot is of an older version
        return 0;
    if (machine_config_init(&snapshot) != 0)
        return error_set(err, ENOMEM, "out of memory");
    int r = machine_config_from_json(&snapshot, description, err);
    if (!r && machine_config_init(&config) != 0)
        r = error_set(err, ENOMEM, "out of memory");
    else if (!r) {
        r = saved_machine_edit(runtime_dir, machine, &config, take_disk_paths, &snapshot, err);
        machine_config_free(&config);
    }
    machine_config_free(&snapshot);
    return r;
}

int snapshot_restore_finish(const char *runtime_dir, const char *machine, struct error *err)
{
    char marker[PATH_MAX];
    int r = saved_machine_path(runtime_dir, machine, RESTORING, marker, err);
    if (r || access(marker, F_OK) != 0)
        return r;
    json_t *record = snapshots_read_record(marker, err), *file;
    if (!record)
        return -EINVAL;
    size_t i;
    json_array_foreach(json_object_get(record, "files"), i, file)
    {
        char path[PATH_MAX];
        const char *place = json_string_value(json_object_get(file, "path"));
        if (!place || snprintf(path, sizeof(path), "%s" NEW, place) >= PATH_MAX)
            continue;
        // It may be in place already. If neither is there, their storage is missing.
        if (!r && rename(path, place) != 0 && (errno != ENOENT || access(place, F_OK) != 0))
            r = error_set_errno(err, errno, "putting '%s' in its place", path);
        if (!r)
            r = sync_directory_of(place);
    }
    if (!r)
        r = use_restored_disks(runtime_dir, machine, record, err);
    int snapshots = r ? -1 : open_snapshots(runtime_dir, machine, false, NULL);
    const char *name = json_string_value(json_object_get(record, "snapshot"));
    if (snapshots >= 0 && name)
        replace_file(snapshots, PRESENT, name, 0600);
    if (snapshots >= 0)
        close(snapshots);
    // If the marker came back after a power failure, it would count for the next restore's copies.
    int left = r ? 0 : unlink(marker) != 0 ? -errno : sync_directory_of(marker);
    if (left)
        r = error_set_errno(err, -left, "removing '%s'", marker);
    json_decref(record);
    return r;
}

json_t *snapshot_read(const char *runtime_dir, const char *machine, const char *name,
                      struct machine_config *config, struct error *err)
{
    char path[PATH_MAX];
    if (!snapshot_is_saved(runtime_dir, machine, name)) {
        error_set(err, ENOENT, "'%s' has no snapshot '%s' (ferry snapshot ls %s)", machine, name,
                  machine);
        return NULL;
    }
    int r = snapshot_file_path(runtime_dir, machine, name, "snapshot.json", path, err);
    json_t *record = r ? NULL : snapshots_read_record(path, err);
    json_t *description = json_object_get(record, "description");
    // Without one, the snapshot is of an older version. The machine has probably not changed.
    if (record)
        r = description ? machine_config_from_json(config, description, err)
                        : saved_machine_read(runtime_dir, machine, config, err);
    if (!r)
        return record;
    json_decref(record);
    return NULL;
}

int snapshot_find_file(const json_t *record, const char *path, struct error *err)
{
    const json_t *file;
    size_t i;
    json_array_foreach(json_object_get(record, "files"), i, file)
    {
        const char *place = json_string_value(json_object_get(file, "path"));
        if (place && strcmp(place, path) == 0)
            return (int)i;
    }
    return error_set(err, ENOENT, "the snapshot has no copy of '%s'", path);
}

int snapshot_restore_begin(struct snapshot_restore *restore, const char *runtime_dir,
                           const char *machine, const char *name, struct error *err)
{
    char path[PATH_MAX];
    *restore = (struct snapshot_restore){.runtime_dir = runtime_dir, .machine = machine};
    restore->snapshots = lock_snapshots(runtime_dir, machine, err);
    if (restore->snapshots < 0)
        return restore->snapshots;
    // Its copies have the same names. While it isn't finished, the machine doesn't run.
    int r = snapshot_restore_finish(runtime_dir, machine, err);
    if (!r)
        r = snapshot_file_path(runtime_dir, machine, name, "snapshot.json", path, err);
    restore->record = r ? NULL : snapshots_read_record(path, err);
    if (!restore->record)
        return r ? r : -EINVAL;
    restore->was_running = json_is_true(json_object_get(restore->record, "running"));
    json_object_set_new(restore->record, "snapshot", json_string(name));
    json_t *file;
    size_t i;
    json_array_foreach(json_object_get(restore->record, "files"), i, file)
    {
        char number[24];
        const char *place = json_string_value(json_object_get(file, "path"));
        snprintf(number, sizeof(number), "%zu", i);
        if (!r && place)
            r = saved_machine_check_file(runtime_dir, machine, place, err);
        if (!r)
            r = snapshot_file_path(runtime_dir, machine, name, number, path, err);
        if (!r)
            r = copy_back(path, file, err);
    }
    return r;
}

// Keeps other machines from the files until their copies are in place.
static int claim_files(struct snapshot_restore *restore, struct error *err)
{
    const json_t *files = json_object_get(restore->record, "files"), *file;
    size_t i;
    restore->claims = calloc(json_array_size(files) + 1, sizeof(*restore->claims));
    if (!restore->claims)
        return error_set(err, ENOMEM, "out of memory");
    json_array_foreach(files, i, file)
    {
        struct error why = {0};
        const char *path = json_string_value(json_object_get(file, "path"));
        int fd = open(path, O_RDWR | O_NONBLOCK | O_CLOEXEC);
        restore->claims[i] = fd;
        if (fd >= 0 && block_image_claim(fd, path, false, &why) == -EAGAIN)
            return error_set(err, EBUSY, "%s", why.message);
    }
    return 0;
}

int snapshot_restore_commit(struct snapshot_restore *restore, struct error *err)
{
    char directory[PATH_MAX];
    int r = claim_files(restore, err);
    if (!r)
        r = saved_machine_path(restore->runtime_dir, restore->machine, NULL, directory, err);
    if (r)
        return r;
    // From here on, the restore will be completed.
    char *text = json_dumps(restore->record, JSON_INDENT(2));
    r = text ? replace_file_in(directory, RESTORING, text, 0600) : -ENOMEM;
    free(text);
    restore->is_committed = r == 0;
    return r ? error_set_errno(err, -r, "restoring '%s'", restore->machine)
             : snapshot_restore_finish(restore->runtime_dir, restore->machine, err);
}

void snapshot_restore_end(struct snapshot_restore *restore)
{
    json_t *files = json_object_get(restore->record, "files");
    if (!restore->is_committed)
        remove_copies(files);
    for (size_t i = 0; restore->claims && i < json_array_size(files); i++)
        if (restore->claims[i] > 0)
            close(restore->claims[i]);
    free(restore->claims);
    json_decref(restore->record);
    unlock_snapshots(restore->snapshots);
}

// ---- list and remove ----

static uint64_t bytes_in(int dir)
{
    uint64_t bytes = 0;
    struct stat st;
    DIR *files = fdopendir(dir);
    for (struct dirent *entry; files && (entry = readdir(files));)
        if (fstatat(dir, entry->d_name, &st, AT_SYMLINK_NOFOLLOW) == 0 && S_ISREG(st.st_mode))
            bytes += (uint64_t)st.st_blocks * 512;
    if (files)
        closedir(files);
    return bytes;
}

static json_t *read_record_at(int snapshots, const char *name)
{
    char path[NAME_LIMIT + 32];
    snprintf(path, sizeof(path), "%.*s/snapshot.json", NAME_LIMIT, name);
    int fd = regular_file_open(snapshots, path);
    json_t *record = fd < 0 ? NULL : json_loadfd(fd, 0, NULL);
    if (fd >= 0)
        close(fd);
    return record;
}

static json_t *snapshots_describe(int snapshots, const char *name, const char *present)
{
    int dir = openat(snapshots, name, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    json_t *record = read_record_at(snapshots, name);
    uint64_t bytes = dir < 0 ? 0 : bytes_in(dir); // closes it
    json_t *snapshot =
        record ? json_pack("{s:s, s:O*, s:O*, s:I, s:O*, s:O*, s:b}", "name", name, "created",
                           json_object_get(record, "created"), "created_ns",
                           json_object_get(record, "created_ns"), "bytes", (json_int_t)bytes,
                           "memory", json_object_get(record, "memory"), "parent",
                           json_object_get(record, "parent"), "present", strcmp(name, present) == 0)
               : NULL;
    json_decref(record);
    return snapshot;
}

static int snapshots_compare_times(const void *a, const void *b)
{
    json_int_t first = json_integer_value(json_object_get(*(json_t *const *)a, "created_ns"));
    json_int_t second = json_integer_value(json_object_get(*(json_t *const *)b, "created_ns"));
    return (first > second) - (first < second);
}

json_t *snapshot_list(const char *runtime_dir, const char *machine, struct error *err)
{
    char present[NAME_LIMIT + 1];
    if (!saved_machine_exists(runtime_dir, machine)) {
        error_set(err, ENOENT, "there is no machine named '%s' (see `ferry ps -a`)", machine);
        return NULL;
    }
    json_t *list = json_array(), **sorted = NULL;
    int snapshots = open_snapshots(runtime_dir, machine, false, NULL);
    if (snapshots < 0)
        return list;
    read_present(snapshots, present);
    DIR *dir = fdopendir(snapshots);
    size_t count = 0;
    for (struct dirent *entry; dir && (entry = readdir(dir));) {
        json_t *snapshot = snapshot_name_is_valid(entry->d_name)
                               ? snapshots_describe(snapshots, entry->d_name, present)
                               : NULL;
        json_t **larger = snapshot ? realloc(sorted, (count + 1) * sizeof(*sorted)) : NULL;
        if (larger) {
            sorted = larger;
            sorted[count++] = snapshot;
        } else {
            json_decref(snapshot);
        }
    }
    if (dir)
        closedir(dir);
    if (count)
        qsort(sorted, count, sizeof(*sorted), snapshots_compare_times);
    for (size_t i = 0; i < count; i++)
        json_array_append_new(list, sorted[i]);
    free(sorted);
    return list;
}

// What came after a snapshot that is removed comes after the one before it.
static int snapshots_close_gap(int snapshots, const char *name)
{
    char present[NAME_LIMIT + 1];
    json_t *removed = read_record_at(snapshots, name);
    const char *parent = json_string_value(json_object_get(removed, "parent"));
    struct dirent **entries;
    int r = 0, count = parent ? scandirat(snapshots, ".", &entries, NULL, alphasort) : 0;
    for (int i = 0; i < count; i++) {
        const char *child = entries[i]->d_name;
        json_t *record = snapshot_name_is_valid(child) ? read_record_at(snapshots, child) : NULL;
        const char *before = json_string_value(json_object_get(record, "parent"));
        if (!r && before && strcmp(before, name) == 0) {
            json_object_set(record, "parent", json_object_get(removed, "parent"));
            char *text = json_dumps(record, JSON_INDENT(2));
            int dir = openat(snapshots, child, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
            r = !text ? -ENOMEM : dir < 0 ? -errno : replace_file(dir, "snapshot.json", text, 0600);
            if (dir >= 0)
                close(dir);
            free(text);
        }
        json_decref(record);
        free(entries[i]);
    }
    if (count > 0)
        free(entries);
    read_present(snapshots, present);
    if (!r && parent && strcmp(present, name) == 0)
        r = replace_file(snapshots, PRESENT, parent, 0600);
    json_decref(removed);
    return r;
}

int snapshot_remove(const char *runtime_dir, const char *machine, const char *name,
                    struct error *err)
{
    if (!snapshot_is_saved(runtime_dir, machine, name))
        return error_set(err, ENOENT, "'%s' has no snapshot '%s' (ferry snapshot ls %s)", machine,
                         name, machine);
    int snapshots = lock_snapshots(runtime_dir, machine, err);
    if (snapshots < 0)
        return snapshots;
    int r = image_remove_tree(snapshots, PARTIAL); // of an interrupted command
    if (!r)
        r = snapshots_close_gap(snapshots, name);
    // It loses its name for good before it loses any file.
    if (!r && (renameat(snapshots, name, snapshots, PARTIAL) != 0 || fsync(snapshots) != 0))
        r = -errno;
    if (!r)
        r = image_remove_tree(snapshots, PARTIAL);
    unlock_snapshots(snapshots);
    return r ? error_set_errno(err, -r, "removing the snapshot '%s'", name) : 0;
}
