// A trial start finds out whether a machine can start, before its running predecessor is stopped.
//
// ferry-machine runs the code of a real start: it opens all files, starts the helpers, enters the
// sandbox, creates the machine, and loads the kernel or the snapshot. Then it exits. A trial has no
// name in the runtime directory, no lease and no writable disk, and runs no vCPU. It leaves out
// what only one process can have, if the predecessor has it (trial_files.h).
#pragma once

#include <jansson.h>

#include "vmm/config/machine_config.h"

enum { TRIAL_UNTRIED_SIZE = 400 };

// The trial borrows all pointers. Only `config` is required.
struct machine_trial {
    const char *runtime_dir;             // NULL: the default
    const struct machine_config *config; // the configuration of the start
    // The configuration of the process that will exit before the start, or NULL if none runs. If a
    // process runs, but its configuration is unknown, pass `config`.
    const struct machine_config *predecessor;
    // The predecessor runs on another host, and is described with this host's paths. It then holds
    // only disks and UEFI variables.
    bool predecessor_is_elsewhere;
    bool is_managed;         // a cluster will start the machine, with a lease
    const char *memory_file; // the snapshot from which the guest continues; NULL: it boots
    // Files that will replace the disk with the same index, and the UEFI variables. The map of a
    // staged overlay is PATH.map.
    const char *staged_disks[MACHINE_DISKS_LIMIT], *staged_variables;
    // One bit for each disk that a cluster creates before the start, if the disk has a size or a
    // base, and one for each disk that it replaces by a file which doesn't exist yet.
    unsigned new_disks, replaced_disks;
    // One bit for each volume that a pool makes before the start. Its configuration may have no
    // size.
    unsigned new_volumes;
    // One bit for each NIC in a network of the cluster. A host has such a network only while one
    // of its machines needs it, and sets it up before the start.
    unsigned cluster_nics;
    uint16_t login_port; // a port for `ferry ssh` that the start replaces if it is in use, or 0

    // A result: what may be an obstacle, but couldn't be tried, as a list for people; or "". It
    // doesn't name the locks, ports and sockets of the predecessor.
    char untried[TRIAL_UNTRIED_SIZE];
    bool lacks_devices; // in the trial's process: a device was left out
};

// Runs the trial, and returns when its process and its helpers have exited. Returns 0, or -errno
// with the message that the start would give: -ETIMEDOUT if the trial hangs.
int machine_trial_run(struct machine_trial *trial, struct error *err);

// For ferry-machine: reads what machine_trial_run() has sent, except the configuration of the
// start. `trial` then borrows strings from `object`, and may point to `predecessor`, which starts
// zeroed and which the caller frees. Returns 0 or -errno with a message.
int machine_trial_from_json(struct machine_trial *trial, const json_t *object,
                            struct machine_config *predecessor, struct error *err);
// Returns the predecessor if it runs on this host, and otherwise NULL.
static inline const struct machine_config *
machine_trial_local_predecessor(const struct machine_trial *trial)
{
    return trial->predecessor_is_elsewhere ? NULL : trial->predecessor;
}
