#include "cluster/agent/lease_targets.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/array.h"
#include "cluster/agent/agent_slot.h"

// A process that hasn't answered in time must keep its deadlines, because the next poll may never
// come. So assume that it has the epoch in the record. A process with another epoch refuses the
// deadline.
static struct local_view lease_targets_expect_process(const struct agent_driver *driver,
                                                      const struct agent_slot *slot,
                                                      const struct machine_entry *entry)
{
    if (slot->report.view.process != LOCAL_STARTING || !entry)
        return slot->report.view;
    if (strcmp(entry->owner.host, driver->host) == 0)
        return (struct local_view){.process = LOCAL_LIVE, .epoch = entry->owner.epoch};
    return (struct local_view){.process = LOCAL_INCOMING, .epoch = entry->owner.epoch + 1};
}

void lease_targets_publish(struct agent_driver *driver, const struct agent_self *self)
{
    size_t count = 0, capacity = 0;
    struct lease_target *targets = NULL;
    bool has_machines = false;
    for (struct agent_slot *slot = driver->slots; slot; slot = slot->next) {
        char path[PATH_MAX];
        const struct machine_entry *entry = record_view_machine(&driver->view, slot->uuid);
        if (!slot->unread && slot->report.view.process == LOCAL_NONE)
            continue;
        has_machines = true;
        if (local_control_path(&driver->local, slot->uuid, path))
            continue;
        if (array_reserve(targets, count, capacity))
            break;
        struct lease_target *target = &targets[count++];
        memset(target, 0, sizeof(*target)); // targets are compared bytewise
        snprintf(target->uuid, sizeof(target->uuid), "%s", slot->uuid);
        snprintf(target->path, sizeof(target->path), "%.*s", LOCAL_SOCKET_PATH_LIMIT - 1, path);
        const struct local_view local = lease_targets_expect_process(driver, slot, entry);
        if (local.process == LOCAL_NONE || !agent_machine_is_renewed(self, entry, &local))
            continue;
        target->owner_mod = entry->owner.mod;
        target->owner_epoch = entry->owner.epoch;
        target->epoch = local.epoch;
    }
    host_lease_set_targets(driver->lease, targets, count, has_machines);
    free(targets);
}

// When ferryd starts, machines may have had no new deadline for seconds. So publish the targets
// before the agent's first steps, each of which may wait for the store.
void lease_targets_publish_first(struct agent_driver *driver, const struct agent_self *self)
{
    if (heartbeat_link_has(&driver->lease->link, HEARTBEAT_TARGETS))
        return;
    for (struct agent_slot *slot = driver->slots; slot; slot = slot->next)
        if (slot->seen && !slot->unread)
            local_query(&driver->local, slot->uuid, &slot->report);
    lease_targets_publish(driver, self);
}
