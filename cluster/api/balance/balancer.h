// The thread of balancing, on each host. It measures the host's load, and reports it while any
// host is overloaded (cluster/records/loads.h). On the manager's host, it also carries out the plan
// if the cluster balances automatically.
#pragma once

#include "base/sleeper.h"
#include "cluster/api/api.h"
#include "cluster/api/balance/load_meter.h"

struct balancer {
    const struct api *api;
    const atomic_bool *manages;
    struct sleeping_thread thread;
    // Used only by the thread itself. Times are on CLOCK_BOOTTIME.
    struct load_meter meter;
    uint64_t reported_at;
    int reported_stage; // how far the host was overloaded in the last report
    unsigned reported_machines;
    uint64_t plan_after; // the earliest time of the next plan
};

// Stop `thread` with sleeping_thread_stop().
int balancer_start(struct balancer *balancer, const struct api *api, const atomic_bool *manages,
                   struct error *err);
