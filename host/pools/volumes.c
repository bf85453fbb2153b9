#include "host/pools/volumes.h"

#include <errno.h>
#include <fnmatch.h>
#include <glob.h>
#include <limits.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/units.h"
#include "devices/block/block_image.h"
#include "host/disks/disk_files_managed.h"
#include "host/disks/lock_helper.h"
#include "host/disks/managed_disks.h"
#include "host/disks/storage_marker.h"
#include "host/pools/incoming_volumes.h"
#include "host/pools/pools.h"
#include "vmm/disks/disk_epoch.h"

// ---- names ----

int volumes_name_disk(struct disk_config *disk, const char *pool, const char *name,
                      struct error *err)
{
    char path[PATH_MAX];
    uint32_t number;
    int r = random_bytes(&number, sizeof(number));
    if (r)
        return error_set_errno(err, -r, "cannot generate a volume name");
    // The machine's name may have a tenant prefix: TENANT/NAME.
    snprintf(path, sizeof(path), "%.*s:%s-%08x", (int)strcspn(pool, ":"), pool, basename(name),
             number);
    return machine_config_set_text(&disk->path, path, err);
}

int volumes_choose_names(struct machine_config *config, const char *name, struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < config->disk_count && !r; i++) {
        struct disk_config *disk = &config->disks[i];
        size_t pool = pool_name_length(disk->path);
        uint64_t size;
        if (!pool || units_parse_size(disk->path + pool + 1, &size) != 0 || !size)
            continue;
        if (disk->size || disk->base)
            return error_set(err, EINVAL,
                             "disk '%s' creates a new volume and can't be combined with the size= "
                             "or base= option",
                             disk->path);
        disk->size = size;
        r = volumes_name_disk(disk, disk->path, name, err);
    }
    return r;
}

// ---- on the hosts ----

int volumes_try(const json_t *volumes, struct error *err)
{
    int r = 0;
    for (size_t i = 0; i < json_array_size(volumes) && !r; i++) {
        const json_t *volume = json_array_get(volumes, i);
        struct pool pool = {0};
        r = pool_from_json(json_object_get(volume, "pool"), &pool, err);
        if (!r && pool.type->try_create)
            r = pool.type->try_create(&pool, json_field_text(volume, "name"),
                                      json_field_number(volume, "size"), err);
    }
    return r;
}

int volumes_make(const json_t *volumes, const struct uuid *machine, FILE *progress,
                 struct error *err)
{
    const json_t *volume;
    size_t i;
    json_array_foreach (volumes, i, volume) {
        struct pool pool = {0};
        const char *name = json_string_value(json_object_get(volume, "name"));
        json_int_t size = json_integer_value(json_object_get(volume, "size"));
        int r = pool_from_json(json_object_get(volume, "pool"), &pool, err);
        if (!r && (!name || size <= 0))
            r = error_set(err, EINVAL, "a volume requires \"name\" and \"size\"");
        pool.progress = progress;
        if (!r)
            r = pool.type->create(&pool, name, (uint64_t)size,
                                  pool_volume_is_generated(name) ? machine : NULL, err);
        if (r)
            return r;
    }
    return 0;
}

int volumes_may_remove(const char *path, const struct uuid *machine, struct error *err)
{
    const struct block_file_config writable = {0};
    int fd = block_image_open(path, &writable, err);
    if (fd < 0)
        return fd;
    int r = block_image_lock(fd, path, false, err);
    close(fd);
    char local[PATH_MAX] = "";
    if (!r)
        r = lock_helper_name_local(path, local, err);
    if (!r && (disk_epoch_is_of_another(path, machine) || disk_epoch_is_of_another(local, machine)))
        r = error_set(err, EPERM, "'%s' now belongs to another machine", path);
    if (!r)
        disk_files_delete_side_file(local, ".epoch", NULL);
    return r;
}

// Skips storage other than files, which has no epoch file next to it. Also skips a copy left by a
// migration, whose epoch file must keep showing that the current disk is on another host.
int volumes_give_up(const char *path, const struct uuid *machine, struct error *err)
{
    struct stat st;
    int r = block_image_refuse_unfilled(path, err);
    if (r)
        return r;
    bool exists = stat(path, &st) == 0;
    incoming_volumes_abort(path, machine, NULL);
    if ((exists && (!S_ISREG(st.st_mode) || disk_epoch_find_copy(path, machine))) ||
        disk_epoch_is_of_another(path, machine))
        return 0;
    r = exists ? volumes_may_remove(path, machine, err) : 0;
    return r ? r : disk_files_delete_side_file(path, ".epoch", err);
}

static int volumes_remove_stale_copy(const char *path, unsigned number,
                                     const struct disk_expectation *expected, struct error *err)
{
    struct disk_evidence found;
    auto_close int lock = -1;
    int r = incoming_volumes_abort(path, &expected->machine, err);
    // Don't try the lock of a copy that is kept anyway, because its writer may still hold it.
    const enum disk_copy copy = disk_epoch_find_copy(path, &expected->machine);
    if (r || copy == DISK_COPY_OLD || (copy == DISK_COPY_REPLICA && expected->is_replica))
        return r;
    r = managed_disk_examine_locked(path, &lock, &found, err);
    if (r)
        return r;
    struct disk_facts facts = disk_evidence_judge_copy(&found, expected, number);
    facts.made_by_ferry |= pool_was_made_for(path, &expected->machine);
    return disk_evidence_is_stale_copy(&found, expected, &facts)
               ? pool_delete_volume(path, &expected->machine, &facts, err)
               : 0;
}

int volumes_remove_stale_copies(const json_t *copies, const struct disk_expectation *expected,
                                struct error *err)
{
    const json_t *copy;
    size_t i;
    int result = 0;
    json_array_foreach (copies, i, copy) {
        int r =
            volumes_remove_stale_copy(json_field_text(copy, "path"),
                                      (unsigned)json_field_number(copy, "number"), expected, err);
        result = r ? r : result;
    }
    return result;
}

int volumes_remove(const json_t *pools, const struct pool_removal *removal, struct error *err)
{
    const json_t *object;
    size_t i;
    int result = 0;
    json_array_foreach (pools, i, object) {
        struct pool pool = {0};
        int r = pool_from_json(object, &pool, err);
        if (!r)
            r = pool.type->remove(&pool, removal, err);
        result = r ? r : result; // continue with the other pools
    }
    return result;
}

struct volume_search {
    const char *name;
    bool is_found;
};

static bool volumes_is_searched(void *search, const char *name)
{
    return strcmp(((struct volume_search *)search)->name, name) == 0;
}

static void volumes_note_found(void *search, const struct pool_volume *volume)
{
    ((struct volume_search *)search)->is_found = true;
}

static int volumes_check_unused(const struct pool_removal *removal, const char *path,
                                struct error *err)
{
    return volumes_may_remove(path, &removal->machine, err);
}

int volumes_remove_one(const json_t *object, const char *name, const struct uuid *machine,
                       struct error *err)
{
    const struct pool_removal removal = {
        .machine = *machine, .keys = pool_volume_key(name), .check = volumes_check_unused};
    struct volume_search search = {.name = name};
    const struct pool_visitor visitor = {volumes_is_searched, volumes_note_found, &search};
    struct pool pool = {0};
    char path[PATH_MAX + NAME_MAX + 1];
    int r = pool_from_json(object, &pool, err);
    snprintf(path, sizeof(path), "%s/%.*s", pool.path, NAME_MAX, name);
    if (!r)
        r = pool_activate(path, err);
    if (!r)
        r = pool.type->remove(&pool, &removal, err);
    if (!r) // Ceph silently skips a volume that another machine has used, so check the result
        r = pool.type->list(&pool, &visitor, err);
    return r || !search.is_found
               ? r
               : error_set(
                     err, EPERM,
                     "volume '%s' was used by another machine. Delete it with your storage tools",
                     name);
}

struct volumes_query {
    const json_t *pool;
    const char *host;
    pthread_t thread;
    bool has_thread;
};

// Returns the name of a disk that a failover left in a local pool, or NULL if there is none.
static json_t *volumes_find_lost_disk(const struct pool *pool)
{
    char pattern[PATH_MAX + 64];
    glob_t found = {0};
    snprintf(pattern, sizeof(pattern), "%s/{,*/}*" POOL_LOST_INFIX "[0-9]*.epoch", pool->path);
    if (pool->is_shared || glob(pattern, GLOB_BRACE, NULL, &found) != 0)
        return NULL;
    json_t *result = NULL;
    for (char **path = found.gl_pathv; *path && !result; path++) {
        *strrchr(*path, '.') = 0;
        if (fnmatch(POOL_LOST_PATTERN, *path, FNM_EXTMATCH) == 0)
            result = json_string(*path + strlen(pool->path) + 1);
    }
    globfree(&found);
    return result;
}

static void *volumes_print_pool_space(void *opaque)
{
    const struct volumes_query *query = opaque;
    const char *name = json_field_text(query->pool, "name");
    struct pool pool = {0};
    struct pool_space space = {0};
    struct error err = {0};
    int r = pool_from_json(query->pool, &pool, &err);
    pool.host = query->host;
    if (!r && pool.type->join && pool.host)
        r = pool.type->join(&pool, &err);
    if (!r)
        r = pool.type->space(&pool, &space, &err);
    if (!r && !json_object_get(query->pool, "type")) // a directory
        r = storage_marker_check_writable(pool.path, &err);
    json_auto_t *line = r ? json_pack("{s:s, s:s}", "name", name, "error", err.message)
                          : json_pack("{s:s, s:I, s:I}", "name", name, "size",
                                      (json_int_t)space.size, "free", (json_int_t)space.free);
    if (!r && !json_object_get(query->pool, "type"))
        json_object_set_new(line, "lost_disk", volumes_find_lost_disk(&pool));
    auto_free char *text = json_dumps(line, JSON_COMPACT);
    puts(text ?: "");
    fflush(stdout);
    return NULL;
}

// Each directory gets a thread, so that a hung mount doesn't hide the healthy pools. The other
// types of pools have timeouts.
void volumes_print_space(const json_t *facts)
{
    const json_t *pools = json_object_get(facts, "pools");
    auto_free struct volumes_query *queries = calloc(json_array_size(pools), sizeof(*queries));
    const size_t count = queries ? json_array_size(pools) : 0;
    for (size_t i = 0; i < count; i++) {
        struct volumes_query *query = &queries[i];
        query->pool = json_array_get(pools, i);
        query->host = json_string_value(json_object_get(facts, "host"));
        query->has_thread =
            !json_object_get(query->pool, "type") &&
            pthread_create(&query->thread, NULL, volumes_print_pool_space, query) == 0;
    }
    for (size_t i = 0; i < count; i++)
        if (!queries[i].has_thread)
            volumes_print_pool_space(&queries[i]);
    for (size_t i = 0; i < count; i++)
        if (queries[i].has_thread)
            pthread_join(queries[i].thread, NULL);
}
