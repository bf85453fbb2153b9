// ferry vm device add and remove. A device of a cluster's machine comes or goes in three steps, so
// that no step can be lost: first in the description of the next start, then in the running
// machine, then in its present description, which the target of a migration uses.
#include "cli/cluster/vm_device.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "api/streams/record_device.h"
#include "cli/access/daemon_access.h"
#include "cli/cluster/vm.h"
#include "cli/options/set_options.h"
#include "cli/text/output.h"
#include "host/access/device_calls.h"
#include "host/make/cluster_machine.h"

enum { TRIES = 20, PLUG_MS = 60000 };

// Returns a new reference to the machine as vm.show describes it, or NULL with a message.
static json_t *vm_device_show(const struct common_options *common, const char *name,
                              struct error *err)
{
    json_t *machine = NULL;
    daemon_call(common, "vm.show", json_pack("{s:s}", "name", name), &machine, err);
    return machine;
}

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
    json_t *added = record_device_find(record_next_description(machine), id),
           *devices = json_array();
    size_t i;
    json_array_foreach(json_object_get(description, record_device_kind(id)), i, device)
    {
        if (strcmp(output_text_of(device, "id"), id) != 0)
            json_array_append(devices, device);
    }
    if (added)
        json_array_append(devices, added);
    int r =
        daemon_call(common, "vm.set",
                    json_pack("{s:s, s:O, s:{s:o}, s:{}}", "name", output_text_of(machine, "uuid"),
                              "revision", json_object_get(machine, "revision"), "now",
                              record_device_kind(id), devices, "next"),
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
    json_t *devices = json_deep_copy(json_object_get(description, record_device_kind(id))), *device;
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
                                  json_object_get(machine, "revision"), "now",
                                  record_device_kind(id),
                                  limit_device(json_object_get(machine, "description"), id, limits),
                                  "next", record_device_kind(id),
                                  limit_device(record_next_description(machine), id, limits)),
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
        json_object_get(record_next_description(machine), device->disk_count ? "disks" : "nets");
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
