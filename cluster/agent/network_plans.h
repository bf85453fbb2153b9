// Derives from the records which of the cluster's networks a host needs, and the plan of each
// (host/networks/network_cluster.h). No function here changes anything.
#pragma once

#include "cluster/records/view.h"

// Returns a number that changes whenever the plans may change. The view needs its `time_ms`.
uint64_t network_plans_version(const struct record_view *view);
// Returns a new array with an object for each host that has an IP address: its "name", its
// "address" and, if it has WireGuard, its "key".
json_t *network_plans_hosts(const struct record_view *view);
// Returns a new object with a plan for each network that `host` needs now. The plans don't have
// "local". `hosts` is the result of network_plans_hosts().
json_t *network_plans_make(const struct record_view *view, const json_t *hosts, const char *host);
