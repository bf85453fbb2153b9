// Groups of subcommands, such as `ferry vm`, and what to answer if a command doesn't exist.
#pragma once

#include "programs/ferry/options.h"

// Runs the command of the group that argv[1] names.
int command_group_run(const struct subcommand *group, int argc, char **argv);

// Returns the command in `commands` that has this name or alias, or NULL.
const struct subcommand *command_group_find(const struct subcommand *const *commands,
                                            const char *name);
// Reports that `group` ("" for the top level) has no command arguments[0], and what to use instead.
// `arguments` ends with NULL. Returns STATUS_USAGE.
int command_group_report_unknown(const char *group, const struct subcommand *const *commands,
                                 char **arguments);
