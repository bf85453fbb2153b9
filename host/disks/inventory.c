// Reads the inventory from the data directories of the machines, and writes disks.json.
#include "host/disks/inventory.h"

#include <fcntl.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>

#include "base/array.h"
#include "base/cleanup.h"
#include "base/files/directory_names.h"
#include "base/files/path_prefix.h"
#include "base/json_record.h"
#include "devices/block/block_nbd.h"
#include "devices/pci.h"
#include "host/disks/disk_files.h"
#include "host/disks/hung_storage.h"
#include "host/disks/relocation.h"

#define STAGING ".incoming-"
enum { FORMAT_VERSION = 1, STATE_DIGITS = 8 };

// ---- files ----

bool inventory_is_same_file(const char *path, const char *other)
{
    struct stat one, two;
    if (!other)
        return false;
    if (strcmp(path, other) == 0)
        return true;
    return !hung_storage_separates(path, other) && stat(path, &one) == 0 &&
           stat(other, &two) == 0 && one.st_dev == two.st_dev && one.st_ino == two.st_ino;
}

bool inventory_is_disk_name(const char *name)
{
    if (strncmp(name, "disk", 4) != 0)
        return false;
    name += 4 + strspn(name + 4, "0123456789");
    if (strncmp(name, "-ro", 3) == 0)
        name += 3;
    return !name[strspn(name, "0123456789.")];
}

bool inventory_is_disk_path(const char *path)
{
    return strstr(path, "machines/") && inventory_is_disk_name(basename(path));
}

static bool inventory_is_directly_in(const char *directory, const char *path)
{
    auto_free char *parent = strndup(path, (size_t)(basename(path) - path));
    return parent && inventory_is_same_file(directory, parent);
}

bool inventory_is_inside(const struct inventory_machine *machine, const char *path)
{
    if (hung_storage_separates(machine->directory, path))
        return false;
    auto_free char *directory = realpath(machine->directory, NULL);
    auto_free char *file = realpath(path, NULL);
    if (!directory || !file)
        return false;
    return path_strip_directory(file, directory) || inventory_is_directly_in(directory, path);
}

const char *inventory_staging_path(const char *path, const struct disk_identity *identity,
                                   char out[PATH_MAX])
{
    auto_free char *target = disk_files_link_target(path);
    if (snprintf(out, PATH_MAX, "%s" STAGING "%0*x", target ? target : path, STATE_DIGITS,
                 disk_identity_state(identity)) >= PATH_MAX)
        out[0] = 0;
    return out;
}

static bool inventory_is_missing(const char *path)
{
    return !block_nbd_is_address(path) && access(path, F_OK) != 0 && errno == ENOENT;
}

// ---- entries ----

struct inventory_machine *inventory_find_machine(const struct inventory *inventory,
                                                 const char *name)
{
    for (size_t i = 0; i < inventory->machine_count; i++)
        if (strcmp(inventory->machines[i].name, name) == 0)
            return &inventory->machines[i];
    return NULL;
}

static struct inventory_disk *inventory_find_entry(const struct inventory_machine *machine,
                                                   const char *path, bool by_name)
{
    for (size_t i = 0; i < machine->disk_count; i++)
        if (by_name ? strcmp(path, machine->disks[i].path) == 0
                    : inventory_is_same_file(path, machine->disks[i].path))
            return &machine->disks[i];
    return NULL;
}

struct inventory_disk *inventory_find_file(const struct inventory_machine *machine,
                                           const char *path)
{
    return machine ? inventory_find_entry(machine, path, machine->has_only_paths) : NULL;
}

struct inventory_disk *inventory_add_file(struct inventory_machine *machine, const char *path,
                                          const char *base)
{
    const bool is_hung = machine->skips_hung && hung_storage_has(path);
    const bool by_name = machine->has_only_paths || is_hung;
    struct inventory_disk *disk = inventory_find_entry(machine, path, by_name);
    if (!disk) {
        if (array_reserve(machine->disks, machine->disk_count, machine->disk_capacity) != 0)
            return NULL;
        disk = &machine->disks[machine->disk_count];
        *disk = (struct inventory_disk){.path = strdup(path),
                                        .number = -1,
                                        .state = DISK_STATE_CURRENT,
                                        .is_missing = !by_name && inventory_is_missing(path),
                                        .is_hung = is_hung};
        if (!disk->path)
            return NULL;
        machine->disk_count++;
    }
    json_decref(disk->backing);
    disk->backing = NULL;
    free(disk->base);
    disk->base = base ? strdup(base) : NULL;
    return base && !disk->base ? NULL : disk;
}

struct inventory_disk *inventory_add_disk(struct inventory_machine *machine,
                                          const struct disk_config *config)
{
    struct inventory_disk *disk = inventory_add_file(machine, config->path, config->base);
    if (!disk)
        return NULL;
    disk->read_only = config->read_only;
    disk->former_number = config->number + 1;
    disk->slot = config->slot ? config->slot : disk->slot;
    disk->backing = config->is_qcow2 ? disk_config_backing_json(config) : NULL;
    return config->is_qcow2 && !disk->backing ? NULL : disk;
}

static void inventory_free_disk(struct inventory_disk *disk)
{
    free(disk->path);
    free(disk->mount);
    free(disk->base);
    json_decref(disk->backing);
}

struct disk_config inventory_files_of(const struct inventory_disk *disk)
{
    struct disk_config files = {.path = disk->path,
                                .base = disk->base,
                                .is_qcow2 = disk->backing != NULL,
                                .read_only = true};
    for (unsigned i = 0; i < DISK_BACKING_LIMIT; i++)
        files.backing[i] = (char *)json_string_value(json_array_get(disk->backing, i));
    return files;
}

// ---- disks.json ----

#define AT(member) offsetof(struct inventory_disk, member)
static const struct record_field inventory_fields[] = {
    {"path", RECORD_TEXT, AT(path), .is_required = true},
    {.key = "base", RECORD_TEXT, AT(base)},
    {.key = "mount", RECORD_TEXT, AT(mount)},
    {.key = "backing", RECORD_ARRAY, AT(backing)},
    {"state", RECORD_CHOICE, AT(state), .is_required = true, .choices = disk_state_names},
    {"made_by_ferry", RECORD_BOOL, AT(made_by_ferry), .is_required = true},
    {.key = "read_only", RECORD_BOOL, AT(read_only)},
    {.key = "former_number", RECORD_U32, AT(former_number)},
    {.key = "slot", RECORD_U32, AT(slot)},
    {.key = "inode", RECORD_U64, AT(file.inode)},
    {.key = "born_ns", RECORD_U64, AT(file.born_ns)},
    {.key = "forgotten", RECORD_BOOL, AT(is_forgotten)},
    {.key = "outdated", RECORD_BOOL, AT(is_outdated)},
    {.key = "next_state", RECORD_U32, AT(next_state)},
    DISK_STAMP_FIELDS(struct inventory_disk, stamp),
    {0},
};

static int inventory_write_entry(struct inventory_disk disk, json_t *copies, struct error *err)
{
    json_auto_t *object = json_object();
    // Divergence isn't stored: it is detected each time the inventory is read.
    if (disk.state == DISK_STATE_DIVERGED || (disk.state == DISK_STATE_UNKNOWN && disk.is_touched))
        disk.state = DISK_STATE_OLD;
    int r = json_record_write(inventory_fields, &disk, object, err);
    disk_identity_to_json(&disk.identity, object);
    return r || json_array_append(copies, object) == 0 ? r
                                                       : error_set(err, ENOMEM, "out of memory");
}

int inventory_check_responsive(const struct inventory_machine *machine, struct error *err)
{
    for (size_t i = 0; i < machine->disk_count; i++)
        if (machine->disks[i].is_hung)
            return inventory_check_storage(&machine->disks[i], err);
    return 0;
}

int inventory_save(const struct inventory *inventory, const struct inventory_machine *machine,
                   struct error *err)
{
    json_auto_t *document = json_pack("{s:s, s:[]}", "name", machine->name, "copies");
    int r = inventory_check_responsive(machine, err);
    if (r)
        return r;
    inventory_update_mounts(machine);
    for (size_t i = 0; i < machine->disk_count && !r; i++)
        if (!machine->disks[i].is_forgotten || machine->disks[i].number >= 0)
            r = inventory_write_entry(machine->disks[i], json_object_get(document, "copies"), err);
    if (r)
        return r;
    relocation_note_root(document, inventory->root);
    auto_close int dir = open(machine->directory, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    r = dir < 0 ? -errno : json_record_save(dir, INVENTORY_FILE, document, FORMAT_VERSION);
    return r ? error_set_errno(err, -r, "cannot write '%s/" INVENTORY_FILE "'", machine->directory)
             : 0;
}

static int inventory_read_entry(struct inventory_machine *machine, const json_t *object,
                                const struct relocation *moved, struct error *err)
{
    struct inventory_disk entry = {.number = -1};
    int r = json_record_read(inventory_fields, object, &entry, err)
                ?: disk_identity_from_json(&entry.identity, object, err)
                ?: relocation_apply(moved, &entry.path, err)
                ?: relocation_apply(moved, &entry.base, err);
    struct inventory_disk *disk = r ? NULL : inventory_add_file(machine, entry.path, NULL);
    if (!disk) {
        inventory_free_disk(&entry);
        return r ? r : error_set(err, ENOMEM, "out of memory");
    }
    entry.is_missing = disk->is_missing;
    entry.is_hung = disk->is_hung;
    entry.slot = entry.slot < PCI_SLOTS ? entry.slot : 0;
    inventory_free_disk(disk);
    *disk = entry;
    return 0;
}

// Nothing of a damaged file counts.
static int inventory_read_saved(const struct inventory *inventory,
                                struct inventory_machine *machine)
{
    char path[PATH_MAX + sizeof(INVENTORY_FILE)];
    json_auto_t *document = NULL;
    struct relocation moved;
    struct error why = {0};
    snprintf(path, sizeof(path), "%s/" INVENTORY_FILE, machine->directory);
    int r = relocation_load(inventory->root, path, &document, &moved, &why);
    if (r && r != -ENOENT && r != -ENOTDIR)
        machine->damage = why;
    if (r)
        return 0;
    const json_t *copies = json_object_get(document, "copies");
    r = json_record_check_version(document, FORMAT_VERSION, &why);
    if (!r && !json_is_array(copies))
        r = error_set(&why, EINVAL, "missing or invalid disk list");
    for (size_t i = 0; i < json_array_size(copies) && !r; i++)
        r = inventory_read_entry(machine, json_array_get(copies, i), &moved, &why);
    if (!r || r == -ENOMEM)
        return r;
    error_prefix(&why, "cannot read '%s'", path);
    machine->damage = why;
    while (machine->disk_count)
        inventory_free_disk(&machine->disks[--machine->disk_count]);
    return 0;
}

// ---- configurations and snapshots ----

// Reads the files of a configuration, or of a record that has one. Returns 0, -ENOENT, or another
// -errno with the error in machine->damage.
static int inventory_read_document(const struct inventory *inventory,
                                   struct inventory_machine *machine, const char *file,
                                   struct machine_config *config)
{
    char path[PATH_MAX];
    json_auto_t *document = NULL;
    struct error why = {0};
    int r = snprintf(path, sizeof(path), "%s/%s", machine->directory, file) < PATH_MAX
                ? relocation_read(inventory->root, path, &document, &why)
                : error_set_errno(&why, ENAMETOOLONG, "cannot read '%s'", machine->directory);
    if (r == -ENOENT || r == -ENOTDIR)
        return -ENOENT;
    const json_t *config_json = json_object_get(document, "description") ?: document;
    if (!r && (!(config_members_in(config_json) & CONFIG_DISKS) ||
               machine_config_read_part(config, config_json, CONFIG_FILES, ORIGIN_HOST, &why)))
        r = error_set(&why, EINVAL, "missing or invalid disk list in '%s'", path);
    if (r)
        machine->damage = why;
    return r;
}

// `path` may be NULL.
static int inventory_add_need(struct inventory_machine *machine, const char *path, const char *as,
                              const char *user)
{
    return path && *path &&
                   json_array_append_new(machine->needs, json_pack("{s:s, s:s, s:s}", "path", path,
                                                                   "user", user, "as", as))
               ? -ENOMEM
               : 0;
}

// Merges a disk's identity from the configuration into its entry from disks.json. A newer state in
// the configuration means that an incoming migration has completed. An older state comes from a
// restored snapshot, and is ignored.
static void inventory_merge_identity(const struct inventory_machine *machine,
                                     struct inventory_disk *disk,
                                     const struct disk_identity *described)
{
    enum disk_relation relation = disk_identity_compare(&disk->identity, described);
    bool is_certain = machine->migration != SAVED_ARRIVING && machine->migration != SAVED_DAMAGED;
    bool has_arrived = (disk->next_state && disk->next_state == disk_identity_state(described)) ||
                       (relation == DISK_OLDER && disk->state != DISK_STATE_INCOMPLETE);
    if (has_arrived && is_certain) {
        disk->identity = *described;
        disk->state = DISK_STATE_CURRENT;
        disk->next_state = 0;
        disk->is_forgotten = disk->is_outdated = false;
    } else if (relation == DISK_UNRELATED && disk_identity_is_set(described)) {
        disk->identity = *described;
    }
    disk->identity.needs_consent |= described->needs_consent;
}

static int inventory_add_described(struct inventory_machine *machine,
                                   const struct disk_config *described)
{
    size_t known = machine->disk_count;
    struct inventory_disk *disk = inventory_add_disk(machine, described);
    if (!disk)
        return -ENOMEM;
    if (machine->disk_count > known && !machine->has_only_paths) {
        disk->made_by_ferry = inventory_is_directly_in(machine->directory, described->path);
        if (disk->made_by_ferry && machine->migration == SAVED_ARRIVING)
            disk->state = DISK_STATE_INCOMPLETE;
    }
    disk->number = (int)described->number;
    inventory_merge_identity(machine, disk, &described->identity);
    return 0;
}

static int inventory_read_config(const struct inventory *inventory,
                                 struct inventory_machine *machine)
{
    auto_config struct machine_config config = {0};
    int r = inventory_read_document(inventory, machine, "description.json", &config);
    machine->has_unknown_needs |= r && r != -ENOENT;
    if (r) {
        // Without the configuration, disks.json may be out of date: an old or incomplete copy may
        // have become the current one.
        for (size_t i = 0; i < machine->disk_count; i++)
            machine->disks[i].state = DISK_STATE_UNKNOWN;
        return 0;
    }
    for (unsigned i = 0; i < config.disk_count && !r; i++)
        r = inventory_add_described(machine, &config.disks[i]);
    return r ?: inventory_add_need(machine, config.kernel, "boot", machine->name)
        ?: inventory_add_need(machine, config.initrd, "boot", machine->name)
        ?: inventory_add_need(machine, config.firmware_vars, "boot", machine->name);
}

// A guest continues from saved memory with the disks that it had, also with those that were only
// plugged in. Memory in a user's file doesn't count, because ferry can't tell whether it is kept.
static int inventory_read_saved_memory(const struct inventory *inventory,
                                       struct inventory_machine *machine, int dir)
{
    auto_config struct machine_config config = {0};
    int r = 0;
    if (faccessat(dir, "memory", F_OK, 0) != 0 ||
        inventory_read_document(inventory, machine, "memory.json", &config) != 0)
        return 0;
    for (unsigned i = 0; i < config.disk_count && !r; i++)
        r = inventory_add_need(machine, config.disks[i].path, "disk", machine->name);
    return r;
}

// Records the bases and read-only disks that a snapshot needs, because it has no copies of them.
static int inventory_read_snapshot(const struct inventory *inventory,
                                   struct inventory_machine *machine, int dir, const char *name)
{
    char file[NAME_MAX + 32], user[INVENTORY_NAME_SIZE];
    auto_config struct machine_config config = {0};
    snprintf(file, sizeof(file), "snapshots/%s/snapshot.json", name);
    snprintf(user, sizeof(user), "%s@%s", machine->name, name);
    int r = inventory_read_document(inventory, machine, file, &config);
    if (r == -ENOENT)
        return 0;
    machine->has_unknown_needs |= r != 0;
    r = json_array_append_new(machine->snapshots, json_string(name)) ? -ENOMEM : 0;
    // A removed snapshot is merged in the background, which needs none of these files.
    snprintf(file, sizeof(file), "snapshots/%s/removed", name);
    if (faccessat(dir, file, F_OK, 0) == 0)
        return r;
    for (unsigned i = 0; i < config.disk_count && !r; i++) {
        r = inventory_add_need(machine, config.disks[i].base, "base", user);
        if (!r && config.disks[i].read_only)
            r = inventory_add_need(machine, config.disks[i].path, "disk", user);
        for (unsigned k = 0; k < DISK_BACKING_LIMIT && config.disks[i].read_only && !r; k++)
            r = inventory_add_need(machine, config.disks[i].backing[k], "base", user);
    }
    return r;
}

static int inventory_read_snapshots(const struct inventory *inventory,
                                    struct inventory_machine *machine, int dir)
{
    auto_free char **names = directory_names(dir, "snapshots");
    int r = 0;
    if (!names && errno != ENOENT) {
        error_set_errno(&machine->damage, errno, "cannot read '%s/snapshots'", machine->directory);
        machine->has_unknown_needs = true;
    }
    for (char **name = names; name && *name && !r; name++)
        if (name_is_valid(*name))
            r = inventory_read_snapshot(inventory, machine, dir, *name);
    return r;
}

// Adds files that are named like ferry's disks but aren't listed in any document.
static int inventory_read_unlisted(struct inventory_machine *machine, int dir)
{
    char path[PATH_MAX];
    auto_free char **names = directory_names(dir, ".");
    for (char **name = names; name && *name; name++) {
        const char *staging = strstr(*name, STAGING);
        bool is_disk = staging ? strlen(staging) == strlen(STAGING) + STATE_DIGITS
                               : inventory_is_disk_name(*name);
        if (!is_disk ||
            snprintf(path, sizeof(path), "%s/%s", machine->directory, *name) >= PATH_MAX ||
            inventory_find_file(machine, path))
            continue;
        struct inventory_disk *disk = inventory_add_file(machine, path, NULL);
        if (!disk)
            return -ENOMEM;
        disk->state = DISK_STATE_UNKNOWN;
        disk->made_by_ferry = true;
    }
    return 0;
}

// ---- states ----

static const struct outgoing_disk *inventory_find_outgoing(const struct inventory_machine *machine,
                                                           const struct inventory_disk *disk)
{
    for (unsigned i = 0; machine->outgoing && i < machine->outgoing->disk_count; i++)
        if (disk_identity_same_disk(&machine->outgoing->disks[i].identity, &disk->identity))
            return &machine->outgoing->disks[i];
    return NULL;
}

// Returns the state of a copy that the machine may have had when it left, and sets its stamp.
static enum disk_state inventory_apply_outgoing(const struct inventory_machine *machine,
                                                struct inventory_disk *disk)
{
    const struct outgoing_disk *left = inventory_find_outgoing(machine, disk);
    if (!left || disk_identity_compare(&disk->identity, &left->identity) != DISK_SAME) {
        if (disk->state == DISK_STATE_OLD)
            return DISK_STATE_OLD;
        return machine->outgoing && !left ? DISK_STATE_DETACHED : DISK_STATE_UNKNOWN;
    }
    if (!left->is_copied)
        return DISK_STATE_SHARED;
    disk->stamp = left->stamp;
    // The copy of a user's read-only file, such as an ISO image, doesn't make that file old.
    return disk->read_only && !disk->made_by_ferry ? DISK_STATE_CURRENT : DISK_STATE_OLD;
}

static enum disk_state inventory_find_state(const struct inventory_machine *machine,
                                            struct inventory_disk *disk)
{
    bool is_described = disk->number >= 0;
    // A disk that the configuration doesn't have may have been hot-plugged without being saved.
    bool may_be_plugged = disk->state == DISK_STATE_CURRENT || disk->state == DISK_STATE_DETACHED;
    if (disk->state == DISK_STATE_INCOMPLETE || (!is_described && !may_be_plugged))
        return disk->state;
    if (machine->migration == SAVED_MIGRATED)
        return disk->is_outdated ? DISK_STATE_OLD : inventory_apply_outgoing(machine, disk);
    const struct outgoing_disk *sent = inventory_find_outgoing(machine, disk);
    if (sent && !sent->is_copied) // the machine is in doubt, but needs this file on either host
        return DISK_STATE_SHARED;
    if (!is_described)
        return DISK_STATE_DETACHED;
    return migration_record_is_here(machine->migration) ? DISK_STATE_CURRENT : DISK_STATE_UNKNOWN;
}

static void inventory_settle_states(struct inventory_machine *machine)
{
    char path[PATH_MAX];
    for (size_t i = 0; i < machine->disk_count; i++) {
        struct inventory_disk *disk = &machine->disks[i];
        disk->state = inventory_find_state(machine, disk);
        if (disk->is_hung && disk->state == DISK_STATE_OLD) // it may have been modified
            disk->state = DISK_STATE_UNKNOWN;
        if (disk->is_hung)
            continue;
        enum disk_change change = disk->state == DISK_STATE_OLD && !disk->is_missing
                                      ? disk_stamp_compare(&disk->stamp, disk->path)
                                      : DISK_UNCHANGED;
        disk->is_touched = change == DISK_TOUCHED;
        if (change != DISK_UNCHANGED)
            disk->state = disk_rules_state_of_copy(change);
        // Forget a missing file only if it was incomplete or in the machine's directory. Any other
        // file may be on a file system that isn't mounted.
        if (disk->is_missing && disk->number < 0 &&
            (disk->state == DISK_STATE_INCOMPLETE ||
             inventory_is_directly_in(machine->directory, disk->path)))
            disk->is_forgotten = true;
        if (disk->number >= 0 && migration_record_is_here(machine->migration))
            disk->is_forgotten = disk->is_outdated = false;
        if (disk->number < 0 || !disk->identity.state_count)
            continue;
        // After a crash, a complete staged copy may still await its rename. The unknown state keeps
        // it from being deleted as incomplete.
        struct inventory_disk *staged =
            inventory_find_file(machine, inventory_staging_path(disk->path, &disk->identity, path));
        if (staged && !staged->is_missing)
            staged->state = DISK_STATE_UNKNOWN;
    }
}

// ---- machines ----

static int inventory_read_machine(struct inventory *inventory, int root, const char *name,
                                  unsigned flags, bool is_wanted)
{
    auto_free struct outgoing_record *outgoing = NULL;
    auto_close int dir = openat(root, name, O_PATH | O_DIRECTORY | O_CLOEXEC);
    if (dir < 0 && errno != ENOENT && errno != ENOTDIR)
        return -errno;
    struct stat st;
    const bool is_link = fstatat(root, name, &st, AT_SYMLINK_NOFOLLOW) == 0 && S_ISLNK(st.st_mode);
    if (dir < 0 && !is_link)
        return 0;
    enum saved_migration migration =
        dir < 0 ? SAVED_AT_HOME : migration_record_read(dir, MIGRATION_RECORD, &outgoing);
    if (!is_wanted && migration_record_is_here(migration))
        return 0;
    if (array_reserve(inventory->machines, inventory->machine_count, inventory->machine_capacity))
        return -ENOMEM;
    char *directory;
    if (asprintf(&directory, "%s/%s", inventory->root, name) < 0)
        return -ENOMEM;
    struct inventory_machine *machine = &inventory->machines[inventory->machine_count++];
    *machine = (struct inventory_machine){.directory = directory,
                                          .migration = migration,
                                          .outgoing = outgoing,
                                          .snapshots = json_array(),
                                          .needs = json_array(),
                                          .has_only_paths = flags & INVENTORY_ONLY_PATHS};
    machine->skips_hung = !machine->has_only_paths &&
                          flags & (INVENTORY_SKIP_HUNG | INVENTORY_AWAY | INVENTORY_EVERYTHING);
    outgoing = NULL;
    snprintf(machine->name, sizeof(machine->name), "%s", name);
    if (migration == SAVED_DAMAGED)
        error_set(&machine->damage, EINVAL, "'%s/" MIGRATION_RECORD "' is corrupt", directory);
    if (is_link && (dir < 0 || faccessat(dir, "description.json", F_OK, 0) != 0)) {
        machine->has_unknown_needs = machine->is_unreachable = true;
        error_set(&machine->damage, ENODEV,
                  "symlink '%s' doesn't point to a machine directory. Mount its target, or delete "
                  "the link",
                  directory);
        return 0;
    }
    int r = inventory_read_saved(inventory, machine);
    if (!r)
        r = inventory_read_config(inventory, machine);
    if (!r && !machine->has_only_paths)
        r = inventory_read_unlisted(machine, dir);
    if (!r && flags & INVENTORY_EVERYTHING)
        r = inventory_read_snapshots(inventory, machine, dir);
    if (!r && flags & INVENTORY_EVERYTHING)
        r = inventory_read_saved_memory(inventory, machine, dir);
    if (!machine->has_only_paths)
        inventory_settle_states(machine);
    return r;
}

int inventory_lock_root(int root)
{
    int lock = fcntl(root, F_DUPFD_CLOEXEC, 1);
    if (lock < 0)
        return -errno;
    while (flock(lock, LOCK_EX) != 0 && errno == EINTR)
        continue;
    return lock;
}

static int inventory_read_machines(struct inventory *inventory, const char *name, unsigned flags)
{
    auto_close int root = open(inventory->root, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (root < 0)
        return errno == ENOENT ? 0 : -errno;
    if (flags & INVENTORY_LOCK) {
        inventory->lock = inventory_lock_root(root);
        if (inventory->lock < 0)
            return inventory->lock;
    }
    if (!(flags & (INVENTORY_AWAY | INVENTORY_EVERYTHING)))
        return inventory_read_machine(inventory, root, name, flags, true);
    auto_free char **names = directory_names(root, ".");
    int r = names ? 0 : -errno;
    for (char **each = names; each && *each && !r; each++)
        if (name_is_valid(*each))
            r = inventory_read_machine(inventory, root, *each, flags,
                                       flags & INVENTORY_EVERYTHING ||
                                           (name && strcmp(name, *each) == 0));
    return r;
}

int inventory_open(struct inventory *inventory, const char *root, const char *name, unsigned flags,
                   struct error *err)
{
    *inventory = (struct inventory){.root = strdup(root)};
    int r = inventory->root ? inventory_read_machines(inventory, name, flags) : -ENOMEM;
    return r ? error_set_errno(err, -r, "cannot read the disk inventory in '%s'", root) : 0;
}

void inventory_unlock(struct inventory *inventory)
{
    if (inventory->lock > 0)
        close(inventory->lock);
    inventory->lock = 0;
}

void inventory_close(struct inventory *inventory)
{
    for (size_t m = 0; m < inventory->machine_count; m++) {
        struct inventory_machine *machine = &inventory->machines[m];
        for (size_t i = 0; i < machine->disk_count; i++)
            inventory_free_disk(&machine->disks[i]);
        free(machine->disks);
        free(machine->directory);
        free(machine->outgoing);
        json_decref(machine->snapshots);
        json_decref(machine->needs);
    }
    free(inventory->machines);
    free(inventory->root);
    inventory_unlock(inventory);
    *inventory = (struct inventory){0};
}
