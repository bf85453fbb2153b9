#include "cluster/api/streams/record_device.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "cluster/api/streams/daemon_client.h"
#include "cluster/records/facts.h"
#include "cluster/records/path_policy.h"
#include "cluster/records/storage_proofs.h"
#include "cluster/records/whereabouts.h"
#include "host/disks/lock_helper.h"
#include "host/disks/managed_disks.h"
#include "host/disks/storage_marker.h"
#include "host/machines/device_calls.h"
#include "host/machines/machine_client.h"
#include "host/machines/machine_files.h"
#include "host/networks/network_cluster.h"
#include "host/pools/pools.h"
#include "host/pools/volumes.h"
#include "vmm/config/machine_slots.h"
#include "vmm/config/path_rules.h"
#include "vmm/machine.h"

const json_t *record_next_config_json(const json_t *machine)
{
    const json_t *next = json_object_get(machine, "next");
    return next ? next : json_object_get(machine, "description");
}

// ---- on the machine's host ----

// Restricts a new NIC to the networks that the tenant's limits allow, like the machine's other
// NICs.
static int limit_networks(const struct runtime_dir *dir, const char *tenant,
                          struct machine_config *config, struct error *err)
{
    json_auto_t *result = NULL;
    int r = daemon_client_call(dir, "cluster.tenants", json_pack("{s:s}", "tenant", tenant),
                               &result, err);
    const json_t *found = json_array_get(json_object_get(result, "tenants"), 0);
    const json_t *networks = json_object_get(json_object_get(found, "limits"), "networks");
    return r ? r : path_policy_limit_networks(config, json_string_value(networks), err);
}

// Fails if the disk's pool is missing its marker.
static int record_device_check_marker(const struct runtime_dir *dir, const char *host,
                                      const json_t *facts, const struct machine_config *config,
                                      struct error *err)
{
    const struct disk_config *disk = &config->disks[0];
    const json_t *pool = whereabouts_pool_of(facts, disk->path);
    if (disk->read_only || !pool)
        return 0;
    json_auto_t *result = NULL;
    int r =
        daemon_client_call(dir, "cluster.storage", json_pack("{s:s}", "host", host), &result, err);
    json_t *row =
        json_list_find(json_object_get(result, "storage"), "storage", storage_key_of(pool).text);
    if (r || (!*json_field_text(row, "marker") && !*json_field_text(row, "problem")))
        return r;
    return storage_marker_check(disk->path, row, err);
}

// Makes the disk's volume if it is a new one, and replaces POOL:FILE by this host's path. Fails if
// the path access policy doesn't allow the device.
static int record_device_prepare(const struct runtime_dir *dir, const json_t *machine,
                                 struct machine_spec *device, struct error *err)
{
    json_auto_t *result = NULL;
    int r = daemon_client_call(dir, "cluster.hosts", NULL, &result, err);
    if (r)
        return r;
    const json_t *facts =
        json_list_find(json_object_get(result, "hosts"), "name", json_field_text(machine, "host"));
    struct machine_config *config = &device->config;
    json_t *path_policy = json_object_get(machine, "origins");
    auto_free char *path_policy_text = path_policy ? json_dumps(path_policy, 0) : NULL;
    json_auto_t *volumes = facts_list_volumes(facts, config, UINT32_MAX);
    if (config->disk_count)
        r = record_device_check_marker(dir, json_field_text(machine, "host"), facts, config, err);
    if (!r)
        r = path_policy_resolve_spec(facts, path_policy_text, device, err);
    if (!r)
        r = path_rules_apply(config->path_rules, err);
    if (!r && config->net_count && *json_field_text(machine, "tenant"))
        r = limit_networks(dir, json_field_text(machine, "tenant"), config, err);
    if (r || !config->disk_count)
        return r;
    // Check that this kind of disk can be hotplugged before the slow creation of its volume.
    r = lock_helper_check_added(&config->disks[0], err);
    if (!r)
        r = volumes_make(volumes, &config->uuid, NULL, err);
    return r ? r : pool_activate(config->disks[0].path, err);
}

static int record_device_identify(struct control_client *machine, struct machine_config *config,
                                  unsigned created, struct error *err)
{
    const struct disk_expectation expected = {.machine = config->uuid, .is_bound = true};
    json_auto_t *query = NULL;
    int r = control_client_call(machine, "query", NULL, NULL, 0, ACCESS_TIMEOUT_MS, &query, err);
    if (r)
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
    struct disk_evidence found;
    // Don't grow a disk that belongs to another machine, because the hot plug will be rejected.
    disk_epoch_examine(config->disks[0].path, &found);
    if (found.epoch && !uuid_equal(&found.machine, &config->uuid))
        config->disks[0].size = 0;
    int created = machine_files_create_disks(config, UINT32_MAX, false, err);
    if (created < 0)
        return created;
    int r = record_device_identify(machine, config, (unsigned)created, err);
    if (!r)
        r = device_call_add_disk(machine, config, 0, true, err);
    if (r == -EREMOTEIO) // the machine has refused it, so nothing uses the image
        machine_files_undo_disks(config, (unsigned)created);
    return r;
}

// Describes the machine with only one device of its next start.
static int record_device_pick(const json_t *machine, const char *id, struct machine_spec *device,
                              struct error *err)
{
    auto_spec struct machine_spec next = {0};
    struct machine_config *config = &device->config;
    if (machine_spec_read(&next, record_next_config_json(machine), err) ||
        machine_spec_read(device, NULL, err))
        return -err->code;
    machine_slots_assign(&next.config);
    machine_spec_identify(device, json_field_text(machine, "uuid"));
    snprintf(config->network_name, sizeof(config->network_name), "%s",
             json_field_text(machine, "name"));
    const struct disk_config *disk = machine_config_find_disk_id(&next.config, id);
    const struct net_config *net = machine_config_find_net_id(&next.config, id);
    if (disk)
        return machine_config_append_disk(config, disk, disk->number, err);
    return net ? machine_config_append_net(config, net, net->number, err)
               : error_set(err, ENODEV, "device '%s' not found in the machine's record", id);
}

int record_device_plug(const struct runtime_dir *dir, struct control_client *client,
                       const char *uuid, const char *id, struct error *err)
{
    json_auto_t *machine = NULL;
    if (daemon_client_call(dir, "vm.show", json_pack("{s:s}", "name", uuid), &machine, err))
        return -err->code;
    // The policy must be that of this host, and a client host can name itself in an owner record.
    if (!json_is_true(json_object_get(machine, "here")))
        return error_set(err, ESTALE, "the machine is assigned to another host");
    auto_spec struct machine_spec device = {0};
    int r = record_device_pick(machine, id, &device, err);
    if (!r)
        r = record_device_prepare(dir, machine, &device, err);
    // The agent sets up a network of the cluster when it sees the NIC in the record.
    const json_t *nic = json_list_find(json_object_get(machine, "cards"), "id", id);
    if (!r && nic)
        r = network_cluster_await_nic(json_field_text(nic, "network"), json_field_text(nic, "mac"),
                                      err);
    if (r)
        return r;
    r = device.config.disk_count ? plug_disk(client, &device.config, err)
                                 : device_call_add_net(client, &device.config, 0, err);
    // ECONNRESET makes the proxy close the connection. An error response would tell its caller that
    // nothing was added.
    return r == -ETIMEDOUT ? -ECONNRESET : r;
}
