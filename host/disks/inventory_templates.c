#include "host/disks/inventory_templates.h"

#include <fcntl.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>

#include "base/cleanup.h"
#include "base/clock.h"
#include "base/files/directory_names.h"
#include "base/files/file_stamp.h"
#include "base/files/regular_file.h"
#include "base/json_fields.h"
#include "base/units.h"
#include "devices/block/block_base.h"
#include "devices/block/block_overlay.h"
#include "host/disks/disk_files.h"
#include "host/disks/hung_storage.h"
#include "host/disks/relocation.h"

#define CACHE_BYTES  (UINT64_C(10) << 30)
#define CACHE_AGE_NS (NSEC_PER_SEC * 7 * 24 * 3600)

struct stored_template {
    char id[TEMPLATE_ID_SIZE], directory[PATH_MAX];
    int fd;
    char **files;
    json_t *facts; // NULL without a valid record
    uint64_t used_ns, bytes;
    bool is_locked; // by this process, so no command uses the template
};

// The most recently used template comes first.
struct stored_templates {
    struct stored_template *all;
    size_t count;
    int lock; // of the inventory; 0: none
};

static void templates_close(struct stored_templates *templates)
{
    for (size_t i = 0; i < templates->count; i++) {
        close(templates->all[i].fd);
        free(templates->all[i].files);
        json_decref(templates->all[i].facts);
    }
    free(templates->all);
    if (templates->lock > 0)
        close(templates->lock);
}
#define auto_templates __attribute__((cleanup(templates_close)))

// ---- reading ----

json_t *inventory_templates_read(const char *root, const char *id)
{
    char path[PATH_MAX];
    json_auto_t *record = NULL;
    if (snprintf(path, sizeof(path), "%s/" TEMPLATES_DIRECTORY "/%s/" TEMPLATE_RECORD, root, id) <
        PATH_MAX)
        relocation_read(root, path, &record, NULL);
    const json_t *facts = json_object_get(record, "template");
    return json_field_number(facts, "version") == TEMPLATE_VERSION ? json_incref(record) : NULL;
}

static bool templates_open_one(struct stored_template *t, const char *root, const char *id,
                               bool lock)
{
    struct stat st;
    if (strlen(id) != TEMPLATE_ID_SIZE - 1 || id[strspn(id, "0123456789abcdef")] ||
        snprintf(t->directory, PATH_MAX, "%s/" TEMPLATES_DIRECTORY "/%s", root, id) >= PATH_MAX)
        return false;
    t->fd = open(t->directory, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    if (t->fd < 0)
        return false;
    memcpy(t->id, id, sizeof(t->id));
    t->is_locked = lock && flock(t->fd, LOCK_EX | LOCK_NB) == 0;
    json_auto_t *record = inventory_templates_read(root, id);
    t->facts = json_incref(json_object_get(record, "template"));
    t->files = directory_names(t->fd, ".");
    if (fstat(t->fd, &st) == 0)
        t->used_ns = file_stamp_of(&st).mtime_ns;
    t->bytes = prune_measure(t->fd, ".");
    return true;
}

static int templates_compare_use(const void *one, const void *other)
{
    const struct stored_template *a = one, *b = other;
    return (a->used_ns < b->used_ns) - (a->used_ns > b->used_ns);
}

// With `lock`, read the inventory only afterwards. A command that has released a template by then
// has saved the configurations of its clones.
static int templates_open(struct stored_templates *templates, const char *root, bool lock,
                          struct error *err)
{
    size_t count = 0;
    auto_close int dir = open(root, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    auto_free char **ids = dir < 0 ? NULL : directory_names(dir, TEMPLATES_DIRECTORY);
    if (!ids)
        return errno == ENOENT ? 0
                               : error_set_errno(err, errno, "cannot list templates in '%s'", root);
    while (ids[count])
        count++;
    templates->all = calloc(count + 1, sizeof(*templates->all));
    if (!templates->all)
        return error_set(err, ENOMEM, "out of memory");
    if (lock) {
        templates->lock = inventory_lock_root(dir);
        if (templates->lock < 0)
            return error_set_errno(err, -templates->lock, "cannot lock '%s'", root);
    }
    for (size_t i = 0; i < count; i++)
        templates->count +=
            templates_open_one(&templates->all[templates->count], root, ids[i], lock);
    qsort(templates->all, templates->count, sizeof(*templates->all), templates_compare_use);
    return 0;
}

// ---- who needs a template ----

// IDs are random, so they also identify a template in the paths of a moved data directory.
static bool templates_has_path(const struct stored_template *t, const char *path)
{
    const bool uses_name = strstr(path, "/" TEMPLATES_DIRECTORY "/") || hung_storage_has(path);
    auto_free char *real = uses_name ? NULL : realpath(path, NULL);
    return strstr(real ? real : path, t->id) != NULL;
}

// For an overlay whose base no record names. Its map still has the digest of its base. A disk on
// unresponsive storage may be such an overlay.
static bool templates_is_base_of(const struct stored_template *t, const char *overlay)
{
    char path[PATH_MAX];
    struct block_map_header header;
    if (hung_storage_has(overlay))
        return true;
    if (block_overlay_read_map(overlay, &header, NULL) != 0 || header.kind != BLOCK_MAP_OVERLAY)
        return false;
    for (char **file = t->files; file && *file; file++) {
        auto_close int fd = inventory_is_disk_name(*file) ? regular_file_open(t->fd, *file) : -1;
        if (fd >= 0 && snprintf(path, sizeof(path), "%s/%s", t->directory, *file) < PATH_MAX &&
            block_base_check(fd, path, overlay, &header, &(struct error){0}) != -ESTALE)
            return true;
    }
    return false;
}

static int templates_add_user(json_t *users, const char *user)
{
    return json_list_has(users, user) ? 0 : json_array_append_new(users, json_string(user));
}

// Returns the names of machines and snapshots as a new array, or NULL if out of memory.
static json_t *templates_find_users(const struct stored_template *t,
                                    const struct inventory *inventory, const json_t *needs)
{
    json_auto_t *users = json_array();
    const json_t *need;
    size_t i;
    int r = needs ? 0 : -1;
    json_array_foreach (needs, i, need)
        if (templates_has_path(t, json_field_text(need, "path")))
            r |= templates_add_user(users, json_field_text(need, "user"));
    for (size_t m = 0; m < inventory->machine_count; m++) {
        const struct inventory_machine *machine = &inventory->machines[m];
        for (i = 0; i < machine->disk_count; i++)
            if (!machine->disks[i].base && templates_is_base_of(t, machine->disks[i].path))
                r |= templates_add_user(users, machine->name);
    }
    return r ? NULL : json_incref(users);
}

static int templates_check_unneeded(const struct stored_template *t,
                                    const struct inventory *inventory, const json_t *needs,
                                    struct error *err)
{
    if (!t->is_locked)
        return error_set(err, EBUSY,
                         "template %s is in use by another command. Wait for it to finish", t->id);
    json_auto_t *users = templates_find_users(t, inventory, needs);
    if (!users)
        return error_set(err, ENOMEM, "out of memory");
    if (json_array_size(users))
        return error_set(err, EBUSY, "'%s' depends on template %s",
                         json_string_value(json_array_get(users, 0)), t->id);
    return inventory_check_readable(inventory, NULL, err);
}

// ---- lists ----

static json_t *templates_describe_disk(const struct stored_template *t, const char *file,
                                       json_t *users)
{
    struct stat st;
    json_auto_t *path = json_sprintf("%s/%s", t->directory, file);
    if (!path || stat(json_string_value(path), &st) != 0)
        return NULL;
    return json_from_fields((const struct json_field[]){
        {"name", json_sprintf("%s/%s", t->id, file)},
        {"machine", json_null()},
        {"template", json_string(t->id)},
        {"kind", json_string(t->facts ? json_field_text(t->facts, "kind") : "incomplete")},
        {"source", json_string(json_field_text(t->facts, "source"))},
        {"uuid", json_null()},
        {"history", json_array()},
        {"state", json_string("template")},
        {"path", json_incref(path)},
        {"files", json_pack("[O]", path)},
        {"made_by", json_string("ferry")},
        {"read_only", json_true()},
        {"missing", json_false()},
        {"size_bytes", json_integer(st.st_size)},
        {"stored_bytes", json_integer(st.st_blocks * 512)},
        {"used_by", json_incref(users)},
        {0},
    });
}

json_t *inventory_templates_list_disks(const struct inventory *inventory)
{
    auto_templates struct stored_templates templates = {0};
    templates_open(&templates, inventory->root, false, NULL);
    json_auto_t *needs = templates.count ? inventory_list_needs(inventory, NULL) : NULL;
    json_t *list = json_array();
    for (size_t i = 0; i < templates.count; i++) {
        const struct stored_template *t = &templates.all[i];
        json_auto_t *users = templates_find_users(t, inventory, needs);
        for (char **file = t->files; file && *file; file++)
            if (inventory_is_disk_name(*file) || strcmp(*file, "state") == 0)
                json_array_append_new(list, templates_describe_disk(t, *file, users));
    }
    return list;
}

// ---- how long a template stays ----

int inventory_templates_cache_limit(uint64_t *bytes, struct error *err)
{
    const char *text = getenv(TEMPLATE_CACHE_VARIABLE);
    if (text && units_parse_size(text, bytes) == 0)
        return 0;
    *bytes = CACHE_BYTES;
    return text && *text
               ? error_set(err, EINVAL,
                           TEMPLATE_CACHE_VARIABLE ": invalid size '%s' (example: 20G)", text)
               : 0;
}

static bool templates_is_kind(const json_t *facts, const char *kind)
{
    return strcmp(json_field_text(facts, "kind"), kind) == 0;
}

// The host may have another processor, microcode or KVM since its boot.
bool inventory_templates_is_expired(const json_t *facts)
{
    uint64_t age = clock_realtime_ns() - json_field_number(facts, "created_ns");
    return templates_is_kind(facts, "cache") && (age > CACHE_AGE_NS || age > clock_boottime_ns());
}

static bool templates_has_snapshot(const struct inventory *inventory, const json_t *facts)
{
    char path[PATH_MAX];
    json_auto_t *record = NULL;
    const char *name = json_field_text(facts, "snapshot");
    const struct inventory_machine *machine =
        inventory_find_machine(inventory, json_field_text(facts, "machine"));
    if (!machine ||
        snprintf(path, sizeof(path), "%s/snapshots/%s/removed", machine->directory, name) >=
            PATH_MAX ||
        access(path, F_OK) == 0)
        return false;
    if (snprintf(path, sizeof(path), "%s/snapshots/%s/snapshot.json", machine->directory, name) <
        PATH_MAX)
        relocation_read(inventory->root, path, &record, NULL);
    return record &&
           json_field_number(record, "created_ns") == json_field_number(facts, "snapshot_ns");
}

static bool templates_is_superseded(const struct stored_templates *templates,
                                    const struct stored_template *t)
{
    for (const struct stored_template *newer = templates->all; newer < t; newer++)
        if (json_equal(json_object_get(newer->facts, "source"),
                       json_object_get(t->facts, "source")) &&
            json_equal(json_object_get(newer->facts, "memory"),
                       json_object_get(t->facts, "memory")))
            return true;
    return false;
}

// `capacity` is the number of bytes that are left in the cache.
static bool templates_is_kept(const struct stored_templates *templates,
                              const struct stored_template *t, const struct inventory *inventory,
                              uint64_t *capacity)
{
    if (templates_is_kind(t->facts, "snapshot"))
        return templates_has_snapshot(inventory, t->facts) &&
               !templates_is_superseded(templates, t);
    if (!templates_is_kind(t->facts, "cache") || inventory_templates_is_expired(t->facts) ||
        t->bytes > *capacity)
        return false;
    *capacity -= t->bytes;
    return true;
}

// ---- deleting ----

static int templates_delete(const struct stored_template *t, const struct inventory *inventory,
                            const json_t *needs, struct prune_list *list, struct error *err)
{
    const struct disk_facts facts = {.made_by_ferry = true, .is_requested = true};
    char path[PATH_MAX];
    int r = templates_check_unneeded(t, inventory, needs, err);
    // A machine without a saved configuration may have a disk open.
    for (char **file = t->files; file && *file && !r; file++)
        if (inventory_is_disk_name(*file) &&
            snprintf(path, sizeof(path), "%s/%s", t->directory, *file) < PATH_MAX)
            r = disk_files_check_deletion(path, &facts, err);
    const char *name = t->facts ? json_field_text(t->facts, "source") : t->id;
    if (r || (list && !prune_offer(list, "template", name, t->directory, t->bytes)))
        return r;
    r = disk_files_delete_directory(t->directory, TEMPLATE_RECORD, NULL, err);
    if (list)
        prune_record(list, t->directory, r, err);
    return r;
}

int inventory_templates_remove(const char *root, const char *id, struct error *err)
{
    auto_templates struct stored_templates templates = {0};
    auto_inventory struct inventory inventory = {0};
    int r = templates_open(&templates, root, true, err);
    if (r)
        return r;
    r = inventory_open(&inventory, root, NULL, INVENTORY_EVERYTHING, err);
    if (r)
        return r;
    json_auto_t *needs = inventory_list_needs(&inventory, NULL);
    for (size_t i = 0; i < templates.count; i++)
        if (strcmp(templates.all[i].id, id) == 0)
            return templates_delete(&templates.all[i], &inventory, needs, NULL, err);
    return error_set(err, ENOENT, "template '%s' not found", id);
}

int inventory_templates_collect(const char *root, struct prune_list *list, struct error *err)
{
    auto_templates struct stored_templates templates = {0};
    auto_inventory struct inventory inventory = {0};
    uint64_t capacity;
    int r = templates_open(&templates, root, true, err);
    if (r || !templates.count)
        return r;
    r = inventory_open(&inventory, root, NULL, INVENTORY_EVERYTHING, err);
    if (r)
        return r;
    r = inventory_check_readable(&inventory, NULL, err);
    if (r)
        return r;
    inventory_templates_cache_limit(&capacity, NULL);
    json_auto_t *needs = inventory_list_needs(&inventory, NULL);
    for (size_t i = 0; i < templates.count; i++) {
        const struct stored_template *t = &templates.all[i];
        struct error why = {0};
        if (!list && templates_is_kept(&templates, t, &inventory, &capacity))
            continue;
        if (templates_delete(t, &inventory, needs, list, &why) != 0 && why.code != EBUSY)
            r = error_set(err, why.code, "%s", why.message);
    }
    return r;
}
