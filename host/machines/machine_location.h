// Answers "where is this machine?" for machines outside a cluster. The answer combines the durable
// migration record (host/disks/migration_record.h) with what the machine's process, if it has one,
// reports about a migration in progress.
//
// `runtime_dir` is the command's option, and may be NULL.
#pragma once

#include <jansson.h>
#include <stdbool.h>

#include "base/control/control_client.h"
#include "vmm/runtime_dir.h"

enum location_state {
    LOCATION_HERE, // also for a name that no machine has
    LOCATION_SENDING,
    LOCATION_IN_DOUBT,
    LOCATION_MIGRATED,
    LOCATION_ARRIVING,
};
extern const char *const location_state_names[];

struct machine_location {
    enum location_state state;
    char host[100];                // the migration's target as the user specified it, or ""
    char new_name[NAME_LIMIT + 1]; // from `ferry migrate --name`, or ""
    bool has_process;              // on this host
    bool is_offline;               // the process exists only to migrate a stopped machine
};

// What a command requires of a machine's location. The strictest requirement is the default.
enum machine_need {
    NEED_CHANGE,       // the machine is here and isn't being migrated
    NEED_START,        // likewise, but the error explains when to force the start
    NEED_GUEST,        // the machine is here, though a live migration may be copying it
    NEED_NO_MIGRATION, // for forced commands, and for cleaning up what a machine left behind
    NEED_NOTHING,      // for inspection, `kill` and `rm`
};

// Looks up a machine and checks it against `need`. Returns 0, -EBUSY with a message that names the
// other host, or another -errno with a message if the location is unknown. The answer only stays
// valid while the caller holds the lock from saved_migration_open().
int machine_location_require(const char *runtime_dir, const char *name, enum machine_need need,
                             struct error *err);

// The individual steps of machine_location_require() follow, for callers that have already talked
// to the machine's process.

// Returns the location according to this host's files.
struct machine_location machine_location_read(const struct runtime_dir *dir,
                                              const char *runtime_dir, const char *name);
// Returns the location according to a process's exit status, which may be NULL.
struct machine_location machine_location_at_exit(const json_t *end);
// Updates `location` from the machine's process, whose response to "query" is `summary`. Returns 0,
// or -ETIMEDOUT with a message.
int machine_location_ask(struct machine_location *location, struct control_client *client,
                         const json_t *summary, int timeout_ms, struct error *err);
// Returns 0 if `location` satisfies `need`, or -EBUSY with a message.
int machine_location_admit(const struct machine_location *location, const char *name,
                           enum machine_need need, struct error *err);
