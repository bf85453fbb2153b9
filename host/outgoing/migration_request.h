// What `ferry migrate NAME HOST` asks of the target. All paths, ports and settings come from this
// host's records and from the user's options (docs/internals/migration.md).
#pragma once

#include "host/machines/running_machine.h"

// The caller sets the first group of members, and zeroes the rest.
struct migration_request {
    const char *runtime_dir, *name;
    struct control_client *client;        // NULL for a stopped machine
    const struct machine_config *changes; // the devices of --net, --disk and --vsock
    const char *new_disks;                // NULL: the target's default
    int disks;                            // enum migrate_disks
    int command; // from command_record_open(); only read for a stopped machine
    bool no_snapshots, dry_run;

    struct machine_config config; // its name is empty if this host has no record of the machine
    struct unknown_devices unknown;
    struct machine_config saved; // its name is empty if the machine has no next start
    char pending[200];           // the names of the settings that change with the next start
    json_t *details;             // the request, without the certificates
    json_t *obstacles, *notes;
    // Open files that the target can recognize.
    int marked[MACHINE_DISKS_LIMIT * (1 + DISK_BACKING_LIMIT)];
    unsigned marked_count;
};

void migration_request_free(struct migration_request *request);
#define auto_migration_request __attribute__((cleanup(migration_request_free)))

// Sets only the members from `config` to `pending`. Returns 0 or -errno with a message.
int migration_request_describe(struct migration_request *request, struct error *err);
// Appends the backup schedules, detached disks and command output that stay on this host to
// `notes`.
void migration_request_note_remains(const struct migration_request *request);
// Sets all members. An obstacle is no error. Returns 0 or -errno with a message.
int migration_request_build(struct migration_request *request, struct error *err);
// If `err` shows that the target is too old to read the request, adds an obstacle and returns true.
// The plan then needs no answer from the target.
bool migration_request_explain_refusal(const struct migration_request *q, const struct error *err);

struct migration_answer {
    const char *host;
    const char *new_name; // NULL: the machine keeps its name
    bool through_ssh;
    const json_t *answer; // as the target has sent it
};
// Joins the findings of both hosts. Returns a new object for programs/ferry/text/migration_plan.h,
// or NULL.
json_t *migration_request_plan(const struct migration_request *request,
                               const struct migration_answer *target);
