// Groups of subcommands, such as `ferry vm`, and what to answer if a command doesn't exist.
#pragma once

#include "programs/ferry/options.h"

// Runs the command of the group that argv[1] names.
int command_group_run(const struct subcommand *group, int argc, char **argv);

// Finds the command `name` of a group ("" for ferry's own commands), also by the name that it has
// in similar tools (programs/ferry/text/other_names.h). If there is none, prints an error that says
// what to use, and returns NULL.
const struct subcommand *
command_group_find(const char *group, const struct subcommand *const *commands, const char *name);
