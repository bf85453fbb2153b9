// Saves the configuration of a machine while it starts (host/machines/saved_machine.h).
#pragma once

#include <stdbool.h>

#include "host/machines/saved_machine.h"
#include "migrate/source.h"
#include "programs/ferry-machine/machine_process.h"

struct machine_saving {
    struct machine_config *config;
    const struct start_request *request;
    int migration_fd;   // the migration record, or -1; the caller closes it
    bool is_new;        // this process wrote the configuration in the data directory
    bool is_next;       // the configuration replaces the old copy's once the machine runs here
    bool is_arriving;   // the record says that the disks are incomplete
    bool takes_back;    // a forced start of a machine that may be on another host
    bool never_started; // with `is_offline`: the machine has never been started
    bool is_offline;    // the guest hasn't run in this process, which exists only to migrate it
    enum migration_outcome outcome; // of the last outgoing migration
    uint16_t former_ssh_port;       // that this host still forwards to a returning machine, or 0
};

// Call this when the machine has its name, so that no other process can start it.
int machine_saving_begin(struct machine_saving *saving, struct error *err);
// After a failed return, deletes the staged files and restores the old copy's name. `opaque` is a
// struct machine_saving whose record is closed. Does nothing after other starts.
void machine_saving_undo_return(const void *opaque);
// Records which files the disks are. Call it when they are open, so that a failed start records
// none.
void machine_saving_note_disks(const struct machine_saving *saving);

// Calls migration_record_apply(), unless the machine has no migration record.
int machine_saving_record(const struct machine_saving *saving, enum migration_event event,
                          const struct outgoing_record *outgoing, struct error *err);
// Records an event that can't be undone, and logs a failure. The record then errs on the side of
// not starting the machine.
void machine_saving_try_record(const struct machine_saving *saving, enum migration_event event);
// Records that the guest resumed, which resolves any doubt about the last migration.
void machine_saving_record_resume(struct machine_saving *saving);
// Records the outcome of a migration, including the disks that the machine left behind.
void machine_saving_record_outcome(struct machine_saving *saving, struct machine *machine,
                                   const struct migration_params *params,
                                   enum migration_outcome outcome);
// Whether the file at `path` has the same contents as the open boot file `image`.
bool machine_saving_is_same_image(int image, const char *path);
