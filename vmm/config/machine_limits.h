// Parses and writes the I/O limits of disks and networks, for the command line and JSON
// configurations:
//
//   --disk FILE,bps=20M,iops=500,burst=1s      {"bytes_per_second": 20971520, ...}
#pragma once

#include <jansson.h>
#include <stdbool.h>

#include "base/error.h"
#include "devices/rate_limiter.h"

#define MACHINE_LIMITS_KEYS "bps=, iops=, burst="

// Parses one `key=value` option of `length` characters. Returns 1 if it was a limit, 0 if the key
// is unknown, or -errno.
int machine_limits_set_option(struct rate_limits *limits, const char *option, size_t length,
                              struct error *err);
// The same, but adds the limit to an object for machine_limits_from_json().
int machine_limits_add_option(json_t *object, const char *option, struct error *err);
// Applies the limits that the object contains.
int machine_limits_from_json(struct rate_limits *limits, const json_t *object, struct error *err);
bool machine_limits_are_none(const struct rate_limits *limits);
// Returns a new object, or NULL if memory is exhausted.
json_t *machine_limits_to_json(const struct rate_limits *limits);
