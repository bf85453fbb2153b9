// Completes `ferry set --remove` for a guest that has released its device only after the command
// had given up. Snapshots, backups and migrations need the record to match the process.
#pragma once

#include "cluster/agent/agent_driver.h"

// Removes a device from the machine's current configuration if the process no longer has it. The
// process isn't trusted, so only devices that the next configuration doesn't have are considered.
// Call it only for a process of the record's epoch whose guest has run.
void released_devices_commit(struct agent_driver *driver, const struct machine_entry *entry);
