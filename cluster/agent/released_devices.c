#include "cluster/agent/released_devices.h"

#include <stdlib.h>

#include "base/cleanup.h"
#include "base/json_fields.h"
#include "base/log.h"
#include "cluster/records/path_policy.h"
#include "vmm/config/machine_slots.h"
#include "vmm/config/machine_spec.h"

// Removes the device from `now` if it is released. *devices caches the list of the process.
static bool released_device_remove(struct agent_driver *driver, const char *uuid, const char *id,
                                   struct machine_config *now, const struct machine_config *next,
                                   json_t **devices)
{
    if (!machine_config_drops_device(now, next, id))
        return false;
    if (!*devices)
        *devices = local_list_devices(&driver->local, uuid);
    if (!json_is_array(*devices) || json_list_find(*devices, "id", id))
        return false;
    log_info("machine %s: the guest released %s", uuid, id);
    return machine_config_remove_device(now, id, &(struct error){0}) == 0;
}

// Returns the current configuration without the released devices, or NULL if there are none.
static char *released_devices_describe(struct agent_driver *driver,
                                       const struct machine_entry *entry)
{
    auto_spec struct machine_spec before = {0}, now = {0}, next = {0};
    json_auto_t *devices = NULL;
    bool has_changed = false;
    if (machine_spec_parse(&before, entry->machine.config_text, NULL) ||
        machine_spec_parse(&now, entry->machine.config_text, NULL) ||
        machine_spec_parse(&next, entry->machine.next, NULL))
        return NULL;
    machine_slots_assign(&before.config);
    for (unsigned i = 0; i < before.config.disk_count; i++)
        has_changed |=
            released_device_remove(driver, entry->uuid, DISK_ID(before.config.disks[i].number),
                                   &now.config, &next.config, &devices);
    for (unsigned i = 0; i < machine_config_nic_count(&before.config); i++)
        has_changed |=
            released_device_remove(driver, entry->uuid, NET_ID(before.config.nets[i].number),
                                   &now.config, &next.config, &devices);
    if (!has_changed)
        return NULL;
    machine_spec_keep_slots(&now, &before.config, 0);
    return machine_spec_to_text(&now);
}

void released_devices_commit(struct agent_driver *driver, const struct machine_entry *entry)
{
    const struct machine_record *before = &entry->machine;
    struct change change;
    uint64_t revision;
    // The bits of `new_disks` refer to the current list of disks.
    if (!before->next || !entry->owner.ran || entry->owner.new_disks || entry->owner.offline)
        return;
    auto_free char *config_text = released_devices_describe(driver, entry);
    if (!config_text)
        return;
    change_clear(&change);
    change_compare(&change, RECORD_MACHINE, entry->uuid, before->mod);
    change_compare(&change, RECORD_OWNER, entry->uuid, entry->owner.mod);
    struct machine_record *after = &change_put(&change, RECORD_MACHINE, entry->uuid)->machine;
    *after = *before;
    after->config_text = config_text;
    if (strcmp(config_text, before->next) == 0)
        machine_record_advance(after);
    auto_free char *path_policy = path_policy_update(before, after, TRUST_OPERATOR);
    after->path_policy = path_policy;
    if (!path_policy || record_client_commit(&driver->records, &change, &revision,
                                             &(struct error){0}) != CHANGE_COMMITTED)
        driver->busy = true;
}
