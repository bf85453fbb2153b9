// Names that users type although ferry doesn't have them: the most common commands and options of
// Docker and Multipass, and the commands that this release removed.
#pragma once

#include "programs/ferry/options.h"

struct other_name {
    const char *typed, *replacement; // NULL ends a table
};

// Commands that take the same arguments as their replacement, which ferry runs instead. An alias
// applies in every group that has the replacement.
extern const struct other_name command_aliases[];
// Commands that fail with advice. `typed` includes the group, and the first match wins.
extern const struct other_name command_hints[], removed_commands[];

// Hints for the commands that configure a machine. Ends with {0}.
extern const struct option_hint other_machine_options[];
