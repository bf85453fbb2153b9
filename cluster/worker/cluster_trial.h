// The trial start (host/machines/machine_trial.h) of a cluster's machine, on the host where it
// would start. Storage can hang, so this runs in a worker.
#pragma once

#include <jansson.h>

#include "base/error.h"

// The request has these members. Configurations have this host's paths.
//
//   next            the configuration of the next start
//   description     the configuration with which the machine has started
//   runs            a process of the machine runs on some host
//   runs_here       that process is on this host
//   has_locks       it isn't migrating, so it has the locks of its disks
//   expected        what the cluster knows about the disks (struct disk_expectation)
//   next_new_disks  one bit for each disk of `next` with which the machine hasn't run
//   volumes         optional: those that the start makes, as for volumes_make()
//   runtime_dir
//
// `restored_disks` has one bit for each disk of `next` that a snapshot may replace before the
// start. Sets *result to a new object, whose "untried" is as in struct machine_trial. Returns 0 or
// -errno with a message.
// `memory_file` is the snapshot from which the guest continues, or NULL if it boots.
int cluster_trial_run(const json_t *request, unsigned restored_disks, const char *memory_file,
                      json_t **result, struct error *err);
