#include "host/pools/pools.h"

#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/process/run_program.h"
#include "base/text/text_list.h"
#include "host/disks/inventory.h"

static const struct pool_type *const types[] = {&pool_type_dir, &pool_type_lvm, &pool_type_rbd};
enum { TYPES = sizeof(types) / sizeof(types[0]), PROGRAM_LIMIT_MS = 60000, NUMBER_LENGTH = 8 };

// ferryd must start even if its configuration still has a served pool from 0.4.0, so pool_parse()
// accepts this type. It has no operations, because pool_from_json() rejects it.
static const struct pool_type removed_type = {.name = "nbd"};

static const struct pool_type *find_type(const char *name, size_t length)
{
    for (unsigned i = 0; i < TYPES; i++)
        if (strlen(types[i]->name) == length && memcmp(types[i]->name, name, length) == 0)
            return types[i];
    return NULL;
}

// The names of all types with their syntax, as "/DIRECTORY, dir:/DIRECTORY or lvm:GROUP".
static const char *pool_type_list(char *out, size_t size)
{
    size_t used = (size_t)snprintf(out, size, "/DIRECTORY");
    for (unsigned i = 0; i < TYPES && used < size; i++)
        used += (size_t)snprintf(out + used, size - used, "%s%s", i + 1 < TYPES ? ", " : " or ",
                                 types[i]->syntax);
    return out;
}

int pool_parse(const char *text, struct pool *pool, struct error *err)
{
    char list[260];
    const char *colon = strchr(text, ':');
    if (*text == '/') {
        pool->type = &pool_type_dir;
        return pool->type->find(text, pool->path, err);
    }
    if (strncmp(text, "nbd:", 4) == 0) {
        pool->type = &removed_type;
        snprintf(pool->path, sizeof(pool->path), "%s", text);
        return 0;
    }
    pool->type = colon ? find_type(text, (size_t)(colon - text)) : NULL;
    return pool->type ? pool->type->find(colon + 1, pool->path, err)
                      : error_set(err, EINVAL, "invalid pool location '%s': expected %s", text,
                                  pool_type_list(list, sizeof(list)));
}

json_t *pool_to_json(const struct pool *pool, const char *name)
{
    json_t *object =
        json_pack("{s:s, s:s, s:b}", "name", name, "path", pool->path, "shared", pool->is_shared);
    if (pool->type != &pool_type_dir)
        json_object_set_new(object, "type", json_string(pool->type->name));
    return object;
}

int pool_from_json(const json_t *object, struct pool *pool, struct error *err)
{
    const char *type = json_string_value(json_object_get(object, "type"));
    const char *path = json_string_value(json_object_get(object, "path"));
    pool->type = type ? find_type(type, strlen(type)) : &pool_type_dir;
    pool->is_shared = json_is_true(json_object_get(object, "shared"));
    if (!pool->type)
        return error_set(err, ENOTSUP,
                         "pool type '%s' isn't supported in this version of ferry. Move the disks "
                         "to a directory pool, as described in the 0.5.0 release notes",
                         type);
    return path && (size_t)snprintf(pool->path, sizeof(pool->path), "%s", path) < sizeof(pool->path)
               ? 0
               : error_set(err, EINVAL, "a pool requires a path");
}

int pool_activate(const char *path, struct error *err)
{
    int r = 0;
    for (unsigned i = 0; i < TYPES && !r; i++)
        if (types[i]->activate)
            r = types[i]->activate(path, err);
    return r;
}

bool pool_volume_is_generated(const char *volume)
{
    const char *number = strrchr(volume, '-');
    if (!number || strchr(volume, '/') || strlen(number + 1) != NUMBER_LENGTH)
        return false;
    for (number++; *number; number++)
        if (!isdigit((unsigned char)*number) && (*number < 'a' || *number > 'f'))
            return false;
    return true;
}

size_t pool_storage_length(const char *path)
{
    const char *end = strrchr(path, '/');
    if (!end)
        return 0;
    const char *slash = memrchr(path, '/', (size_t)(end - path));
    const char *name = slash ? slash + 1 : path;
    char directory[NAME_MAX + 1];
    snprintf(directory, sizeof(directory), "%.*s", (int)(end - name), name);
    if (pool_volume_is_generated(directory))
        end = slash ? slash : path;
    return (size_t)(end - path);
}

const char *pool_volume_key(const char *path)
{
    const char *name = basename(path);
    if (pool_volume_is_generated(name))
        return strrchr(name, '-') + 1;
    return inventory_is_disk_name(name) && strlen(name) <= NUMBER_LENGTH ? name : NULL;
}

bool pool_removal_includes(const struct pool_removal *removal, const char *path)
{
    const char *key = pool_volume_key(path);
    if (removal->is_needed && removal->is_needed(removal, path))
        return false;
    return !removal->keys[0] || (key && text_list_has(removal->keys, ' ', key));
}

bool pool_visitor_wants(const struct pool_visitor *visitor, const char *name)
{
    return pool_volume_is_generated(name) &&
           (!visitor->wants || visitor->wants(visitor->opaque, name));
}

int pool_run(const char *const *arguments, const char *package, char **output, struct error *err)
{
    char *text = NULL;
    int r = run_program_within(arguments, package, PROGRAM_LIMIT_MS, &text, err);
    if (output)
        *output = text;
    else
        free(text);
    return r;
}

size_t pool_name_length(const char *path)
{
    const char *colon = strchr(path, ':');
    char name[NAME_LIMIT + 1];
    // Server URLs and Ceph images (rbd:POOL/IMAGE) contain a colon, but don't name a pool of ferry.
    if (!colon || colon - path > NAME_LIMIT || strncmp(colon, "://", 3) == 0 ||
        strncmp(path, "rbd:", 4) == 0)
        return 0;
    snprintf(name, sizeof(name), "%.*s", (int)(colon - path), path);
    return name_is_valid(name) ? strlen(name) : 0;
}
