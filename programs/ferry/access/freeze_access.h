// How a subcommand freezes a machine that may run on any host of a cluster.
#pragma once

#include "host/guest/machine_freeze.h"
#include "programs/ferry/access/agent_access.h"
#include "programs/ferry/guest/guest_access.h"

struct freeze_access {
    struct machine_freeze freeze; // for machine_freeze_begin() and machine_freeze_end()
    const struct common_options *common;
    struct agent_link agent;
    struct guest_access guest;
};

// Connects to nothing yet. `common` and `machine` must outlive `access`.
void freeze_access_init(struct freeze_access *access, const struct common_options *common,
                        const char *machine, enum freeze_choice choice);
