#include "libvirt/domains/definition.h"

#include <errno.h>

#include "base/cleanup.h"
#include "base/log.h"
#include "host/machines/device_calls.h"
#include "host/machines/machine_client.h"
#include "host/machines/saved_machine.h"
#include "host/networks/network.h"
#include "host/snapshots/snapshots.h"
#include "libvirt/domains/transient.h"
#include "libvirt/networks/networks.h"
#include "libvirt/storage/volume.h"
#include "vmm/cpu/cpu_model.h"

#define VARIABLES_FILE "uefi-variables"

// ISO images get the last PCI slots. So the cards keep their slots, and their names in the guest,
// when the installer is removed.
enum { LAST_SLOT = 30 };

bool definition_has_own_variables(const json_t *description)
{
    return strcmp(basename(json_field_text(description, "firmware_vars")), VARIABLES_FILE) == 0;
}

// ---- networks and volumes ----

static int definition_match_bridge(const char *name, void *card)
{
    struct network network;
    return network_read(&network, name, &(struct error){0}) == 0 &&
           strcmp(network.bridge, json_field_text(card, "bridge")) == 0 &&
           json_object_set_new(card, "network", json_string(name)) == 0;
}

// ferry connects cards to a bridge of the host through a named network.
static int definition_resolve_bridge(struct libvirt_call *call, json_t *card)
{
    const char *bridge = json_field_text(card, "bridge");
    struct network network = {0};
    int r = network_list(definition_match_bridge, card, call->err);
    if (r == 0 && !if_nametoindex(bridge))
        return error_set(call->err, ENODEV, "this host has no bridge '%.40s'", bridge);
    if (r == 0) {
        snprintf(network.bridge, sizeof(network.bridge), "%s", bridge);
        network_xml_derive_name(bridge, network.name);
        json_object_set_new(card, "network", json_string(network.name));
        r = network_create(&network, call->err);
    }
    if (r < 0)
        return error_prefix(call->err,
                            "making a network for the bridge '%s' (ferry net create NAME --bridge)",
                            bridge);
    json_object_del(card, "bridge");
    return 0;
}

// Replaces the names of volumes, networks and bridges.
static int definition_resolve(struct libvirt_call *call, const json_t *description)
{
    json_t *device;
    size_t i;
    char name[NETWORK_NAME_LIMIT + 1];
    json_array_foreach (json_object_get(description, "nets"), i, device) {
        if (*json_field_text(device, "network"))
            json_object_set_new(
                device, "network",
                json_string(network_xml_derive_name(json_field_text(device, "network"), name)));
        if (json_object_get(device, "bridge") && definition_resolve_bridge(call, device))
            return -call->err->code;
    }
    return storage_resolve_disks(call, json_object_get(description, "disks"));
}

int definition_provide_networks(struct libvirt_call *call, const json_t *description)
{
    return json_list_find(json_object_get(description, "nets"), "network", "default")
               ? virtual_network_provide_default(call->err)
               : 0;
}

// ---- from XML to a description ----

// Gives each device of `list` the further settings of the device of `old` with the same `key`.
static void definition_inherit(const json_t *description, const json_t *old, const char *list,
                               const char *key)
{
    json_auto_t *unused = json_deep_copy(json_object_get(old, list));
    json_t *device;
    size_t i;
    json_array_foreach (json_object_get(description, list), i, device) {
        json_t *before = json_list_find(unused, key, json_field_text(device, key));
        if (!before ||
            strcmp(json_field_text(before, "kind"), json_field_text(device, "kind")) != 0)
            continue;
        json_object_del(before, "format");
        if (!json_object_get(device, "format"))
            json_object_del(before, "backing");
        if (strcmp(json_field_text(before, "network"), json_field_text(device, "network")) != 0)
            json_object_del(before, "ip");
        json_object_update_missing(device, before);
        json_object_del(before, key); // a read-only file can be attached twice
    }
}

static bool definition_is_taken(const struct domain *domain, const json_t *description,
                                const char *list, const char *key, const json_t *value)
{
    const json_t *const all[] = {description, domain->running, domain->saved}, *device;
    size_t i;
    for (size_t k = 0; k < sizeof(all) / sizeof(all[0]); k++)
        json_array_foreach (json_object_get(all[k], list), i, device)
            if (json_equal(json_object_get(device, key), value))
                return true;
    return false;
}

static void definition_number(const struct domain *domain, const json_t *description,
                              const char *list, const char *prefix)
{
    json_t *device;
    size_t i;
    json_array_foreach (json_object_get(description, list), i, device) {
        const bool is_cdrom = json_is_true(json_object_get(device, "cdrom"));
        for (int n = 0; n < UINT8_MAX && !json_object_get(device, "id"); n++) {
            json_auto_t *id = json_sprintf("%s%d", prefix, n);
            if (!definition_is_taken(domain, description, list, "id", id))
                json_object_set(device, "id", id);
        }
        for (int n = LAST_SLOT; is_cdrom && n && !json_object_get(device, "slot"); n--) {
            json_auto_t *slot = json_integer(n);
            if (!definition_is_taken(domain, description, list, "slot", slot))
                json_object_set(device, "slot", slot);
        }
        json_object_del(device, "cdrom");
    }
}

static void definition_order_boot(json_t *description)
{
    uint64_t orders[MACHINE_DISKS_LIMIT];
    json_t *boot = json_array(), *disk;
    size_t i;
    json_array_foreach (json_object_get(description, "disks"), i, disk) {
        const uint64_t order = json_field_number(disk, "boot_order");
        size_t at = json_array_size(boot);
        json_object_del(disk, "boot_order");
        if (!order || *json_field_text(description, "kernel"))
            continue;
        for (; at && orders[at - 1] > order; at--)
            orders[at] = orders[at - 1];
        orders[at] = order;
        json_array_insert(boot, at, json_object_get(disk, "id"));
    }
    json_object_set_new(description, "boot", boot);
}

int definition_parse_devices(const struct domain *domain, const json_t *disks, const json_t *cards,
                             struct machine_config *config, struct error *err)
{
    json_auto_t *description = json_pack("{s:s, s:s, s:O*, s:O*}", "name", domain->machine,
                                         "firmware", "bios", "disks", disks, "nets", cards);
    return domain_parse_description(description, config, err);
}

// Gives the new disks their identities, and the new cards their addresses.
static int definition_identify(struct libvirt_call *call, const struct domain *domain,
                               const json_t *description)
{
    const json_t *disks = json_object_get(description, "disks"),
                 *cards = json_object_get(description, "nets");
    auto_config struct machine_config config = {0};
    char root[PATH_MAX], mac[NET_MAC_TEXT_SIZE];
    json_t *device;
    size_t i;
    if (definition_parse_devices(domain, disks, cards, &config, call->err) ||
        machine_config_add_macs(&config, call->err) ||
        saved_machine_root(call->runtime_dir, root, call->err) ||
        inventory_identify(root, domain->machine, &config, call->err))
        return -call->err->code;
    json_array_foreach (disks, i, device) {
        const json_t *plugged = json_list_find(json_object_get(domain->running, "disks"), "path",
                                               json_field_text(device, "path"));
        if (json_object_get(plugged, "uuid"))
            disk_identity_from_json(&config.disks[i].identity, plugged, NULL);
        if (!json_object_get(device, "uuid"))
            disk_identity_to_json(&config.disks[i].identity, device);
    }
    json_array_foreach (cards, i, device)
        json_object_set_new(device, "mac", json_string(net_mac_format(config.nets[i].mac, mac)));
    return 0;
}

static int definition_complete(struct libvirt_call *call, const struct domain *domain,
                               json_t *description)
{
    definition_number(domain, description, "disks", "disk");
    definition_number(domain, description, "nets", "net");
    definition_order_boot(description);
    return storage_complete_disks(call, json_object_get(description, "disks"))
               ?: definition_identify(call, domain, description);
}

int definition_complete_device(struct libvirt_call *call, const struct domain *domain,
                               json_t *description)
{
    return definition_resolve(call, description) ?: definition_complete(call, domain, description);
}

static int definition_complete_firmware(struct libvirt_call *call, const struct domain *domain,
                                        json_t *description)
{
    const char *firmware = json_field_text(description, "firmware");
    const char *kept = json_field_text(domain->saved, "firmware_vars");
    char path[PATH_MAX];
    if (strcmp(firmware, "uefi") != 0 || *json_field_text(description, "firmware_vars"))
        return 0;
    int r = saved_machine_path(call->runtime_dir, domain->machine, VARIABLES_FILE, path, call->err);
    if (!r)
        json_object_set_new(description, "firmware_vars", json_string(*kept ? kept : path));
    return r;
}

json_t *definition_merge(struct libvirt_call *call, const struct domain *domain,
                         const struct domain_xml *xml)
{
    json_t *description = xml->description;
    char uuid[UUID_TEXT_SIZE];
    struct cpu_model model;
    if (cpu_model_parse(json_field_text(description, "cpu"), &model, call->err) ||
        definition_resolve(call, description))
        return NULL;
    definition_inherit(description, domain->saved, "disks", "path");
    definition_inherit(description, domain->saved, "nets", "mac");
    definition_inherit(description, domain->saved, "shares", "tag");
    if (definition_complete(call, domain, description) ||
        definition_complete_firmware(call, domain, description))
        return NULL;
    json_auto_t *old =
        domain->saved ? json_copy(domain->saved)
                      : json_pack("{s:s, s:s, s:s}", "name", domain->machine, "uuid",
                                  uuid_format(&domain->uuid, uuid), "on_triple_fault", "reset");
    json_object_update_missing(description, old);
    for (const char *line = xml->dropped, *end; (end = strchr(line, '\n')); line = end + 1)
        log_info("%s: dropped: %.*s", domain->machine, (int)(end - line), line);
    return json_incref(description);
}

// ---- saving ----

struct definition_edit {
    struct libvirt_call *call;
    const struct domain *domain;
    const json_t *description;
    struct machine_config added; // the new disks
};

static int definition_replace(struct machine_config *config, void *opaque, struct error *err)
{
    const struct definition_edit *edit = opaque;
    json_auto_t *current = domain_describe(config, edit->domain->labels);
    if (!json_equal(current, edit->domain->saved))
        return error_set(err, EBUSY, "another command has just changed '%s': try again",
                         config->name);
    int r = domain_parse_description(edit->description, config, err);
    if (!r)
        r = domain_save_labels(edit->call, edit->domain, edit->description);
    return r ? r : device_record_disks(edit->call->runtime_dir, &edit->added, err);
}

static int definition_save_existing(struct libvirt_call *call, const struct domain *domain,
                                    const json_t *description)
{
    const struct snapshot_home *home = SNAPSHOTS_OF(call->runtime_dir, domain->machine);
    struct definition_edit edit = {.call = call, .domain = domain, .description = description};
    auto_config struct machine_config config = {0};
    json_auto_t *added = json_array();
    json_t *disk;
    size_t i;
    if (domain->client && machine_client_is_migrating(domain->client))
        return libvirt_fail(call, LIBVIRT_WRONG_STATE,
                            "the domain is migrating: change it afterwards");
    json_array_foreach (json_object_get(description, "disks"), i, disk)
        if (!json_list_find(json_object_get(domain->saved, "disks"), "path",
                            json_field_text(disk, "path")))
            json_array_append(added, disk);
    int r = machine_config_init(&config)
                ? error_set(call->err, ENOMEM, "out of memory")
                : definition_parse_devices(domain, added, NULL, &edit.added, call->err);
    if (!r) // completing an interrupted restore later would undo this change
        r = snapshot_restore_recover(home, call->err);
    if (!r && edit.added.disk_count)
        r = snapshot_identify_removed_disks(home, call->err);
    if (!r)
        r = saved_machine_edit(call->runtime_dir, domain->machine, &config, definition_replace,
                               &edit, call->err);
    machine_config_free(&edit.added);
    return r;
}

static int definition_save_new(struct libvirt_call *call, const struct domain *domain,
                               const json_t *description)
{
    auto_config struct machine_config config = {0};
    int r = domain_parse_description(description, &config, call->err);
    if (r)
        return r;
    if (saved_machine_has_directory(call->runtime_dir, domain->machine) ||
        runtime_dir_is_alive(call->dir, domain->machine) == 1)
        return error_set(call->err, EEXIST,
                         "ferry has a machine '%s' without a saved description (see `ferry ps -a`)",
                         domain->machine);
    const int record = saved_migration_open(call->runtime_dir, domain->machine, true, call->err);
    if (record < 0)
        return record;
    const bool is_ours = !saved_machine_exists(call->runtime_dir, domain->machine);
    r = is_ours
            ? migration_record_write(record, SAVED_AT_HOME, NULL, call->err)
            : error_set(call->err, EEXIST, "another command has just made '%s'", domain->machine);
    if (!r)
        r = domain_save_labels(call, domain, description)
                ?: saved_machine_write(call->runtime_dir, &config, call->err);
    close(record);
    if (r && is_ours)
        saved_machine_remove(call->runtime_dir, domain->machine, &(struct error){0});
    return r;
}

int definition_save(struct libvirt_call *call, const struct domain *domain,
                    const json_t *description)
{
    return (domain->saved ? definition_save_existing : definition_save_new)(call, domain,
                                                                            description);
}

int definition_change(struct libvirt_call *call, const struct domain *domain, json_t *changes)
{
    json_auto_t *description = json_copy(domain->saved);
    if (json_object_update_new(description, changes) != 0 || !domain->is_persistent)
        return libvirt_fail(call, LIBVIRT_WRONG_STATE, "the domain is transient: define it first");
    return definition_save(call, domain, description);
}

// ---- removal ----

static bool definition_has_sent_snapshots(const struct libvirt_call *call, const char *machine)
{
    json_auto_t *end = runtime_dir_read_exit(call->dir, machine);
    return json_is_true(json_object_get(json_object_get(end, "migration"), "snapshots_sent"));
}

static int definition_check_removal(struct libvirt_call *call, const struct domain *domain,
                                    bool has_just_migrated)
{
    auto_inventory struct inventory inventory = {0};
    int r = saved_machine_inventory(call->runtime_dir, domain->machine, INVENTORY_EVERYTHING,
                                    &inventory, call->err);
    const struct inventory_machine *machine = inventory_find_machine(&inventory, domain->machine);
    if (r || !machine)
        return r;
    if (!migration_record_is_here(machine->migration) && machine->migration != SAVED_MIGRATED)
        return libvirt_fail(call, LIBVIRT_WRONG_STATE,
                            "a migration of '%s' has not finished: find out which host has the "
                            "machine, and then use `ferry rm`",
                            domain->name);
    for (size_t i = 0; i < machine->disk_count; i++) {
        const struct inventory_disk *disk = &machine->disks[i];
        if (disk->made_by_ferry && !disk->is_missing && !disk->is_forgotten &&
            !(has_just_migrated && disk->state == DISK_STATE_OLD))
            return libvirt_fail(call, LIBVIRT_WRONG_STATE,
                                "the disk '%s' would be deleted with the domain, because ferry has "
                                "made it: use `ferry rm %s` if you want that",
                                disk->path, domain->machine);
    }
    if (json_array_size(machine->snapshots) &&
        !(has_just_migrated && definition_has_sent_snapshots(call, domain->machine)))
        return libvirt_fail(call, LIBVIRT_WRONG_STATE,
                            "the domain has snapshots, whose data would be deleted with it: use "
                            "`virsh snapshot-delete` or `ferry rm %s` if you want that",
                            domain->machine);
    return inventory_check_removal(&inventory, machine, call->err);
}

static int definition_make_transient(struct libvirt_call *call, const struct domain *domain)
{
    transient_set(domain, true);
    int r = definition_change(call, domain, json_pack("{s:s}", "restart", "no"));
    if (!r)
        transient_await_end(call, domain->machine);
    return r;
}

int definition_remove(struct libvirt_call *call, const struct domain *domain,
                      bool has_just_migrated)
{
    int r = definition_check_removal(call, domain, has_just_migrated);
    if (r || domain->running)
        return r ?: definition_make_transient(call, domain);
    // The user's files stay, so an interrupted restore must not leave them half done.
    r = snapshot_restore_recover(SNAPSHOTS_OF(call->runtime_dir, domain->machine), call->err);
    return r ? r
             : saved_machine_remove_whole(call->dir, call->runtime_dir, domain->machine, call->err);
}
