// A running machine has two configurations: the one with which it runs, and the one for its next
// start. All copies of a machine follow one rule: memory continues as it ran, and each start uses
// the next settings (docs/internals/snapshots.md).
//
// Functions return 0 or -errno with a message.
#pragma once

#include "host/machines/running_machine.h"

// Initialize with {0}, and free it even after a failure.
struct machine_configs {
    struct machine_config now; // for a copy that continues from the machine's memory
    // For each start of a copy. It has the same disks and the same firmware as `now`.
    struct machine_config next;
    bool differ;
    json_t *saved_disks; // the saved configuration's "disks" member, if those aren't `now`'s
    char note[300];      // for the user: the pending changes that `next` doesn't have, or ""
    struct unknown_devices unknown;
};

void machine_configs_free(struct machine_configs *configs);
#define auto_configs __attribute__((cleanup(machine_configs_free)))

// Describes a machine of this host. `client` is NULL if the machine is stopped. Fails if the
// machine has a disk of which this host has no record, because no copy could be complete.
int machine_configs_read(struct machine_configs *configs, struct control_client *client,
                         const char *runtime_dir, const char *name, struct error *err);
// The same from the two configurations, for example those in a cluster's record. `saved` is the one
// for the next start, or NULL if there is none.
int machine_configs_make(struct machine_configs *configs, const struct machine_config *running,
                         const struct machine_config *saved, struct error *err);
