// Makes events of verdicts. Events are changes of records, but a verdict follows from many records.
// So a thread on the manager's host writes a RECORD_VERDICT when an object becomes stuck or
// unknown, and again when that is over. Nothing but the events reads these records.
#pragma once

#include "base/sleeper.h"
#include "cluster/api/api.h"

struct verdict_log {
    const struct api *api;
    const atomic_bool *manages;
    struct sleeping_thread thread;
};

// Stop `thread` with sleeping_thread_stop().
int verdict_log_start(struct verdict_log *log, const struct api *api, const atomic_bool *manages,
                      struct error *err);
