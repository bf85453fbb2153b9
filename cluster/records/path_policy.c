#include "cluster/records/path_policy.h"

#include <ctype.h>
#include <fnmatch.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/files/confined_path.h"
#include "base/files/path_prefix.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "base/net/net_reach.h"
#include "cluster/records/facts.h"
#include "cluster/records/records.h"
#include "cluster/records/whereabouts.h"
#include "cluster/worker/cluster_copy.h"
#include "host/disks/storage_marker.h"
#include "host/pools/pools.h"
#include "vmm/config/path_rules.h"

static const char *const trust_level_names[] = {
    [TRUST_OPERATOR] = "operator", [TRUST_ADMIN] = "admin", [TRUST_LOCAL] = "local"};

static enum trust_level trust_level_find(const char *name)
{
    enum trust_level trust = TRUST_LOCAL;
    while (trust > TRUST_OPERATOR && (!name || strcmp(name, trust_level_names[trust]) != 0))
        trust--;
    return trust;
}

// ---- the names in a configuration ----

enum use { USE_READ, USE_WRITE, USE_TAP, USE_SOCKET, USE_REACH };
static const char *const use_names[] = {"read", "write", "tap", "socket", "reach"};
enum { KEY_SIZE = PATH_MAX + 8, BASES_LIMIT = 64 };

// Called for a path, interface or address in a configuration. May replace the string.
typedef int visit_name(void *opaque, char **name, enum use use);

struct visitor {
    visit_name *visit;
    void *opaque;
    int result; // of the first call that has failed; no call follows it
};

static void path_policy_visit_one(struct visitor *visitor, char **name, enum use use)
{
    if (!visitor->result && *name && **name)
        visitor->result = visitor->visit(visitor->opaque, name, use);
}

// The addresses that a guest reaches only with an administrator's permission
// (base/net/net_reach.h).
static void path_policy_visit_reach(struct visitor *visitor, const char *list)
{
    for (const char *at = list; at && *at;) {
        const size_t length = strcspn(at, ",");
        auto_free char *entry = strndup(at, length);
        at += length + (at[length] == ',');
        if (!entry)
            visitor->result = -ENOMEM;
        else if (!net_reach_is_usual(entry))
            path_policy_visit_one(visitor, &entry, USE_REACH);
    }
}

static void path_policy_visit_devices(struct visitor *visitor, struct machine_spec *spec)
{
    struct machine_config *config = &spec->config;
    // The seed needs write access even if the guest only reads it, because cluster_disk_make()
    // writes it.
    const bool has_image = spec->image && !cluster_copy_of(spec);
    const struct disk_config *seed = has_image ? machine_config_find_seed(config) : NULL;
    for (unsigned i = 0; i < config->disk_count; i++) {
        struct disk_config *disk = &config->disks[i];
        const bool is_written = !disk->read_only || disk == seed;
        path_policy_visit_one(visitor, &disk->path, is_written ? USE_WRITE : USE_READ);
        path_policy_visit_one(visitor, &disk->base, USE_READ);
    }
    for (unsigned i = 0; i < config->net_count; i++) {
        struct net_config *net = &config->nets[i];
        if (net->kind == NET_TAP || net->kind == NET_SOCKET)
            path_policy_visit_one(visitor, &net->interface,
                                  net->kind == NET_TAP ? USE_TAP : USE_SOCKET);
        if (net->kind == NET_MACVTAP)
            path_policy_visit_one(visitor, &net->interface, USE_TAP);
        path_policy_visit_reach(visitor, net->allow);
    }
    for (unsigned i = 0; i < config->share_count; i++)
        path_policy_visit_one(visitor, &config->shares[i].path, USE_WRITE);
}

static void path_policy_visit_member(struct visitor *visitor, json_t *object, const char *key,
                                     enum use use)
{
    if (!*json_field_text(object, key))
        return;
    auto_free char *name = strdup(json_field_text(object, key));
    path_policy_visit_one(visitor, &name, use);
    if (!visitor->result && json_object_set_new(object, key, json_string(name)) != 0)
        visitor->result = -ENOMEM;
}

// Calls `visit` for all names, until it returns non-zero.
static int visit_names(struct machine_spec *spec, visit_name *visit, void *opaque)
{
    struct visitor visitor = {.visit = visit, .opaque = opaque};
    struct machine_config *config = &spec->config;
    path_policy_visit_one(&visitor, &config->kernel, USE_READ);
    path_policy_visit_one(&visitor, &config->initrd, USE_READ);
    path_policy_visit_one(&visitor, &config->firmware_vars, USE_WRITE);
    path_policy_visit_one(&visitor, &config->vsock.socket, USE_SOCKET);
    // The files that a clone or a restored machine is made of (cluster/worker/cluster_copy.h).
    json_t *copy = cluster_copy_of(spec), *files = json_object_get(copy, "files");
    path_policy_visit_member(&visitor, copy, "directory", USE_WRITE);
    for (size_t i = 0; i < json_array_size(files); i++) {
        path_policy_visit_member(&visitor, json_array_get(files, i), "path", USE_READ);
        path_policy_visit_member(&visitor, json_array_get(files, i), "directory", USE_WRITE);
    }
    path_policy_visit_devices(&visitor, spec);
    return visitor.result;
}

// ---- the trust levels in a record ----

static void write_key(char key[KEY_SIZE], enum use use, const char *name)
{
    snprintf(key, KEY_SIZE, "%s %s", use_names[use], name);
}

// Finds the trust level of a path. Write access implies read access. A NULL policy is from an old
// record.
static enum trust_level trust_level_of(const json_t *path_policy, enum use use, const char *name)
{
    char key[KEY_SIZE];
    if (!path_policy)
        return TRUST_LOCAL;
    write_key(key, use, name);
    enum trust_level found = trust_level_find(json_string_value(json_object_get(path_policy, key)));
    enum trust_level written =
        use == USE_READ ? trust_level_of(path_policy, USE_WRITE, name) : found;
    return written > found ? written : found;
}

static json_t *path_policy_load(const char *text)
{
    return text ? json_loads(text, 0, NULL) : NULL;
}

enum trust_level path_policy_level_of_disk(const char *path_policy, const char *path)
{
    json_auto_t *all = path_policy_load(path_policy);
    return trust_level_of(all, USE_WRITE, path);
}

struct collection {
    const json_t *path_policy;
    json_t *names; // the trust level of each path, as an integer
};

static void path_policy_collect(struct collection *all, enum use use, const char *name)
{
    char key[KEY_SIZE];
    write_key(key, use, name);
    json_object_set_new(all->names, key, json_integer(trust_level_of(all->path_policy, use, name)));
    if (use == USE_WRITE)
        path_policy_collect(all, USE_READ, name);
}

static int collect_name(void *opaque, char **name, enum use use)
{
    path_policy_collect(opaque, use, *name);
    return 0;
}

// Returns all paths of a record with their trust levels. `record` may be NULL.
static json_t *list_names(const struct machine_record *record)
{
    json_auto_t *path_policy = path_policy_load(record ? record->path_policy : NULL);
    struct collection all = {.path_policy = path_policy, .names = json_object()};
    const char *texts[] = {record ? record->config_text : NULL, record ? record->next : NULL};
    for (size_t i = 0; i < sizeof(texts) / sizeof(texts[0]); i++) {
        auto_spec struct machine_spec spec = {0};
        machine_spec_parse(&spec, texts[i], NULL);
        visit_names(&spec, collect_name, &all);
    }
    if (record && strpbrk(record->restore, "/:")) // the name of a snapshot is no path
        path_policy_collect(&all, USE_READ, record->restore);
    return all.names;
}

// Returns the level of a key after a change by `caller`. `old` is from list_names().
static enum trust_level path_policy_level_after(const json_t *old, const char *key,
                                                enum trust_level caller)
{
    const json_t *known = json_object_get(old, key);
    if (known)
        return (enum trust_level)json_integer_value(known);
    if (strcmp(basename(key), CLUSTER_COPY_SEED) != 0)
        return caller;
    // A read-only disk can become the seed through a change that doesn't name it, such as the
    // removal of the first disk. That isn't the caller's approval.
    char read_key[KEY_SIZE];
    write_key(read_key, USE_READ, strchr(key, ' ') + 1);
    const json_t *read = json_object_get(old, read_key);
    const bool is_lower = read && json_integer_value(read) < caller;
    return is_lower ? (enum trust_level)json_integer_value(read) : caller;
}

static void path_policy_add_base(json_t *bases, const char *name)
{
    if (name && !json_list_has(bases, name) && json_array_size(bases) < BASES_LIMIT)
        json_array_append_new(bases, json_string(name));
}

// Returns a new array of a record's current and former bases, with the most recently used first.
static json_t *path_policy_list_bases(const struct machine_record *record)
{
    json_auto_t *path_policy = path_policy_load(record->path_policy);
    auto_spec struct machine_spec spec = {0};
    json_t *bases = json_array(), *name;
    size_t i;
    machine_spec_parse(&spec, record->config_text, NULL);
    for (i = 0; i < spec.config.disk_count; i++)
        path_policy_add_base(bases, spec.config.disks[i].base);
    json_array_foreach (json_object_get(path_policy, "bases"), i, name)
        path_policy_add_base(bases, json_string_value(name));
    return bases;
}

char *path_policy_update(const struct machine_record *before, const struct machine_record *after,
                         enum trust_level caller)
{
    json_auto_t *old = list_names(before), *names = list_names(after), *path_policy = json_object();
    json_t *value;
    const char *key;
    json_object_foreach (names, key, value) {
        const enum trust_level trust = path_policy_level_after(old, key, caller);
        if (trust > TRUST_OPERATOR)
            json_object_set_new(path_policy, key, json_string(trust_level_names[trust]));
    }
    json_auto_t *bases = before ? path_policy_list_bases(before) : NULL;
    if (json_array_size(bases))
        json_object_set(path_policy, "bases", bases);
    return json_dumps(path_policy, JSON_COMPACT | JSON_SORT_KEYS);
}

// Whether the policy has a level that the one before doesn't have. A configuration that this
// version can't read completely may hide the path that such a level is meant for.
static bool path_policy_has_grown(const struct machine_record *before,
                                  const struct machine_record *after)
{
    json_auto_t *old = path_policy_load(before ? before->path_policy : "{}");
    json_auto_t *levels = path_policy_load(after->path_policy);
    const char *key;
    json_t *value;
    json_object_foreach (old ? levels : NULL, key, value)
        if (trust_level_find(json_string_value(value)) >
            trust_level_find(json_string_value(json_object_get(old, key))))
            return true;
    return false;
}

static bool path_policy_is_readable(const struct machine_record *record)
{
    auto_spec struct machine_spec spec = {0};
    return machine_spec_parse(&spec, record->config_text, NULL) == 0 &&
           machine_spec_parse(&spec, record->next, NULL) == 0;
}

bool path_policy_is_kept(const struct machine_record *before, const struct machine_record *after)
{
    if (!path_policy_is_readable(after) && path_policy_has_grown(before, after))
        return false;
    json_auto_t *old = list_names(before), *names = list_names(after);
    json_t *value;
    const char *key;
    bool kept = true;
    json_object_foreach (names, key, value) {
        kept = kept && json_integer_value(value) <= json_integer_value(json_object_get(old, key));
    }
    return kept;
}

// ---- what a host offers ----

int path_policy_add_directory(json_t *facts, const char *text, struct error *err)
{
    const char *path = strchr(text, '=');
    size_t length = path ? strlen(++path) : 0;
    enum trust_level role = TRUST_OPERATOR;
    while (path && role < TRUST_LOCAL &&
           (strncmp(text, trust_level_names[role], (size_t)(path - 1 - text)) != 0 ||
            trust_level_names[role][path - 1 - text]))
        role++;
    bool read_only = length > 3 && strcmp(path + length - 3, ",ro") == 0;
    length -= read_only ? 3 : 0;
    while (length > 1 && path[length - 1] == '/')
        length--;
    if (!path || role == TRUST_LOCAL || *path != '/' || length >= PATH_MAX)
        return error_set(
            err, EINVAL,
            "invalid value '%s': expected operator=/DIRECTORY[,ro] or admin=/DIRECTORY[,ro]", text);
    json_t *offer = json_pack("{s:s, s:s%, s:b}", "role", trust_level_names[role], "path", path,
                              length, "read_only", read_only);
    return facts_append(facts, "directories", offer, err);
}

static bool contains(const json_t *offer, const char *whole)
{
    const char *path = json_string_value(json_object_get(offer, "path"));
    auto_free char *directory = path && *path == '/' ? realpath(path, NULL) : NULL;
    return directory && path_strip_directory(whole, directory);
}

void path_policy_protect(json_t *facts, const char *file)
{
    json_t *directories = json_object_get(facts, "directories"), *pool;
    auto_free char *whole = file ? realpath(file, NULL) : NULL;
    size_t i;
    for (i = json_array_size(directories); whole && i-- > 0;) {
        const json_t *directory = json_array_get(directories, i);
        if (!contains(directory, whole))
            continue;
        log_error("host-dir: ignoring '%s' because it contains '%s'. Use a directory that only "
                  "contains machine files",
                  json_string_value(json_object_get(directory, "path")), file);
        json_array_remove(directories, i);
    }
    json_array_foreach (json_object_get(facts, "pools"), i, pool) {
        if (!whole || !contains(pool, whole))
            continue;
        log_error("host-pool: clients can't use '%s' because it contains '%s'. Move that file out "
                  "of the pool",
                  json_string_value(json_object_get(pool, "name")), file);
        json_object_set_new(pool, "closed", json_true());
    }
}

// Returns the length of `directory`, or -errno with a message.
static int confine(const char *directory, const char *file, char out[PATH_MAX], struct error *err)
{
    if (fnmatch("?(*/)..?(/*)", file, FNM_EXTMATCH) == 0)
        return error_set(err, EPERM, "path '%.60s' points outside the allowed directory", file);
    if (path_is_reserved(file) || strstr(file, STORAGE_MARKER_NAME))
        return error_set(err, EPERM, "file name '%.60s' is reserved for ferry", file);
    if (snprintf(out, PATH_MAX, "%s/%s", directory, file) >= PATH_MAX)
        return error_set(err, ENAMETOOLONG, "path '%.60s...' is too long", file);
    return (int)strlen(directory);
}

// A volume's name is passed to storage tools and servers, so it must not contain special
// characters. Directories are confined when the file is opened.
static int resolve_volume(const json_t *facts, const json_t *pool, const char *name,
                          char out[PATH_MAX], struct error *err)
{
    const char *volume = name + pool_name_length(name) + 1;
    if (json_is_true(json_object_get(pool, "closed")))
        return error_set(err, EPERM,
                         "cannot use '%.60s': the pool is closed to clients on this host because "
                         "it contains a private key (see the ferryd log)",
                         name);
    int r = facts_resolve(facts, name, out, err);
    if (r || !json_object_get(pool, "type"))
        return r ? r : confine(json_string_value(json_object_get(pool, "path")), volume, out, err);
    for (const char *at = volume; *at; at++)
        if (!isalnum((unsigned char)*at) && !strchr("+_.-", *at))
            return error_set(err, EPERM, "invalid volume name '%s'", name);
    return 0;
}

static int path_policy_refuse(enum use use, enum trust_level trust, const char *name,
                              struct error *err)
{
    if (use == USE_REACH)
        return error_set(err, EPERM,
                         "only an administrator can set allow=%.60s, which gives the guest access "
                         "to cluster hosts, link-local addresses or metadata services",
                         name);
    const char *slash = strrchr(name, '/');
    if (use == USE_TAP || use == USE_SOCKET || *name != '/')
        return error_set(err, EPERM,
                         "'%.60s' is only available to the host's local users. Run `ferry vm "
                         "create` on the host",
                         name);
    return error_set(
        err, EPERM,
        "the %s role can't %s '%.70s'. Add this line to the host's ferryd.conf: host-dir = %s=%.*s",
        trust_level_names[trust], use == USE_WRITE ? "write to" : "access", name,
        trust_level_names[trust], slash == name ? 1 : (int)(slash - name), name);
}

// Returns the length of the directory to which `out` is confined, 0, or -errno with a message.
static int resolve_name(const json_t *facts, enum trust_level trust, enum use use, const char *name,
                        char out[PATH_MAX], struct error *err)
{
    const json_t *pool = facts_find_pool(facts, name), *directory;
    size_t i;
    if (use == USE_REACH) {
        snprintf(out, PATH_MAX, "%s", name);
        return trust >= TRUST_ADMIN ? 0 : path_policy_refuse(use, trust, name, err);
    }
    if (trust == TRUST_LOCAL || (pool_name_length(name) && !pool))
        return facts_resolve(facts, name, out, err); // also reports a missing pool
    if (use == USE_TAP || use == USE_SOCKET)
        return path_policy_refuse(use, trust, name, err);
    if (pool)
        return resolve_volume(facts, pool, name, out, err);
    json_array_foreach (json_object_get(facts, "directories"), i, directory) {
        const char *path = json_string_value(json_object_get(directory, "path"));
        const char *role = json_string_value(json_object_get(directory, "role"));
        const char *file = path ? path_strip_directory(name, path) : NULL;
        bool read_only = json_is_true(json_object_get(directory, "read_only"));
        if (file && trust_level_find(role) <= trust && (use == USE_READ || !read_only))
            return confine(path, file, out, err);
    }
    return path_policy_refuse(use, trust, name, err);
}

bool path_policy_may_create(const json_t *facts, const char *path_policy, const char *name)
{
    json_auto_t *all = path_policy_load(path_policy);
    char path[PATH_MAX];
    return resolve_name(facts, trust_level_of(all, USE_READ, name), USE_WRITE, name, path, NULL) >=
           0;
}

// Whether others than the host's users can write where this path lies.
static bool path_policy_is_offered(const json_t *facts, const char *path)
{
    static const char *const lists[] = {"pools", "directories"};
    for (size_t k = 0; k < sizeof(lists) / sizeof(lists[0]); k++) {
        const json_t *offer;
        size_t i;
        json_array_foreach (json_object_get(facts, lists[k]), i, offer)
            if (!json_is_true(json_object_get(offer, "read_only")) &&
                path_strip_directory(path, json_field_text(offer, "path")))
                return true;
    }
    return false;
}

struct resolution {
    const json_t *facts, *path_policy;
    json_t **rules;             // may be NULL
    const char *made_directory; // where ferry makes the machine's disk, or NULL
    struct error *err;
};

// Adds the rule for a path that isn't confined.
static int path_policy_add_named(const struct resolution *resolution, enum use use,
                                 const char *path)
{
    const char *made = resolution->made_directory;
    if ((use != USE_READ && use != USE_WRITE) || *path != '/' ||
        path_policy_is_offered(resolution->facts, path))
        return 0;
    if (!made || !path_strip_directory(path, made))
        return path_rules_add(resolution->rules, path, 0);
    // The user only named the parent directory, with version 0.4.0's `--pool /DIRECTORY`.
    auto_free char *pool = strndup(made, (size_t)(basename(made) - made));
    return pool ? path_rules_add(resolution->rules, pool, 0) : -ENOMEM;
}

static int path_policy_resolve_one(const struct resolution *resolution, enum use use,
                                   const char *name, char out[PATH_MAX])
{
    const enum trust_level trust = trust_level_of(resolution->path_policy, use, name);
    const int length = resolve_name(resolution->facts, trust, use, name, out, resolution->err);
    if (length < 0 || !resolution->rules)
        return length < 0 ? length : 0;
    const int r = length ? path_rules_add(resolution->rules, out, (size_t)length)
                         : path_policy_add_named(resolution, use, out);
    return r ? error_set(resolution->err, ENOMEM, "out of memory") : 0;
}

int path_policy_resolve(const json_t *facts, const char *path_policy, const char *name,
                        char out[PATH_MAX], json_t **rules, struct error *err)
{
    json_auto_t *all = path_policy_load(path_policy);
    const struct resolution resolution = {
        .facts = facts, .path_policy = all, .rules = rules, .err = err};
    return path_policy_resolve_one(&resolution, USE_READ, name, out);
}

static int resolve_member(void *opaque, char **name, enum use use)
{
    const struct resolution *resolution = opaque;
    char path[PATH_MAX];
    const int r = path_policy_resolve_one(resolution, use, *name, path);
    return r ? r : machine_config_set_text(name, path, resolution->err);
}

static int check_member(void *opaque, char **name, enum use use)
{
    return use == USE_REACH ? resolve_member(opaque, name, use) : 0;
}

int path_policy_check_reach(const struct machine_record *record, struct error *err)
{
    const char *texts[] = {record->config_text, record->next};
    struct resolution resolution = {.path_policy = path_policy_load(record->path_policy),
                                    .err = err};
    int r = 0;
    for (size_t i = 0; i < sizeof(texts) / sizeof(texts[0]) && !r; i++) {
        auto_spec struct machine_spec spec = {0};
        machine_spec_parse(&spec, texts[i], NULL);
        r = visit_names(&spec, check_member, &resolution);
    }
    json_decref((json_t *)(uintptr_t)resolution.path_policy);
    return r == -ENOMEM ? error_set(err, ENOMEM, "out of memory") : r;
}

// Adds a rule for a former base if an operator could read it on this host. It gets no higher trust
// level, because a client host can write the list, and the path may now hold a different file.
static int path_policy_resolve_base(const json_t *facts, const char *name, json_t **rules)
{
    char rule[KEY_SIZE] = PATH_RULES_BASE, in_pool[KEY_SIZE];
    const json_t *pool = whereabouts_pool_of(facts, name);
    const char *file = pool ? path_strip_directory(name, json_field_text(pool, "path")) : NULL;
    if (file)
        snprintf(in_pool, sizeof(in_pool), "%s:%s", json_field_text(pool, "name"), file);
    const int length = resolve_name(facts, TRUST_OPERATOR, USE_READ, file ? in_pool : name,
                                    rule + strlen(rule), NULL);
    return length > 0 ? path_rules_add(rules, rule, (size_t)length) : 0;
}

int path_policy_resolve_spec(const json_t *facts, const char *path_policy,
                             struct machine_spec *spec, struct error *err)
{
    json_auto_t *all = path_policy_load(path_policy);
    for (unsigned i = 0; i < spec->config.disk_count; i++) {
        struct disk_config *disk = &spec->config.disks[i];
        // The API refuses qcow2, but client hosts write records themselves. The policy doesn't
        // cover backing files.
        if (disk->is_qcow2)
            return disk_config_refuse_qcow2(disk->path, "a cluster", err);
        disk->is_local = whereabouts_is_local(facts, disk->path);
        // The pool has already created this volume (facts_list_volumes()). Remove the size, so that
        // the machine doesn't try to create the disk itself.
        if (json_object_get(whereabouts_pool_of(facts, disk->path), "type"))
            disk->size = 0;
    }
    struct machine_config *config = &spec->config;
    const char *first = spec->image && config->disk_count ? config->disks[0].path : "";
    auto_free char *made =
        *first == '/' ? strndup(first, (size_t)(basename(first) - 1 - first)) : NULL;
    struct resolution resolution = {.facts = facts,
                                    .path_policy = all,
                                    .rules = &config->path_rules,
                                    .made_directory = made,
                                    .err = err};
    int r = visit_names(spec, resolve_member, &resolution);
    const json_t *bases = json_object_get(all, "bases");
    for (size_t i = 0; i < json_array_size(bases) && !r; i++)
        r = path_policy_resolve_base(facts, json_string_value(json_array_get(bases, i)) ?: "",
                                     &config->path_rules);
    return r == -ENOMEM ? error_set(err, ENOMEM, "out of memory") : r;
}

int path_policy_describe(const json_t *facts, const char *path_policy, const char *text,
                         const char *uuid, struct machine_spec *spec, struct error *err)
{
    int r = machine_spec_parse(spec, text, err);
    machine_spec_identify(spec, uuid);
    return r ? r : path_policy_resolve_spec(facts, path_policy, spec, err);
}

int path_policy_limit_networks(struct machine_config *config, const char *networks,
                               struct error *err)
{
    int r = 0;
    for (unsigned i = 0; networks && i < config->net_count && !r; i++)
        if (config->nets[i].kind == NET_USER)
            r = machine_config_set_text(&config->nets[i].allow, *networks ? networks : NULL, err);
    return r;
}
