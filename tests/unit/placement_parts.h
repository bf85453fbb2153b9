// Hosts and machines for the tests of placement.
#pragma once

#include "cluster/placement/placement.h"

#define GIB (UINT64_C(1) << 30)

static inline struct placement_host host(const char *name)
{
    return (struct placement_host){.name = name, .healthy = true, .cpus = 8, .memory = 32 * GIB};
}

static inline struct placement_machine machine(const char *id)
{
    return (struct placement_machine){
        .id = id, .cpus = 1, .memory = GIB, .traits.should_run = true};
}
