#include "host/backups/backup_restore.h"

#include <fcntl.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/confined_path.h"
#include "base/json_fields.h"
#include "devices/block/block_image.h"
#include "devices/block/block_nbd.h"
#include "host/disks/disk_files.h"
#include "host/disks/qcow2_contents.h"
#include "host/machines/host_path.h"
#include "host/machines/login.h"
#include "host/machines/removal_proof.h"
#include "host/machines/saved_command.h"
#include "host/machines/saved_machine.h"
#include "host/pools/pools.h"
#include "host/snapshots/disk_export.h"
#include "vmm/config/claimed_settings.h"
#include "vmm/config/guest_hardware.h"
#include "vmm/config/machine_offer.h"
#include "vmm/cpu/cpu_model.h"

struct restoring {
    struct backup *backup;
    struct backup_restore *restore;
    struct guest_hardware hardware; // without the disks that the backup has left out
    struct claimed_settings claims;
    struct machine_config config;
};

// ---- checks ----

static int restoring_read_hardware(const struct backup *backup, struct guest_hardware *hardware,
                                   struct error *err)
{
    if (!backup->record)
        return error_set(err, EINVAL,
                         "this is a backup of cluster state. Save it to a file with --output, then "
                         "use `ferry cluster restore`");
    if (guest_hardware_read(hardware, json_object_get(backup->record, "description"), ORIGIN_BACKUP,
                            err))
        return error_prefix(err, "invalid configuration in the backup");
    unsigned kept = 0;
    for (unsigned i = 0; i < hardware->disk_count; i++)
        if (!backup_find_omission(backup->record, DISK_ID(hardware->disks[i].number)))
            hardware->disks[kept++] = hardware->disks[i];
    hardware->disk_count = kept;
    return 0;
}

static int restoring_check_image(const struct backup *backup, const char *file, struct error *err)
{
    return backup_find_omission(backup->record, file) ? 0 : backup_check_file(backup, file, err);
}

static int restoring_check_files(const struct backup *backup, const struct guest_hardware *hardware,
                                 struct error *err)
{
    char file[BACKUP_FILE_SIZE];
    int r = hardware->has_kernel ? restoring_check_image(backup, "kernel", err) : 0;
    if (!r && hardware->has_initrd)
        r = restoring_check_image(backup, "initrd", err);
    for (unsigned i = 0; i < hardware->disk_count && !r; i++)
        r = backup_check_file(backup, backup_disk_file(hardware->disks[i].number, file), err);
    return r;
}

int backup_verify(struct backup *backup, struct error *err)
{
    auto_hardware struct guest_hardware hardware = {0};
    const char *file;
    const json_t *size;
    int r = backup->record ? restoring_read_hardware(backup, &hardware, err)
                           : backup_check_file(backup, "cluster.backup", err);
    if (!r)
        r = restoring_check_files(backup, &hardware, err);
    // All damage is looked for, so that the next backup replaces all of it.
    json_object_foreach (backup->files, file, size) {
        struct error why = {0};
        if (r && r != -EBADMSG)
            break;
        if (backup_extract(backup, file, -1, &why) == 0 || (r && why.code == EBADMSG))
            continue;
        *err = why;
        r = -why.code;
    }
    return r;
}

// ---- files ----

struct restoring_file {
    struct backup *backup;
    const char *name;
};

static int restoring_write(struct backup *backup, const char *name, const char *path,
                           struct error *err)
{
    auto_close int fd = disk_files_create_unnamed(path);
    int r = fd < 0 ? 0 : backup_extract(backup, name, fd, err);
    if (r)
        return r;
    r = fd < 0 ? fd : disk_files_link(fd, path);
    return r ? error_set_errno(err, -r, "cannot create '%s'", path) : 0;
}

static int restoring_export(void *opaque, int raw, struct error *err)
{
    const struct restoring_file *file = opaque;
    return backup_extract(file->backup, file->name, raw, err);
}

int backup_restore_to_file(struct backup *backup, const char *file, const char *path,
                           struct error *err)
{
    return disk_export_as(path, restoring_export, &(struct restoring_file){backup, file}, path,
                          err);
}

enum restoring_step { RESTORING_BEGUN, RESTORING_COMPLETE, RESTORING_FAILED };

// The inventory knows the file before it exists. So no machine starts from what a killed restore
// has left, and `ferry prune disks` deletes it.
static int restoring_record_step(const char *runtime_dir, const char *name,
                                 const struct disk_config *config, enum restoring_step step,
                                 struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    int r = saved_machine_inventory(
        runtime_dir, name, INVENTORY_LOCK | (step == RESTORING_FAILED ? INVENTORY_EVERYTHING : 0),
        &inventory, err);
    if (r)
        return r;
    struct inventory_machine *machine = inventory_find_machine(&inventory, name);
    struct inventory_disk *disk = machine ? inventory_add_file(machine, config->path, NULL) : NULL;
    if (!disk || (step == RESTORING_COMPLETE && access(config->path, F_OK) != 0))
        return error_set(err, ENOENT, "'%s' was removed by another command", config->path);
    disk->identity = config->identity;
    disk->made_by_ferry = true;
    disk->read_only = config->read_only;
    disk->is_missing = disk->is_forgotten = false;
    disk->state = step == RESTORING_COMPLETE ? DISK_STATE_CURRENT : DISK_STATE_INCOMPLETE;
    return step == RESTORING_FAILED ? inventory_delete(&inventory, machine, disk, true, err)
                                    : inventory_save(&inventory, machine, err);
}

// `number` is the disk's number in the backup.
static int restoring_write_disk(struct backup *backup, unsigned number, const char *runtime_dir,
                                const char *name, const struct disk_config *disk, struct error *err)
{
    char file[BACKUP_FILE_SIZE];
    int r = restoring_record_step(runtime_dir, name, disk, RESTORING_BEGUN, err);
    if (!r)
        r = restoring_write(backup, backup_disk_file(number, file), disk->path, err);
    return r ? r : restoring_record_step(runtime_dir, name, disk, RESTORING_COMPLETE, err);
}

// Returns the identity that the backup claims for a disk. It is unset if there is none.
static struct disk_identity restoring_read_identity(const struct backup *backup, unsigned number)
{
    auto_offer struct machine_offer then = {0};
    struct disk_identity identity = {0};
    if (machine_offer_read(&then, json_object_get(backup->record, "description"), ORIGIN_BACKUP,
                           &(struct error){0}) != 0)
        return identity;
    for (unsigned i = 0; i < then.hardware.disk_count; i++) {
        if (then.hardware.disks[i].number != number)
            continue;
        identity = then.disks[i].identity;
        identity.needs_consent |= !then.hardware.disks[i].read_only &&
                                  !inventory_is_disk_path(then.disks[i].path.unchecked ?: "");
    }
    return identity;
}

// A restored disk is always a new one. With the identity of the original, it could replace a newer
// copy of that disk on another host.
static int restoring_add_disk(struct machine_config *config, const struct guest_disk *disk,
                              const char *path, struct error *err)
{
    struct disk_config restored = {.path = (char *)path, .is_raw = true};
    guest_disk_apply(disk, &restored);
    int r = machine_config_append_disk(config, &restored, restored.number, err);
    return r ? r : disk_identity_create(&config->disks[config->disk_count - 1].identity, err);
}

// ---- identity ----

// Returns -EEXIST if this host has a machine with the UUID.
static int restoring_check_unique(const struct restoring *s, struct error *err)
{
    auto_config struct machine_config original = {0};
    int r = saved_machine_find_copy(s->restore->runtime_dir, &s->config.uuid, "", &original, err);
    if (r <= 0)
        return r;
    return error_set(err, EEXIST,
                     "the original machine still exists on this host as '%s'. Omit --declare-dead "
                     "to restore a copy, or remove the original first: ferry rm %s",
                     original.name, original.name);
}

static int restoring_choose_identity(struct restoring *s, struct error *err)
{
    struct backup_restore *restore = s->restore;
    const json_t *newest = backup_choose(s->backup->list, NULL, NULL);
    struct backup_removal removal;
    struct error why = {0};
    uuid_parse(json_field_text(s->backup->summary, "uuid"), &s->config.uuid);
    removal.time_ns = removal_proof_find(restore->runtime_dir, &s->config.uuid, &removal.lineage);
    int r = restoring_check_unique(s, &why);
    if (r && restore->is_original_dead) {
        *err = why;
        return r;
    }
    restore->keeps_identity =
        !r && !restore->is_trial &&
        (restore->is_original_dead || backup_original_is_gone(newest, &removal));
    if (restore->keeps_identity) {
        struct machine_lineage known = claimed_settings_lineage(&s->claims);
        if (machine_lineage_compare(&removal.lineage, &known) > 0)
            known = removal.lineage;
        s->config.lineage =
            backup_next_lineage(newest, &known, clock_realtime_ns() / NSEC_PER_MSEC);
        return 0;
    }
    if (!restore->is_trial)
        backup_observer_note(
            &s->backup->observer,
            "restoring '%s' as a copy with a new UUID and MAC addresses because %s", restore->name,
            r ? "the original still exists"
              : "the original may still be running elsewhere. If it's permanently lost, restore "
                "with --declare-dead");
    return uuid_generate_random(&s->config.uuid) ? error_set(err, EIO, "getrandom() failed") : 0;
}

// ---- the configuration ----

// `asked` is the user's choice for the NIC, or NULL.
static int restoring_add_nic(struct restoring *s, const struct guest_nic *seen,
                             const struct net_config *asked, struct error *err)
{
    struct guest_nic nic = *seen;
    if (!s->restore->keeps_identity)
        memset(nic.mac, 0, sizeof(nic.mac));
    int r = claimed_settings_add_nic(&s->claims, &nic, asked,
                                     s->restore->accepts_settings ? NIC_GETS_ALL : NIC_GETS_NOTHING,
                                     &s->config, err);
    if (!r && !asked && !s->restore->keeps_identity)
        machine_config_forget_addresses(&s->config.nets[s->config.net_count - 1]);
    return r;
}

static int restoring_describe_nics(struct restoring *s, struct error *err)
{
    const struct backup_restore *restore = s->restore;
    auto_config struct machine_config asked = {0};
    int r = 0;
    for (unsigned i = 0; i < restore->net_count && !r; i++)
        r = machine_config_add_net(&asked, restore->nets[i], err);
    if (r)
        return r;
    const bool wants_none = asked.net_count == 1 && !machine_config_nic_count(&asked);
    if (restore->is_trial || wants_none || (!asked.net_count && s->hardware.has_net_none)) {
        s->claims.settled_nics = UINT32_MAX;
        return machine_config_add_net(&s->config, "none", err);
    }
    for (unsigned i = 0; i < s->hardware.nic_count && !r; i++)
        r = restoring_add_nic(s, &s->hardware.nics[i], i < asked.net_count ? &asked.nets[i] : NULL,
                              err);
    for (unsigned i = s->hardware.nic_count; i < asked.net_count && !r; i++)
        r = machine_config_append_net(&s->config, &asked.nets[i], DEVICE_NUMBER_ANY, err);
    // Addresses that depend on the name could be those of the original.
    return r ? r : machine_config_add_macs(&s->config, err);
}

static bool restoring_is_seed(const struct restoring *s, const struct guest_disk *disk)
{
    const json_t *seed = json_object_get(s->backup->record, "seed");
    return disk->read_only && json_is_integer(seed) && json_integer_value(seed) == disk->number;
}

static int restoring_name_file(const struct restoring *s, const char *file, char **member,
                               struct error *err)
{
    char path[PATH_MAX];
    int r = saved_machine_path(s->restore->runtime_dir, s->restore->name, file, path, err);
    return r ? r : machine_config_set_text(member, path, err);
}

// Other machines and hosts may use the user's directory, so the name there has a random part.
static int restoring_name_disk(const struct restoring *s, const struct guest_disk *disk,
                               char **path, struct error *err)
{
    char file[PATH_MAX], directory[PATH_MAX], root[PATH_MAX];
    uint32_t number;
    if (restoring_is_seed(s, disk))
        return restoring_name_file(s, "seed.iso", path, err);
    if (!s->restore->disk_dir) {
        snprintf(file, sizeof(file), "disk%.0u", disk->number);
        return restoring_name_file(s, file, path, err);
    }
    if (host_path_resolve(s->restore->disk_dir, NULL, directory, err) != 0)
        return error_prefix(err, "--disk-dir");
    if (access(directory, W_OK | X_OK) != 0)
        return error_set_errno(err, errno, "cannot use --disk-dir '%s'", s->restore->disk_dir);
    if (random_bytes(&number, sizeof(number)))
        return error_set(err, EIO, "getrandom() failed");
    if (snprintf(file, sizeof(file), "%s/%s-disk%u-%08x.raw", directory, s->restore->name,
                 disk->number, number) >= (int)sizeof(file))
        return error_set(err, ENAMETOOLONG, "the --disk-dir path is too long");
    if (saved_machine_root(s->restore->runtime_dir, root, err) != 0 ||
        inventory_check_mounted(root, file, err) != 0 || pool_check_mounted(file, err) != 0)
        return -err->code;
    return machine_config_set_text(path, file, err);
}

static int restoring_describe(struct restoring *s, struct error *err)
{
    const struct guest_hardware *hardware = &s->hardware;
    struct machine_config *config = &s->config;
    snprintf(config->name, sizeof(config->name), "%s", s->restore->name);
    int r = guest_hardware_apply(hardware, CONFIG_GUEST_SETTINGS, config, err);
    if (!r && !s->restore->is_trial)
        r = claimed_settings_apply(&s->claims, s->restore->accepts_settings ? CLAIMS_ON_HOST : 0,
                                   config, err);
    else if (!r && cpu_model_is_nested(config->cpu_model))
        r = cpu_model_set_nested(&config->cpu_model, false, err);
    if (!r && hardware->has_kernel)
        r = restoring_name_file(s, "kernel", &config->kernel, err);
    if (!r && hardware->has_initrd)
        r = restoring_name_file(s, "initrd", &config->initrd, err);
    if (!r && hardware->firmware == FIRMWARE_UEFI)
        r = restoring_name_file(s, "uefi-variables", &config->firmware_vars, err);
    for (unsigned i = 0; i < hardware->disk_count && !r; i++) {
        const struct guest_disk *disk = &hardware->disks[i];
        auto_free char *path = NULL;
        r = restoring_name_disk(s, disk, &path, err);
        if (!r)
            r = restoring_add_disk(config, disk, path, err);
        if (!r)
            claimed_settings_apply_disk(&s->claims, &config->disks[i]);
        // The original may be gone. Then this is the only copy of a user's file.
        if (!r && !s->restore->is_trial)
            config->disks[i].identity.needs_consent =
                restoring_read_identity(s->backup, disk->number).needs_consent;
    }
    machine_config_trim_boot(config);
    if (!r)
        r = restoring_describe_nics(s, err);
    if (!r)
        r = host_path_resolve_machine(config, NULL, err);
    return r ? r : machine_config_check(config, err);
}

// A copy gets new SSH keys, in a new seed at the place of the original's.
static int restoring_renew_seed(struct restoring *s, const char *seed, const char *directory,
                                struct error *err)
{
    const char *user = json_field_text(json_object_get(s->backup->record, "login"), "user");
    struct login_options options = {
        .user = seed_user_is_valid(user) ? user : NULL, .is_of_clone = true, .original_seed = seed};
    struct machine_config *config = &s->config;
    // The seed is added as a further disk, so the call gets a configuration without disks.
    const unsigned count = config->disk_count;
    const struct disk_config first = config->disks[0];
    config->disk_count = 0;
    int r = login_create(config, directory, &options, err);
    if (config->disk_count)
        free(config->disks[0].path);
    config->disks[0] = first;
    config->disk_count = count;
    login_keys_free(&options.keys);
    return r;
}

// The new place of a disk may not support direct I/O.
static void restoring_check_cache(const struct restoring *s, struct disk_config *disk)
{
    if (disk->cache != BLOCK_CACHE_NONE)
        return;
    auto_close int fd = path_open(disk->path, O_RDONLY | O_DIRECT | O_CLOEXEC, 0);
    if (fd >= 0)
        return;
    disk->cache = BLOCK_CACHE_WRITEBACK;
    backup_observer_note(
        &s->backup->observer,
        "using cache=writeback for disk%u because its file system doesn't support direct I/O",
        disk->number);
}

static int restoring_write_files(struct restoring *s, struct error *err)
{
    const struct backup_restore *restore = s->restore;
    const json_t *login = json_object_get(s->backup->record, "login");
    const char *const paths[] = {s->config.kernel, s->config.initrd, s->config.firmware_vars};
    char directory[PATH_MAX];
    int r = saved_machine_path(restore->runtime_dir, restore->name, NULL, directory, err);
    for (size_t i = 0; i < sizeof(paths) / sizeof(paths[0]) && !r; i++)
        if (paths[i] && json_object_get(s->backup->files, basename(paths[i])))
            r = restoring_write(s->backup, basename(paths[i]), paths[i], err);
    for (unsigned i = 0; i < s->hardware.disk_count && !r; i++) {
        struct disk_config *disk = &s->config.disks[i];
        r = restoring_write_disk(s->backup, disk->number, restore->runtime_dir, restore->name, disk,
                                 err);
        if (!r && !restore->keeps_identity && restoring_is_seed(s, &s->hardware.disks[i])) {
            r = restoring_renew_seed(s, disk->path, directory, err);
            login = NULL;
        }
        if (!r)
            restoring_check_cache(s, disk);
    }
    if (!r && !restore->is_trial)
        r = saved_command_import(restore->runtime_dir, restore->name,
                                 json_object_get(s->backup->record, "command"), false, err);
    return r || !login ? r : login_import(&s->config, directory, login, 0, "", err);
}

// Two restores of one machine may run at the same time. Only the first to finish gets the identity.
static int restoring_save(struct restoring *s, struct error *err)
{
    const struct backup_restore *restore = s->restore;
    auto_inventory struct inventory inventory = {0};
    int r = saved_machine_inventory(restore->runtime_dir, restore->name, INVENTORY_LOCK, &inventory,
                                    err);
    if (!r)
        r = restoring_check_unique(s, err);
    if (!r && restore->keeps_identity) {
        r = removal_proof_void(restore->runtime_dir, &s->config.uuid, restore->name);
        if (!r)
            r = removal_proof_watch(restore->runtime_dir, &s->config);
        if (r)
            error_set_errno(err, -r, "cannot register the restored machine");
    }
    return r ? r : saved_machine_write(restore->runtime_dir, &s->config, err);
}

// Returns the locked migration record of a new data directory.
static int restoring_claim_name(const struct backup_restore *restore, struct error *err)
{
    const char *runtime_dir = restore->runtime_dir, *name = restore->name;
    struct runtime_dir dir;
    if (!name_is_free(name))
        return error_set(err, EINVAL,
                         "invalid machine name '%s'. Specify a different one with --name", name);
    int r = runtime_dir_open(&dir, runtime_dir, err);
    if (r)
        return r;
    const bool is_running = runtime_dir_may_run(&dir, name);
    runtime_dir_close(&dir);
    if (!is_running && !saved_machine_has_directory(runtime_dir, name)) {
        const int record = saved_migration_open(runtime_dir, name, true, err);
        if (record < 0 || !saved_machine_exists(runtime_dir, name))
            return record;
        close(record);
    }
    return error_set(err, EEXIST,
                     "machine '%s' already exists. Use a different --name, restore a single disk "
                     "(--disk disk0), or remove the machine first: ferry rm %s",
                     name, name);
}

static int restoring_create(struct restoring *s, struct error *err)
{
    const int record = restoring_claim_name(s->restore, err);
    if (record < 0)
        return record;
    int r = restoring_choose_identity(s, err);
    if (!r)
        r = restoring_describe(s, err);
    if (!r)
        r = restoring_write_files(s, err);
    if (!r)
        r = restoring_save(s, err);
    close(record);
    if (r)
        saved_machine_remove(s->restore->runtime_dir, s->restore->name, &(struct error){0});
    return r;
}

// Says how the machine differs from the original.
static void restoring_report(const struct restoring *s)
{
    const struct backup_observer *observer = &s->backup->observer;
    const char *name = s->restore->name;
    const json_t *omitted;
    char members[200];
    size_t i;
    json_array_foreach (json_object_get(s->backup->record, "omitted"), i, omitted) {
        if (strncmp(json_field_text(omitted, "what"), "share", strlen("share")) != 0)
            backup_observer_note(observer,
                                 "'%s' was restored without %.20s, which wasn't backed up because "
                                 "%.200s. Add it with `ferry set`",
                                 name, json_field_text(omitted, "what"),
                                 json_field_text(omitted, "reason"));
    }
    if (s->claims.faulty)
        backup_observer_note(observer, "ignoring unreadable settings in the backup: %s",
                             config_members_format(s->claims.faulty, members, sizeof(members)));
    auto_free char *options =
        s->restore->accepts_settings ? NULL : claimed_settings_format(&s->claims, CLAIMS_ON_HOST);
    if (options && *options)
        backup_observer_note(observer,
                             "host-specific settings weren't restored%s. If you trust the backup, "
                             "restore with --accept-settings, or run: ferry set %s %s",
                             s->claims.closed_nics ? ", so at least one NIC has no connectivity"
                                                   : "",
                             name, options);
}

int backup_restore_machine(struct backup *backup, struct backup_restore *restore, struct error *err)
{
    struct restoring s = {.backup = backup, .restore = restore};
    int r = machine_config_init(&s.config) ? error_set(err, ENOMEM, "out of memory")
                                           : restoring_read_hardware(backup, &s.hardware, err);
    if (!r)
        r = claimed_settings_read(&s.claims, json_object_get(backup->record, "description"), err);
    if (!r)
        r = restoring_check_files(backup, &s.hardware, err);
    if (!r)
        r = restoring_create(&s, err);
    if (!r && !restore->is_trial)
        restoring_report(&s);
    claimed_settings_free(&s.claims);
    guest_hardware_free(&s.hardware);
    machine_config_free(&s.config);
    return r;
}

// ---- one disk ----

// The disk keeps its position and its limits. `opaque` is the new disk.
static int restoring_exchange_disk(struct machine_config *config, void *opaque, struct error *err)
{
    const struct disk_config restored = *(const struct disk_config *)opaque;
    struct disk_config *disk = machine_config_find_disk(config, restored.number);
    if (!disk)
        return machine_config_append_disk(config, &restored, restored.number, err);
    if (strcmp(disk->path, restored.path) != 0) {
        disk->identity = restored.identity;
        disk->cache = restored.cache; // the data directory may not support direct I/O
        disk->reconnect_delay = restored.reconnect_delay;
        disk->no_links = false;
        disk_config_make_raw(disk);
    }
    disk->read_only = restored.read_only;
    disk->sector_size = restored.sector_size;
    strcpy(disk->serial, restored.serial);
    disk->size = 0;
    return machine_config_set_text(&disk->base, NULL, err)
               ?: machine_config_set_text(&disk->path, restored.path, err);
}

// Describes the backup's disk in `added`, with an unused path in the machine's directory.
static int restoring_describe_one(const struct backup *backup, unsigned number,
                                  const char *runtime_dir, const char *name,
                                  struct machine_config *added, struct error *err)
{
    auto_hardware struct guest_hardware hardware = {0};
    auto_inventory struct inventory inventory = {0};
    char file[BACKUP_FILE_SIZE], path[PATH_MAX];
    int r = restoring_read_hardware(backup, &hardware, err);
    if (!r)
        r = saved_machine_inventory(runtime_dir, name, 0, &inventory, err);
    for (unsigned attempt = 2; !r; attempt++) {
        snprintf(file, sizeof(file), "disk%u.%u", number, attempt);
        r = saved_machine_path(runtime_dir, name, file, path, err);
        if (!r && faccessat(AT_FDCWD, path, F_OK, AT_SYMLINK_NOFOLLOW) != 0 &&
            !inventory_find_file(inventory_find_machine(&inventory, name), path))
            break;
    }
    for (unsigned i = 0; i < hardware.disk_count && !r; i++)
        if (hardware.disks[i].number == number)
            return restoring_add_disk(added, &hardware.disks[i], path, err);
    return r ? r : error_set(err, ENOENT, "the backup doesn't contain disk%u", number);
}

// Returns the machine's migration record, whose lock keeps the machine stopped.
static int restoring_hold_machine(const char *runtime_dir, const char *name, struct error *err)
{
    if (!saved_machine_exists(runtime_dir, name))
        return error_set(err, ENOENT,
                         "machine '%s' not found. Restore the whole machine, or save the disk to a "
                         "file with --output",
                         name);
    const int record = saved_migration_open(runtime_dir, name, false, err);
    return record == -EBUSY
               ? error_set(err, EBUSY,
                           "machine '%s' is running or in use. Restore the disk to a file with "
                           "--output, or stop the machine first: ferry stop %s",
                           name, name)
               : record;
}

// The restore of one disk.
struct disk_restoring {
    struct backup *backup;
    unsigned number; // in the backup
    const char *runtime_dir, *name;
    struct disk_config *spare; // the backup's disk, at an unused path of the machine's directory
    const struct disk_config *now; // the disk that it replaces, or NULL
};

static void restoring_drop_file(const struct disk_restoring *s, const struct disk_config *disk)
{
    restoring_record_step(s->runtime_dir, s->name, disk, RESTORING_FAILED, &(struct error){0});
}

static int restoring_attach(const struct disk_restoring *s, struct disk_config *disk,
                            struct error *err)
{
    auto_config struct machine_config config = {0};
    return saved_machine_edit(s->runtime_dir, s->name, &config, restoring_exchange_disk, disk, err)
               ? error_prefix(err, "restored the disk to '%s' but couldn't attach it", disk->path)
               : 0;
}

static bool restoring_replaces_users_file(const struct disk_restoring *s)
{
    auto_inventory struct inventory inventory = {0};
    saved_machine_inventory(s->runtime_dir, s->name, 0, &inventory, NULL);
    const struct inventory_disk *disk =
        s->now ? inventory_find_file(inventory_find_machine(&inventory, s->name), s->now->path)
               : NULL;
    return disk && !disk->read_only && (!disk->made_by_ferry || disk->identity.needs_consent);
}

static int restoring_to_spare(const struct disk_restoring *s, bool needs_consent, struct error *err)
{
    s->spare->identity.needs_consent = needs_consent;
    int r = restoring_write_disk(s->backup, s->number, s->runtime_dir, s->name, s->spare, err);
    if (r) {
        restoring_drop_file(s, s->spare);
        return r;
    }
    r = restoring_attach(s, s->spare, err);
    if (r)
        return r;
    backup_observer_note(&s->backup->observer,
                         "disk%u now uses '%s'. If it replaced a disk, that disk was detached with "
                         "its data intact (see `ferry disk ls`)",
                         s->spare->number, s->spare->path);
    return 0;
}

// Returns 0 if the backup can take the place of the user's file, or -errno with the reason.
static int restoring_check_in_place(const struct disk_restoring *s, struct error *err)
{
    const char *path = s->now->path;
    struct stat st;
    const bool exists = lstat(path, &st) == 0;
    if (block_nbd_is_address(path) || s->spare->read_only ||
        (exists && (stat(path, &st) != 0 || !S_ISREG(st.st_mode))))
        return error_set(err, EINVAL, "not a writable regular file");
    if ((!exists && pool_check_mounted(path, err) != 0) ||
        (s->now->is_qcow2 && qcow2_contents_check(s->now, err) != 0))
        return -err->code;
    auto_free char *target = disk_files_link_target(path) ?: strdup(path);
    auto_free char *directory =
        target ? strndup(target, (size_t)(basename(target) - target)) : NULL;
    if (!directory || access(directory, W_OK) != 0 || (exists && access(path, W_OK) != 0))
        return error_set_errno(err, errno, "cannot write to it");
    // The file may wait for another machine that has migrated away.
    struct machine_config writer = {.disks = {*s->now}, .disk_count = 1};
    char root[PATH_MAX];
    snprintf(writer.name, sizeof(writer.name), "%s", s->name);
    return saved_machine_root(s->runtime_dir, root, err) ?: inventory_check_usable(root, &writer, false, err) ?: saved_machine_check_file(s->runtime_dir, s->name, path, err);
}

// The former contents of the user's file become a detached disk.
static int restoring_keep_former(const struct disk_restoring *s, struct error *err)
{
    int r = restoring_record_step(s->runtime_dir, s->name, s->spare, RESTORING_BEGUN, err)
                ?: disk_export_files(s->now, s->spare->path, err)
                ?: restoring_record_step(s->runtime_dir, s->name, s->spare, RESTORING_COMPLETE, err);
    if (r)
        restoring_drop_file(s, s->spare);
    return r;
}

// `restored` describes the disk, and has the path of its staged contents.
static int restoring_put_in_place(const struct disk_restoring *s, struct disk_config restored,
                                  const struct disk_stamp *kept, struct error *err)
{
    const char *path = s->now->path, *staged = restored.path;
    auto_config struct machine_config next = {0};
    auto_close int fd = path_open(path, O_RDWR | O_NONBLOCK | O_CLOEXEC, 0);
    int r = fd < 0 ? 0 : block_image_claim(fd, path, false, err);
    if (r)
        return r;
    if (disk_stamp_compare(kept, path) != DISK_UNCHANGED)
        return error_set(err, ESTALE, "'%s' was modified during the restore. Try again", path);
    restored.path = s->now->path;
    r = saved_machine_read(s->runtime_dir, s->name, &next, err);
    if (!r)
        r = restoring_exchange_disk(&next, &restored, err);
    if (!r)
        r = snapshot_restore_replace_disk(SNAPSHOTS_OF(s->runtime_dir, s->name), path, staged,
                                          &next, err);
    if (!r) // a former overlay's map now only says that the disk is whole
        disk_files_delete_map(path);
    return r;
}

// Replaces the raw file `staged` by a copy of the user's qcow2 file that has the same contents.
static int restoring_stage_qcow2(const struct disk_config *disk, const char *staged,
                                 struct error *err)
{
    struct block_reader contents = {0};
    int r = block_reader_add(&contents, path_open(staged, O_RDONLY | O_NOFOLLOW | O_CLOEXEC, 0), -1,
                             staged, err);
    disk_files_delete_staged(staged);
    if (!r)
        r = qcow2_contents_prepare(disk, staged, contents.size, false, err);
    if (!r)
        r = qcow2_contents_write(disk, staged, &contents, err);
    block_reader_close(&contents);
    return r;
}

// The disk keeps its identity, and so its snapshots. `kept` is the stamp of the former contents.
static int restoring_to_users_file(const struct disk_restoring *s, const struct disk_stamp *kept,
                                   struct error *err)
{
    char staged[PATH_MAX], file[BACKUP_FILE_SIZE];
    struct disk_config restored = *s->spare;
    restored.path = (char *)inventory_staging_path(s->now->path, &restored.identity, staged);
    restoring_drop_file(s, &restored); // left by a restore that was killed
    int r = restoring_record_step(s->runtime_dir, s->name, &restored, RESTORING_BEGUN, err);
    if (!r)
        r = restoring_write(s->backup, backup_disk_file(s->number, file), staged, err);
    if (!r && s->now->is_qcow2)
        r = restoring_stage_qcow2(s->now, staged, err);
    if (!r)
        r = restoring_put_in_place(s, restored, kept, err);
    restoring_drop_file(s, &restored);
    // The copy is needless if the file is as it was, and no committed restore is left to change it.
    if (r && kept->size &&
        snapshot_restore_finish(SNAPSHOTS_OF(s->runtime_dir, s->name), &(struct error){0}) == 0 &&
        disk_stamp_compare(kept, s->now->path) == DISK_UNCHANGED)
        restoring_drop_file(s, s->spare);
    restored.path = s->now->path;
    if (r)
        return r;
    saved_machine_note_file(s->runtime_dir, s->name, restored.path);
    if (kept->size)
        backup_observer_note(&s->backup->observer,
                             "restored disk%u to '%s'. Its previous contents were kept as detached "
                             "disk '%s' (see `ferry disk ls`)",
                             restored.number, restored.path, s->spare->path);
    else
        backup_observer_note(&s->backup->observer, "restored disk%u to '%s'", restored.number,
                             restored.path);
    return 0;
}

int backup_restore_disk(struct backup *backup, unsigned number, const char *runtime_dir,
                        const char *name, struct error *err)
{
    auto_config struct machine_config added = {0}, config = {0};
    struct error why = {0};
    if (machine_config_init(&added))
        return error_set(err, ENOMEM, "out of memory");
    auto_close int record = restoring_hold_machine(runtime_dir, name, err);
    int r = record < 0 ? record : machine_location_require(runtime_dir, name, NEED_CHANGE, err);
    if (!r)
        r = snapshot_restore_finish(SNAPSHOTS_OF(runtime_dir, name), err)
                ?: saved_machine_read(runtime_dir, name, &config, err);
    if (r)
        return r;
    r = restoring_describe_one(backup, number, runtime_dir, name, &added, err);
    if (r)
        return r;
    // A disk that was detached and attached again may have another ID than in the backup.
    const struct disk_identity identity = restoring_read_identity(backup, number);
    const struct disk_config *same = machine_config_find_identity(&config, &identity);
    const struct disk_restoring s = {.backup = backup,
                                     .number = number,
                                     .runtime_dir = runtime_dir,
                                     .name = name,
                                     .spare = &added.disks[0],
                                     .now = same ?: machine_config_find_disk(&config, number)};
    if (same && same->number != number) {
        backup_observer_note(&backup->observer, "disk%u in the backup is now disk%u on the machine",
                             number, same->number);
        s.spare->number = same->number;
    }
    if (!restoring_replaces_users_file(&s))
        return restoring_to_spare(&s, !s.now && identity.needs_consent, err);
    if (!same && disk_identity_is_set(&identity)) {
        backup_observer_note(&backup->observer,
                             "not overwriting '%s': it isn't the disk that was backed up",
                             s.now->path);
        return restoring_to_spare(&s, true, err);
    }
    const struct disk_stamp stamp = disk_stamp_read(s.now->path);
    if (restoring_check_in_place(&s, &why) == 0 &&
        (!stamp.size || restoring_keep_former(&s, &why) == 0))
        return restoring_to_users_file(&s, &stamp, err);
    backup_observer_note(&backup->observer, "not overwriting '%s': %s", s.now->path, why.message);
    return restoring_to_spare(&s, true, err);
}
