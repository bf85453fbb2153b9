// What cluster.status says about the hosts' leases.
#pragma once

#include "cluster/api/methods.h"

// Appends warnings to `list` about a slow store, hosts that aren't healthy, and unreachable
// heartbeats. call->view must have been read. `store` is the store's answer to REQUEST_MEMBERS.
void api_lease_add_warnings(struct api_call *call, const json_t *store, json_t *list);
