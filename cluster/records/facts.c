#include "cluster/records/facts.h"

#include <ctype.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/ids.h"
#include "base/json_fields.h"
#include "cluster/records/storage_proofs.h"
#include "host/pools/pools.h"
#include "vmm/config/machine_spec.h"
#include "vmm/cpu/cpu_host.h"

// ---- words ----

int word_list_take(struct word_list *words, const json_t *array)
{
    size_t count = 0, i;
    const json_t *one;
    words->list = NULL;
    if (!json_array_size(array))
        return 0;
    words->list = calloc(json_array_size(array) + 1, sizeof(*words->list));
    if (!words->list)
        return -ENOMEM;
    json_array_foreach (array, i, one) {
        if (json_string_value(one))
            words->list[count++] = json_string_value(one);
    }
    return 0;
}

void word_list_free(struct word_list *words)
{
    free(words->list);
    words->list = NULL;
}

bool word_is_valid(const char *text)
{
    size_t length = text ? strlen(text) : 0;
    for (size_t i = 0; i < length; i++)
        if (!isgraph((unsigned char)text[i]) || text[i] == ',')
            return false;
    return length > 0 && length < FACTS_WORD_SIZE;
}

int word_list_check(const json_t *array, const char *what, struct error *err)
{
    const json_t *one;
    size_t i;
    if (!array)
        return 0;
    if (!json_is_array(array) || json_array_size(array) > FACTS_WORDS_LIMIT)
        return error_set(err, EINVAL, "\"%s\" must be a list of at most %d strings", what,
                         FACTS_WORDS_LIMIT);
    json_array_foreach (array, i, one) {
        if (!word_is_valid(json_string_value(one)))
            return error_set(
                err, EINVAL,
                "each entry in \"%s\" must be 1 to %d characters, with no spaces or commas", what,
                FACTS_WORD_SIZE - 1);
    }
    return 0;
}

// ---- options ----

int facts_append(json_t *facts, const char *key, json_t *value, struct error *err)
{
    json_t *list = json_object_get(facts, key);
    if (!list && json_object_set_new(facts, key, json_array()) == 0)
        list = json_object_get(facts, key);
    if (list && json_array_size(list) >= FACTS_WORDS_LIMIT) {
        json_decref(value);
        return error_set(err, EINVAL, "too many %s (maximum: %d)", key, FACTS_WORDS_LIMIT);
    }
    return json_array_append_new(list, value) ? error_set(err, ENOMEM, "out of memory") : 0;
}

int facts_add_label(json_t *facts, const char *text, struct error *err)
{
    if (!word_is_valid(text))
        return error_set(err, EINVAL, "invalid label '%s'", text);
    return facts_append(facts, "labels", json_string(text), err);
}

int facts_add_net(json_t *facts, const char *text, struct error *err)
{
    if (!word_is_valid(text))
        return error_set(err, EINVAL, "invalid network name '%s'", text);
    return facts_append(facts, "nets", json_string(text), err);
}

int facts_add_pool(json_t *facts, const char *text, struct error *err)
{
    char name[NAME_LIMIT + 1] = "", where[PATH_MAX];
    const char *equals = strchr(text, '=');
    struct pool pool = {0};
    if (equals && equals - text <= NAME_LIMIT)
        snprintf(name, sizeof(name), "%.*s", (int)(equals - text), text);
    if (!name_is_valid(name))
        return error_set(err, EINVAL,
                         "invalid pool '%s': expected NAME=/DIRECTORY or NAME=TYPE:LOCATION", text);
    if (strcmp(name, "rbd") == 0)
        return error_set(err, EINVAL,
                         "invalid pool '%s': the name is reserved for Ceph images (rbd:POOL/IMAGE)",
                         text);
    // NOLINTNEXTLINE(clang-analyzer-core.NonNullParamChecker): without '=', the name is empty
    size_t length = strlen(equals + 1);
    bool local = length > 6 && strcmp(equals + 1 + length - 6, ",local") == 0;
    if (length >= sizeof(where))
        return error_set(err, ENAMETOOLONG, "path '%s' is too long", text);
    snprintf(where, sizeof(where), "%.*s", (int)(local ? length - 6 : length), equals + 1);
    if (pool_parse(where, &pool, err))
        return -err->code;
    pool.is_shared = !local;
    return facts_append(facts, "pools", pool_to_json(&pool, name), err);
}

int facts_set_ratio(json_t *facts, const char *key, const char *text, struct error *err)
{
    char *end;
    double ratio = strtod(text, &end);
    if (end == text || *end || !(ratio >= 0.1 && ratio <= 100))
        return error_set(err, EINVAL, "invalid ratio '%s': expected a number from 0.1 to 100",
                         text);
    return json_object_set_new(facts, key, json_integer((json_int_t)(ratio * 1000 + 0.5))) == 0
               ? 0
               : error_set(err, ENOMEM, "out of memory");
}

// ---- the processor ----

// The levels of the x86-64 psABI, with Linux's names. Each x86-64 CPU has level 1.
static unsigned level_of(const json_t *features)
{
    unsigned level = CPU_V4;
    for (const struct cpu_feature *f = cpu_features; *f->name; f++)
        if (f->kind >= CPU_V2 && f->kind <= level && !json_list_has(features, f->name))
            level = f->kind - 1u;
    return level;
}

static json_t *split_flags(char *text)
{
    json_t *list = json_array();
    char *rest = text, *word;
    while (list && (word = strtok_r(rest, " \t\n", &rest)) != NULL)
        json_array_append_new(list, json_string(word));
    return list;
}

// Adds the host's model, and replaces `features` by those that guests can get.
static int facts_add_cpu_model(json_t *facts, json_t *features)
{
    struct cpu_host host;
    char text[CPU_MODEL_TEXT_SIZE];
    if (cpu_host_examine(&host, NULL))
        return json_object_set_new(facts, "cpu_model", json_string(""));
    int r = json_array_clear(features);
    for (const struct cpu_feature *f = cpu_features; *f->name; f++)
        if (cpu_feature_is_in(f, &host.features))
            r |= json_array_append_new(features, json_string(f->name));
    return r | json_object_set_new(facts, "cpu_model",
                                   json_string(cpu_model_format(&host.model, text)));
}

int facts_add_cpu(json_t *facts, struct error *err)
{
    FILE *file = fopen("/proc/cpuinfo", "re");
    char *line = NULL, vendor[32] = "", id[120];
    size_t capacity = 0;
    int family = 0, model = 0, stepping = 0;
    json_t *features = NULL;
    uint64_t hash = 0;
    if (!file)
        return error_set_errno(err, errno, "'/proc/cpuinfo'");
    while (!features && getline(&line, &capacity, file) > 0) {
        (void)sscanf(line, "cpu family : %d", &family);
        (void)sscanf(line, "model : %d", &model);
        (void)sscanf(line, "stepping : %d", &stepping);
        (void)sscanf(line, "vendor_id : %31s", vendor);
        if (strncmp(line, "flags", 5) != 0 || !strchr(line, ':'))
            continue;
        hash = storage_hash(UINT64_C(0xcbf29ce484222325), strchr(line, ':') + 1);
        features = split_flags(strchr(line, ':') + 1);
    }
    free(line);
    fclose(file);
    if (!features)
        return error_set(err, ENODATA, "no CPU flags found in '/proc/cpuinfo'");
    snprintf(id, sizeof(id), "%s-%d-%d-%d-%016llx", vendor, family, model, stepping,
             (unsigned long long)hash);
    int r = facts_add_cpu_model(facts, features);
    r |= json_object_set_new(facts, "cpu_level", json_integer(level_of(features)));
    r |= json_object_set_new(facts, "cpu_id", json_string(id));
    r |= json_object_set_new(facts, "cpu_features", features);
    return r ? error_set(err, ENOMEM, "out of memory") : 0;
}

// ---- pools ----

// A path in a pool must not leave the pool's directory.
static bool leaves_pool(const char *file)
{
    for (const char *at = file; at; at = strchr(at, '/')) {
        at += *at == '/';
        if (strncmp(at, "..", 2) == 0 && (at[2] == '/' || at[2] == 0))
            return true;
    }
    return file[0] == '/' || file[0] == 0;
}

int facts_resolve(const json_t *facts, const char *path, char out[PATH_MAX], struct error *err)
{
    size_t length = pool_name_length(path);
    const char *directory = json_field_text(facts_find_pool(facts, path), "path");
    if (length && leaves_pool(path + length + 1))
        return error_set(err, EINVAL, "path '%s' points outside the pool", path);
    if (length && !directory[0])
        return error_set(err, ENOENT, "cannot resolve '%s': pool not found on this host", path);
    const int n = length ? snprintf(out, PATH_MAX, "%s/%s", directory, path + length + 1)
                         : snprintf(out, PATH_MAX, "%s", path);
    return n < PATH_MAX ? 0 : error_set(err, ENAMETOOLONG, "path '%s' is too long", path);
}

bool facts_pool_has_copies(const json_t *pool)
{
    return json_is_false(json_object_get(pool, "shared")) && !json_object_get(pool, "type");
}

// ---- volumes ----

const json_t *facts_find_pool(const json_t *facts, const char *path)
{
    char name[NAME_LIMIT + 1];
    if (!path || !pool_name_length(path))
        return NULL;
    snprintf(name, sizeof(name), "%.*s", (int)pool_name_length(path), path);
    return json_list_find(json_object_get(facts, "pools"), "name", name);
}

// A user-named file in a directory pool isn't a volume: the machine creates it when it starts.
static bool facts_is_volume(const json_t *pool, const struct disk_config *disk)
{
    return pool && disk->size && !disk->base &&
           (json_object_get(pool, "type") ||
            pool_volume_is_generated(disk->path + pool_name_length(disk->path) + 1));
}

json_t *facts_list_volumes(const json_t *facts, const struct machine_config *config, uint32_t disks)
{
    json_t *volumes = json_array();
    for (unsigned i = 0; i < config->disk_count; i++) {
        const struct disk_config *disk = &config->disks[i];
        const json_t *pool = facts_find_pool(facts, disk->path);
        if (disks >> i & 1 && facts_is_volume(pool, disk))
            json_array_append_new(volumes,
                                  json_pack("{s:O, s:s, s:I, s:i}", "pool", pool, "name",
                                            disk->path + pool_name_length(disk->path) + 1, "size",
                                            (json_int_t)disk->size, "index", (int)i));
    }
    return volumes;
}
