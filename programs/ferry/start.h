// Starts a saved machine, for the commands `ferry start` and `ferry restart`.
#pragma once

#include "programs/ferry/options.h"
#include "vmm/config/machine_config.h"

#define OPTION_NO_COMMAND(type, member)                                                            \
    FLAG_OPTION("no-command", type, member, "Skip the command saved by `ferry run --detach`",      \
                .scope = OPTION_HERE)

// Starts the machine in the background, and prints its name. Returns 0 or -errno with a message.
int start_machine(const struct common_options *common, const char *name, bool no_command,
                  struct error *err);
// Says on standard error what to do if the policy promises a start at boot, but nothing on this
// host does that.
void start_note_boot(enum restart_policy policy);
