// The free space of this host's storage pools. Storage can hang, so a worker process measures it
// once a minute. Only one worker runs at a time: if it hangs, its pool is reported as not
// answering.
#pragma once

#include "cluster/agent/local_machines.h"
#include "cluster/worker/worker_start.h"

struct host_pools {
    struct worker_process process;
    uint64_t started_at; // CLOCK_BOOTTIME
    bool is_stale;       // much data has been written, so measure again immediately
    bool has_failed;     // a pool has an error, or is full
    bool has_lost_disks; // a pool has a disk from before a failover
    bool is_short;       // a pool that has old copies is nearly full (old_copies.h)
    const char *host;    // this host's name
    json_t *space;       // the worker's results by pool name; NULL: none yet
};

// Starts the worker when it is due, and reads its output.
void host_pools_poll(struct host_pools *pools, const struct record_view *view, const json_t *facts);
// Returns a new copy of the facts in which the pools have "size" and "free", or "error". "free"
// includes the old copies that ferry may delete.
json_t *host_pools_add(const struct host_pools *pools, const json_t *facts);
// Writes the names of the pools that have an error or less than 1 % of free space, separated by
// spaces. `facts` are from host_pools_add().
void host_pools_list_failed(const json_t *facts, char names[RECORD_TEXT_SIZE]);
void host_pools_close(struct host_pools *pools);
