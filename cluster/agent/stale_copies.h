// Removes the stale disk copies that a migration has left on this host. The process that made them
// can't always do that: it may have been killed, or exited without knowing the outcome.
//
// A worker removes them, because storage can hang. No receiver for the machine may start while the
// worker runs.
#pragma once

#include "cluster/agent/preparation.h"

struct agent_driver;

// Starts the worker when it is due, and reaps it. `process` is the state of the machine's local
// process.
void stale_copies_poll(struct preparation *worker, struct agent_driver *driver,
                       const struct machine_entry *entry, enum local_process process);
