// What cluster.status says about the hosts' leases.
#pragma once

#include "api/methods.h"

// Appends warnings to `list` about a slow store, dead ferryds and unreachable heartbeats.
// call->view must have been read.
void api_lease_add_warnings(struct api_call *call, bool in_etcd, json_t *list);
