#include "migrate/migration_limits.h"

#include "migrate/convergence.h"

static void migration_limits_set(json_t *params, const char *key, uint64_t value)
{
    json_object_set_new(params, key, json_integer((json_int_t)value));
}

json_t *migration_limits_to_json(const struct migration_limits *limits,
                                 const struct control_client *machine)
{
    json_t *params = json_object();
    if (machine && !control_client_has_feature(machine, "migrate-policy")) {
        if (limits->downtime_ns == MIGRATION_DEFAULT)
            migration_limits_set(params, "downtime_limit_ns", CONVERGENCE_DOWNTIME_LIMIT);
        migration_limits_set(params, "throttle_limit", CONVERGENCE_STRONG_THROTTLE);
        migration_limits_set(params, "stall_timeout_ns", CONVERGENCE_STALL_TIMEOUT);
    }
    if (limits->downtime_ns != MIGRATION_DEFAULT)
        migration_limits_set(params, "downtime_ns", limits->downtime_ns);
    if (limits->throttle != MIGRATION_DEFAULT)
        migration_limits_set(params, "throttle_limit", limits->throttle);
    if (limits->bandwidth)
        migration_limits_set(params, "bandwidth", limits->bandwidth);
    return params;
}
