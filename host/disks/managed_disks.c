#include "host/disks/managed_disks.h"

#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "devices/block/block_image.h"
#include "devices/block/block_overlay.h"
#include "devices/block/overlay_mark.h"
#include "host/disks/disk_files_managed.h"
#include "host/disks/inventory.h"
#include "host/disks/lock_helper.h"

#define OR_REPLICA                                                                                 \
    " the machine and run `ferry start --from-replica`. To overwrite the replica, run `ferry "     \
    "start --force`"
#define OR_FORCE ", or stop the machine and use `ferry vm start --force`"

bool managed_disk_is_file(const struct disk_config *disk)
{
    struct stat st;
    if (disk->read_only || disk->path[0] != '/' || lock_helper_is_needed(disk))
        return false;
    return stat(disk->path, &st) == 0 ? S_ISREG(st.st_mode) : strncmp(disk->path, "/dev/", 5) != 0;
}

static enum disk_verdict managed_disk_judge(const struct disk_config *disk,
                                            const struct disk_expectation *expected, bool is_new,
                                            struct disk_evidence *found)
{
    const struct disk_slot slot = {
        .number = disk->number, .is_local = disk->is_local, .is_new = is_new};
    disk_epoch_examine(disk->path, found);
    return disk_evidence_judge_start(found, expected, slot);
}

// ---- the file behind a replica ----

// An overlay is only the same disk together with its map. `map_fd` is negative for other disks.
static struct disk_binding managed_disk_binding_of(const struct disk_config *disk, int image_fd,
                                                   int map_fd)
{
    char path[PATH_MAX];
    struct stat st = {0};
    snprintf(path, sizeof(path), "%s.epoch", disk->path);
    const struct inventory_file_id epoch_file = inventory_read_file_id(path),
                                   image = inventory_file_id_of(image_fd),
                                   map = inventory_file_id_of(map_fd);
    fstat(image_fd, &st);
    return (struct disk_binding){.epoch_file = epoch_file.inode ^ epoch_file.born_ns,
                                 .image = (image.inode ^ image.born_ns) + (map.inode ^ map.born_ns),
                                 .size = overlay_disk_size((uint64_t)st.st_size)};
}

static int managed_disk_compare_bindings(const struct disk_config *disk, struct disk_binding bound,
                                         struct disk_binding now, struct error *err)
{
    // If the epoch file has changed too, the whole pool was copied.
    const bool is_replaced = now.epoch_file == bound.epoch_file && now.image != bound.image;
    if (!now.image || (!is_replaced && now.size && now.size >= bound.size))
        return 0;
    return error_set(err, ESTALE, "disk%u was %s by another program. %s" OR_REPLICA, disk->number,
                     is_replaced ? "replaced" : "truncated",
                     bound.size == UINT64_MAX ? "Stop" : "Put the original back, or stop");
}

static int managed_disk_check_binding(const struct disk_config *disk, struct error *err)
{
    char path[PATH_MAX];
    const int kind = block_overlay_find_kind(disk->path, NULL);
    auto_close int fd = path_open(disk->path, O_PATH | O_CLOEXEC, 0);
    if (fd < 0 || (disk->base && kind != BLOCK_OVERLAY_NEEDED && kind != BLOCK_OVERLAY_COPY))
        return 0; // opening the disk fails with a better message
    auto_close int map = kind == BLOCK_OVERLAY_NEEDED && !block_overlay_map_path(disk->path, path)
                             ? path_open(path, O_PATH | O_CLOEXEC, 0)
                             : -1;
    return managed_disk_compare_bindings(disk, disk_epoch_read_binding(disk->path),
                                         managed_disk_binding_of(disk, fd, map), err);
}

int managed_disk_bind(const struct disk_config *disk, int image_fd, int map_fd, bool is_running,
                      struct error *err)
{
    const struct disk_binding bound = disk_epoch_read_binding(disk->path);
    struct disk_binding now = managed_disk_binding_of(disk, image_fd, map_fd);
    char holder[80];
    if (!now.epoch_file)
        return error_set(
            err, ENOENT,
            "the '.epoch' file of disk%u is missing. Put it back, or detach and reattach the disk",
            disk->number);
    const int r = managed_disk_compare_bindings(disk, bound, now, err);
    if (now.image != bound.image) {
        // A file that the machine hasn't locked may have taken the original's path.
        if (r || (is_running && !block_image_holder(image_fd, false, holder, sizeof(holder))))
            return r;
    } else if (r) { // a guest may grow a truncated file again, which doesn't bring its data back
        now.size = is_running ? UINT64_MAX : bound.size;
    }
    return disk_epoch_bind(disk->path, now, err) ?: r;
}

// ---- before a start ----

// The messages have no paths, because a machine's record keeps only 200 characters of a message.
int managed_disk_check(const struct disk_config *disk, const struct disk_expectation *expected,
                       bool is_new, struct error *err)
{
    struct disk_evidence found;
    if (!managed_disk_is_file(disk))
        return 0;
    const enum disk_verdict verdict = managed_disk_judge(disk, expected, is_new, &found);
    if (expected->is_bound && (verdict == DISK_VERDICT_OTHER_DISK ||
                               verdict == DISK_VERDICT_DIVERGED || verdict == DISK_VERDICT_OLDER))
        return error_set(
            err, ESTALE,
            "disk%u isn't the copy that the machine last used. Put the current copy back, or "
            "stop" OR_REPLICA,
            disk->number);
    switch (verdict) {
    case DISK_VERDICT_UNPROVEN:
        return error_set(err, ESTALE,
                         "disk%u isn't here, and its location isn't in the cluster backup. Stop "
                         "the machine and specify its host (`ferry disk ls --cluster`). If the "
                         "disk was never used, run `ferry vm start --force`",
                         disk->number);
    case DISK_VERDICT_GIVEN_UP:
        return error_set(err, ESTALE,
                         "this copy of disk%u is stale: the disk migrated to host '%s'. Replace it "
                         "and its '.epoch' file from a backup" OR_FORCE,
                         disk->number, expected->holder);
    case DISK_VERDICT_UNDECIDED:
        return error_set(err, ESTALE,
                         "disk%u may have migrated since the cluster backup. Specify its host "
                         "(`ferry disk ls --cluster`)" OR_FORCE,
                         disk->number);
    case DISK_VERDICT_MAY_BE_LOST:
        return error_set(err, ESTALE,
                         "disk%u (epoch %" PRIu64
                         ") may predate a failover. If no other copy has a "
                         "higher epoch, stop the machine and start it with --force",
                         disk->number, found.epoch);
    case DISK_VERDICT_OTHER_DISK:
        return error_set(
            err, ESTALE,
            "disk%u was replaced with a different disk. Put the original file back" OR_FORCE,
            disk->number);
    case DISK_VERDICT_DIVERGED:
        return error_set(err, ESTALE,
                         "disk%u has diverged from the copy that the machine last used. Put that "
                         "copy back" OR_FORCE,
                         disk->number);
    case DISK_VERDICT_OLDER:
        return error_set(err, ESTALE,
                         "disk%u is an outdated copy (epoch %" PRIu64 ", expected %" PRIu64
                         "). Mount the correct file system" OR_FORCE,
                         disk->number, found.epoch, expected->record.epoch);
    case DISK_VERDICT_CONTINUES:
        return is_new || !expected->is_bound ? 0 : managed_disk_check_binding(disk, err);
    default:
        return 0;
    }
}

int managed_disks_check(const struct machine_config *config,
                        const struct disk_expectation *expected, unsigned new_disks,
                        struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        r = managed_disk_check(&config->disks[i], expected, new_disks & 1u << i, err);
    return r;
}

// ---- identities ----

// The branch is the only state in the history of a cluster's disk.
static struct disk_identity managed_disk_identity_of(const struct uuid *uuid, uint32_t branch)
{
    return (struct disk_identity){.uuid = *uuid, .states = {branch}, .state_count = branch != 0};
}

// An identity without a UUID gets a new one.
static int managed_disk_write_label(const char *path, struct disk_identity identity, bool forks,
                                    bool made_by_ferry, struct error *err)
{
    int r = disk_identity_is_set(&identity) ? 0 : disk_identity_create(&identity, err);
    if (!r && forks)
        r = disk_identity_advance(&identity, 0, err);
    const struct disk_label label = {.uuid = identity.uuid,
                                     .branch = disk_identity_state(&identity),
                                     .made_by_ferry = made_by_ferry};
    return r ? r : disk_epoch_write_label(path, &label, err);
}

// Labels a new image. First deletes any epoch file that remains from a deleted copy at this path.
static int managed_disk_label_new(const char *path, struct error *err)
{
    struct disk_evidence found;
    disk_epoch_examine(path, &found);
    int r = found.copy ? disk_files_delete_side_file(path, ".epoch", err) : 0;
    return r ? r : managed_disk_write_label(path, (struct disk_identity){0}, false, true, err);
}

int managed_disks_label_created(const struct machine_config *config, unsigned created,
                                struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        if (created & 1u << i && managed_disk_is_file(&config->disks[i]))
            r = managed_disk_label_new(config->disks[i].path, err);
    return r;
}

int managed_disk_adopt(const char *path, const struct uuid *machine, struct error *err)
{
    if (disk_epoch_exists(path) || managed_disk_is_unused(path))
        return disk_epoch_check_owner(path, machine, err);
    return managed_disk_write_label(path, (struct disk_identity){0}, false, false, err);
}

bool managed_disk_is_unused(const char *path)
{
    struct disk_evidence found;
    disk_epoch_examine(path, &found);
    return found.status == DISK_EVIDENCE_UNCLAIMED && disk_label_is_set(&found.label);
}

int managed_disk_label_copy(const struct disk_config *disk, bool made_by_ferry, struct error *err)
{
    return managed_disk_write_label(disk->path, disk->identity, false, made_by_ferry, err);
}

int managed_disk_mark(const char *path, const struct uuid *machine, enum disk_copy copy,
                      uint64_t epoch, struct error *err)
{
    const bool has_stamp = copy != DISK_COPY_INCOMPLETE && copy != DISK_COPY_REPLICA;
    auto_close int image =
        has_stamp ? path_open(path, O_RDONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0) : -1;
    if (has_stamp && image < 0)
        return error_set_errno(err, -image, "cannot open '%s'", path);
    auto_close int fd = disk_epoch_open(image, path, true, err);
    if (fd < 0)
        return fd;
    int r = disk_epoch_mark_copy(fd, image, machine, copy, epoch);
    return r ? error_set_errno(err, -r, "cannot write '%s.epoch'", path) : 0;
}

static int managed_disk_identify(const struct disk_config *disk,
                                 const struct disk_expectation *expected, bool is_new,
                                 uint64_t epoch, struct error *err)
{
    struct disk_evidence found;
    enum disk_verdict verdict = managed_disk_judge(disk, expected, is_new, &found);
    const bool forks = verdict == DISK_VERDICT_FORKS, has_label = disk_label_is_set(&found.label);
    if (!forks && verdict != DISK_VERDICT_CONTINUES)
        return 0;
    // Don't let an earlier replica's binding reject a file that the user has chosen since.
    if (!expected->is_bound && disk_epoch_unbind(disk->path, err))
        return -err->code;
    // If a detached disk's file was replaced, a new UUID keeps it from overwriting the replica.
    if (is_new && expected->is_bound && managed_disk_check_binding(disk, &(struct error){0}))
        return managed_disk_write_label(disk->path, (struct disk_identity){0}, false,
                                        found.label.made_by_ferry, err);
    if (found.epoch > epoch || (!forks && has_label))
        return 0;
    const struct recorded_disk *known =
        has_label || is_new ? NULL : disk_record_find(&expected->record, disk->number);
    struct disk_identity identity =
        known ? managed_disk_identity_of(&known->uuid, known->branch)
              : managed_disk_identity_of(&found.label.uuid, found.label.branch);

    return managed_disk_write_label(disk->path, identity, forks, found.label.made_by_ferry, err);
}

int managed_disks_identify(struct machine_config *config, const struct disk_expectation *expected,
                           unsigned new_disks, uint64_t epoch, struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        if (managed_disk_is_file(&config->disks[i]))
            r = managed_disk_identify(&config->disks[i], expected, new_disks & 1u << i, epoch, err);
    managed_disks_read_identities(config);
    return r;
}

void managed_disks_read_identities(struct machine_config *config)
{
    for (unsigned i = 0; i < config->disk_count; i++) {
        struct disk_config *disk = &config->disks[i];
        struct disk_evidence found = {0};
        if (managed_disk_is_file(disk))
            disk_epoch_examine(disk->path, &found);
        disk->identity = managed_disk_identity_of(&found.label.uuid, found.label.branch);
    }
}

// ---- deletions and migrations exclude each other ----

int managed_disk_hold(int epoch_fd, const char *path, struct error *err)
{
    struct stat st;
    if (block_image_claim(epoch_fd, path, true, NULL) == 0 && fstat(epoch_fd, &st) == 0 &&
        st.st_nlink)
        return 0;
    return error_set(err, EBUSY, "the new copy '%s' is being deleted or can't be locked. Try again",
                     path);
}

int managed_disk_examine_locked(const char *path, int *lock, struct disk_evidence *found,
                                struct error *err)
{
    *lock = disk_epoch_open(-1, path, false, NULL);
    if (*lock >= 0 && block_image_claim(*lock, path, false, NULL) != 0)
        return error_set(err, EBUSY, "'%s' is in use by a machine or migration", path);
    disk_epoch_examine(path, found);
    return 0;
}
