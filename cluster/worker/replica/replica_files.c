#include "cluster/worker/replica/replica_files.h"

#include <fcntl.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/crc32c.h"
#include "base/files/confined_path.h"
#include "base/files/file_range.h"
#include "base/files/file_stamp.h"
#include "base/files/free_space.h"
#include "base/files/json_file.h"
#include "base/files/replace_file.h"
#include "base/files/sync_directory.h"
#include "base/json_fields.h"
#include "base/retry.h"
#include "base/units.h"
#include "cluster/worker/replica/replica_images.h"
#include "cluster/worker/replica/replica_job.h"
#include "devices/block/block_overlay.h"
#include "host/backups/backup_source.h"
#include "host/disks/disk_files_managed.h"
#include "host/disks/managed_disks.h"
#include "host/disks/storage_marker.h"
#include "host/images/sparse.h"
#include "host/pools/pools.h"
#include "vmm/disks/variables_owner.h"

enum {
    LOCK_MS = 10000, // for a killed predecessor to exit
    SPACE_CHECK_BYTES = 1 << 20,
};

uint32_t replica_files_digest(int fd)
{
    uint8_t buffer[64 << 10];
    uint32_t digest = 0;
    ssize_t n;
    for (uint64_t at = 0; (n = file_range_read(fd, buffer, sizeof(buffer), at)) > 0;
         at += (uint64_t)n)
        digest = crc32c(digest, buffer, (size_t)n);
    return digest;
}

static int replica_files_fail(int result, struct error *err)
{
    if (result == -ENOSPC || result == -EDQUOT)
        return error_set(err, ENOSPC, "the replica's pool is full");
    return result ? error_set_errno(err, -result, "cannot write the replica") : 0;
}

static int replica_files_open_own(const struct replica_files *replica, const char *name,
                                  struct error *err)
{
    char path[PATH_MAX];
    snprintf(path, sizeof(path), "%s/%s", json_field_text(replica->job, "directory"), name);
    return replica_image_open_file(path, O_CREAT, err);
}

// Replaces the contents of the file `to`, durably. Returns 0 or -errno.
static int replica_files_copy(int from, int to)
{
    struct sparse_writer writer = {.fd = to, .limit = BACKUP_VARIABLES_LIMIT};
    if (from < 0 || to < 0)
        return MIN(from, to);
    const int r = ftruncate(to, 0) != 0 ? -errno : sparse_copy(from, &writer);
    return r || fsync(to) == 0 ? r : -errno;
}

// ---- the state ----

static json_t *replica_files_read_state(const char *directory, const json_t *pools)
{
    char path[PATH_MAX];
    snprintf(path, sizeof(path), "%s/state", directory);
    json_auto_t *state = replica_images_confine(json_load_file(path, 0, NULL), pools);
    return json_field_number(state, "version") == REPLICA_VERSION ? json_incref(state) : NULL;
}

// Takes ownership of `state`. NULL marks the replica as incomplete. Returns 0 or -errno.
static int replica_files_save_state(struct replica_files *replica, json_t *state)
{
    json_decref(replica->state);
    replica->state = state;
    if (!state)
        return unlinkat(replica->directory, "state", 0) != 0 || fsync(replica->directory) != 0
                   ? -errno
                   : 0;
    json_field_set_number(state, "version", REPLICA_VERSION);
    auto_free char *text = json_dumps(state, JSON_COMPACT);
    return text ? replace_file(replica->directory, "state", text, 0600) : -ENOMEM;
}

// Whether all images of the state are still in place. A migration to this host replaces them, and a
// user may have deleted one.
static bool replica_files_match(const json_t *state, const struct uuid *machine,
                                bool may_be_promoted)
{
    const bool is_promoted = may_be_promoted && json_field_number(state, "promoted");
    const bool is_adopted = json_field_flag(state, "adopted");
    const json_t *image;
    size_t i;
    json_array_foreach (json_object_get(state, "images"), i, image)
        if (!replica_image_is_marked(image, machine, DISK_COPY_REPLICA) &&
            !(is_promoted && replica_image_is_marked(image, machine, DISK_COPY_UNDECIDED)) &&
            !(is_adopted &&
              replica_image_is_old_copy(image, machine, json_field_number(state, "epoch"))))
            return false;
    return state;
}

static int replica_files_drop_stale_state(struct replica_files *replica)
{
    return !replica->state || replica_files_match(replica->state, &replica->config.uuid, false)
               ? 0
               : replica_files_save_state(replica, NULL);
}

int replica_files_invalidate(struct replica_files *replica, const char *path, struct error *err)
{
    return json_list_find(json_object_get(replica->state, "images"), "path", path)
               ? replica_files_fail(replica_files_save_state(replica, NULL), err)
               : 0;
}

// Whether another program has written to the image since the state was saved. An interrupted update
// can look the same, so this may only cause extra work.
static bool replica_files_is_modified(const json_t *image)
{
    const uint64_t mtime_ns = json_field_number(image, "mtime_ns");
    return mtime_ns && mtime_ns != file_stamp_read(json_field_text(image, "path")).mtime_ns;
}

static bool replica_files_are_modified(const json_t *state)
{
    const json_t *image;
    size_t i;
    json_array_foreach (json_object_get(state, "images"), i, image)
        if (replica_files_is_modified(image))
            return true;
    return false;
}

// Saves `state` with the images' current modification times, after ferry has changed them.
static int replica_files_save_stamped(struct replica_files *replica, json_t *state)
{
    json_t *image;
    size_t i;
    json_array_foreach (json_object_get(state, "images"), i, image)
        if (json_object_get(image, "point") || !json_object_get(image, "mtime_ns"))
            json_field_set_number(image, "mtime_ns",
                                  file_stamp_read(json_field_text(image, "path")).mtime_ns);
    return replica_files_save_state(replica, json_incref(state));
}

// Removes the points of modified images, which makes the sender compare them with the disks.
static int replica_files_distrust_modified(struct replica_files *replica)
{
    bool has_changed = false;
    json_t *image;
    size_t i;
    json_array_foreach (json_object_get(replica->state, "images"), i, image)
        has_changed |= replica_files_is_modified(image) && json_object_del(image, "point") == 0;
    return has_changed ? replica_files_save_state(replica, json_incref(replica->state)) : 0;
}

// Keeps an image that is a disk's only copy, and leaves a user's own file as an old copy.
static int replica_files_delete_image(const char *path, const struct uuid *machine,
                                      struct error *err)
{
    const struct disk_facts facts = {.state = DISK_STATE_INCOMPLETE, .made_by_ferry = true};
    struct disk_evidence found;
    disk_epoch_examine(path, &found);
    if (disk_epoch_find_copy(path, machine) != DISK_COPY_REPLICA)
        return 0;
    if (found.label.is_only_copy)
        return replica_image_move_aside(path, &found, err);
    return found.label.made_by_ferry || access(path, F_OK) != 0
               ? pool_delete_volume(path, machine, &facts, err)
               : 0;
}

// ---- the log ----

// Reads the frame at *at and advances. Returns 1, 0 if the log ends before a whole frame, or
// -errno.
static int replica_files_read_log(int log, uint64_t *at, struct replica_frame *frame,
                                  uint8_t *buffer)
{
    ssize_t n = file_range_read(log, buffer, REPLICA_HEADER_SIZE, *at);
    if (n != REPLICA_HEADER_SIZE)
        return (int)MIN(n, 0);
    *frame = replica_frame_decode(buffer);
    const uint64_t length = replica_frame_payload(frame);
    if (length > REPLICA_PAYLOAD_LIMIT)
        return 0;
    n = file_range_read(log, buffer + REPLICA_HEADER_SIZE, length, *at + REPLICA_HEADER_SIZE);
    *at += REPLICA_HEADER_SIZE + length;
    return n < 0 ? (int)n : (uint64_t)n == length;
}

// Sets *state to the state in the commit record if the log is intact up to there, or else to NULL.
// That record's `file` is the checksum of all earlier frames and of its own payload.
static int replica_files_verify_log(int log, const json_t *pools, uint8_t *buffer, json_t **state)
{
    struct replica_frame frame = {0};
    const uint8_t *payload = buffer + REPLICA_HEADER_SIZE;
    uint32_t checksum = 0;
    uint64_t at = 0;
    int r;
    while ((r = replica_files_read_log(log, &at, &frame, buffer)) > 0 &&
           frame.type != REPLICA_COMMIT)
        checksum = crc32c(checksum, buffer, REPLICA_HEADER_SIZE + replica_frame_payload(&frame));
    const bool is_intact = r > 0 && crc32c(checksum, payload, frame.length) == frame.file;
    *state = is_intact ? json_loadb((const char *)payload, frame.length, 0, NULL) : NULL;
    replica_images_confine(*state, pools);
    return MIN(r, 0);
}

static int replica_files_store(int fd, const struct replica_frame *frame, const uint8_t *payload)
{
    return frame->type == REPLICA_ZERO
               ? file_range_zero(fd, frame->length, frame->offset)
               : file_range_write(fd, payload, frame->length, frame->offset);
}

// Writes a verified log to the open files of its `state`. Returns 0 or -errno.
static int replica_files_store_log(int log, const json_t *state, const int fds[REPLICA_FIRST_FILE],
                                   uint8_t *buffer)
{
    // A receiver may have been killed before it synced the log, which must outlast the replay.
    int r = fdatasync(log) != 0 ? -errno : 0;
    struct replica_frame frame;
    const json_t *image;
    size_t i;
    json_array_foreach (json_object_get(state, "images"), i, image) {
        const char *path = json_field_text(image, "path");
        const int fd = fds[json_field_number(image, "index") % MACHINE_DISKS_LIMIT];
        if (!r && ftruncate(fd, (off_t)json_field_number(image, "size")) != 0)
            r = -errno;
        // An overlay's first update includes the blocks of its base, which makes the image flat.
        if (!r && block_overlay_has_map(path))
            r = disk_files_delete_side_file(path, ".map", NULL) ?: sync_directory_of(path);
    }
    if (!r &&
        ftruncate(fds[REPLICA_VARIABLES], (off_t)json_field_number(state, "variables_size")) != 0)
        r = -errno;
    for (uint64_t at = 0; !r;) {
        if (replica_files_read_log(log, &at, &frame, buffer) <= 0)
            r = -EIO;
        else if (frame.type == REPLICA_COMMIT)
            break;
        else
            r = replica_files_store(fds[frame.file % REPLICA_FIRST_FILE], &frame,
                                    buffer + REPLICA_HEADER_SIZE);
    }
    for (i = 0; i < REPLICA_FIRST_FILE && !r; i++)
        if (fds[i] >= 0 && fsync(fds[i]) != 0)
            r = -errno;
    return r;
}

// Opens all files before it changes any. Returns 0, or -errno with a message.
static int replica_files_replay(const struct replica_files *replica, const json_t *state,
                                uint8_t *buffer, struct error *err)
{
    const json_t *images = json_object_get(state, "images");
    int fds[REPLICA_FIRST_FILE];
    memset(fds, 0xff, sizeof(fds)); // all -1
    int fd = fds[REPLICA_VARIABLES] = replica_files_open_own(replica, "variables", err);
    for (size_t i = 0; i < json_array_size(images) && fd >= 0; i++) {
        const json_t *image = json_array_get(images, i);
        const char *path = json_field_text(image, "path");
        // A detached disk has no path rule, and a forged log could name one of ferry's own files.
        if (!machine_config_find_path(&replica->config, path) &&
            path_confine(path, pool_storage_length(path)))
            fd = error_set(err, ENOMEM, "out of memory");
        else
            fd = replica_image_open_file(path, 0, err);
        fds[json_field_number(image, "index") % MACHINE_DISKS_LIMIT] = fd;
    }
    const int r =
        fd < 0 ? fd
               : replica_files_fail(replica_files_store_log(replica->log, state, fds, buffer), err);
    for (unsigned i = 0; i < REPLICA_FIRST_FILE; i++)
        cleanup_close(&fds[i]);
    return r;
}

static void replica_files_end_update(struct replica_files *replica)
{
    for (unsigned i = 0; i < REPLICA_FILES_LIMIT; i++) {
        cleanup_close(&replica->files[i].fd);
        replica->files[i] = (struct replica_file){.fd = -1};
    }
    json_decrefp(&replica->begun);
    replica->log_length = replica->log_checksum = 0;
}

// Images are opened by path, so after an unmount they would be written to the empty mount point.
static int replica_files_check_pools(const struct replica_files *replica, struct error *err)
{
    for (unsigned i = 0; i < replica->config.disk_count; i++)
        if (json_field_number(replica->job, "copied") >> i & 1 &&
            pool_check_mounted(replica->config.disks[i].path, err))
            return -err->code;
    return storage_markers_check(&replica->config, json_object_get(replica->job, "storage"), err);
}

int replica_files_apply(struct replica_files *replica, struct error *err)
{
    json_auto_t *state = NULL, *before = json_incref(replica->state);
    const json_t *image;
    size_t i;
    replica_files_end_update(replica);
    if (replica_files_check_pools(replica, err))
        return -err->code;
    if (lseek(replica->log, 0, SEEK_END) == 0)
        return 0;
    auto_free uint8_t *buffer = malloc(REPLICA_HEADER_SIZE + REPLICA_PAYLOAD_LIMIT);
    json_t *pools = json_object_get(replica->job, "pools");
    int r = buffer ? replica_files_verify_log(replica->log, pools, buffer, &state) : -ENOMEM;
    const bool applies = !r && replica_files_match(state, &replica->config.uuid, false);
    if (applies && replica_files_replay(replica, state, buffer, err))
        return -err->code;
    if (applies)
        r = replica_files_save_stamped(replica, state);
    else if (!r && state && replica->state) // the update may have been applied in part
        r = replica_files_save_state(replica, NULL);
    else if (!r && replica->state) // it only allocated blocks. A full pool must not keep the log
        replica_files_save_stamped(replica, replica->state);
    if (!r && (ftruncate(replica->log, 0) != 0 || fdatasync(replica->log) != 0))
        r = -errno;
    // Delete the images of disks that were detached.
    json_array_foreach (json_object_get(before, "images"), i, image) {
        const char *path = json_field_text(image, "path");
        if (!r && applies && !json_list_find(json_object_get(state, "images"), "path", path))
            replica_files_delete_image(path, &replica->config.uuid, NULL);
    }
    return replica_files_fail(r, err);
}

// ---- opening ----

// Creates the replica's directory and its parent, which users can't name in a configuration.
static int replica_files_make_directory(const char *path)
{
    auto_free char *parent = strndup(path, (size_t)(basename(path) - 1 - path));
    int r = parent ? path_make_directory(parent, 0700) : -ENOMEM;
    if (r && r != -EEXIST)
        return r;
    auto_close int directory = path_open(parent, O_PATH | O_DIRECTORY | O_CLOEXEC, 0);
    if (directory < 0)
        return directory;
    private_directory_mark_at(directory);
    r = path_make_directory(path, 0700);
    return r == -EEXIST ? 0 : r ?: sync_directory_of(path) ?: sync_directory_of(parent);
}

int replica_files_open(struct replica_files *replica, const json_t *job, struct error *err)
{
    const char *path = json_field_text(job, "directory");
    *replica = (struct replica_files){.job = job};
    for (unsigned i = 0; i < REPLICA_FILES_LIMIT; i++)
        replica->files[i].fd = -1;
    if (machine_config_read(&replica->config, json_object_get(job, "description"), ORIGIN_HOST,
                            err) ||
        replica_files_check_pools(replica, err))
        return -err->code;
    const int r = replica_files_make_directory(path);
    replica->directory = r ?: path_open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC, 0);
    if (replica->directory < 0)
        return replica_files_fail(replica->directory, err);
    replica->log = replica_files_open_own(replica, "log", err);
    if (replica->log < 0)
        return replica->log;
    if (fsync(replica->directory) != 0)
        return replica_files_fail(-errno, err);
    struct retry retry = retry_begin(LOCK_MS, 10);
    while (fcntl(replica->log, F_OFD_SETLK, &(struct flock){.l_type = F_WRLCK}) != 0)
        if (!retry_pause(&retry))
            return error_set(err, EBUSY, "another process is still writing to the replica");
    replica->state = replica_files_read_state(path, json_object_get(job, "pools"));
    return replica_files_apply(replica, err);
}

// ---- updates ----

// The sender is only trusted with its own machine's files.
static bool replica_files_is_valid_request(const struct replica_files *replica,
                                           const json_t *request)
{
    uint64_t disks = 0;
    const json_t *image;
    size_t i;
    json_array_foreach (json_object_get(request, "images"), i, image) {
        const uint64_t index = json_field_number(image, "index");
        if (index >= replica->config.disk_count || disks >> index & 1)
            return false;
        disks |= UINT64_C(1) << index;
    }
    return disks && disks == json_field_number(replica->job, "copied");
}

// Takes back images that were promoted for a failover which didn't take place. Only a later epoch
// of the holder proves that, and until then a start may still claim them.
static int replica_files_demote(struct replica_files *replica, struct error *err)
{
    const uint64_t promoted = json_field_number(replica->state, "promoted"),
                   epoch = json_field_number(replica->job, "epoch");
    const json_t *image, *images = json_object_get(replica->state, "images");
    size_t i;
    if (!promoted || !replica_files_match(replica->state, &replica->config.uuid, true))
        return 0;
    if (epoch <= promoted)
        return error_set(err, EAGAIN,
                         "the replica was prepared for a failover that was canceled. Start the "
                         "machine to resume updates");
    json_array_foreach (images, i, image) {
        const char *path = json_field_text(image, "path");
        struct disk_evidence found;
        disk_epoch_examine(path, &found);
        // Any other image has changed since the promotion, which makes the state stale.
        if (found.copy == DISK_COPY_UNDECIDED && found.epoch <= promoted &&
            disk_rules_state_of_copy(found.change) == DISK_STATE_OLD &&
            managed_disk_mark(path, &replica->config.uuid, DISK_COPY_REPLICA, epoch, err))
            return -err->code;
    }
    json_object_del(replica->state, "promoted");
    return replica_files_fail(replica_files_save_state(replica, json_incref(replica->state)), err);
}

// The copies that a migration left are a consistent replica already, so they're protected by the
// log.
static int replica_files_adopt_old_copies(struct replica_files *replica)
{
    json_auto_t *state = replica_images_find_old_copies(replica);
    const char *path = replica->config.firmware_vars;
    if (!state)
        return 0;
    auto_close int from = path ? path_open(path, O_RDONLY | O_CLOEXEC, 0) : -1;
    auto_close int to = replica_files_open_own(replica, "variables", NULL);
    if (path && replica_files_copy(from, to) != 0)
        return 0;
    return replica_files_save_state(replica, json_incref(state));
}

static int replica_files_open_update(struct replica_files *replica, uint64_t *missing,
                                     struct error *err)
{
    const json_t *one, *wanted = json_object_get(replica->begun, "files");
    size_t i;
    json_array_foreach (json_object_get(replica->begun, "images"), i, one) {
        const uint64_t index = json_field_number(one, "index");
        const int fd = replica_image_open(replica, one, err);
        if (fd < 0)
            return fd;
        replica->files[index] =
            (struct replica_file){.fd = fd, .size = json_field_number(one, "size")};
        if (lseek(fd, 0, SEEK_END) == 0)
            *missing |= UINT64_C(1) << index;
    }
    json_array_foreach (json_object_get(replica->job, "files"), i, one) {
        const int fd = replica_image_open_read_only(replica, json_string_value(one),
                                                    json_array_get(wanted, i), err);
        if (fd == -ENOENT)
            continue;
        if (fd < 0)
            return fd;
        replica->files[REPLICA_FIRST_FILE + i] =
            (struct replica_file){.fd = fd,
                                  .size = json_field_number(json_array_get(wanted, i), "size"),
                                  .is_direct = true};
        *missing |= UINT64_C(1) << (REPLICA_FIRST_FILE + i);
    }
    const int variables = replica_files_open_own(replica, "variables", err);
    replica->files[REPLICA_VARIABLES] =
        (struct replica_file){.fd = variables, .size = BACKUP_VARIABLES_LIMIT};
    return MIN(variables, 0);
}

// Returns the bytes that the first copy of an image still needs on the file system `device`.
static uint64_t replica_files_measure(const struct replica_files *replica, const json_t *image,
                                      dev_t device)
{
    const uint64_t index = json_field_number(image, "index"),
                   stored = json_field_number(image, "stored");
    const struct disk_config *disk = &replica->config.disks[index];
    struct stat st;
    if (!stored || fstat(replica->files[index].fd, &st) != 0 || st.st_dev != device)
        return 0;
    const uint64_t growth = stored - MIN(stored, (uint64_t)st.st_blocks * 512);
    if (replica->files[index].is_direct)
        return growth;
    if (!disk->base || block_overlay_find_kind(disk->path, NULL) != BLOCK_OVERLAY_NEEDED)
        return 0;
    // The base's blocks also go through the log, even if an earlier attempt has allocated them.
    return growth +
           (stat(disk->base, &st) == 0 ? MIN(stored, (uint64_t)st.st_blocks * 512) : stored);
}

// A first copy that can't be completed would only take the space that the pool's machines need.
static int replica_files_check_space(const struct replica_files *replica, struct error *err)
{
    const json_t *image, *other, *images = json_object_get(replica->begun, "images");
    size_t i, k;
    json_array_foreach (images, i, image) {
        const int fd = replica->files[json_field_number(image, "index")].fd;
        uint64_t needed = 0;
        struct stat st;
        char size[32];
        if (!json_field_number(image, "stored") || fstat(fd, &st) != 0)
            continue;
        json_array_foreach (images, k, other)
            needed += replica_files_measure(replica, other, st.st_dev);
        if (needed && free_space_check(fd, needed))
            return error_set(err, ENOSPC, "the replica's pool doesn't have %s of free space",
                             units_format_size(needed, size, sizeof(size)));
    }
    return 0;
}

// Flags or sets aside each image that is a disk's only copy, even if an earlier one fails.
static int replica_files_protect(const struct replica_files *replica, struct error *err)
{
    const json_t *image;
    size_t i;
    int r = 0;
    json_array_foreach (json_object_get(replica->begun, "images"), i, image)
        r = replica_image_protect(replica, image, err) ?: r;
    return r;
}

int replica_files_begin(struct replica_files *replica, json_t *request, json_t **reply,
                        struct error *err)
{
    uint64_t missing = 0;
    if (!replica_files_is_valid_request(replica, request))
        return error_set(err, EPROTO, "the sender's request is invalid");
    if (replica_files_apply(replica, err) || // drops an unfinished update
        replica_files_demote(replica, err))
        return -err->code;
    const char *variables = replica->config.firmware_vars; // a failover has to replace this file
    if (variables && !pool_was_made_for(variables, &replica->config.uuid) &&
        access(variables, F_OK) == 0 &&
        variables_owner_admit(variables, &replica->config.uuid, err))
        return -err->code;
    // Without a state, the images are overwritten in place, so no old one may reappear.
    if (!replica->state && faccessat(replica->directory, "state", F_OK, 0) == 0)
        return error_set(err, EIO, "cannot read '%s/state'. If the file is damaged, delete it",
                         json_field_text(replica->job, "directory"));
    replica->begun = json_incref(request);
    if (replica_files_protect(replica, err))
        return -err->code;
    // Opening an image may take over another file, after which the state is stale, too.
    int r = replica_files_drop_stale_state(replica);
    if (!r && !replica->state && replica_images_mark_copied(replica, err))
        return -err->code;
    if (!r && !replica->state)
        r = replica_files_adopt_old_copies(replica);
    if (!r && replica_files_open_update(replica, &missing, err))
        return -err->code;
    r = r ?: replica_files_drop_stale_state(replica) ?: replica_files_distrust_modified(replica);
    const json_t *images = json_object_get(replica->state, "images");
    for (unsigned i = 0; i < replica->config.disk_count; i++)
        replica->files[i].is_direct =
            !json_list_find(images, "path", replica->config.disks[i].path);
    *reply = json_pack("{s:O*, s:I}", "state", replica->state, "missing", (json_int_t)missing);
    return replica_files_fail(r, err) ?: replica_files_check_space(replica, err);
}

static int replica_files_append(struct replica_files *replica, const struct replica_frame *frame,
                                const void *payload)
{
    uint8_t header[REPLICA_HEADER_SIZE];
    const uint64_t at = replica->log_length, length = replica_frame_payload(frame);
    replica_frame_encode(frame, header);
    replica->log_checksum =
        crc32c(crc32c(replica->log_checksum, header, sizeof(header)), payload, length);
    replica->log_length += sizeof(header) + length;
    return file_range_write(replica->log, header, sizeof(header), at)
               ?: file_range_write(replica->log, payload, length, at + sizeof(header));
}

// Keeps the pool's last bytes for its machines, and allocates the frame's blocks now, so that
// applying a confirmed update can't run out of space.
static int replica_files_reserve(struct replica_files *replica, int fd,
                                 const struct replica_frame *frame)
{
    replica->unchecked_bytes += frame->length;
    if (replica->unchecked_bytes >= SPACE_CHECK_BYTES) {
        replica->unchecked_bytes = 0;
        if (free_space_check(fd, 2 * SPACE_CHECK_BYTES) ||
            free_space_check(replica->log, 2 * SPACE_CHECK_BYTES))
            return -ENOSPC;
    }
    const bool has_failed =
        fallocate(fd, FALLOC_FL_KEEP_SIZE, (off_t)frame->offset, (off_t)frame->length) != 0;
    return has_failed && errno != EOPNOTSUPP ? -errno : 0;
}

int replica_files_write(struct replica_files *replica, const struct replica_frame *frame,
                        const uint8_t *payload, struct error *err)
{
    const struct replica_file *file = &replica->files[frame->file % REPLICA_FILES_LIMIT];
    if (frame->file >= REPLICA_FILES_LIMIT || file->fd < 0 || !frame->length ||
        frame->offset > file->size || frame->length > file->size - frame->offset)
        return error_set(err, EPROTO, "the sender's data is out of range");
    int r = frame->type == REPLICA_DATA ? replica_files_reserve(replica, file->fd, frame) : 0;
    if (!r)
        r = file->is_direct ? replica_files_store(file->fd, frame, payload)
                            : replica_files_append(replica, frame, payload);
    return replica_files_fail(r, err);
}

// Finishes the files that bypassed the log. Returns 0 or -errno.
static int replica_files_sync_direct(const struct replica_files *replica)
{
    const json_t *paths = json_object_get(replica->job, "files");
    int r = 0;
    for (unsigned i = 0; i < REPLICA_FILES_LIMIT && !r; i++) {
        const struct replica_file *file = &replica->files[i];
        if (file->fd < 0 || !file->is_direct)
            continue;
        if (ftruncate(file->fd, (off_t)file->size) != 0 || fsync(file->fd) != 0)
            return -errno;
        if (i < REPLICA_FIRST_FILE)
            continue;
        const char *path = json_string_value(json_array_get(paths, i - REPLICA_FIRST_FILE));
        r = disk_files_link(file->fd, path);
        if (!r) // read it now, or the next update would stall
            replica_image_identify(file->fd, path, &(struct error){0});
    }
    return r;
}

// Flags the images of detached disks that the holder has lost, so that the update sets them aside
// instead of deleting them. `kept` has the images of the new state.
static int replica_files_keep_lost(const struct replica_files *replica, const json_t *paths,
                                   const json_t *kept, struct error *err)
{
    const json_t *image;
    size_t i;
    json_array_foreach (json_object_get(replica->state, "images"), i, image) {
        const char *path = json_field_text(image, "path");
        struct disk_evidence found;
        // After a migration, the sender also lists attached disks if its pool directory differs.
        if (!json_list_has(paths, path) || json_list_find(kept, "path", path))
            continue;
        disk_epoch_examine(path, &found);
        found.label.is_only_copy = true;
        if (disk_epoch_write_label(path, &found.label, err))
            return -err->code;
    }
    return 0;
}

int replica_files_commit(struct replica_files *replica, const json_t *request, json_t **reply,
                         struct error *err)
{
    json_auto_t *images = json_array();
    const json_t *image;
    size_t i;
    uint64_t variables_size = json_field_number(request, "variables_size");
    if (!replica->begun || variables_size > BACKUP_VARIABLES_LIMIT)
        return error_set(err, EPROTO, "the sender's request is invalid");
    if (!variables_size && replica->config.firmware_vars) // keep the copy of a deleted file
        variables_size = (uint64_t)lseek(replica->files[REPLICA_VARIABLES].fd, 0, SEEK_END);
    json_array_foreach (json_object_get(replica->begun, "images"), i, image) {
        const uint64_t index = json_field_number(image, "index");
        const char *point =
            json_string_value(json_array_get(json_object_get(request, "points"), i));
        json_array_append_new(
            images,
            json_pack("{s:I, s:s, s:O*, s:s, s:s, s:I, s:s*}", "index", (json_int_t)index, "source",
                      json_field_text(image, "source"), "base", json_object_get(image, "base"),
                      "path", replica->config.disks[index].path, "uuid",
                      json_field_text(image, "uuid"), "size",
                      (json_int_t)replica->files[index].size, "point", point));
    }
    if (replica_files_keep_lost(replica, json_object_get(request, "lost"), images, err))
        return -err->code;
    json_auto_t *state = json_from_fields(
        (struct json_field[]){{"images", json_array_size(images) == i ? json_incref(images) : NULL},
                              {"epoch", json_integer(json_field_number(replica->job, "epoch"))},
                              {"time_ms", json_integer(json_field_number(request, "time_ms"))},
                              {"variables", json_integer(json_field_number(request, "variables"))},
                              {"variables_size", json_integer(variables_size)},
                              {0}});
    auto_free char *text = json_dumps(state, JSON_COMPACT);
    int r = text && strlen(text) <= REPLICA_PAYLOAD_LIMIT ? replica_files_sync_direct(replica)
                                                          : -ENOMEM;
    if (r)
        return replica_files_fail(r, err);
    const struct replica_frame frame = {.type = REPLICA_COMMIT,
                                        .file = crc32c(replica->log_checksum, text, strlen(text)),
                                        .length = strlen(text)};
    r = replica_files_append(replica, &frame, text);
    if (!r && fdatasync(replica->log) != 0)
        r = -errno;
    *reply = json_pack("{s:O}", "state", state);
    return replica_files_fail(r, err);
}

// ---- the time of an idle replica ----

static void replica_files_time_path(const json_t *job, char path[PATH_MAX])
{
    snprintf(path, PATH_MAX, "%s/" REPLICA_JOBS_DIRECTORY "/%s.time",
             json_field_text(job, "runtime_dir"), json_field_text(job, "machine"));
}

// The file holds two timestamps: the state's own, and the last time it was known to be exact.
void replica_files_note_time(const struct replica_files *replica, uint64_t time_ms)
{
    const uint64_t times[] = {json_field_number(replica->state, "time_ms"), time_ms};
    char path[PATH_MAX];
    replica_files_time_path(replica->job, path);
    auto_close int fd = path_open(path, O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600);
    file_range_write(fd, times, sizeof(times), 0);
}

static uint64_t replica_files_find_time(const json_t *job, const json_t *state)
{
    uint64_t times[2];
    char path[PATH_MAX];
    replica_files_time_path(job, path);
    auto_close int fd = path_open(path, O_RDONLY | O_CLOEXEC | O_NOFOLLOW, 0);
    const uint64_t saved = json_field_number(state, "time_ms");
    return file_range_read_all(fd, times, sizeof(times), 0) == 0 && times[0] == saved ? times[1]
                                                                                      : saved;
}

// ---- failover ----

// Whether a read-only file is missing on this host, because it hasn't been replicated yet or its
// shared pool is unavailable.
static bool replica_files_is_missing(const char *path)
{
    return path[0] == '/' && access(path, F_OK) != 0;
}

// Whether a start would find the disk with this index, or be able to create it.
static bool replica_files_have_disk(const json_t *state, const struct disk_config *disk,
                                    unsigned index, const json_t *job)
{
    if (json_field_number(job, "copied") >> index & 1)
        return json_list_find(json_object_get(state, "images"), "path", disk->path);
    if (disk->read_only)
        return !replica_files_is_missing(disk->path);
    // A pending overlay may already exist on the holder, and this host may not have its base.
    const bool must_exist =
        json_field_number(job, "new_disks") >> index & 1 && (!disk->size || disk->base);
    return !must_exist || access(disk->path, F_OK) == 0;
}

static int replica_files_check_complete(const json_t *state, const struct machine_config *config,
                                        const json_t *job, struct error *err)
{
    if (!state)
        return error_set(err, ENOENT, "the replica is incomplete");
    if (json_field_number(state, "epoch") < json_field_number(job, "least_epoch"))
        return error_set(
            err, ESTALE,
            "the replica is older than the cluster expected. To use it anyway, stop the "
            "machine and run `ferry start --from-replica`");
    const char *const boot_files[] = {config->kernel, config->initrd};
    for (unsigned i = 0; i < 2; i++)
        if (boot_files[i] && replica_files_is_missing(boot_files[i]))
            return error_set(err, ENOENT,
                             "the replica doesn't include '%s' yet, or its pool is missing. Copy "
                             "it to the replica's host, or choose another file with `ferry set`",
                             basename(boot_files[i]));
    for (unsigned i = 0; i < config->disk_count; i++) {
        if (!replica_files_have_disk(state, &config->disks[i], i, job))
            return error_set(err, ENOENT,
                             "the replica doesn't include disk%u yet, or its pool is missing. To "
                             "start without that disk, remove it with `ferry set`",
                             config->disks[i].number);
        // An adopted overlay depends on its map and base until the first update.
        struct error why = {0};
        if (json_field_flag(state, "adopted") && json_field_number(job, "copied") >> i & 1 &&
            block_overlay_check_base(config->disks[i].path, config->disks[i].base, &why))
            return error_set(err, ENOENT, "the earlier copy of disk%u is unusable: %s",
                             config->disks[i].number, why.message);
    }
    return 0;
}

// Returns the state that a failover would find, which may still be in the log.
static json_t *replica_files_read_latest_state(const json_t *job)
{
    const char *directory = json_field_text(job, "directory");
    char path[PATH_MAX];
    json_t *state = NULL, *pools = json_object_get(job, "pools");
    snprintf(path, sizeof(path), "%s/log", directory);
    auto_close int log = path_open(path, O_RDONLY | O_CLOEXEC | O_NOFOLLOW, 0);
    auto_free uint8_t *buffer = malloc(REPLICA_HEADER_SIZE + REPLICA_PAYLOAD_LIMIT);
    if (log >= 0 && buffer)
        replica_files_verify_log(log, pools, buffer, &state);
    return state ?: replica_files_read_state(directory, pools);
}

int replica_files_describe(json_t *job, json_t **result, struct error *err)
{
    auto_config struct machine_config config = {0};
    json_auto_t *state = replica_files_read_latest_state(job);
    if (machine_config_read(&config, json_object_get(job, "description"), ORIGIN_HOST, err))
        return -err->code;
    if (!replica_files_match(state, &config.uuid, true)) {
        json_decref(state);
        state =
            replica_images_find_old_copies(&(struct replica_files){.job = job, .config = config});
    }
    if (replica_files_check_complete(state, &config, job, err))
        return -err->code;
    *result = json_pack("{s:I, s:b}", "time_ms", (json_int_t)replica_files_find_time(job, state),
                        "modified", replica_files_are_modified(state));
    return 0;
}

static int replica_files_install_variables(const struct replica_files *replica, struct error *err)
{
    const char *path = replica->config.firmware_vars;
    if (!path)
        return 0;
    auto_close int from = replica_files_open_own(replica, "variables", err);
    if (from < 0 || lseek(from, 0, SEEK_END) == 0)
        return MIN(from, 0);
    if (!pool_was_made_for(path, &replica->config.uuid)) { // it might be another machine's
        if (variables_owner_admit(path, &replica->config.uuid, err))
            return -err->code;
        auto_close int owner = variables_owner_open(path);
        variables_owner_claim(owner, &replica->config.uuid);
    }
    auto_close int to = replica_image_open_file(path, O_CREAT, err);
    return to < 0
               ? to
               : replica_files_fail(replica_files_copy(from, to) ?: sync_directory_of(path), err);
}

int replica_files_promote(const json_t *job, uint64_t *time_ms, bool *is_modified,
                          struct error *err)
{
    struct replica_files replica;
    const json_t *image;
    size_t i;
    if (replica_files_open(&replica, job, err))
        return -err->code;
    // If the holder was lost before its first update, the copies that it left here are the replica.
    if (!replica_files_match(replica.state, &replica.config.uuid, true)) {
        json_decrefp(&replica.state);
        if (replica_files_fail(replica_files_adopt_old_copies(&replica), err))
            return -err->code;
    }
    // Check first, because a forced start can't claim a marked file.
    if (replica_files_check_complete(replica.state, &replica.config, job, err) ||
        replica_images_mark_copied(&replica, err))
        return -err->code;
    *time_ms = replica_files_find_time(job, replica.state);
    *is_modified = replica_files_are_modified(replica.state);
    json_field_set_number(replica.state, "promoted", json_field_number(job, "epoch"));
    int r = replica_files_fail(replica_files_save_state(&replica, json_incref(replica.state)), err);
    r = r ?: replica_files_install_variables(&replica, err);
    json_array_foreach (json_object_get(replica.state, "images"), i, image)
        r = r ?: replica_image_promote(&replica, image, err);
    return r;
}

int replica_files_remove(const char *directory, const json_t *pools, const struct uuid *machine,
                         const json_t *paths, struct error *err)
{
    if (access(directory, F_OK) != 0)
        return 0;
    json_auto_t *state = replica_files_read_state(directory, pools);
    const json_t *one;
    size_t i;
    int r = 0;
    json_array_foreach (json_object_get(state, "images"), i, one)
        r = r ?: replica_files_delete_image(json_field_text(one, "path"), machine, err);
    json_array_foreach (paths, i, one)
        r = r ?: replica_files_delete_image(json_string_value(one), machine, err);
    return r ?: disk_files_delete_directory(directory, "state", NULL, err);
}
