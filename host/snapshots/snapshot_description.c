#include "host/snapshots/snapshot_description.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/directory_names.h"
#include "devices/block/block_image.h"
#include "host/machines/machine_client.h"
#include "host/machines/machine_files.h"
#include "host/machines/machine_options.h"
#include "host/machines/restore_check.h"
#include "host/machines/saved_machine.h"
#include "host/snapshots/snapshot_seal.h"
#include "host/snapshots/snapshots_internal.h"
#include "migrate/snapshot/snapshot.h"
#include "vmm/machine_migration.h"

static const struct disk_config *describe_disk_at(const struct machine_config *config,
                                                  const char *path)
{
    for (unsigned i = 0; i < config->disk_count; i++)
        if (strcmp(config->disks[i].path, path) == 0)
            return &config->disks[i];
    return NULL;
}

static const struct disk_config *describe_disk_numbered(const struct machine_config *config,
                                                        unsigned number)
{
    for (unsigned i = 0; i < config->disk_count; i++)
        if (config->disks[i].number == number)
            return &config->disks[i];
    return NULL;
}

int snapshot_describe_disk(struct machine_config *config, const struct disk_config *disk,
                           unsigned number, struct error *err)
{
    if (config->disk_count == MACHINE_DISKS_LIMIT)
        return error_set(err, E2BIG, "the machine would have more than %d disks",
                         MACHINE_DISKS_LIMIT);
    struct disk_config *copy = &config->disks[config->disk_count++];
    *copy = *disk;
    copy->number = number;
    copy->slot = 0;
    copy->path = strdup(disk->path);
    copy->base = disk->base ? strdup(disk->base) : NULL;
    return !copy->path || (disk->base && !copy->base) ? error_set(err, ENOMEM, "out of memory") : 0;
}

// ---- a running machine ----

static bool describe_is_open(pid_t process, const char *path, bool for_writing)
{
    char directory[32];
    struct stat wanted, st;
    snprintf(directory, sizeof(directory), "/proc/%d/fd", (int)process);
    auto_close int dir = open(directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    auto_free char **names = dir < 0 || stat(path, &wanted) != 0 ? NULL : directory_names(dir, ".");
    for (char **name = names; name && *name; name++)
        if (fstatat(dir, *name, &st, 0) == 0 && st.st_dev == wanted.st_dev &&
            st.st_ino == wanted.st_ino && fstatat(dir, *name, &st, AT_SYMLINK_NOFOLLOW) == 0 &&
            st.st_mode & (for_writing ? S_IWUSR : S_IRUSR))
            return true;
    return false;
}

// Replaces what the machine has said about a disk by what the host knows.
static int describe_confirm_disk(struct disk_config *disk, const struct machine_config *saved,
                                 pid_t process, struct error *err)
{
    const struct disk_config *own = describe_disk_at(saved, disk->path);
    if (own && own->read_only == disk->read_only) {
        disk->identity = own->identity;
        free(disk->base);
        disk->base = NULL;
        return own->base ? machine_option_set_text(&disk->base, own->base, err) : 0;
    }
    if (!describe_is_open(process, disk->path, !disk->read_only) ||
        (disk->base && !describe_is_open(process, disk->base, false)))
        return error_set(err, EPERM,
                         "'%s' reports a disk%u that is neither in its description nor among its "
                         "open files: add the disk with `ferry set`, or unplug it",
                         saved->name, disk->number);
    // With the UUID of another disk, a restore would overwrite that one.
    for (unsigned i = 0; i < saved->disk_count; i++)
        if (disk_identity_same_disk(&disk->identity, &saved->disks[i].identity))
            disk->identity = (struct disk_identity){0};
    return 0;
}

int snapshot_describe_running(struct machine_config *config, struct control_client *client,
                              struct error *err)
{
    json_auto_t *answer = NULL;
    auto_config struct machine_config running;
    if (machine_config_init(&running) != 0)
        return error_set(err, ENOMEM, "out of memory");
    int r = control_client_call(client, "inspect", NULL, NULL, 0, ACCESS_TIMEOUT_MS, &answer, err);
    if (!r)
        r = machine_config_from_json(&running, answer, err);
    for (unsigned i = 0; i < running.disk_count && !r; i++)
        r = describe_confirm_disk(&running.disks[i], config, control_client_peer_pid(client), err);
    while (!r && config->disk_count)
        machine_config_remove_disk(config, 0);
    for (unsigned i = 0; i < running.disk_count && !r; i++)
        r = snapshot_describe_disk(config, &running.disks[i], running.disks[i].number, err);
    memcpy(config->boot, running.boot, sizeof(config->boot));
    config->boot_count = running.boot_count;
    return r;
}

// ---- the disks after a restore ----

// Whether the inventory confirms that the machine has had this file.
static bool describe_was_attached(const struct snapshot_home *home, const struct disk_config *then)
{
    auto_inventory struct inventory inventory = {0};
    if (home->config || then->base ||
        saved_machine_inventory(home->runtime_dir, home->machine, 0, &inventory, NULL) != 0)
        return false;
    const struct inventory_disk *disk =
        inventory_find_file(inventory_find_machine(&inventory, home->machine), then->path);
    return disk && disk->read_only && strcmp(disk->path, then->path) == 0;
}

// Returns NULL if the disk is gone. The caller checks its contents.
static const struct disk_config *describe_find_read_only(const struct snapshot_source *source,
                                                         const struct disk_config *then)
{
    const struct disk_config *now = snapshot_source_find_disk(source, then);
    if (!now)
        now = describe_disk_at(&source->present, then->path);
    if (now || access(then->path, R_OK) != 0)
        return now;
    return source->has_own_paths || describe_was_attached(&source->home, then) ? then : NULL;
}

// The file of a disk that the machine has given up may have other uses by now. So the snapshot's
// contents become a new disk.
static int describe_new_disk(const struct snapshot_source *source, struct disk_config *disk,
                             json_t *notes, struct error *err)
{
    char file[32], path[PATH_MAX];
    int r;
    unsigned attempt = 1;
    do {
        snprintf(file, sizeof(file), "disk%u.%u", disk->number, ++attempt);
        r = snapshots_path(&source->home, file, path, err);
    } while (!r && (faccessat(AT_FDCWD, path, F_OK, AT_SYMLINK_NOFOLLOW) == 0 ||
                    describe_disk_at(&source->present, path)));
    if (r)
        return r;
    json_array_append_new(notes,
                          json_sprintf("'%s' is no longer a writable disk of the machine, and is "
                                       "left alone: disk%u is restored to '%s'",
                                       disk->path, disk->number, path));
    free(disk->base);
    disk->base = NULL;
    disk->cache = BLOCK_CACHE_WRITEBACK; // the data directory may lack direct I/O
    r = disk_identity_create(&disk->identity, err);
    return r ? r : machine_option_set_text(&disk->path, path, err);
}

static int describe_writable_disk(struct restore_plan *plan, const struct snapshot_source *source,
                                  const struct disk_config *then, json_t *notes, struct error *err)
{
    const struct disk_config *now = snapshot_source_find_disk(source, then);
    bool is_kept = now && !now->read_only;
    unsigned index = plan->config.disk_count;
    int r = snapshot_describe_disk(&plan->config, is_kept ? now : then, then->number, err);
    if (r)
        return r;
    plan->from[index] = then;
    return is_kept ? 0 : describe_new_disk(source, &plan->config.disks[index], notes, err);
}

// Without memory, the machine keeps its other disks, unless the snapshot needs their IDs.
static int describe_disks_only(struct restore_plan *plan, const struct snapshot_source *source,
                               json_t *notes, struct error *err)
{
    struct machine_config *config = &plan->config;
    int r = 0;
    for (unsigned i = 0; i < source->then.disk_count && !r; i++) {
        const struct disk_config *then = &source->then.disks[i];
        const struct disk_config *now = snapshot_source_find_disk(source, then);
        if (!then->read_only)
            r = describe_writable_disk(plan, source, then, notes, err);
        else if (now)
            r = snapshot_describe_disk(config, now, then->number, err);
    }
    for (unsigned i = 0; i < source->present.disk_count && !r; i++) {
        const struct disk_config *now = &source->present.disks[i];
        const struct disk_config *kept = describe_disk_at(config, now->path);
        if (!kept && !describe_disk_numbered(config, now->number))
            r = snapshot_describe_disk(config, now, now->number, err);
        if (!r && (kept = describe_disk_at(config, now->path)))
            config->disks[kept - config->disks].slot = now->slot;
    }
    return r;
}

// ---- the hardware that the memory needs ----

static int describe_check_read_only(const struct snapshot_source *source,
                                    const struct snapshot_file *state, unsigned index,
                                    const struct disk_config *disk, struct error *err)
{
    struct block_files files;
    uint64_t size, changed_ns, size_then, changed_then_ns;
    int r = machine_files_open_disk(disk, true, &files, err);
    if (r)
        return r;
    int fd = files.fds[BLOCK_IN_IMAGE];
    snapshot_disk_fingerprint(state, index, &size_then, &changed_then_ns);
    if (machine_file_fingerprint(fd, &size, &changed_ns) != 0 || size != size_then ||
        (changed_ns != changed_then_ns &&
         !snapshot_seal_fits_read_only_disk(source->record, disk->number, fd)))
        r = error_set(err, ESTALE, "the read-only disk '%s' has changed", disk->path);
    block_files_close(&files);
    return r;
}

json_t *snapshot_describe_read_only(const struct snapshot_source *source,
                                    const struct disk_config *then)
{
    char path[PATH_MAX];
    struct snapshot_file *state;
    struct error ignored = {0};
    const struct disk_config *disk = describe_find_read_only(source, then);
    if (!disk || !disk->read_only ||
        snapshot_file_path(&source->home, source->name, "state", path, &ignored) ||
        snapshot_open(&state, path, &ignored))
        return NULL;
    const struct machine_config *config = snapshot_config(state);
    const struct disk_config *seen = describe_disk_numbered(config, then->number);
    bool fits = seen && describe_check_read_only(source, state, (unsigned)(seen - config->disks),
                                                 disk, &ignored) == 0;
    snapshot_close(state);
    return fits ? snapshot_seal_read_only_disk(disk->path, NULL) : NULL;
}

static int describe_seen_disk(struct restore_plan *plan, const struct snapshot_source *source,
                              struct snapshot_file *state, unsigned index, json_t *notes,
                              struct error *err)
{
    const struct disk_config *seen = &snapshot_config(state)->disks[index];
    const struct disk_config *then = describe_disk_numbered(&source->then, seen->number);
    if (!then || then->read_only != seen->read_only)
        return error_set(err, EBADMSG, "the snapshot's record lacks disk%u", seen->number);
    const struct disk_config *shared =
        then->read_only ? describe_find_read_only(source, then) : NULL;
    if (then->read_only && !shared)
        return error_set(err, ENOENT, "the read-only disk '%s' is gone", then->path);
    int r = shared ? snapshot_describe_disk(&plan->config, shared, seen->number, err)
                   : describe_writable_disk(plan, source, then, notes, err);
    if (r)
        return r;
    struct disk_config *disk = &plan->config.disks[index];
    disk->slot = seen->slot;
    disk->sector_size = seen->sector_size;
    disk->read_only = seen->read_only;
    disk->size = 0;
    return shared ? describe_check_read_only(source, state, index, disk, err) : 0;
}

// Returns the network with this number as a new object, or NULL.
static json_t *describe_find_net(const struct machine_config *config, unsigned number)
{
    for (unsigned i = 0; i < config->net_count; i++)
        if (config->nets[i].number == number && config->nets[i].kind != NET_NONE)
            return machine_config_net_json(config, i);
    return NULL;
}

static int describe_seen_net(struct machine_config *config, const struct snapshot_source *source,
                             const struct net_config *seen, struct error *err)
{
    if (seen->kind == NET_NONE)
        return machine_config_add_net(config, "none", err);
    json_auto_t *own = describe_find_net(&source->present, seen->number);
    if (!own && source->has_own_paths)
        own = describe_find_net(&source->then, seen->number);
    if (!own)
        return error_set(err, ENODEV,
                         "the machine's description lacks net%u (ferry set %s --net ...)",
                         seen->number, config->name);
    int r = machine_config_add_net_json(config, own, err);
    if (r)
        return r;
    struct net_config *net = &config->nets[config->net_count - 1];
    // The guest has negotiated the card's offloads and queues.
    if (net_has_tap(net) != net_has_tap(seen) || net->queues != seen->queues)
        return error_set(err, ENODEV, "net%u has another kind or number of queues now",
                         seen->number);
    net->slot = seen->slot;
    memcpy(net->mac, seen->mac, sizeof(net->mac));
    return 0;
}

// Takes the settings that name nothing on the host from `seen`.
static int describe_seen_settings(json_t *description, const struct snapshot_source *source,
                                  const struct machine_config *seen, struct error *err)
{
    static const char *const keys[] = {"append", "boot",    "oem_strings",    "cpus",
                                       "memory", "cpu",     "virtio_console", "guest_agent",
                                       "rng",    "balloon", "screen",         "debug_exit"};
    json_auto_t *settings = machine_config_to_json(seen);
    if (seen->firmware != source->present.firmware)
        return error_set(err, EINVAL, "the machine has other firmware now");
    if (seen->vsock.socket && !source->present.vsock.socket)
        return error_set(err, ENODEV, "the machine's description lacks the vsock device");
    for (size_t i = 0; i < sizeof(keys) / sizeof(keys[0]); i++) {
        json_object_del(description, keys[i]);
        json_object_set(description, keys[i], json_object_get(settings, keys[i]));
    }
    if (seen->vsock.socket)
        json_object_set_new(json_object_get(description, "vsock"), "cid",
                            json_integer(seen->vsock.cid));
    else
        json_object_del(description, "vsock");
    json_object_del(description, "shares"); // a machine with shared folders can't save its memory
    json_object_del(description, "nets");
    return 0;
}

static int describe_with_memory(struct restore_plan *plan, const struct snapshot_source *source,
                                json_t *description, json_t *notes, struct error *err)
{
    char path[PATH_MAX];
    struct snapshot_file *state;
    int r = snapshot_source_check_state(source, err);
    if (!r)
        r = snapshot_file_path(&source->home, source->name, "state", path, err);
    if (r || (r = snapshot_open(&state, path, err)))
        return r;
    const struct machine_config *seen = snapshot_config(state);
    r = describe_seen_settings(description, source, seen, err);
    if (!r)
        r = machine_config_from_json(&plan->config, description, err);
    for (unsigned i = 0; i < seen->disk_count && !r; i++)
        r = describe_seen_disk(plan, source, state, i, notes, err);
    for (unsigned i = 0; i < seen->net_count && !r; i++)
        r = describe_seen_net(&plan->config, source, &seen->nets[i], err);
    if (!r)
        r = restore_check_host(&plan->config, snapshot_cpuid(state),
                               source->home.is_running ? &source->present : NULL, err);
    snapshot_close(state);
    return r;
}

int snapshot_describe_restored(struct restore_plan *plan, const struct snapshot_source *source,
                               bool memory, json_t *notes, struct error *err)
{
    struct error why = {0};
    json_auto_t *description = machine_config_to_json(&source->present);
    json_object_del(description, "disks");
    if (machine_config_init(&plan->config) != 0 || !description)
        return error_set(err, ENOMEM, "out of memory");
    if (memory && describe_with_memory(plan, source, description, notes, &why))
        return error_set(err, why.code,
                         "the guest can't continue: %s. Nothing was changed. Repair that, or "
                         "restore with --disks-only",
                         why.message);
    int r = memory ? 0 : machine_config_from_json(&plan->config, description, err);
    if (!r && !memory)
        r = describe_disks_only(plan, source, notes, err);
    for (unsigned i = 0; i < source->present.disk_count && !r; i++)
        if (!describe_disk_at(&plan->config, source->present.disks[i].path))
            json_array_append_new(
                notes,
                json_sprintf("'%s' isn't part of the snapshot: it is detached, and keeps its data",
                             source->present.disks[i].path));
    return r ? r : machine_config_check(&plan->config, err);
}
