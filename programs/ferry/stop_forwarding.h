// ferry migrate --stop-forwarding
#pragma once

#include "programs/ferry/options.h"

// Stops forwarding ports and connections to the machines in `names`, which ends with NULL, and
// prints their names. An empty list selects every machine that migrated away from this host.
// Returns 0, or -errno with a message.
int stop_forwarding(const struct common_options *common, char **names, struct error *err);
