#include "cluster/worker/cluster_snapshots.h"

#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/directory_names.h"
#include "base/files/sync_directory.h"
#include "base/json_fields.h"
#include "base/process/run_program.h"
#include "base/text/phrases.h"
#include "cluster/worker/cluster_templates.h"
#include "cluster/worker/cluster_trial.h"
#include "devices/block/block_image.h"
#include "devices/block/block_overlay.h"
#include "host/disks/managed_disks.h"
#include "host/disks/storage_marker.h"
#include "host/guest/machine_freeze.h"
#include "host/images/store_internal.h"
#include "host/machines/machine_client.h"
#include "host/machines/machine_trial.h"
#include "host/snapshots/saved_changes.h"
#include "host/snapshots/snapshot_seal.h"
#include "host/snapshots/snapshot_source.h"
#include "host/snapshots/snapshot_transfer.h"
#include "host/snapshots/snapshots.h"
#include "migrate/snapshot/snapshot.h"
#include "vmm/config/machine_size.h"
#include "vmm/cpu/cpu_model.h"
#include "vmm/disks/disk_epoch.h"
#include "vmm/machine_migration.h"

enum {
    ANSWER_MS = 8000, // after this, the caller is told that the job is still running
};

// ---- where they are ----

// Finds the path of the snapshot directory. It is named after a disk that may have been detached
// since. So any directory beside `disk` whose name ends with the machine's UUID counts.
static int snapshot_dir_name(const char *disk, const struct uuid *machine, char out[PATH_MAX],
                             struct error *err)
{
    char suffix[sizeof(CLUSTER_SNAPSHOTS_INFIX) + UUID_TEXT_SIZE] = CLUSTER_SNAPSHOTS_INFIX;
    const char *file;
    uuid_format(machine, suffix + strlen(suffix));
    if (snprintf(out, PATH_MAX, "%s%s", disk, suffix) >= PATH_MAX - NAME_MAX - 128)
        return error_set(err, ENAMETOOLONG, "'%.100s...'", disk);
    if (access(out, F_OK) == 0)
        return 0;
    auto_close int parent = path_open_parent(disk, &file);
    auto_free char **names = parent < 0 ? NULL : directory_names(parent, ".");
    for (char **name = names; name && *name; name++) {
        const char *end = strstr(*name, suffix);
        if (end && !end[strlen(suffix)]) {
            snprintf(out, PATH_MAX, "%.*s%s", (int)(file - disk), disk, *name);
            break;
        }
    }
    return 0;
}

static int snapshot_dir_find(struct snapshot_dir *location, const struct machine_config *config,
                             const char *machine, struct error *err)
{
    location->home = (struct snapshot_home){
        .machine = machine, .directory = location->directory, .config = config};
    for (unsigned i = 0; i < config->disk_count; i++)
        if (!config->disks[i].read_only && config->disks[i].path[0] == '/')
            return snapshot_dir_name(config->disks[i].path, &config->uuid, location->directory,
                                     err);
    return error_set(err, ENOTSUP,
                     "cluster snapshots are stored next to a disk file, but '%s' has no writable "
                     "disk file. To save its memory to a file, run: ferry snapshot %s ./FILE",
                     machine, machine);
}

int cluster_snapshots_open_changes(const struct machine_config *config, bool create)
{
    struct snapshot_dir location;
    int r = snapshot_dir_find(&location, config, config->name, NULL);
    return r ? r : saved_changes_open(&location.home, create);
}

int cluster_snapshots_remove_directory(const char *directory, bool only_old, struct error *err)
{
    const struct snapshot_home home = {.machine = basename(directory), .directory = directory};
    const char *name;
    auto_close int lock = -1;
    int r = only_old ? snapshot_transfer_lock_sent(&home, &lock, err) : 0;
    if (r)
        return r;
    auto_close int parent = path_open_parent(directory, &name);
    r = parent < 0 ? parent : image_remove_tree(parent, name);
    return r ? error_set_errno(err, -r, "cannot remove the snapshots in '%s'", directory) : 0;
}

// The paths in `disks` aren't confined, so they could name any file. Only a snapshot directory with
// this machine's UUID proves that the disk was the machine's.
int cluster_snapshots_remove_all(const json_t *disks, const struct uuid *machine, bool only_old,
                                 struct error *err)
{
    char directory[PATH_MAX];
    int r = 0;
    for (size_t i = 0; i < json_array_size(disks) && !r; i++) {
        const char *disk = json_string_value(json_array_get(disks, i));
        if (!disk || *disk != '/' || snapshot_dir_name(disk, machine, directory, NULL) ||
            access(directory, F_OK) != 0)
            continue;
        snapshot_remove_copies_of(disk);
        r = cluster_snapshots_remove_directory(directory, only_old, err);
    }
    return r;
}

// ---- one job at a time ----

static int job_open(const struct snapshot_dir *location, int flags)
{
    char path[PATH_MAX + 8];
    snprintf(path, sizeof(path), "%s/job", location->directory);
    struct stat st;
    int fd = path_open(path, flags | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC, 0600);
    if (fd < 0 || (fstat(fd, &st) == 0 && S_ISREG(st.st_mode)))
        return fd;
    close(fd);
    return -EPERM;
}

// The text has a fixed size, so a failure can be recorded even on a full file system.
static int job_write(int job, const char *kind, const char *text)
{
    char line[sizeof(((struct error *)0)->message) + 16] = {0};
    snprintf(line, sizeof(line), "%s %s", kind, text);
    ssize_t n = pwrite(job, line, sizeof(line), 0);
    if (n == (ssize_t)sizeof(line))
        return 0;
    return n < 0 ? -errno : -ENOSPC;
}

// Whether the last job is a restore that still runs, or was killed.
static bool job_is_open_restore(int job)
{
    static const char wanted[] = "busy restoring ";
    char line[sizeof(wanted)] = {0};
    return pread(job, line, sizeof(line) - 1, 0) > 0 && strcmp(line, wanted) == 0;
}

// Locks the job's file, and removes what a killed restore has left. Returns 0 or -errno.
static int job_lock(const struct snapshot_dir *location, int job)
{
    if (fcntl(job, F_OFD_SETLK, &(struct flock){.l_type = F_WRLCK}) != 0)
        return -errno;
    if (job_is_open_restore(job))
        snapshot_remove_uncommitted_copies(&location->home);
    return 0;
}

// Returns the locked file, or -errno with a message. Unlike flock() of a directory, this lock also
// holds for other hosts.
static int job_begin(const struct snapshot_dir *location, const char *verb, const char *name,
                     struct error *err)
{
    char doing[NAME_LIMIT + 40];
    int r = path_make_directory(location->directory, 0700);
    if (!r)
        r = sync_directory_of(location->directory);
    int job = r && r != -EEXIST ? r : job_open(location, O_RDWR | O_CREAT);
    if (job < 0)
        return error_set_errno(err, -job, "cannot open snapshot directory '%s'",
                               location->directory);
    snprintf(doing, sizeof(doing), "%s snapshot '%s'", verb, name);
    r = job_lock(location, job);
    if (!r)
        r = job_write(job, "busy", doing);
    if (!r)
        return job;
    close(job);
    return r == -EAGAIN ? error_refuse(err, "busy", EBUSY,
                                       "another snapshot operation is in progress. "
                                       "Wait for it to finish")
                        : error_set_errno(err, -r, "%s in '%s'", doing, location->directory);
}

// Records the result and unlocks explicitly, because the parent process may still have the file
// open. So the next command can start as soon as the caller has the result.
static int job_end(int job, int result, const struct error *err)
{
    job_write(job, result ? "failed" : "done", result ? err->message : "");
    fcntl(job, F_OFD_SETLK, &(struct flock){.l_type = F_UNLCK});
    close(job);
    return result;
}

static bool job_is_locked(int job)
{
    struct flock lock = {.l_type = F_RDLCK};
    return fcntl(job, F_OFD_GETLK, &lock) == 0 && lock.l_type != F_UNLCK;
}

json_t *snapshot_op_describe_job(const struct snapshot_dir *location)
{
    char line[sizeof(((struct error *)0)->message) + 16] = {0}, failure[sizeof(line) + 32] = "";
    auto_close int job = job_open(location, O_RDONLY);
    bool runs = job >= 0 && job_is_locked(job);
    if (job >= 0 && pread(job, line, sizeof(line) - 1, 0) < 0)
        line[0] = 0;
    runs = runs || (job >= 0 && job_is_locked(job)); // a job may have started in the meantime
    for (char *at = line; *at; at++)
        if (*at < ' ' || *at > '~')
            *at = '?';
    bool is_unfinished = strncmp(line, "busy ", 5) == 0;
    if (!runs && is_unfinished)
        snprintf(failure, sizeof(failure), "interrupted while %s", line + 5);
    else if (!runs && strncmp(line, "failed ", 7) == 0)
        snprintf(failure, sizeof(failure), "%s", line + 7);
    const char *busy = "working on the snapshots";
    if (!runs)
        busy = "";
    else if (is_unfinished)
        busy = line + 5;
    return json_pack("{s:s, s:s}", "busy", busy, "failure", failure);
}

// ---- making and removing ----

// Returns -ENOMEDIUM with a message if the directory of a disk isn't the cluster's storage, as when
// it is an empty mount point.
static int snapshot_op_check_storage(const struct snapshot_op *op, struct error *err)
{
    struct error why = {0};
    if (storage_markers_check(&op->config, json_object_get(op->request, "storage"), &why) !=
        -ESTALE)
        return 0;
    return error_set(err, ENOMEDIUM, "%s", why.message);
}

// Fails if this host doesn't have the files that the machine last used, for example because a mount
// is missing.
static int snapshot_op_check_disks(const struct snapshot_op *op, struct error *err)
{
    const struct machine_config *config = &op->config;
    const unsigned new_disks = (unsigned)json_field_number(op->request, "new_disks");
    struct disk_expectation expected;
    uint64_t epoch;
    disk_expectation_from_json(&expected, json_object_get(op->request, "expected"));
    // A running machine still has its original files, even if they were replaced.
    expected.is_bound &= !json_field_flag(op->request, "runs");
    int r = managed_disks_check(config, &expected, new_disks, err);
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        if (!(new_disks & 1u << i) && managed_disk_is_file(&config->disks[i]))
            r = disk_epoch_read(config->disks[i].path, &config->uuid, &epoch, err);
    return r;
}

static enum freeze_choice snapshot_op_freeze_choice(const struct snapshot_op *op)
{
    const char *name = json_field_text(op->request, "freeze");
    if (strcmp(name, freeze_choice_names[FREEZE_OFF]) == 0)
        return FREEZE_OFF;
    return strcmp(name, freeze_choice_names[FREEZE_ON]) == 0 ? FREEZE_ON : FREEZE_AUTO;
}

int snapshot_op_connect(struct snapshot_op *op, struct error *err)
{
    const char *runtime_dir = json_field_text(op->request, "runtime_dir");
    op->freeze = (struct machine_freeze){.choice = snapshot_op_freeze_choice(op),
                                         .runtime_dir = runtime_dir,
                                         .machine = op->config.name};
    int r = runtime_dir_open(&op->dir, runtime_dir, err);
    if (r)
        return r;
    r = machine_client_connect(&op->dir, op->config.name, ACCESS_TIMEOUT_MS, &op->client, err);
    if (r)
        runtime_dir_close(&op->dir);
    return r;
}

static void snapshot_op_disconnect(struct snapshot_op *op)
{
    if (!op->client)
        return;
    control_client_close(op->client);
    op->client = NULL;
    runtime_dir_close(&op->dir);
}

static int snapshot_op_copy_running(struct snapshot_op *op, struct snapshot_copy *copy,
                                    struct error *err)
{
    bool memory = !json_field_flag(op->request, "disks_only");
    int r = snapshot_op_connect(op, err);
    if (!r)
        r = snapshot_copy_running(copy, op->client, memory, &op->freeze, err);
    snapshot_op_disconnect(op);
    return r;
}

// The locks keep a start from changing the disks meanwhile.
static int snapshot_op_copy_stopped(struct snapshot_op *op, struct snapshot_copy *copy,
                                    struct error *err)
{
    int disks[MACHINE_DISKS_LIMIT], r = 0;
    unsigned count = 0;
    for (unsigned i = 0; i < op->config.disk_count && !r; i++) {
        const char *path = op->config.disks[i].path;
        uint64_t epoch;
        if (op->config.disks[i].read_only)
            continue;
        int fd = path_open(path, O_RDONLY | O_NONBLOCK | O_CLOEXEC, 0);
        if (fd >= 0)
            disks[count++] = fd;
        r = fd < 0 ? error_set_errno(err, -fd, "cannot open disk '%s'", path)
                   : block_image_claim(fd, path, true, err);
        if (!r && json_field_number(op->request, "new_disks") >> i & 1 &&
            managed_disk_is_file(&op->config.disks[i]))
            r = managed_disk_adopt(path, &op->config.uuid, err);
        else if (!r) // without this check, the file could be a stale or unprotected copy
            r = disk_epoch_read(path, &op->config.uuid, &epoch, err);
    }
    managed_disks_read_identities(&copy->config);
    if (!r)
        r = snapshot_copy_stopped(copy, err);
    while (count > 0)
        close(disks[--count]);
    return r;
}

int snapshot_op_prepare_disks(struct snapshot_op *op, struct error *err)
{
    int r = snapshot_op_check_disks(op, err);
    return r || !op->location.directory[0] ? r : snapshot_restore_finish(&op->location.home, err);
}

static int snapshot_op_check_created(const struct snapshot_op *op, struct error *err)
{
    const uint64_t new_disks = json_field_number(op->request, "new_disks");
    for (unsigned i = 0; i < op->config.disk_count; i++) {
        const struct disk_config *disk = &op->config.disks[i];
        if (new_disks >> i & 1 && disk->size && access(disk->path, F_OK) != 0 && errno == ENOENT)
            return error_set(err, ENOENT, "disk%u hasn't been created yet. Start the machine first",
                             disk->number);
    }
    return 0;
}

int snapshot_op_save(struct snapshot_op *op, const struct snapshot_home *home, struct error *err)
{
    struct snapshot_copy copy;
    int r = snapshot_op_prepare_disks(op, err);
    if (!r)
        r = snapshot_op_check_created(op, err);
    if (r)
        return r;
    r = snapshot_copy_begin(&copy, home, &op->config, op->name, err);
    if (!r)
        r = json_field_flag(op->request, "runs") ? snapshot_op_copy_running(op, &copy, err)
                                                 : snapshot_op_copy_stopped(op, &copy, err);
    return snapshot_copy_end(&copy, r, err);
}

static int snapshot_op_create(struct snapshot_op *op, struct error *err)
{
    return snapshot_op_save(op, &op->location.home, err);
}

// Also clears `base` for disks that don't exist. An existing image keeps its base even if its map
// is missing, because reading it as a raw file would silently produce an incomplete copy.
static int snapshot_op_read_config(const json_t *config_json, struct machine_config *config,
                                   struct error *err)
{
    int r = machine_config_read(config, config_json, ORIGIN_HOST, err);
    for (unsigned i = 0; i < config->disk_count; i++) {
        if (!config->disks[i].base || access(config->disks[i].path, F_OK) == 0 ||
            block_overlay_has_map(config->disks[i].path))
            continue;
        free(config->disks[i].base);
        config->disks[i].base = NULL;
    }
    managed_disks_read_identities(config);
    return r;
}

int snapshot_op_describe(const struct snapshot_op *op, struct machine_configs *configs,
                         struct error *err)
{
    const json_t *pending = json_object_get(op->request, "next");
    auto_config struct machine_config next = {0};
    int r = pending ? snapshot_op_read_config(pending, &next, err) : 0;
    return r ? r : machine_configs_make(configs, &op->config, pending ? &next : NULL, err);
}

// A cluster's machine keeps its configuration, so a disk that it has lost can't come back. The
// guest would then have disks of different moments, which the user must ask for. *restored gets one
// bit for each disk that the snapshot replaces.
static int restore_check_disks(const struct snapshot_op *op, const struct snapshot_home *home,
                               unsigned *restored, struct error *err)
{
    const bool may_be_partial = json_field_flag(op->request, "partial");
    auto_source struct snapshot_source source;
    int r = snapshot_source_open(&source, home, op->name, err);
    for (unsigned i = 0; !r && i < source.then.disk_count; i++) {
        const struct disk_config *then = &source.then.disks[i];
        const struct disk_config *now = snapshot_source_find_disk(&source, then);
        uint64_t epoch;
        if (then->read_only)
            continue;
        if (now && !now->read_only) {
            *restored |= 1u << (now - source.present.disks);
            if (!managed_disk_is_unused(now->path) &&
                disk_epoch_read(now->path, &home->config->uuid, &epoch, &(struct error){0}) != 0)
                r = error_set(err, EINVAL,
                              "'%s' wasn't attached as disk%u when the snapshot was taken. Use "
                              "`ferry set` to reattach the original file or remove the disk",
                              now->path, then->number);
        } else if (!may_be_partial) {
            r = error_set(err, ENODEV,
                          "the snapshot includes disk%u, which is no longer attached as a writable "
                          "disk. Reattach it, or pass --force to restore only the other disks",
                          then->number);
        }
    }
    return r;
}

static bool snapshot_op_memory_fits(const struct machine_config *then,
                                    const struct machine_config *now)
{
    bool fits = machine_size_fits(then, now) && then->disk_count == now->disk_count &&
                then->net_count == now->net_count && then->screen == now->screen &&
                cpu_model_is_nested(then->cpu_model) == cpu_model_is_nested(now->cpu_model);
    for (unsigned i = 0; fits && i < now->disk_count; i++)
        fits = then->disks[i].number == now->disks[i].number &&
               then->disks[i].read_only == now->disks[i].read_only &&
               strcmp(basename(then->disks[i].path), basename(now->disks[i].path)) == 0;
    for (unsigned i = 0; fits && i < now->net_count; i++)
        fits = then->nets[i].number == now->nets[i].number;
    return fits;
}

// Whether the disks are as the saved memory knows them. A restore leaves read-only disks alone, and
// they may have changed. A migration's copy only has another time, so its contents decide. The
// start reports files that can't be opened.
static bool restore_disks_fit(struct snapshot_file *state, const json_t *record,
                              const struct machine_config *config)
{
    bool fits = snapshot_config(state)->disk_count == config->disk_count;
    for (unsigned i = 0; fits && i < config->disk_count; i++) {
        const struct disk_config *disk = &config->disks[i];
        auto_close int fd = path_open(disk->path, O_RDONLY | O_NONBLOCK | O_CLOEXEC, 0);
        fits = fd < 0 || snapshot_check_disk(state, i, fd, &(struct error){0}) == 0 ||
               (disk->read_only && snapshot_seal_fits_read_only_disk(record, disk->number, fd));
    }
    return fits;
}

// `then` is the configuration in the snapshot's record. It gets the NICs of the saved memory,
// because the record of a snapshot that has come with an offline migration has none. Without
// `record`, the disks aren't compared, because they aren't restored yet.
static bool restore_memory_fits(const char *state_path, const json_t *record,
                                struct machine_config *then, const struct machine_config *config)
{
    struct snapshot_file *state;
    struct error ignored = {0};
    if (snapshot_open(&state, state_path, &ignored) != 0)
        return snapshot_op_memory_fits(then, config);
    // Only the saved memory has the boot size, and the exact size of a guest that was resizing.
    machine_config_take(then, snapshot_config(state),
                        CONFIG_CPUS | CONFIG_MEMORY | CONFIG_BOOT_SIZE, &ignored);
    if (!then->net_count)
        machine_config_take(then, snapshot_config(state), CONFIG_NETS, &ignored);
    const bool fits = snapshot_op_memory_fits(then, config) &&
                      (!record || restore_disks_fit(state, record, config));
    snapshot_close(state);
    return fits;
}

// Like snapshot_op_find_memory(), but also fills `then` with the saved guest's configuration.
static bool snapshot_op_read_memory(const struct snapshot_home *home, const char *name,
                                    const struct machine_config *config,
                                    struct machine_config *then, char state[PATH_MAX])
{
    struct error ignored = {0};
    json_auto_t *record = snapshot_read(home, name, then, &ignored);
    return json_field_flag(record, "memory") &&
           snapshot_file_path(home, name, "state", state, &ignored) == 0 &&
           restore_memory_fits(state, NULL, then, config);
}

bool snapshot_op_find_memory(const struct snapshot_home *home, const char *name,
                             const struct machine_config *config, char state[PATH_MAX])
{
    auto_config struct machine_config then = {0};
    return snapshot_op_read_memory(home, name, config, &then, state);
}

// The restore itself would silently discard saved memory that exceeds the machine's reservation.
static int snapshot_op_check_size(const struct snapshot_op *op, const struct machine_config *next,
                                  struct error *err)
{
    auto_config struct machine_config then = {0};
    char state[PATH_MAX];
    if (snapshot_op_read_memory(&op->location.home, op->name, next, &then, state) ||
        !then.boot_size.cpus || (then.cpus <= next->cpus && then.memory <= next->memory))
        return 0;
    // Don't suggest shrinking the other resource, unless the guest couldn't resume with it.
    const struct machine_config larger = {.cpus = MAX(then.cpus, next->cpus),
                                          .memory = MAX(then.memory, next->memory)};
    const struct machine_config *size = machine_size_fits(&then, &larger) ? &larger : &then;
    const bool is_mib = size->memory % (1 << 20) == 0;
    // A running machine only grows by whole blocks, so it might not reach that exact size.
    const bool must_stop =
        json_field_flag(op->request, "runs") && (size->memory - next->memory) % MEMORY_BLOCK_SIZE;
    return error_refuse(
        err, "wrong-state", EBUSY,
        "snapshot '%s' needs more vCPUs or memory than the machine has. " PHRASE_DISKS_ONLY " to "
        "restore without memory, or first %srun: ferry set %s --cpus %u --memory %llu%c",
        op->name, must_stop ? "stop the machine and " : "",
        json_field_text(op->request, "full_name"), size->cpus,
        (unsigned long long)size->memory >> (is_mib ? 20 : 10), is_mib ? 'M' : 'K');
}

// The copies of the snapshot's disks don't exist yet, and the saved state has all devices. So a
// second trial loads the memory beside the machine's present disks, which it only reads.
static int snapshot_op_try_restore(const struct snapshot_op *op, const struct machine_config *next,
                                   unsigned restored, struct error *err)
{
    json_auto_t *tried = NULL, *loaded = NULL;
    char state[PATH_MAX];
    const int r = cluster_trial_run(op->request, restored, NULL, &tried, err);
    if (r || !json_field_flag(op->request, "keep_description") || // the guest won't resume
        !snapshot_op_find_memory(&op->location.home, op->name, next, state))
        return r;
    for (unsigned i = 0; i < next->disk_count; i++)
        if (access(next->disks[i].path, F_OK) == 0)
            restored &= ~(1u << i);
    return cluster_trial_run(op->request, restored, state, &loaded, err);
}

// The request's "next" is the configuration with which the machine starts after the restore.
static int snapshot_op_check_restore(const struct snapshot_op *op, struct error *err)
{
    auto_config struct machine_config next = {0};
    struct snapshot_home home = op->location.home;
    unsigned restored = 0;
    home.config = &next;
    // A restore discards the disks' contents, so it doesn't matter whether they were replaced.
    json_object_del(json_object_get(op->request, "expected"), "bound");
    int r = snapshot_op_check_disks(op, err);
    if (!r)
        r = snapshot_op_read_config(json_object_get(op->request, "next"), &next, err);
    if (!r)
        r = restore_check_disks(op, &home, &restored, err);
    if (!r && json_field_flag(op->request, "keep_description")) // the guest is meant to resume
        r = snapshot_op_check_size(op, &next, err);
    if (!r)
        r = snapshot_op_try_restore(op, &next, restored, err);
    // Volumes that aren't files may only be made at the start.
    for (unsigned i = next.disk_count; !r && i-- > 0;)
        if (!managed_disk_is_file(&(struct disk_config){.path = next.disks[i].path}) &&
            !machine_config_find_path(&op->config, next.disks[i].path))
            machine_config_remove_disk(&next, i);
    return r ? r : snapshot_restore_check(&home, op->name, err);
}

// Pending changes wait if the guest can continue from the snapshot without them. Returns whether
// they do, and then takes them out of the request.
static bool snapshot_op_defer_changes(const struct snapshot_op *op, json_t *request)
{
    char state[PATH_MAX];
    if (!json_field_flag(request, "keep_description") ||
        json_equal(json_object_get(request, "next"), json_object_get(request, "description")) ||
        !snapshot_op_find_memory(&op->location.home, op->name, &op->config, state))
        return false;
    json_object_set(request, "next", json_object_get(request, "description"));
    json_object_set(request, "next_new_disks", json_object_get(request, "new_disks"));
    json_object_del(request, "volumes");
    return true;
}

static int snapshot_op_verify(struct snapshot_op *op, struct error *err)
{
    if (json_field_flag(op->request, "restore"))
        return snapshot_op_check_restore(op, err);
    return snapshot_verify(&op->location.home, op->name, err) < 0 ? -err->code : 0;
}

static int snapshot_op_remove(struct snapshot_op *op, struct error *err)
{
    return snapshot_remove(&op->location.home, op->name, err);
}

// Copying can take longer than a client waits. So a child process copies, and continues in the
// background if necessary.
int snapshot_op_run(struct snapshot_op *op, const char *verb,
                    int (*work)(struct snapshot_op *op, struct error *err), json_t **result,
                    struct error *err)
{
    int ends[2];
    if (!snapshot_name_is_valid(op->name))
        return error_set(err, EINVAL, "invalid snapshot name '%s'", op->name);
    auto_close int job = job_begin(&op->location, verb, op->name, err);
    if (job < 0)
        return job;
    pid_t child = pipe2(ends, O_CLOEXEC) == 0 ? program_fork_detached() : -1;
    if (child < 0)
        return error_set_errno(err, errno, "cannot start a process");
    if (child == 0) {
        signal(SIGPIPE, SIG_IGN);
        if (!job_end(job, work(op, err), err))
            *err = (struct error){0};
        _exit(write(ends[1], err, sizeof(*err)) != sizeof(*err));
    }
    close(ends[1]);
    auto_close int answer = ends[0];
    bool done = poll(&(struct pollfd){.fd = answer, .events = POLLIN}, 1, ANSWER_MS) > 0;
    if (done && read(answer, err, sizeof(*err)) != sizeof(*err))
        error_set(err, EIO, "interrupted while %s snapshot '%s'", verb, op->name);
    if (!err->code)
        *result = json_pack("{s:b}", "done", done);
    return -err->code;
}

// Read the job first: a client that sees the job finished must also see its snapshot.
static int snapshot_op_list(const struct snapshot_op *op, bool has_directory, json_t **result,
                            struct error *err)
{
    json_auto_t *answer = has_directory ? snapshot_op_describe_job(&op->location)
                                        : json_pack("{s:s, s:s}", "busy", "", "failure", "");
    json_t *list = has_directory ? snapshot_list(&op->location.home, err) : json_array();
    if (json_object_set_new(answer, "snapshots", list) != 0)
        return err->code ? -err->code : error_set(err, ENOMEM, "out of memory");
    json_object_set_new(answer, "names",
                        has_directory ? snapshot_list_names(&op->location.home, NULL)
                                      : json_array());
    *result = json_incref(answer);
    return 0;
}

int snapshot_op_open(struct snapshot_op *op, const json_t *request, struct error *err)
{
    *op = (struct snapshot_op){.request = request, .name = json_field_text(request, "snapshot")};
    int r = snapshot_op_read_config(json_object_get(request, "description"), &op->config, err);
    if (snapshot_dir_find(&op->location, &op->config, json_field_text(request, "machine"), NULL))
        op->location.directory[0] = 0;
    return r ? r : snapshot_op_check_storage(op, err);
}

void snapshot_op_close(struct snapshot_op *op)
{
    snapshot_op_disconnect(op);
    machine_config_free(&op->config);
}

static bool snapshot_op_has_checksums(const struct snapshot_op *op)
{
    auto_config struct machine_config then = {0};
    json_auto_t *record = snapshot_read(&op->location.home, op->name, &then, &(struct error){0});
    return json_object_get(json_array_get(json_object_get(record, "files"), 0), "sums");
}

// The result has "copied_id" if other hosts may have copies of the snapshot.
static int snapshot_op_run_removal(struct snapshot_op *op, json_t **result, struct error *err)
{
    const uint64_t id = snapshot_transfer_find_arrived(&op->location.home, op->name);
    int r = snapshot_op_run(op, "removing", snapshot_op_remove, result, err);
    if (!r && id)
        json_field_set_number(*result, "copied_id", id);
    return r;
}

static int snapshot_op_carry_out(struct snapshot_op *op, json_t *request, json_t **result,
                                 struct error *err)
{
    const char *action = json_field_text(op->request, "action");
    const char *machine = json_field_text(op->request, "machine");
    if (strcmp(action, "list") == 0)
        return snapshot_op_list(op, op->location.directory[0], result, err);
    if (strcmp(action, "template") == 0)
        return cluster_templates_ask(op, result, err);
    int r = snapshot_dir_find(&op->location, &op->config, machine, err);
    if (r)
        return r;
    if (strcmp(action, "create") == 0)
        return snapshot_op_run(op, "creating", snapshot_op_create, result, err);
    if (strcmp(action, "remove") == 0)
        return snapshot_op_run_removal(op, result, err);
    const bool keeps_config =
        snapshot_name_is_valid(op->name) && snapshot_op_defer_changes(op, request);
    r = snapshot_op_run(op, "verifying", snapshot_op_verify, result, err);
    if (!r && keeps_config)
        json_object_set_new(*result, "keeps_description", json_true());
    if (!r)
        json_object_set_new(*result, "checksums", json_boolean(snapshot_op_has_checksums(op)));
    return r;
}

int cluster_snapshots_ask(json_t *request, json_t **result, struct error *err)
{
    struct snapshot_op op;
    int r = snapshot_op_open(&op, request, err);
    if (!r)
        r = snapshot_op_carry_out(&op, request, result, err);
    snapshot_op_close(&op);
    return r;
}

int cluster_snapshots_open_disk(const json_t *request, const char *snapshot, const char *id,
                                disk_export_sink *sink, void *opaque, struct error *err)
{
    struct snapshot_op op;
    if (snapshot && !snapshot_name_is_valid(snapshot))
        return error_set(err, EINVAL, "invalid snapshot name '%.60s'", snapshot);
    int r = snapshot_op_open(&op, request, err);
    if (!r)
        r = snapshot_dir_find(&op.location, &op.config, json_field_text(request, "machine"), err);
    if (!r && !snapshot)
        r = snapshot_op_check_disks(&op, err);
    if (!r)
        r = disk_export_open(&op.location.home, snapshot, id, sink, opaque, err);
    snapshot_op_close(&op);
    return r;
}

// ---- migrating ----

int cluster_snapshots_send(json_t *config_json, struct error *err)
{
    enum { SOCKET = 3 };
    auto_config struct machine_config config = {0};
    struct snapshot_dir location;
    int r = machine_config_read(&config, config_json, ORIGIN_HOST, err);
    if (!r) {
        managed_disks_read_identities(&config);
        snapshot_send_serve(SOCKET, snapshot_dir_find(&location, &config, config.name, NULL)
                                        ? NULL
                                        : &location.home);
    }
    return r;
}

bool cluster_snapshots_need_copy(const struct machine_config *config, unsigned new_disks)
{
    for (unsigned i = 0; i < config->disk_count; i++)
        if (!config->disks[i].read_only && config->disks[i].path[0] == '/')
            return new_disks & 1u << i;
    return false;
}

// Returns a new array with the IDs of a space-separated list.
static json_t *cluster_snapshots_parse_ids(const char *list)
{
    json_t *ids = json_array();
    char *end;
    for (json_int_t id; (id = strtoll(list, &end, 10)) > 0; list = end)
        json_array_append_new(ids, json_integer(id));
    return ids;
}

void cluster_snapshots_receive(int socket, const struct machine_config *config, uint64_t limit,
                               const char *removed)
{
    struct snapshot_dir location;
    json_auto_t *ids = cluster_snapshots_parse_ids(removed);
    if (snapshot_dir_find(&location, config, config->name, NULL) == 0)
        snapshot_receive_serve(socket, &location.home, config, limit, ids);
}

void cluster_snapshots_apply_removals(const struct machine_config *config, const char *removed)
{
    struct snapshot_dir location;
    json_auto_t *ids = cluster_snapshots_parse_ids(removed);
    if (snapshot_dir_find(&location, config, config->name, NULL) == 0)
        snapshot_receive_removals(&location.home, ids);
}

// ---- restoring ----

static bool restore_parse(const char *request, char name[NAME_LIMIT + 1], uint64_t *epoch)
{
    size_t length = strcspn(request, "@");
    char *end;
    if (!request[length] || length > NAME_LIMIT)
        return false;
    snprintf(name, NAME_LIMIT + 1, "%.*s", (int)length, request);
    *epoch = strtoull(request + length + 1, &end, 10);
    return !*end && snapshot_name_is_valid(name);
}

bool cluster_restore_is_named(const char *request)
{
    char name[NAME_LIMIT + 1];
    uint64_t epoch;
    return restore_parse(request, name, &epoch);
}

static int restore_replace(const struct snapshot_dir *location, int job, const char *name,
                           uint64_t epoch, const char *runtime_dir, struct error *err)
{
    struct snapshot_restore restore;
    int r = snapshot_restore_begin(&restore, &location->home, name, err);
    // The machine's last process may still be exiting. After the commit, there is no way back.
    struct machine_trial trial = {.runtime_dir = runtime_dir,
                                  .predecessor = location->home.config,
                                  .is_managed = true,
                                  .new_disks = UINT32_MAX};
    if (!r && snapshot_restore_try(&restore, &trial, err) != 0)
        r = error_prefix(err, "cannot restore the machine");
    if (!r)
        r = snapshot_restore_claim(&restore, err);
    if (!r) // the locks keep the machine from starting until the files are replaced
        r = snapshot_has_run_since(&location->home, restore.record, epoch, err);
    // Test with a write that the job's lock still holds. If this host was cut off from NFS for
    // long, another host may have taken the lock and removed the prepared copies.
    if (!r && (pwrite(job, "b", 1, 0) != 1 || fdatasync(job) != 0))
        r = error_set_errno(err, errno, "the snapshot lock may have been lost");
    if (!r && json_object_set_new(restore.record, "epoch", json_integer((json_int_t)epoch)) != 0)
        r = error_set(err, ENOMEM, "out of memory");
    if (!r)
        r = snapshot_restore_commit(&restore, err);
    snapshot_restore_end(&restore);
    return r < 0 ? r : 0;
}

int cluster_restore_disks(const struct machine_config *config, const char *request,
                          const char *runtime_dir, struct error *err)
{
    char name[NAME_LIMIT + 1];
    struct snapshot_dir location;
    uint64_t epoch;
    if (!restore_parse(request, name, &epoch))
        return error_set(err, EINVAL, "invalid snapshot reference '%s'", request);
    int job = snapshot_dir_find(&location, config, config->name, err);
    if (!job)
        job = job_begin(&location, "restoring", name, err);
    if (job < 0)
        return job;
    printf("copying disks from snapshot '%s'\n", name);
    fflush(stdout);
    return job_end(job, restore_replace(&location, job, name, epoch, runtime_dir, err), err);
}

static void restore_clean_up(const struct snapshot_dir *location)
{
    auto_close int job = job_open(location, O_RDWR);
    if (job >= 0 && job_is_open_restore(job) && job_lock(location, job) == 0)
        job_write(job, "failed", "the last restore was interrupted");
}

int cluster_restore_before_start(const struct machine_config *config, const char *request,
                                 char state[PATH_MAX], struct error *err)
{
    char name[NAME_LIMIT + 1];
    auto_config struct machine_config then = {0};
    struct snapshot_dir location;
    uint64_t epoch;
    *state = 0;
    if (snapshot_dir_find(&location, config, config->name, NULL))
        return 0;
    restore_clean_up(&location);
    int r = snapshot_restore_finish(&location.home, err);
    if (r || !request || !restore_parse(request, name, &epoch))
        return r;
    json_auto_t *record = snapshot_read(&location.home, name, &then, err);
    r = record ? 0 : -err->code;
    // If an earlier start has claimed the disks, its guest may have changed them.
    if (json_field_flag(record, "memory") &&
        snapshot_has_run_since(&location.home, record, epoch, NULL) == 0)
        r = snapshot_file_path(&location.home, name, "state", state, err);
    if (!r && *state && !restore_memory_fits(state, record, &then, config))
        *state = 0;
    return r;
}
