// ferry vm device add and remove. A device of a cluster's machine comes or goes in three steps, so
// that no step can be lost: first in the description of the next start, then in the running
// machine, then in its present description, which the target of a migration uses.
#include "cli/cluster/vm_device.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cli/access/daemon_access.h"
#include "cli/access/device_calls.h"
#include "cli/cluster/vm.h"
#include "cli/options/set_options.h"
#include "cli/text/output.h"
#include "cluster/records/facts.h"
#include "cluster/records/origins.h"
#include "host/life/disk_guard.h"
#include "host/make/cluster_machine.h"
#include "host/pools/pools.h"
#include "host/pools/volumes.h"

enum { TRIES = 20, PLUG_MS = 60000 };

static const char *kind_of(const char *id)
{
    return strncmp(id, "disk", 4) == 0 ? "disks" : "nets";
}

// Returns a new reference to the machine as vm.show describes it, or NULL with a message.
static json_t *vm_device_show(const struct common_options *common, const char *name,
                              struct error *err)
{
    json_t *machine = NULL;
    daemon_call(common, "vm.show", json_pack("{s:s}", "name", name), &machine, err);
    return machine;
}

// The description from the next start on.
static const json_t *next_of(const json_t *machine)
{
    const json_t *next = json_object_get(machine, "next");
    return next ? next : json_object_get(machine, "description");
}

static json_t *find_device(const json_t *description, const char *id)
{
    json_t *device;
    size_t i;
    json_array_foreach(json_object_get(description, kind_of(id)), i, device)
    {
        if (strcmp(output_text_of(device, "id"), id) == 0)
            return device;
    }
    return NULL;
}

// ---- on the machine's host ----

// Making a volume can take long, so this is found out first.
static int vm_device_check_disk(const json_t *disk, struct error *err)
{
    const struct disk_config config = {.path = (char *)output_text_of(disk, "path"),
                                       .read_only =
                                           json_is_true(json_object_get(disk, "read_only"))};
    return disk_guard_check_added(&config, err);
}

// The guest's new card reaches what its tenant's limits allow, as all others do.
static int limit_networks(const struct common_options *common, const char *tenant,
                          json_t *description, struct error *err)
{
    json_auto_t *result = NULL;
    int r =
        daemon_call(common, "cluster.tenants", json_pack("{s:s}", "tenant", tenant), &result, err);
    const json_t *found = json_array_get(json_object_get(result, "tenants"), 0);
    if (!r)
        origins_limit_networks(description, json_string_value(json_object_get(
                                                json_object_get(found, "limits"), "networks")));
    return r;
}

// Makes the disk's volume if it is a new one, and replaces POOL:FILE by this host's path. Fails if
// the host doesn't offer the device to whoever has named it.
static int prepare_device(const struct common_options *common, const json_t *machine,
                          json_t *device, const char *kind, struct error *err)
{
    json_t *result = NULL, *one;
    const json_t *facts = NULL;
    size_t i;
    int r = daemon_call(common, "cluster.hosts", NULL, &result, err);
    if (r)
        return r;
    json_array_foreach(json_object_get(result, "hosts"), i, one)
    {
        if (strcmp(output_text_of(one, "name"), output_text_of(machine, "host")) == 0)
            facts = one;
    }
    struct uuid uuid = {0};
    uuid_parse(output_text_of(machine, "uuid"), &uuid);
    bool is_disk = strcmp(kind, "disks") == 0;
    json_auto_t *description = json_pack("{s:[O]}", kind, device);
    json_t *origins = json_object_get(machine, "origins");
    char *origins_text = origins ? json_dumps(origins, 0) : NULL;
    json_auto_t *volumes = facts_list_volumes(facts, description, UINT32_MAX);
    r = origins_resolve_description(facts, origins_text, description, err);
    if (!r && !is_disk && *output_text_of(machine, "tenant"))
        r = limit_networks(common, output_text_of(machine, "tenant"), description, err);
    if (!r && is_disk)
        r = vm_device_check_disk(device, err);
    if (!r && is_disk)
        r = volumes_make(volumes, &uuid, NULL, err);
    if (!r && is_disk)
        r = pool_activate(output_text_of(device, "path"), err);
    free(origins_text);
    json_decref(result);
    return r;
}

static int plug_disk(struct control_client *machine, struct machine_config *config,
                     struct error *err)
{
    json_auto_t *result = NULL;
    int created = machine_files_create_disks(config, UINT32_MAX, err);
    if (created < 0)
        return created;
    int r = device_call_add_disk(machine, config, 0, true, true, &result, err);
    if (r == -EREMOTEIO) // the machine has refused it, so nothing uses the image
        machine_files_undo_disks(config, (unsigned)created);
    return r;
}

static int plug_device(struct control_client *client, const json_t *machine, json_t *device,
                       bool is_disk, struct error *err)
{
    const char *uuid = output_text_of(machine, "uuid");
    struct machine_config config;
    json_auto_t *result = NULL;
    if (machine_config_init(&config) != 0)
        return error_set(err, ENOMEM, "out of memory");
    snprintf(config.name, sizeof(config.name), "%s", uuid);
    snprintf(config.network_name, sizeof(config.network_name), "%s",
             output_text_of(machine, "name"));
    int r = uuid_parse(uuid, &config.uuid);
    if (!r)
        r = is_disk ? machine_config_add_disk_json(&config, device, err)
                    : machine_config_add_net_json(&config, device, err);
    if (!r)
        r = is_disk ? plug_disk(client, &config, err)
                    : device_call_add_net(client, &config, 0, true, &result, err);
    machine_config_free(&config);
    return r;
}

int vm_device_plug(struct control_client *client, const struct common_options *common,
                   const char *uuid, const char *id, struct error *err)
{
    json_auto_t *machine = vm_device_show(common, uuid, err);
    if (!machine)
        return -err->code;
    json_auto_t *device = json_deep_copy(find_device(next_of(machine), id));
    bool is_disk = strcmp(kind_of(id), "disks") == 0;
    int r = device ? 0 : error_set(err, ENODEV, "the machine's record has no device '%s'", id);
    if (!r)
        r = prepare_device(common, machine, device, kind_of(id), err);
    if (!r)
        r = plug_device(client, machine, device, is_disk, err);
    return r;
}

// ---- the steps ----

static int plug(const struct common_options *common, const char *name, const char *id,
                struct error *err)
{
    struct machine_link link;
    int r = machine_link_open(&link, common, name, err);
    if (r)
        return r;
    r = control_client_call(link.client, "device.add", json_pack("{s:s}", "id", id), NULL, 0,
                            PLUG_MS, NULL, err);
    machine_link_close(&link);
    return r;
}

// Makes the present description of a running machine follow the next one in this device.
static int follow_once(const struct common_options *common, const char *name, const char *id,
                       struct error *err)
{
    json_t *machine = vm_device_show(common, name, err), *device;
    if (!machine)
        return -err->code;
    const json_t *description = json_object_get(machine, "description");
    json_t *added = find_device(next_of(machine), id), *devices = json_array();
    size_t i;
    json_array_foreach(json_object_get(description, kind_of(id)), i, device)
    {
        if (strcmp(output_text_of(device, "id"), id) != 0)
            json_array_append(devices, device);
    }
    if (added)
        json_array_append(devices, added);
    int r = daemon_call(
        common, "vm.set",
        json_pack("{s:s, s:O, s:{s:o}, s:{}}", "name", output_text_of(machine, "uuid"), "revision",
                  json_object_get(machine, "revision"), "now", kind_of(id), devices, "next"),
        NULL, err);
    json_decref(machine);
    return r;
}

// The machine is starting, or was changed meanwhile.
static bool vm_device_is_busy(const struct error *err)
{
    return error_is(err, "in-use") || error_is(err, "changed");
}

static int vm_device_follow(const struct common_options *common, const char *name, const char *id,
                            struct error *err)
{
    int r = -EAGAIN;
    for (int i = 0; r && i < TRIES && (!i || vm_device_is_busy(err)); i++)
        r = follow_once(common, name, id, err);
    return r ? error_prefix(err, "'%s' has changed, but its record hasn't yet", name) : 0;
}

// Returns the devices of the same kind, of which `id` has these limits.
static json_t *limit_device(const json_t *description, const char *id, json_t *limits)
{
    json_t *devices = json_deep_copy(json_object_get(description, kind_of(id))), *device;
    size_t i;
    json_array_foreach(devices, i, device)
    {
        if (strcmp(output_text_of(device, "id"), id) != 0)
            continue;
        json_object_del(device, "limits");
        if (json_object_size(limits))
            json_object_set(device, "limits", limits);
    }
    return devices;
}

int vm_device_keep_limits(const struct common_options *common, const char *name, const char *id,
                          json_t *limits, struct error *err)
{
    int r = -EAGAIN;
    for (int i = 0; r && i < TRIES && (!i || vm_device_is_busy(err)); i++) {
        json_t *machine = vm_device_show(common, name, err);
        if (!machine)
            return -err->code;
        r = daemon_call(common, "vm.set",
                        json_pack("{s:s, s:O, s:{s:o}, s:{s:o}}", "name", name, "revision",
                                  json_object_get(machine, "revision"), "now", kind_of(id),
                                  limit_device(json_object_get(machine, "description"), id, limits),
                                  "next", kind_of(id), limit_device(next_of(machine), id, limits)),
                        NULL, err);
        json_decref(machine);
    }
    return r ? error_prefix(err, "%s is limited, but only until the next start", id) : 0;
}

static int remove_from_next(const struct common_options *common, const char *name, const char *id,
                            bool *running, struct error *err)
{
    const struct set_options change = {.common = *common, .removals = {id}, .removal_count = 1};
    return vm_set_record(&change, name, running, err);
}

int vm_device_add(const struct common_options *common, const char *name,
                  struct machine_config *device, char id[MACHINE_ID_SIZE], bool *running,
                  struct error *err)
{
    const struct set_options change = {.common = *common, .added = *device};
    int r = cluster_machine_check_files(device, err);
    if (!r)
        r = vm_set_record(&change, name, running, err);
    json_auto_t *machine = r ? NULL : vm_device_show(common, name, err);
    if (!machine)
        return -err->code;
    const json_t *devices =
        json_object_get(next_of(machine), device->disk_count ? "disks" : "nets");
    const size_t last = json_array_size(devices) - 1;
    snprintf(id, MACHINE_ID_SIZE, "%s", output_text_of(json_array_get(devices, last), "id"));
    if (!*running)
        return 0;
    r = plug(common, name, id, err);
    if (r) {
        struct error ignored = {0};
        remove_from_next(common, name, id, running, &ignored);
        return r;
    }
    return vm_device_follow(common, name, id, err);
}

int vm_device_remove(const struct common_options *common, const char *name, const char *id,
                     bool force, uint64_t timeout_ns, struct error *err)
{
    struct machine_link link;
    bool running;
    int r = remove_from_next(common, name, id, &running, err);
    if (r || !running)
        return r;
    r = machine_link_open(&link, common, name, err);
    if (!r) {
        r = device_call_remove(link.client, id, force, timeout_ns, err);
        machine_link_close(&link);
    }
    return r ? error_prefix(err, "'%s' loses %s at its next start, but not yet now", name, id)
             : vm_device_follow(common, name, id, err);
}
