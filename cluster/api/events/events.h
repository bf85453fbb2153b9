// Changes of records as events, for people and programs that follow what happens in the cluster.
// docs/reference/cluster-api.md lists them.
#pragma once

#include <jansson.h>

#include "cluster/records/records.h"

// A change, as the store reports it.
struct record_change {
    const struct record *record; // only its key is valid if `gone` (deleted) is set
    bool gone;
    uint64_t revision;
    uint64_t version;    // number of changes since the key was created
    uint64_t written_ms; // CLOCK_REALTIME; 0: unknown
};

// Whether changes of these records can be events. Most changes aren't: hosts renew their leases all
// the time. So ask this before the record is decoded.
bool event_is_of_interest(enum record_kind kind);
// Describes a change as an event. `name` and `tenant` are those of the machine, or "". Returns NULL
// if the change is of no interest, or if out of memory.
json_t *event_describe(const struct record_change *change, const char *name, const char *tenant);
