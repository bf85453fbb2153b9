// The file "migration" in a machine's data directory records whether the machine is on this host.
// This module is its only writer: callers report events, and migration_record_next() decides what
// they mean. Commands read the result through host/machines/machine_location.h.
//
// The file is always written in place, because the machine's sandboxed process holds it open.
//
// The first line is the state, padded to ten bytes. "migrating" and "migrated" are followed by a
// JSON object with the target and the disks that the machine had when it left. It identifies disks
// by UUID rather than by path, so a compromised process can't make claims about other files:
//
//   {"version", "target", "new_name", "copies": [{"uuid", "history", "copied", "size", ...}]}
#pragma once

#include <stdbool.h>

#include "base/error.h"
#include "vmm/config/machine_config.h"
#include "vmm/disks/disk_stamp.h"

#define MIGRATION_RECORD "migration"

enum saved_migration {
    SAVED_AT_HOME,
    SAVED_IN_DOUBT, // the target of a migration may have started the machine
    SAVED_MIGRATED,
    SAVED_STOPPED, // here, and stopped by a user: the restart policy "unless-stopped" doesn't apply
    SAVED_ARRIVING, // the first migration to this host is in progress; the disks are incomplete
    SAVED_CREATED,  // here, but never started, so its restart policy doesn't apply yet
    SAVED_DAMAGED,  // never written, only returned by a read
};

enum migration_event {
    MIGRATION_EVENT_CREATED,
    // The guest is running here: it booted, arrived, or was forced to start or resume.
    MIGRATION_EVENT_GUEST_STARTED,
    MIGRATION_EVENT_USER_STOPPED,
    MIGRATION_EVENT_STOP_FORGOTTEN, // the machine should start at the next boot despite its stop
    // On the source:
    MIGRATION_EVENT_SWITCHING,       // COMMIT may be sent (or, on the target, was received)
    MIGRATION_EVENT_ABORTED,         // COMMIT was never sent, or the target refused it
    MIGRATION_EVENT_ABORTED_OFFLINE, // likewise, for a stopped machine
    MIGRATION_EVENT_DEPARTED,        // the target confirmed the start
    // On the target:
    MIGRATION_EVENT_DISKS_EXPECTED,
    MIGRATION_EVENT_MACHINE_EXPECTED, // without new disks; the machine still belongs to its source
    MIGRATION_EVENT_ARRIVED_OFFLINE,
};

static inline bool migration_record_is_here(int migration)
{
    return migration == SAVED_AT_HOME || migration == SAVED_STOPPED || migration == SAVED_CREATED;
}

struct outgoing_record {
    char target[300];              // for messages
    char new_name[NAME_LIMIT + 1]; // likewise; "" unless the migration renamed the machine
    struct outgoing_disk {
        struct disk_identity identity;
        struct disk_stamp stamp;
        bool is_copied; // otherwise the target uses the same file
    } disks[MACHINE_DISKS_LIMIT];
    unsigned disk_count;
};

// Returns the details of a migration, without the stamps. `copied_disks` has one bit for each disk.
struct outgoing_record outgoing_record_of(const struct machine_config *config, const char *target,
                                          const char *new_name, unsigned copied_disks);
// Returns the enum saved_migration that follows `state`, or -1 if the event doesn't apply to it.
int migration_record_next(enum saved_migration state, enum migration_event event);
// Applies an event to the record at `fd`, which comes from saved_migration_open(). An event that
// doesn't apply leaves the file untouched. `outgoing` may be NULL. Returns 0 once the new state is
// durable, or -errno with a message.
int migration_record_apply(int fd, enum migration_event event,
                           const struct outgoing_record *outgoing, struct error *err);
// Reads the record at `path`, relative to the directory `dir`. A missing or empty file counts as
// SAVED_AT_HOME, and an unreadable one as SAVED_DAMAGED. Unless `outgoing` is NULL, *outgoing
// receives the details, which the caller frees, or NULL if there are none.
enum saved_migration migration_record_read(int dir, const char *path,
                                           struct outgoing_record **outgoing);
// Reads only the details, from an open record. The caller frees them. Returns NULL if it has none.
struct outgoing_record *migration_record_read_outgoing(int fd);
// Reads only the state, from an open record. Returns SAVED_DAMAGED if `fd` is invalid.
enum saved_migration migration_record_read_state(int fd);
