#include "host/provision/boot_cache.h"

#include <string.h>

#include "base/bytes.h"
#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/process/run_program.h"
#include "base/text/hex.h"
#include "host/clones/clone.h"
#include "host/clones/clone_identity.h"
#include "host/clones/template_files.h"
#include "host/machines/host_path.h"
#include "host/machines/machine_client.h"
#include "host/machines/machine_program.h"
#include "host/machines/machine_spawn.h"
#include "host/machines/saved_machine.h"
#include "vmm/boot/firmware_files.h"

// ---- the key ----

// Whether the key can cover all that the boot reads, and the boot changes nothing outside the
// machine. User data can do anything, such as downloading packages.
static bool boot_cache_suits(const struct new_machine *machine, const struct machine_config *config)
{
    for (unsigned i = 0; i < config->net_count; i++) {
        const struct net_config *net = &config->nets[i];
        // Only a new MAC address makes the guest ask for a new lease.
        if (net->kind == NET_NAMED &&
            (net->rules.is_router || !bytes_are_zero(net->mac, sizeof(net->mac))))
            return false;
    }
    return !machine->options.login.user_data && !machine->imported && !config->disk_count &&
           !config->share_count && !config->firmware_vars &&
           clone_identity_check(config, NULL) == 0;
}

static json_t *boot_cache_stamp_firmware(const struct machine_config *config)
{
    char path[32];
    int fds[2] = {-1, -1};
    json_t *stamps = json_array();
    if (!config->firmware ||
        firmware_files_open(config, false, &fds[0], &fds[1], &(struct error){0}) != 0)
        return stamps;
    for (int i = 0; i < 2 && fds[i] >= 0; i++) {
        snprintf(path, sizeof(path), "/proc/self/fd/%d", fds[i]);
        json_array_append_new(stamps, template_stamp_file(path));
        close(fds[i]);
    }
    return stamps;
}

static json_t *boot_cache_list_keys(const struct login_keys *given)
{
    struct login_keys own = {0};
    json_t *lines = json_array();
    login_keys_add_own(&own);
    for (unsigned i = 0; i < given->count + own.count; i++)
        json_array_append_new(
            lines, json_string(i < own.count ? own.lines[i] : given->lines[i - own.count]));
    login_keys_free(&own);
    return lines;
}

// Scripts and variables needn't be valid UTF-8.
static json_t *boot_cache_list_texts(const char *const *texts)
{
    json_auto_t *list = json_array();
    for (; texts && *texts; texts++) {
        const size_t length = strlen(*texts);
        auto_free char *text = malloc(2 * length + 1);
        if (!text || json_array_append_new(
                         list, json_string(hex_format((const uint8_t *)*texts, length, text))) != 0)
            return NULL;
    }
    return json_incref(list);
}

// The key has the whole configuration, so that no future setting can be forgotten.
static json_t *boot_cache_make_key(const struct boot_cache *cache,
                                   const struct new_machine *machine,
                                   const struct machine_config *config)
{
    char program[PATH_MAX];
    json_auto_t *setup = boot_cache_list_texts(cache->setup);
    json_auto_t *variables =
        boot_cache_list_texts(json_array_size(setup) ? cache->variables : NULL);
    if (!setup || !variables || machine_program_find(program, &(struct error){0}) != 0)
        return NULL;
    struct machine_config anonymous = *config;
    snprintf(anonymous.name, sizeof(anonymous.name), "vm");
    anonymous.uuid = (struct uuid){0};
    anonymous.temporary = false;
    return json_from_fields((const struct json_field[]){
        {"description", machine_config_to_json(&anonymous)},
        {"image", json_string(machine->image.digest)},
        {"image_file", template_stamp_file(machine->image.path)},
        {"boot_files", template_stamp_file(machine->boot_files)},
        {"kernel", template_stamp_file(config->kernel)},
        {"initrd", template_stamp_file(config->initrd)},
        {"firmware", boot_cache_stamp_firmware(config)},
        {"disk_size", json_integer((json_int_t)machine->options.disk_size)},
        {"disk_cache", json_integer(machine->options.disk_cache)},
        {"user", json_string(login_find_user(&machine->options.login))},
        {"keys", boot_cache_list_keys(&machine->options.login.keys)},
        {"setup", json_incref(setup)},
        {"variables", json_incref(variables)},
        {"resolver", template_stamp_file("/etc/resolv.conf")},
        {"ferry", template_stamp_file(PROGRAM_SELF)},
        {"ferry_machine", template_stamp_file(program)},
        {0},
    });
}

// ---- a run ----

// No other machine sees a NIC with --net user, so it keeps its MAC address and its lease.
static int boot_cache_keep_private_macs(const struct boot_cache *cache,
                                        struct machine_config *config, struct error *err)
{
    auto_config struct machine_config original = {0};
    int r = template_describe(&cache->found, &original, err);
    for (unsigned i = 0; !r && i < config->net_count && i < original.net_count; i++)
        if (config->nets[i].kind == NET_USER)
            machine_config_net_mac(&original, i, config->nets[i].mac);
    return r;
}

int boot_cache_look_up(struct boot_cache *cache, struct new_machine *machine,
                       struct machine_config *config, struct error *err)
{
    uint64_t limit;
    int r = inventory_templates_cache_limit(&limit, err);
    if (r || !limit || !boot_cache_suits(machine, config))
        return r;
    const struct image *image = &machine->image;
    memcpy(cache->image, *image->name ? image->name : image->digest, sizeof(cache->image));
    cache->key = boot_cache_make_key(cache, machine, config);
    cache->is_hit =
        template_find(&cache->found, machine->runtime_dir, cache->key, &(struct error){0}) == 0;
    // A template gets random MAC addresses, so that those of a later machine with the same name
    // differ.
    if (!cache->is_hit)
        return machine_config_add_macs(config, err);
    machine->is_copy = true;
    machine->options.login.made = &cache->login;
    return boot_cache_keep_private_macs(cache, config, err);
}

int boot_cache_spawn(struct boot_cache *cache, struct machine_config *config,
                     const struct start_request *request, struct error *err)
{
    char state[PATH_MAX];
    if (!cache->is_hit)
        return machine_spawn(config, request, err);
    struct start_request continuing = *request;
    continuing.name = config->name;
    continuing.again = continuing.is_clone = true;
    if (host_path_join(cache->found.directory, TEMPLATE_STATE, state, err) ||
        clone_create_disks(&cache->found, config, false, err) ||
        saved_machine_write(request->runtime_dir, config, err))
        return STATUS_FAILED;
    int status = machine_spawn_snapshot(state, &continuing, err);
    cache->is_suspect = status != STATUS_OK;
    return status;
}

int boot_cache_introduce(struct boot_cache *cache, struct guest_client *client,
                         const struct machine_config *config, struct error *err)
{
    auto_config struct machine_config original = {0};
    int r = template_describe(&cache->found, &original, err)
                ?: clone_identity_send(client, config, &original, cache->login, err);
    cache->is_suspect = r && r != -EINTR;
    return r ? error_prefix(err, "cannot resume from the boot cache (use --no-cache to bypass it)")
             : 0;
}

// The key doesn't cover what other commands have done, such as `ferry set` or `ferry exec`.
static int boot_cache_check_untouched(void *opaque, struct error *err)
{
    enum { OWN_TOUCHES = 1 }; // the caller's connection to ferry-guest
    const struct template_request *request = opaque;
    struct runtime_dir dir;
    json_auto_t *summary = NULL;
    int r = runtime_dir_open(&dir, request->runtime_dir, err);
    if (r)
        return r;
    r = machine_client_call(&dir, request->machine, "query", &summary, err);
    runtime_dir_close(&dir);
    if (!r && json_field_number(summary, "touches") != OWN_TOUCHES)
        r = error_set(err, EBUSY, "another command accessed '%s' in the meantime",
                      request->machine);
    return r;
}

int boot_cache_fill(const struct boot_cache *cache, const char *name, struct error *err)
{
    struct clone_template made = {0};
    struct template_request request = {.runtime_dir = cache->found.runtime_dir,
                                       .approve = boot_cache_check_untouched,
                                       .machine = name,
                                       .cache_key = cache->key,
                                       .image = cache->image};
    request.opaque = &request;
    int r = cache->key ? template_open(&made, &request, err) : 0;
    template_close(&made, r != 0);
    return r == -EALREADY ? 0 : r;
}

void boot_cache_close(struct boot_cache *cache)
{
    template_close(&cache->found, cache->is_suspect);
    json_decref(cache->key);
    json_decref(cache->login);
}
