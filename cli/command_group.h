// Groups of subcommands, such as `ferry vm`, and what to answer if a command doesn't exist.
#pragma once

#include "cli/options.h"

// Runs the command of the group that argv[1] names.
int command_group_run(const struct subcommand *group, int argc, char **argv);

// Returns a command as users call it in its group: `pause` of the group "vm" becomes "vm pause",
// and only finds machines of the cluster. `name` has the new name.
enum { COMMAND_NAME_SIZE = 64 };
struct subcommand command_group_member(const struct subcommand *group,
                                       const struct subcommand *command,
                                       char name[COMMAND_NAME_SIZE]);
// The last word of the command's name.
const char *command_group_word(const struct subcommand *command);

// Finds the command `name` of a group ("" for ferry's own commands), also by the name that it has
// in similar tools (cli/text/other_names.h). If there is none, prints an error that says what to
// use, and returns NULL.
const struct subcommand *
command_group_find(const char *group, const struct subcommand *const *commands, const char *name);
