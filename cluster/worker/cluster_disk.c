#include "cluster/worker/cluster_disk.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/confined_path.h"
#include "base/json_fields.h"
#include "base/text/base64.h"
#include "cluster/worker/cluster_copy.h"
#include "cluster/worker/cluster_machine.h"
#include "cluster/worker/cluster_snapshots.h"
#include "cluster/worker/host_users.h"
#include "cluster/worker/replica/replica_images.h"
#include "devices/block/block_image.h"
#include "host/disks/disk_files_managed.h"
#include "host/disks/managed_disks.h"
#include "host/disks/storage_marker.h"
#include "host/images/sparse.h"
#include "host/machines/image_check.h"
#include "host/pools/pools.h"
#include "host/pools/volumes.h"
#include "vmm/config/machine_spec.h"

struct preparation {
    struct machine_config config;
    json_t *image, *volumes, *cluster; // of the request; may be NULL
    const json_t *copy;                // the image's "copy", or NULL
    cluster_image_source *source;
    struct image_store store;
    struct image_version version;
    // The progress that was printed last.
    enum image_step step;
    unsigned percent;
    uint64_t printed;
};

// ---- progress ----

// Prints a line for each step and, at most once a second, for each percent. ferryd stores each line
// in the cluster.
static void show_progress(const struct image_progress *progress, void *opaque)
{
    static const char *const steps[] = {
        [IMAGE_STEP_LOOK_UP] = "looking up",
        [IMAGE_STEP_WAIT] = "waiting for another download of",
        [IMAGE_STEP_DOWNLOAD] = "downloading",
        [IMAGE_STEP_VERIFY] = "verifying",
        [IMAGE_STEP_UNPACK] = "unpacking",
        [IMAGE_STEP_CONVERT] = "converting",
        [IMAGE_STEP_RECEIVE] = "receiving",
    };
    struct preparation *p = opaque;
    uint64_t now = clock_monotonic_ns();
    unsigned percent =
        progress->total ? (unsigned)((double)progress->done * 100 / (double)progress->total) : 0;
    if (p->printed && progress->step == p->step &&
        (percent == p->percent || now - p->printed < NSEC_PER_SEC))
        return;
    p->step = progress->step;
    p->percent = percent;
    p->printed = now;
    printf("%s image %s", steps[progress->step], p->version.name);
    if (progress->total)
        printf(", %u%%", percent);
    putchar('\n');
    fflush(stdout);
}

// ---- new files ----

int cluster_disk_begin_file(const char *path, char unfinished[PATH_MAX], struct error *err)
{
    char host[65] = "";
    gethostname(host, sizeof(host) - 1);
    if (snprintf(unfinished, PATH_MAX, "%s.%s.new", path, host) >= PATH_MAX)
        return error_set(err, ENAMETOOLONG, "'%s'", path);
    const struct disk_facts facts = {.state = DISK_STATE_INCOMPLETE, .made_by_ferry = true};
    return disk_files_delete(unfinished, &facts, err);
}

static bool cluster_disk_exists(const char *path)
{
    struct stat st;
    return lstat(path, &st) == 0;
}

// ---- the seed ----

// Returns the public keys, as a list that ends with NULL. The strings belong to `keys`.
static const char **list_keys(const json_t *keys)
{
    size_t count = json_array_size(keys), used = 0;
    const char **list = calloc(count + 1, sizeof(*list));
    for (size_t i = 0; list && i < count; i++) {
        const char *key = json_string_value(json_array_get(keys, i));
        if (key)
            list[used++] = key;
    }
    return list;
}

static int cluster_disk_write_seed(struct preparation *p, const char *path, struct error *err)
{
    const json_t *object = json_object_get(p->image, "seed");
    const json_t *value = json_object_get(object, "user_data");
    const char *encoded = json_string_value(json_object_get(value, "inherited") ?: value);
    struct seed_network networks[MACHINE_NETS_LIMIT];
    struct seed seed = {
        .name = json_string_value(json_object_get(object, "name")),
        .uuid = p->config.uuid,
        .user = json_string_value(json_object_get(object, "user")),
        .is_of_clone = p->copy != NULL,
        .inherits_user_data = p->copy != NULL,
        .networks = networks,
        .network_count = login_list_networks(&p->config, networks),
        .has_program = p->config.guest_program,
    };
    if (!seed.name || !name_is_valid(seed.name) || !seed.user || !seed_user_is_valid(seed.user))
        return error_set(err, EINVAL, "\"image\": \"seed\" requires \"name\" and \"user\"");
    auto_free const char **keys = list_keys(json_object_get(object, "keys"));
    auto_free char *data = encoded ? strdup(encoded) : NULL;
    size_t length = data ? strlen(data) : 0;
    int r = !keys || (encoded && !data) ? error_set(err, ENOMEM, "out of memory") : 0;
    if (!r && data && base64_decode((uint8_t *)data, &length) != 0)
        r = error_set(err, EINVAL, "\"image\": \"user_data\" isn't valid Base64");
    seed.keys = keys;
    seed.user_data = data;
    seed.user_data_length = length;
    if (!r)
        r = seed_write(&seed, path, err);
    return r;
}

static int make_seed(struct preparation *p, const char *path, struct error *err)
{
    char unfinished[PATH_MAX];
    if (cluster_disk_exists(path))
        return 0;
    int r = cluster_disk_begin_file(path, unfinished, err);
    if (!r)
        r = cluster_disk_write_seed(p, unfinished, err);
    return r ? r : disk_files_publish(unfinished, path, err);
}

// ---- the disk ----

static int cluster_disk_copy_image(const struct preparation *p, const struct image *image, int to,
                                   uint64_t size, struct error *err)
{
    auto_close int from = open(image->path, O_RDONLY | O_CLOEXEC);
    struct sparse_writer writer = {.fd = to, .limit = size};
    int r = from < 0 ? -errno : sparse_copy(from, &writer);
    if (!r && ftruncate(to, (off_t)size) != 0)
        r = -errno;
    return r ? error_set_errno(err, -r, "cannot copy image '%s' to disk '%s'", p->version.name,
                               p->config.disks[0].path)
             : 0;
}

// The lock shows other processes of this host that the file is being written.
static int make_disk(struct preparation *p, const struct image *image, uint64_t size,
                     struct error *err)
{
    const char *path = p->config.disks[0].path;
    char unfinished[PATH_MAX];
    int r = cluster_disk_begin_file(path, unfinished, err);
    if (r)
        return r;
    auto_close int fd =
        path_open(unfinished, O_RDWR | O_CREAT | O_EXCL | O_CLOEXEC | O_NOFOLLOW, 0600);
    if (fd < 0)
        return error_set_errno(err, -fd, "cannot create '%s'", unfinished);
    printf("copying image %s to the machine's disk\n", p->version.name);
    fflush(stdout);
    r = block_image_lock(fd, unfinished, false, err);
    if (!r)
        r = cluster_disk_copy_image(p, image, fd, size, err);
    if (!r)
        return disk_files_publish(unfinished, path, err);
    block_image_unlock(fd);
    disk_files_undo_creation(unfinished);
    return r;
}

// ---- the configuration ----

static int cluster_disk_read_config(struct preparation *p, json_t *object, struct error *err)
{
    p->image = json_incref(json_object_get(object, "image"));
    p->volumes = json_incref(json_object_get(object, "volumes"));
    p->cluster = json_incref(json_object_get(object, "cluster"));
    p->copy = json_object_get(p->image, "copy");
    json_object_del(object, "cluster");
    json_object_del(object, "image");
    json_object_del(object, "volumes");
    int r = machine_config_from_json(&p->config, object, ORIGIN_HOST, err);
    if (p->copy)
        return r;
    if (!r && p->image)
        r = cluster_machine_read_image(p->image, &p->version, err);
    if (r || !p->image)
        return r;
    if (!p->config.disk_count || p->config.disks[0].path[0] != '/')
        return error_set(err, EINVAL, "the first disk of an image-based machine must be a file");
    return 0;
}

// Creates all files except the system disk, and chooses that disk's size. The disk is created last,
// so its existence shows that all other files exist.
static int cluster_disk_prepare(struct preparation *p, const struct image *image, uint64_t *size,
                                struct error *err)
{
    const struct disk_config *seed = machine_config_find_seed(&p->config);
    if (!seed)
        return error_set(err, EINVAL,
                         "an image-based machine requires a cloud-init seed disk (seed.iso, next "
                         "to the system disk)");
    uint64_t wanted = (uint64_t)json_integer_value(json_object_get(p->image, "disk_size"));
    int r = new_machine_choose_size(image, wanted, size, err);
    if (!r)
        r = pool_check_mounted(p->config.disks[0].path, err);
    if (!r)
        r = pool_make_directory_of(p->config.disks[0].path, &p->config.uuid, err);
    return r ? r : make_seed(p, seed->path, err);
}

static int cluster_disk_obtain(struct preparation *p, struct image *image, struct error *err)
{
    const struct image_pull_options options = {.progress = show_progress, .opaque = p};
    return p->cluster ? p->source(p->cluster, &p->store, &p->version, &options, image, err)
                      : image_store_pull_version(&p->store, &p->version, &options, image, err);
}

// A host that can't run the guest says so before the download. The start reports all other errors.
static int cluster_disk_check_host(const struct preparation *p, struct error *err)
{
    struct error why = {0};
    const char *runtime_dir = json_string_value(json_object_get(p->image, "runtime_dir"));
    const bool is_refused = image_check_early(runtime_dir, &p->config, &why) == -ENOTSUP ||
                            image_check_cpu(p->version.name, &p->config, &why) == -ENOTSUP;
    return is_refused ? error_set(err, ENOTSUP, "%s", why.message) : 0;
}

static int pull_and_make(struct preparation *p, struct error *err)
{
    const char *path = p->config.disks[0].path;
    struct image image = {.lock = -1};
    uint64_t size;
    if (p->config.disks[0].read_only) // the path policy has allowed only reading
        return 0;
    if (cluster_disk_exists(path))
        return block_image_refuse_unfilled(path, err);
    int r = cluster_disk_check_host(p, err);
    if (!r)
        r = image_store_open(&p->store, NULL, err);
    if (r)
        return r;
    r = cluster_disk_obtain(p, &image, err);
    if (!r) {
        r = cluster_disk_prepare(p, &image, &size, err);
        if (!r)
            r = make_disk(p, &image, size, err);
        image_release(&image);
    }
    image_store_close(&p->store);
    return r;
}

static int cluster_disk_make_copy(struct preparation *p, struct error *err)
{
    char seed[PATH_MAX];
    int r = cluster_copy_make(p->copy, p->volumes, &p->config, err);
    if (r || !json_is_true(json_object_get(p->copy, "new_seed")))
        return r;
    snprintf(seed, sizeof(seed), "%s/" CLUSTER_COPY_SEED, json_field_text(p->copy, "directory"));
    return make_seed(p, seed, err);
}

// The next write fails, wherever the copy is. So the restore ends as on a full disk: it removes its
// copies, unless it has committed.
static void cluster_disk_cancel_restore(int signal_number)
{
    signal(SIGXFSZ, SIG_IGN);
    // NOLINTNEXTLINE(bugprone-signal-handler): it is only a system call
    setrlimit(RLIMIT_FSIZE, &(struct rlimit){0});
}

int cluster_disk_make(json_t *request, cluster_image_source *source, struct error *err)
{
    struct preparation p = {.source = source};
    json_auto_t *restore = json_incref(json_object_get(request, "restore"));
    json_auto_t *runtime_dir = json_incref(json_object_get(request, "runtime_dir"));
    json_auto_t *markers = json_incref(json_object_get(request, "markers"));
    json_auto_t *replica = json_incref(json_object_get(request, "replica"));
    uint64_t replica_ms = 0;
    bool is_modified = false;
    json_object_del(request, "replica");
    json_object_del(request, "markers");
    json_object_del(request, "restore");
    json_object_del(request, "runtime_dir");
    int r = machine_config_init(&p.config) ? error_set(err, ENOMEM, "out of memory")
                                           : cluster_disk_read_config(&p, request, err);
    if (!r)
        r = storage_markers_check(&p.config, markers, err);
    if (!r && replica)
        r = replica_files_promote(replica, &replica_ms, &is_modified, err);
    if (!r && replica)
        cluster_snapshots_apply_removals(&p.config, json_field_text(replica, "removed_snapshots"));
    if (!r && p.copy) // first, or the volumes of restored disks would be created empty
        r = cluster_disk_make_copy(&p, err);
    if (!r)
        r = volumes_make(p.volumes, &p.config.uuid, stdout, err);
    if (!r && p.image && !p.copy)
        r = pull_and_make(&p, err);
    managed_disks_read_identities(&p.config);
    if (!r && json_is_string(restore)) {
        signal(SIGTERM, cluster_disk_cancel_restore);
        r = cluster_restore_disks(&p.config, json_string_value(restore),
                                  json_string_value(runtime_dir), err);
    }
    if (!r && replica)
        printf(CLUSTER_DISK_REPLICA_TIME "%" PRIu64 "%s\n", replica_ms,
               is_modified ? CLUSTER_DISK_REPLICA_MODIFIED : "");
    machine_config_free(&p.config);
    json_decref(p.image);
    json_decref(p.volumes);
    json_decref(p.cluster);
    return r;
}

// ---- after the machine's deletion ----

struct machine_removal {
    struct pool_removal volumes;
    struct disk_expectation expected;
    const json_t *uses, *machines; // of the cluster, as in cluster_inventory.h
    const struct host_users *host;
    bool has_departed; // the machine wasn't deleted, but has migrated to another cluster
};

// Whether a use of the request means the file or the volume at `path`.
static bool cluster_disk_is_meant(const json_t *use, const char *path)
{
    const char *file = json_field_text(use, "file"), *name = basename(path);
    struct stat st;
    // Each path or URL of a volume on a server or in a volume group has the volume's name.
    if (stat(path, &st) != 0 || !S_ISREG(st.st_mode))
        return pool_volume_is_generated(name) && strstr(file, name);
    // The path may lead through a link that only another, perhaps unreachable, host has.
    if (json_field_flag(use, "pinned") && pool_volume_is_generated(name) &&
        strcmp(basename(file), name) == 0 && access(file, F_OK) != 0)
        return true;
    // A path in a pool has no symbolic links. Other pools may hang, so don't touch them in vain.
    if (pool_name_length(json_field_text(use, "path")) && strcmp(basename(file), name) != 0)
        return false;
    return inventory_is_same_file(path, file);
}

static bool cluster_disk_is_needed(const struct pool_removal *volumes, const char *path)
{
    const struct machine_removal *removal = volumes->opaque;
    const json_t *use;
    size_t i;
    json_array_foreach (removal->uses, i, use) {
        const json_t *user = json_object_get(removal->machines, json_field_text(use, "machine"));
        if (!json_is_true(json_object_get(user, "deleted")) && cluster_disk_is_meant(use, path))
            return true;
    }
    return host_users_find(removal->host, path) || pool_check_not_base(path, false, NULL) != 0;
}

// Fails if deleting the file could lose data: it may have diverged from the machine's disk, or may
// not have been copied to the other cluster.
static int cluster_disk_check_data(const struct machine_removal *removal, const char *path,
                                   struct error *err)
{
    struct disk_evidence found;
    if ((!removal->volumes.keys[0] && !removal->has_departed) ||
        !managed_disk_is_file(&(struct disk_config){.path = (char *)path}))
        return 0;
    disk_epoch_examine(path, &found);
    const enum disk_state state = disk_evidence_judge_deleted(&found, &removal->expected);
    const struct disk_facts facts = {
        .state = state,
        .relation = DISK_OLDER,
        .is_requested = state == DISK_STATE_CURRENT &&
                        (!removal->has_departed || found.status == DISK_EVIDENCE_UNCLAIMED)};
    const char *refusal = disk_rules_refuse_replacement(&facts);
    return refusal ? error_set(err, EPERM, "cannot delete '%s': %s", path, refusal) : 0;
}

static int cluster_disk_check_removal(const struct pool_removal *volumes, const char *path,
                                      struct error *err)
{
    int r = cluster_disk_check_data(volumes->opaque, path, err);
    return r ? r : volumes_may_remove(path, &volumes->machine, err);
}

// If one of the disks may have diverged, the snapshots beside it may exist nowhere else. Then they
// are only removed if a migration has copied them.
static int cluster_disk_remove_snapshots(const struct machine_removal *removal, const json_t *disks,
                                         struct error *err)
{
    bool only_old = removal->has_departed;
    for (size_t i = 0; i < json_array_size(disks); i++) {
        const char *path = json_string_value(json_array_get(disks, i));
        only_old |= path && !disk_epoch_is_of_another(path, &removal->volumes.machine) &&
                    cluster_disk_check_data(removal, path, NULL) != 0;
        only_old |= path && removal->volumes.keys[0] && replica_image_has_lost_copy(path);
    }
    return cluster_snapshots_remove_all(disks, &removal->volumes.machine, only_old, err);
}

// Releases the machine's claims on its disks. A copy that cluster_disk_check_data() protects keeps
// its epoch file, so that a repeated removal protects it again. A path `outside` the pools may be
// one that the host has refused, so only a claim proves that the machine has used it.
static int cluster_disk_give_up(const struct machine_removal *removal, const json_t *disks,
                                const json_t *outside, struct error *err)
{
    int r = 0;
    for (size_t i = 0; i < json_array_size(disks); i++) {
        const char *path = json_string_value(json_array_get(disks, i));
        if (path && json_list_has(outside, path) && !disk_epoch_exists(path))
            continue;
        if (!path || (pool_volume_key(path) && cluster_disk_check_data(removal, path, NULL) != 0))
            continue;
        if (volumes_give_up(path, &removal->volumes.machine, err) != 0)
            r = -err->code;
    }
    return r;
}

// This must run first, because the later steps look for the `.lost-N` disks that it leaves.
static int cluster_disk_remove_replica(const json_t *made, const struct uuid *machine,
                                       struct error *err)
{
    const json_t *pool, *copy, *failover = json_object_get(made, "failover");
    size_t i;
    int r = 0;
    json_array_foreach (json_object_get(made, "copies"), i, copy)
        r = replica_image_retire(json_field_text(copy, "path"), machine, failover, err) ?: r;
    json_array_foreach (json_object_get(made, "disks"), i, copy) {
        const char *path = json_string_value(copy);
        // An empty "keys" means --all-disks, which deletes ferry's own volumes even if they
        // diverged.
        if (path && (json_field_text(made, "keys")[0] || !pool_volume_key(path)))
            r = replica_image_retire(path, machine, failover, err) ?: r;
    }
    json_t *pools = json_object_get(made, "replica_pools");
    json_array_foreach (pools, i, pool) {
        char directory[PATH_MAX];
        snprintf(directory, sizeof(directory), "%s/" REPLICA_DIRECTORY "/%s",
                 json_field_text(pool, "path"), json_field_text(made, "uuid"));
        if (!json_field_flag(pool, "shared") &&
            replica_files_remove(directory, pools, machine, json_object_get(made, "disks"), err))
            r = -err->code;
    }
    return r;
}

// The steps are independent, so one file that can't be removed doesn't prevent the removal of the
// others.
int cluster_disk_remove(json_t *made, struct error *err)
{
    const char *machine = json_field_text(made, "uuid");
    const json_t *directories = json_object_get(made, "directories");
    const json_t *disks = json_object_get(made, "disks");
    auto_host_users struct host_users host = {0};
    struct machine_removal removal = {.volumes = {.keys = json_field_text(made, "keys"),
                                                  .is_needed = cluster_disk_is_needed,
                                                  .check = cluster_disk_check_removal,
                                                  .opaque = &removal},
                                      .uses = json_object_get(made, "uses"),
                                      .machines = json_object_get(made, "machines"),
                                      .host = &host,
                                      .has_departed =
                                          json_is_true(json_object_get(made, "departed"))};
    if (uuid_parse(machine, &removal.volumes.machine))
        return error_set(err, EINVAL, "invalid UUID '%s'", machine);
    disk_expectation_from_json(&removal.expected, json_object_get(made, "expected"));
    removal.expected.machine = removal.volumes.machine;
    int failed = cluster_disk_remove_replica(made, &removal.volumes.machine, err);
    failed |= cluster_disk_remove_snapshots(&removal, disks, err);
    if (host_users_open(&host, json_field_text(made, "runtime_dir"), INVENTORY_LOCK, err) != 0)
        return -err->code;
    for (size_t i = 0; i < json_array_size(directories); i++)
        failed |= pool_remove_directory(json_string_value(json_array_get(directories, i)),
                                        &removal.volumes, err);
    failed |= volumes_remove(json_object_get(made, "pools"), &removal.volumes, err);
    failed |= volumes_remove_stale_copies(json_object_get(made, "copies"), &removal.expected, err);
    failed |= cluster_disk_give_up(&removal, disks, json_object_get(made, "outside"), err);
    return failed ? -err->code : 0;
}
