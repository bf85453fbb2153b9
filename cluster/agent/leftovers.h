// Removes the copies of a machine's disks that a migration has given up on this host. The process
// that made them can't always do that: it may have been killed, or ended without knowing the
// outcome.
//
// A worker does it, because storage can hang. No receiver for the machine may start while it runs.
#pragma once

#include "cluster/agent/preparation.h"

struct agent_driver;

// Starts the worker if it is time, and notices its end. `process` is that of the machine here.
void leftovers_poll(struct preparation *worker, struct agent_driver *driver,
                    const struct machine_entry *entry, enum local_process process);
