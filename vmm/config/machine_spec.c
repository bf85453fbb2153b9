#include "vmm/config/machine_spec.h"

#include <stdio.h>
#include <string.h>

#include "vmm/config/machine_config_internal.h"
#include "vmm/config/machine_slots.h"

void machine_spec_free(struct machine_spec *spec)
{
    machine_config_free(&spec->config);
    json_decrefp(&spec->image);
    json_decrefp(&spec->stored);
    spec->given = spec->faulty = 0;
}

json_t *machine_spec_image_in(const json_t *object)
{
    return json_object_get(object, "image");
}

// ---- reading ----

// Reads the devices with only the members that say which files and networks they need.
static void machine_spec_salvage(struct machine_config *config, config_members member,
                                 const json_t *devices)
{
    static const char *const keys[] = {"id",   "path",    "base",      "read_only", "size",
                                       "kind", "network", "interface", "mac",       NULL};
    struct error ignored = {0};
    machine_config_reset(config, member, &ignored);
    for (size_t i = 0; i < json_array_size(devices); i++) {
        json_auto_t *device = config_pick_keys(json_array_get(devices, i), keys);
        if (member == CONFIG_DISKS)
            machine_config_add_disk_json(config, device, ORIGIN_CLUSTER, &ignored);
        else
            machine_config_add_net_json(config, device, ORIGIN_CLUSTER, &ignored);
    }
}

// Reads the members of `object` one by one, and returns the first error.
static int machine_spec_read_members(struct machine_spec *spec, const json_t *object,
                                     struct error *err)
{
    struct machine_config *config = &spec->config;
    const char *key;
    json_t *value;
    int first = 0;
    json_object_foreach ((json_t *)object, key, value) {
        const config_members member = config_member_of(key);
        struct error why = {0};
        if (strcmp(key, "image") == 0 || config_read_member(config, key, value, &why) == 0)
            continue;
        spec->faulty |= member;
        if (member & CONFIG_DEVICES)
            machine_spec_salvage(config, member, value);
        if (!first)
            first = error_set(err, EINVAL, "%s", why.message);
    }
    for (unsigned i = 0; i < config->disk_count; i++)
        config->disks[i].is_local = false;
    return first;
}

// Takes ownership of `stored`, which is NULL if memory is exhausted.
static int machine_spec_take(struct machine_spec *spec, json_t *stored, struct error *err)
{
    machine_spec_free(spec);
    spec->stored = stored;
    if (machine_config_init(&spec->config) != 0 || !stored)
        return error_set(err, ENOMEM, "cannot read the machine configuration");
    strcpy(spec->config.name, "machine");
    if (!json_is_object(stored))
        return error_set(err, EINVAL, "the machine configuration must be an object");
    spec->image = json_incref(machine_spec_image_in(stored));
    spec->given = config_members_in(stored);
    return machine_spec_read_members(spec, stored, err);
}

int machine_spec_read(struct machine_spec *spec, const json_t *object, struct error *err)
{
    return machine_spec_take(spec, object ? json_deep_copy(object) : json_object(), err);
}

int machine_spec_parse(struct machine_spec *spec, const char *text, struct error *err)
{
    return machine_spec_take(spec, text ? json_loads(text, 0, NULL) : json_object(), err);
}

int machine_spec_make(struct machine_spec *spec, const struct machine_config *config, json_t *image,
                      struct error *err)
{
    json_t *stored = machine_config_part_to_json(config, CONFIG_ALL & ~(CONFIG_NAME | CONFIG_UUID));
    if (image && json_object_set(stored, "image", image) != 0)
        json_decrefp(&stored);
    return machine_spec_take(spec, stored, err);
}

bool machine_spec_texts_agree(const char *one, const char *other)
{
    auto_spec struct machine_spec a = {0}, b = {0};
    if (strcmp(one, other) == 0)
        return true;
    return machine_spec_parse(&a, one, NULL) == 0 && machine_spec_parse(&b, other, NULL) == 0 &&
           a.given == b.given && !machine_config_differences(&a.config, &b.config) &&
           (a.image == b.image || json_equal(a.image, b.image));
}

// ---- changing ----

int machine_spec_change(struct machine_spec *spec, const json_t *changes, enum config_origin origin,
                        struct error *err)
{
    auto_spec struct machine_spec trial = {0};
    json_auto_t *whole = machine_spec_to_json(spec), *news = json_object();
    const char *key;
    json_t *value;
    int r = whole && news ? 0 : -1;
    json_object_foreach ((json_t *)changes, key, value) {
        if (json_is_null(value))
            json_object_del(whole, key);
        else
            r |= json_object_set(news, key, value);
    }
    if (r || json_object_update(whole, news) != 0)
        return error_set(err, ENOMEM, "out of memory");
    if (config_origin_check(origin, changes, err) || machine_spec_read(&trial, news, err))
        return -err->code;
    // Other members may have been invalid before.
    if (machine_spec_read(spec, whole, NULL) == -ENOMEM)
        return error_set(err, ENOMEM, "out of memory");
    return 0;
}

int machine_spec_omit(struct machine_spec *spec, config_members members, struct error *err)
{
    json_auto_t *omitted = config_members_pick(spec->stored, members);
    const char *key;
    json_t *value;
    json_object_foreach (omitted, key, value)
        json_object_del(spec->stored, key);
    spec->given &= ~members;
    return omitted ? machine_config_reset(&spec->config, members, err)
                   : error_set(err, ENOMEM, "out of memory");
}

void machine_spec_keep_slots(struct machine_spec *spec, const struct machine_config *before,
                             uint32_t reserved)
{
    struct machine_config *config = &spec->config;
    // Writing the devices again would drop the members that this version doesn't know.
    if (spec->faulty & (CONFIG_DEVICES | CONFIG_SLOTS))
        return;
    for (unsigned i = 0; i < BUILTIN_DEVICES; i++)
        if (!config->builtin_slots[i])
            config->builtin_slots[i] = before->builtin_slots[i];
    machine_slots_update(config, before, reserved & ~machine_slots_used(before));
    struct machine_config usual = *config; // shares its strings
    machine_slots_forget(&usual);
    machine_slots_assign(&usual);
    if (!machine_config_differences(&usual, config))
        machine_slots_forget(config);
}

json_t *machine_spec_changes(const struct machine_config *config, config_members members)
{
    return config_write_members(config, members, true);
}

void machine_spec_identify(struct machine_spec *spec, const char *uuid)
{
    snprintf(spec->config.name, sizeof(spec->config.name), "%s", uuid);
    uuid_parse(uuid, &spec->config.uuid);
}

// ---- writing ----

json_t *machine_spec_to_json(const struct machine_spec *spec)
{
    auto_spec struct machine_spec before = {0};
    if (machine_spec_take(&before, json_copy(spec->stored), NULL) == -ENOMEM)
        return NULL;
    const config_members changed =
        machine_config_differences(&before.config, &spec->config) | (spec->given & ~before.given);
    json_auto_t *changes =
        machine_spec_changes(&spec->config, changed & ~(CONFIG_NAME | CONFIG_UUID));
    const char *key;
    json_t *value;
    int r = changes ? 0 : -1;
    json_object_foreach (changes, key, value) {
        if (json_is_null(value))
            json_object_del(before.stored, key);
        else
            r |= json_object_set(before.stored, key, value);
    }
    if (spec->image)
        r |= json_object_set(before.stored, "image", spec->image);
    else
        json_object_del(before.stored, "image");
    return r ? NULL : json_incref(before.stored);
}

char *machine_spec_to_text(const struct machine_spec *spec)
{
    json_auto_t *object = machine_spec_to_json(spec);
    json_object_del(object, "boot_size"); // only a process and its saved memory have one
    return json_dumps(object, JSON_COMPACT | JSON_SORT_KEYS); // the same encoding as in records
}

bool machine_config_drops_device(const struct machine_config *now,
                                 const struct machine_config *next, const char *id)
{
    const struct disk_config *present = machine_config_find_disk_id(now, id);
    const struct disk_config *later = machine_config_find_disk_id(next, id);
    if (present && later)
        return strcmp(present->path, later->path) != 0;
    return machine_config_has_device(now, id) && !machine_config_has_device(next, id);
}

int machine_config_take_device(struct machine_config *now, const struct machine_config *next,
                               const char *id, struct error *err)
{
    const struct disk_config *disk = machine_config_find_disk_id(next, id);
    const struct net_config *net = machine_config_find_net_id(next, id);
    if (machine_config_has_device(now, id))
        return 0;
    if (net && !machine_config_nic_count(now) && now->net_count) // it replaces `--net none`
        machine_config_remove_net(now, 0);
    if (disk)
        return machine_config_append_disk(now, disk, disk->number, err);
    return net ? machine_config_append_net(now, net, net->number, err) : 0;
}

const char *machine_config_first_disk(const struct machine_config *config)
{
    for (unsigned i = 0; i < config->disk_count; i++)
        if (!config->disks[i].read_only)
            return config->disks[i].path;
    return "";
}

const struct disk_config *machine_config_find_seed(const struct machine_config *config)
{
    const struct disk_config *system = &config->disks[0];
    const char *slash = config->disk_count ? strrchr(system->path, '/') : NULL;
    if (!slash || system->read_only)
        return NULL;
    const size_t length = (size_t)(slash + 1 - system->path);
    for (unsigned i = 1; i < config->disk_count; i++) {
        const char *path = config->disks[i].path;
        if (strncmp(path, system->path, length) == 0 && strcmp(path + length, "seed.iso") == 0)
            return &config->disks[i];
    }
    return NULL;
}
