// Asks the other hosts for confirmations while this host can't renew its lease
// (docs/internals/failsafe.md). A question is a connection with PROTOCOL_STREAM, on which this host
// sends {"what": "confirm", "store": "CLUSTER/GENERATION"}. The answer is {"ok": true}.
//
// All functions run on the loop's thread.
#pragma once

#include <bsd/sys/queue.h>
#include <uv.h>

#include "api/streams/stream.h"
#include "cluster/agent/host_lease.h"

struct confirmation;

struct confirmations {
    // Set before the start.
    struct host_lease *lease;
    const struct streams *streams; // how to connect to other hosts
    LIST_HEAD(, confirmation) questions;
    uv_timer_t timer;
    bool started;
};

void confirmations_start(struct confirmations *confirmations, uv_loop_t *loop);
// The loop must run on until the handles are closed.
void confirmations_stop(struct confirmations *confirmations);
