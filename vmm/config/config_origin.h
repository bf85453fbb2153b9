// Where the bytes of a configuration come from. Each parser demands that, and so decides what the
// bytes may say (docs/internals/gate.md).
#pragma once

#include <jansson.h>
#include <stdbool.h>

#include "base/error.h"

enum config_origin {
    // These may name what belongs to the host: files, ports, interfaces, limits and policies.
    ORIGIN_HOST = 1, // this host's own records, and requests between its own programs
    ORIGIN_USER,     // a local user: --config, or a client of libvirt
    ORIGIN_SSH,      // a user who has logged in by SSH
    ORIGIN_CLUSTER,  // the cluster's records and its operators, within the path access policy
    // These only yield the guest's hardware, and claims (machine_offer.h).
    ORIGIN_TENANT,
    ORIGIN_PROCESS, // a machine's process, which its guest may have taken over
    ORIGIN_STREAM,  // a migration's stream, or the state in a snapshot
    ORIGIN_ARCHIVE,
    ORIGIN_BACKUP,
    ORIGIN_PEER, // the other host of `virsh migrate`, or another cluster
    ORIGIN_END
};

static inline bool config_origin_is_trusted(enum config_origin origin)
{
    return origin >= ORIGIN_HOST && origin <= ORIGIN_CLUSTER;
}

// For messages: "a backup".
const char *config_origin_name(enum config_origin origin);

// Refuses the first member of a configuration, or of a part of one, that the origin may not choose:
// -EPERM with a message. Doesn't check the values.
int config_origin_check(enum config_origin origin, const json_t *object, struct error *err);
// Returns that error for the member `key`.
int config_origin_refuse(enum config_origin origin, const char *key, struct error *err);
