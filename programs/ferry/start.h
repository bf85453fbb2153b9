// Starts a saved machine, for the commands `ferry start` and `ferry restart`.
#pragma once

#include "programs/ferry/cluster/vm.h"
#include "vmm/config/machine_config.h"

#define OPTION_NO_COMMAND(type, member)                                                            \
    FLAG_OPTION("no-command", type, member, "Skip the command saved by `ferry run --detach`",      \
                .scope = OPTION_HERE)

#define OPTIONS_START_NO_WAIT                                                                      \
    FLAG_OPTION("no-wait", struct vm_options, no_wait,                                             \
                "Don't wait for the cluster to carry out the request, or for the guest to mount "  \
                "added shared folders"),                                                           \
        FLAG_OPTION("wait", struct vm_options, wait, NULL, .letter = 'w', .excludes = "no-wait")

// Starts the machine in the background, and prints its name. Unless options->no_wait is set, call
// start_mount_added_shares() afterward. Returns 0 or -errno with a message.
int start_machine(const struct vm_options *options, const char *name, struct error *err);
// Says on standard error what to do if the policy promises a start at boot, but nothing on this
// host does that.
void start_note_boot(enum restart_policy policy);
// If `ferry set` has added a shared folder to a machine that just started, waits for the guest to
// boot and mounts the folder, which the seed doesn't list. Prints a warning if that fails.
void start_mount_added_shares(const struct vm_options *options, const char *name);
// The entry point of MOUNT_PROGRAM (host/machines/added_shares.h). Returns the exit status.
int start_mount_in_background(const char *runtime_dir, const char *name);
