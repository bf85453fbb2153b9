// The manager's choice of hosts for replicas.
#pragma once

#include "cluster/manager/manager.h"

// For a machine for which replica_is_unsettled() holds: returns whether its owner record has to
// change, and then sets *next to the new record.
bool replica_hosts_settle(const struct manager *manager, const struct record_view *view,
                          const struct machine_entry *entry, struct owner_record *next);
