#include "migrate/migration_limits.h"

static void migration_limits_set(json_t *params, const char *key, uint64_t value)
{
    json_object_set_new(params, key, json_integer((json_int_t)value));
}

json_t *migration_limits_to_json(const struct migration_limits *limits)
{
    json_t *params = json_object();
    if (limits->downtime_ns != MIGRATION_DEFAULT)
        migration_limits_set(params, "downtime_ns", limits->downtime_ns);
    if (limits->throttle != MIGRATION_DEFAULT)
        migration_limits_set(params, "throttle_limit", limits->throttle);
    if (limits->bandwidth)
        migration_limits_set(params, "bandwidth", limits->bandwidth);
    return params;
}
