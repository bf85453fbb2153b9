// Starts machines on this host, for the commands, for ferryd and for keepers.
//
// With request->foreground, this process becomes the machine, and the functions return its exit
// status. Otherwise a new process does, in a session of its own. Then they return when the machine
// runs, after request->started(), or when its start has failed. If ferry itself fails, `err` has
// the message.
#pragma once

#include "host/process/start_request.h"

// Starts a machine from a complete description. Changes `started` and `opaque` of the request, also
// in the functions below.
int machine_launch(struct machine_config *config, struct start_request *request, struct error *err);
// Starts a saved machine again, unless it may run on another host.
int machine_launch_saved(const char *name, struct start_request *request, struct error *err);
// Starts a machine from the snapshot in the file `path`, with request->name and request->grants.
int machine_launch_snapshot(const char *path, struct start_request *request, struct error *err);

// For a description that came with the machine: sets request->name, and what request->grants allow.
// `origin` is "the snapshot" or "the source". Returns 0 or -errno with a message that names the
// options which `command` lacks.
int machine_launch_admit(struct machine_config *config, struct start_request *request,
                         const char *origin, const char *command, struct error *err);
// Gives a machine of a cluster the identity of its lease, and a port for `ferry ssh`. Does nothing
// without a lease. Returns 0, or -errno with a message: -EINVAL if the machine has another UUID.
int machine_launch_manage(struct machine_config *config, const struct machine_lease_params *lease,
                          struct error *err);
