// Starts a saved machine, for the commands `ferry start` and `ferry restart`.
#pragma once

#include "programs/ferry/options.h"
#include "vmm/config/machine_config.h"

// Starts the machine in the background, and prints its name or an error. Returns the command's exit
// status.
int start_machine(const struct common_options *common, const char *name,
                  const struct subcommand *command);
// Says on standard error what to do if the policy promises a start at boot, but nothing on this
// host does that.
void start_note_boot(enum restart_policy policy);
