// The free space of this host's storage pools. Storage can hang, so a process of its own finds it
// out once a minute by a worker. There is never a second one: if one hangs, its
// pool is reported as not answering.
#pragma once

#include "cluster/agent/local_machines.h"

struct host_pools {
    pid_t pid; // 0: it doesn't run
    int output, errors;
    uint64_t started_at; // CLOCK_BOOTTIME
    bool is_stale;       // much has been written since, so it runs again at once
    const char *host;    // this host's name
    json_t *space;       // what it has reported, by the pool's name; NULL: nothing yet
};

// Starts and reads the process when it is time.
void host_pools_poll(struct host_pools *pools, struct local_machines *machines,
                     const json_t *facts);
// Returns a new copy of the facts in which the pools have "size" and "free", or "error".
json_t *host_pools_add(const struct host_pools *pools, const json_t *facts);
void host_pools_close(struct host_pools *pools);
