// A thread on each host that, while the host is the manager, keeps historical records from growing
// without limit. It adds ended intervals to the sums of their months, and removes old months
// (cluster/records/usage.h) and old audit log entries. Nothing waits for it, and two cleaners at a
// time do no harm.
#pragma once

#include <stdatomic.h>

#include "base/sleeper.h"
#include "cluster/records/record_client.h"

struct record_cleaner {
    // Set before the start.
    struct record_client records;
    const atomic_bool *manages;
    int months; // months to keep, including the current month

    // For the thread only.
    long offset_ms; // the last common time (record_client_time_ms()), minus CLOCK_BOOTTIME
    uint64_t doubted_until_ms; // CLOCK_BOOTTIME

    struct sleeping_thread thread;
};

int record_cleaner_start(struct record_cleaner *cleaner, struct error *err);
void record_cleaner_stop(struct record_cleaner *cleaner);
