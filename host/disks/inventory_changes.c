// Changes to the inventory: starting machines, and attaching, detaching and deleting disks.
#include <fcntl.h>
#include <fnmatch.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/files/directory_names.h"
#include "devices/block/block_overlay.h"
#include "host/disks/disk_files.h"
#include "host/disks/inventory.h"
#include "host/images/image_store.h"
#include "vmm/disks/change_file.h"

// ---- starts ----

static int inventory_refuse_incomplete(const struct inventory_machine *machine, const char *path,
                                       struct error *err)
{
    return error_set(
        err, ESTALE,
        "disk '%s' is only a partial copy because machine '%s' didn't finish migrating to this "
        "host. Retry the migration. To discard the incomplete machine instead, run: ferry rm %s",
        path, machine->name, machine->name);
}

static int inventory_check_file(const struct inventory_machine *machine,
                                const struct disk_config *wanted, bool force, struct error *err)
{
    char name[INVENTORY_NAME_SIZE];
    const struct inventory_disk *disk = inventory_find_file(machine, wanted->path);
    if (!disk || disk->is_forgotten || disk->is_missing)
        return 0;
    if (disk->state == DISK_STATE_INCOMPLETE)
        return inventory_refuse_incomplete(machine, wanted->path, err);
    if (force || wanted->read_only || disk->read_only || disk->made_by_ferry ||
        disk->state == DISK_STATE_SHARED || disk->state == DISK_STATE_DETACHED)
        return 0;
    return error_set(err, EBUSY,
                     "'%s' %s an old copy left behind when machine '%s' migrated to another host. "
                     "To get the current data, migrate the machine back. To use this copy anyway, "
                     "remove it from ferry's records (the file itself is kept): ferry disk rm %s",
                     wanted->path, disk->state == DISK_STATE_UNKNOWN ? "may be" : "is",
                     machine->name, inventory_name_disk(machine, disk, name));
}

int inventory_check_usable(const char *root, const struct machine_config *config, bool force,
                           struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    char own[PATH_MAX];
    bool has_others = false;
    // Most machines only use disks in their own directory. Other machines needn't be read then.
    snprintf(own, sizeof(own), "%s/%s/", root, config->name);
    for (unsigned i = 0; i < config->disk_count; i++)
        has_others |= strncmp(config->disks[i].path, own, strlen(own)) != 0;
    int r = has_others ? inventory_open(&inventory, root, NULL, INVENTORY_AWAY, err) : 0;
    for (unsigned i = 0; i < config->disk_count && has_others && !r; i++)
        r = inventory_check_mounted(root, config->disks[i].path, err);
    if (!r && has_others && !force && config->name[0])
        r = inventory_check_storages(root, config->name, config, err);
    for (size_t m = 0; m < inventory.machine_count; m++) {
        const struct inventory_machine *machine = &inventory.machines[m];
        for (unsigned i = 0; i < config->disk_count && !r; i++)
            r = inventory_check_file(machine, &config->disks[i],
                                     force || strcmp(machine->name, config->name) == 0, err);
    }
    return r;
}

// Renames a complete copy to its final path, if a crash at the end of a migration has prevented
// that.
static int inventory_finish_return(const struct inventory_disk *disk, struct error *err)
{
    char staged[PATH_MAX];
    if (access(inventory_staging_path(disk->path, &disk->identity, staged), F_OK) != 0)
        return disk->is_missing
                   ? error_set_errno(err, ENOENT, "cannot access disk '%s'", disk->path)
                   : 0;
    if (!disk->is_missing && disk_stamp_compare(&disk->stamp, disk->path) != DISK_UNCHANGED)
        return error_set(err, ESTALE,
                         "migrated copy '%s' can't replace '%s', which may have been modified "
                         "since the migration. Move the old file aside",
                         staged, disk->path);
    return disk_files_replace(staged, disk->path, disk->base, err);
}

int inventory_take_back(const char *root, const struct machine_config *config, struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    int r = inventory_open(&inventory, root, config->name, INVENTORY_LOCK, err);
    struct inventory_machine *machine = inventory_find_machine(&inventory, config->name);
    if (r || !machine)
        return r;
    for (unsigned i = 0; i < config->disk_count; i++) {
        struct inventory_disk *disk = inventory_find_file(machine, config->disks[i].path);
        if (!disk)
            continue;
        disk->identity = config->disks[i].identity;
        disk->state = DISK_STATE_CURRENT;
        disk->is_forgotten = disk->is_outdated = false;
    }
    return inventory_save(&inventory, machine, err);
}

int inventory_take(const char *root, struct machine_config *config, struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    int r = config->disk_count ? inventory_open(&inventory, root, config->name, 0, err) : 0;
    const struct inventory_machine *machine = inventory_find_machine(&inventory, config->name);
    for (unsigned i = 0; machine && i < config->disk_count && !r; i++) {
        const struct inventory_disk *disk = inventory_find_file(machine, config->disks[i].path);
        if (!disk)
            continue;
        if (disk->state == DISK_STATE_INCOMPLETE)
            return inventory_refuse_incomplete(machine, disk->path, err);
        config->disks[i].identity = disk->identity;
        if (migration_record_is_here(machine->migration))
            continue;
        r = inventory_finish_return(disk, err);
        if (!r && disk_identity_is_set(&disk->identity)) // it diverges from the other host's copy
            r = disk_identity_advance(&config->disks[i].identity, 0, err);
    }
    return r;
}

// ---- disks come and go ----

bool inventory_may_be_replaced(const struct inventory_disk *disk)
{
    return disk->number < 0 && disk->state == DISK_STATE_DETACHED && !disk->made_by_ferry &&
           disk_stamp_compare(&disk->stamp, disk->path) != DISK_UNCHANGED;
}

static bool inventory_keeps_identity(const struct inventory_disk *disk)
{
    if (!disk || disk->is_forgotten || disk->is_missing || !disk_identity_is_set(&disk->identity))
        return false;
    return disk->number >= 0 ||
           (disk->state == DISK_STATE_DETACHED && !inventory_may_be_replaced(disk));
}

static int inventory_admit_disk(const struct inventory_machine *machine, struct disk_config *disk,
                                struct error *err)
{
    const struct inventory_disk *known = inventory_find_file(machine, disk->path);
    const bool is_same = inventory_keeps_identity(known);
    if (!disk->base && !disk_config_is_served(disk) &&
        block_overlay_find_kind(disk->path, NULL) == BLOCK_OVERLAY_NEEDED) {
        // The map decides whether this is still the right base.
        int r = known && known->base ? machine_config_set_text(&disk->base, known->base, err)
                                     : block_overlay_refuse_alone(disk->path, err);
        if (r)
            return r;
    }
    if (disk_identity_is_set(&disk->identity))
        return 0;
    if (!is_same)
        return disk_identity_create(&disk->identity, err);
    disk->identity = known->identity;
    if (!disk->slot && known->number < 0)
        disk->slot = known->slot;
    return 0;
}

// Fails if `path` is a copy that its machine left behind, and then returned without.
static int inventory_check_not_left_behind(const char *root, const char *owner, const char *path,
                                           struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    char name[INVENTORY_NAME_SIZE];
    const int r = inventory_open(&inventory, root, owner, 0, err);
    const struct inventory_machine *machine = inventory_find_machine(&inventory, owner);
    const struct inventory_disk *disk = inventory_find_file(machine, path);
    if (r || !disk || disk->is_forgotten || !migration_record_is_here(machine->migration) ||
        (disk->state != DISK_STATE_OLD && !disk->is_touched))
        return r;
    return error_set(err, EBUSY,
                     "'%s' is an old copy left over from migrating machine '%s'. Append ',ro' to "
                     "attach it read-only. To write to it, first %s it: ferry disk %s %s%s",
                     path, owner, disk->made_by_ferry ? "export" : "unregister",
                     disk->made_by_ferry ? "export" : "rm",
                     inventory_name_disk(machine, disk, name),
                     disk->made_by_ferry ? " NEW-FILE" : " (the file is kept)");
}

static int inventory_check_not_old(const char *root, const char *name,
                                   const struct disk_config *disk, struct error *err)
{
    auto_inventory struct inventory paths = {0};
    if (disk->read_only || disk_identity_is_set(&disk->identity) || access(disk->path, F_OK) != 0)
        return 0;
    // Only examine the files of possible owners, because other machines' storage may hang.
    int r = inventory_open(&paths, root, NULL, INVENTORY_EVERYTHING | INVENTORY_ONLY_PATHS, err);
    for (size_t i = 0; i < paths.machine_count && !r; i++) {
        const struct inventory_machine *machine = &paths.machines[i];
        if (strcmp(machine->name, name) == 0 || inventory_find_file(machine, disk->path))
            r = inventory_check_not_left_behind(root, machine->name, disk->path, err);
    }
    return r;
}

int inventory_admit(const char *root, struct machine_config *config, unsigned flags,
                    struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    int r = config->disk_count ? inventory_open(&inventory, root, config->name, 0, err) : 0;
    const struct inventory_machine *machine = inventory_find_machine(&inventory, config->name);
    for (unsigned i = 0; i < config->disk_count && !(flags & ADMIT_FORCE) && !r; i++)
        r = inventory_check_not_old(root, config->name, &config->disks[i], err);
    for (unsigned i = 0; i < config->disk_count && !r; i++)
        r = inventory_admit_disk(machine, &config->disks[i], err);
    if (r || flags & ADMIT_LATER)
        return r;
    return inventory_check_usable(root, config, flags & ADMIT_FORCE, err)
               ?: inventory_check_bases(root, config, err);
}

int inventory_find_former_number(const char *root, const char *name, const char *path)
{
    auto_inventory struct inventory inventory = {0};
    if (inventory_open(&inventory, root, name, 0, NULL) != 0)
        return -1;
    const struct inventory_disk *disk =
        inventory_find_file(inventory_find_machine(&inventory, name), path);
    return inventory_keeps_identity(disk) && disk->former_number <= MACHINE_DISKS_LIMIT
               ? (int)disk->former_number - 1
               : -1;
}

int inventory_attach(const char *root, const char *name, const struct machine_config *added,
                     struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    int r = added->disk_count ? inventory_open(&inventory, root, name, INVENTORY_LOCK, err) : 0;
    struct inventory_machine *machine = inventory_find_machine(&inventory, name);
    if (r || !machine)
        return r;
    for (unsigned i = 0; i < added->disk_count; i++) {
        const struct disk_config *config = &added->disks[i];
        struct inventory_disk *disk = inventory_add_disk(machine, config);
        if (!disk)
            return error_set(err, ENOMEM, "out of memory");
        disk->identity = config->identity;
        disk->state = DISK_STATE_CURRENT;
        disk->stamp = disk_stamp_read(disk->path);
        disk->file = inventory_read_file_id(disk->path);
        disk->is_forgotten = disk->is_outdated = false;
    }
    return inventory_save(&inventory, machine, err);
}

int inventory_note_move(const char *root, const char *name, const struct inventory_disk *disk,
                        const char *to, struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    int r = inventory_open(&inventory, root, name, INVENTORY_LOCK, err);
    struct inventory_machine *machine = inventory_find_machine(&inventory, name);
    if (r || !machine)
        return r;
    struct inventory_disk *old = inventory_find_file(machine, disk->path);
    if (old)
        old->is_forgotten = true;
    struct disk_config files = inventory_files_of(disk);
    files.path = (char *)to;
    files.read_only = disk->read_only;
    files.slot = disk->slot;
    struct inventory_disk *moved = inventory_add_disk(machine, &files);
    if (!moved || machine_config_set_text(&moved->path, to, err))
        return error_set(err, ENOMEM, "out of memory");
    moved->identity = disk->identity;
    moved->state = disk->state;
    moved->stamp = disk_stamp_read(to);
    moved->file = inventory_read_file_id(to);
    moved->made_by_ferry = disk->made_by_ferry;
    moved->former_number = disk->former_number;
    moved->is_forgotten = false;
    return inventory_save(&inventory, machine, err);
}

// Stamps the disks that `config` doesn't have. Returns whether there are such disks, or disks whose
// history differs in `config`, as in a snapshot's configuration.
static bool inventory_stamp_others(struct inventory_machine *machine,
                                   const struct machine_config *config)
{
    bool any = false;
    for (size_t i = 0; machine && i < machine->disk_count; i++) {
        struct inventory_disk *disk = &machine->disks[i];
        bool is_lost = disk->number >= 0;
        for (unsigned k = 0; k < config->disk_count && is_lost; k++) {
            is_lost = !inventory_is_same_file(disk->path, config->disks[k].path);
            any |= !is_lost && disk_identity_is_set(&disk->identity) &&
                   disk_identity_compare(&disk->identity, &config->disks[k].identity) != DISK_SAME;
        }
        if (is_lost && disk->state == DISK_STATE_CURRENT)
            disk->stamp = disk_stamp_read(disk->path);
        any |= is_lost;
    }
    return any;
}

int inventory_detach_others(const char *root, const struct machine_config *config,
                            struct error *err)
{
    auto_inventory struct inventory inventory = {0};
    // Usually there is nothing to do, so check without the lock first.
    int r = inventory_open(&inventory, root, config->name, 0, err);
    if (r || !inventory_stamp_others(inventory_find_machine(&inventory, config->name), config))
        return r;
    inventory_close(&inventory);
    r = inventory_open(&inventory, root, config->name, INVENTORY_LOCK, err);
    struct inventory_machine *machine = inventory_find_machine(&inventory, config->name);
    return r || !inventory_stamp_others(machine, config) ? r
                                                         : inventory_save(&inventory, machine, err);
}

// ---- deletions ----

// Returns the entry of a disk that inventory_attach() has recorded and no configuration has, or
// NULL.
static const struct inventory_disk *inventory_find_added(const struct inventory *inventory,
                                                         const char *name, const char *path)
{
    const struct inventory_disk *disk =
        inventory_find_file(inventory_find_machine(inventory, name), path);
    return disk && disk->number < 0 ? disk : NULL;
}

int inventory_hold_added(struct inventory *inventory, const char *root,
                         const struct machine_config *config, struct error *err)
{
    int r = inventory_open(inventory, root, config->name, 0, err);
    for (unsigned i = 0; i < config->disk_count && !r; i++) {
        const struct disk_config *disk = &config->disks[i];
        if (disk->path[0] != '/' || !inventory_find_added(inventory, config->name, disk->path))
            continue;
        if (!inventory->lock) {
            inventory_close(inventory);
            r = inventory_open(inventory, root, config->name, INVENTORY_LOCK, err);
        }
        if (!r && access(disk->path, F_OK) != 0)
            r = error_set_errno(err, errno, "cannot access disk '%s'", disk->path);
        if (!r && inventory_needs_base(disk->path, disk->base) && access(disk->base, F_OK) != 0)
            r = error_set_errno(err, errno, "cannot access backing file '%s'", disk->base);
    }
    return r;
}

// A user's overlay still needs its base after it is removed from the inventory, so register the
// overlay with the image store as a user of that base.
static int inventory_keep_base(const struct inventory_disk *disk, struct error *err)
{
    struct image_store store;
    struct image image;
    if (!disk->base || block_overlay_find_kind(disk->path, NULL) != BLOCK_OVERLAY_NEEDED ||
        image_store_open(&store, NULL, NULL) != 0)
        return 0;
    int r = 0;
    if (image_store_find_path(&store, disk->base, &image, NULL) == 0) {
        r = image_store_use_for_file(&store, &image, disk->path, err);
        image_release(&image);
    }
    image_store_close(&store);
    return r;
}

// Compares a copy with the one that its machine uses on this host.
static enum disk_relation inventory_compare_with_current(const struct inventory_machine *machine,
                                                         const struct inventory_disk *disk)
{
    for (size_t i = 0; i < machine->disk_count; i++) {
        const struct inventory_disk *other = &machine->disks[i];
        if (other != disk && other->state == DISK_STATE_CURRENT && !other->is_missing &&
            disk_identity_same_disk(&disk->identity, &other->identity))
            return disk_identity_compare(&disk->identity, &other->identity);
    }
    return DISK_UNRELATED;
}

int inventory_delete(const struct inventory *inventory, struct inventory_machine *machine,
                     struct inventory_disk *disk, bool is_requested, struct error *err)
{
    if (inventory_check_responsive(machine, err) != 0)
        return -ETIMEDOUT;
    const struct disk_facts facts = {.state = disk->state,
                                     .made_by_ferry = disk->made_by_ferry,
                                     .is_requested = is_requested,
                                     .relation = inventory_compare_with_current(machine, disk)};
    bool forgets = is_requested && !disk->made_by_ferry;
    if (forgets && inventory_is_plugged(machine, disk))
        return error_set(err, EBUSY, "'%s' is in use. Unplug it first: ferry set NAME --remove ID",
                         disk->path);
    bool is_used = disk->number >= 0 && migration_record_is_here(machine->migration);
    // An unfinished copy can be deleted even if its machine's snapshots, which arrive first, refer
    // to it.
    const bool is_away =
        machine->migration == SAVED_ARRIVING || machine->migration == SAVED_MIGRATED;
    const struct inventory_machine *except =
        is_away && disk->state == DISK_STATE_INCOMPLETE ? machine : NULL;
    int r = forgets && !is_used ? 0 : inventory_check_unneeded(inventory, disk->path, except, err);
    if (!r && inventory->is_dry_run)
        return forgets ? 0 : disk_files_check_deletion(disk->path, &facts, err);
    if (!r)
        r = forgets ? inventory_keep_base(disk, err) : disk_files_delete(disk->path, &facts, err);
    if (r)
        return r;
    disk->is_forgotten = true;
    disk->made_by_ferry = false; // a later file at this path isn't ferry's
    return inventory_save(inventory, machine, err);
}

int inventory_outdate(const struct inventory *inventory, const struct inventory_machine *machine,
                      struct inventory_disk *disk, struct error *err)
{
    if (disk->is_hung)
        return inventory_check_storage(disk, err);
    if (machine->migration != SAVED_MIGRATED)
        return error_set(err, EBUSY, "'%s' isn't recorded as migrated to another host",
                         machine->name);
    if (disk->state != DISK_STATE_OLD && disk->state != DISK_STATE_DIVERGED &&
        disk->state != DISK_STATE_UNKNOWN)
        return error_set(err, EINVAL, "'%s' wasn't left behind by a migration (state: %s)",
                         disk->path, disk_state_names[disk->state]);
    disk->state = DISK_STATE_OLD;
    disk->stamp = disk_stamp_read(disk->path);
    disk->is_outdated = true;
    return inventory_save(inventory, machine, err);
}

static struct disk_facts inventory_facts_of_removal(const struct inventory_disk *disk)
{
    return (struct disk_facts){
        .state = disk->state, .made_by_ferry = disk->made_by_ferry, .is_requested = true};
}

// Whether ferry uses this name for a file in a machine's directory, even temporarily. NFS and FUSE
// rename deleted files that are still open.
static bool inventory_is_own_name(const char *name)
{
    static const char pattern[] =
        "@(description.@(json|next|rename)|" MIGRATION_RECORD "|" INVENTORY_FILE "|restoring|"
        "snapshots|kernel|initrd|uefi-variables|seed.iso|ssh_key|ssh_host_@(key|credential)|ssh_"
        "config|" CHANGE_FILE_NAME "|"
        "command|hold|description.@(libvirt|image)|memory?(.json)|"
        "known_hosts?(.old)|disk*([0-9])?(-ro)*(.+([0-9]))|image-+([0-9a-f])|.nfs*|.fuse_hidden*)"
        "*(.map|.pub|.new|.next|.ferry-new|.partial|.restored*([0-9])|"
        ".@(incoming|partial)-+([0-9a-f]))";
    return fnmatch(pattern, name, FNM_EXTMATCH) == 0;
}

// Fails if the machine's directory has a file that ferry hasn't made. A directory without a
// configuration passes, because it only contains files left by an interrupted command.
static int inventory_check_strays(const struct inventory_machine *machine, struct error *err)
{
    auto_close int dir = open(machine->directory, O_PATH | O_DIRECTORY | O_CLOEXEC);
    auto_free char **names = dir < 0 ? NULL : directory_names(dir, ".");
    const char *stray = NULL;
    bool is_described = false;
    for (char **name = names; name && *name; name++) {
        is_described |= strcmp(*name, "description.json") == 0;
        if (!inventory_is_own_name(*name))
            stray = *name;
    }
    if (!stray || !is_described)
        return 0;
    return error_set(err, EPERM,
                     "cannot delete the machine's directory: '%s/%s' wasn't created by ferry. Move "
                     "or delete that file first",
                     machine->directory, stray);
}

// Whether ferry's file may be the only current copy of a machine that is on another host now.
static bool inventory_is_lent(const struct inventory_disk *disk)
{
    return disk->state == DISK_STATE_SHARED && disk->made_by_ferry && !disk->read_only &&
           !disk->is_missing;
}

bool inventory_deletes_with(const struct inventory_machine *machine,
                            const struct inventory_disk *disk)
{
    return disk->made_by_ferry &&
           (disk->state != DISK_STATE_SHARED || inventory_is_inside(machine, disk->path));
}

// A link may stand for the machine's directory, which then has to be the machine's own.
static int inventory_check_directory(const struct inventory *inventory,
                                     const struct inventory_machine *machine, struct error *err)
{
    if (machine->is_unreachable)
        return error_set(err, ENODEV, "%s", machine->damage.message);
    for (size_t m = 0; m < inventory->machine_count; m++) {
        const struct inventory_machine *other = &inventory->machines[m];
        if (other != machine && inventory_is_same_file(machine->directory, other->directory))
            return error_set(err, EBUSY,
                             "'%s' and '%s' are the same directory. Delete the incorrect link",
                             machine->directory, other->directory);
    }
    return 0;
}

int inventory_check_removal(const struct inventory *inventory,
                            const struct inventory_machine *machine, bool is_running,
                            struct error *err)
{
    char name[INVENTORY_NAME_SIZE];
    if (inventory_check_responsive(machine, err) != 0)
        return -ETIMEDOUT;
    int r = inventory_check_directory(inventory, machine, err)
                ?: inventory_check_independent(inventory, machine, err);
    for (size_t i = 0; i < machine->disk_count && !r; i++) {
        const struct inventory_disk *disk = &machine->disks[i];
        const struct disk_facts facts = inventory_facts_of_removal(disk);
        if (inventory_is_lent(disk) && inventory_deletes_with(machine, disk))
            r = error_set(
                err, EBUSY,
                "machine '%s' may have moved to another host, and this command would delete the "
                "only copy of its disk ('%s'). Run `ferry disk move` on that host first. If "
                "the machine no longer exists anywhere, run: ferry disk rm %s",
                machine->name, disk->path, inventory_name_disk(machine, disk, name));
        else if (disk->made_by_ferry && disk->state == DISK_STATE_CURRENT && disk->file.inode &&
                 !inventory_is_inside(machine, disk->path) &&
                 inventory_is_other_file(machine, disk))
            r = error_set(err, EPERM,
                          "'%s' was replaced by a different file, so ferry won't delete it. Move "
                          "or delete it yourself, then try again",
                          disk->path);
        else if (inventory_deletes_with(machine, disk))
            r = is_running ? 0 : disk_files_check_deletion(disk->path, &facts, err);
        else if (inventory_is_inside(machine, disk->path))
            r = error_set(err, EPERM,
                          "cannot delete the machine's directory: disk '%s' wasn't created by "
                          "ferry. Move or delete that file first",
                          disk->path);
    }
    if (!r && inventory_is_mount_point(machine->directory))
        r = error_set(err, EBUSY, "'%s' is a mount point. Unmount it and try again",
                      machine->directory);
    return r ? r : inventory_check_strays(machine, err);
}

int inventory_remove_machine(const struct inventory *inventory,
                             const struct inventory_machine *machine, int *record,
                             struct error *err)
{
    int r = inventory_check_removal(inventory, machine, false, err);
    for (size_t i = 0; i < machine->disk_count && !r; i++)
        if (!machine->disks[i].made_by_ferry)
            r = inventory_keep_base(&machine->disks[i], err);
    for (size_t i = 0; i < machine->disk_count && !r; i++) {
        const struct disk_facts facts = inventory_facts_of_removal(&machine->disks[i]);
        if (inventory_deletes_with(machine, &machine->disks[i]) &&
            inventory_check_storage(&machine->disks[i], NULL) == 0)
            r = disk_files_delete(machine->disks[i].path, &facts, err);
    }
    // Delete the configuration first, so that the machine can't start after an interrupted
    // deletion, when its migration record may already be gone.
    return r ? r : disk_files_delete_directory(machine->directory, "description.json", record, err);
}
