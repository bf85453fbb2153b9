// Saves the description of a machine while it starts (host/machines/saved_machine.h).
#pragma once

#include <stdbool.h>

#include "host/machines/saved_machine.h"
#include "programs/ferry-machine/machine_process.h"

struct machine_saving {
    struct machine_config *config;
    const struct start_request *request;
    int migration_fd;         // the migration record, or -1; the caller closes it
    bool is_new;              // this process wrote the description in the data directory
    bool is_next;             // the description replaces the old copy's once the machine runs here
    bool is_arriving;         // the record says that the disks are incomplete
    bool is_at_source;        // an incoming machine hasn't started here yet
    uint16_t former_ssh_port; // that this host still forwards to a returning machine, or 0
};

// Call this when the machine has its name, so that no other process can start it.
int machine_saving_begin(struct machine_saving *saving, struct error *err);
// Records which files the disks are. Call it when they are open, so that a failed start records
// none.
void machine_saving_note_disks(const struct machine_saving *saving);

// Records where the machine is, for its next start. Does nothing for a machine without a migration
// record. While the machine is at its source, only SAVED_MIGRATED is recorded.
int machine_saving_record(const struct machine_saving *saving, enum saved_migration migration,
                          struct error *err);
// Like machine_saving_record(), but only logs a failure, for cases in which the machine can
// continue.
void machine_saving_try_record(const struct machine_saving *saving, enum saved_migration migration);
// Records that the machine now runs at the address `target`, and which disks it had when it left.
void machine_saving_record_outgoing(const struct machine_saving *saving, struct machine *machine,
                                    const char *target);
