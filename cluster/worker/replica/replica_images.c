#include "cluster/worker/replica/replica_images.h"

#include <fcntl.h>
#include <fnmatch.h>
#include <inttypes.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/confined_path.h"
#include "base/files/directory_names.h"
#include "base/files/file_stamp.h"
#include "base/files/free_space.h"
#include "base/files/path_prefix.h"
#include "base/files/sync_directory.h"
#include "base/json_fields.h"
#include "devices/block/block_base.h"
#include "devices/block/block_image.h"
#include "devices/block/block_overlay.h"
#include "host/disks/disk_files_managed.h"
#include "host/disks/managed_disks.h"
#include "host/images/sparse.h"
#include "host/pools/pools.h"

// What is at the path of one of the machine's disks.
struct found_image {
    const struct disk_config *disk;
    struct disk_label label; // of the holder's disk
    struct disk_evidence evidence;
    enum disk_state state;
    bool exists, is_absent; // neither is set after an I/O error
    bool is_own;            // `is_own`: its epoch file names this machine
    struct stat status;
};

static void replica_image_examine(const struct replica_files *replica, const json_t *image,
                                  struct found_image *found)
{
    struct disk_expectation expected;
    *found =
        (struct found_image){.disk = &replica->config.disks[json_field_number(image, "index")],
                             .label = {.branch = (uint32_t)json_field_number(image, "branch")}};
    const bool is_deleted = json_field_flag(image, "is_deleted");
    found->label.awaits_base = !is_deleted && json_field_flag(image, "is_base_missing");
    found->label.is_only_copy = is_deleted || found->label.awaits_base;
    uuid_parse(json_field_text(image, "uuid"), &found->label.uuid);
    disk_expectation_from_json(&expected, json_object_get(replica->job, "expected"));
    expected.record.list = (struct recorded_disks){
        .count = 1, .disks = {{found->disk->number, found->label.branch, found->label.uuid}}};
    disk_epoch_examine(found->disk->path, &found->evidence);
    found->state = disk_evidence_judge_copy(&found->evidence, &expected, found->disk->number).state;
    found->exists = lstat(found->disk->path, &found->status) == 0;
    found->is_absent = !found->exists && errno == ENOENT;
    found->is_own = found->evidence.status == DISK_EVIDENCE_CLAIMED &&
                    uuid_equal(&found->evidence.machine, &replica->config.uuid);
}

static bool replica_image_needs_base(const char *path)
{
    return block_overlay_has_map(path) && block_overlay_find_kind(path, NULL) != BLOCK_OVERLAY_COPY;
}

// Whether the file has a whole disk, if necessary with its base, and can be updated in place.
static bool replica_image_is_reusable(const struct found_image *found)
{
    return found->exists && S_ISREG(found->status.st_mode) && found->status.st_nlink == 1 &&
           (found->disk->base || !replica_image_needs_base(found->disk->path));
}

bool replica_image_is_marked(const json_t *image, const struct uuid *machine, enum disk_copy copy)
{
    const char *path = json_field_text(image, "path");
    struct disk_evidence found;
    struct stat status;
    char uuid[UUID_TEXT_SIZE];
    disk_epoch_examine(path, &found);
    return found.copy == copy && uuid_equal(&found.machine, machine) && stat(path, &status) == 0 &&
           status.st_size &&
           strcmp(uuid_format(&found.label.uuid, uuid), json_field_text(image, "uuid")) == 0;
}

// If a host was lost during the switchover, the other host's complete copy remains undecided.
static bool replica_image_is_from_migration(const struct disk_evidence *found)
{
    return found->copy == DISK_COPY_OLD || found->copy == DISK_COPY_UNDECIDED;
}

bool replica_image_is_old_copy(const json_t *image, const struct uuid *machine, uint64_t epoch)
{
    struct disk_evidence found;
    disk_epoch_examine(json_field_text(image, "path"), &found);
    return replica_image_is_from_migration(&found) &&
           replica_image_is_marked(image, machine, found.copy) && found.epoch == epoch &&
           disk_rules_state_of_copy(found.change) == DISK_STATE_OLD;
}

static bool replica_image_is_unmarked(const struct disk_evidence *found, const struct uuid *machine)
{
    return found->status == DISK_EVIDENCE_CLAIMED && !found->copy &&
           uuid_equal(&found->machine, machine);
}

// Whether a failover that lost nothing left this file, and nobody has modified it since the last
// update.
static bool replica_image_was_copied(const char *path, const struct uuid *machine,
                                     const json_t *failover)
{
    const uint64_t epoch = json_field_number(failover, "exact_epoch");
    struct disk_evidence found;
    disk_epoch_examine(path, &found);
    return epoch && found.epoch == epoch && replica_image_is_unmarked(&found, machine) &&
           file_stamp_read(path).ctime_ns / NSEC_PER_MSEC <= json_field_number(failover, "time_ms");
}

static int replica_image_mark_if_copied(const char *path, const struct uuid *machine,
                                        const json_t *failover, struct error *err)
{
    return replica_image_was_copied(path, machine, failover)
               ? managed_disk_mark(path, machine, DISK_COPY_OLD,
                                   json_field_number(failover, "exact_epoch"), err)
               : 0;
}

// Returns the update's "images". A failover has no update, so it uses the disks that the cluster
// last recorded. The caller owns the reference.
static json_t *replica_images_list(const struct replica_files *replica)
{
    if (replica->begun)
        return json_incref(json_object_get(replica->begun, "images"));
    json_t *images = json_array();
    struct disk_expectation expected;
    char uuid[UUID_TEXT_SIZE];
    disk_expectation_from_json(&expected, json_object_get(replica->job, "expected"));
    for (unsigned i = 0; i < replica->config.disk_count; i++) {
        const struct recorded_disk *disk =
            disk_record_find(&expected.record, replica->config.disks[i].number);
        if (disk && json_field_number(replica->job, "copied") >> i & 1)
            json_array_append_new(images, json_pack("{s:i, s:s, s:I}", "index", (int)i, "uuid",
                                                    uuid_format(&disk->uuid, uuid), "branch",
                                                    (json_int_t)disk->branch));
    }
    return images;
}

int replica_images_mark_copied(const struct replica_files *replica, struct error *err)
{
    json_auto_t *disks = replica_images_list(replica);
    const json_t *image, *failover = json_object_get(replica->job, "failover");
    size_t i;
    json_array_foreach (disks, i, image)
        if (replica_image_mark_if_copied(
                replica->config.disks[json_field_number(image, "index")].path,
                &replica->config.uuid, failover, err))
            return -err->code;
    return 0;
}

json_t *replica_images_find_old_copies(const struct replica_files *replica)
{
    json_auto_t *disks = replica_images_list(replica), *images = json_array();
    const json_t *image;
    uint64_t epoch = 0, time_ms = 0;
    size_t i;
    json_array_foreach (disks, i, image) {
        struct found_image found;
        replica_image_examine(replica, image, &found);
        // A disk may have been added later, which leaves the other copies consistent.
        if (found.is_absent && pool_check_mounted(found.disk->path, &(struct error){0}) == 0)
            continue;
        const bool is_old =
            found.state == DISK_STATE_OLD && replica_image_is_from_migration(&found.evidence);
        const bool is_copied = uuid_equal(&found.evidence.label.uuid, &found.label.uuid) &&
                               found.evidence.label.branch == found.label.branch &&
                               replica_image_was_copied(found.disk->path, &replica->config.uuid,
                                                        json_object_get(replica->job, "failover"));
        if (!(is_old || is_copied) || !replica_image_is_reusable(&found) ||
            (epoch && found.evidence.epoch != epoch))
            return NULL;
        epoch = found.evidence.epoch;
        time_ms = MAX(time_ms, (uint64_t)found.status.st_mtime * 1000);
        json_array_append_new(images, json_pack("{s:s, s:s}", "path", found.disk->path, "uuid",
                                                json_field_text(image, "uuid")));
    }
    const char *variables = replica->config.firmware_vars;
    if (!json_array_size(images) || (variables && access(variables, F_OK) != 0))
        return NULL;
    return json_pack("{s:b, s:O, s:I, s:I}", "adopted", true, "images", images, "epoch",
                     (json_int_t)epoch, "time_ms", (json_int_t)time_ms);
}

static bool replica_image_is_in_pool(const char *path, const json_t *pool)
{
    const char *file = path_strip_directory(path, json_field_text(pool, "path"));
    return file && !strstr(file - 1, "/../") && !json_field_flag(pool, "shared") &&
           !json_object_get(pool, "type");
}

json_t *replica_images_confine(json_t *state, const json_t *pools)
{
    json_t *image;
    size_t i;
    json_array_foreach (json_object_get(state, "images"), i, image) {
        bool is_allowed = false;
        for (size_t k = 0; k < json_array_size(pools); k++)
            is_allowed |=
                replica_image_is_in_pool(json_field_text(image, "path"), json_array_get(pools, k));
        if (!is_allowed)
            json_object_set_new(image, "path", json_string("/dev/null"));
    }
    return state;
}

// ---- taking over a path ----

// Uses a later number if a file was already set aside in this epoch.
static void replica_image_lost_path(const char *path, uint64_t epoch, char lost[PATH_MAX])
{
    do
        snprintf(lost, PATH_MAX, "%s" POOL_LOST_INFIX "%" PRIu64, path, epoch++);
    while (disk_epoch_exists(lost));
}

bool replica_image_has_lost_copy(const char *path)
{
    char prefix[PATH_MAX];
    auto_free char *directory = strndup(path, (size_t)(basename(path) - path));
    auto_free char **names = directory ? directory_names(AT_FDCWD, directory) : NULL;
    if (!names)
        return errno != ENOENT;
    snprintf(prefix, sizeof(prefix), "%s" POOL_LOST_INFIX, basename(path));
    for (char **name = names; *name; name++)
        if (strncmp(*name, prefix, strlen(prefix)) == 0 &&
            fnmatch(POOL_LOST_PATTERN, *name, FNM_EXTMATCH) == 0)
            return true;
    return false;
}

// The epoch file moves last, so an interrupted rename is retried.
int replica_image_move_aside(const char *path, const struct disk_evidence *evidence,
                             struct error *err)
{
    static const char *const suffixes[] = {"", ".map", ".epoch"};
    char lost[PATH_MAX];
    struct disk_label label = evidence->label;
    label.made_by_ferry = true; // the pool's marker only covers the old name
    int r =
        pool_was_made_for(path, &evidence->machine) ? disk_epoch_write_label(path, &label, err) : 0;
    replica_image_lost_path(path, evidence->epoch, lost);
    for (size_t i = 0; i < sizeof(suffixes) / sizeof(suffixes[0]) && !r; i++) {
        char from[PATH_MAX + 8], to[PATH_MAX + 8];
        snprintf(from, sizeof(from), "%s%s", path, suffixes[i]);
        snprintf(to, sizeof(to), "%s%s", lost, suffixes[i]);
        if (access(from, F_OK) == 0)
            r = disk_files_move(from, to, err);
    }
    return r;
}

int replica_image_protect(const struct replica_files *replica, const json_t *image,
                          struct error *err)
{
    struct found_image found;
    replica_image_examine(replica, image, &found);
    const char *path = found.disk->path;
    struct disk_label label = found.evidence.label;
    if (!found.is_own || found.evidence.copy != DISK_COPY_REPLICA)
        return 0;
    // Only a returning base clears the flag. Otherwise, the machine now uses another file, whose
    // contents may differ.
    const bool may_recover = label.awaits_base && uuid_equal(&label.uuid, &found.label.uuid) &&
                             label.branch == found.label.branch;
    if (label.is_only_copy && !may_recover)
        return found.label.is_only_copy ? 0 : replica_image_move_aside(path, &found.evidence, err);
    if (label.is_only_copy == found.label.is_only_copy &&
        label.awaits_base == found.label.awaits_base)
        return 0;
    label.is_only_copy = found.label.is_only_copy;
    label.awaits_base = found.label.awaits_base;
    return disk_epoch_write_label(path, &label, err);
}

int replica_image_retire(const char *path, const struct uuid *machine, const json_t *failover,
                         struct error *err)
{
    struct disk_evidence found;
    auto_close int lock = -1;
    if (!failover)
        return 0;
    replica_image_mark_if_copied(path, machine, failover, &(struct error){0});
    if (managed_disk_examine_locked(path, &lock, &found, err))
        return -err->code;
    const bool is_lost = replica_image_is_unmarked(&found, machine) &&
                         found.epoch < json_field_number(failover, "epoch");
    return is_lost ? replica_image_move_aside(path, &found, err) : 0;
}

// Creates an empty image the way its pool would, so that deleting the machine finds it.
static int replica_image_create(const char *path, const struct uuid *machine, struct error *err)
{
    struct pool directory = {.type = &pool_type_dir};
    const char *name = basename(path);
    snprintf(directory.path, sizeof(directory.path), "%.*s", (int)(name - 1 - path), path);
    return pool_type_dir.create(&directory, name, 0,
                                pool_volume_is_generated(name) ? machine : NULL, err);
}

// Starts the image from a local file, so that only the differences have to be sent. This is only an
// optimization: whatever it leaves behind is compared with the disk.
static void replica_image_seed(const char *path, const char *lost)
{
    auto_close int from = path_open(lost, O_RDONLY | O_CLOEXEC, 0);
    auto_close int to = replica_image_open_file(path, 0, NULL);
    if (from >= 0 && to >= 0 && !replica_image_needs_base(lost) &&
        free_space_check(to, disk_files_measure_copy(lost)) == 0)
        sparse_copy(from, &(struct sparse_writer){.fd = to, .limit = UINT64_MAX});
}

static int replica_image_check_takeover(const struct found_image *found, uint64_t epoch,
                                        struct error *err)
{
    const char *name = basename(found->disk->path);
    // The map may belong to an overlay whose image was just renamed.
    if (!found->exists && (found->is_own || !block_overlay_has_map(found->disk->path)))
        return 0;
    if (!found->is_own)
        return error_set(
            err, EEXIST,
            "'%s%s' already exists and doesn't belong to this machine. Rename the file", name,
            found->exists ? "" : ".map");
    // A file from the sender's epoch or a later one may be the disk itself.
    if (found->evidence.copy != DISK_COPY_OLD && found->evidence.copy != DISK_COPY_REPLICA &&
        found->evidence.epoch >= epoch)
        return error_set(err, EEXIST,
                         "'%s' is at least as new as the machine's disk. If the pool is shared, "
                         "don't mark it 'local'",
                         name);
    if (!found->label.made_by_ferry && !replica_image_is_reusable(found))
        return error_set(err, EEXIST,
                         "cannot replace '%s' because ferry didn't create it and it's a link or an "
                         "overlay. Rename the file",
                         name);
    return pool_check_not_base(found->disk->path, true, err);
}

// Makes the file at the disk's path a replica, without losing any data that exists only there.
static int replica_image_take_over(struct replica_files *replica, const json_t *image,
                                   struct error *err)
{
    const struct uuid *machine = &replica->config.uuid;
    const uint64_t epoch = json_field_number(replica->job, "epoch");
    const char *path = replica->config.disks[json_field_number(image, "index")].path;
    struct found_image found;
    char lost[PATH_MAX];
    auto_close int lock = -1;
    if (managed_disk_examine_locked(path, &lock, &found.evidence, err))
        return -err->code;
    replica_image_examine(replica, image, &found);
    replica_image_lost_path(path, found.evidence.epoch, lost);
    // If a new disk has taken the path, the previous disk's file no longer exists on the holder.
    const bool is_spare =
        found.state == DISK_STATE_OLD || found.state == DISK_STATE_INCOMPLETE ||
        (found.evidence.copy == DISK_COPY_REPLICA && !found.evidence.label.is_only_copy &&
         uuid_equal(&found.evidence.label.uuid, &found.label.uuid));
    const bool is_lost = found.is_own && !is_spare && (found.exists || access(lost, F_OK) == 0);
    const struct disk_facts spare = {.state = DISK_STATE_INCOMPLETE, .made_by_ferry = true};
    found.label.made_by_ferry = !found.exists || is_lost || pool_was_made_for(path, machine) ||
                                disk_evidence_is_made_by_ferry(&found.evidence);
    if (found.label.awaits_base) // a first copy can't succeed without the base
        found.label.is_only_copy = found.label.awaits_base = false;
    int r = replica_image_check_takeover(&found, epoch, err);
    r = r ?: disk_files_check_deletion(path, &spare, err); // fails if a process uses the file
    if (!r && is_lost)
        r = replica_files_invalidate(replica, path, err)
                ?: replica_image_move_aside(path, &found.evidence, err);
    else if (!r && !replica_image_is_reusable(&found))
        r = disk_files_delete(path, &spare, err);
    r = r ?: pool_check_mounted(path, err) ?: pool_make_directory_of(path, machine, err);
    r = r ?: managed_disk_mark(path, machine, DISK_COPY_REPLICA, epoch, err);
    r = r ?: disk_epoch_write_label(path, &found.label, err);
    r = r ?: replica_image_create(path, machine, err);
    if (!r && is_lost)
        replica_image_seed(path, lost);
    return r;
}

int replica_image_open_file(const char *path, int flags, struct error *err)
{
    struct stat st;
    const int fd = path_open(path, O_RDWR | O_CLOEXEC | O_NOFOLLOW | O_NOCTTY | flags, 0600);
    if (fd < 0)
        return error_set_errno(err, -fd, "cannot open '%s'", path);
    if (fstat(fd, &st) == 0 && st.st_nlink <= 1)
        return fd;
    auto_close int parent = path_open_parent(path, &(const char *){0});
    if (directory_may_have_links(parent))
        return fd;
    close(fd);
    return error_set(err, EMLINK,
                     "cannot use '%s': it has other hard links, and other users can write to its "
                     "directory. Remove the extra links",
                     path);
}

int replica_image_open(struct replica_files *replica, const json_t *image, struct error *err)
{
    struct found_image found;
    replica_image_examine(replica, image, &found);
    const char *path = found.disk->path;
    const bool is_ready = found.exists && found.is_own &&
                          found.evidence.copy == DISK_COPY_REPLICA &&
                          uuid_equal(&found.evidence.label.uuid, &found.label.uuid) &&
                          found.evidence.label.branch == found.label.branch;
    if (!is_ready && replica_image_take_over(replica, image, err))
        return -err->code;
    const int fd = replica_image_open_file(path, 0, err);
    if (fd < 0 || block_image_claim(fd, path, false, err) == 0)
        return fd;
    close(fd);
    return -err->code;
}

int replica_image_promote(const struct replica_files *replica, const json_t *image,
                          struct error *err)
{
    const char *path = json_field_text(image, "path");
    auto_close int fd = path_open(path, O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NOCTTY, 0);
    if (fd < 0)
        return error_set_errno(err, -fd, "cannot open '%s'", path);
    // If the configuration names a base, a flat image needs a map that records this. An adopted
    // image still has its own.
    const struct disk_config *disk = machine_config_find_path(&replica->config, path);
    if (disk && disk->base && !json_field_flag(replica->state, "adopted") &&
        block_overlay_create_map(path, fd, (uint64_t)lseek(fd, 0, SEEK_END), NULL, NULL, err))
        return -err->code;
    return managed_disk_mark(path, &replica->config.uuid, DISK_COPY_UNDECIDED,
                             json_field_number(replica->job, "epoch"), err);
}

int64_t replica_image_identify(int fd, const char *path, struct error *err)
{
    // Only large files have a cache on disk, and an idle machine must not keep reading the others.
    static struct block_digest known[REPLICA_FILES_LIMIT];
    static unsigned next;
    struct block_map_header header = {0};
    const struct file_stamp stamp = file_stamp_read(path);
    for (unsigned i = 0; i < REPLICA_FILES_LIMIT; i++)
        if (known[i].is_known && file_stamp_equal(&known[i].stamp, &stamp))
            return (int64_t)(bytes_get_u64(known[i].sha256) >> 1);
    if (block_base_describe(fd, path, &header, err))
        return error_set(err, err->code, "cannot read '%s': %s", basename(path),
                         err->code == EBUSY ? "another program is modifying it"
                                            : strerror(err->code));
    known[next++ % REPLICA_FILES_LIMIT] = header.base_digest;
    return (int64_t)(bytes_get_u64(header.base_digest.sha256) >> 1);
}

int replica_image_open_read_only(const struct replica_files *replica, const char *path,
                                 const json_t *wanted, struct error *err)
{
    auto_close int existing = path_open(path, O_RDONLY | O_CLOEXEC | O_NOCTTY, 0);
    if (json_is_null(wanted) && existing >= 0 && replica->state) // an earlier update checked it
        return -ENOENT;
    if (json_is_null(wanted))
        return error_set(err, EIO,
                         "'%s' is missing or unreadable on the machine's host. Put it back",
                         basename(path));
    if (existing >= 0 &&
        (uint64_t)lseek(existing, 0, SEEK_END) == json_field_number(wanted, "size")) {
        const int64_t digest = replica_image_identify(existing, path, err);
        if (digest < 0 || (uint64_t)digest == json_field_number(wanted, "digest"))
            return digest < 0 ? (int)digest : -ENOENT;
    }
    if (existing != -ENOENT)
        return error_set(err, EEXIST, "'%s' already exists with different contents. Rename it",
                         basename(path));
    if (pool_make_directory_of(path, &replica->config.uuid, err))
        return -EIO;
    const int fd = disk_files_create_unnamed(path);
    return fd < 0 ? error_set(err, EIO, "cannot create '%s': %s", path, strerror(-fd)) : fd;
}
