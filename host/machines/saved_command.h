// The command of `ferry run --detach`, which runs again at each start of its machine.
//
// The file "command" in the machine's data directory has entries KEY=VALUE that each end with a
// zero byte, because arguments needn't be UTF-8. Variables are often secrets. So only the owner can
// read the file, and it is no part of the configuration. It goes where the guest's memory and
// disks go: into backups, and through migrations.
//
// Functions that return an int return 0, or -errno with a message.
#pragma once

#include <jansson.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/error.h"
#include "vmm/config/machine_config.h"
#include "vmm/runtime_dir.h"

#define SAVED_COMMAND_FILE "command"
// `ferry COMMAND_PROGRAM RUNTIME_DIR NAME` runs the saved command in a machine that has just
// started. The program exits when a process in the background has connected to the machine.
// Two optional arguments, `moves` and a size limit, make it take over a migrated command.
#define COMMAND_PROGRAM "__command"

struct saved_command {
    const char **arguments, **environment; // each ends with NULL
    const char *user, *directory;          // may be NULL
    bool interactive, terminal;
    bool is_prepared;    // the results of --setup and --in are on the machine's disk
    uint64_t timeout_ns; // for each run; 0: none
    char *text;          // after saved_command_read(): the memory of the strings
};

// The machine's data directory must exist. `runtime_dir` is as for saved_machine_path().
int saved_command_write(const char *runtime_dir, const char *name,
                        const struct saved_command *command, struct error *err);
bool saved_command_exists(const char *runtime_dir, const char *name);
// Whether a running machine has a saved command, but was started without it.
bool saved_command_is_left_out(const struct runtime_dir *dir, const char *runtime_dir,
                               const char *name);
// Leaves `arguments` NULL if the machine has no command. Free `command` also after a failure.
int saved_command_read(const char *runtime_dir, const char *name, struct saved_command *command,
                       struct error *err);
// The same before a start. It also fails if a machine with this configuration can't run the
// command.
int saved_command_read_for(const char *runtime_dir, const struct machine_config *config,
                           struct saved_command *command, struct error *err);
void saved_command_free(struct saved_command *command);

// Returns the file as a new JSON string. NULL if there is none, or if it has more than 512 KiB.
json_t *saved_command_export(const char *runtime_dir, const char *name);
// Writes what saved_command_export() has returned elsewhere. Does nothing for NULL. The contents
// are checked when they are read. A staged file takes effect with saved_machine_use_next().
int saved_command_import(const char *runtime_dir, const char *name, const json_t *exported,
                         bool is_staged, struct error *err);

// Writes the path of a moved command's results to `out`, which has PATH_MAX bytes. The suffix is
// untrusted. If it's NULL, this creates a new directory.
int saved_command_results(const char *runtime_dir, const char *name, const char *suffix, char *out,
                          struct error *err);
// Runs COMMAND_PROGRAM. `limit` caps a moved command's --out files in bytes (0 for no limit).
int saved_command_spawn(const char *runtime_dir, const char *name, const char *moved,
                        uint64_t limit, struct error *err);
// Starts COMMAND_PROGRAM for a machine that has started with `awaits_client`. Kills the machine if
// that fails.
int saved_command_start(const char *runtime_dir, const char *name, struct error *err);
