// Pools in a Ceph cluster. A volume is an image (RBD). Its metadata "ferry.machine" says for which
// machine it was made. Ceph's own program `rbd` does the work.
//
// Ceph locks each image while a machine writes to it (devices/block/rbd_image.h), so such pools
// need no other locking.
#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "host/pools/pools.h"

#define PACKAGE "ceph-common"
#define PREFIX  "rbd:"
#define MARK    "ferry.machine"
#define OWNER   "ferry.owner" // the machine that last used the image

enum { NAME_SIZE = 256 };

// Allows only characters that never need quoting, and no name that looks like an option.
static bool pool_rbd_is_name(const char *name, const char *others)
{
    for (const char *at = name; *at; at++)
        if (!isalnum((unsigned char)*at) && !strchr(others, *at))
            return false;
    return *name && *name != '-' && strlen(name) < NAME_SIZE;
}

static int pool_rbd_find(const char *where, char path[PATH_MAX], struct error *err)
{
    const char *at = strchr(where, '@'), *slash = strchr(where, '/');
    if (!pool_rbd_is_name(where, "._-@/") || at == where ||
        (at && (strchr(at + 1, '@') || !at[1])) ||
        (slash &&
         (slash == where || !slash[1] || strchr(slash + 1, '/') || (at && slash < at + 2))))
        return error_set(err, EINVAL, "invalid Ceph pool '%s': expected [USER@]POOL[/NAMESPACE]",
                         where);
    snprintf(path, PATH_MAX, PREFIX "%s", where);
    return 0;
}

// ---- Ceph's program ----

// The arguments of one call: `rbd --id USER` and up to five others.
struct call {
    char user[NAME_SIZE];
    const char *words[12];
    unsigned count;
};

static const char *begin_call(struct call *call, const struct pool *pool)
{
    const char *location = pool->path + strlen(PREFIX), *at = strchr(location, '@');
    snprintf(call->user, sizeof(call->user), "%.*s", at ? (int)(at - location) : 5,
             at ? location : "admin");
    call->count = 3;
    call->words[0] = "rbd";
    call->words[1] = "--id";
    call->words[2] = call->user;
    return at ? at + 1 : location;
}

// Runs `rbd WORDS... POOL[/NAMESPACE][/VOLUME] LAST...`. *output as for pool_run().
static int pool_rbd_run(const struct pool *pool, const char *const *words, const char *volume,
                        const char *const *last, char **output, struct error *err)
{
    struct call call;
    char image[2 * NAME_SIZE + 2];
    const char *location = begin_call(&call, pool);
    snprintf(image, sizeof(image), "%s%s%s", location, volume ? "/" : "", volume ? volume : "");
    while (*words)
        call.words[call.count++] = *words++;
    call.words[call.count++] = image;
    while (last && *last)
        call.words[call.count++] = *last++;
    call.words[call.count] = NULL;
    return pool_run(call.words, PACKAGE, output, err);
}

// Like pool_rbd_run(), but returns the output as JSON, or NULL with a message.
static json_t *pool_rbd_ask(const struct pool *pool, const char *const *words, const char *volume,
                            struct error *err)
{
    static const char *const format[] = {"--format", "json", NULL};
    char *text = NULL;
    if (pool_rbd_run(pool, words, volume, format, &text, err))
        return NULL;
    json_t *answer = json_loads(text, 0, NULL);
    free(text);
    if (!answer)
        error_set(err, EPROTO, "cannot parse the output of rbd");
    return answer;
}

// ---- volumes ----

static json_t *pool_rbd_describe(const struct pool *pool, const char *volume, struct error *err)
{
    static const char *const info[] = {"info", NULL};
    return pool_rbd_ask(pool, info, volume, err);
}

static int set_mark(const struct pool *pool, const char *volume, const struct uuid *machine,
                    struct error *err)
{
    static const char *const set[] = {"image-meta", "set", NULL};
    char text[UUID_TEXT_SIZE];
    const char *const mark[] = {MARK, uuid_format(machine, text), NULL};
    return pool_rbd_run(pool, set, volume, mark, NULL, err);
}

// Another host may create the same volume concurrently. So a failed `rbd create` is ignored if the
// volume exists afterwards.
static int pool_rbd_create(const struct pool *pool, const char *volume, uint64_t size,
                           const struct uuid *machine, struct error *err)
{
    static const char *const make[] = {"create", NULL}, *const resize[] = {"resize", NULL};
    char bytes[32];
    struct error why = {0};
    if (!pool_rbd_is_name(volume, "._-"))
        return error_set(err, EINVAL, "invalid Ceph image name '%s'", volume);
    snprintf(bytes, sizeof(bytes), "%lluB", (unsigned long long)size);
    const char *const with_size[] = {"--size", bytes, "--no-progress", NULL};
    json_auto_t *image = pool_rbd_describe(pool, volume, &why);
    int made = image ? 0 : pool_rbd_run(pool, make, volume, with_size, NULL, err);
    if (!image)
        image = pool_rbd_describe(pool, volume, &why);
    if (!image)
        return made ? made : error_set(err, why.code, "%s", why.message);
    uint64_t present = (uint64_t)json_integer_value(json_object_get(image, "size"));
    int r = machine ? set_mark(pool, volume, machine, err) : 0;
    return r || present >= size ? r : pool_rbd_run(pool, resize, volume, with_size, NULL, err);
}

// Returns NULL if the volume has no metadata, or doesn't exist.
static json_t *pool_rbd_read_metadata(const struct pool *pool, const char *volume)
{
    static const char *const list[] = {"image-meta", "ls", NULL};
    return pool_rbd_ask(pool, list, volume, &(struct error){0});
}

// Whether the volume was made for the machine, and no other has used it since.
static bool is_of(const struct pool *pool, const char *volume, const struct uuid *machine)
{
    char text[UUID_TEXT_SIZE];
    json_auto_t *metadata = pool_rbd_read_metadata(pool, volume);
    const char *mark = json_string_value(json_object_get(metadata, MARK));
    const char *owner = json_string_value(json_object_get(metadata, OWNER));
    uuid_format(machine, text);
    return mark && strcmp(mark, text) == 0 && (!owner || strncmp(owner, text, strlen(text)) == 0);
}

// Ceph itself refuses to remove an image that a client has open, so the removal's check isn't
// needed.
static int pool_rbd_remove_marked(const struct pool *pool, const struct pool_removal *removal,
                                  struct error *err)
{
    static const char *const list[] = {"ls", NULL}, *const rm[] = {"rm", NULL},
                             *const quiet[] = {"--no-progress", NULL};
    json_t *volumes = pool_rbd_ask(pool, list, NULL, err), *volume;
    size_t i;
    int r = volumes ? 0 : -err->code;
    json_array_foreach (volumes, i, volume) {
        const char *name = json_string_value(volume);
        struct error why = {0};
        if (name && pool_volume_is_generated(name) && pool_removal_includes(removal, name) &&
            is_of(pool, name, &removal->machine) && pool_rbd_run(pool, rm, name, quiet, NULL, &why))
            r = error_set(err, why.code, "%s", why.message);
    }
    json_decref(volumes);
    return r;
}

static int pool_rbd_list(const struct pool *pool, const struct pool_visitor *visitor,
                         struct error *err)
{
    static const char *const list[] = {"ls", NULL};
    json_auto_t *names = pool_rbd_ask(pool, list, NULL, err);
    for (size_t i = 0; i < json_array_size(names); i++) {
        struct pool_volume volume = {.name = json_string_value(json_array_get(names, i))};
        if (!volume.name || !pool_visitor_wants(visitor, volume.name))
            continue;
        json_auto_t *metadata = pool_rbd_read_metadata(pool, volume.name);
        if (uuid_parse(json_field_text(metadata, MARK), &volume.machine) != 0)
            continue;
        json_auto_t *image = pool_rbd_describe(pool, volume.name, &(struct error){0});
        volume.size = json_field_number(image, "size");
        visitor->visit(visitor->opaque, &volume);
    }
    return names ? 0 : -err->code;
}

static int pool_rbd_space(const struct pool *pool, struct pool_space *out, struct error *err)
{
    struct call call;
    const char *location = begin_call(&call, pool);
    const char *const arguments[] = {"ceph", "--id", call.user, "df", "--format", "json", NULL};
    auto_free char *text = NULL, *name = strndup(location, strcspn(location, "/"));
    int r = pool_run(arguments, PACKAGE, &text, err);
    json_auto_t *answer = r || !name ? NULL : json_loads(text, 0, NULL);
    const json_t *entry = json_list_find(json_object_get(answer, "pools"), "name", name);
    out->free = json_field_number(json_object_get(entry, "stats"), "max_avail");
    out->size = out->free + json_field_number(json_object_get(entry, "stats"), "stored");
    return r || out->size
               ? r
               : error_set(err, ENOENT, "Ceph returned no information for pool '%s'", location);
}

const struct pool_type pool_type_rbd = {
    .name = "rbd",
    .syntax = "rbd:[USER@]POOL",
    .find = pool_rbd_find,
    .create = pool_rbd_create,
    .remove = pool_rbd_remove_marked,
    .list = pool_rbd_list,
    .space = pool_rbd_space,
};
