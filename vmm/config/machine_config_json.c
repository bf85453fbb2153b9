// Reads and writes the machine's description as JSON, with one table of fields for both.
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/units.h"
#include "devices/net/net_mac.h"
#include "devices/virtio/virtio_vsock.h"
#include "vmm/config/machine_config_internal.h"
#include "vmm/config/machine_limits.h"
#include "vmm/config/network_name.h"

const char *const machine_on_reboot_names[] = {
    [ON_REBOOT_RESTART] = "restart", [ON_REBOOT_EXIT] = "exit", NULL};
const char *const machine_restart_names[] = {
    [RESTART_NO] = "no",           [RESTART_ON_FAILURE] = "on-failure",
    [RESTART_ALWAYS] = "always",   [RESTART_UNLESS_STOPPED] = "unless-stopped",
    [RESTART_ON_BOOT] = "on-boot", NULL,
};
const char *const machine_on_triple_fault_names[] = {
    [ON_TRIPLE_FAULT_CRASH] = "crash", [ON_TRIPLE_FAULT_RESET] = "reset", NULL};
const char *const machine_on_panic_names[] = {[ON_PANIC_CRASH] = "crash",
                                              [ON_PANIC_RESET] = "reset",
                                              [ON_PANIC_PAUSE] = "pause",
                                              [ON_PANIC_IGNORE] = "ignore",
                                              NULL};

// ---- JSON ----

// How a field is stored. FIELD_OWN has its own functions. The other kinds are read and written at
// their offset.
enum field_kind { FIELD_TEXT, FIELD_TEXT_OR_NULL, FIELD_BOOL, FIELD_CHOICE, FIELD_OWN };

struct config_field {
    const char *key;
    enum field_kind kind;
    size_t offset;
    const char *const *choices; // FIELD_CHOICE: names by value; the member has the size of an enum
    // FIELD_OWN. `write` returns NULL for a default value that is left out, so that versions that
    // do not know the key accept the description.
    int (*read)(struct machine_config *config, const json_t *value, struct error *err);
    json_t *(*write)(const struct machine_config *config);
    // A value of null, or false, is left out, so that versions that do not know the key accept the
    // description.
    bool newer;
};

static int wrong_type(struct error *err, const char *wanted)
{
    return error_set(err, EINVAL, "must be %s", wanted);
}

static int config_json_read_text(char **member, bool nullable, const json_t *value,
                                 struct error *err)
{
    if (nullable && json_is_null(value)) {
        free(*member);
        *member = NULL;
        return 0;
    }
    if (!json_is_string(value))
        return wrong_type(err, nullable ? "a string or null" : "a string");
    char *copy = strdup(json_string_value(value));
    if (!copy)
        return error_set(err, ENOMEM, "out of memory");
    free(*member);
    *member = copy;
    return 0;
}

static int read_choice(int *member, const char *const *choices, const json_t *value,
                       struct error *err)
{
    const char *text = json_string_value(value);
    int found = text ? config_find_name(choices, text, strlen(text)) : -1;
    if (found >= 0) {
        *member = found;
        return 0;
    }
    char list[128];
    size_t used = 0;
    for (int i = 0; choices[i] && used < sizeof(list); i++)
        used += (size_t)snprintf(list + used, sizeof(list) - used, "%s\"%s\"",
                                 i == 0           ? ""
                                 : choices[i + 1] ? ", "
                                                  : " or ",
                                 choices[i]);
    return error_set(err, EINVAL, "must be %s", list);
}

static int read_name(struct machine_config *config, const json_t *value, struct error *err)
{
    const char *text = json_string_value(value);
    if (!text)
        return wrong_type(err, "a string");
    if (!name_is_valid(text))
        return error_set(err, EINVAL, "'%s' is not a machine name: a name has " NAME_RULE, text);
    snprintf(config->name, sizeof(config->name), "%s", text);
    return 0;
}

static json_t *write_name(const struct machine_config *config)
{
    return json_string(config->name);
}

static int read_uuid(struct machine_config *config, const json_t *value, struct error *err)
{
    const char *text = json_string_value(value);
    if (!text || uuid_parse(text, &config->uuid) != 0)
        return wrong_type(err, "a UUID (8-4-4-4-12 hexadecimal digits)");
    return 0;
}

static json_t *write_uuid(const struct machine_config *config)
{
    char text[UUID_TEXT_SIZE];
    return json_string(uuid_format(&config->uuid, text));
}

static int read_cpus(struct machine_config *config, const json_t *value, struct error *err)
{
    json_int_t n = json_integer_value(value);
    if (!json_is_integer(value) || n < 1 || n > MACHINE_CPUS_LIMIT)
        return error_set(err, EINVAL, "must be a number from 1 to %d", MACHINE_CPUS_LIMIT);
    config->cpus = (unsigned)n;
    return 0;
}

static json_t *write_cpus(const struct machine_config *config)
{
    return json_integer(config->cpus);
}

static int read_size(uint64_t *size, const json_t *value, struct error *err)
{
    if (json_is_string(value)) {
        if (units_parse_size(json_string_value(value), size) == 0)
            return 0;
    } else if (json_is_integer(value) && json_integer_value(value) > 0) {
        *size = (uint64_t)json_integer_value(value);
        return 0;
    }
    return wrong_type(err, "a size (bytes, or a string such as \"512M\")");
}

static int config_json_read_memory(struct machine_config *config, const json_t *value,
                                   struct error *err)
{
    return read_size(&config->memory, value, err);
}

static json_t *config_json_write_memory(const struct machine_config *config)
{
    return json_integer((json_int_t)config->memory);
}

static int unknown_key(struct error *err, const char *key)
{
    return error_set(err, EINVAL, "'%s' is not a key that is known here", key);
}

// Reads "id" or "slot", which disks and networks share. Returns 1 if `key` was one of them, 0 if
// not, or -errno.
static int read_id_or_slot(const char *kind, const char *key, const json_t *value, unsigned *number,
                           unsigned *slot, struct error *err)
{
    if (strcmp(key, "slot") == 0) {
        json_int_t n = json_integer_value(value);
        if (!json_is_integer(value) || n < 0 || n >= SLOT_LIMIT)
            return error_set(err, EINVAL, "slot: must be a number from 0 to %d", SLOT_LIMIT - 1);
        *slot = (unsigned)n;
        return 1;
    }
    if (strcmp(key, "id") != 0)
        return 0;
    const char *text = json_string_value(value);
    int n = text ? config_parse_id(kind, text) : -1;
    if (n < 0)
        return error_set(err, EINVAL, "id: must be \"%s0\" to \"%s%d\"", kind, kind,
                         NUMBER_LIMIT - 1);
    *number = (unsigned)n;
    return 1;
}

// Reads one key of a disk.
static int read_disk_key(struct disk_config *disk, const char *key, const json_t *value,
                         struct error *err)
{
    const char *text = json_string_value(value);
    int r = read_id_or_slot("disk", key, value, &disk->number, &disk->slot, err);
    if (r)
        return r < 0 ? r : 0;
    if (strcmp(key, "uuid") == 0 || strcmp(key, "history") == 0)
        return 0; // disk_identity_from_json() has read them
    if (strcmp(key, "limits") == 0)
        return machine_limits_from_json(&disk->limits, value, err);
    if (strcmp(key, "path") == 0 || strcmp(key, "base") == 0)
        return config_json_read_text(*key == 'p' ? &disk->path : &disk->base, false, value, err)
                   ? error_prefix(err, "%s", key)
                   : 0;
    if (strcmp(key, "format") == 0 || strcmp(key, "backing") == 0)
        return (*key == 'f' ? config_read_disk_format : config_read_backing)(disk, value, err);
    if (strcmp(key, "size") == 0)
        return read_size(&disk->size, value, err) ? error_prefix(err, "size") : 0;
    if (strcmp(key, "read_only") == 0 || strcmp(key, "no_links") == 0) {
        *(*key == 'r' ? &disk->read_only : &disk->no_links) = json_is_true(value);
        return json_is_boolean(value) ? 0
                                      : error_set(err, EINVAL, "%s: must be true or false", key);
    }
    if (strcmp(key, "local") == 0) {
        disk->is_local = json_is_true(value);
        return 0;
    }
    if (strcmp(key, "cache") == 0) {
        int cache = text ? config_find_name(config_disk_cache_names, text, strlen(text)) : -1;
        if (cache < 0)
            return error_set(err, EINVAL, "cache: must be \"writeback\", \"none\" or \"unsafe\"");
        disk->cache = (enum block_cache)cache;
        return 0;
    }
    if (strcmp(key, "sector_size") == 0) {
        json_int_t size = json_integer_value(value);
        for (const uint32_t *known = config_sector_sizes; *known; known++)
            if (size == *known)
                disk->sector_size = *known;
        return disk->sector_size ? 0 : error_set(err, EINVAL, "sector_size: must be 512 or 4096");
    }
    if (strcmp(key, "reconnect_delay_ns") == 0) {
        disk->reconnect_delay = (struct reconnect_delay){true, (uint64_t)json_integer_value(value)};
        return json_is_integer(value) && json_integer_value(value) >= 0
                   ? 0
                   : error_set(err, EINVAL, "reconnect_delay_ns: must be a time in nanoseconds");
    }
    return unknown_key(err, key);
}

int machine_config_add_disk_json(struct machine_config *config, json_t *value, struct error *err)
{
    if (!json_is_object(value))
        return wrong_type(err, "an object");
    struct disk_config disk = {.number = NUMBER_ANY, .is_raw = true};
    const char *key;
    json_t *member;
    int r = disk_identity_from_json(&disk.identity, value, err);
    json_object_foreach (value, key, member) {
        if (!r)
            r = read_disk_key(&disk, key, member, err);
    }
    if (!r && !disk.path)
        r = error_set(err, EINVAL, "no path given");
    if (r) {
        config_free_disk(&disk);
        return r;
    }
    return config_add_disk(config, &disk, err);
}

static int read_disks(struct machine_config *config, const json_t *value, struct error *err)
{
    if (!json_is_array(value))
        return wrong_type(err, "an array");
    config_clear_disks(config);
    size_t i;
    json_t *element;
    json_array_foreach (value, i, element) {
        if (machine_config_add_disk_json(config, element, err) != 0)
            return error_prefix(err, "number %zu", i);
    }
    return 0;
}

// Returns a new object with "id", and with "slot" if the device has a fixed one.
static json_t *write_id_and_slot(const char *kind, unsigned number, unsigned slot)
{
    json_t *object = json_object();
    json_object_set_new(object, "id", json_sprintf("%s%u", kind, number));
    if (slot)
        json_object_set_new(object, "slot", json_integer(slot));
    return object;
}

json_t *machine_config_disk_json(const struct machine_config *config, unsigned index)
{
    const struct disk_config *disk = &config->disks[index];
    json_t *object = write_id_and_slot("disk", disk->number, disk->slot);
    disk_identity_to_json(&disk->identity, object);
    json_object_set_new(object, "path", json_string(disk->path));
    if (disk->base)
        json_object_set_new(object, "base", json_string(disk->base));
    if (disk->is_qcow2) {
        json_object_set_new(object, "format", json_string("qcow2"));
        json_object_set_new(object, "backing", disk_config_backing_json(disk));
    }
    if (disk->size)
        json_object_set_new(object, "size", json_integer((json_int_t)disk->size));
    json_object_set_new(object, "read_only", json_boolean(disk->read_only));
    if (disk->no_links)
        json_object_set_new(object, "no_links", json_true());
    json_object_set_new(object, "cache", json_string(config_disk_cache_names[disk->cache]));
    if (disk->sector_size)
        json_object_set_new(object, "sector_size", json_integer(disk->sector_size));
    if (disk->reconnect_delay.limited)
        json_object_set_new(object, "reconnect_delay_ns",
                            json_integer((json_int_t)disk->reconnect_delay.ns));
    if (!machine_limits_are_none(&disk->limits))
        json_object_set_new(object, "limits", machine_limits_to_json(&disk->limits));
    return object;
}

static json_t *write_disks(const struct machine_config *config)
{
    json_t *array = json_array();
    for (unsigned i = 0; i < config->disk_count; i++) {
        if (json_array_append_new(array, machine_config_disk_json(config, i)) != 0) {
            json_decref(array);
            return NULL;
        }
    }
    return array;
}

static const char *const net_kind_names[] = {
    [NET_TAP] = "tap",       [NET_NONE] = "none",   [NET_USER] = "user",
    [NET_SOCKET] = "socket", [NET_NAMED] = "named", NULL};

// The keys of each kind, in addition to "kind", "id", "slot" and "mac".
static const char *const net_keys[][3] = {[NET_TAP] = {"interface", "queues", NULL},
                                          [NET_NONE] = {NULL},
                                          [NET_USER] = {"forward", "allow", NULL},
                                          [NET_SOCKET] = {"path", "listen", NULL},
                                          [NET_NAMED] = {"network", "queues", NULL}};

static int read_forwards(struct net_config *net, const json_t *value, struct error *err)
{
    size_t i;
    json_t *element;
    if (!json_is_array(value))
        return wrong_type(err, "an array");
    json_array_foreach (value, i, element) {
        const char *text = json_string_value(element);
        if (!text || (strncmp(text, "tcp=", 4) != 0 && strncmp(text, "udp=", 4) != 0))
            return error_set(err, EINVAL, "each entry must be \"tcp=SPEC\" or \"udp=SPEC\"");
        int r = config_add_forward(net, text[0] == 't' ? "tcp" : "udp", text + 4, err);
        if (r)
            return r;
    }
    return 0;
}

static int read_allow(struct net_config *net, const json_t *value, struct error *err)
{
    size_t i;
    json_t *element;
    if (!json_is_array(value))
        return wrong_type(err, "an array");
    json_array_foreach (value, i, element) {
        const char *text = json_string_value(element);
        int r = text ? config_add_allow(net, text, err) : wrong_type(err, "an array of strings");
        if (r)
            return r;
    }
    return 0;
}

static int read_net_key(struct net_config *net, const char *key, const json_t *value,
                        struct error *err)
{
    if (net->kind != NET_NONE && strcmp(key, "limits") == 0)
        return machine_limits_from_json(&net->limits, value, err);
    const char *text = json_string_value(value);
    int r = read_id_or_slot("net", key, value, &net->number, &net->slot, err);
    if (r)
        return r < 0 ? r : 0;
    if (strcmp(key, "kind") == 0)
        return 0;
    if (strcmp(key, "mac") == 0 && net->kind != NET_NONE) {
        if (!text)
            return error_set(err, EINVAL, "mac: must be a string");
        return config_parse_mac(text, net->mac, err) ? error_prefix(err, "mac") : 0;
    }
    if (net->kind == NET_NAMED && card_rules_have_key(key))
        return card_rules_set_member(&net->rules, key, value, err);
    if (config_find_name(net_keys[net->kind], key, strlen(key)) < 0)
        return unknown_key(err, key);
    if (strcmp(key, "queues") == 0) {
        json_int_t n = json_integer_value(value);
        if (!json_is_integer(value) || n < 1 || n > MACHINE_NET_QUEUES_LIMIT)
            return error_set(err, EINVAL, "queues: must be a number from 1 to %d",
                             MACHINE_NET_QUEUES_LIMIT);
        net->queues = (unsigned)n;
        return 0;
    }
    if (strcmp(key, "listen") == 0) {
        net->listens = json_is_true(value);
        return json_is_boolean(value) ? 0 : error_set(err, EINVAL, "listen: must be true or false");
    }
    if (strcmp(key, "forward") == 0)
        return read_forwards(net, value, err) ? error_prefix(err, "forward") : 0;
    if (strcmp(key, "allow") == 0)
        return read_allow(net, value, err);
    if (!text) // interface, path or network
        return error_set(err, EINVAL, "%s: must be a string", key);
    free(net->interface);
    net->interface = strdup(text);
    return net->interface ? 0 : error_set(err, ENOMEM, "out of memory");
}

static int read_net(struct net_config *net, json_t *value, struct error *err)
{
    const json_t *kind = json_object_get(value, "kind");
    const char *text = json_string_value(kind), *key;
    json_t *member;
    if (kind && !text)
        return error_set(err, EINVAL, "kind: must be a string");
    int found = text ? config_find_name(net_kind_names, text, strlen(text)) : -1;
    if (found < 0)
        return error_set(err, EINVAL,
                         "kind: must be \"named\", \"tap\", \"user\", \"socket\" or \"none\" "
                         "(alone)");
    net->kind = (enum net_kind)found;
    json_object_foreach (value, key, member) {
        int r = read_net_key(net, key, member, err);
        if (r)
            return r;
    }
    if (net->kind == NET_TAP && (!net->interface || !*net->interface))
        return error_set(err, EINVAL, "no interface given");
    if (net->kind == NET_SOCKET && (!net->interface || !*net->interface))
        return error_set(err, EINVAL, "no path given");
    if (net->kind == NET_NAMED && !net->interface)
        return error_set(err, EINVAL, "no network given");
    if (net->kind == NET_NAMED && !network_name_is_valid(net->interface))
        return error_set(err, EINVAL, "'%s' is not the name of a network", net->interface);
    return 0;
}

int machine_config_add_net_json(struct machine_config *config, json_t *value, struct error *err)
{
    if (!json_is_object(value))
        return wrong_type(err, "an object");
    struct net_config net = {.number = NUMBER_ANY, .queues = 1};
    int r = read_net(&net, value, err);
    if (r) {
        config_free_net(&net);
        return r;
    }
    return config_add_net(config, &net, err);
}

static int read_nets(struct machine_config *config, const json_t *value, struct error *err)
{
    if (!json_is_array(value))
        return wrong_type(err, "an array");
    config_clear_nets(config);
    size_t i;
    json_t *element;
    json_array_foreach (value, i, element) {
        if (machine_config_add_net_json(config, element, err) != 0)
            return error_prefix(err, "number %zu", i);
    }
    return 0;
}

// Writes a list with commas as an array.
static json_t *write_list(const char *list)
{
    json_t *array = json_array();
    while (list && *list) {
        size_t length = strcspn(list, ",");
        json_array_append_new(array, json_stringn(list, length));
        list += length + (list[length] == ',');
    }
    return array;
}

json_t *machine_config_net_json(const struct machine_config *config, unsigned index)
{
    static const uint8_t derived[6];
    const struct net_config *net = &config->nets[index];
    char mac[NET_MAC_TEXT_SIZE];
    if (net->kind == NET_NONE)
        return json_pack("{s:s}", "kind", "none");
    json_t *object = write_id_and_slot("net", net->number, net->slot);
    json_object_set_new(object, "kind", json_string(net_kind_names[net->kind]));
    if (net_has_tap(net)) {
        json_object_set_new(object, net->kind == NET_TAP ? "interface" : "network",
                            json_string(net->interface));
        json_object_set_new(object, "queues", json_integer(net->queues));
    } else if (net->kind == NET_USER) {
        json_object_set_new(object, "forward", write_list(net->forwards));
        if (net->allow)
            json_object_set_new(object, "allow", write_list(net->allow));
    } else {
        json_object_set_new(object, "path", json_string(net->interface));
        json_object_set_new(object, "listen", json_boolean(net->listens));
    }
    if (net->kind == NET_NAMED)
        card_rules_to_json(&net->rules, object);
    if (!machine_limits_are_none(&net->limits))
        json_object_set_new(object, "limits", machine_limits_to_json(&net->limits));
    if (memcmp(net->mac, derived, 6) != 0)
        json_object_set_new(object, "mac", json_string(net_mac_format(net->mac, mac)));
    return object;
}

static json_t *write_nets(const struct machine_config *config)
{
    json_t *array = json_array();
    for (unsigned i = 0; i < config->net_count; i++) {
        if (json_array_append_new(array, machine_config_net_json(config, i)) != 0) {
            json_decref(array);
            return NULL;
        }
    }
    return array;
}

static int read_boot(struct machine_config *config, const json_t *value, struct error *err)
{
    size_t i;
    json_t *element;
    if (!json_is_array(value) || json_array_size(value) > MACHINE_DISKS_LIMIT)
        return wrong_type(err, "an array of disks");
    config->boot_count = 0;
    json_array_foreach (value, i, element) {
        const char *text = json_string_value(element);
        int number = text ? config_parse_id("disk", text) : -1;
        if (number < 0)
            return wrong_type(err, "a list of \"disk0\", \"disk1\", ...");
        config->boot[config->boot_count++] = (unsigned)number;
    }
    return 0;
}

static json_t *write_boot(const struct machine_config *config)
{
    if (!config->boot_count)
        return json_null();
    json_t *array = json_array();
    for (unsigned i = 0; i < config->boot_count; i++)
        json_array_append_new(array, json_sprintf("disk%u", config->boot[i]));
    return array;
}

static int read_oem_strings(struct machine_config *config, const json_t *value, struct error *err)
{
    size_t i;
    json_t *element;
    if (!json_is_array(value))
        return wrong_type(err, "an array of strings");
    machine_config_clear_oem_strings(config);
    json_array_foreach (value, i, element) {
        if (!json_is_string(element))
            return wrong_type(err, "an array of strings");
        int r = machine_config_add_oem_string(config, json_string_value(element), err);
        if (r)
            return r;
    }
    return 0;
}

static json_t *write_oem_strings(const struct machine_config *config)
{
    if (!config->oem_string_count)
        return json_null();
    json_t *array = json_array();
    for (unsigned i = 0; i < config->oem_string_count; i++)
        json_array_append_new(array, json_string(config->oem_strings[i]));
    return array;
}

static int read_firmware(struct machine_config *config, const json_t *value, struct error *err)
{
    return read_choice((int *)&config->firmware, firmware_names, value, err);
}

static json_t *write_firmware(const struct machine_config *config)
{
    return config->firmware ? json_string(firmware_names[config->firmware]) : json_null();
}

static int read_vsock(struct machine_config *config, const json_t *value, struct error *err)
{
    const char *key, *path = NULL;
    json_int_t cid = 0;
    json_t *member;
    if (json_is_null(value)) {
        free(config->vsock.socket);
        config->vsock = (struct vsock_config){0};
        return 0;
    }
    if (!json_is_object(value))
        return wrong_type(err, "an object or null");
    json_object_foreach ((json_t *)value, key, member) {
        if (strcmp(key, "cid") == 0)
            cid = json_integer_value(member);
        else if (strcmp(key, "socket") == 0)
            path = json_string_value(member);
        else
            return unknown_key(err, key);
    }
    if (cid < VIRTIO_VSOCK_GUEST_CID_MIN || cid >= UINT32_MAX || !path || !*path)
        return error_set(err, EINVAL, "must have \"cid\" (%d to 4294967294) and \"socket\", a path",
                         VIRTIO_VSOCK_GUEST_CID_MIN);
    char *copy = strdup(path);
    if (!copy)
        return error_set(err, ENOMEM, "out of memory");
    free(config->vsock.socket);
    config->vsock = (struct vsock_config){(uint32_t)cid, copy};
    return 0;
}

static json_t *write_vsock(const struct machine_config *config)
{
    if (!config->vsock.socket)
        return json_null();
    return json_pack("{s:I, s:s}", "cid", (json_int_t)config->vsock.cid, "socket",
                     config->vsock.socket);
}

static int read_cpu_time(struct machine_config *config, const json_t *value, struct error *err)
{
    config->cpu_time = (struct cpu_settings){0};
    return cpu_settings_from_json(&config->cpu_time, value, err);
}

static json_t *write_cpu_time(const struct machine_config *config)
{
    if (cpu_settings_are_default(&config->cpu_time))
        return json_null();
    return cpu_settings_to_json(&config->cpu_time);
}

static int read_restart(struct machine_config *config, const json_t *value, struct error *err)
{
    const char *text = json_string_value(value);
    return text ? machine_config_parse_restart(text, &config->restart, &config->restart_limit, err)
                : wrong_type(err, "a string");
}

static json_t *write_restart(const struct machine_config *config)
{
    const char *name = machine_restart_names[config->restart];
    if (config->restart == RESTART_NO)
        return json_null();
    return config->restart_limit ? json_sprintf("%s:%u", name, config->restart_limit)
                                 : json_string(name);
}

#define MEMBER(m) offsetof(struct machine_config, m)

static const struct config_field config_fields[] = {
    {"name", FIELD_OWN, 0, NULL, read_name, write_name, false},
    {"uuid", FIELD_OWN, 0, NULL, read_uuid, write_uuid, false},
    {"kernel", FIELD_TEXT_OR_NULL, MEMBER(kernel), NULL, NULL, NULL, false},
    {"initrd", FIELD_TEXT_OR_NULL, MEMBER(initrd), NULL, NULL, NULL, false},
    {"append", FIELD_TEXT, MEMBER(append), NULL, NULL, NULL, false},
    {"firmware", FIELD_OWN, 0, NULL, read_firmware, write_firmware, true},
    {"firmware_vars", FIELD_TEXT_OR_NULL, MEMBER(firmware_vars), NULL, NULL, NULL, true},
    {"boot", FIELD_OWN, 0, NULL, read_boot, write_boot, true},
    {"oem_strings", FIELD_OWN, 0, NULL, read_oem_strings, write_oem_strings, true},
    {"cpus", FIELD_OWN, 0, NULL, read_cpus, write_cpus, false},
    {"memory", FIELD_OWN, 0, NULL, config_json_read_memory, config_json_write_memory, false},
    {"cpu", FIELD_TEXT, MEMBER(cpu_model), NULL, NULL, NULL, false},
    {"cpu_time", FIELD_OWN, 0, NULL, read_cpu_time, write_cpu_time, true},
    {"tuning", FIELD_OWN, 0, NULL, host_tuning_read, host_tuning_write, true},
    {"disks", FIELD_OWN, 0, NULL, read_disks, write_disks, false},
    {"nets", FIELD_OWN, 0, NULL, read_nets, write_nets, false},
    {"virtio_console", FIELD_BOOL, MEMBER(virtio_console), NULL, NULL, NULL, false},
    {"guest_agent", FIELD_BOOL, MEMBER(guest_agent), NULL, NULL, NULL, true},
    {"guest_program", FIELD_BOOL, MEMBER(guest_program), NULL, NULL, NULL, true},
    {"rng", FIELD_BOOL, MEMBER(rng), NULL, NULL, NULL, false},
    {"balloon", FIELD_BOOL, MEMBER(balloon), NULL, NULL, NULL, false},
    {"screen", FIELD_BOOL, MEMBER(screen), NULL, NULL, NULL, true},
    {"vsock", FIELD_OWN, 0, NULL, read_vsock, write_vsock, false},
    {"shares", FIELD_OWN, 0, NULL, config_read_shares, config_write_shares, true},
    {"on_reboot", FIELD_CHOICE, MEMBER(on_reboot), machine_on_reboot_names, NULL, NULL, false},
    {"on_triple_fault", FIELD_CHOICE, MEMBER(on_triple_fault), machine_on_triple_fault_names, NULL,
     NULL, false},
    {"on_panic", FIELD_CHOICE, MEMBER(on_panic), machine_on_panic_names, NULL, NULL, false},
    {"restart", FIELD_OWN, 0, NULL, read_restart, write_restart, true},
    {"temporary", FIELD_BOOL, MEMBER(temporary), NULL, NULL, NULL, true},
    {"debug_exit", FIELD_BOOL, MEMBER(debug_exit), NULL, NULL, NULL, false},
    {"force", FIELD_BOOL, MEMBER(force), NULL, NULL, NULL, false},
};
enum { CONFIG_FIELDS = sizeof(config_fields) / sizeof(config_fields[0]) };

// All enums of FIELD_CHOICE must have the size of an int.
_Static_assert(sizeof(enum on_reboot) == sizeof(int) &&
                   sizeof(enum on_triple_fault) == sizeof(int) &&
                   sizeof(enum on_panic) == sizeof(int),
               "choices are stored as int");

static json_t *field_to_json(const struct machine_config *config, const struct config_field *field)
{
    const void *member = (const char *)config + field->offset;
    const char *text;
    switch (field->kind) {
    case FIELD_TEXT:
    case FIELD_TEXT_OR_NULL:
        text = *(char *const *)member;
        return text ? json_string(text) : json_null();
    case FIELD_BOOL:
        return field->newer && !*(const bool *)member ? json_null()
                                                      : json_boolean(*(const bool *)member);
    case FIELD_CHOICE:
        return field->newer && !*(const int *)member
                   ? json_null()
                   : json_string(field->choices[*(const int *)member]);
    case FIELD_OWN:
        break;
    }
    return field->write(config);
}

json_t *machine_config_to_json(const struct machine_config *config)
{
    json_t *object = json_object();
    for (int i = 0; i < CONFIG_FIELDS; i++) {
        json_t *value = field_to_json(config, &config_fields[i]);
        if (config_fields[i].newer && json_is_null(value)) {
            json_decref(value);
            continue;
        }
        if (json_object_set_new(object, config_fields[i].key, value) != 0) {
            json_decref(object);
            return NULL;
        }
    }
    return object;
}

static int field_from_json(struct machine_config *config, const struct config_field *field,
                           const json_t *value, struct error *err)
{
    void *member = (char *)config + field->offset;
    switch (field->kind) {
    case FIELD_TEXT:
    case FIELD_TEXT_OR_NULL:
        return config_json_read_text(member, field->kind == FIELD_TEXT_OR_NULL, value, err);
    case FIELD_BOOL:
        if (!json_is_boolean(value))
            return wrong_type(err, "true or false");
        *(bool *)member = json_is_true(value);
        return 0;
    case FIELD_CHOICE:
        return read_choice(member, field->choices, value, err);
    case FIELD_OWN:
        break;
    }
    return field->read(config, value, err);
}

int machine_config_from_json(struct machine_config *config, const json_t *object, struct error *err)
{
    if (!json_is_object(object))
        return error_set(err, EINVAL, "a machine description must be an object");
    const char *key;
    json_t *value;
    json_object_foreach ((json_t *)object, key, value) {
        const struct config_field *field = NULL;
        for (int i = 0; i < CONFIG_FIELDS && !field; i++)
            field = strcmp(config_fields[i].key, key) == 0 ? &config_fields[i] : NULL;
        if (!field)
            return unknown_key(err, key);
        if (field_from_json(config, field, value, err) != 0)
            return error_prefix(err, "%s", key);
    }
    return 0;
}

int machine_config_from_file(struct machine_config *config, const char *path, struct error *err)
{
    json_error_t why;
    json_auto_t *object = json_load_file(path, JSON_REJECT_DUPLICATES, &why);
    if (!object && why.line < 1)
        return error_set(err, EINVAL, "%s", why.text);
    if (!object)
        return error_set(err, EINVAL, "%s, line %d: %s", path, why.line, why.text);
    json_object_del(object, MACHINE_CONFIG_SAVED_IN);
    return machine_config_from_json(config, object, err) ? error_prefix(err, "%s", path) : 0;
}
