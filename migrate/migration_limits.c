#include "migrate/migration_limits.h"

#include "base/json_fields.h"

json_t *migration_limits_to_json(const struct migration_limits *limits)
{
    json_t *params = json_object();
    if (limits->downtime_ns != MIGRATION_DEFAULT)
        json_field_set_number(params, "downtime_ns", limits->downtime_ns);
    if (limits->throttle != MIGRATION_DEFAULT)
        json_field_set_number(params, "throttle_limit", limits->throttle);
    if (limits->bandwidth)
        json_field_set_number(params, "bandwidth", limits->bandwidth);
    return params;
}
