// Reads the inventory from the data directories of the machines, and writes disks.json.
#include "host/disks/inventory.h"

#include <fcntl.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>

#include "base/array.h"
#include "base/cleanup.h"
#include "base/files/directory_names.h"
#include "base/files/regular_file.h"
#include "base/files/replace_file.h"
#include "base/json_fields.h"
#include "devices/block/block_nbd.h"
#include "host/disks/disk_files.h"
#include "host/disks/relocation.h"

#define STAGING ".incoming-"
enum { FORMAT_VERSION = 1, STATE_DIGITS = 8 };

// ---- files ----

bool inventory_is_same_file(const char *path, const char *other)
{
    struct stat one, two;
    return other &&
           (strcmp(path, other) == 0 || (stat(path, &one) == 0 && stat(other, &two) == 0 &&
                                         one.st_dev == two.st_dev && one.st_ino == two.st_ino));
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

static bool inventory_is_directly_in(const char *directory, const char *path)
{
    auto_free char *parent = strndup(path, (size_t)(basename(path) - path));
    return parent && inventory_is_same_file(directory, parent);
}

bool inventory_is_inside(const struct inventory_machine *machine, const char *path)
{
    auto_free char *directory = realpath(machine->directory, NULL);
    auto_free char *file = realpath(path, NULL);
    if (!directory || !file)
        return false;
    size_t length = strlen(directory);
    return (strncmp(file, directory, length) == 0 && file[length] == '/') ||
           inventory_is_directly_in(directory, path);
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

struct inventory_disk *inventory_find_file(const struct inventory_machine *machine,
                                           const char *path)
{
    for (size_t i = 0; machine && i < machine->disk_count; i++)
        if (inventory_is_same_file(path, machine->disks[i].path))
            return &machine->disks[i];
    return NULL;
}

struct inventory_disk *inventory_add_file(struct inventory_machine *machine, const char *path,
                                          const char *base)
{
    struct inventory_disk *disk = inventory_find_file(machine, path);
    if (!disk) {
        if (array_reserve(machine->disks, machine->disk_count, machine->disk_capacity) != 0)
            return NULL;
        disk = &machine->disks[machine->disk_count];
        *disk = (struct inventory_disk){.path = strdup(path),
                                        .number = -1,
                                        .state = DISK_STATE_CURRENT,
                                        .is_missing = inventory_is_missing(path)};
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

// Adds a disk of a description or of disks.json.
static struct inventory_disk *inventory_add_object(struct inventory_machine *machine,
                                                   const json_t *object)
{
    struct inventory_disk *disk =
        inventory_add_file(machine, json_field_text(object, "path"),
                           json_string_value(json_object_get(object, "base")));
    if (!disk || strcmp(json_field_text(object, "format"), "qcow2") != 0)
        return disk;
    disk->backing = json_array();
    json_array_extend(disk->backing, json_object_get(object, "backing"));
    return disk->backing ? disk : NULL;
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

static json_t *inventory_disk_to_json(const struct inventory_disk *disk)
{
    // Divergence isn't stored: it is detected each time the inventory is read.
    bool was_old = disk->state == DISK_STATE_DIVERGED ||
                   (disk->state == DISK_STATE_UNKNOWN && disk->is_touched);
    enum disk_state state = was_old ? DISK_STATE_OLD : disk->state;
    json_t *object = json_from_fields((const struct json_field[]){
        {"path", json_string(disk->path)},
        {"base", disk->base ? json_string(disk->base) : json_null()},
        {"format", json_string(disk->backing ? "qcow2" : "raw")},
        {"state", json_string(disk_state_names[state])},
        {"made_by_ferry", json_boolean(disk->made_by_ferry)},
        {"read_only", json_boolean(disk->read_only)},
        {"forgotten", json_boolean(disk->is_forgotten)},
        {"outdated", json_boolean(disk->is_outdated)},
        {"next_state", json_integer(disk->next_state)},
        {0},
    });
    disk_identity_to_json(&disk->identity, object);
    if (disk->backing)
        json_object_set(object, "backing", disk->backing);
    disk_stamp_to_json(&disk->stamp, object);
    return object;
}

int inventory_save(const struct inventory *inventory, const struct inventory_machine *machine,
                   struct error *err)
{
    json_auto_t *document = json_pack("{s:i, s:[]}", "version", FORMAT_VERSION, "disks");
    int r = 0;
    for (size_t i = 0; i < machine->disk_count && !r; i++)
        if (!machine->disks[i].is_forgotten || machine->disks[i].number >= 0)
            r = json_array_append_new(json_object_get(document, "disks"),
                                      inventory_disk_to_json(&machine->disks[i]));
    relocation_note_root(document, inventory->root);
    auto_free char *text = r ? NULL : json_dumps(document, JSON_INDENT(2));
    r = text ? replace_file_in(machine->directory, INVENTORY_FILE, text, 0600) : -ENOMEM;
    return r ? error_set_errno(err, -r, "writing '%s/" INVENTORY_FILE "'", machine->directory) : 0;
}

static bool inventory_is_list_of_disks(const json_t *disks)
{
    struct disk_identity identity;
    for (size_t i = 0; i < json_array_size(disks); i++)
        if (!*json_field_text(json_array_get(disks, i), "path") ||
            disk_identity_from_json(&identity, json_array_get(disks, i), NULL) != 0)
            return false;
    return json_is_array(disks);
}

// Reads a document with "disks", or with a "description" that has them. Returns 0, -ENOENT, or
// another -errno with the error in machine->damage.
static int inventory_read_document(const struct inventory *inventory,
                                   struct inventory_machine *machine, const char *file,
                                   json_t **document)
{
    char path[PATH_MAX];
    struct error why = {0};
    int r = snprintf(path, sizeof(path), "%s/%s", machine->directory, file) < PATH_MAX
                ? relocation_read(inventory->root, path, document, &why)
                : error_set_errno(&why, ENAMETOOLONG, "'%s'", machine->directory);
    if (r == -ENOENT || r == -ENOTDIR)
        return -ENOENT;
    const json_t *description = r ? NULL : json_object_get(*document, "description");
    if (!r && !inventory_is_list_of_disks(
                  json_object_get(description ? description : *document, "disks")))
        r = error_set(&why, EINVAL, "'%s' has no valid list of disks", path);
    if (r)
        machine->damage = why;
    return r;
}

static int inventory_read_saved(const struct inventory *inventory,
                                struct inventory_machine *machine)
{
    json_auto_t *document = NULL;
    const json_t *object;
    size_t i;
    if (inventory_read_document(inventory, machine, INVENTORY_FILE, &document) != 0)
        return 0;
    if (json_field_number(document, "version") != FORMAT_VERSION) {
        error_set(&machine->damage, EINVAL, "'%s/" INVENTORY_FILE "' has an unknown version",
                  machine->directory);
        return 0;
    }
    json_array_foreach (json_object_get(document, "disks"), i, object) {
        struct inventory_disk *disk = inventory_add_object(machine, object);
        if (!disk)
            return -ENOMEM;
        disk_identity_from_json(&disk->identity, object, NULL);
        disk->state = DISK_STATE_UNKNOWN;
        for (unsigned state = 0; disk_state_names[state]; state++)
            if (strcmp(disk_state_names[state], json_field_text(object, "state")) == 0)
                disk->state = state;
        disk->stamp = disk_stamp_from_json(object);
        disk->made_by_ferry = json_is_true(json_object_get(object, "made_by_ferry"));
        disk->read_only = json_is_true(json_object_get(object, "read_only"));
        disk->next_state = (uint32_t)json_field_number(object, "next_state");
        disk->is_outdated = json_is_true(json_object_get(object, "outdated"));
        disk->is_forgotten = json_is_true(json_object_get(object, "forgotten"));
    }
    return 0;
}

// ---- descriptions and snapshots ----

static int inventory_add_need(struct inventory_machine *machine, const json_t *object,
                              const char *key, const char *user)
{
    const char *path = json_field_text(object, key);
    return *path && json_array_append_new(machine->needs, json_pack("{s:s, s:s, s:s}", "path", path,
                                                                    "user", user, "as", key))
               ? -ENOMEM
               : 0;
}

// Merges a disk's identity from the description into its entry from disks.json. A newer state in
// the description means that an incoming migration has completed. An older state comes from a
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
}

static int inventory_add_described(struct inventory_machine *machine, const json_t *object,
                                   size_t index)
{
    const char *path = json_field_text(object, "path"), *id = json_field_text(object, "id");
    struct disk_identity identity;
    size_t known = machine->disk_count;
    struct inventory_disk *disk = inventory_add_object(machine, object);
    if (!disk)
        return -ENOMEM;
    if (machine->disk_count > known) {
        disk->made_by_ferry = inventory_is_directly_in(machine->directory, path);
        if (disk->made_by_ferry && machine->migration == SAVED_ARRIVING)
            disk->state = DISK_STATE_INCOMPLETE;
    }
    disk->number = (uint16_t)(strncmp(id, "disk", 4) == 0 ? strtoul(id + 4, NULL, 10) : index);
    disk->read_only = json_is_true(json_object_get(object, "read_only"));
    disk_identity_from_json(&identity, object, NULL);
    inventory_merge_identity(machine, disk, &identity);
    return 0;
}

static int inventory_read_description(const struct inventory *inventory,
                                      struct inventory_machine *machine)
{
    static const char *const keys[] = {"kernel", "initrd", "firmware_vars", NULL};
    json_auto_t *description = NULL;
    int r = inventory_read_document(inventory, machine, "description.json", &description);
    machine->has_unknown_needs |= r && r != -ENOENT;
    if (r) {
        // Without the description, disks.json may be out of date: an old or incomplete copy may
        // have become the current one.
        for (size_t i = 0; i < machine->disk_count; i++)
            machine->disks[i].state = DISK_STATE_UNKNOWN;
        return 0;
    }
    const json_t *disks = json_object_get(description, "disks");
    for (size_t i = 0; i < json_array_size(disks) && !r; i++)
        r = inventory_add_described(machine, json_array_get(disks, i), i);
    for (const char *const *key = keys; *key && !r; key++)
        r = inventory_add_need(machine, description, *key, machine->name);
    return r;
}

// Records the bases and read-only disks that a snapshot needs, because it has no copies of them.
static int inventory_read_snapshot(const struct inventory *inventory,
                                   struct inventory_machine *machine, int dir, const char *name)
{
    char file[NAME_MAX + 32], user[INVENTORY_NAME_SIZE];
    json_auto_t *record = NULL;
    snprintf(file, sizeof(file), "snapshots/%s/snapshot.json", name);
    snprintf(user, sizeof(user), "%s@%s", machine->name, name);
    int r = inventory_read_document(inventory, machine, file, &record);
    if (r == -ENOENT)
        return 0;
    machine->has_unknown_needs |= r != 0;
    r = json_array_append_new(machine->snapshots, json_string(name)) ? -ENOMEM : 0;
    // A removed snapshot is merged in the background, which needs none of these files.
    snprintf(file, sizeof(file), "snapshots/%s/removed", name);
    if (faccessat(dir, file, F_OK, 0) == 0)
        return r;
    const json_t *disks = json_object_get(json_object_get(record, "description"), "disks");
    for (size_t i = 0; i < json_array_size(disks) && !r; i++) {
        const json_t *disk = json_array_get(disks, i);
        r = inventory_add_need(machine, disk, "base", user);
        if (!r && json_is_true(json_object_get(disk, "read_only")))
            r = inventory_add_need(machine, disk, "path", user);
    }
    return r;
}

static int inventory_read_snapshots(const struct inventory *inventory,
                                    struct inventory_machine *machine, int dir)
{
    auto_free char **names = directory_names(dir, "snapshots");
    int r = 0;
    if (!names && errno != ENOENT) {
        error_set_errno(&machine->damage, errno, "reading '%s/snapshots'", machine->directory);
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

// Returns the state of a copy that the machine may have had when it left, and sets its stamp.
static enum disk_state inventory_apply_outgoing(const struct inventory_machine *machine,
                                                struct inventory_disk *disk)
{
    char uuid[UUID_TEXT_SIZE];
    struct disk_identity left;
    const json_t *object = json_list_find(json_object_get(machine->outgoing, "disks"), "uuid",
                                          uuid_format(&disk->identity.uuid, uuid));
    if (disk_identity_from_json(&left, object, NULL) != 0 ||
        disk_identity_compare(&disk->identity, &left) != DISK_SAME) {
        if (disk->state == DISK_STATE_OLD)
            return DISK_STATE_OLD;
        return machine->outgoing && !object ? DISK_STATE_DETACHED : DISK_STATE_UNKNOWN;
    }
    if (!json_is_true(json_object_get(object, "copied")))
        return DISK_STATE_SHARED;
    disk->stamp = disk_stamp_from_json(object);
    // The copy of a user's read-only file, such as an ISO image, doesn't make that file old.
    return disk->read_only && !disk->made_by_ferry ? DISK_STATE_CURRENT : DISK_STATE_OLD;
}

static enum disk_state inventory_find_state(const struct inventory_machine *machine,
                                            struct inventory_disk *disk)
{
    bool is_described = disk->number >= 0;
    // A disk that the description lacks may have been hot-plugged with `ferry device add`.
    bool may_be_plugged = disk->state == DISK_STATE_CURRENT || disk->state == DISK_STATE_DETACHED;
    if (disk->state == DISK_STATE_INCOMPLETE || (!is_described && !may_be_plugged))
        return disk->state;
    if (machine->migration == SAVED_MIGRATED)
        return disk->is_outdated ? DISK_STATE_OLD : inventory_apply_outgoing(machine, disk);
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

static enum saved_migration inventory_read_migration(int dir, json_t **outgoing)
{
    auto_close int fd = regular_file_open(dir, MIGRATION_RECORD);
    int r = fd < 0 ? fd : migration_record_read(fd, outgoing);
    return r == -ENOENT ? SAVED_AT_HOME : r < 0 ? SAVED_DAMAGED : (enum saved_migration)r;
}

static int inventory_read_machine(struct inventory *inventory, int root, const char *name,
                                  unsigned flags, bool is_wanted)
{
    json_auto_t *outgoing = NULL;
    auto_close int dir = openat(root, name, O_PATH | O_DIRECTORY | O_CLOEXEC);
    if (dir < 0)
        return errno == ENOENT || errno == ENOTDIR ? 0 : -errno;
    enum saved_migration migration = inventory_read_migration(dir, &outgoing);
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
                                          .outgoing = json_incref(outgoing),
                                          .snapshots = json_array(),
                                          .needs = json_array()};
    snprintf(machine->name, sizeof(machine->name), "%s", name);
    if (migration == SAVED_DAMAGED)
        error_set(&machine->damage, EINVAL, "'%s/" MIGRATION_RECORD "' is damaged", directory);
    int r = inventory_read_saved(inventory, machine);
    if (!r)
        r = inventory_read_description(inventory, machine);
    if (!r)
        r = inventory_read_unlisted(machine, dir);
    if (!r && flags & INVENTORY_EVERYTHING)
        r = inventory_read_snapshots(inventory, machine, dir);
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
    if (flags & INVENTORY_LOCK && (inventory->lock = inventory_lock_root(root)) < 0)
        return inventory->lock;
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
    return r ? error_set_errno(err, -r, "reading the inventory of disks in '%s'", root) : 0;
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
        for (size_t i = 0; i < machine->disk_count; i++) {
            free(machine->disks[i].path);
            free(machine->disks[i].base);
            json_decref(machine->disks[i].backing);
        }
        free(machine->disks);
        free(machine->directory);
        json_decref(machine->outgoing);
        json_decref(machine->snapshots);
        json_decref(machine->needs);
    }
    free(inventory->machines);
    free(inventory->root);
    inventory_unlock(inventory);
    *inventory = (struct inventory){0};
}
