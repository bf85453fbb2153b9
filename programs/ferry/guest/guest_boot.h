// Waits until a machine can run commands.
#pragma once

#include "host/guest/guest_client.h"
#include "programs/ferry/text/start_phases.h"

// Returns when ferry-guest runs and cloud-init has finished, after a reboot if the user data asks
// for one. Prints cloud-init's errors, and its warnings if there is user data.
// Shows the boot's phases if standard
// error is a terminal. `dir` is NULL for a machine of a cluster, whose console isn't watched.
// `first` is the phase in which the machine starts.
// Returns 0 or -errno with a message: -ENOTSUP if the guest has booted without the program,
// -EOWNERDEAD if its kernel can't boot, and -EREMOTEIO if cloud-init has failed, or a shared folder
// isn't mounted.
int guest_boot_await(struct guest_client *client, const struct runtime_dir *dir, const char *name,
                     enum start_phase first, struct error *err);
