// vm.device.add, remove, set and resize. A device is added or removed in three steps, so that no
// step can be lost: first in the configuration of the next start, then in the running machine, then
// in its current configuration, which the target of a migration uses. If a request doesn't reach
// the last step, the agent completes it (cluster/agent/hotplug_driver.h).
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/json_fields.h"
#include "cluster/api/methods.h"
#include "cluster/api/methods/api_replicas.h"
#include "cluster/api/reach.h"
#include "cluster/api/record_rules.h"
#include "cluster/api/streams/record_device.h"
#include "cluster/records/usage.h"
#include "cluster/records/whereabouts.h"
#include "host/disks/managed_disks.h"
#include "host/machines/device_calls.h"
#include "host/machines/machine_options.h"
#include "host/pools/volumes.h"
#include "host/provision/new_machine.h"
#include "vmm/config/device_edit.h"
#include "vmm/machine_hotplug.h"

enum { TRIES = 20 };

struct device_change {
    char id[MACHINE_ID_SIZE];
    bool running;  // whether the machine was running when the record was last changed
    uint64_t size; // for a disk that grows, in bytes
};

// A machine's record, as vm.show has returned it.
struct device_record {
    const char *name;
    bool has_host;
    struct machine_spec now, next;
};

typedef int device_record_edit(struct api_call *call, struct device_change *change,
                               struct device_record *record);

// ---- the record ----

// Returns the lists of devices that an edit has changed, for vm.set.
static json_t *device_list_changes(const struct machine_spec *edited, const json_t *stored)
{
    auto_spec struct machine_spec before = {0};
    machine_spec_read(&before, stored, NULL);
    return machine_spec_changes(&edited->config,
                                machine_config_differences(&before.config, &edited->config) &
                                    CONFIG_DEVICES);
}

static int device_edit_once(struct api_call *call, struct device_change *change,
                            device_record_edit *edit)
{
    json_auto_t *machine = NULL, *result = NULL;
    int r = api_step(call, "vm.show", json_pack("{s:s}", "name", api_text(call, "name")), &machine);
    const json_t *now = json_object_get(machine, "description"),
                 *next = record_next_config_json(machine);
    struct device_record record = {.name = json_field_text(machine, "name"),
                                   .has_host = *json_field_text(machine, "host")};
    if (!r && !now)
        r = error_set(&call->err, EBUSY, "the machine is being deleted");
    if (!r && (machine_spec_read(&record.now, now, &call->err) ||
               machine_spec_read(&record.next, next, &call->err)))
        r = error_prefix(&call->err, "invalid configuration for '%s'", api_text(call, "name"));
    if (!r)
        r = edit(call, change, &record);
    if (!r)
        r = api_step(call, "vm.set",
                     json_pack("{s:s, s:O, s:o, s:o}", "name", json_field_text(machine, "uuid"),
                               "revision", json_object_get(machine, "revision"), "now",
                               device_list_changes(&record.now, now), "next",
                               device_list_changes(&record.next, next)),
                     &result);
    change->running = json_is_true(json_object_get(result, "running"));
    machine_spec_free(&record.now);
    machine_spec_free(&record.next);
    return r;
}

// Tries again if the machine is starting, or was changed meanwhile.
static int device_edit_record(struct api_call *call, struct device_change *change,
                              device_record_edit *edit)
{
    int r = device_edit_once(call, change, edit);
    for (int i = 1; r && i < TRIES && (r == -EAGAIN || error_is(&call->err, "changed")); i++)
        r = device_edit_once(call, change, edit);
    return r;
}

// Adds the parameter `disk` or `net`, and notes the ID that it gets.
static int device_add_to(struct api_call *call, struct device_change *change,
                         struct device_record *record)
{
    const json_t *disk = json_object_get(call->params, "disk");
    struct machine_config *config = &record->next.config;
    const enum config_origin origin = record_rules_origin(call);
    auto_config struct machine_config added = {0};
    if (disk ? machine_config_add_disk_json(&added, disk, origin, &call->err)
             : machine_config_add_net_json(&added, json_object_get(call->params, "net"), origin,
                                           &call->err))
        return -call->err.code;
    if (!disk && !machine_config_nic_count(&added))
        return error_set(&call->err, EINVAL, "'none' is not a valid network for a new NIC");
    if (machine_options_add_devices(config, &added, &call->err))
        return -call->err.code;
    snprintf(change->id, sizeof(change->id), "%s",
             disk ? DISK_ID(config->disks[config->disk_count - 1].number)
                  : NET_ID(config->nets[config->net_count - 1].number));
    if (record->has_host && machine_config_has_device(&record->now.config, change->id))
        return error_set(&call->err, EBUSY,
                         "device ID %s is still in use because the guest hasn't released the old "
                         "device. Retry --remove %s, or restart the machine",
                         change->id, change->id);
    return volumes_choose_names(config, record->name, &call->err);
}

// Checks the next configuration after an edit that has returned `result`.
static int device_check_next(struct api_call *call, const struct device_record *record, int result)
{
    return result || machine_config_check(&record->next.config, &call->err) ? -call->err.code : 0;
}

static int device_edit_add(struct api_call *call, struct device_change *change,
                           struct device_record *record)
{
    return device_check_next(call, record, device_add_to(call, change, record));
}

// Removes the device from the next configuration. It may be gone already, if an earlier call failed
// because the guest didn't release the device, or if `ferry set` has removed it.
static int device_edit_remove(struct api_call *call, struct device_change *change,
                              struct device_record *record)
{
    if (machine_config_drops_device(&record->now.config, &record->next.config, change->id))
        return 0;
    return device_check_next(
        call, record, machine_config_remove_device(&record->next.config, change->id, &call->err));
}

// Adds a hot-plugged device to the current configuration, unless the agent has done so.
static int device_edit_plugged(struct api_call *call, struct device_change *change,
                               struct device_record *record)
{
    return machine_config_take_device(&record->now.config, &record->next.config, change->id,
                                      &call->err);
}

// Removes an unplugged device from the current configuration, unless the agent has done so. A disk
// with the same ID in the next configuration keeps waiting for the next start.
static int device_edit_unplugged(struct api_call *call, struct device_change *change,
                                 struct device_record *record)
{
    machine_config_remove_device(&record->now.config, change->id, &(struct error){0});
    return 0;
}

// Applies the request to the record. The limits in the machine's response are ignored, because a
// guest that has taken over its process could otherwise lift its own limits permanently.
static int device_edit_settings(struct api_call *call, struct device_change *change,
                                struct device_record *record)
{
    struct machine_config *now = &record->now.config, *next = &record->next.config;
    char next_id[DEVICE_ID_SIZE];
    int r = device_id_find_saved(next, now, change->id, next_id, &call->err);
    if (!r)
        r = device_edit_apply_json(call->params, now, change->id, &call->err);
    return r ? r : device_edit_apply_json(call->params, next, next_id, &call->err);
}

static int device_edit_size(struct api_call *call, struct device_change *change,
                            struct device_record *record)
{
    struct disk_config *now = machine_config_find_disk_id(&record->now.config, change->id);
    struct disk_config *next = now ? machine_config_match_disk(&record->next.config, now)
                                   : machine_config_find_disk_id(&record->next.config, change->id);
    if (now)
        now->size = change->size;
    if (next)
        next->size = change->size;
    return 0;
}

static int device_follow(struct api_call *call, struct device_change *change,
                         device_record_edit *edit)
{
    if (device_edit_record(call, change, edit) == 0)
        return 0;
    return error_prefix(&call->err, "changed '%s' but failed to update its cluster record",
                        api_text(call, "name"));
}

// ---- the running machine ----

// The guest may have released the device already, after an earlier command had stopped waiting.
static int device_unplug(struct api_call *call, const char *id)
{
    struct control_client *client = NULL;
    json_auto_t *list = NULL;
    int r = reach_control(call, &client);
    if (!r)
        r = control_client_call(client, "device.list", NULL, NULL, 0, API_DEVICE_SECONDS * 1000,
                                &list, &call->err);
    if (!r && json_list_find(json_object_get(list, "devices"), "id", id))
        r = device_call_remove(client, id, json_is_true(json_object_get(call->params, "force")),
                               api_number(call, "timeout_ns", DEVICE_REMOVE_NS), &call->err);
    control_client_close(client);
    return r;
}

// ---- the methods ----

int api_vm_device_add(struct api_call *call)
{
    struct device_change change = {0};
    if (!json_object_get(call->params, "disk") == !json_object_get(call->params, "net"))
        return error_set(&call->err, EINVAL, "specify either \"disk\" or \"net\"");
    int r = device_edit_record(call, &change, device_edit_add);
    if (r)
        return r;
    call->result = json_pack("{s:s, s:b}", "id", change.id, "running", change.running);
    if (!change.running)
        return 0;
    // The machine's host finds the device in the record, and opens its files.
    struct control_client *client = NULL;
    r = reach_control(call, &client);
    const bool is_connected = r == 0;
    if (is_connected)
        r = control_client_call(client, "device.add", json_pack("{s:s}", "id", change.id), NULL, 0,
                                API_DEVICE_SECONDS * 1000, NULL, &call->err);
    control_client_close(client);
    if (!r)
        return device_follow(call, &change, device_edit_plugged);
    if (is_connected && r != -EREMOTEIO) // the agent records the device if the process has it
        return api_refuse(call, EIO,
                          "cannot confirm that %s was plugged in, because the machine or its host "
                          "didn't respond. The device was saved for the next start. To check, run: "
                          "ferry info %s",
                          change.id, api_text(call, "name"));
    const struct error refusal = call->err;
    device_edit_record(call, &change, device_edit_remove);
    call->err = refusal;
    return r;
}

int api_vm_device_remove(struct api_call *call)
{
    struct device_change change = {0};
    json_auto_t *before = NULL;
    const char *name = api_text(call, "name");
    snprintf(change.id, sizeof(change.id), "%s", api_text(call, "id"));
    int r = api_step(call, "vm.show", json_pack("{s:s}", "name", name), &before);
    if (!r)
        r = device_edit_record(call, &change, device_edit_remove);
    // A device that was only added for the next start needs no unplugging.
    auto_spec struct machine_spec present = {0};
    machine_spec_read(&present, json_object_get(before, "description"), NULL);
    bool waited =
        json_object_get(before, "next") && !machine_config_has_device(&present.config, change.id);
    if (r || !change.running || waited)
        return r;
    if (device_unplug(call, change.id))
        return error_append(&call->err, DEVICE_REMOVAL_PENDING, change.id, name);
    return device_follow(call, &change, device_edit_unplugged);
}

int api_vm_device_set(struct api_call *call)
{
    struct device_change change = {0};
    snprintf(change.id, sizeof(change.id), "%s", api_text(call, "id"));
    const int r = api_vm_forward(call);
    if (r || device_edit_record(call, &change, device_edit_settings) == 0)
        return r;
    return error_prefix(
        &call->err, "the change to %s was applied but won't persist after a restart", change.id);
}

// ---- vm.device.resize ----

// Returns the size in bytes that a disk will have at its machine's next start, or 0 if the cluster
// doesn't know it. `mib` is the last measured size, or 0.
static uint64_t device_recall_size(const struct machine_spec *now, const struct disk_config *disk,
                                   uint64_t mib)
{
    uint64_t planned = disk->size;
    if (!mib && disk == now->config.disks && now->image && !cluster_copy_of(now))
        planned = MAX(planned, json_field_number(now->image, "disk_size") ?: NEW_MACHINE_DISK_SIZE);
    // The measurement is rounded up, so the planned size is more precise if the two agree.
    return howmany(planned, 1 << 20) >= mib ? planned : mib << 20;
}

// Records the size first, because that checks the tenant's limit. If ferryd dies before the disk
// has grown, the next start completes the change. `client` is NULL if no process has the disk.
static int device_grow(struct api_call *call, struct control_client *client,
                       const struct disk_config *disk, uint64_t size)
{
    struct device_change change = {.size = size};
    snprintf(change.id, sizeof(change.id), "%s", api_text(call, "id"));
    call->result =
        json_pack("{s:I, s:b}", "size_bytes", (json_int_t)size, "running", client != NULL);
    if (json_is_true(json_object_get(call->params, "dry_run")))
        return 0;
    int r = device_edit_record(call, &change, device_edit_size);
    if (r || !client)
        return r;
    r = device_call_resize(client, disk, size, &size, &call->err);
    if (r == -EREMOTEIO) { // after any other error, the disk may have grown
        const struct error refusal = call->err;
        change.size = disk->size;
        device_edit_record(call, &change, device_edit_size);
        call->err = refusal;
    }
    return r;
}

static int device_resize(struct api_call *call, const struct machine_entry *entry,
                         struct control_client **client)
{
    auto_spec struct machine_spec now = {0};
    auto_whereabouts struct whereabouts where = {0};
    const char *id = api_text(call, "id");
    machine_spec_parse(&now, entry->machine.config_text, NULL);
    whereabouts_declared(&where, &call->view, entry,
                         entry->machine.next ?: entry->machine.config_text, NULL);
    const struct disk_config *disk = machine_config_find_disk_id(&now.config, id);
    const bool is_live = disk && entry->owner.stage == OWNER_STARTED;
    disk = disk ?: machine_config_find_disk_id(&where.spec.config, id);
    if (!disk)
        return error_refuse(&call->err, "not-found", ENOENT, "disk '%.40s' not found", id);
    const json_t *pool = whereabouts_pool_of(where.facts, disk->path);
    const bool is_file = pool ? !json_object_get(pool, "type") : managed_disk_is_file(disk);
    const uint64_t mib = usage_size_of(&now.config, entry->owner.usage.disks, disk->path);
    uint64_t current = device_recall_size(&now, disk, mib);
    int r = is_live ? api_replicas_check_growth(call, entry, id) ?: reach_control(call, client)
                    : api_check_format(call, FORMAT_EDITS, "growing a stopped machine's disk");
    if (!r && is_live)
        r = device_call_measure(*client, id, &current, &call->err);
    if (r)
        return r;
    const uint64_t increase = api_number(call, "increase", 0);
    if (increase && !current)
        return error_set(&call->err, EINVAL,
                         "the disk's size is unknown until the machine starts with it attached. "
                         "Specify an absolute size instead");
    const uint64_t size = api_number(call, "size", current + increase);
    // A size that is still pending can be lowered again.
    if (!is_live && mib)
        current = MIN(current, mib << 20);
    r = machine_check_disk_growth(disk, is_file, current, size, &call->err);
    return r ? r : device_grow(call, *client, disk, size);
}

int api_vm_device_resize(struct api_call *call)
{
    const json_t *size = json_object_get(call->params, "size");
    const json_t *increase = json_object_get(call->params, "increase");
    if (size && increase)
        return error_set(&call->err, EINVAL, "specify either \"size\" or \"increase\"");
    if (!size && !increase)
        return api_vm_forward(call);
    const struct machine_entry *entry =
        api_read_machine_and_hosts(call) ? NULL : api_find_machine(call);
    struct control_client *client = NULL;
    const int r = entry ? device_resize(call, entry, &client) : -call->err.code;
    control_client_close(client);
    return r;
}
