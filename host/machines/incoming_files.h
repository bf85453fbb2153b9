// Chooses and creates the local files of an incoming machine, beyond those that the user has
// allowed (vmm/grants.h): disks that both hosts share, and new files for disks that only the source
// has.
#pragma once

#include <jansson.h>
#include <limits.h>
#include <stdbool.h>

#include "base/error.h"
#include "host/disks/incoming_disks.h"
#include "migrate/target.h"
#include "vmm/grants.h"
#include "vmm/machine_lease.h"

struct machine_opening;

struct incoming_files {
    bool may_bring_disks;    // false: only disks in `grants` or with the source's probe lock
    bool may_use_images;     // use local images and old disk copies, which the source can then read
    const char *image;       // digest of the image that disk0 derives from; NULL: unknown
    const char *image_name;  // that image's name on the source, for display; NULL: unknown
    const char *directory;   // for new disks; NULL: the machine's data directory
    uint64_t size_limit;     // for all new disks together; 0: no limit
    uint64_t extras_limit;   // bytes for boot files, and again for a command's results; 0: no limit
    uint64_t snapshot_limit; // with `lease`: bytes that snapshots may store; 0: no limit
    const json_t *login;     // how ferry logs in (login_export()); NULL: unknown
    // The machine's removed snapshots (snapshot_transfer_list_removed()), which a migration by SSH
    // sends. NULL: unknown.
    const json_t *removed_snapshots;
    unsigned new_disks;    // out: one bit for each disk that the source will send
    unsigned probed_disks; // out: disks that the source has open, at the same path here
    // The lease parameters of a cluster's machine, otherwise NULL. With a lease, `new_disks` comes
    // from the start request, and the disks are created in storage pools.
    const struct machine_lease_params *lease;
    const struct disk_expectation *expected; // with `lease`: what the cluster knows of the disks
    unsigned based_disks; // in a cluster: one bit for each disk whose configuration has a base
    struct incoming_disks disks; // out: how the new disks are copied
    // For a preview, else NULL: incoming_files_choose() adds the message of each error about a file
    // to this list, and continues. It also checks that the new disks could be created.
    json_t *obstacles;
    char former_name[NAME_LIMIT + 1]; // of this host's old copy, if it differs; otherwise empty
    uint64_t removed_disks;           // one bit for each disk whose removal is pending
    uint64_t space_left; // out, in a preview: the bytes that the data directory has for other files
};

// Sets the path of each disk that the source has open and that is at the same path here. If the
// machine may bring its disks, this function chooses a new file for each other disk, and adds to
// `grants` a file for the UEFI variables, and networks of the kind "user". Creates nothing. Returns
// 0 or -errno with a message.
int incoming_files_choose(struct incoming_files *incoming, struct grants *grants,
                          struct migrate_description *description, const char *runtime_dir,
                          struct error *err);
// Checks that the disks which the machine has opened are still those that the source has open.
// Returns 0 or -ESTALE with a message.
int incoming_files_check_disks(const struct incoming_files *incoming,
                               struct migration_target *target, const struct machine_files *files,
                               struct error *err);
// Creates the new disks, and gives them to the target. The process must hold the machine's name,
// and its configuration must be saved. If this host has older copies of the disks, and
// `may_use_images` is set or the machine belongs to a cluster, the target reuses their unchanged
// data. In a pool, the copy can't be used before machine_disks_complete(). On failure no new disk
// is left.
int incoming_files_create_disks(struct incoming_files *incoming, struct migration_target *target,
                                const char *runtime_dir, struct error *err);
// Like machine_files_open(), for new disks that may not have their final paths yet.
int incoming_files_open(const struct incoming_files *incoming, const struct machine_config *config,
                        const struct machine_opening *how, struct machine_files *files,
                        struct error *err);
// Whether a migration within a cluster has to copy this read-only file. Another cluster must not
// add files outside its machine's directory. Both arguments may be NULL.
bool incoming_files_is_missing(const struct machine_lease_params *lease, const char *path);
// Durably creates the missing directories above a file. Returns 0 or -errno with a message.
int incoming_files_make_parents(const char *path, const struct uuid *machine, struct error *err);
// Whether new files have to replace old copies before the machine runs.
bool incoming_files_replaces_disks(const struct incoming_files *incoming);
// Deletes the new disks of a machine that has not started here.
void incoming_files_undo_disks(const struct incoming_files *incoming,
                               const struct machine_config *config, const char *runtime_dir);
