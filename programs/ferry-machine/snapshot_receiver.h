// The helper that stores the snapshots of an arriving machine (host/snapshots/snapshot_transfer.h).
#pragma once

#include "host/machines/start_request.h"

// `config` has this host's paths. Without a cluster, at most `limit` bytes are stored. Returns as
// helper_start() does.
int snapshot_receiver_start(const struct start_request *start, const struct machine_config *config,
                            uint64_t limit, int *socket, struct error *err);
