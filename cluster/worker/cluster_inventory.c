#include "cluster/worker/cluster_inventory.h"

#include <fcntl.h>
#include <fnmatch.h>
#include <inttypes.h>
#include <libgen.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/directory_names.h"
#include "base/files/free_space.h"
#include "base/json_fields.h"
#include "cluster/worker/cluster_snapshots.h"
#include "cluster/worker/host_users.h"
#include "cluster/worker/pool_reserve.h"
#include "devices/block/block_image.h"
#include "devices/block/block_overlay.h"
#include "host/disks/disk_files_managed.h"
#include "host/disks/managed_disks.h"
#include "host/images/image_format.h"
#include "host/pools/pools.h"
#include "host/pools/volumes.h"
#include "host/snapshots/snapshot_transfer.h"
#include "vmm/config/path_rules.h"

struct survey {
    const json_t *request, *machines;
    const struct host_users *host;
    // Indexed by inode, because machines can have several names for a file. Each has "path",
    // "file", "local" and "uses" as in the request. If a pool has marker files for it: "marked",
    // and perhaps "made_for". A directory of "snapshots" is listed like a file. An unused volume in
    // a pool that isn't a directory has its name as "file", and "pool" and "size".
    json_t *files;
    json_t *problems; // messages about pools that can't be read and files that can't be pruned
};

// What is known about one of the survey's files.
struct finding {
    const json_t *entry;
    const char *file;
    const json_t *use;     // the file's use as a disk, or NULL
    const json_t *machine; // NULL: the cluster doesn't know its machine
    struct uuid machine_uuid;
    struct disk_evidence evidence;
    struct disk_expectation expected;
    struct disk_facts facts;
    struct stat status;
    bool is_missing;
    bool is_copy;       // a copy of the disk in `use`, which another host holds
    bool has_snapshots; // the file is a snapshot directory
    bool is_stranded;   // such a directory that isn't beside its machine's first writable disk
};

// ---- finding files ----

// Returns NULL if out of memory, or if the name isn't UTF-8.
static json_t *survey_add(struct survey *survey, const char *path, const char *file, bool is_local)
{
    char inode[48];
    struct stat st = {0};
    const char *key = stat(file, &st) == 0 ? inode : path;
    snprintf(inode, sizeof(inode), "%ju %ju", (uintmax_t)st.st_dev, (uintmax_t)st.st_ino);
    if (!json_object_get(survey->files, key))
        json_object_set_new(survey->files, key,
                            json_pack("{s:s, s:s, s:b, s:[]}", "path", path, "file", file, "local",
                                      is_local, "uses"));
    return json_object_get(survey->files, key);
}

// If `name` is an epoch file or a marker file, adds the disk that it belongs to. Also adds
// directories of snapshots. `folder` is "" or ends with '/'.
static void survey_add_marked(struct survey *survey, const json_t *pool, const char *folder,
                              const char *name)
{
    char path[PATH_MAX], file[PATH_MAX];
    const char *end = strrchr(name, '.'), *made_for = NULL;
    const bool has_snapshots =
        end && strncmp(end, CLUSTER_SNAPSHOTS_INFIX, strlen(CLUSTER_SNAPSHOTS_INFIX)) == 0 &&
        uuid_parse(end + strlen(CLUSTER_SNAPSHOTS_INFIX), &(struct uuid){0}) == 0;
    if (has_snapshots) {
        made_for = end + strlen(CLUSTER_SNAPSHOTS_INFIX);
        end += strlen(end);
    } else if (*folder &&
               strncmp(name, POOL_DIRECTORY_PREFIX, strlen(POOL_DIRECTORY_PREFIX)) == 0) {
        made_for = name + strlen(POOL_DIRECTORY_PREFIX);
        name = "disk";
        end = name + strlen(name);
    } else if (end && strncmp(end, POOL_VOLUME_INFIX, strlen(POOL_VOLUME_INFIX)) == 0) {
        made_for = end + strlen(POOL_VOLUME_INFIX);
    } else if (!end || strcmp(end, ".epoch") != 0) {
        return;
    }
    snprintf(path, sizeof(path), "%s:%s%.*s", json_field_text(pool, "name"), folder,
             (int)(end - name), name);
    if (path_is_reserved(path) ||
        snprintf(file, sizeof(file), "%s/%s", json_field_text(pool, "path"),
                 strchr(path, ':') + 1) >= (int)sizeof(file) ||
        path_confine(file, strlen(json_field_text(pool, "path"))) != 0)
        return;
    json_t *entry = survey_add(survey, path, file, !json_field_flag(pool, "shared"));
    json_object_set_new(entry, "marked", json_true());
    json_object_set_new(entry, "snapshots", json_boolean(has_snapshots));
    if (!made_for)
        return;
    json_object_set_new(entry, "made_for", json_string(made_for));
    json_object_set_new(entry, "path", json_string(path)); // a machine may use a link to the volume
}

// Machines from images have directories of their own, one level below the pool.
static void survey_scan_pool(struct survey *survey, const json_t *pool)
{
    auto_close int directory =
        path_open(json_field_text(pool, "path"), O_RDONLY | O_DIRECTORY | O_CLOEXEC, 0);
    auto_free char **names = directory < 0 ? NULL : directory_names(directory, ".");
    if (!names)
        json_array_append_new(survey->problems,
                              json_sprintf("cannot read pool '%s': %s",
                                           json_field_text(pool, "name"), strerror(errno)));
    for (char **name = names; name && *name; name++) {
        char folder[NAME_MAX + 2];
        survey_add_marked(survey, pool, "", *name);
        auto_close int below =
            openat(directory, *name, O_RDONLY | O_DIRECTORY | O_CLOEXEC | O_NOFOLLOW);
        auto_free char **inner = below < 0 ? NULL : directory_names(below, ".");
        snprintf(folder, sizeof(folder), "%s/", *name);
        for (size_t i = 0; inner && inner[i]; i++)
            survey_add_marked(survey, pool, folder, inner[i]);
    }
}

struct volume_scan {
    struct survey *survey;
    const json_t *pool;
};

// A machine can refer to a volume by its pool, its device path or its URL. All three forms contain
// the volume's key.
static bool survey_is_unused_volume(void *opaque, const char *name)
{
    const struct volume_scan *scan = opaque;
    const char *key = pool_volume_key(name);
    const json_t *use;
    size_t i;
    json_array_foreach (json_object_get(scan->survey->request, "uses"), i, use)
        if (strstr(json_field_text(use, "path"), key))
            return false;
    return true;
}

static void survey_add_volume(void *opaque, const struct pool_volume *volume)
{
    const struct volume_scan *scan = opaque;
    char path[PATH_MAX], machine[UUID_TEXT_SIZE];
    snprintf(path, sizeof(path), "%s:%s", json_field_text(scan->pool, "name"), volume->name);
    json_t *entry = survey_add(scan->survey, path, "", !json_field_flag(scan->pool, "shared"));
    json_object_update_new(
        entry, json_pack("{s:s, s:b, s:s, s:O, s:I}", "file", volume->name, "marked", true,
                         "made_for", uuid_format(&volume->machine, machine), "pool", scan->pool,
                         "size", (json_int_t)(volume->size & INT64_MAX)));
}

// Scans a pool that isn't a directory. Such a pool has no stale copies, and may be slow. So it is
// only scanned for "list", or if the request names one of its volumes.
static void survey_scan_volumes(struct survey *survey, const json_t *object)
{
    const char *name = json_field_text(object, "name"),
               *path = json_field_text(survey->request, "path");
    const bool is_named =
        pool_name_length(path) == strlen(name) && strncmp(path, name, strlen(name)) == 0;
    struct volume_scan scan = {.survey = survey, .pool = object};
    const struct pool_visitor visitor = {survey_is_unused_volume, survey_add_volume, &scan};
    struct pool pool = {0};
    struct error why = {0};
    if (!is_named && strcmp(json_field_text(survey->request, "action"), "list") != 0)
        return;
    if (pool_from_json(object, &pool, &why) != 0 || pool.type->list(&pool, &visitor, &why) != 0)
        json_array_append_new(survey->problems,
                              json_sprintf("cannot read pool '%s': %s", name, why.message));
}

static bool survey_is_for(const struct survey *survey, const char *action)
{
    return strcmp(json_field_text(survey->request, "action"), action) == 0;
}

// Old copies are only in local pools. Shared storage may hang, so it is only touched if necessary.
static int survey_collect(struct survey *survey, struct error *err)
{
    const bool measures = survey_is_for(survey, "measure");
    json_t *use, *pool;
    size_t i;
    json_array_foreach (json_object_get(survey->request, "uses"), i, use) {
        if (measures && !json_field_flag(use, "local"))
            continue;
        json_t *entry = survey_add(survey, json_field_text(use, "path"),
                                   json_field_text(use, "file"), json_field_flag(use, "local"));
        if (json_array_append(json_object_get(entry, "uses"), use) != 0)
            return error_set(err, ENOMEM, "out of memory");
    }
    if (measures || survey_is_for(survey, "reclaim") || json_object_get(survey->request, "file"))
        return 0;
    json_array_foreach (json_object_get(survey->request, "pools"), i, pool) {
        if (json_object_get(pool, "type"))
            survey_scan_volumes(survey, pool);
        else
            survey_scan_pool(survey, pool);
    }
    return 0;
}

// ---- judging a file ----

static const json_t *survey_machine_of(const struct survey *survey, const json_t *use)
{
    return json_object_get(survey->machines, json_field_text(use, "machine"));
}

// Of several machines that name the file, the one in its epoch file comes first.
static void finding_choose_machine(struct finding *f, const struct survey *survey)
{
    char claimant[UUID_TEXT_SIZE] = "";
    const json_t *use;
    size_t i;
    if (f->evidence.status == DISK_EVIDENCE_CLAIMED)
        uuid_format(&f->evidence.machine, claimant);
    json_array_foreach (json_object_get(f->entry, "uses"), i, use) {
        bool has_claimed = strcmp(json_field_text(use, "machine"), claimant) == 0;
        bool is_home = json_field_flag(survey_machine_of(survey, use), "home");
        if (json_object_get(use, "number") && (has_claimed || (!f->use && is_home)))
            f->use = use;
    }
    const char *uuid = f->use        ? json_field_text(f->use, "machine")
                       : claimant[0] ? claimant
                                     : json_field_text(f->entry, "made_for");
    uuid_parse(uuid, &f->machine_uuid);
    f->machine = json_object_get(survey->machines, uuid);
    disk_expectation_from_json(&f->expected, json_object_get(f->machine, "expected"));
}

// Whether another host holds the machine's local disk. The file at the same path on this host then
// isn't the disk that the machine uses.
static bool survey_is_elsewhere(const struct survey *survey, const json_t *use)
{
    const json_t *expected = json_object_get(survey_machine_of(survey, use), "expected");
    return json_field_flag(use, "writes") && json_field_flag(use, "local") &&
           json_field_text(expected, "holder")[0];
}

// Whether the file may be its machine's disk although the records name another host. The records of
// a restored cluster are missing the migrations after their backup, until the machine has run
// again. And a file with the machine's last epoch is the disk itself if hosts share a pool that is
// called local.
static bool finding_may_be_the_disk(const struct finding *f)
{
    const struct disk_evidence *evidence = &f->evidence;
    if (!f->is_copy || evidence->status != DISK_EVIDENCE_CLAIMED)
        return false;
    if (f->expected.is_restored)
        return evidence->copy != DISK_COPY_OLD && evidence->copy != DISK_COPY_INCOMPLETE;
    return !evidence->copy && evidence->epoch >= f->expected.record.epoch &&
           f->facts.state != DISK_STATE_DETACHED;
}

// A machine only finds snapshots beside its first writable disk file. Restoring a backup or
// detaching that disk can leave earlier snapshots behind for good, and they may be the only ones.
static bool finding_is_stranded(const struct finding *f, const struct survey *survey)
{
    char machine[UUID_TEXT_SIZE], parent[PATH_MAX], other[PATH_MAX];
    const json_t *use;
    size_t i;
    if (!f->has_snapshots || !f->machine || !json_field_flag(f->entry, "local") ||
        json_object_size(json_object_get(f->machine, "unresolved")))
        return false;
    uuid_format(&f->machine_uuid, machine);
    snprintf(parent, sizeof(parent), "%s", f->file);
    const char *directory = dirname(parent);
    json_array_foreach (json_object_get(survey->request, "uses"), i, use) {
        snprintf(other, sizeof(other), "%s", json_field_text(use, "file"));
        if (strcmp(json_field_text(use, "machine"), machine) == 0 &&
            json_field_flag(use, "writes") && other[0] == '/')
            return !inventory_is_same_file(dirname(other), directory);
    }
    return true;
}

// Whether the file's machine needs it although no path in its configuration leads there from this
// host: its current snapshots, an arriving copy, or a disk that it knows by another name.
static bool finding_is_in_use(const struct finding *f)
{
    const bool is_busy = json_field_flag(f->machine, "busy");
    if (f->has_snapshots)
        return f->machine && !f->is_stranded &&
               (is_busy || json_field_flag(f->machine, "home") ||
                !json_field_flag(f->entry, "local"));
    // After a role swap, the earlier disks are the replica even before the receiver marks them.
    if (f->use && f->expected.is_replica && f->evidence.copy != DISK_COPY_INCOMPLETE)
        return true;
    if (f->evidence.copy)
        return is_busy && f->evidence.copy == DISK_COPY_INCOMPLETE;
    char uuid[UUID_TEXT_SIZE];
    uuid_format(&f->evidence.label.uuid, uuid);
    if (!f->use && f->evidence.epoch >= f->expected.record.epoch &&
        json_list_has(json_object_get(f->machine, "attached"), uuid))
        return true;
    const char *file = strchr(json_field_text(f->entry, "path"), ':');
    return json_object_get(json_object_get(f->machine, "unresolved"), file);
}

// Returns the names of the machines that need the file, as a new array.
static json_t *finding_list_users(const struct finding *f, const struct survey *survey)
{
    json_t *users = json_array();
    const json_t *use;
    size_t i;
    if (finding_is_in_use(f) || finding_may_be_the_disk(f))
        json_array_append(users, json_object_get(f->machine, "name"));
    json_array_foreach (json_object_get(f->entry, "uses"), i, use) {
        const json_t *machine = survey_machine_of(survey, use);
        if ((!survey_is_elsewhere(survey, use) || json_field_flag(machine, "busy")) &&
            !json_list_has(users, json_field_text(machine, "name")))
            json_array_append(users, json_object_get(machine, "name"));
    }
    const char *on_host = host_users_find(survey->host, f->file);
    if (on_host)
        json_array_append_new(users, json_string(on_host));
    return users;
}

// The state of a file that is no machine's disk.
static enum disk_state finding_state_of_stray(const struct finding *f)
{
    const struct disk_evidence *evidence = &f->evidence;
    if (evidence->copy == DISK_COPY_INCOMPLETE && f->machine)
        return DISK_STATE_INCOMPLETE;
    if (fnmatch(POOL_LOST_PATTERN, f->file, FNM_EXTMATCH) == 0 &&
        evidence->status == DISK_EVIDENCE_CLAIMED)
        return DISK_STATE_DIVERGED;
    if (evidence->copy == DISK_COPY_OLD || evidence->copy == DISK_COPY_REPLICA)
        return disk_rules_state_of_copy(evidence->change);
    bool is_detached = evidence->status == DISK_EVIDENCE_UNCLAIMED ||
                       (evidence->status == DISK_EVIDENCE_CLAIMED && f->machine && !evidence->copy);
    return is_detached && !finding_is_in_use(f) ? DISK_STATE_DETACHED : DISK_STATE_UNKNOWN;
}

static struct snapshot_home finding_snapshot_home(const struct finding *f)
{
    return (struct snapshot_home){.machine = f->file, .directory = f->file};
}

static void finding_judge_snapshots(struct finding *f)
{
    const struct snapshot_home home = finding_snapshot_home(f);
    f->is_missing = lstat(f->file, &f->status) != 0 || !S_ISDIR(f->status.st_mode);
    f->is_copy = f->machine && !finding_is_in_use(f);
    f->facts.made_by_ferry = true;
    json_auto_t *stranded = f->is_stranded ? snapshot_list_names(&home, &(struct error){0}) : NULL;
    f->facts.state = finding_is_in_use(f)      ? DISK_STATE_CURRENT
                     : f->expected.is_restored ? DISK_STATE_UNKNOWN
                     : !json_array_size(stranded) && snapshot_transfer_has_sent_all(&home)
                         ? DISK_STATE_OLD
                         : DISK_STATE_DETACHED;
}

// A machine that the cluster doesn't know was deleted, or belongs to another cluster.
static void finding_judge_volume(struct finding *f)
{
    f->status.st_size = (off_t)json_field_number(f->entry, "size");
    f->facts.made_by_ferry = true;
    f->facts.state = f->machine && !finding_is_in_use(f) ? DISK_STATE_DETACHED : DISK_STATE_UNKNOWN;
}

// Volumes on servers and in volume groups can't be examined without their programs.
static bool finding_is_file(const struct finding *f)
{
    return managed_disk_is_file(&(struct disk_config){.path = (char *)f->file});
}

// Examines a file. If `lock` isn't NULL, the file is locked, and the finding stays valid until the
// caller closes *lock. Without `lock`, this can't fail.
static int finding_make(struct finding *f, const struct survey *survey, const json_t *entry,
                        int *lock, struct error *err)
{
    *f = (struct finding){.entry = entry,
                          .file = json_field_text(entry, "file"),
                          .has_snapshots = json_field_flag(entry, "snapshots")};
    if (finding_is_file(f)) {
        if (!lock)
            disk_epoch_examine(f->file, &f->evidence);
        else if (managed_disk_examine_locked(f->file, lock, &f->evidence, err) != 0)
            return -err->code;
        f->is_missing =
            stat(f->file, &f->status) != 0 && !block_image_refuse_unfilled(f->file, NULL);
    }
    finding_choose_machine(f, survey);
    f->is_copy = survey_is_elsewhere(survey, f->use);
    f->is_stranded = finding_is_stranded(f, survey);
    if (f->has_snapshots)
        finding_judge_snapshots(f);
    else if (json_object_get(entry, "pool"))
        finding_judge_volume(f);
    else if (f->is_copy)
        f->facts = disk_evidence_judge_copy(&f->evidence, &f->expected,
                                            (unsigned)json_field_number(f->use, "number"));
    else if (f->use && f->expected.is_restored && f->evidence.copy == DISK_COPY_OLD)
        f->facts.state = DISK_STATE_OLD; // the machine has left this host after the backup
    else if (f->use && f->expected.is_restored && f->evidence.copy == DISK_COPY_REPLICA)
        f->facts.state = DISK_STATE_REPLICA; // the hosts have swapped roles since the backup
    else
        f->facts.state = f->use ? DISK_STATE_CURRENT : finding_state_of_stray(f);
    json_auto_t *users = finding_list_users(f, survey);
    f->facts.is_needed = !users || json_array_size(users);
    f->facts.made_by_ferry |= disk_evidence_is_made_by_ferry(&f->evidence) ||
                              pool_was_made_for(f->file, &f->machine_uuid);
    return 0;
}

static bool finding_is_listed(const struct finding *f)
{
    if (f->has_snapshots && f->facts.state == DISK_STATE_CURRENT)
        return false; // `ferry snapshot ls` lists these
    if (f->use && json_field_flag(f->machine, "home"))
        return !f->is_missing || !json_field_flag(f->use, "new");
    return !f->is_missing && (f->is_copy || json_field_flag(f->entry, "marked"));
}

// ---- list ----

// Sets `problem` if the machine couldn't start from its disk.
static void finding_check_current(const struct finding *f, struct error *problem)
{
    const struct disk_config disk = {.path = (char *)f->file,
                                     .number = (unsigned)json_field_number(f->use, "number")};
    const struct disk_slot slot = {.number = disk.number, .is_new = json_field_flag(f->use, "new")};
    const char *base = json_field_text(f->use, "base_file");
    if (f->is_missing)
        error_set(problem, ENOENT, "the file is missing. Check that its file system is mounted");
    else if (!json_field_flag(f->use, "writes") || !finding_is_file(f))
        return;
    else if (disk_evidence_judge_start(&f->evidence, &f->expected, slot) ==
             DISK_VERDICT_UNCLAIMABLE)
        error_set(problem, ESTALE, "%s",
                  f->evidence.copy == DISK_COPY_REPLICA
                      ? "the file is a replica, so the actual disk is on another host"
                  : f->evidence.copy
                      ? "the file is a leftover copy from a migration"
                      : "its '.epoch' file is missing, is corrupt or belongs to another machine");
    else if (pool_name_length(json_field_text(f->use, "base")) && !base[0])
        error_set(problem, ENOENT, "this host doesn't have the pool with its base image");
    else if (!block_overlay_check_files(f->file, base, f->expected.has_replica, problem))
        managed_disk_check(&disk, &f->expected, slot.is_new, problem);
}

static void finding_check(const struct finding *f, struct error *problem)
{
    if (finding_is_file(f) && block_image_refuse_unfilled(f->file, problem))
        return;
    if (f->facts.state == DISK_STATE_CURRENT || (f->use && !f->is_copy))
        finding_check_current(f, problem);
    else if (finding_may_be_the_disk(f) && !f->expected.is_restored)
        error_set(problem, ESTALE,
                  "this may be the machine's actual disk (a shared pool must not be marked "
                  "'local'). If it's a copy, you can remove it after the machine next starts");
    else if (f->expected.is_restored && f->evidence.copy == DISK_COPY_REPLICA)
        return; // no guest has written to it
    else if (finding_may_be_the_disk(f) && !f->expected.has_replica)
        error_set(problem, ESTALE,
                  "the machine may have migrated here after the cluster backup was taken. If so, "
                  "stop it, bind it to this host with `ferry set --host`, and start it");
    else if (finding_may_be_the_disk(f) && f->evidence.copy == DISK_COPY_UNDECIDED)
        error_set(problem, ESTALE,
                  "this copy (epoch %" PRIu64
                  ") is from an interrupted migration or failover. A copy with a lower epoch is "
                  "only newer if its file was modified later",
                  f->evidence.epoch);
    else if (finding_may_be_the_disk(f) && f->evidence.epoch > f->expected.record.epoch)
        error_set(problem, ESTALE,
                  "the machine may have moved here after the cluster backup (this copy has epoch "
                  "%" PRIu64 "). If no other copy has a higher epoch, stop the machine, run `ferry "
                  "set NAME --replica off --host HOST`, and start it with --force",
                  f->evidence.epoch);
    else if (f->has_snapshots && f->machine && !f->is_stranded &&
             f->facts.state == DISK_STATE_DETACHED)
        error_set(problem, ESTALE,
                  "either these snapshots were left behind and will be available when the machine "
                  "returns, or they were migrated and this pool was too full to record it (see "
                  "`ferry snapshot ls`)");
    else if (f->facts.state == DISK_STATE_UNKNOWN && f->evidence.change == DISK_TOUCHED)
        error_set(problem, ESTALE,
                  "the copy may have been modified after the migration. Remove it or mark it as "
                  "outdated");
    else if (f->facts.state == DISK_STATE_DIVERGED)
        error_set(problem, ESTALE, "the copy may contain data that isn't on the machine's disk");
    else if (f->facts.state == DISK_STATE_UNKNOWN && finding_is_in_use(f))
        error_set(problem, ESTALE,
                  "the machine uses this disk under a different path or pool name");
    else if (f->facts.state == DISK_STATE_UNKNOWN)
        error_set(problem, ESTALE, "the cluster has no record of this file");
    else if (f->facts.state == DISK_STATE_INCOMPLETE && !f->facts.is_needed)
        error_set(problem, ESTALE, "incomplete copy left over from a migration");
}

// Adds the names and the size of the snapshots to the description of their directory.
static void finding_describe_snapshots(const struct finding *f, json_t *object)
{
    const struct snapshot_home home = finding_snapshot_home(f);
    json_auto_t *list = snapshot_list(&home, &(struct error){0});
    uint64_t bytes = 0;
    for (size_t i = 0; i < json_array_size(list); i++)
        bytes += json_field_number(json_array_get(list, i), "bytes");
    json_object_set_new(object, "snapshots", snapshot_list_names(&home, &(struct error){0}));
    json_object_set_new(object, "size_bytes", json_integer((json_int_t)bytes));
    json_object_set_new(object, "stored_bytes", json_integer((json_int_t)bytes));
    if (f->machine)
        json_object_set_new(object, "name",
                            json_sprintf("%s/snapshots", json_field_text(f->machine, "name")));
}

static json_t *finding_describe(const struct finding *f, const struct survey *survey)
{
    const struct disk_label *label = &f->evidence.label;
    const char *machine = json_field_text(f->machine, "name"),
               *path = json_field_text(f->entry, "path");
    const bool is_attached = f->use && f->facts.state != DISK_STATE_DETACHED;
    char uuid[UUID_TEXT_SIZE];
    struct error problem = {0};
    finding_check(f, &problem);
    json_t *object = json_from_fields((struct json_field[]){
        {"name", is_attached ? json_sprintf("%s/disk%u", machine,
                                            (unsigned)json_field_number(f->use, "number"))
                             : json_string(path)},
        {"machine", json_string(machine)},
        {"uuid", json_string(disk_label_is_set(label) ? uuid_format(&label->uuid, uuid) : "")},
        {"branch", json_integer(label->branch)},
        {"epoch", json_integer((json_int_t)(f->evidence.epoch & INT64_MAX))},
        {"state", json_string(disk_state_names[f->facts.state])},
        {"path", json_string(path)},
        {"base", json_string(is_attached ? json_field_text(f->use, "base") : "")},
        {"local",
         json_boolean(json_field_flag(f->use, "pinned") || json_field_flag(f->entry, "local"))},
        {"made_by", json_string(f->facts.made_by_ferry ? "ferry" : "user")},
        {"read_only", json_boolean(f->use && !json_field_flag(f->use, "writes"))},
        {"missing", json_boolean(f->is_missing)},
        {"size_bytes", json_integer(f->status.st_size)},
        {"stored_bytes", json_integer(f->status.st_blocks * 512)},
        {"used_by", finding_list_users(f, survey)},
        {"moved_to",
         json_string(f->is_copy && f->facts.state != DISK_STATE_DETACHED ? f->expected.holder
                                                                         : "")},
        {"problem", json_string(problem.message)},
        {0},
    });
    if (f->has_snapshots)
        finding_describe_snapshots(f, object);
    return object;
}

static int survey_list(const struct survey *survey, json_t **result, struct error *err)
{
    json_auto_t *disks = json_array();
    const char *key, *only = json_string_value(json_object_get(survey->request, "file"));
    json_t *entry;
    json_object_foreach (survey->files, key, entry) {
        struct finding f;
        if (only && !inventory_is_same_file(only, json_field_text(entry, "file")))
            continue;
        finding_make(&f, survey, entry, NULL, err);
        if ((only || finding_is_listed(&f)) &&
            json_array_append_new(disks, finding_describe(&f, survey)) != 0)
            return error_set(err, ENOMEM, "out of memory");
    }
    *result = json_pack("{s:O, s:O}", "disks", disks, "problems", survey->problems);
    return 0;
}

static int survey_probe(const struct survey *survey, json_t **result, struct error *err)
{
    const char *file = json_field_text(survey->request, "file");
    if (path_rules_apply(json_object_get(survey->request, "rules"), err))
        return -err->code;
    auto_close int fd = path_open(file, O_RDONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0);
    struct disk_evidence evidence;
    const bool is_file =
        file[0] == '/' && fnmatch("/dev/!(shm)/*", file, FNM_EXTMATCH | FNM_PATHNAME) != 0;
    if (fd < 0 && (fd != -ENOENT || (file[0] && !is_file)))
        return error_set_errno(err, -fd, "cannot open '%s'", file); // a volume may only be inactive
    disk_epoch_examine(file, &evidence);
    const bool is_stale = evidence.copy && evidence.copy != DISK_COPY_UNDECIDED;
    const enum file_state state = fd < 0                                      ? FILE_MISSING
                                  : is_stale                                  ? FILE_STALE
                                  : evidence.status == DISK_EVIDENCE_CLAIMED  ? FILE_CLAIMED
                                  : image_format_of(fd) == IMAGE_FORMAT_QCOW2 ? FILE_QCOW2
                                                                              : FILE_PRESENT;
    *result = json_pack("{s:i}", "state", state);
    return 0;
}

// ---- remove, outdate, prune ----

static int finding_delete(const struct finding *f, struct error *err)
{
    const json_t *pool = json_object_get(f->entry, "pool");
    if (pool)
        return volumes_remove_one(pool, f->file, &f->machine_uuid, err);
    if (f->has_snapshots)
        return cluster_snapshots_remove_directory(f->file, f->facts.state == DISK_STATE_OLD, err);
    const int r = pool_check_not_base(f->file, false, err);
    return r ? r : pool_delete_volume(f->file, &f->machine_uuid, &f->facts, err);
}

// Whether the file is a copy that isn't known to be old. Its machine may then be running from a
// backup, so the snapshots beside the file may be the only ones.
static bool finding_is_in_doubt(const struct finding *f)
{
    return f->is_copy && !f->is_missing &&
           (f->facts.state == DISK_STATE_DIVERGED || f->facts.state == DISK_STATE_UNKNOWN);
}

// Whether one of the machine's files on this host passes the test.
static bool survey_has_file(const struct survey *survey, const json_t *machine,
                            bool (*test)(const struct finding *f))
{
    const char *key;
    json_t *entry;
    json_object_foreach (survey->files, key, entry) {
        const json_t *uses = json_object_get(entry, "uses");
        struct finding f;
        if (!json_list_find(uses, "machine",
                            json_field_text(json_object_get(machine, "expected"), "machine")))
            continue;
        finding_make(&f, survey, entry, NULL, NULL);
        if (test(&f))
            return true;
    }
    return false;
}

// Finds and locks the file that the request names. Fails if a machine needs the file.
static int survey_find_unused(const struct survey *survey, struct finding *f, int *lock,
                              struct error *err)
{
    const char *key, *path = json_field_text(survey->request, "path");
    json_t *each, *entry = NULL;
    json_object_foreach (survey->files, key, each) {
        if (strcmp(json_field_text(each, "path"), path) == 0)
            entry = each;
    }
    int r = entry ? finding_make(f, survey, entry, lock, err) : 0;
    if (r)
        return r;
    if (!entry || (f->has_snapshots && f->is_missing))
        return error_set(
            err, ENOENT,
            "disk '%s' not found on this host. To list disks, run: ferry disk ls --cluster", path);
    json_auto_t *users = finding_list_users(f, survey);
    if (finding_may_be_the_disk(f) ||
        (f->has_snapshots && survey_has_file(survey, f->machine, finding_may_be_the_disk)))
        return error_set(err, EBUSY,
                         "machine '%s' may still need this host's copy of '%s'. For details, run: "
                         "ferry disk check --cluster",
                         json_field_text(f->machine, "name"), path);
    if (f->facts.is_needed)
        return error_set(err, EBUSY, "machine '%s' is using '%s'. %s first",
                         json_string_value(json_array_get(users, 0)) ?: "?", path,
                         f->expected.is_replica ? "Turn off its replica" : "Detach the disk");
    if (f->machine && f->evidence.epoch > json_field_number(f->machine, "epoch") + 1)
        return error_set(err, EAGAIN, "'%s' was just used. Check its state again", path);
    return 0;
}

static int survey_remove(const struct survey *survey, json_t **result, struct error *err)
{
    struct finding f = {0};
    auto_close int lock = -1;
    int r = survey_find_unused(survey, &f, &lock, err);
    if (r)
        return r;
    const bool deletes = f.facts.made_by_ferry;
    f.facts.is_requested = f.facts.made_by_ferry = true;
    r = deletes ? finding_delete(&f, err) : disk_files_check_deletion(f.file, &f.facts, err);
    if (r == -EMLINK && !deletes) // a confined path doesn't open a file with several hard links
        r = 0;
    if (!r && !deletes) // keep a user's file, and remove only its epoch file
        r = disk_files_delete_side_file(f.file, ".epoch", err);
    *result = r ? NULL : json_pack("{s:b}", "deleted", deletes);
    return r;
}

// Labels the file as an old copy, as if a migration had just left it behind.
static int survey_outdate(const struct survey *survey, json_t **result, struct error *err)
{
    struct finding f = {0};
    auto_close int lock = -1;
    int r = survey_find_unused(survey, &f, &lock, err);
    if (r)
        return r;
    const struct recorded_disk *disk =
        disk_record_find(&f.expected.record, (unsigned)json_field_number(f.use, "number"));
    const char *path = json_field_text(f.entry, "path");
    if (!f.use || !f.is_copy || f.facts.state == DISK_STATE_DETACHED ||
        f.facts.state == DISK_STATE_INCOMPLETE)
        return error_set(err, EINVAL,
                         "'%s' isn't a copy of a disk on another host (its state is '%s')", path,
                         disk_state_names[f.facts.state]);
    if (!disk || f.expected.is_restored || !json_field_flag(f.machine, "alive"))
        return error_set(err, EBUSY,
                         "cannot verify that host '%s' has a newer copy of '%s'. Start or restart "
                         "the machine there first",
                         f.expected.holder, path);
    const struct disk_label label = {
        .uuid = disk->uuid, .branch = disk->branch, .made_by_ferry = f.facts.made_by_ferry};
    r = managed_disk_mark(f.file, &f.machine_uuid, DISK_COPY_OLD, f.expected.record.epoch, err);
    if (!r)
        r = disk_epoch_write_label(f.file, &label, err);
    *result = r ? NULL : json_object();
    return r;
}

// With "old", the user confirms that the current versions of snapshots and of stopped machines'
// disks exist, so their old copies may be deleted. The holder must also be alive: otherwise an old
// copy may be all that is left.
static bool finding_may_be_pruned(struct finding *f, const struct survey *survey)
{
    f->facts.is_requested =
        f->is_copy && f->facts.state == DISK_STATE_OLD && json_field_flag(survey->request, "old") &&
        json_field_flag(f->machine, "alive") &&
        !(f->has_snapshots && survey_has_file(survey, f->machine, finding_is_in_doubt));
    return finding_is_listed(f) && !disk_rules_refuse_deletion(&f->facts);
}

// Deletes the file if the rules allow that. Returns whether it has done so.
static bool survey_prune_file(const struct survey *survey, const json_t *entry)
{
    struct finding f;
    struct error why = {0};
    auto_close int lock = -1;
    // Check without a lock first, so that only candidates get locked.
    finding_make(&f, survey, entry, NULL, &why);
    const bool is_deleted = finding_may_be_pruned(&f, survey) &&
                            finding_make(&f, survey, entry, &lock, &why) == 0 &&
                            finding_may_be_pruned(&f, survey) && finding_delete(&f, &why) == 0;
    if (why.code)
        json_array_append_new(survey->problems, json_string(why.message));
    return is_deleted;
}

static int survey_prune(const struct survey *survey, json_t **result, struct error *err)
{
    json_auto_t *deleted = json_array(), *unused = json_array();
    const json_t *only = json_object_get(survey->request, "path");
    const char *key;
    json_t *entry;
    json_object_foreach (survey->files, key, entry) {
        json_t *path = json_object_get(entry, "path");
        if (only && !json_equal(only, path))
            continue;
        if (json_field_flag(survey->request, "dry_run")) {
            struct finding f;
            finding_make(&f, survey, entry, NULL, NULL);
            if (finding_may_be_pruned(&f, survey))
                json_array_append_new(unused, finding_describe(&f, survey));
        } else if (survey_prune_file(survey, entry)) {
            json_array_append(deleted, path);
        }
    }
    *result = json_pack("{s:O, s:O, s:O}", "deleted", deleted, "unused", unused, "problems",
                        survey->problems);
    return 0;
}

// ---- old copies as free space ----

struct old_copy {
    const json_t *entry; // NULL ends a list
    uint64_t bytes;
    time_t left_at;
    bool returns; // its machine is arriving, and would reuse the copy's data
};

static int old_copy_compare(const void *first, const void *second)
{
    const struct old_copy *a = first, *b = second;
    if (a->returns != b->returns)
        return a->returns - b->returns;
    return (a->left_at > b->left_at) - (a->left_at < b->left_at);
}

// Returns a new list of the pool's old copies whose deletion is allowed and frees space, the least
// useful first. Returns NULL if out of memory.
static struct old_copy *survey_list_old_copies(const struct survey *survey, const char *pool)
{
    struct old_copy *copies = calloc(json_object_size(survey->files) + 1, sizeof(*copies));
    size_t count = 0;
    const char *key;
    json_t *entry;
    if (!copies)
        return NULL;
    json_object_foreach (survey->files, key, entry) {
        const char *path = json_field_text(entry, "path");
        struct finding f;
        if (!json_field_flag(entry, "local") || pool_name_length(path) != strlen(pool) ||
            strncmp(path, pool, strlen(pool)) != 0)
            continue;
        finding_make(&f, survey, entry, NULL, NULL);
        if (f.evidence.copy == DISK_COPY_OLD && f.status.st_nlink == 1 &&
            finding_may_be_pruned(&f, survey))
            copies[count++] = (struct old_copy){.entry = entry,
                                                .bytes = (uint64_t)f.status.st_blocks * 512,
                                                .left_at = f.status.st_ctime,
                                                .returns = json_field_flag(f.machine, "returns")};
    }
    qsort(copies, count, sizeof(*copies), old_copy_compare);
    return copies;
}

static int survey_measure(const struct survey *survey, json_t **result, struct error *err)
{
    const json_t *pool;
    size_t i;
    *result = json_object();
    json_array_foreach (json_object_get(survey->request, "pools"), i, pool) {
        const char *name = json_field_text(pool, "name");
        auto_free struct old_copy *copies = survey_list_old_copies(survey, name);
        uint64_t bytes = 0;
        for (const struct old_copy *copy = copies; copy && copy->entry; copy++)
            bytes += copy->bytes;
        if (bytes)
            json_object_set_new(*result, name, json_integer((json_int_t)bytes));
    }
    return 0;
}

static void survey_reclaim_pool(const struct survey *survey, const json_t *pool, json_t *deleted)
{
    const char *name = json_field_text(pool, "name");
    const uint64_t wanted = json_field_number(json_object_get(survey->request, "wanted"), name);
    auto_free struct old_copy *copies = survey_list_old_copies(survey, name);
    struct free_space space;
    if (!copies || !copies->entry ||
        free_space_measure(-1, json_field_text(pool, "path"), &space) != 0)
        return;
    // Some file systems free the blocks later, so count them instead of measuring again.
    for (const struct old_copy *copy = copies; copy->entry; copy++) {
        if (space.available >= wanted + (copy->returns ? 0 : pool_reserve_of(space.size)))
            return;
        if (!survey_prune_file(survey, copy->entry))
            continue;
        space.available += copy->bytes;
        json_array_append(deleted, json_object_get(copy->entry, "path"));
    }
}

static int survey_reclaim(const struct survey *survey, json_t **result, struct error *err)
{
    json_auto_t *deleted = json_array();
    const json_t *pool;
    size_t i;
    json_array_foreach (json_object_get(survey->request, "pools"), i, pool)
        survey_reclaim_pool(survey, pool, deleted);
    *result = json_pack("{s:O, s:O}", "deleted", deleted, "problems", survey->problems);
    return 0;
}

int cluster_inventory_ask(json_t *request, json_t **result, struct error *err)
{
    static const struct {
        const char *name;
        int (*run)(const struct survey *survey, json_t **result, struct error *err);
        unsigned flags; // for the inventory of the host's own machines
    } actions[] = {{"list", survey_list, 0},
                   {"probe", survey_probe, 0},
                   {"measure", survey_measure, 0},
                   {"outdate", survey_outdate, 0},
                   {"remove", survey_remove, INVENTORY_LOCK},
                   {"prune", survey_prune, INVENTORY_LOCK},
                   {"reclaim", survey_reclaim, INVENTORY_LOCK}};
    json_auto_t *files = json_object(), *problems = json_array();
    auto_host_users struct host_users host = {0};
    struct survey survey = {.request = request,
                            .machines = json_object_get(request, "machines"),
                            .host = &host,
                            .files = files,
                            .problems = problems};
    const json_t *wanted = json_object_get(request, "wanted");
    if (wanted && pool_reserves_are_free(json_object_get(request, "pools"), wanted))
        return survey_reclaim(&survey, result, err); // without a search, since storage may hang
    int r = survey_collect(&survey, err);
    for (size_t i = 0; i < sizeof(actions) / sizeof(actions[0]) && !r; i++) {
        if (!survey_is_for(&survey, actions[i].name))
            continue;
        r = host_users_open(&host, json_field_text(request, "runtime_dir"), actions[i].flags, err);
        return r ? r : actions[i].run(&survey, result, err);
    }
    return r ? r : error_set(err, EINVAL, "missing or invalid action in the request");
}
