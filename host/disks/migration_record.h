// The file "migration" in a machine's data directory says whether the machine is on this host. The
// machine's process keeps the file open, and writes it from inside its sandbox.
//
// The first line is the state, padded to ten bytes. "migrated" is followed by a JSON object about
// the disks that the machine had when it left. The object names disks by identity and never by
// path, so a compromised process can say nothing about other files:
//
//   {"target": ADDRESS, "disks": [{"uuid", "history", "copied", "size", "mtime_ns", "ctime_ns"}]}
#pragma once

#include <jansson.h>
#include <stdbool.h>

#include "base/error.h"

#define MIGRATION_RECORD "migration"

enum saved_migration {
    SAVED_AT_HOME,
    SAVED_MIGRATING,
    SAVED_MIGRATED,
    SAVED_STOPPED, // here, and stopped by a user: the restart policy "unless-stopped" doesn't apply
    SAVED_ARRIVING, // the first migration to this host is in progress; the disks are incomplete
    SAVED_DAMAGED,  // never written, only returned by a read
};

static inline bool migration_record_is_here(int migration)
{
    return migration == SAVED_AT_HOME || migration == SAVED_STOPPED;
}

// Writes the record. `outgoing` is the object above, or NULL. Returns 0 or -errno with a message.
int migration_record_write(int fd, enum saved_migration migration, const json_t *outgoing,
                           struct error *err);
// Returns an enum saved_migration or -errno. Unless `outgoing` is NULL, *outgoing receives a new
// reference to the object above, or NULL if that is missing or damaged.
int migration_record_read(int fd, json_t **outgoing);
