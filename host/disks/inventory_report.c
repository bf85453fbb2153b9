// Answers questions about the inventory: who needs a file, which disks there are, what is wrong.
#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/json_fields.h"
#include "devices/block/block_image.h"
#include "devices/block/block_nbd.h"
#include "devices/block/block_overlay.h"
#include "devices/block/overlay_mark.h"
#include "host/disks/hung_storage.h"
#include "host/disks/inventory.h"
#include "vmm/qcow2/backing_record.h"

// ---- names ----

static bool inventory_has_disk_id(const struct inventory_machine *machine, const char *text)
{
    for (size_t i = 0; i < machine->disk_count; i++)
        if (machine->disks[i].number >= 0 && machine->disks[i].number == disk_id_parse(text))
            return true;
    return false;
}

// A file whose name is the ID of another disk becomes "web/./disk1".
const char *inventory_name_disk(const struct inventory_machine *machine,
                                const struct inventory_disk *disk, char out[INVENTORY_NAME_SIZE])
{
    if (disk->number >= 0)
        snprintf(out, INVENTORY_NAME_SIZE, "%s/%s", machine->name, DISK_ID((unsigned)disk->number));
    else
        snprintf(out, INVENTORY_NAME_SIZE, "%s/%s%s", machine->name,
                 inventory_has_disk_id(machine, basename(disk->path)) ? "./" : "",
                 basename(disk->path));
    return out;
}

static bool inventory_is_meant(const struct inventory_machine *machine,
                               const struct inventory_disk *disk, const char *reference)
{
    char name[INVENTORY_NAME_SIZE];
    struct disk_identity identity = {0};
    if (uuid_parse(reference, &identity.uuid) == 0)
        return disk_identity_same_disk(&identity, &disk->identity);
    return strcmp(reference, inventory_name_disk(machine, disk, name)) == 0 ||
           inventory_is_same_file(reference, disk->path);
}

int inventory_find(const struct inventory *inventory, const char *reference,
                   struct inventory_machine **machine, struct inventory_disk **disk,
                   struct error *err)
{
    *disk = NULL;
    for (size_t m = 0; m < inventory->machine_count; m++) {
        struct inventory_machine *each = &inventory->machines[m];
        for (size_t i = 0; i < each->disk_count; i++) {
            if (each->disks[i].is_forgotten ||
                !inventory_is_meant(each, &each->disks[i], reference))
                continue;
            if (*disk)
                return error_set(err, EINVAL,
                                 "'%s' matches both '%s' (machine '%s') and '%s' (machine '%s'). "
                                 "Specify a unique name, path or UUID (see `ferry disk ls --wide`)",
                                 reference, (*disk)->path, (*machine)->name, each->disks[i].path,
                                 each->name);
            *machine = each;
            *disk = &each->disks[i];
        }
    }
    return *disk
               ? 0
               : error_set(
                     err, ENOENT,
                     "disk '%s' not found (see `ferry disk ls`). For a cluster disk, add --cluster",
                     reference);
}

// ---- who needs a file ----

// A machine that has left doesn't need its old copies.
static bool inventory_is_attached(const struct inventory_machine *machine,
                                  const struct inventory_disk *disk)
{
    return disk->number >= 0 && machine->migration != SAVED_MIGRATED &&
           machine->migration != SAVED_ARRIVING;
}

json_t *inventory_list_needs(const struct inventory *inventory,
                             const struct inventory_machine *except)
{
    json_auto_t *needs = json_array();
    int r = 0;
    for (size_t m = 0; m < inventory->machine_count; m++) {
        const struct inventory_machine *machine = &inventory->machines[m];
        if (machine == except)
            continue;
        for (size_t i = 0; i < machine->disk_count; i++) {
            const struct inventory_disk *disk = &machine->disks[i];
            bool is_borrowed = disk->state == DISK_STATE_SHARED && !disk->made_by_ferry;
            const char *paths[] = {
                inventory_is_attached(machine, disk) || is_borrowed ? disk->path : NULL,
                inventory_needs_base(disk->path, disk->base) ? disk->base : NULL};
            for (size_t k = 0; k < 2 && !disk->is_forgotten; k++)
                if (paths[k])
                    r |= json_array_append_new(needs, json_pack("{s:s, s:s, s:b}", "path", paths[k],
                                                                "user", machine->name, "attached",
                                                                k == 0));
            bool is_gone = disk->is_forgotten || (disk->is_missing && disk->number < 0);
            if (is_gone || !inventory_needs_backing(disk))
                continue;
            for (size_t k = 0; k < json_array_size(disk->backing); k++)
                r |= json_array_append_new(needs, json_pack("{s:O, s:s}", "path",
                                                            json_array_get(disk->backing, k),
                                                            "user", machine->name));
        }
        r |= json_array_extend(needs, machine->needs);
    }
    return r ? NULL : json_incref(needs);
}

static int inventory_check_needs(const struct inventory *inventory,
                                 const struct inventory_machine *except,
                                 bool (*matches)(const void *wanted, const char *path),
                                 const void *wanted, struct error *err)
{
    json_auto_t *needs = inventory_list_needs(inventory, except);
    const json_t *need;
    size_t i;
    json_array_foreach (needs, i, need) {
        const char *path = json_field_text(need, "path"), *user = json_field_text(need, "user");
        if (!matches(wanted, path))
            continue;
        if (strchr(user, '@'))
            return error_set(
                err, EBUSY,
                "snapshot '%s' depends on '%s'. Remove the snapshot first with `ferry snapshot rm`",
                user, path);
        return error_set(err, EBUSY,
                         "machine '%s' depends on '%s'. First detach the disk (ferry set %s "
                         "--remove ID) or remove that machine (ferry rm %s)",
                         user, path, user, user);
    }
    return needs ? 0 : error_set(err, ENOMEM, "out of memory");
}

int inventory_check_readable(const struct inventory *inventory,
                             const struct inventory_machine *except, struct error *err)
{
    for (size_t m = 0; m < inventory->machine_count; m++) {
        const struct inventory_machine *machine = &inventory->machines[m];
        if (machine != except && machine->has_unknown_needs)
            return error_set(err, EBUSY,
                             "machine '%s' has unreadable metadata, so ferry can't tell which "
                             "files are in use. Repair or remove the metadata first. Details: %s",
                             machine->name, machine->damage.message);
    }
    return 0;
}

static bool inventory_matches_file(const void *wanted, const char *path)
{
    return inventory_is_same_file(wanted, path);
}

int inventory_check_unneeded(const struct inventory *inventory, const char *path,
                             const struct inventory_machine *except, struct error *err)
{
    int r = inventory_check_needs(inventory, except, inventory_matches_file, path, err);
    return r ? r : inventory_check_readable(inventory, except, err);
}

int inventory_check_not_base(const struct inventory *inventory, const char *path, struct error *err)
{
    json_auto_t *needs = inventory_list_needs(inventory, NULL);
    const json_t *need;
    size_t i;
    json_array_foreach (needs, i, need) {
        const char *user = json_field_text(need, "user");
        if (!json_is_true(json_object_get(need, "attached")) &&
            inventory_is_same_file(path, json_field_text(need, "path")))
            return error_set(err, EBUSY, "'%s' depends on the contents of '%s'. Use a copy instead",
                             user, path);
    }
    return needs ? inventory_check_readable(inventory, NULL, err)
                 : error_set(err, ENOMEM, "out of memory");
}

static bool inventory_matches_machine(const void *machine, const char *path)
{
    const struct inventory_disk *disk = inventory_find_file(machine, path);
    return (disk && disk->made_by_ferry && !disk->is_missing) || inventory_is_inside(machine, path);
}

int inventory_check_independent(const struct inventory *inventory,
                                const struct inventory_machine *machine, struct error *err)
{
    return inventory_check_needs(inventory, machine, inventory_matches_machine, machine, err);
}

// After a move of the data directory, the record of a snapshot still has the image's old path. The
// old and the new path both end with "/DIGEST/disk".
static bool inventory_matches_image(const void *image, const char *path)
{
    const char *end = memrchr(image, '/', (size_t)(strrchr(image, '/') - (const char *)image));
    return inventory_is_same_file(image, path) ||
           (end && strstr(path, end) && access(path, F_OK) != 0);
}

int inventory_check_image(const void *opaque, const char *path, struct error *err)
{
    int r = inventory_check_needs(opaque, NULL, inventory_matches_image, path, err);
    return r ? r : inventory_check_readable(opaque, NULL, err);
}

// ---- lists ----

// Writes a key that is the same for all paths of a file.
static const char *inventory_key_of_file(const char *path, char out[48])
{
    struct stat st;
    if (hung_storage_has(path) || stat(path, &st) != 0)
        return path;
    snprintf(out, 48, "%ju:%ju", (uintmax_t)st.st_dev, (uintmax_t)st.st_ino);
    return out;
}

// Returns the set of each file's users, indexed by inventory_key_of_file().
static json_t *inventory_index_users(const struct inventory *inventory)
{
    json_auto_t *needs = inventory_list_needs(inventory, NULL);
    json_t *users = json_object(), *need;
    char key[48];
    size_t i;
    json_array_foreach (needs, i, need)
        json_sets_change(users, inventory_key_of_file(json_field_text(need, "path"), key),
                         json_field_text(need, "user"), true);
    return users;
}

bool inventory_is_plugged(const struct inventory_machine *machine,
                          const struct inventory_disk *disk)
{
    char holder[80];
    if (disk->state != DISK_STATE_DETACHED || machine->migration == SAVED_MIGRATED || disk->is_hung)
        return false;
    auto_close int fd = path_open(disk->path, O_RDONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC, 0);
    return fd >= 0 && block_image_holder(fd, false, holder, sizeof(holder));
}

// Sets st_size to the size that the guest sees, and appends the disk's map, if any, to `files`.
static void inventory_measure_disk(const struct inventory_disk *disk, struct stat *st,
                                   json_t *files)
{
    struct qcow2_header header;
    char backing[PATH_MAX], map[PATH_MAX];
    if (stat(disk->path, st) != 0)
        *st = (struct stat){0};
    if (disk->backing && qcow2_chain_peek(disk->path, &header, backing, &(struct error){0}) == 0)
        st->st_size = (off_t)header.size;
    st->st_size = (off_t)overlay_mark_subtract(disk->path, (uint64_t)st->st_size);
    if (block_overlay_has_map(disk->path) && block_overlay_map_path(disk->path, map) == 0)
        json_array_append_new(files, json_string(map));
}

static json_t *inventory_describe_with(const json_t *index, const struct inventory_machine *machine,
                                       const struct inventory_disk *disk)
{
    char name[INVENTORY_NAME_SIZE], key[48];
    struct stat st = {0};
    const char *user;
    json_t *users = json_array(), *files = json_pack("[s]", disk->path), *member;
    json_t *set = json_object_get(index, inventory_key_of_file(disk->path, key));
    json_object_foreach (set, user, member)
        json_array_append_new(users, json_string(user));
    bool is_plugged = !json_array_size(users) && inventory_is_plugged(machine, disk);
    if (is_plugged)
        json_array_append_new(users, json_string(machine->name));
    if (!disk->is_hung)
        inventory_measure_disk(disk, &st, files);
    json_t *object = json_from_fields((const struct json_field[]){
        {"name", json_string(inventory_name_disk(machine, disk, name))},
        {"machine", json_string(machine->name)},
        {"uuid", json_null()},
        {"history", json_array()},
        {"state", json_string(disk_state_names[is_plugged ? DISK_STATE_CURRENT : disk->state])},
        {"path", json_string(disk->path)},
        {"format", json_string(disk->backing ? "qcow2" : "raw")},
        {"files", files},
        {"made_by", json_string(disk->made_by_ferry ? "ferry" : "user")},
        {"read_only", json_boolean(disk->read_only)},
        {"missing", json_boolean(disk->is_missing)},
        {"unresponsive", json_boolean(disk->is_hung)},
        {"size_bytes", json_integer(st.st_size)},
        {"stored_bytes", json_integer(st.st_blocks * 512)},
        {"used_by", users},
        {0},
    });
    disk_identity_to_json(&disk->identity, object);
    if (inventory_needs_base(disk->path, disk->base))
        json_object_set_new(object, "base", json_string(disk->base));
    if (disk->backing)
        json_object_set(object, "backing", disk->backing);
    if (machine->migration == SAVED_MIGRATED && machine->outgoing &&
        disk->state != DISK_STATE_DETACHED)
        json_object_set_new(object, "moved_to", json_string(machine->outgoing->target));
    return object;
}

json_t *inventory_describe(const struct inventory *inventory,
                           const struct inventory_machine *machine,
                           const struct inventory_disk *disk)
{
    json_auto_t *index = inventory_index_users(inventory);
    return inventory_describe_with(index, machine, disk);
}

json_t *inventory_list(const struct inventory *inventory)
{
    json_auto_t *index = inventory_index_users(inventory);
    json_t *list = json_array();
    for (size_t m = 0; m < inventory->machine_count; m++) {
        const struct inventory_machine *machine = &inventory->machines[m];
        for (size_t i = 0; i < machine->disk_count; i++)
            if (!machine->disks[i].is_forgotten)
                json_array_append_new(list,
                                      inventory_describe_with(index, machine, &machine->disks[i]));
    }
    return list;
}

// ---- problems ----

// Returns a base or backing file that is on unresponsive storage, or NULL.
static const char *inventory_find_hung_base(const struct disk_config *disk)
{
    for (unsigned i = 0; i < DISK_BACKING_LIMIT && disk->backing[i]; i++)
        if (hung_storage_has(disk->backing[i]))
            return disk->backing[i];
    return disk->base && hung_storage_has(disk->base) ? disk->base : NULL;
}

static int inventory_check_disk(const struct inventory_machine *machine,
                                const struct inventory_disk *disk, struct error *err)
{
    const struct block_file_config config = {.read_only = true};
    if (disk->is_forgotten || block_nbd_is_address(disk->path) ||
        (disk->is_missing && !inventory_is_attached(machine, disk)))
        return 0;
    if (inventory_check_storage(disk, err) != 0)
        return -err->code;
    if (disk->state == DISK_STATE_DIVERGED)
        return error_set(err, ESTALE,
                         "'%s' has diverged: it was modified after a migration copied it",
                         disk->path);
    if (disk->state == DISK_STATE_INCOMPLETE)
        return error_set(err, ESTALE, "'%s' is incomplete: a migration hasn't finished copying it",
                         disk->path);
    auto_chain struct qcow2_chain chain = {0};
    const struct disk_config described = inventory_files_of(disk);
    const char *hung = inventory_find_hung_base(&described);
    if (hung)
        return error_set(err, ETIMEDOUT,
                         "cannot check '%s': the storage of its backing file '%s' isn't responding",
                         disk->path, hung);
    if (described.is_qcow2)
        return qcow2_chain_open(&chain, &described, false, err)
                   ?: backing_record_check(&chain, BACKING_COMPARE, NULL, err);
    struct block_files files = {{block_image_open(disk->path, &config, err), -1, -1}};
    int r = files.fds[BLOCK_IN_IMAGE] < 0 ? files.fds[BLOCK_IN_IMAGE] : 0;
    const int kind = r ? r : block_overlay_find_kind(disk->path, err);
    r = kind < 0 ? kind : 0;
    if (!disk->base && kind == BLOCK_OVERLAY_NEEDED)
        r = error_set(err, EINVAL, "'%s' is an overlay with an unknown backing file", disk->path);
    if (!r && inventory_needs_base(disk->path, disk->base))
        r = block_overlay_open(disk->path, disk->base, &config, &files, err);
    block_files_close(&files);
    return r;
}

static void inventory_add_problem(json_t *list, const char *name, const struct error *problem)
{
    json_array_append_new(list, json_pack("{s:s, s:s}", "name", name, "problem", problem->message));
}

json_t *inventory_list_problems(const struct inventory *inventory)
{
    char name[INVENTORY_NAME_SIZE];
    struct error why = {0};
    json_t *list = json_array();
    for (size_t m = 0; m < inventory->machine_count; m++) {
        const struct inventory_machine *machine = &inventory->machines[m];
        if (machine->damage.code)
            inventory_add_problem(list, machine->name, &machine->damage);
        for (size_t i = 0; i < machine->disk_count; i++)
            if (inventory_check_disk(machine, &machine->disks[i], &why) != 0)
                inventory_add_problem(list, inventory_name_disk(machine, &machine->disks[i], name),
                                      &why);
    }
    return list;
}
