// The volumes of machines in a cluster's pools (host/pools/pools.h): `--disk POOL:20G`.
#pragma once

#include <jansson.h>
#include <stdio.h>

#include "base/error.h"
#include "host/disks/disk_evidence.h"
#include "host/pools/pools.h"
#include "vmm/config/machine_config.h"

// Gives each disk "POOL:SIZE" a new volume's name, POOL:NAME-1f2e3d4c. `name` is the machine's.
int volumes_choose_names(struct machine_config *config, const char *name, struct error *err);
// Does the same for one disk. `pool` is "POOL" or "POOL:...". Returns 0 or -errno with a message.
int volumes_name_disk(struct disk_config *disk, const char *pool, const char *name,
                      struct error *err);

// The functions below run on hosts, in processes of their own, because storage can hang.
//
// Makes volumes, as the cluster lists them in a configuration. Those that exist are only grown.
int volumes_make(const json_t *volumes, const struct uuid *machine, FILE *progress,
                 struct error *err);
// For a trial start: asks the pools whether they could make these volumes, and changes nothing.
int volumes_try(const json_t *volumes, struct error *err);
// Removes the volumes whose names ferry has chosen for this machine, from a list of pools.
int volumes_remove(const json_t *pools, const struct pool_removal *removal, struct error *err);
// Prints a line for each pool of a host's facts, as soon as it is known:
// {"name", "size", "free"} or {"name", "error"}.
void volumes_print_space(const json_t *facts);
// Checks that a deleted machine's disk can be removed: no process uses it, and no other machine has
// used it since. If so, removes this host's record of the disk's epoch.
int volumes_may_remove(const char *path, const struct uuid *machine, struct error *err);
// Removes the epoch file of a deleted machine's disk, so that other machines can use the disk. A
// disk that now belongs to another machine is left unchanged.
int volumes_give_up(const char *path, const struct uuid *machine, struct error *err);
// Deletes those copies, each a {"path", "number"}, that are stale copies from migrations
// (disk_evidence_is_stale_copy()). The caller knows that another host is the holder.
int volumes_remove_stale_copies(const json_t *copies, const struct disk_expectation *expected,
                                struct error *err);
// Removes one volume that the pool's list() has found. `pool` is as in a host's facts. Returns 0,
// or -errno with a message.
int volumes_remove_one(const json_t *pool, const char *name, const struct uuid *machine,
                       struct error *err);
