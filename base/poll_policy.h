// Decides whether an I/O thread polls for the next request instead of sleeping. It has no clock.
//
// Polling saves the time to wake the thread. But it only helps a guest that waits for each answer,
// and only on a host with a CPU to spare. Neither can be seen directly, so the policy tries it: it
// measures how long a batch of requests takes without polling, and polls for as long as batches are
// clearly faster with it.
#pragma once

#include <stdbool.h>
#include <stdint.h>

#define POLL_WINDOW_NS UINT64_C(100000) // the longest poll after a request
enum { POLL_BATCH = 64 };               // requests

// Starts as all zero.
struct poll_policy {
    bool polls;
    unsigned requests;    // of this batch
    unsigned batches;     // left until the next comparison
    uint64_t last;        // the time of the last request
    uint64_t took;        // this batch so far
    uint64_t sleeping_ns; // what the last batch without polling took
};

// Counts a request. Returns whether the thread should poll for the next one.
bool poll_policy_count(struct poll_policy *policy, uint64_t now);
