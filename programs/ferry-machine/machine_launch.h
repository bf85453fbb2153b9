// Carries out a start request in ferry-machine (machine_program.h).
//
// With request->command, this process becomes the machine, and the functions return its exit
// status. Otherwise a new process becomes the machine, in a session of its own. In that case the
// functions return when the machine runs, after request->started(), or when its start has failed.
// If ferry itself fails, `err` has the message.
#pragma once

#include "host/machines/start_request.h"

// Starts a machine from a complete configuration. This function and the ones below overwrite
// request->started and request->opaque.
int machine_launch(struct machine_config *config, struct start_request *request, struct error *err);
// The same for a saved machine, and then starts the command that `ferry run --detach` has saved.
// A guest that continues from its memory needs that, too: it kills the command that it was running,
// because that command's client has disconnected.
int machine_launch_with_command(struct machine_config *config, struct start_request *request,
                                struct error *err);
// Starts a saved machine again, unless it may run on another host.
int machine_launch_saved(const char *name, struct start_request *request, struct error *err);
// Starts a machine from the snapshot in the file `path`, with request->name and request->grants.
// With request->again, the snapshot belongs to a saved machine, which needs neither field.
int machine_launch_snapshot(const char *path, struct start_request *request, struct error *err);

// Adds this host's files and networks to the configuration of request->incoming or
// request->snapshot (vmm/grants.h). `origin` is "the snapshot" or "the source". Returns 0 or -errno
// with a message that names the options which `command` doesn't have.
int machine_launch_admit(struct machine_config *config, struct start_request *request,
                         const char *origin, const char *command, struct error *err);
