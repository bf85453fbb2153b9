#include "cluster/worker/cluster_snapshots.h"

#include <fcntl.h>
#include <inttypes.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/directory_names.h"
#include "base/files/sync_directory.h"
#include "base/json_fields.h"
#include "base/process/run_program.h"
#include "devices/block/block_image.h"
#include "host/disks/managed_disks.h"
#include "host/images/store_internal.h"
#include "host/machines/machine_client.h"
#include "host/machines/machine_files.h"
#include "host/machines/restore_check.h"
#include "host/pools/pools.h"
#include "host/snapshots/snapshot_transfer.h"
#include "host/snapshots/snapshots.h"
#include "migrate/snapshot_relay.h"
#include "vmm/control/agent_client.h"
#include "vmm/disks/disk_epoch.h"

enum {
    ANSWER_MS = 8000, // after this, the caller is told that the job is still running
    FREEZE_MS = 20000,
};

// ---- where they are ----

struct place {
    struct snapshot_home home;
    char directory[PATH_MAX];
};

// The disk that has given the directory its name may have left the machine. So any directory with
// the machine's UUID counts, if it lies beside `disk`.
static int place_name(const char *disk, const struct uuid *machine, char out[PATH_MAX],
                      struct error *err)
{
    char suffix[sizeof(CLUSTER_SNAPSHOTS_MARK) + UUID_TEXT_SIZE] = CLUSTER_SNAPSHOTS_MARK;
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

static int place_find(struct place *place, const struct machine_config *config, const char *machine,
                      struct error *err)
{
    place->home =
        (struct snapshot_home){.machine = machine, .directory = place->directory, .config = config};
    for (unsigned i = 0; i < config->disk_count; i++)
        if (!config->disks[i].read_only && config->disks[i].path[0] == '/')
            return place_name(config->disks[i].path, &config->uuid, place->directory, err);
    return error_set(err, ENOTSUP,
                     "a cluster keeps snapshots next to a disk file, and '%s' has none. Save its "
                     "memory to a file (ferry snapshot %s ./FILE)",
                     machine, machine);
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
    return r ? error_set_errno(err, -r, "removing the snapshots in '%s'", directory) : 0;
}

// The paths aren't confined. Only a directory with this machine's UUID shows that it has had the
// disk.
int cluster_snapshots_remove_all(const json_t *disks, const struct uuid *machine, bool only_old,
                                 struct error *err)
{
    char directory[PATH_MAX];
    int r = 0;
    for (size_t i = 0; i < json_array_size(disks) && !r; i++) {
        const char *disk = json_string_value(json_array_get(disks, i));
        if (!disk || *disk != '/' || place_name(disk, machine, directory, NULL) ||
            access(directory, F_OK) != 0)
            continue;
        snapshot_remove_copies_of(disk);
        r = cluster_snapshots_remove_directory(directory, only_old, err);
    }
    return r;
}

// ---- one job at a time ----

static int job_open(const struct place *place, int flags)
{
    char path[PATH_MAX + 8];
    snprintf(path, sizeof(path), "%s/job", place->directory);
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
    return n == (ssize_t)sizeof(line) ? 0 : n < 0 ? -errno : -ENOSPC;
}

// Returns the locked file, or -errno with a message. Unlike flock() of a directory, this lock also
// holds for other hosts.
static int job_begin(const struct place *place, const char *verb, const char *name,
                     struct error *err)
{
    char doing[NAME_LIMIT + 40];
    int r = path_make_directory(place->directory, 0700);
    if (!r)
        r = sync_directory_of(place->directory);
    int job = r && r != -EEXIST ? r : job_open(place, O_RDWR | O_CREAT);
    if (job < 0)
        return error_set_errno(err, -job, "the directory for snapshots, '%s'", place->directory);
    snprintf(doing, sizeof(doing), "%s the snapshot '%s'", verb, name);
    r = fcntl(job, F_OFD_SETLK, &(struct flock){.l_type = F_WRLCK}) != 0
            ? -errno
            : job_write(job, "busy", doing);
    if (!r)
        return job;
    close(job);
    return r == -EAGAIN
               ? error_set(
                     err, EBUSY,
                     "another command is working on the machine's snapshots: wait for it to finish")
               : error_set_errno(err, -r, "%s in '%s'", doing, place->directory);
}

// The next command may begin when the caller has the result.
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

// Returns {"busy", "failure"}.
static json_t *job_describe(const struct place *place)
{
    char line[sizeof(((struct error *)0)->message) + 16] = {0}, failure[sizeof(line) + 32] = "";
    auto_close int job = job_open(place, O_RDONLY);
    bool runs = job >= 0 && job_is_locked(job);
    if (job >= 0 && pread(job, line, sizeof(line) - 1, 0) < 0)
        line[0] = 0;
    runs = runs || (job >= 0 && job_is_locked(job)); // a job may have started in the meantime
    for (char *at = line; *at; at++)
        if (*at < ' ' || *at > '~')
            *at = '?';
    bool is_unfinished = strncmp(line, "busy ", 5) == 0;
    if (!runs && is_unfinished)
        snprintf(failure, sizeof(failure), "%s was interrupted", line + 5);
    else if (!runs && strncmp(line, "failed ", 7) == 0)
        snprintf(failure, sizeof(failure), "%s", line + 7);
    const char *busy = !runs ? "" : is_unfinished ? line + 5 : "working on the snapshots";
    return json_pack("{s:s, s:s}", "busy", busy, "failure", failure);
}

// ---- making and removing ----

struct order {
    const json_t *request;
    const char *name; // of the snapshot
    struct machine_config config;
    struct place place;
    struct control_client *client;
    struct runtime_dir dir;
    struct agent_client *agent; // while the guest's file systems are frozen
};

// Fails if this host doesn't have the files that the machine last used, for example because a mount
// is missing.
static int order_check_disks(const struct order *order, struct error *err)
{
    const struct machine_config *config = &order->config;
    const unsigned new_disks = (unsigned)json_field_number(order->request, "new_disks");
    struct disk_expectation expected;
    uint64_t epoch;
    disk_expectation_from_json(&expected, json_object_get(order->request, "expected"));
    int r = managed_disks_check(config, &expected, new_disks, err);
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        if (!(new_disks & 1u << i) && managed_disk_is_file(&config->disks[i]))
            r = disk_epoch_read(config->disks[i].path, &config->uuid, &epoch, err);
    return r;
}

// The machine thaws the file systems when the connection ends.
static int order_freeze(void *opaque, struct error *err)
{
    struct order *order = opaque;
    const char *choice = json_field_text(order->request, "freeze");
    struct error why = {0};
    if (strcmp(choice, "off") == 0)
        return 0;
    int r = machine_client_connect_agent(&order->dir, order->config.name, true, FREEZE_MS,
                                         &order->agent, &why);
    if (!r)
        r = agent_client_call(order->agent, "guest-fsfreeze-freeze", NULL, FREEZE_MS, NULL, &why);
    if (r && order->agent) {
        agent_client_close(order->agent);
        order->agent = NULL;
    }
    return r && strcmp(choice, "on") == 0
               ? error_set(err, why.code, "freezing the file systems: %s", why.message)
               : 0;
}

static int order_copy_running(struct order *order, struct snapshot_copy *copy, struct error *err)
{
    bool memory = !json_is_true(json_object_get(order->request, "disks_only"));
    int r = runtime_dir_open(&order->dir, json_field_text(order->request, "runtime_dir"), err);
    if (r)
        return r;
    r = machine_client_connect(&order->dir, order->config.name, ACCESS_TIMEOUT_MS, &order->client,
                               err);
    if (!r)
        r = snapshot_copy_running(copy, order->client, memory, order_freeze, order, err);
    if (order->agent)
        agent_client_close(order->agent);
    control_client_close(order->client);
    runtime_dir_close(&order->dir);
    return r;
}

// The locks keep a start from changing the disks meanwhile.
static int order_copy_stopped(struct order *order, struct snapshot_copy *copy, struct error *err)
{
    int disks[MACHINE_DISKS_LIMIT], r = 0;
    unsigned count = 0;
    for (unsigned i = 0; i < order->config.disk_count && !r; i++) {
        const char *path = order->config.disks[i].path;
        uint64_t epoch;
        if (order->config.disks[i].read_only)
            continue;
        int fd = path_open(path, O_RDONLY | O_NONBLOCK | O_CLOEXEC, 0);
        if (fd >= 0)
            disks[count++] = fd;
        r = fd < 0 ? error_set_errno(err, -fd, "disk '%s'", path)
                   : block_image_claim(fd, path, true, err);
        if (!r) // without this check, the file could be a stale or unprotected copy
            r = disk_epoch_read(path, &order->config.uuid, &epoch, err);
    }
    if (!r)
        r = snapshot_copy_stopped(copy, err);
    while (count > 0)
        close(disks[--count]);
    return r;
}

static int order_create(struct order *order, struct error *err)
{
    struct snapshot_copy copy;
    int r = order_check_disks(order, err);
    if (!r)
        r = snapshot_restore_finish(&order->place.home, err);
    if (r)
        return r;
    r = snapshot_copy_begin(&copy, &order->place.home, &order->config, order->name, err);
    if (!r)
        r = json_is_true(json_object_get(order->request, "runs"))
                ? order_copy_running(order, &copy, err)
                : order_copy_stopped(order, &copy, err);
    return snapshot_copy_end(&copy, r, err);
}

// Checks what the machine needs for its start, besides the disks that a restore replaces.
static int restore_check_start(const struct machine_config *config, bool runs, struct error *err)
{
    const char *const images[] = {config->kernel, config->initrd};
    for (size_t i = 0; i < sizeof(images) / sizeof(images[0]); i++) {
        auto_close int fd =
            images[i] ? path_open(images[i], O_RDONLY | O_NONBLOCK | O_CLOEXEC, 0) : -1;
        if (images[i] && fd < 0)
            return error_set_errno(err, -fd, "the machine couldn't start without '%s'", images[i]);
    }
    int r = 0;
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        r = pool_activate(config->disks[i].path, err);
    if (!r)
        r = machine_files_check_host(config, err);
    return r ? r : restore_check_networks(config, runs ? config : NULL, err);
}

static int order_verify(struct order *order, struct error *err)
{
    const struct snapshot_home *home = &order->place.home;
    if (!json_is_true(json_object_get(order->request, "restore")))
        return snapshot_verify(home, order->name, err) < 0 ? -err->code : 0;
    int r = order_check_disks(order, err);
    if (!r)
        r = restore_check_start(&order->config,
                                json_is_true(json_object_get(order->request, "runs")), err);
    return r ? r : snapshot_restore_check(home, order->name, err);
}

static int order_remove(struct order *order, struct error *err)
{
    return snapshot_remove(&order->place.home, order->name, err);
}

// Copying can take longer than a client waits. So a child process copies, and continues in the
// background if necessary.
static int order_run(struct order *order, const char *verb,
                     int (*work)(struct order *order, struct error *err), json_t **result,
                     struct error *err)
{
    int ends[2];
    if (!snapshot_name_is_valid(order->name))
        return error_set(err, EINVAL, "'%s' is not a name for a snapshot", order->name);
    auto_close int job = job_begin(&order->place, verb, order->name, err);
    if (job < 0)
        return job;
    pid_t child = pipe2(ends, O_CLOEXEC) == 0 ? program_fork_detached() : -1;
    if (child < 0)
        return error_set_errno(err, errno, "starting a process");
    if (child == 0) {
        signal(SIGPIPE, SIG_IGN);
        if (!job_end(job, work(order, err), err))
            *err = (struct error){0};
        _exit(write(ends[1], err, sizeof(*err)) != sizeof(*err));
    }
    close(ends[1]);
    auto_close int answer = ends[0];
    bool done = poll(&(struct pollfd){.fd = answer, .events = POLLIN}, 1, ANSWER_MS) > 0;
    if (done && read(answer, err, sizeof(*err)) != sizeof(*err))
        error_set(err, EIO, "%s the snapshot '%s' was interrupted", verb, order->name);
    if (!err->code)
        *result = json_pack("{s:b}", "done", done);
    return -err->code;
}

// Read the job first: a client that sees the job finished must also see its snapshot.
static int order_list(const struct order *order, bool has_place, json_t **result, struct error *err)
{
    json_auto_t *answer = has_place ? job_describe(&order->place)
                                    : json_pack("{s:s, s:s}", "busy", "", "failure", "");
    json_t *list = has_place ? snapshot_list(&order->place.home, err) : json_array();
    if (json_object_set_new(answer, "snapshots", list) != 0)
        return err->code ? -err->code : error_set(err, ENOMEM, "out of memory");
    json_object_set_new(answer, "names",
                        has_place ? snapshot_list_names(&order->place.home, NULL) : json_array());
    *result = json_incref(answer);
    return 0;
}

// A disk that shares its blocks with its base, or has arrived without it, has no map.
static void order_forget_unused_bases(struct machine_config *config)
{
    for (unsigned i = 0; i < config->disk_count; i++) {
        if (snapshot_has_map(&config->disks[i]))
            continue;
        free(config->disks[i].base);
        config->disks[i].base = NULL;
    }
}

static int order_read_description(struct order *order, struct error *err)
{
    int r = machine_config_from_json(&order->config, json_object_get(order->request, "description"),
                                     err);
    order_forget_unused_bases(&order->config);
    managed_disks_read_identities(&order->config);
    return r;
}

static bool order_has_checksums(const struct order *order)
{
    struct machine_config then;
    if (machine_config_init(&then) != 0)
        return false;
    json_auto_t *record = snapshot_read(&order->place.home, order->name, &then, &(struct error){0});
    machine_config_free(&then);
    return json_object_get(json_array_get(json_object_get(record, "files"), 0), "sums");
}

// The result has "copied_id" if other hosts may have copies of the snapshot.
static int order_run_removal(struct order *order, json_t **result, struct error *err)
{
    const uint64_t id = snapshot_transfer_find_arrived(&order->place.home, order->name);
    int r = order_run(order, "removing", order_remove, result, err);
    if (!r && id)
        json_object_set_new(*result, "copied_id", json_integer((json_int_t)id));
    return r;
}

static int order_carry_out(struct order *order, json_t **result, struct error *err)
{
    const char *action = json_field_text(order->request, "action");
    const char *machine = json_field_text(order->request, "machine");
    if (strcmp(action, "list") == 0)
        return order_list(order, place_find(&order->place, &order->config, machine, NULL) == 0,
                          result, err);
    int r = place_find(&order->place, &order->config, machine, err);
    if (r)
        return r;
    if (strcmp(action, "create") == 0)
        return order_run(order, "making", order_create, result, err);
    if (strcmp(action, "remove") == 0)
        return order_run_removal(order, result, err);
    r = order_run(order, "verifying", order_verify, result, err);
    if (!r)
        json_object_set_new(*result, "checksums", json_boolean(order_has_checksums(order)));
    return r;
}

int cluster_snapshots_ask(json_t *request, json_t **result, struct error *err)
{
    struct order order = {.request = request, .name = json_field_text(request, "snapshot")};
    if (machine_config_init(&order.config) != 0)
        return error_set(err, ENOMEM, "out of memory");
    int r = order_read_description(&order, err);
    if (!r)
        r = order_carry_out(&order, result, err);
    machine_config_free(&order.config);
    return r;
}

int cluster_snapshots_open_disk(const json_t *request, const char *snapshot, const char *id,
                                disk_export_sink *sink, void *opaque, struct error *err)
{
    struct order order = {.request = request};
    if (snapshot && !snapshot_name_is_valid(snapshot))
        return error_set(err, EINVAL, "'%.60s' is not a name for a snapshot", snapshot);
    if (machine_config_init(&order.config) != 0)
        return error_set(err, ENOMEM, "out of memory");
    int r = order_read_description(&order, err);
    if (!r)
        r = place_find(&order.place, &order.config, json_field_text(request, "machine"), err);
    if (!r && !snapshot)
        r = order_check_disks(&order, err);
    if (!r)
        r = disk_export_open(&order.place.home, snapshot, id, sink, opaque, err);
    machine_config_free(&order.config);
    return r;
}

// ---- migrating ----

int cluster_snapshots_send(json_t *description, struct error *err)
{
    enum { SOCKET = 3 };
    struct machine_config config;
    struct place place;
    if (machine_config_init(&config) != 0)
        return error_set(err, ENOMEM, "out of memory");
    json_object_del(description, "image"); // only for cluster_disk_make()
    int r = machine_config_from_json(&config, description, err);
    if (!r && program_fork_detached() == 0) {
        managed_disks_read_identities(&config);
        snapshot_send_serve(SOCKET,
                            place_find(&place, &config, config.name, NULL) ? NULL : &place.home);
        _exit(0);
    }
    machine_config_free(&config);
    return r;
}

int cluster_snapshots_check_none(int sender, int timeout_ms, struct error *err)
{
    uint8_t kind;
    snapshot_relay_tell(sender, SNAPSHOT_HELPER_BEGIN);
    if (poll(&(struct pollfd){.fd = sender, .events = POLLIN}, 1, timeout_ms) <= 0 ||
        read(sender, &kind, 1) != 1)
        return error_set(err, EAGAIN, "the machine's snapshots can't be listed now: try again");
    if (kind == SNAPSHOT_END || kind == SNAPSHOT_LIST_END)
        return 0;
    return error_set(err, ENOTSUP,
                     "the machine still runs with ferry 0.2.0, so its snapshots would stay behind: "
                     "restart it first, or migrate it with --no-snapshots");
}

bool cluster_snapshots_need_copy(const struct machine_config *config, unsigned new_disks)
{
    for (unsigned i = 0; i < config->disk_count; i++)
        if (!config->disks[i].read_only && config->disks[i].path[0] == '/')
            return new_disks & 1u << i;
    return false;
}

void cluster_snapshots_receive(int socket, const struct machine_config *config, const char *removed)
{
    struct place place;
    json_auto_t *ids = json_array();
    char *end;
    for (json_int_t id; (id = strtoll(removed, &end, 10)) > 0; removed = end)
        json_array_append_new(ids, json_integer(id));
    if (place_find(&place, config, config->name, NULL) == 0)
        snapshot_receive_serve(socket, &place.home, config, UINT64_MAX, ids);
}

// ---- restoring ----

void cluster_restore_format(const char *snapshot, uint64_t epoch, char *out, size_t size)
{
    snprintf(out, size, "%s@%" PRIu64, snapshot, epoch);
}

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

static int restore_replace(const struct place *place, int job, const char *name, uint64_t epoch,
                           struct error *err)
{
    struct snapshot_restore restore;
    int r = snapshot_restore_begin(&restore, &place->home, name, err);
    if (!r)
        r = restore_check_start(place->home.config, false, err);
    if (!r)
        r = snapshot_restore_claim(&restore, err);
    if (!r) // the locks keep the machine from starting until the files are replaced
        r = snapshot_has_run_since(&place->home, restore.record, epoch, err);
    // If this host was cut off from NFS for long, another host may have removed the copies.
    if (!r && (pwrite(job, "b", 1, 0) != 1 || fdatasync(job) != 0))
        r = error_set_errno(err, errno, "the lock of the snapshots may be lost");
    if (!r && json_object_set_new(restore.record, "epoch", json_integer((json_int_t)epoch)) != 0)
        r = error_set(err, ENOMEM, "out of memory");
    if (!r)
        r = snapshot_restore_commit(&restore, err);
    snapshot_restore_end(&restore);
    return r < 0 ? r : 0;
}

int cluster_restore_disks(const struct machine_config *config, const char *request,
                          struct error *err)
{
    char name[NAME_LIMIT + 1];
    struct place place;
    uint64_t epoch;
    if (!restore_parse(request, name, &epoch))
        return error_set(err, EINVAL, "'%s' names no snapshot", request);
    int job = place_find(&place, config, config->name, err);
    if (!job)
        job = job_begin(&place, "restoring", name, err);
    if (job < 0)
        return job;
    printf("copies the disks of the snapshot '%s'\n", name);
    fflush(stdout);
    return job_end(job, restore_replace(&place, job, name, epoch, err), err);
}

// Whether the memory of a snapshot fits the machine as it is now.
static bool restore_fits(const struct machine_config *then, const struct machine_config *now)
{
    bool fits = then->cpus == now->cpus && then->memory == now->memory &&
                then->disk_count == now->disk_count && then->net_count == now->net_count &&
                then->screen == now->screen;
    for (unsigned i = 0; fits && i < now->disk_count; i++)
        fits = then->disks[i].number == now->disks[i].number &&
               strcmp(basename(then->disks[i].path), basename(now->disks[i].path)) == 0;
    for (unsigned i = 0; fits && i < now->net_count; i++)
        fits = then->nets[i].number == now->nets[i].number;
    return fits;
}

int cluster_restore_before_start(const struct machine_config *config, const char *request,
                                 char state[PATH_MAX], struct error *err)
{
    char name[NAME_LIMIT + 1];
    struct machine_config then;
    struct place place;
    uint64_t epoch;
    *state = 0;
    if (place_find(&place, config, config->name, NULL))
        return 0;
    int r = snapshot_restore_finish(&place.home, err);
    if (r || !request || !restore_parse(request, name, &epoch))
        return r;
    if (machine_config_init(&then) != 0)
        return error_set(err, ENOMEM, "out of memory");
    json_auto_t *record = snapshot_read(&place.home, name, &then, err);
    r = record ? 0 : -err->code;
    // If an earlier start has claimed the disks, its guest may have changed them.
    if (json_is_true(json_object_get(record, "memory")) && restore_fits(&then, config) &&
        snapshot_has_run_since(&place.home, record, epoch, NULL) == 0)
        r = snapshot_file_path(&place.home, name, "state", state, err);
    machine_config_free(&then);
    return r;
}
