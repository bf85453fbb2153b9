// A thread on each host that, while the host is the manager, keeps the records of the past from
// growing without limit. It adds ended intervals to the sums of their months, and removes old
// months (cluster/records/usage.h) and old entries of the audit. Nothing waits for it, and two of
// them at a time do no harm.
#pragma once

#include <stdatomic.h>

#include "base/sleeper.h"
#include "cluster/records/record_client.h"

struct record_cleaner {
    // Set before the start.
    struct record_client records;
    const atomic_bool *manages;
    int months; // how many are kept, with the present one

    // For the thread only.
    long offset_ms; // the last common time (record_client_time_ms()), less CLOCK_BOOTTIME
    uint64_t doubted_until_ms; // CLOCK_BOOTTIME

    struct sleeping_thread thread;
};

int record_cleaner_start(struct record_cleaner *cleaner, struct error *err);
void record_cleaner_stop(struct record_cleaner *cleaner);
