#include "host/pools/incoming_volumes.h"

#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "host/disks/disk_files_managed.h"
#include "host/disks/managed_disks.h"
#include "host/pools/pools.h"

static const struct disk_facts unfinished = {.state = DISK_STATE_INCOMPLETE, .made_by_ferry = true};

// ---- choosing ----

// Judges the local copy against the identity that the source has sent, because the cluster's record
// may predate the machine's start on the source. Returns an enum incoming_way, which is valid until
// the caller closes *lock.
static int incoming_volumes_judge(const struct disk_config *disk, struct disk_expectation expected,
                                  int *lock, struct error *err)
{
    struct disk_evidence found;
    struct stat st;
    int r = managed_disk_examine_locked(disk->path, lock, &found, err);
    r = r ?: pool_check_not_base(disk->path, true, err);
    if (r)
        return r;
    if (lstat(disk->path, &st) != 0 && errno == ENOENT) // at most its side files are left
        return INCOMING_NEW;
    if (found.status == DISK_EVIDENCE_CLAIMED && !uuid_equal(&found.machine, &expected.machine))
        return error_set(
            err, EEXIST,
            "file '%s' on the destination belongs to another machine. Choose a different host, or "
            "use `ferry disk ls` to check whether the file is still needed",
            basename(disk->path));
    if (expected.is_replica && found.copy == DISK_COPY_REPLICA && found.label.is_only_copy)
        return error_set(err, EEXIST,
                         "the replica has the only complete copy of disk%u. Restore the disk's "
                         "files, or stop the machine and start it with --from-replica",
                         disk->number);
    expected.is_replica = false; // the arriving disk replaces a replica like any old copy
    expected.record.list = (struct recorded_disks){
        .count = disk_identity_is_set(&disk->identity),
        .disks = {{disk->number, disk_identity_state(&disk->identity), disk->identity.uuid}}};
    const struct disk_facts facts = disk_evidence_judge_copy(&found, &expected, disk->number);
    // No migration has left this file behind, and the machine has claimed it in its last epoch.
    if (facts.state == DISK_STATE_DIVERGED && !found.copy && found.epoch >= expected.record.epoch)
        return error_set(
            err, EEXIST,
            "'%s' on the destination may be the same file as the source disk. If the pool is "
            "shared, don't mark it 'local'. Rename the file only if it's a copy",
            basename(disk->path));
    const char *refusal = disk_rules_refuse_replacement(&facts);
    if (refusal) // keep these messages short, because the migration's record truncates them
        return error_set(
            err, EEXIST,
            "file '%s' already exists on the destination, and %s. Rename it and try again",
            basename(disk->path),
            facts.state == DISK_STATE_DETACHED ? "that file is a different disk" : refusal);
    if (facts.state == DISK_STATE_INCOMPLETE && facts.made_by_ferry && S_ISREG(st.st_mode))
        return INCOMING_NEW;
    auto_close int fd = path_open(disk->path, O_RDWR | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0);
    if (fd < 0)
        return error_set_errno(err, -fd, "cannot open old copy '%s' on this host",
                               basename(disk->path));
    if (S_ISLNK(st.st_mode) && disk->base) // the map lies beside the link, and not beside the image
        return INCOMING_IN_PLACE;
    const struct inventory_disk old = {
        .path = disk->path,
        .made_by_ferry = facts.made_by_ferry || pool_was_made_for(disk->path, &expected.machine)};
    // The machine's configuration names the path, so the copy can't go to a different path.
    if (incoming_disks_find_way(&old) == INCOMING_STAGED)
        return INCOMING_STAGED;
    return old.made_by_ferry && st.st_nlink > 1
               ? error_set(err, EEXIST,
                           "'%s' exists on this host and has hard links that would be overwritten. "
                           "Rename it",
                           basename(disk->path))
               : INCOMING_IN_PLACE;
}

static int incoming_volumes_choose_locked(struct incoming_disks *incoming,
                                          const struct disk_config *disk, unsigned index,
                                          const struct disk_expectation *expected, int *lock,
                                          struct error *err)
{
    auto_close int old = -1;
    incoming->stamps[index] = disk_stamp_read(disk->path);
    int way = incoming_volumes_judge(disk, *expected, lock, err);
    if (way < 0)
        return way;
    incoming->ways[index] = (enum incoming_way)way;
    return incoming_disks_claim(disk->path, &incoming->stamps[index], &old, err);
}

int incoming_volumes_choose(struct incoming_disks *incoming, const struct machine_config *config,
                            unsigned index, const struct disk_expectation *expected,
                            struct error *err)
{
    auto_close int lock = -1;
    return incoming_volumes_choose_locked(incoming, &config->disks[index], index, expected, &lock,
                                          err);
}

// ---- the copy ----

int incoming_volumes_begin(struct incoming_disks *incoming, const struct machine_config *config,
                           unsigned index, const struct disk_expectation *expected, uint64_t epoch,
                           struct error *err)
{
    const struct disk_config *disk = &config->disks[index];
    char buffer[PATH_MAX];
    struct disk_evidence found;
    struct stat st;
    auto_close int lock = -1;
    int r = incoming_volumes_choose_locked(incoming, disk, index, expected, &lock, err);
    if (!r)
        r = incoming_volumes_abort(disk->path, &config->uuid, err);
    if (r)
        return r;
    const enum incoming_way way = incoming->ways[index];
    const char *path = incoming_disks_path(incoming, config, index, buffer);
    if (way == INCOMING_STAGED && lstat(path, &st) == 0)
        return error_set(err, EEXIST, "'%s' already exists on this host. Rename it",
                         basename(path));
    disk_epoch_examine(disk->path, &found);
    if (way == INCOMING_NEW)
        r = disk_files_delete_managed(path, &unfinished, err);
    // Write the label first, because an incomplete file without one counts as made by ferry.
    if (!r)
        r = managed_disk_label_copy(disk, way == INCOMING_NEW || found.label.made_by_ferry, err);
    return r ? r : managed_disk_mark(path, &config->uuid, DISK_COPY_INCOMPLETE, epoch, err);
}

// ---- the end ----

// Flags each disk as incomplete before it is replaced. Otherwise, after a crash, the new file would
// be compared with the old copy's stamp and count as diverged.
int incoming_volumes_commit(const struct incoming_disks *incoming,
                            const struct machine_config *config, uint64_t epoch, struct error *err)
{
    char staged[PATH_MAX];
    int r = 0;
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        if (incoming->ways[i] == INCOMING_STAGED && !config->disks[i].read_only)
            r = managed_disk_mark(config->disks[i].path, &config->uuid, DISK_COPY_INCOMPLETE, epoch,
                                  err);
    if (!r)
        r = incoming_disks_commit(incoming, config, err);
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        if (incoming->ways[i] == INCOMING_STAGED)
            r = disk_files_delete_side_file(incoming_disks_path(incoming, config, i, staged),
                                            ".epoch", err);
    return r;
}

int incoming_volumes_abort(const char *path, const struct uuid *machine, struct error *err)
{
    char staged[PATH_MAX];
    struct disk_evidence found;
    struct stat st;
    disk_epoch_examine(path, &found);
    const struct disk_identity identity = {.states = {found.label.branch}, .state_count = 1};
    inventory_staging_path(path, &identity, staged);
    if (disk_epoch_find_copy(staged, machine) == DISK_COPY_INCOMPLETE)
        return disk_files_delete_managed(staged, &unfinished, err);
    // A target that was killed before it wrote the mark has left only an empty epoch file.
    disk_epoch_examine(staged, &found);
    if (found.status == DISK_EVIDENCE_UNCLAIMED && lstat(staged, &st) != 0 && errno == ENOENT)
        return disk_files_delete_side_file(staged, ".epoch", err);
    return 0;
}
