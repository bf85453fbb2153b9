// Adds and removes the devices of a cluster's machine while it runs.
#pragma once

#include "cli/access/machine_link.h"
#include "vmm/machine_hotplug.h"

// `device` has one disk or network. Returns its ID, and whether the machine runs: else it has the
// device from its next start on. A device that the running machine refuses isn't added at all.
int vm_device_add(const struct common_options *common, const char *name,
                  struct machine_config *device, char id[MACHINE_ID_SIZE], bool *running,
                  struct error *err);
// Records the limits of a device that the running machine has adopted.
int vm_device_keep_limits(const struct common_options *common, const char *name, const char *id,
                          json_t *limits, struct error *err);
// `force` and `timeout_ns` are those of device_call_remove().
int vm_device_remove(const struct common_options *common, const char *name, const char *id,
                     bool force, uint64_t timeout_ns, struct error *err);
