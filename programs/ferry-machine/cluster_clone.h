// The first start of a cluster's clone, from the memory in its template.
#pragma once

#include "host/machines/start_request.h"

// Like machine_launch(), and then gives the guest its own identity. `state` is the template's file,
// and `config` the clone's configuration from the cluster. If an earlier start has claimed the
// disks, the clone boots instead. Returns an exit status.
int cluster_clone_launch(const char *state, struct machine_config *config,
                         struct start_request *request, struct error *err);
