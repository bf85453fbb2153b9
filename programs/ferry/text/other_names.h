// The names that docker, virsh, incus, Proxmox's qm and QEMU use for ferry's commands and options,
// so that their users need no manual.
#pragma once

#include "programs/ferry/options.h"

enum other_name_kind {
    OTHER_NAME_SIMILAR, // `ours` is the command to use
    OTHER_NAME_SAME,    // it also takes the same arguments, so ferry runs it
    OTHER_NAME_ADVICE,  // `ours` says what to do instead
};

struct other_name {
    const char *group, *theirs, *ours; // "" is ferry itself
    enum other_name_kind kind;
};

// Returns NULL if no similar tool has this command.
const struct other_name *other_name_find(const char *group, const char *name);

// Options of other tools for new machines. It ends with {0}.
extern const struct option_hint other_machine_options[];
