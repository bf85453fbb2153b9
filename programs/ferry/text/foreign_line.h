// Translates a command line with options of docker, virt-install or QEMU into ferry's.
#pragma once

#include "programs/ferry/options.h"

// Call this after a usage error. Prints the line that does the same with ferry, if the options of
// other tools are the only problem and all have an equivalent. argv[0] is the subcommand's name.
void foreign_line_print(const struct subcommand *command, char *const *argv);
