#include "api/streams/record_device.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "api/streams/daemon_client.h"
#include "base/json_fields.h"
#include "cluster/records/facts.h"
#include "cluster/records/path_policy.h"
#include "host/disks/lock_helper.h"
#include "host/disks/managed_disks.h"
#include "host/machines/device_calls.h"
#include "host/machines/machine_client.h"
#include "host/machines/machine_files.h"
#include "host/networks/network_cluster.h"
#include "host/pools/pools.h"
#include "host/pools/volumes.h"
#include "vmm/machine.h"

const char *record_device_kind(const char *id)
{
    return strncmp(id, "disk", 4) == 0 ? "disks" : "nets";
}

const json_t *record_next_description(const json_t *machine)
{
    const json_t *next = json_object_get(machine, "next");
    return next ? next : json_object_get(machine, "description");
}

json_t *record_device_find(const json_t *description, const char *id)
{
    return json_list_find(json_object_get(description, record_device_kind(id)), "id", id);
}

// ---- on the machine's host ----

// Checks that this kind of disk can be hotplugged, before the slow creation of its volume.
static int record_device_check_disk(const json_t *disk, struct error *err)
{
    const struct disk_config config = {.path = (char *)json_field_text(disk, "path"),
                                       .read_only =
                                           json_is_true(json_object_get(disk, "read_only"))};
    return lock_helper_check_added(&config, err);
}

// Restricts a new card to the networks that the tenant's limits allow, like the machine's other
// cards.
static int limit_networks(const struct runtime_dir *dir, const char *tenant, json_t *description,
                          struct error *err)
{
    json_auto_t *result = NULL;
    int r = daemon_client_call(dir, "cluster.tenants", json_pack("{s:s}", "tenant", tenant),
                               &result, err);
    const json_t *found = json_array_get(json_object_get(result, "tenants"), 0);
    if (!r)
        path_policy_limit_networks(description, json_string_value(json_object_get(
                                                    json_object_get(found, "limits"), "networks")));
    return r;
}

// Makes the disk's volume if it is a new one, and replaces POOL:FILE by this host's path. Fails if
// the path access policy doesn't allow the device.
static int record_device_prepare(const struct runtime_dir *dir, const json_t *machine,
                                 json_t *device, const char *kind, struct error *err)
{
    json_auto_t *result = NULL;
    int r = daemon_client_call(dir, "cluster.hosts", NULL, &result, err);
    if (r)
        return r;
    const json_t *facts =
        json_list_find(json_object_get(result, "hosts"), "name", json_field_text(machine, "host"));
    struct uuid uuid = {0};
    uuid_parse(json_field_text(machine, "uuid"), &uuid);
    bool is_disk = strcmp(kind, "disks") == 0;
    json_auto_t *description = json_pack("{s:[O]}", kind, device);
    json_t *path_policy = json_object_get(machine, "origins");
    char *path_policy_text = path_policy ? json_dumps(path_policy, 0) : NULL;
    json_auto_t *volumes = facts_list_volumes(facts, description, UINT32_MAX);
    r = path_policy_resolve_description(facts, path_policy_text, description, err);
    if (!r && !is_disk && *json_field_text(machine, "tenant"))
        r = limit_networks(dir, json_field_text(machine, "tenant"), description, err);
    if (!r && is_disk)
        r = record_device_check_disk(device, err);
    if (!r && is_disk)
        r = volumes_make(volumes, &uuid, NULL, err);
    if (!r && is_disk)
        r = pool_activate(json_field_text(device, "path"), err);
    free(path_policy_text);
    return r;
}

// A process of version 0.2.0 reports no identities, and would refuse a disk that has one.
static int record_device_identify(struct control_client *machine, struct machine_config *config,
                                  unsigned created, struct error *err)
{
    const struct disk_expectation expected = {.machine = config->uuid};
    json_auto_t *query = NULL;
    int r = control_client_call(machine, "query", NULL, NULL, 0, ACCESS_TIMEOUT_MS, &query, err);
    if (r || !json_object_get(query, "disk_identities"))
        return r;
    // A disk that already has the current epoch keeps its branch, because this run of the machine
    // has used it before.
    uint64_t epoch = json_field_number(json_object_get(query, "lease"), "epoch");
    r = managed_disks_label_created(config, created, err);
    return r ? r : managed_disks_identify(config, &expected, UINT32_MAX, epoch - 1, err);
}

static int plug_disk(struct control_client *machine, struct machine_config *config,
                     struct error *err)
{
    json_auto_t *result = NULL;
    int created = machine_files_create_disks(config, UINT32_MAX, err);
    if (created < 0)
        return created;
    int r = record_device_identify(machine, config, (unsigned)created, err);
    if (!r)
        r = device_call_add_disk(machine, config, 0, true, true, &result, err);
    if (r == -EREMOTEIO) // the machine has refused it, so nothing uses the image
        machine_files_undo_disks(config, (unsigned)created);
    return r;
}

static int plug_device(struct control_client *client, const json_t *machine, json_t *device,
                       bool is_disk, struct error *err)
{
    const char *uuid = json_field_text(machine, "uuid");
    struct machine_config config;
    json_auto_t *result = NULL;
    if (machine_config_init(&config) != 0)
        return error_set(err, ENOMEM, "out of memory");
    snprintf(config.name, sizeof(config.name), "%s", uuid);
    snprintf(config.network_name, sizeof(config.network_name), "%s",
             json_field_text(machine, "name"));
    int r = uuid_parse(uuid, &config.uuid);
    if (!r)
        r = is_disk ? machine_config_add_disk_json(&config, device, ORIGIN_HOST, err)
                    : machine_config_add_net_json(&config, device, ORIGIN_HOST, err);
    if (!r)
        r = is_disk ? plug_disk(client, &config, err)
                    : device_call_add_net(client, &config, 0, true, &result, err);
    machine_config_free(&config);
    return r;
}

int record_device_plug(const struct runtime_dir *dir, struct control_client *client,
                       const char *uuid, const char *id, struct error *err)
{
    json_auto_t *machine = NULL;
    if (daemon_client_call(dir, "vm.show", json_pack("{s:s}", "name", uuid), &machine, err))
        return -err->code;
    json_auto_t *device = json_deep_copy(record_device_find(record_next_description(machine), id));
    bool is_disk = strcmp(record_device_kind(id), "disks") == 0;
    int r = device ? 0 : error_set(err, ENODEV, "the machine's record has no device '%s'", id);
    if (!r)
        r = record_device_prepare(dir, machine, device, record_device_kind(id), err);
    // The agent sets up a network of the cluster when it sees the card in the record.
    const json_t *card = json_list_find(json_object_get(machine, "cards"), "id", id);
    if (!r && card)
        r = network_cluster_await_card(json_field_text(card, "network"),
                                       json_field_text(card, "mac"), err);
    if (!r)
        r = plug_device(client, machine, device, is_disk, err);
    return r;
}
