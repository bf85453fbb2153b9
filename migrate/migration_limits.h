// The limits that a host's command and a cluster's agent pass to migrate.start.
#pragma once

#include <jansson.h>
#include <stdint.h>

#include <jansson.h>
#include <stdint.h>

#define MIGRATION_DEFAULT UINT64_MAX

// What the user has chosen.
struct migration_limits {
    uint64_t downtime_ns; // or MIGRATION_DEFAULT
    uint64_t throttle;    // thousandths, or MIGRATION_DEFAULT
    uint64_t bandwidth;   // bytes a second; 0: no limit
};

// Returns a new object, which leaves out the defaults.
json_t *migration_limits_to_json(const struct migration_limits *limits);
