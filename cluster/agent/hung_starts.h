// Ends starts that hang because this host's storage doesn't answer. Such a start never fails on
// its own, so the machine would wait here for ever, although another host could run it.
//
// Only a new process whose guest hasn't run is terminated. A guest that runs, or is paused, waits
// for its storage for any time.
#pragma once

#include "cluster/agent/agent_slot.h"

// Call it after local_query(). The killed start then counts as a failed one (failed_starts.h).
void hung_starts_check(struct agent_driver *driver, struct agent_slot *slot);
