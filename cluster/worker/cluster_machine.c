#include "cluster/worker/cluster_machine.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/text/base64.h"
#include "host/images/catalogue.h"
#include "host/machines/image_check.h"
#include "host/machines/machine_options.h"
#include "host/pools/volumes.h"
#include "vmm/config/machine_size.h"
#include "vmm/config/machine_spec.h"
#include "vmm/cpu/cpu_model.h"

// Bytes. All hosts of the cluster keep each configuration in memory.
enum { USER_DATA_LIMIT = 64 << 10 };

// ---- the version ----

json_t *cluster_machine_image_json(const struct image_version *version)
{
    json_t *object =
        json_pack("{s:s, s:s, s:s, s:b, s:s}", "name", version->name, "checksum", version->checksum,
                  "url", version->url, "http", version->http, "user", version->user);
    if (version->firmware)
        json_object_set_new(object, "firmware", json_string(firmware_names[version->firmware]));
    return object;
}

static bool cluster_machine_take_text(const json_t *object, const char *key, char *out, size_t size)
{
    const char *text = json_string_value(json_object_get(object, key));
    return text && (size_t)snprintf(out, size, "%s", text) < size;
}

int cluster_machine_read_image(const json_t *object, struct image_version *version,
                               struct error *err)
{
    *version = (struct image_version){
        .http = json_field_flag(object, "http"),
        .firmware = firmware_find(json_string_value(json_object_get(object, "firmware"))),
    };
    if (cluster_machine_take_text(object, "name", version->name, sizeof(version->name)) &&
        cluster_machine_take_text(object, "checksum", version->checksum,
                                  sizeof(version->checksum)) &&
        cluster_machine_take_text(object, "url", version->url, sizeof(version->url)) &&
        cluster_machine_take_text(object, "user", version->user, sizeof(version->user)))
        return 0;
    return error_set(err, EINVAL,
                     "\"image\" requires \"name\", \"checksum\", \"url\" and \"user\"");
}

const json_t *cluster_machine_find_image(const json_t *images, const char *reference)
{
    char published[IMAGE_NAME_SIZE] = "";
    const json_t *image, *by_digest = NULL;
    size_t i, length = strlen(reference), digests = 0;
    if (catalogue_find_name(reference, published, NULL) <= 0)
        published[0] = 0;
    json_array_foreach (images, i, image) {
        const char *name = json_string_value(json_object_get(image, "name"));
        const char *digest = json_string_value(json_object_get(image, "digest"));
        if (name && *name && (strcmp(name, reference) == 0 || strcmp(name, published) == 0))
            return image;
        if (digest && length >= IMAGE_SHORTEST_DIGEST && strncmp(digest, reference, length) == 0 &&
            !digests++)
            by_digest = image;
    }
    return digests == 1 ? by_digest : NULL;
}

// Fails if another host has since given the name of this host's image to another disk. A new import
// that the cluster hasn't heard of yet passes.
static int cluster_machine_check_name(const struct image_version *own, const json_t *images,
                                      struct error *err)
{
    const char *digest = own->checksum + strlen("sha256:");
    const json_t *newest = cluster_machine_find_image(images, own->name);
    const json_t *listed = cluster_machine_find_image(images, digest);
    if (!newest || !listed || newest == listed ||
        strcmp(json_field_text(json_object_get(listed, "version"), "name"), own->name) != 0)
        return 0;
    return error_set(err, EINVAL,
                     "image '%s' is ambiguous: this host has %.12s, but the cluster has the newer "
                     "%.12s. Specify a digest, or import the newer image on this host",
                     own->name, digest, json_field_text(newest, "digest"));
}

int cluster_machine_find_version(const char *reference, const json_t *images,
                                 const struct image_pull_options *options,
                                 struct image_version *version, struct error *err)
{
    struct image_store store;
    int r = image_store_open(&store, NULL, err);
    if (r)
        return r;
    r = image_store_find_version(&store, reference, options, version, err);
    image_store_close(&store);
    if (!r)
        return *version->url ? 0 : cluster_machine_check_name(version, images, err);
    const json_t *image = r != -ENOTSUP ? cluster_machine_find_image(images, reference) : NULL;
    if (!image)
        return r;
    *err = (struct error){0};
    return cluster_machine_read_image(json_object_get(image, "version"), version, err);
}

// ---- the directory for the machine's files ----

// Collects the names of the shared or the local pools that are directories, which disks from images
// need. Fails if `wanted` is a pool of another type (NULL: none is wanted).
static json_t *list_pools(const json_t *hosts, bool shared, const char *wanted, struct error *err)
{
    json_t *names = json_array();
    const json_t *host, *pool;
    size_t i, k;
    json_array_foreach (hosts, i, host) {
        json_array_foreach (json_object_get(host, "pools"), k, pool) {
            const char *name = json_string_value(json_object_get(pool, "name"));
            const char *type = json_string_value(json_object_get(pool, "type"));
            if (name && type && wanted && strcmp(name, wanted) == 0)
                error_refuse(err, "invalid-params", EINVAL,
                             "the system disk requires a directory pool, but '%s' is of type '%s'. "
                             "To put a data disk in that pool, pass --disk %s:20G",
                             name, type, name);
            if (name && !type && json_field_flag(pool, "shared") == shared &&
                !json_list_has(names, name))
                json_array_append_new(names, json_string(name));
        }
    }
    return names;
}

// Finds the only shared pool of the cluster, or else its only local one, or checks the one that is
// wanted. `name` has NAME_LIMIT + 1 bytes.
static int find_pool(const struct cluster_machine *machine, char *name, struct error *err)
{
    const char *wanted = machine->pool;
    err->code = 0;
    json_auto_t *names = list_pools(machine->hosts, true, wanted, err);
    bool shared = json_array_size(names);
    if (!shared) {
        json_decref(names);
        names = list_pools(machine->hosts, false, wanted, err);
    }
    size_t count = json_array_size(names);
    if (wanted)
        snprintf(name, NAME_LIMIT + 1, "%s", wanted);
    else if (count == 1)
        snprintf(name, NAME_LIMIT + 1, "%s", json_string_value(json_array_get(names, 0)));
    else if (count)
        error_refuse(err, "invalid-params", EINVAL,
                     "the cluster has %zu %s pools, so choose one with --pool. To list them, run: "
                     "ferry cluster hosts",
                     count, shared ? "shared" : "local");
    else
        error_set(err, EINVAL,
                  "no host has a pool for the disk. Add `host-pool = NAME=/DIRECTORY[,local]` to "
                  "ferryd.conf and reload ferryd");
    return -err->code;
}

int cluster_machine_check_pool(const char *pool, struct error *err)
{
    if (!pool || name_is_valid(pool))
        return 0;
    const char *name = name_is_valid(basename(pool)) ? basename(pool) : "data";
    return error_refuse(
        err, "invalid-params", EINVAL,
        "invalid --pool '%s': expected a pool name. To define a pool, add `host-pool = %s=%s` to "
        "each host's ferryd.conf (append `,local` if the directory isn't shared). Then reload "
        "ferryd and pass --pool %s. Note that remote operators can access every file in a pool",
        pool, name, *pool == '/' ? pool : "/DIRECTORY", name);
}

int cluster_machine_choose_directory(const struct cluster_machine *machine, char out[PATH_MAX],
                                     struct error *err)
{
    char pool[NAME_LIMIT + 1];
    uint32_t number;
    int r = random_bytes(&number, sizeof(number));
    if (r)
        return error_set_errno(err, -r, "cannot generate random bytes");
    const bool is_path = machine->pool && *machine->pool == '/';
    if (!is_path && find_pool(machine, pool, err))
        return -err->code;
    int n = snprintf(out, PATH_MAX, "%s%s%s-%08x", is_path ? machine->pool : pool,
                     is_path ? "/" : ":", machine->config.name, (unsigned)number);
    return n < PATH_MAX - 32 ? 0 : error_set(err, ENAMETOOLONG, "the disk path is too long");
}

// ---- the seed ----

static int add_user_data(json_t *seed, const char *path, struct error *err)
{
    auto_free char *data = NULL;
    size_t length = 0;
    int r = login_read_user_data(path, &data, &length, err);
    if (r)
        return r;
    if (length > USER_DATA_LIMIT)
        r = error_set(err, EFBIG,
                      "user data '%s' is too large for a cluster (maximum: %d KiB). Use #include "
                      "to have cloud-init download the rest",
                      path, USER_DATA_LIMIT >> 10);
    else if (json_object_set_new(seed, "user_data", base64_to_json(data, length)) != 0)
        r = error_set(err, ENOMEM, "out of memory");
    return r;
}

// Describes who may log in. The guest makes its own SSH host key: a private key doesn't belong in
// the cluster's store.
static int describe_seed(struct machine_config *config, struct login_options *login, json_t **out,
                         struct error *err)
{
    json_t *keys = json_array();
    for (unsigned i = 0; i < login->keys.count; i++)
        json_array_append_new(keys, json_string(login->keys.lines[i]));
    const struct seed seed = {
        .name = config->name, .user = login_find_user(login), .keys = login->keys.lines};
    *out = json_pack("{s:s, s:s, s:o}", "name", seed.name, "user", seed.user, "keys", keys);
    int r = login->user_data ? add_user_data(*out, login->user_data, err) : 0;
    return r ? r : login_add_credentials(config, &seed, NULL, err);
}

// ---- the configuration ----

// Marks an error as a mistake in the request, so that a tenant can see its message.
static int cluster_machine_blame_request(int r, struct error *err)
{
    if (r)
        err->answer = "invalid-params";
    return r;
}

static int add_files(struct machine_config *config, const char *directory, struct error *err)
{
    char path[PATH_MAX + 32];
    snprintf(path, sizeof(path), "%s/disk", directory);
    int r = machine_option_add_disk_path(config, path, "", true, err);
    snprintf(path, sizeof(path), "%s/seed.iso", directory);
    if (!r)
        r = machine_option_add_seed(config, path, err);
    snprintf(path, sizeof(path), "%s/uefi-variables", directory);
    if (!r && !config->kernel && config->firmware != FIRMWARE_BIOS && !config->firmware_vars)
        r = machine_config_set_text(&config->firmware_vars, path, err);
    return r;
}

// Finds the current version of the image, and adds it with the machine's disks to the
// configuration. *image becomes its member "image".
static int describe_image(struct cluster_machine *machine, json_t **image, struct error *err)
{
    struct machine_config *config = &machine->config;
    struct image_version version;
    char directory[PATH_MAX];
    json_auto_t *seed = NULL;
    int r = cluster_machine_check_pool(machine->pool, err);
    if (!r)
        r = cluster_machine_choose_directory(machine, directory, err);
    if (!r)
        r = cluster_machine_find_version(machine->image, machine->images, &machine->transfer,
                                         &version, err);
    if (r)
        return r;
    if (!config->firmware && !config->kernel)
        config->firmware = version.firmware;
    config->balloon = true;
    config->guest_program = machine->options.agent != AGENT_OFF;
    if (!config->net_count)
        r = machine_config_add_net(config, "user", err);
    if (!r)
        r = add_files(config, directory, err);
    if (!r)
        config->disks[0].cache = machine->options.disk_cache;
    if (!r)
        r = cluster_machine_blame_request(
            describe_seed(config, &machine->options.login, &seed, err), err);
    if (r)
        return r;
    *image = cluster_machine_image_json(&version);
    json_object_set(*image, "seed", seed);
    if (machine->options.disk_size)
        json_field_set_number(*image, "disk_size", machine->options.disk_size);
    return 0;
}

// ---- the whole machine ----

// Whether the path is POOL:FILE, a file in a pool of the hosts.
static bool names_pool(const char *path)
{
    const char *colon = strchr(path, ':'), *slash = strchr(path, '/');
    return colon && colon > path && (!slash || colon < slash);
}

// The hosts open these files, so a path that is only valid here is an error.
static int check_paths(const struct machine_config *config, struct error *err)
{
    enum { IMAGES = 3 };
    const char *paths[IMAGES + 2 * MACHINE_DISKS_LIMIT] = {config->kernel, config->initrd,
                                                           config->firmware_vars};
    unsigned count = IMAGES;
    for (unsigned i = 0; i < config->disk_count; i++) {
        if (config->disks[i].is_qcow2)
            return disk_config_refuse_qcow2(config->disks[i].path, "a cluster", err);
        paths[count++] = config->disks[i].path;
        paths[count++] = config->disks[i].base;
    }
    for (unsigned i = 0; i < count; i++)
        if (paths[i] && paths[i][0] && paths[i][0] != '/' && !names_pool(paths[i]))
            return error_set(err, EINVAL,
                             "invalid path '%s': expected POOL:FILE or an absolute path that is "
                             "the same on every host",
                             paths[i]);
    return 0;
}

int cluster_machine_check_files(struct machine_config *config, struct error *err)
{
    int r = check_paths(config, err);
    return r ? r : image_check_disks(config, err);
}

int cluster_machine_init(struct cluster_machine *machine)
{
    *machine = (struct cluster_machine){.image = NULL};
    int r = machine_config_init(&machine->config);
    machine->config.memory = 0;
    return r ? r : machine_option_set_cpu(&machine->config, CPU_MODEL_COMMON, NULL);
}

void cluster_machine_free(struct cluster_machine *machine)
{
    machine_config_free(&machine->config);
    login_keys_free(&machine->options.login.keys);
}

int cluster_machine_read(struct cluster_machine *machine, const json_t *config_json,
                         struct error *err)
{
    // By default, machines from an image have a guest agent.
    bool chooses = !machine->image || config_members_in(config_json) & CONFIG_GUEST_AGENT;
    int r = machine_config_from_json(&machine->config, config_json, ORIGIN_CLUSTER, err);
    if (!r && chooses)
        machine->options.agent = machine->config.guest_agent ? AGENT_ON : AGENT_OFF;
    return r;
}

// Adds the remaining options to the configuration.
static int cluster_machine_complete(struct cluster_machine *machine, json_t **image,
                                    struct error *err)
{
    struct machine_config *config = &machine->config;
    struct new_machine_options *options = &machine->options;
    if (!machine->image && (login_is_wanted(&options->login) || options->disk_size ||
                            options->disk_cache || machine->pool))
        return error_set(
            err, EINVAL,
            "--user, --ssh-key, --user-data, --disk-size, --disk-cache and --pool require --image");
    if (!config->memory)
        config->memory = machine->image ? NEW_MACHINE_IMAGE_MEMORY : NEW_MACHINE_MEMORY;
    int r = new_machine_publish(options, config, err);
    if (!r)
        r = cluster_machine_blame_request(login_check(&options->login, NULL, err), err);
    if (!r && machine->image)
        r = describe_image(machine, image, err);
    new_machine_set_agent(options, config);
    if (!r && options->nested)
        r = cpu_model_set_nested(&config->cpu_model, true, err);
    if (!r)
        r = machine_option_complete_append(config, err);
    if (!r)
        r = cluster_machine_blame_request(machine_size_check_maximums(config, CONFIG_MAXIMUMS, err)
                                              ?: machine_config_check(config, err),
                                          err);
    if (!r)
        r = machine->for_others ? check_paths(config, err)
                                : cluster_machine_check_files(config, err);
    return r ? r
             : machine_config_check_no_shares(config, "cannot run the machine in a cluster", err);
}

json_t *cluster_machine_describe(struct cluster_machine *machine, const char *name,
                                 struct error *err)
{
    struct machine_config *config = &machine->config;
    json_auto_t *image = NULL;
    snprintf(config->name, sizeof(config->name), "%s", name);
    if (uuid_generate_random(&config->uuid)) { // a placeholder; ferryd chooses the real one
        error_set(err, EIO, "getrandom() failed");
        return NULL;
    }
    int r = volumes_choose_names(config, name, err);
    if (!r)
        r = cluster_machine_complete(machine, &image, err);
    // The common CPU model is the default, so the configuration omits it.
    const bool is_common = strcmp(config->cpu_model, CPU_MODEL_COMMON) == 0;
    auto_spec struct machine_spec spec = {0};
    if (!r)
        r = machine_spec_make(&spec, config, image, err);
    if (!r && is_common)
        r = machine_spec_omit(&spec, CONFIG_CPU_MODEL, err);
    json_t *object = r ? NULL : machine_spec_to_json(&spec);
    if (!r && !object)
        error_set(err, ENOMEM, "out of memory");
    return object;
}
