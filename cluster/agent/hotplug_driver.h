// Completes a hot-plug or unplug that its request didn't record, because ferryd died or the guest
// released the device too late. Snapshots, backups, migrations and replication all need the record
// to match the process.
#pragma once

#include "cluster/agent/agent_driver.h"

// Updates the devices in the machine's current configuration from its process. The process isn't
// trusted, so this only records changes that the next configuration already has. Call it only for
// a process of the record's epoch whose guest has run.
void hotplug_driver_poll(struct agent_driver *driver, const struct machine_entry *entry);
