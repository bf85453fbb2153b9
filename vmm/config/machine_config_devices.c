// Reads and writes the disks and NICs of a configuration as JSON.
#include <stdlib.h>
#include <string.h>

#include "base/json_fields.h"
#include "devices/net/net_mac.h"
#include "vmm/config/machine_config_internal.h"
#include "vmm/config/machine_limits.h"
#include "vmm/config/network_name.h"
#include "vmm/config/nic_changes.h"

// Reads "id" or "slot", which disks and networks share. Returns 1 if `key` was one of them, 0 if
// not, or -errno.
static int read_id_or_slot(const char *kind, const char *key, const json_t *value, unsigned *number,
                           unsigned *slot, struct error *err)
{
    if (strcmp(key, "slot") == 0)
        return config_read_slot(slot, value, err) ?: 1;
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

static const char *disk_config_seen_serial(const struct disk_config *disk,
                                           char seen[DISK_SEEN_SERIAL_LENGTH + 1])
{
    if (*disk->serial)
        snprintf(seen, DISK_SEEN_SERIAL_LENGTH + 1, "%.*s", DISK_SEEN_SERIAL_LENGTH, disk->serial);
    else
        snprintf(seen, DISK_SEEN_SERIAL_LENGTH + 1, "disk%u", disk->number);
    return seen;
}

int machine_config_refuse_equal_serials(const struct machine_config *config, unsigned first,
                                        struct error *err)
{
    char one[DISK_SEEN_SERIAL_LENGTH + 1], other[DISK_SEEN_SERIAL_LENGTH + 1];
    for (unsigned i = first; i < config->disk_count; i++)
        for (unsigned k = 0; k < i; k++)
            if (strcmp(disk_config_seen_serial(&config->disks[i], one),
                       disk_config_seen_serial(&config->disks[k], other)) == 0)
                return error_set(
                    err, EINVAL,
                    "duplicate serial number '%s' on disks '%s' and '%s'. Serial numbers must "
                    "differ within the first %d characters, which is all that the guest sees",
                    one, config->disks[k].path, config->disks[i].path, DISK_SEEN_SERIAL_LENGTH);
    return 0;
}

int disk_config_set_serial(struct disk_config *disk, const char *text, struct error *err)
{
    static const char allowed[] =
        "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.+ ";
    if (!text || text[strspn(text, allowed)] || strlen(text) >= sizeof(disk->serial))
        return error_set(
            err, EINVAL,
            "serial: must be at most %d characters (letters, digits, spaces and - _ . +)",
            DISK_SERIAL_SIZE - 1);
    strcpy(disk->serial, text);
    return 0;
}

// Reads one key of a disk.
static int read_disk_key(struct disk_config *disk, const char *key, const json_t *value,
                         struct error *err)
{
    const char *text = json_string_value(value);
    int r = read_id_or_slot("disk", key, value, &disk->number, &disk->slot, err);
    if (r)
        return r < 0 ? r : 0;
    if (disk_identity_has_key(key))
        return 0; // disk_identity_from_json() has read them
    if (strcmp(key, "limits") == 0)
        return machine_limits_from_json(&disk->limits, value, err);
    if (strcmp(key, "path") == 0 || strcmp(key, "base") == 0)
        return config_read_text(*key == 'p' ? &disk->path : &disk->base, false, value, err)
                   ? error_prefix(err, "%s", key)
                   : 0;
    if (strcmp(key, "format") == 0 || strcmp(key, "backing") == 0)
        return (*key == 'f' ? config_read_disk_format : config_read_backing)(disk, value, err);
    if (strcmp(key, "size") == 0)
        return config_read_size(&disk->size, value, err) ? error_prefix(err, "size") : 0;
    if (strcmp(key, "read_only") == 0 || strcmp(key, "no_links") == 0) {
        *(*key == 'r' ? &disk->read_only : &disk->no_links) = json_is_true(value);
        return json_is_boolean(value) ? 0
                                      : error_set(err, EINVAL, "%s: must be true or false", key);
    }
    if (strcmp(key, "backup") == 0) {
        disk->no_backup = json_is_false(value);
        return json_is_boolean(value) ? 0 : error_set(err, EINVAL, "backup: must be true or false");
    }
    if (strcmp(key, "local") == 0) {
        disk->is_local = json_is_true(value);
        return 0;
    }
    if (strcmp(key, "cache") == 0) {
        int cache = text ? config_find_name(config_disk_cache_names, text, strlen(text)) : -1;
        if (cache < 0)
            return error_set(
                err, EINVAL,
                "cache: must be \"writeback\", \"writethrough\", \"none\" or \"unsafe\"");
        disk->cache = (enum block_cache)cache;
        return 0;
    }
    if (strcmp(key, "serial") == 0)
        return disk_config_set_serial(disk, text, err);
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
                   : error_set(err, EINVAL,
                               "reconnect_delay_ns: must be a duration in nanoseconds");
    }
    return config_unknown_key(err, key);
}

int config_read_list(struct machine_config *config, const json_t *list,
                     config_element_reader *reader, struct error *err)
{
    if (!json_is_array(list))
        return config_wrong_type(err, "an array");
    for (size_t i = 0; i < json_array_size(list); i++)
        if (reader(config, json_array_get(list, i), err) != 0)
            return error_prefix(err, "item %zu", i);
    return 0;
}

// Bases and POOL:FILE are only examined on the machine's host, which has to know about format=raw.
static bool config_disk_keeps_format(const struct disk_config *disk)
{
    return disk->base || (disk->path && disk->path[strcspn(disk->path, ":/")] == ':' &&
                          !disk_config_is_served(disk));
}

static int config_read_disk(struct machine_config *config, json_t *value, struct error *err)
{
    if (!json_is_object(value))
        return config_wrong_type(err, "an object");
    struct disk_config disk = {.number = DEVICE_NUMBER_ANY, .is_raw = true};
    const char *key;
    json_t *member;
    int r = disk_identity_from_json(&disk.identity, value, err);
    json_object_foreach (value, key, member) {
        if (!r)
            r = read_disk_key(&disk, key, member, err);
    }
    if (config_disk_keeps_format(&disk) && !json_object_get(value, "format"))
        disk.is_raw = false;
    if (!r && !disk.path)
        r = error_set(err, EINVAL, "missing path");
    if (r) {
        config_free_disk(&disk);
        return r;
    }
    return config_add_disk(config, &disk, err);
}

int config_read_disks(struct machine_config *config, const json_t *value, struct error *err)
{
    config_clear_disks(config);
    return config_read_list(config, value, config_read_disk, err);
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

json_t *disk_config_to_json(const struct disk_config *disk)
{
    int r = 0;
    json_t *object = write_id_and_slot("disk", disk->number, disk->slot);
    disk_identity_to_json(&disk->identity, object);
    r |= json_object_set_new(object, "path", json_string(disk->path));
    if (disk->base)
        r |= json_object_set_new(object, "base", json_string(disk->base));
    if (config_disk_keeps_format(disk) && disk->is_raw)
        r |= json_object_set_new(object, "format", json_string("raw"));
    if (disk->is_qcow2) {
        r |= json_object_set_new(object, "format", json_string("qcow2"));
        r |= json_object_set_new(object, "backing", disk_config_backing_json(disk));
    }
    if (disk->size)
        r |= json_object_set_new(object, "size", json_integer((json_int_t)disk->size));
    r |= json_object_set_new(object, "read_only", json_boolean(disk->read_only));
    if (disk->no_links)
        r |= json_object_set_new(object, "no_links", json_true());
    if (disk->no_backup)
        r |= json_object_set_new(object, "backup", json_false());
    r |= json_object_set_new(object, "cache", json_string(config_disk_cache_names[disk->cache]));
    if (disk->sector_size)
        r |= json_object_set_new(object, "sector_size", json_integer(disk->sector_size));
    if (*disk->serial)
        r |= json_object_set_new(object, "serial", json_string(disk->serial));
    if (disk->reconnect_delay.limited)
        r |= json_object_set_new(object, "reconnect_delay_ns",
                                 json_integer((json_int_t)disk->reconnect_delay.ns));
    if (!machine_limits_are_none(&disk->limits))
        r |= json_object_set_new(object, "limits", machine_limits_to_json(&disk->limits));
    return config_whole_or_null(object, r);
}

json_t *config_write_disks(const struct machine_config *config)
{
    json_auto_t *array = json_array();
    for (unsigned i = 0; i < config->disk_count; i++) {
        if (json_array_append_new(array, disk_config_to_json(&config->disks[i])) != 0)
            return NULL;
    }
    return json_incref(array);
}

static const char *const net_kind_names[] = {[NET_TAP] = "tap",
                                             [NET_NONE] = "none",
                                             [NET_USER] = "user",
                                             [NET_SOCKET] = "socket",
                                             [NET_NAMED] = "named",
                                             [NET_MACVTAP] = "macvtap",
                                             NULL};

// The keys of each kind, in addition to "kind", "id", "slot" and "mac".
static const char *const net_keys[][4] = {[NET_TAP] = {"interface", "queues", NULL},
                                          [NET_NONE] = {NULL},
                                          [NET_USER] = {"forward", "allow", NULL},
                                          [NET_SOCKET] = {"path", "listen", NULL},
                                          [NET_NAMED] = {"network", "queues", "forward", NULL},
                                          [NET_MACVTAP] = {"interface", "queues", NULL}};

static int read_forwards(struct net_config *net, const json_t *value, struct error *err)
{
    size_t i;
    json_t *element;
    if (!json_is_array(value))
        return config_wrong_type(err, "an array");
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
        return config_wrong_type(err, "an array");
    json_array_foreach (value, i, element) {
        const char *text = json_string_value(element);
        int r =
            text ? config_add_allow(net, text, err) : config_wrong_type(err, "an array of strings");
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
        return net_config_parse_mac(text, net->mac, err) ? error_prefix(err, "mac") : 0;
    }
    if (strcmp(key, "link") == 0 && net->kind != NET_NONE)
        return config_parse_link(text ?: "", &net->link_down, err);
    if (net->kind == NET_NAMED && nic_rules_have_key(key))
        return nic_rules_set_member(&net->rules, key, value, err);
    if (config_find_name(net_keys[net->kind], key, strlen(key)) < 0)
        return config_unknown_key(err, key);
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
                         "kind: must be \"named\", \"tap\", \"macvtap\", \"user\", \"socket\" "
                         "or \"none\" (alone)");
    net->kind = (enum net_kind)found;
    json_object_foreach (value, key, member) {
        int r = read_net_key(net, key, member, err);
        if (r)
            return r;
    }
    if ((net->kind == NET_TAP || net->kind == NET_MACVTAP) && (!net->interface || !*net->interface))
        return error_set(err, EINVAL, "missing interface name");
    if (net->kind == NET_SOCKET && (!net->interface || !*net->interface))
        return error_set(err, EINVAL, "missing path");
    if (net->kind == NET_NAMED && !net->interface)
        return error_set(err, EINVAL, "missing network name");
    if (net->kind == NET_NAMED && !network_name_is_valid(net->interface))
        return error_set(err, EINVAL, "invalid network name '%s'", net->interface);
    return 0;
}

static int config_read_net(struct machine_config *config, json_t *value, struct error *err)
{
    if (!json_is_object(value))
        return config_wrong_type(err, "an object");
    struct net_config net = {.number = DEVICE_NUMBER_ANY, .queues = 1};
    int r = read_net(&net, value, err);
    if (r) {
        config_free_net(&net);
        return r;
    }
    return config_add_net(config, &net, err);
}

int config_read_nets(struct machine_config *config, const json_t *value, struct error *err)
{
    config_clear_nets(config);
    return config_read_list(config, value, config_read_net, err);
}

json_t *net_config_to_json(const struct net_config *net)
{
    static const uint8_t derived[6];
    char mac[NET_MAC_TEXT_SIZE];
    if (net->kind == NET_NONE)
        return json_pack("{s:s}", "kind", "none");
    int r = 0;
    json_t *object = write_id_and_slot("net", net->number, net->slot);
    r |= json_object_set_new(object, "kind", json_string(net_kind_names[net->kind]));
    if (net_has_tap(net)) {
        r |= json_object_set_new(object, net->kind == NET_NAMED ? "network" : "interface",
                                 json_string(net->interface));
        r |= json_object_set_new(object, "queues", json_integer(net->queues));
    } else if (net->kind == NET_USER) {
        r |= json_object_set_new(object, "forward", json_list_split(net->forwards, ','));
        if (net->allow)
            r |= json_object_set_new(object, "allow", json_list_split(net->allow, ','));
    } else {
        r |= json_object_set_new(object, "path", json_string(net->interface));
        r |= json_object_set_new(object, "listen", json_boolean(net->listens));
    }
    if (net->kind == NET_NAMED)
        nic_rules_to_json(&net->rules, object);
    if (net->kind == NET_NAMED && net->forwards)
        r |= json_object_set_new(object, "forward", json_list_split(net->forwards, ','));
    if (!machine_limits_are_none(&net->limits))
        r |= json_object_set_new(object, "limits", machine_limits_to_json(&net->limits));
    if (net->link_down)
        r |= json_object_set_new(object, "link", json_string("down"));
    if (memcmp(net->mac, derived, 6) != 0)
        r |= json_object_set_new(object, "mac", json_string(net_mac_format(net->mac, mac)));
    return config_whole_or_null(object, r);
}

json_t *config_write_nets(const struct machine_config *config)
{
    json_auto_t *array = json_array();
    for (unsigned i = 0; i < config->net_count; i++) {
        if (json_array_append_new(array, net_config_to_json(&config->nets[i])) != 0)
            return NULL;
    }
    return json_incref(array);
}

// ---- origins ----

int machine_config_add_disk_json(struct machine_config *config, const json_t *object,
                                 enum config_origin origin, struct error *err)
{
    if (!config_origin_is_trusted(origin))
        return config_origin_refuse(origin, "disks", err);
    int r = config_read_disk(config, (json_t *)object, err);
    if (!r && origin != ORIGIN_HOST)
        config->disks[config->disk_count - 1].is_local = false;
    return r;
}

int machine_config_add_net_json(struct machine_config *config, const json_t *object,
                                enum config_origin origin, struct error *err)
{
    return config_origin_is_trusted(origin) ? config_read_net(config, (json_t *)object, err)
                                            : config_origin_refuse(origin, "nets", err);
}

// A NIC in a named network, or a "user" or "none" NIC that publishes no ports on the host.
static bool config_net_is_plain(const json_t *net)
{
    static const char *const named[] = {"kind",   "id", "slot", "network",
                                        "queues", "ip", "open", NULL};
    static const char *const others[] = {"kind", "id", "slot", NULL};
    const char *kind = json_field_text(net, "kind");
    const bool is_named = strcmp(kind, "named") == 0 && json_object_get(net, "network");
    const json_t *ports = json_object_get(net, "forward");
    const bool has_empty_list = !is_named && json_is_array(ports) && !json_array_size(ports);
    json_auto_t *allowed = config_pick_keys(net, is_named ? named : others);
    return (is_named || strcmp(kind, "user") == 0 || strcmp(kind, "none") == 0) &&
           json_object_size(allowed) + has_empty_list == json_object_size(net);
}

bool config_nets_are_plain(const json_t *nets)
{
    for (size_t i = 0; i < json_array_size(nets); i++)
        if (!config_net_is_plain(json_array_get(nets, i)))
            return false;
    return json_is_array(nets);
}
