// Named snapshots, which have the machine's disks: `ferry snapshot web before-upgrade`.
#pragma once

#include "cli/access/guest_freeze.h"
#include "cli/options.h"

// Finds `ferry snapshot ls`, `rm`, `verify`, `export` and `import`. Returns NULL for other words,
// which may be names of machines.
const struct subcommand *snapshots_command(const char *word);
// Makes a snapshot of the machine of `freeze`, wherever it is. Returns the command's exit status.
int snapshots_take(const struct subcommand *command, struct guest_freeze *freeze, const char *name,
                   bool disks_only);
// Makes a second machine `name` from a snapshot. Without `disks_only`, starts the copy, and removes
// it if that fails.
int snapshots_clone(const struct subcommand *command, const struct common_options *common,
                    const char *machine, const char *snapshot, const char *name, bool disks_only);
// Without `yes`, asks whether all that came after the snapshot may be lost.
int snapshots_make_sure(const char *machine, const char *name, bool yes, struct error *err);
// Brings a machine of this host back to a snapshot. Without `yes`, asks before it throws away what
// came later.
int snapshots_restore(const struct subcommand *command, const struct common_options *common,
                      const char *machine, const char *name, bool yes, bool disks_only);
