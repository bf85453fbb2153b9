// Named snapshots, which include the machine's disks: `ferry snapshot web before-upgrade`.
#pragma once

#include "host/guest/machine_freeze.h"
#include "programs/ferry/options.h"

// Finds `ferry snapshot ls`, `rm`, `verify`, `export` and `import`. Returns NULL for other words,
// which may be names of machines.
const struct subcommand *snapshots_command(const char *word);
// Makes a snapshot of a machine, wherever it is. Returns the command's exit status.
int snapshots_take(const struct subcommand *command, const struct common_options *common,
                   const char *machine, const char *name, bool disks_only,
                   enum freeze_choice choice);
// Makes a second machine `name` from a snapshot. Without `disks_only`, starts the copy, and removes
// it if that fails.
int snapshots_clone(const struct subcommand *command, const struct common_options *common,
                    const char *machine, const char *snapshot, const char *name, bool disks_only);
// Without `yes`, asks whether all that came after the snapshot may be lost.
int snapshots_make_sure(const char *machine, const char *name, bool yes, struct error *err);
struct restore_choices {
    bool yes;   // don't ask before what came later is thrown away
    bool force; // overwrite a file that has taken the place of a disk
    bool disks_only;
};
// Brings a machine of this host back to a snapshot.
int snapshots_restore(const struct subcommand *command, const struct common_options *common,
                      const char *machine, const char *name, const struct restore_choices *choices);
// Whether an argument starts with "/", "./" or "../". No name does, so such a path needs no --file.
bool snapshots_is_path(const char *argument);
// For commands with the arguments MACHINE [SNAPSHOT] and the option --file, whose value is *file.
// Returns OPTIONS_GO if either *file is set afterwards or `snapshot` is a valid name, and otherwise
// prints an error and returns STATUS_USAGE.
int snapshots_read_name_or_file(const struct subcommand *command, const char *snapshot,
                                const char **file);

// `ferry run` for an archive.
extern const struct subcommand snapshot_import;
// Prints the outcome of a restore.
void snapshots_report_restore(const struct common_options *common, const char *machine, bool runs);
