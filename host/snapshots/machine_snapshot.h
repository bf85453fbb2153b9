// Takes and restores a named snapshot of a running or stopped machine of this host, with all steps.
#pragma once

#include <jansson.h>

#include "host/guest/machine_freeze.h"
#include "vmm/runtime_dir.h"

struct machine_snapshot {
    const struct runtime_dir *dir;
    const char *runtime_dir; // the command's option; may be NULL
    const char *machine, *name;
    bool disks_only;
    bool with_hardware; // for a restore, as in struct snapshot_home
    bool force;         // likewise
    bool stays_paused;  // after a restore, even if the guest ran when the snapshot was taken
    bool will_boot;     // after a restore without memory, the caller starts the machine
    struct machine_freeze *freeze;  // for a new snapshot; may be NULL
    void (*note)(const char *text); // optional: gets what a new snapshot is missing
};

// Returns 0 or -errno with a message.
int machine_snapshot_take(const struct machine_snapshot *request, struct error *err);
// Runs a trial start, and then stops the machine if it runs. Appends messages for the user to the
// array `notes`. Returns 1 if the machine continues from the snapshot's memory, 0 if it is stopped,
// or -errno with a message.
int machine_snapshot_restore(const struct machine_snapshot *request, json_t *notes,
                             struct error *err);
