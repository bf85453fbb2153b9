// vm.device.add, remove and set. A device is added or removed in three steps, so that no step can
// be lost: first in the description of the next start, then in the running machine, then in its
// present description, which the target of a migration uses.
#include <stdio.h>
#include <string.h>

#include "api/methods.h"
#include "api/reach.h"
#include "api/streams/record_device.h"
#include "base/json_fields.h"
#include "host/machines/device_calls.h"
#include "host/machines/machine_options.h"
#include "host/pools/volumes.h"
#include "vmm/config/machine_limits.h"
#include "vmm/machine_hotplug.h"

enum { TRIES = 20 };

struct device_change {
    char id[MACHINE_ID_SIZE];
    bool running; // whether the machine was running when the record was last changed
};

// Fills in `now` and `next` of vm.set. `machine` is the result of vm.show.
typedef int device_edit(struct api_call *call, struct device_change *change, const json_t *machine,
                        json_t *now, json_t *next);

// ---- the record ----

static int device_edit_once(struct api_call *call, struct device_change *change, device_edit *edit)
{
    json_auto_t *machine = NULL, *result = NULL, *now = json_object(), *next = json_object();
    int r = api_step(call, "vm.show", json_pack("{s:s}", "name", api_text(call, "name")), &machine);
    if (!r && !json_object_get(machine, "description"))
        r = error_set(&call->err, EBUSY, "the machine is being deleted");
    if (!r)
        r = edit(call, change, machine, now, next);
    if (!r)
        r = api_step(call, "vm.set",
                     json_pack("{s:s, s:O, s:O, s:O}", "name", json_field_text(machine, "uuid"),
                               "revision", json_object_get(machine, "revision"), "now", now, "next",
                               next),
                     &result);
    change->running = json_is_true(json_object_get(result, "running"));
    return r;
}

// Tries again if the machine is starting, or was changed meanwhile.
static int device_edit_record(struct api_call *call, struct device_change *change,
                              device_edit *edit)
{
    int r = device_edit_once(call, change, edit);
    for (int i = 1; r && i < TRIES && (r == -EAGAIN || error_is(&call->err, "changed")); i++)
        r = device_edit_once(call, change, edit);
    return r;
}

static int device_read_next(const json_t *machine, struct machine_config *config, struct error *err)
{
    json_auto_t *description = json_deep_copy(record_next_description(machine));
    json_object_del(description, "image"); // only hosts understand this field
    int r = machine_config_from_json(config, description, ORIGIN_CLUSTER, err);
    snprintf(config->name, sizeof(config->name), "machine"); // the description has no name
    return r;
}

// Adds the parameter `disk` or `net`, and notes the ID that it gets.
static int device_add_to(struct api_call *call, struct device_change *change, const json_t *machine,
                         struct machine_config *config)
{
    const json_t *disk = json_object_get(call->params, "disk");
    json_auto_t *device = json_deep_copy(disk ? disk : json_object_get(call->params, "net"));
    json_object_del(device, "id");
    if (!disk && config->net_count == 1 && config->nets[0].kind == NET_NONE)
        machine_config_remove_net(config, 0);
    int r = disk ? machine_config_add_disk_json(config, device, ORIGIN_CLUSTER, &call->err)
                 : machine_config_add_net_json(config, device, ORIGIN_CLUSTER, &call->err);
    if (!r && strcmp(json_field_text(device, "kind"), "none") == 0)
        r = error_set(&call->err, EINVAL, "the network 'none' can't be added");
    if (r)
        return r;
    snprintf(change->id, sizeof(change->id), "%s%u", disk ? "disk" : "net",
             disk ? config->disks[config->disk_count - 1].number
                  : config->nets[config->net_count - 1].number);
    return volumes_choose_names(config, json_field_text(machine, "name"), &call->err);
}

static int device_edit_next(struct api_call *call, struct device_change *change,
                            const json_t *machine, json_t *next, bool adds)
{
    struct machine_config config;
    if (machine_config_init(&config))
        return error_set(&call->err, ENOMEM, "out of memory");
    int r = device_read_next(machine, &config, &call->err);
    if (!r)
        r = adds ? device_add_to(call, change, machine, &config)
                 : machine_config_remove_device(&config, change->id, &call->err);
    if (!r)
        r = machine_config_check(&config, &call->err);
    json_auto_t *description = r ? NULL : machine_config_to_json(&config);
    machine_config_free(&config);
    if (r)
        return error_prefix(&call->err, "'%s'", api_text(call, "name"));
    const char *kind = record_device_kind(change->id);
    json_t *devices = json_object_get(description, kind);
    json_object_set(next, kind, devices ? devices : json_null());
    return description ? 0 : error_set(&call->err, ENOMEM, "out of memory");
}

static int device_edit_add(struct api_call *call, struct device_change *change,
                           const json_t *machine, json_t *now, json_t *next)
{
    return device_edit_next(call, change, machine, next, true);
}

// Removes the device from the next description. It may be gone already, if an earlier call failed
// because the guest didn't release the device.
static int device_edit_remove(struct api_call *call, struct device_change *change,
                              const json_t *machine, json_t *now, json_t *next)
{
    if (record_device_find(json_object_get(machine, "description"), change->id) &&
        !record_device_find(record_next_description(machine), change->id))
        return 0;
    return device_edit_next(call, change, machine, next, false);
}

// Copies this device's state from the next description to a running machine's current description.
static int device_edit_follow(struct api_call *call, struct device_change *change,
                              const json_t *machine, json_t *now, json_t *next)
{
    const char *kind = record_device_kind(change->id);
    json_t *added = record_device_find(record_next_description(machine), change->id);
    json_t *devices = json_array(), *device;
    size_t i;
    json_array_foreach (json_object_get(json_object_get(machine, "description"), kind), i, device) {
        if (strcmp(json_field_text(device, "id"), change->id) != 0 &&
            strcmp(json_field_text(device, "kind"), "none") != 0)
            json_array_append(devices, device);
    }
    if (added)
        json_array_append(devices, added);
    json_object_set_new(now, kind, devices);
    return 0;
}

static void device_copy_limited(const char *id, const struct rate_limits *limits,
                                const json_t *description, json_t *to)
{
    const char *kind = record_device_kind(id);
    json_object_set_new(to, kind, json_deep_copy(json_object_get(description, kind)));
    json_t *device = record_device_find(to, id);
    json_object_del(device, "limits");
    if (!machine_limits_are_none(limits))
        json_object_set_new(device, "limits", machine_limits_to_json(limits));
}

// Applies the request to the limits of the record. The limits in the machine's answer are ignored:
// a guest that has taken over its process could lift its own limits for good.
static int device_edit_limits(struct api_call *call, struct device_change *change,
                              const json_t *machine, json_t *now, json_t *next)
{
    const json_t *description = json_object_get(machine, "description");
    const json_t *stored = json_object_get(record_device_find(description, change->id), "limits");
    struct rate_limits limits = {0};
    int r = stored ? machine_limits_from_json(&limits, stored, &call->err) : 0;
    if (!r)
        r = machine_limits_from_json(&limits, json_object_get(call->params, "limits"), &call->err);
    if (r)
        return r;
    device_copy_limited(change->id, &limits, description, now);
    device_copy_limited(change->id, &limits, record_next_description(machine), next);
    return 0;
}

static int device_follow(struct api_call *call, struct device_change *change)
{
    if (device_edit_record(call, change, device_edit_follow) == 0)
        return 0;
    return error_prefix(&call->err, "'%s' was changed, but its record wasn't updated",
                        api_text(call, "name"));
}

// ---- the running machine ----

// The machine's host finds the device in the record, and opens its files.
static int device_plug(struct api_call *call, const char *id)
{
    struct control_client *client = NULL;
    int r = reach_control(call, &client);
    if (!r)
        r = control_client_call(client, "device.add", json_pack("{s:s}", "id", id), NULL, 0,
                                API_DEVICE_SECONDS * 1000, NULL, &call->err);
    control_client_close(client);
    return r;
}

static int device_unplug(struct api_call *call, const char *id)
{
    struct control_client *client = NULL;
    int r = reach_control(call, &client);
    if (!r)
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
        return error_set(&call->err, EINVAL, "give either \"disk\" or \"net\"");
    int r = device_edit_record(call, &change, device_edit_add);
    if (r)
        return r;
    call->result = json_pack("{s:s, s:b}", "id", change.id, "running", change.running);
    if (!change.running)
        return 0;
    r = device_plug(call, change.id);
    if (!r)
        return device_follow(call, &change);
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
    bool waited = json_object_get(before, "next") &&
                  !record_device_find(json_object_get(before, "description"), change.id);
    if (r || !change.running || waited)
        return r;
    if (device_unplug(call, change.id))
        return error_prefix(&call->err,
                            "'%s' loses %s at its next start, but still has the device for now",
                            name, change.id);
    return device_follow(call, &change);
}

int api_vm_device_set(struct api_call *call)
{
    int r = api_vm_forward(call);
    if (r || !json_object_get(call->params, "limits"))
        return r;
    struct device_change change = {0};
    snprintf(change.id, sizeof(change.id), "%s", api_text(call, "id"));
    if (device_edit_record(call, &change, device_edit_limits) == 0)
        return 0;
    return error_prefix(&call->err, "%s is limited, but only until the next start", change.id);
}
