// The file "migration" in a machine's data directory says whether the machine is on this host. The
// machine's process keeps the file open, and writes it from inside its sandbox.
//
// The first line is the state, padded to ten bytes. "migrated" is followed by a JSON object about
// the disks that the machine had when it left. The object names disks by identity and never by
// path, so a compromised process can say nothing about other files:
//
//   {"version", "target", "copies": [{"uuid", "history", "copied", "size", "mtime_ns", ...}]}
#pragma once

#include <stdbool.h>

#include "base/error.h"
#include "vmm/config/machine_config.h"
#include "vmm/disks/disk_stamp.h"

#define MIGRATION_RECORD "migration"

enum saved_migration {
    SAVED_AT_HOME,
    SAVED_MIGRATING,
    SAVED_MIGRATED,
    SAVED_STOPPED, // here, and stopped by a user: the restart policy "unless-stopped" doesn't apply
    SAVED_ARRIVING, // the first migration to this host is in progress; the disks are incomplete
    SAVED_CREATED,  // here, but never started, so its restart policy doesn't apply yet
    SAVED_DAMAGED,  // never written, only returned by a read
};

static inline bool migration_record_is_here(int migration)
{
    return migration == SAVED_AT_HOME || migration == SAVED_STOPPED || migration == SAVED_CREATED;
}

struct outgoing_record {
    char target[300]; // for messages
    struct outgoing_disk {
        struct disk_identity identity;
        struct disk_stamp stamp;
        bool is_copied; // otherwise the target uses the same file
    } disks[MACHINE_DISKS_LIMIT];
    unsigned disk_count;
};

// Writes the record. `outgoing` may be NULL. Returns 0 or -errno with a message.
int migration_record_write(int fd, enum saved_migration migration,
                           const struct outgoing_record *outgoing, struct error *err);
// Returns an enum saved_migration or -errno. Unless `outgoing` is NULL, *outgoing receives a
// record that the caller frees, or NULL if that is missing or damaged.
int migration_record_read(int fd, struct outgoing_record **outgoing);
