// What cluster.status says about the hosts' leases.
#pragma once

#include "api/methods.h"

// Appends texts to `list`: about a slow store, dead ferryds and heartbeats that can't be reached.
// The call has read its view.
void api_lease_add_warnings(struct api_call *call, bool in_etcd, json_t *list);
