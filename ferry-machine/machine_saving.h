// The saved description of a machine that starts (host/machines/saved_machine.h).
#pragma once

#include <stdbool.h>

#include "ferry-machine/machine_process.h"
#include "host/machines/saved_machine.h"

struct machine_saving {
    struct machine_config *config;
    const struct start_request *request;
    int migration_fd;         // the record of its migrations; -1 for none. The caller closes it
    bool is_new;              // the description in the data directory is that of this process
    bool is_next;             // it replaces that of an old copy when the machine runs here
    bool is_arriving;         // the record says that the disks are incomplete
    uint16_t former_ssh_port; // that this host still forwards to a returning machine, or 0
};

// Call this when the machine has its name, so that no other process can start it.
int machine_saving_begin(struct machine_saving *saving, struct error *err);

// Records where the machine is, for its next start. A machine without a record needs none.
int machine_saving_record(const struct machine_saving *saving, enum saved_migration migration,
                          struct error *err);
// The same where the machine goes on without it: a failure is logged.
void machine_saving_try_record(const struct machine_saving *saving, enum saved_migration migration);
// Records that the machine now runs at the address `target`, and with which disks it has left.
void machine_saving_record_departure(const struct machine_saving *saving, struct machine *machine,
                                     const char *target);
