#include "host/snapshots/snapshots.h"

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/control/descriptor_message.h"
#include "base/files/confined_path.h"
#include "base/files/directory_names.h"
#include "base/files/file_stamp.h"
#include "base/json_fields.h"
#include "base/process/janitor.h"
#include "base/retry.h"
#include "devices/block/block_image.h"
#include "devices/block/block_nbd.h"
#include "devices/block/block_overlay.h"
#include "host/disks/disk_files.h"
#include "host/disks/qcow2_contents.h"
#include "host/disks/relocation.h"
#include "host/images/sparse.h"
#include "host/images/store_internal.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/saved_changes.h"
#include "host/snapshots/snapshot_plan.h"
#include "host/snapshots/snapshot_seal.h"
#include "host/snapshots/snapshot_tree.h"
#include "host/snapshots/snapshots_internal.h"
#include "host/snapshots/transfer_internal.h"
#include "migrate/snapshot/snapshot.h"

// ---- places ----

bool snapshot_name_is_valid(const char *text)
{
    return name_is_valid(text) && !strchr(text, '.');
}

int snapshots_path(const struct snapshot_home *home, const char *file, char *out, struct error *err)
{
    if (!home->directory)
        return saved_machine_path(home->runtime_dir, home->machine, file, out, err);
    return snprintf(out, PATH_MAX, "%s/%s", home->directory, file ? file : ".") < PATH_MAX
               ? 0
               : error_set(err, ENAMETOOLONG, "'%s'", home->directory);
}

static json_t *snapshots_read_in_pool(const char *path, struct error *err)
{
    const char *file;
    auto_close int dir = path_open_parent(path, &file);
    if (dir < 0) {
        error_set_errno(err, -dir, "cannot read '%s'", path);
        return NULL;
    }
    json_t *record = snapshot_tree_read_file(dir, file, err);
    if (!record)
        error_prefix(err, "'%.*s'", (int)(file - 1 - path), path);
    return record;
}

json_t *snapshots_read_record(const struct snapshot_home *home, const char *path, struct error *err)
{
    char root[PATH_MAX];
    json_t *record = NULL;
    if (home->directory)
        return snapshots_read_in_pool(path, err);
    if (saved_machine_root(home->runtime_dir, root, err) == 0)
        relocation_read(root, path, &record, err);
    return snapshot_record_check(record, path, err);
}

void snapshots_note_root(const struct snapshot_home *home, json_t *record)
{
    char root[PATH_MAX];
    if (!home->directory && saved_machine_root(home->runtime_dir, root, NULL) == 0)
        relocation_note_root(record, root);
}

int snapshot_file_path(const struct snapshot_home *home, const char *name, const char *file,
                       char *out, struct error *err)
{
    char entry[NAME_LIMIT * 2 + 32];
    snprintf(entry, sizeof(entry), "snapshots/%.*s%s%.32s", NAME_LIMIT, name, *file ? "/" : "",
             file);
    return snapshots_path(home, entry, out, err);
}

bool snapshot_is_saved(const struct snapshot_home *home, const char *name)
{
    char path[PATH_MAX];
    return snapshot_name_is_valid(name) && name_is_valid(home->machine) &&
           snapshot_file_path(home, name, "snapshot.json", path, NULL) == 0 &&
           access(path, F_OK) == 0 && snapshot_file_path(home, name, "removed", path, NULL) == 0 &&
           access(path, F_OK) != 0;
}

int snapshots_refuse_unknown(const char *machine, const char *name, struct error *err)
{
    return error_set(
        err, ENOENT,
        "'%s' has no snapshot named '%s'. To list snapshots, run: ferry snapshot ls %s", machine,
        name, machine);
}

int snapshots_open(const struct snapshot_home *home, bool create, struct error *err)
{
    char path[PATH_MAX];
    int r = snapshots_path(home, "snapshots", path, err);
    if (r)
        return r;
    r = create ? path_make_directory(path, 0700) : 0;
    if (r && r != -EEXIST)
        return error_set_errno(err, -r, "cannot create '%s'", path);
    int fd = path_open(path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC, 0);
    return fd >= 0 ? fd : error_set_errno(err, -fd, "cannot open '%s'", path);
}

int snapshots_lock(const struct snapshot_home *home, struct error *err)
{
    enum { LIMIT_MS = 60000, PAUSE_MS = 10, ATTEMPTS = 3 };
    struct retry retry = retry_begin(LIMIT_MS, PAUSE_MS);
    int fd = snapshots_open(home, true, err), attempts = 0;
    do {
        struct flock cleanup = {.l_type = F_WRLCK};
        if (fd < 0 || flock(fd, LOCK_EX | LOCK_NB) == 0 || errno != EWOULDBLOCK)
            return fd;
        // Attempts don't count while snapshot_prune() has the lock.
        attempts += fcntl(fd, F_OFD_GETLK, &cleanup) != 0 || cleanup.l_type == F_UNLCK;
    } while (attempts < ATTEMPTS && retry_pause(&retry));
    close(fd);
    return error_set(err, EBUSY,
                     "another snapshot operation is in progress for '%s'. Wait for it to finish",
                     home->machine);
}

// ---- what a machine writes to ----

static int snapshots_refuse_non_file(const struct snapshot_copy *copy, const char *path,
                                     const char *what, struct error *err)
{
    return error_set(
        err, EINVAL,
        "cannot copy %s '%s' because it's not a regular file. Instead, pause the machine, take a "
        "snapshot on your storage system, then save the memory to a file: ferry snapshot %s ./FILE",
        what, path, copy->home.machine);
}

static int snapshots_add_file(struct snapshot_copy *copy, const char *path, const char *what,
                              bool is_disk, struct error *err)
{
    struct stat st;
    auto_close int fd = path_open(path, O_PATH | O_CLOEXEC, 0);
    if (fd < 0 && block_image_refuse_unfilled(path, err))
        return -EUCLEAN;
    if (fd < 0 || fstat(fd, &st) != 0)
        return error_set_errno(err, fd < 0 ? -fd : errno, "cannot open %s '%s'", what, path);
    if (!S_ISREG(st.st_mode))
        return snapshots_refuse_non_file(copy, path, what, err);
    json_array_append_new(copy->files, json_pack("{s:s, s:b}", "path", path, "disk", is_disk));
    return 0;
}

// Only the map says whether a disk needs its base, because a configuration may also name the base
// of a reflink copy.
static int snapshots_add_disk(struct snapshot_copy *copy, struct disk_config *disk,
                              struct error *err)
{
    char map[PATH_MAX];
    if (block_nbd_is_address(disk->path))
        return snapshots_refuse_non_file(copy, disk->path, "disk", err);
    int r = snapshots_add_file(copy, disk->path, "disk", true, err);
    if (r || disk->is_qcow2)
        return r;
    int kind = block_overlay_find_kind(disk->path, err);
    if (kind < 0)
        return kind;
    if (kind == BLOCK_OVERLAY_NEEDED && !disk->base)
        return error_set(err, EINVAL, "disk '%s' is an overlay, but no backing file is configured",
                         disk->path);
    if (kind == BLOCK_OVERLAY_COPY || !disk->base) {
        return machine_config_set_text(&disk->base, NULL, err);
    }
    block_overlay_map_path(disk->path, map);
    r = snapshots_add_file(copy, map, "disk", false, err);
    // A running machine keeps a deleted or replaced base open, but a restore would need it.
    if (!r && block_overlay_check_base(disk->path, disk->base, err))
        return error_prefix(err, "a snapshot of disk%u needs its backing file", disk->number);
    return r;
}

static int find_files(struct snapshot_copy *copy, struct error *err)
{
    struct machine_config *config = &copy->config;
    int r = 0;
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        if (!config->disks[i].read_only)
            r = snapshots_add_disk(copy, &config->disks[i], err);
    if (!r && config->firmware_vars && access(config->firmware_vars, F_OK) == 0)
        r = snapshots_add_file(copy, config->firmware_vars, "UEFI variables", false, err);
    return r;
}

const char *snapshot_path_of(const json_t *file)
{
    return json_string_value(json_object_get(file, "path"));
}

// ---- making a snapshot ----

// Makes the directory for the incomplete snapshot. An interrupted command may have left one.
static int open_partial(struct snapshot_copy *copy, struct error *err)
{
    copy->janitor = snapshots_start_janitor(&copy->home);
    int r = image_remove_tree(copy->snapshots, SNAPSHOT_PARTIAL);
    if (!r && mkdirat(copy->snapshots, SNAPSHOT_PARTIAL, 0700) != 0)
        r = -errno;
    copy->fd = r ? -1
                 : openat(copy->snapshots, SNAPSHOT_PARTIAL,
                          O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    return copy->fd < 0 ? error_set_errno(err, r ? -r : errno, "cannot create '%s'", copy->partial)
                        : 0;
}

// Completes merges, which frees space and names. After that, the parent can't change.
static int snapshots_find_parent(struct snapshot_copy *copy, struct error *err)
{
    struct error why = {0};
    if (snapshot_tree_merge(copy->snapshots, &why) != 0 &&
        snapshot_tree_is_removed(copy->snapshots, copy->name))
        return error_set(err, why.code, "the name '%s' is still in use: %s", copy->name,
                         why.message);
    copy->layers = snapshot_tree_lock(copy->snapshots, LOCK_SH, err);
    if (copy->layers < 0)
        return copy->layers;
    snapshot_tree_present(copy->snapshots, copy->parent);
    if (*copy->parent)
        copy->parent_record = snapshot_tree_read(copy->snapshots, copy->parent, NULL);
    if (!copy->parent_record)
        *copy->parent = 0;
    return 0;
}

int snapshot_copy_begin(struct snapshot_copy *copy, const struct snapshot_home *home,
                        const struct machine_config *config, const char *name, struct error *err)
{
    *copy = (struct snapshot_copy){.home = *home,
                                   .name = name,
                                   .snapshots = -1,
                                   .layers = -1,
                                   .fd = -1,
                                   .files = json_array()};
    copy->snapshots = snapshots_lock(home, err);
    if (copy->snapshots < 0)
        return copy->snapshots;
    if (snapshot_is_saved(home, name))
        return error_set(err, EEXIST,
                         "'%s' already has a snapshot named '%s'. Choose another name, or remove "
                         "the existing snapshot: ferry snapshot rm %s %s",
                         home->machine, name, home->machine, name);
    int r = snapshot_file_path(home, name, "", copy->directory, err);
    if (!r)
        r = snapshot_file_path(home, SNAPSHOT_PARTIAL, "", copy->partial, err);
    if (!r)
        r = open_partial(copy, err);
    if (!r)
        r = machine_config_copy(&copy->config, config, err) ?: find_files(copy, err);
    return r ? r : snapshots_find_parent(copy, err);
}

static int snapshots_open_copy(const struct snapshot_copy *copy, const char *name)
{
    return openat(copy->fd, name, O_RDWR | O_CREAT | O_NOFOLLOW | O_NOCTTY | O_CLOEXEC, 0600);
}

// Opens a file of the snapshot, and names it in a request as `key` of `object`.
static void snapshots_pass_file(const struct snapshot_copy *copy, const char *name, json_t *object,
                                const char *key, int *fds, unsigned *count, struct error *err)
{
    if (*count == DESCRIPTORS_IN_MESSAGE) {
        error_set(err, E2BIG, "the machine has too many disks for a snapshot");
        return;
    }
    fds[*count] = snapshots_open_copy(copy, name);
    if (fds[*count] < 0)
        error_set_errno(err, errno, "cannot create a file in '%s'", copy->partial);
    else
        json_object_set_new(object, key, json_pack("{s:i}", "fd", (int)(*count)++));
}

// Creates the copies, and describes them for the machine.
static json_t *snapshots_request(struct snapshot_copy *copy, int *fds, unsigned *count,
                                 struct error *err)
{
    json_t *params = json_object(), *files = json_array();
    if (copy->has_state)
        snapshots_pass_file(copy, "state", params, "file", fds, count, err);
    for (unsigned i = 0; i < json_array_size(copy->files) && !err->code; i++) {
        char name[SNAPSHOT_FILE_NAME_SIZE];
        json_t *file = json_array_get(copy->files, i);
        json_t *entry = json_pack("{s:s}", "path", snapshot_path_of(file));
        bool is_layer = snapshot_plan_is_layer(file);
        snapshot_layers_name(i, is_layer ? ".layer" : "", name);
        snapshots_pass_file(copy, name, entry, "copy", fds, count, err);
        if (is_layer) {
            snapshot_layers_name(i, ".map", name);
            snapshots_pass_file(copy, name, entry, "map", fds, count, err);
            json_object_set(entry, "since", json_object_get(file, "since"));
        }
        json_array_append_new(files, entry);
    }
    json_object_set_new(params, "files", files);
    return params;
}

// Sends the request. Returns this side of its pause socket (migrate/snapshot/snapshot.h), or -errno
// with a message.
static int snapshots_ask(struct snapshot_copy *copy, struct control_client *client,
                         struct error *err)
{
    int fds[DESCRIPTORS_IN_MESSAGE];
    unsigned count = 1;
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, fds) != 0)
        return error_set_errno(err, errno, "cannot create a socket");
    int pause_socket = fds[1];
    json_auto_t *params = snapshots_request(copy, fds, &count, err);
    json_object_set_new(params, "gate", json_pack("{s:i}", "fd", 0));
    int r = err->code
                ? -err->code
                : control_client_send(client, "snapshot", json_incref(params), fds, count, err);
    while (count > 0)
        close(fds[--count]);
    if (r)
        close(pause_socket);
    return r ? r : pause_socket;
}

int snapshot_copy_running(struct snapshot_copy *copy, struct control_client *client, bool memory,
                          struct machine_freeze *freeze, struct error *err)
{
    json_t *result = NULL, *file;
    char byte = 0;
    size_t i;
    copy->has_state = memory;
    if (!copy->is_elsewhere)
        saved_changes_pass(&copy->home, client);
    // All descriptors must fit into one message: the pause socket, the state, each file, and one
    // map for each layer. This limits the number of layers.
    int layers = DESCRIPTORS_IN_MESSAGE - 2 - (int)json_array_size(copy->files);
    int r = snapshot_plan(copy, client, layers, err);
    int pause_socket = r ? r : snapshots_ask(copy, client, err);
    if (pause_socket < 0)
        return pause_socket;
    // If the machine closes the socket, its answer has the reason.
    r = recv(pause_socket, &byte, 1, 0) == 1 ? machine_freeze_begin(freeze, err) : 0;
    if (!r)
        send(pause_socket, &byte, 1, MSG_NOSIGNAL);
    close(pause_socket);
    struct error ignored = {0};
    int answer = control_client_await(client, &result, r ? &ignored : err);
    machine_freeze_end(freeze);
    copy->was_running = json_is_true(json_object_get(result, "running"));
    json_array_foreach (copy->files, i, file) {
        // The machine's process may be hostile: it must not choose what a restore replaces.
        static const char *const keys[] = {"changed_ns", "point"};
        const json_t *copied = json_array_get(json_object_get(result, "files"), i);
        for (size_t k = 0; k < sizeof(keys) / sizeof(keys[0]); k++)
            json_object_set(file, keys[k], json_object_get(copied, keys[k]));
    }
    json_decref(result);
    return r ? r : answer;
}

static int snapshots_copy_qcow2(const struct disk_config *disk, int to, struct error *err)
{
    auto_layers struct snapshot_layers contents = {0};
    int r = qcow2_contents_open(&contents.reader, disk, NULL, err);
    if (!r && snapshot_layers_extract(&contents, to, err) != 0)
        r = error_prefix(err, "cannot copy '%s'", disk->path);
    return r;
}

// Copies one file of a stopped machine. A layer needs no copy, because snapshot_plan() has already
// written all changes to it.
static int snapshots_copy_file(struct snapshot_copy *copy, unsigned number, struct error *err)
{
    json_t *file = json_array_get(copy->files, number);
    char name[SNAPSHOT_FILE_NAME_SIZE];
    struct stat st;
    bool is_explained = false;
    auto_close int from = path_open(snapshot_path_of(file), O_RDONLY | O_CLOEXEC, 0);
    int r = 0;
    if (from < 0)
        r = from;
    else if (fstat(from, &st) != 0)
        r = -errno;
    if (!r && !snapshot_plan_is_layer(file)) {
        auto_close int to = snapshots_open_copy(copy, snapshot_layers_name(number, "", name));
        const struct disk_config *qcow2 = snapshot_plan_find_qcow2(copy, file);
        if (to < 0)
            r = -errno;
        else if (qcow2)
            r = snapshots_copy_qcow2(qcow2, to, err);
        else
            r = sparse_copy(from, &(struct sparse_writer){.fd = to, .limit = UINT64_MAX});
        is_explained = to >= 0 && qcow2;
    }
    if (r) {
        if (!is_explained)
            error_set_errno(err, -r, "cannot copy '%s'", snapshot_path_of(file));
        snapshot_explain_lack_of_space(err);
        return r;
    }
    json_object_set_new(file, "changed_ns", json_integer((json_int_t)file_stamp_of(&st).mtime_ns));
    return 0;
}

int snapshot_copy_stopped(struct snapshot_copy *copy, struct error *err)
{
    int locks[SNAPSHOT_FILES_LIMIT], r = 0;
    unsigned count = 0;
    // With the map of another image, a copy would be a mixture of that image and the base.
    for (unsigned i = 0; i < copy->config.disk_count && !r; i++)
        if (copy->config.disks[i].base && !copy->config.disks[i].read_only)
            r = block_overlay_check(copy->config.disks[i].path, 0, err);
    // Lock the files, because another machine or host may use them.
    while (count < json_array_size(copy->files) && !r) {
        const char *path = snapshot_path_of(json_array_get(copy->files, count));
        int fd = path_open(path, O_RDONLY | O_NONBLOCK | O_CLOEXEC, 0);
        if (fd < 0) {
            r = error_set_errno(err, -fd, "cannot copy '%s'", path);
            break;
        }
        locks[count++] = fd;
        r = block_image_claim(fd, path, true, err);
    }
    if (!r)
        r = snapshot_plan(copy, NULL, MACHINE_DISKS_LIMIT, err);
    for (unsigned i = 0; i < count && !r; i++)
        r = snapshots_copy_file(copy, i, err);
    while (count > 0)
        close(locks[--count]);
    return r;
}

static int snapshots_complete(struct snapshot_copy *copy, struct error *err)
{
    for (unsigned i = 0; i < json_array_size(copy->files); i++) {
        json_t *file = json_array_get(copy->files, i);
        json_object_del(file, "layer"); // not recorded, because a merge can make a layer whole
        json_object_del(file, "since");
    }
    json_auto_t *config_json = machine_config_to_json(&copy->config);
    json_auto_t *next = copy->next ? machine_config_to_json(copy->next) : NULL;
    if (!config_json || (copy->next && !next))
        return error_set(err, ENOMEM, "out of memory");
    const struct snapshot_record fields = {.created = (uint64_t)time(NULL),
                                           .created_ns = clock_realtime_ns(),
                                           .memory = copy->has_state,
                                           .running = copy->was_running,
                                           .no_command = copy->no_command,
                                           .own_paths = true,
                                           .parent = copy->parent,
                                           .parent_created_ns =
                                               json_field_number(copy->parent_record, "created_ns"),
                                           .files = copy->files,
                                           .description = config_json,
                                           .next = next,
                                           .saved_disks = copy->saved_disks};
    json_auto_t *record = snapshot_record_to_json(&fields);
    if (!record)
        return error_set(err, ENOMEM, "out of memory");
    snapshots_note_root(&copy->home, record);
    if (copy->has_state)
        snapshot_seal_read_only_disks(record, &copy->config, copy->parent_record);
    int r = snapshot_seal(copy->snapshots, SNAPSHOT_PARTIAL, record, err);
    if (r)
        return r;
    if (renameat(copy->snapshots, SNAPSHOT_PARTIAL, copy->snapshots, copy->name) != 0)
        r = -errno;
    if (!r)
        r = fsync(copy->snapshots) != 0 ? -errno : 0;
    if (!r)
        r = snapshot_tree_set_present(copy->snapshots, copy->name);
    return r ? error_set_errno(err, -r, "cannot update '%s'", copy->directory) : 0;
}

int snapshot_copy_end(struct snapshot_copy *copy, int result, struct error *err)
{
    int r = result ? result : snapshots_complete(copy, err);
    if (r && !result)
        snapshot_explain_lack_of_space(err);
    if (r && copy->fd >= 0)
        image_remove_tree(copy->snapshots, SNAPSHOT_PARTIAL);
    cleanup_close(&copy->fd);
    janitor_dismiss(&copy->janitor);
    snapshot_tree_unlock(copy->layers);
    snapshot_tree_unlock(copy->snapshots);
    json_decref(copy->parent_record);
    json_decref(copy->files);
    machine_config_free(&copy->config);
    return r;
}

// ---- reading a snapshot ----

int snapshot_copy_file(const char *from_path, const char *to_path, struct error *err)
{
    auto_close int from = path_open(from_path, O_RDONLY | O_NOFOLLOW | O_CLOEXEC, 0);
    return from < 0 ? error_set_errno(err, errno, "cannot copy '%s'", from_path)
                    : snapshot_copy_open_file(from, to_path, err);
}

int snapshots_write_file(struct snapshot_layers *from, const char *to_path, uint64_t changed_ns,
                         struct error *err)
{
    const struct timespec time = {(time_t)(changed_ns / NSEC_PER_SEC),
                                  (long)(changed_ns % NSEC_PER_SEC)};
    auto_close int to = disk_files_create_unnamed(to_path);
    if (to < 0)
        return error_set_errno(err, -to, "cannot copy data to '%s'", to_path);
    int r = snapshot_layers_extract(from, to, err);
    if (r)
        return r == -EBADMSG ? r : error_prefix(err, "cannot write '%s'", to_path);
    if (changed_ns && futimens(to, (const struct timespec[]){time, time}) != 0)
        r = -errno;
    if (!r)
        r = disk_files_link(to, to_path);
    return r ? error_set_errno(err, -r, "cannot copy data to '%s'", to_path) : 0;
}

int snapshot_copy_open_file(int from, const char *to_path, struct error *err)
{
    auto_layers struct snapshot_layers whole = {0};
    int r = block_reader_add(&whole.reader, fcntl(from, F_DUPFD_CLOEXEC, 0), -1, to_path, err);
    if (!r)
        path_remove(to_path); // don't overwrite a file that another process may have open
    return r ? r : snapshots_write_file(&whole, to_path, 0, err);
}

int snapshots_read_config(const struct snapshot_home *home, struct machine_config *config,
                          struct error *err)
{
    if (!home->config)
        return saved_machine_read(home->runtime_dir, home->machine, config, err);
    return machine_config_copy(config, home->config, err);
}

json_t *snapshot_read(const struct snapshot_home *home, const char *name,
                      struct machine_config *config, struct error *err)
{
    char path[PATH_MAX];
    if (!snapshot_is_saved(home, name)) {
        snapshots_refuse_unknown(home->machine, name, err);
        return NULL;
    }
    int r = snapshot_file_path(home, name, "snapshot.json", path, err);
    json_t *record = r ? NULL : snapshots_read_record(home, path, err);
    json_t *config_json = json_object_get(record, "description");
    // A record from an older version has no configuration, so use the machine's current one.
    if (record)
        r = config_json ? machine_config_read(config, config_json, ORIGIN_HOST, err)
                        : saved_machine_read(home->runtime_dir, home->machine, config, err);
    if (!r)
        return record;
    json_decref(record);
    return NULL;
}

int snapshot_find_file(const json_t *record, const char *path, struct error *err)
{
    const json_t *file;
    size_t i;
    json_array_foreach (json_object_get(record, "files"), i, file) {
        const char *destination = snapshot_path_of(file);
        if (destination && strcmp(destination, path) == 0)
            return (int)i;
    }
    return error_set(err, ENOENT, "the snapshot doesn't include '%s'", path);
}

// ---- snapshots of ferry 0.2 ----

// Which disks without a UUID get one: the disk at `path`, or else those that `present` doesn't
// have.
struct identification {
    const char *path;
    const struct disk_identity *identity;
    const char *moved_to; // the new path of that disk, or NULL
    const struct machine_config *present;
};

// Returns 1 if the record has changed, 0, or -errno with a message.
static int snapshots_identify_disks(json_t *record, const struct identification *which,
                                    struct error *err)
{
    json_t *config_json = json_object_get(record, "description");
    auto_config struct machine_config then = {0};
    bool has_changed = false;
    if (machine_config_read_part(&then, config_json, CONFIG_DISKS, ORIGIN_HOST, NULL) != 0)
        return 0; // nothing can be restored from this snapshot
    for (struct disk_config *disk = then.disks; disk < then.disks + then.disk_count; disk++) {
        // The path of a writable disk is only the label of its copy.
        // NOLINTNEXTLINE(clang-analyzer-core.NonNullParamChecker): a disk that has moved had a path
        if (which->moved_to && disk->read_only && strcmp(which->path, disk->path) == 0 &&
            disk_identity_same_disk(&disk->identity, which->identity)) {
            if (machine_config_set_text(&disk->path, which->moved_to, err))
                return -ENOMEM;
            has_changed = true;
        }
        if (disk_identity_is_set(&disk->identity) ||
            (which->path ? strcmp(which->path, disk->path) != 0
                         : machine_config_find_path(which->present, disk->path) != NULL))
            continue;
        if (which->path)
            disk->identity = *which->identity;
        else if (disk_identity_create(&disk->identity, err))
            return -EIO;
        has_changed = true;
    }
    if (has_changed &&
        json_object_update_new(config_json, machine_config_part_to_json(&then, CONFIG_DISKS)))
        return error_set(err, ENOMEM, "out of memory");
    return has_changed;
}

static int snapshots_identify(int snapshots, const char *name, const struct identification *which,
                              struct error *err)
{
    json_auto_t *unlocked = snapshot_tree_read(snapshots, name, NULL);
    int r = snapshots_identify_disks(unlocked, which, err);
    if (r <= 0)
        return r;
    int lock = snapshot_tree_lock(snapshots, LOCK_EX, err); // a merge writes records, too
    json_auto_t *record = snapshot_tree_read(snapshots, name, NULL);
    auto_close int dir = snapshot_tree_open_directory(snapshots, name);
    r = lock < 0 ? lock : snapshots_identify_disks(record, which, err);
    if (r > 0) {
        r = snapshot_record_save(dir, "snapshot.json", record);
        if (r)
            error_set_errno(err, -r, "cannot write metadata for snapshot '%s'", name);
    }
    snapshot_tree_unlock(lock);
    return r;
}

static int snapshots_identify_all(const struct snapshot_home *home, struct identification which,
                                  struct error *err)
{
    auto_config struct machine_config config = {0};
    auto_close int snapshots = snapshots_open(home, false, NULL);
    if (snapshots < 0)
        return 0;
    json_auto_t *names = snapshot_list_names(home, err);
    int r = names ? snapshots_read_config(home, &config, err) : -err->code;
    which.present = &config;
    for (size_t i = 0; i < json_array_size(names) && !r; i++)
        r = snapshots_identify(snapshots, json_string_value(json_array_get(names, i)), &which, err);
    return r;
}

int snapshot_identify_removed_disks(const struct snapshot_home *home, struct error *err)
{
    return snapshots_identify_all(home, (struct identification){0}, err);
}

int snapshot_identify_disk(const struct snapshot_home *home, const char *path,
                           const struct disk_identity *identity, const char *moved_to,
                           struct error *err)
{
    return snapshots_identify_all(
        home, (struct identification){.path = path, .identity = identity, .moved_to = moved_to},
        err);
}

// ---- list and remove ----

json_t *snapshot_list(const struct snapshot_home *home, struct error *err)
{
    if (!home->directory && !saved_machine_exists(home->runtime_dir, home->machine)) {
        error_set(err, ENOENT, "machine '%s' not found. To list machines, run: ferry ps -a",
                  home->machine);
        return NULL;
    }
    auto_close int snapshots = snapshots_open(home, false, NULL);
    if (snapshots == -ENOENT)
        return json_array();
    json_t *list = snapshots < 0 ? NULL : snapshot_tree_list(snapshots);
    if (!list)
        error_set_errno(err, snapshots < 0 ? -snapshots : errno, "cannot list snapshots for '%s'",
                        home->machine);
    return list;
}

json_t *snapshot_list_names(const struct snapshot_home *home, struct error *err)
{
    auto_close int snapshots = snapshots_open(home, false, NULL);
    if (snapshots == -ENOENT)
        return snapshot_list(home, err); // an empty list, if the machine exists
    auto_free char **all = snapshots < 0 ? NULL : directory_names(snapshots, ".");
    json_t *names = all ? json_array() : NULL;
    if (!names)
        error_set_errno(err, snapshots < 0 ? -snapshots : errno, "cannot list snapshots for '%s'",
                        home->machine);
    for (char **name = all; names && *name; name++)
        if (snapshot_name_is_valid(*name) && !snapshot_tree_is_removed(snapshots, *name))
            json_array_append_new(names, json_string(*name));
    return names;
}

int snapshot_discard(const struct snapshot_home *home, const char *name, struct error *err)
{
    if (!snapshot_is_saved(home, name))
        return snapshots_refuse_unknown(home->machine, name, err);
    int snapshots = snapshots_lock(home, err);
    if (snapshots < 0)
        return snapshots;
    int r = image_remove_tree(snapshots, SNAPSHOT_PARTIAL); // left by an interrupted command
    // Record the removal for other hosts only if the machine is here. Otherwise the user is only
    // removing this host's copy.
    if (!r && !home->config &&
        migration_record_is_here(saved_migration_read(home->runtime_dir, home->machine)))
        transfer_note_removal(snapshots, name);
    if (!r)
        r = snapshot_tree_remove(snapshots, name);
    snapshot_tree_unlock(snapshots);
    return r ? error_set_errno(err, -r, "cannot remove snapshot '%s'", name) : 0;
}

unsigned snapshot_count_unmerged(const struct snapshot_home *home)
{
    auto_close int snapshots = snapshots_open(home, false, NULL);
    return snapshots < 0 ? 0 : snapshot_tree_count_removed(snapshots);
}

int snapshot_merge(const struct snapshot_home *home, struct error *err)
{
    struct error why = {0};
    auto_close int snapshots = snapshots_open(home, false, &why);
    if (snapshots == -ENOENT && saved_machine_exists(home->runtime_dir, home->machine))
        return 0;
    if (snapshots < 0)
        return error_set(err, why.code, "%s", why.message);
    if (snapshot_tree_merge(snapshots, &why) == 0)
        return 0;
    return error_set(err, why.code,
                     "%s. The machine and its other snapshots are unaffected. %s, then run: ferry "
                     "snapshot rm %s --wait",
                     why.message,
                     why.code == ENOSPC || why.code == EDQUOT
                         ? "Free up space"
                         : "Fix the problem (or remove any damaged snapshots)",
                     home->machine);
}

int snapshot_remove(const struct snapshot_home *home, const char *name, struct error *err)
{
    int r = snapshot_discard(home, name, err);
    return r ? r : snapshot_merge(home, err);
}
