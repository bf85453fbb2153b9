#include "host/machines/next_start.h"

#include "base/json_fields.h"
#include "base/text/text_list.h"

// The target chooses these members. All others migrate, also those that are added in future.
#define MACHINE_HOST_KEYS                                                                          \
    "name uuid kernel initrd firmware firmware_vars vsock temporary disks nets"
#define DISK_HOST_KEYS "id uuid history path base no_links read_only"
#define CARD_HOST_KEYS "kind interface network path listen forward allow queues"

static bool next_start_differs(const json_t *a, const json_t *b, const char *key)
{
    const json_t *first = json_object_get(a, key), *second = json_object_get(b, key);
    return first != second && !json_equal(first, second);
}

// Returns a new object that has the keys of both.
static json_t *next_start_join_keys(const json_t *a, const json_t *b)
{
    json_t *keys = json_copy((json_t *)a);
    json_object_update(keys, (json_t *)b);
    return keys;
}

static void next_start_merge_members(json_t *next, const json_t *running, const json_t *saved,
                                     const char *host_keys)
{
    json_auto_t *keys = next_start_join_keys(running, saved);
    const char *key;
    json_t *value;
    json_object_foreach (keys, key, value) {
        if (text_list_has(host_keys, ' ', key) || !next_start_differs(running, saved, key))
            continue;
        json_object_del(next, key);
        json_object_set_new(next, key, json_deep_copy(json_object_get(saved, key)));
    }
}

static json_t *next_start_find_device(const json_t *description, const char *list,
                                      const json_t *device)
{
    return json_list_find(json_object_get(description, list), "id", json_field_text(device, "id"));
}

json_t *next_start_find_disk(const json_t *description, const json_t *disk)
{
    return json_list_find(json_object_get(description, "disks"), "path",
                          json_field_text(disk, "path"));
}

// The target saves exactly the disks that arrive, because its inventory is derived from the
// description. Returns whether `saved` has each of them.
static bool next_start_merge_disks(json_t *next, const json_t *running, const json_t *saved)
{
    json_t *disks = json_object_get(next, "disks"), *boot = json_object_get(next, "boot"), *disk;
    bool has_all = true;
    size_t i;
    json_array_foreach (disks, i, disk) {
        const json_t *now = next_start_find_device(running, "disks", disk);
        const json_t *later = next_start_find_disk(saved, now);
        if (later && !next_start_differs(now, later, "read_only"))
            next_start_merge_members(disk, now, later, DISK_HOST_KEYS);
        else
            has_all = false;
    }
    for (i = json_array_size(boot); i-- > 0;) {
        const char *id = json_string_value(json_array_get(boot, i));
        if (id && !json_list_find(disks, "id", id))
            json_array_remove(boot, i);
    }
    return has_all;
}

static void next_start_merge_cards(json_t *next, const json_t *running, const json_t *saved)
{
    json_t *cards = json_array(), *later;
    size_t i;
    json_array_foreach (json_object_get(saved, "nets"), i, later) {
        const json_t *now = next_start_find_device(running, "nets", later);
        json_t *card = next_start_find_device(next, "nets", later);
        const bool is_plugged = card && !next_start_differs(now, later, "mac");
        if (is_plugged)
            next_start_merge_members(card, now, later, CARD_HOST_KEYS);
        json_array_append_new(cards, json_copy(is_plugged ? card : later));
    }
    json_object_set_new(next, "nets", cards);
}

static void next_start_drop_from_devices(json_t *description, const char *key)
{
    json_t *device;
    size_t i;
    json_array_foreach (json_object_get(description, "disks"), i, device)
        json_object_del(device, key);
    json_array_foreach (json_object_get(description, "nets"), i, device)
        json_object_del(device, key);
}

static void next_start_apply(json_t *next, const json_t *running, const json_t *saved)
{
    next_start_merge_members(next, running, saved, MACHINE_HOST_KEYS);
    next_start_merge_cards(next, running, saved);
    // A hot-plugged disk's PCI slot may belong to another device in the saved description, so let
    // the next start choose all slots again.
    if (!next_start_merge_disks(next, running, saved))
        next_start_drop_from_devices(next, "slot");
}

int next_start_merge(struct machine_config *next, const struct machine_config *arrived,
                     const json_t *running, const json_t *saved, struct error *err)
{
    json_auto_t *description = machine_config_to_json(arrived);
    if (machine_config_init(next) != 0 || !description)
        return error_set(err, ENOMEM, "out of memory");
    if (saved)
        next_start_apply(description, running, saved);
    return machine_config_from_json(next, description, ORIGIN_HOST, err) ||
                   machine_config_check(next, err)
               ? error_prefix(err, "the settings for the next start")
               : 0;
}

void next_start_list_changes(const json_t *running, const json_t *saved, char *list, size_t size)
{
    json_auto_t *now = json_deep_copy(running), *next = json_deep_copy(running);
    json_auto_t *keys = next_start_join_keys(running, saved);
    const char *key;
    json_t *value;
    next_start_apply(next, running, saved);
    // Ignore slots, which the machine's process chooses, and disk sizes, which only matter until
    // the image has been created or enlarged.
    for (int i = 0; i < 2; i++) {
        next_start_drop_from_devices(i ? next : now, "slot");
        next_start_drop_from_devices(i ? next : now, "size");
    }
    *list = 0;
    json_object_foreach (keys, key, value)
        if (next_start_differs(now, next, key))
            text_list_add(list, size, ", ", "%s", key);
}
