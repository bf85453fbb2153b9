#include "host/machines/start_request.h"

#include <stdio.h>

int start_request_manage(struct machine_config *config, const struct machine_lease_params *lease,
                         struct error *err)
{
    static const struct uuid none;
    char text[UUID_TEXT_SIZE];
    if (!lease)
        return 0;
    if (uuid_equal(&config->uuid, &none))
        config->uuid = lease->uuid;
    if (!uuid_equal(&config->uuid, &lease->uuid))
        return error_set(err, EINVAL, "the lease belongs to another machine (expected UUID %s)",
                         uuid_format(&config->uuid, text));
    snprintf(config->network_name, sizeof(config->network_name), "%s", lease->name);
    return 0;
}
