// The disks and NICs in the record of a cluster's machine, as `vm.show` returns it.
#pragma once

#include "base/control/control_client.h"
#include "vmm/config/machine_spec.h"
#include "vmm/runtime_dir.h"

// Returns the machine's configuration from its next start on.
const json_t *record_next_config_json(const json_t *machine);

// On the machine's host: hotplugs a device from the next start's configuration into the running
// machine. `client` is the machine's control socket. Returns 0 or -errno with a message. After
// -ECONNRESET, which includes a timeout, the machine may still add the device.
int record_device_plug(const struct runtime_dir *dir, struct control_client *client,
                       const char *uuid, const char *id, struct error *err);
