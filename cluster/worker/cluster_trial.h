// The trial start (host/machines/machine_trial.h) of a cluster's machine, on the host where it
// would start. Storage can hang, so this runs in a worker.
#pragma once

#include <jansson.h>

#include "base/error.h"

// The request has these members. Descriptions have this host's paths.
//
//   next         the description of the next start
//   description  the description with which the machine has started
//   runs         a process of the machine runs on some host
//   runs_here    that process is on this host
//   has_locks    it isn't migrating, so it has the locks of its disks
//   restore      a snapshot will replace the writable disks
//   new_disks, runtime_dir   as in struct machine_trial
//
// Sets *result to a new object, whose "untried" is as in struct machine_trial. Returns 0 or -errno
// with a message.
int cluster_trial_run(const json_t *request, json_t **result, struct error *err);
