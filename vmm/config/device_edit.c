#include "vmm/config/device_edit.h"

#include <stdio.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/text/text_list.h"
#include "base/units.h"
#include "vmm/config/machine_config_internal.h"
#include "vmm/config/machine_limits.h"
#include "vmm/config/nic_changes.h"

#define DISK_KEYS "size bps iops burst cache serial backup backing reconnect-delay"
#define NET_KEYS  "link open bps iops burst allow ip router queues mac"

// ---- parsing ----

static int device_edit_parse_size(struct device_edit *edit, const char *text, struct error *err)
{
    if (strcmp(text, "auto") == 0) {
        edit->resize = RESIZE_REREAD;
        return 0;
    }
    edit->resize = *text == '+' ? RESIZE_BY : RESIZE_TO;
    if (units_parse_size(text + (*text == '+'), &edit->size) != 0 || !edit->size ||
        edit->size > INT64_MAX / 2)
        return error_set(err, EINVAL,
                         "invalid size '%s': use a whole number and a unit, such as 40G or +500M",
                         text);
    if (edit->size < 4096 && !text[strspn(text, "+0123456789")])
        return error_set(err, EINVAL, "invalid size '%s': expected a unit, as in %sG", text, text);
    return 0;
}

static int device_edit_parse_option(struct device_edit *edit, const char *option, struct error *err)
{
    const char *keys = disk_id_parse(edit->id) >= 0 ? DISK_KEYS : NET_KEYS;
    const size_t length = strcspn(option, "=");
    const char *value = option + length + (option[length] == '=');
    char key[32];
    snprintf(key, sizeof(key), "%.*s", (int)length, option);
    if (!text_list_has(keys, ' ', key))
        return error_set(err, EINVAL,
                         "cannot change '%s' on %s. The options that can be changed are: %s", key,
                         edit->id, keys);
    if (strcmp(key, "size") == 0)
        return device_edit_parse_size(edit, value, err);
    if (strcmp(key, "link") == 0) {
        edit->sets_link = true;
        return config_parse_link(value, &edit->link_down, err);
    }
    if (strcmp(key, "open") == 0) {
        edit->sets_ports = true;
        return strcmp(value, "all") == 0 ? 0 : nic_rules_set_option(&edit->ports, key, value, err);
    }
    if (text_list_has("bps iops burst", ' ', key)) {
        edit->limits = edit->limits ?: json_object();
        return machine_limits_add_option(edit->limits, option, err);
    }
    if (strlen(edit->deferred) + strlen(option) + 1 >= sizeof(edit->deferred))
        return error_set(err, E2BIG, "too many options for %s", edit->id);
    text_list_add(edit->deferred, sizeof(edit->deferred), ",", "%s", option);
    return 0;
}

int device_edit_parse(struct device_edit *edit, const char *options, struct error *err)
{
    auto_free char *copy = strdup(options);
    int r = copy ? 0 : error_set(err, ENOMEM, "out of memory");
    for (char *rest = copy; rest && !r;)
        r = device_edit_parse_option(edit, strsep(&rest, ","), err);
    return r;
}

// ---- applying ----

json_t *device_edit_to_json(const struct device_edit *edit)
{
    const char *link = edit->link_down ? "down" : "up";
    return json_pack("{s:s, s:O*, s:s*}", "id", edit->id, "limits", edit->limits, "link",
                     edit->sets_link ? link : NULL);
}

int device_edit_apply_json(const json_t *params, struct machine_config *config, const char *id,
                           struct error *err)
{
    struct disk_config *disk = machine_config_find_disk_id(config, id);
    struct net_config *net = machine_config_find_net_id(config, id);
    const json_t *limits = json_object_get(params, "limits");
    const char *link = json_string_value(json_object_get(params, "link"));
    const int r = net && link ? config_parse_link(link, &net->link_down, err) : 0;
    if (r || !limits || (!disk && !net))
        return r;
    return machine_limits_from_json(disk ? &disk->limits : &net->limits, limits, err);
}

// Splits `options` in place, as does the next function.
static int device_edit_apply_to_disk(struct disk_config *disk, char *options, struct error *err)
{
    int r = 0;
    if (strstr(options, "backing=")) // the new list replaces the old one
        disk_config_clear_backing(disk);
    while (options && *options && !r) {
        const char *option = strsep(&options, ",");
        if (strncmp(option, "backing=", 8) == 0)
            r = disk_config_allow_backing(disk, option + 8, err);
        else if (!config_set_disk_option(disk, option))
            r = error_set(err, EINVAL, "invalid disk option '%s' (see `ferry set --help-all`)",
                          option);
    }
    return r;
}

static int device_edit_apply_to_net(const struct device_edit *edit, struct net_config *net,
                                    char *options, struct error *err)
{
    if (edit->sets_ports && net->kind != NET_NAMED)
        return error_set(err, EINVAL,
                         "open= only applies to named networks, and %s isn't connected to one. To "
                         "publish a port, use -p",
                         edit->id);
    if (edit->sets_ports)
        nic_rules_take_ports(&net->rules, &edit->ports);
    if (strstr(options, "allow=")) // the new list replaces the old one
        machine_config_set_text(&net->allow, NULL, err);
    return *options ? config_set_net_options(net, options, err) : 0;
}

int device_edit_apply(const struct device_edit *edit, struct machine_config *config, const char *id,
                      struct error *err)
{
    struct disk_config *disk = machine_config_find_disk_id(config, id);
    json_auto_t *params = device_edit_to_json(edit);
    char options[sizeof(edit->deferred)];
    strcpy(options, edit->deferred);
    int r = device_edit_apply_json(params, config, id, err);
    if (r)
        return r;
    if (!disk)
        return device_edit_apply_to_net(edit, machine_config_find_net_id(config, id), options, err);
    r = device_edit_apply_to_disk(disk, options, err);
    if (r || !strstr(edit->deferred, "serial="))
        return r;
    return machine_config_refuse_equal_serials(config, 0, err);
}

// ---- IDs ----

// Writes the ID in `to` of the device that is called `id` in `from`, or "" if there is none.
static void device_id_translate(const struct machine_config *from, const struct machine_config *to,
                                const char *id, char out[DEVICE_ID_SIZE])
{
    const struct disk_config *disk = machine_config_find_disk_id(from, id);
    const struct net_config *net = machine_config_find_net_id(from, id);
    disk = disk ? machine_config_match_disk(to, disk) : NULL;
    net = net ? machine_config_match_net(to, from, net) : NULL;
    *out = 0;
    if (disk)
        device_id_format("disk", disk->number, out);
    else if (net)
        device_id_format("net", net->number, out);
}

int device_id_find_saved(const struct machine_config *saved, const struct machine_config *running,
                         const char *id, char saved_id[DEVICE_ID_SIZE], struct error *err)
{
    char running_id[DEVICE_ID_SIZE] = "";
    if (machine_config_has_device(running, id)) {
        device_id_translate(running, saved, id, saved_id);
        return 0;
    }
    // A saved ID only counts for a device that the running machine doesn't have under another one.
    if (running)
        device_id_translate(saved, running, id, running_id);
    if (*running_id || !machine_config_has_device(saved, id))
        return config_refuse_device_id(running ?: saved, id, err);
    snprintf(saved_id, DEVICE_ID_SIZE, "%s", id);
    return 0;
}
