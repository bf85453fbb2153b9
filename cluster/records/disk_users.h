// What the records say about the users of a host's files. The workers that delete files compare
// these with the files themselves (cluster/worker/cluster_inventory.h).
#pragma once

#include <jansson.h>

#include "cluster/records/view.h"

// Returns a new request with "pools", "machines", "uses" and "runtime_dir", for the host with these
// facts. Returns NULL if out of memory. Only a view of all machines is fit for a deletion.
json_t *disk_users_describe(const struct record_view *view, const char *host, const json_t *facts,
                            const char *runtime_dir);
