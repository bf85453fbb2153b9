// The writable disks of a cluster's machine that migrates to this host. They arrive in the same
// ways as on a single host (host/disks/incoming_disks.h), and epoch files record each step
// (docs/internals/inventory.md).
//
//   choose, for all disks -> begin, for each -> the copy -> commit, or abort
//
// Functions with `err` return 0, or -errno with a message.
#pragma once

#include "host/disks/disk_evidence.h"
#include "host/disks/incoming_disks.h"

// Chooses the copy method for a disk, which has its identity from the source. Fails unless the
// disk's path is free, or has a proven older copy of the disk. Changes no file.
int incoming_volumes_choose(struct incoming_disks *incoming, const struct machine_config *config,
                            unsigned index, const struct disk_expectation *expected,
                            struct error *err);
// Repeats the check of incoming_volumes_choose(), and flags the file into which the disk is copied
// as incomplete, under the target's `epoch`. The caller then creates or overwrites that file.
int incoming_volumes_begin(struct incoming_disks *incoming, const struct machine_config *config,
                           unsigned index, const struct disk_expectation *expected, uint64_t epoch,
                           struct error *err);
// Replaces the old copies, which the caller has locked with incoming_disks_claim_old(). The new
// files still count as incomplete.
int incoming_volumes_commit(const struct incoming_disks *incoming,
                            const struct machine_config *config, uint64_t epoch, struct error *err);
// Deletes the incomplete copy that was to replace the old copy `path`, if there is one.
int incoming_volumes_abort(const char *path, const struct uuid *machine, struct error *err);
