#include "cluster/agent/hotplug_driver.h"

#include <stdlib.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "cluster/records/path_policy.h"
#include "cluster/records/replicas.h"
#include "vmm/config/machine_slots.h"
#include "vmm/config/machine_spec.h"

struct hotplug_scan {
    struct agent_driver *driver;
    const char *uuid;
    struct machine_spec now, next;
    json_t *devices; // the process's list, which is only requested if a change is pending
    bool has_changed, has_new_disk;
};

static void hotplug_driver_follow_device(struct hotplug_scan *scan, const char *id)
{
    struct machine_config *now = &scan->now.config;
    const bool is_recorded = machine_config_has_device(now, id);
    if (is_recorded ? !machine_config_drops_device(now, &scan->next.config, id)
                    : !machine_config_has_device(&scan->next.config, id))
        return;
    if (!scan->devices)
        scan->devices = local_list_devices(&scan->driver->local, scan->uuid);
    const bool is_plugged = json_list_find(scan->devices, "id", id);
    if (!json_is_array(scan->devices) || is_plugged == is_recorded)
        return;
    struct error err = {0};
    if (is_plugged ? machine_config_take_device(now, &scan->next.config, id, &err)
                   : machine_config_remove_device(now, id, &err))
        return;
    log_info("machine %s: recording that %s was %s", scan->uuid, id,
             is_plugged ? "plugged in" : "released");
    scan->has_changed = true;
    scan->has_new_disk |= machine_config_find_disk_id(now, id) != NULL;
}

static void hotplug_driver_follow_all(struct hotplug_scan *scan,
                                      const struct machine_config *config)
{
    for (unsigned i = 0; i < config->disk_count; i++)
        hotplug_driver_follow_device(scan, DISK_ID(config->disks[i].number));
    for (unsigned i = 0; i < machine_config_nic_count(config); i++)
        hotplug_driver_follow_device(scan, NET_ID(config->nets[i].number));
}

// Returns the current configuration with the process's devices, or NULL if it's already correct.
static char *hotplug_driver_describe(struct hotplug_scan *scan,
                                     const struct machine_record *machine)
{
    auto_spec struct machine_spec before = {0};
    if (machine_spec_parse(&before, machine->config_text, NULL) ||
        machine_spec_parse(&scan->now, machine->config_text, NULL) ||
        machine_spec_parse(&scan->next, machine->next, NULL))
        return NULL;
    machine_slots_assign(&before.config);
    machine_slots_assign(&scan->next.config);
    hotplug_driver_follow_all(scan, &before.config);
    hotplug_driver_follow_all(scan, &scan->next.config);
    if (!scan->has_changed)
        return NULL;
    machine_spec_keep_slots(&scan->now, &before.config, 0);
    return machine_spec_to_text(&scan->now);
}

void hotplug_driver_poll(struct agent_driver *driver, const struct machine_entry *entry)
{
    const struct machine_record *before = &entry->machine;
    struct change change;
    uint64_t revision;
    // The bits of `new_disks` refer to the current list of disks.
    if (!before->next || !entry->owner.ran || entry->owner.new_disks || entry->owner.offline)
        return;
    struct hotplug_scan scan = {.driver = driver, .uuid = entry->uuid};
    auto_free char *config_text = hotplug_driver_describe(&scan, before);
    machine_spec_free(&scan.now);
    machine_spec_free(&scan.next);
    json_decref(scan.devices);
    if (!config_text)
        return;
    change_clear(&change);
    change_compare(&change, RECORD_MACHINE, entry->uuid, before->mod);
    change_compare(&change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    if (scan.has_new_disk && entry->owner.replica.state == REPLICA_CURRENT) {
        struct owner_record *owner = &change_put(&change, RECORD_OWNER, entry->uuid)->owner;
        *owner = entry->owner;
        replica_lapse(&owner->replica);
    }
    struct machine_record *after = &change_put(&change, RECORD_MACHINE, entry->uuid)->machine;
    *after = *before;
    after->config_text = config_text;
    if (machine_spec_texts_agree(config_text, before->next))
        machine_record_advance(after);
    auto_free char *path_policy = path_policy_update(before, after, TRUST_OPERATOR);
    after->path_policy = path_policy;
    if (!path_policy || record_client_commit(&driver->records, &change, &revision,
                                             &(struct error){0}) != CHANGE_COMMITTED)
        driver->busy = true;
}
