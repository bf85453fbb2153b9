// Makes the files that a machine of a cluster starts with (cluster/worker/cluster_machine.h), and
// removes them after its deletion. ferryd does that in a process of its own
// (cluster/worker/worker_program.h).
//
// Several hosts may do this at the same time, for example if a lost host resumes after another host
// has taken over the machine. So each host writes to a file of its own, and only the first complete
// file gets the final name. A file that exists is never changed.
#pragma once

#include <jansson.h>

#include "base/error.h"
#include "host/images/image_store.h"

// Like image_store_pull_version(), with the help of other hosts. `cluster` says how to reach them.
typedef int cluster_image_source(const json_t *cluster, const struct image_store *store,
                                 const struct image_version *version,
                                 const struct image_pull_options *options, struct image *image,
                                 struct error *err);

// If the request of cluster_disk_make() has "replica", a job for replica_files_promote(), the last
// line of its output is this text and the time of the replica's state, in ms since 1970.
#define CLUSTER_DISK_REPLICA_TIME     "starting from the replica, at time "
#define CLUSTER_DISK_REPLICA_MODIFIED ", modified since" // follows the time, if that applies

// Creates a machine's files. `request` is the machine's configuration, plus the "volumes" to
// create in pools and the snapshot to "restore" (cluster_snapshots.h). The request is modified.
// Writes a line to standard output for each step. If the request has "cluster", its image comes
// from `source`. Returns 0 or -errno with a message.
int cluster_disk_make(json_t *request, cluster_image_source *source, struct error *err);
// Chooses the path under which this host writes a new file, and removes any file that a killed
// process left there. Returns -EBUSY with a message if another process of this host writes it.
int cluster_disk_begin_file(const char *path, char unfinished[PATH_MAX], struct error *err);
// Removes a deleted machine's files. `made` has the machine's "uuid", and what to remove: its
// "directories", its volumes in "pools", its claims on "disks", and those "copies" that are stale
// according to "expected". With "keys" (struct pool_removal), volumes with other keys and diverged
// copies are kept. With "departed" (the machine has migrated to another cluster), only files that
// the migration has copied are removed. Returns 0 or -errno with a message.
int cluster_disk_remove(json_t *made, struct error *err);
