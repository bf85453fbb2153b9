// What cluster.status says about planned work on hosts.
#pragma once

#include "cluster/api/methods.h"

// Sets "hands_over" and "warning" in those `members` of the store whose hosts are drained, but
// which the store still needs. The warnings are also appended to `warnings`.
void api_maintenance_check_voters(const struct record_view *view, json_t *members,
                                  json_t *warnings);
