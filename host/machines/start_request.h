// The parameters that a machine's process needs besides the machine's configuration. They are
// passed as a JSON document (machine_program.h).
#pragma once

#include <stdbool.h>

#include "base/options.h"
#include "host/machines/incoming_files.h"
#include "host/machines/machine_trial.h"
#include "migrate/snapshot/snapshot.h"
#include "migrate/target.h"
#include "vmm/config/machine_config.h"
#include "vmm/grants.h"
#include "vmm/machine_lease.h"

struct start_request {
    const char *runtime_dir; // NULL: the default
    // The command whose own process becomes the machine, such as "run". NULL: the machine gets a
    // new process.
    const char *command;
    bool foreground; // with `command`: standard input and output are the guest's console
    // For the first start from an image: the file with which the machine boots without firmware
    // (vmm/boot/boot_files.h). NULL, or a missing file: boot with firmware.
    const char *boot_files;
    // Called once the machine runs. May be NULL.
    void (*started)(void *opaque, const char *name);
    void *opaque;
    // The migration target of an incoming machine, which then owns the configuration. Otherwise
    // NULL.
    struct migration_target *incoming;
    // Where the request for an incoming machine comes from: ORIGIN_SSH or ORIGIN_PEER. 0 if there
    // is
    // only the stream.
    enum config_origin origin;
    // The settings that the request asks for: the configuration in the source's own record, or what
    // this host grants a peer (peer_request.h). NULL if the source has no record.
    const struct machine_config *requested;
    const struct machine_config *next_start; // the same for its saved configuration, or NULL
    struct incoming_files incoming_files;    // the incoming machine's files on this host
    // The snapshot of a restored machine, which then owns the configuration. Otherwise NULL.
    struct snapshot_file *snapshot;
    // For incoming and restored machines: the name that the machine gets (NULL: it keeps its own),
    // and the host resources that it may use.
    const char *name;
    struct grants *grants;
    bool awaits_renewal; // copying files may have used up the lease's first deadline
    bool own_images;     // use the kernel and initrd of `grants`, not the received ones
    bool load_whole;     // read the snapshot's memory instead of mapping it
    bool keep_clock;     // the guest's clock continues from the time of the snapshot
    // The snapshot is a template's memory. The guest runs even if the original was paused.
    bool is_clone;
    // With a snapshot: restore it even if a disk has changed since. With `again`: start the machine
    // even if it may run on another host.
    bool force;
    // In the machine's process: the disks are known to fit the snapshot, whatever their times are.
    bool has_checked_disks;
    // Keep the configuration for `ferry start` (host/machines/saved_machine.h).
    bool save;
    bool paused; // the guest doesn't run until it is resumed
    bool again;  // the configuration is a saved one
    // The guest doesn't run: the machine is paused from its start, migrates, and exits. Set on both
    // source and target.
    bool offline;
    bool never_started; // with `offline`, on the target: the restart policy doesn't apply yet
    int record;         // the migration record from saved_migration_open(); 0: the process opens it
    // An inheritable socket to the process that writes --report, or 0. The machine sends its name
    // at its start. At its end, it waits for an error message, which is empty after a success.
    int observer;
    // For a machine that a cluster manages. NULL otherwise.
    const struct machine_lease_params *lease;
    // With `lease`, in the machine's process: what the cluster knows about the machine's disks.
    const struct disk_expectation *expected;
    bool sandbox_off;
    uint64_t timeout_ns; // the machine is killed after this time, with STATUS_TIMEOUT; 0: never
    // The starter is going to connect to ferry-guest. The process doesn't exit before that, so that
    // the starter learns of an early crash, and kills the machine if the starter never comes.
    bool awaits_client;
    bool no_command; // a saved machine boots without its saved command (saved_command.h)
    // In the machine's process: it only tries the start, and reports here. NULL for a real start.
    struct machine_trial *trial;
};

// Whether a cluster manages the machine. Its trial has no lease.
static inline bool start_request_is_managed(const struct start_request *request)
{
    return request->lease || (request->trial && request->trial->is_managed);
}

// Gives a machine of a cluster the UUID and the network name from its lease. Does nothing without a
// lease. Returns 0, or -errno with a message: -EINVAL if the machine has another UUID.
int start_request_manage(struct machine_config *config, const struct machine_lease_params *lease,
                         struct error *err);

// The exit status when ferry itself fails. With debug_exit, odd statuses are reserved for the
// guest.
static inline int start_failure_status(const struct machine_config *config)
{
    return config->debug_exit ? STATUS_USAGE : STATUS_FAILED;
}
