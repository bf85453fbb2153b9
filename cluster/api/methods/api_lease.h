// What cluster.status says about the hosts' leases.
#pragma once

#include "cluster/api/methods.h"

// Appends warnings to `list` if the lease times don't suit the store, or the failsafe mode. `store`
// is the answer to REQUEST_MEMBERS.
void api_lease_add_warnings(struct api_call *call, const json_t *store, json_t *list);
