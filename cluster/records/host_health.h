// The health of a host: whether it can start and manage machines now. Placement, the status, the
// metrics and `revoke-lease` all get it from host_health_of().
//
// Health is about availability, and a fence is about safety. So health never frees a machine: only
// the host's own agent or a fence does. Wrong signs can misplace a machine, but can't run it twice.
//
// All signs are in the host's record and its status record, so the health changes only with these
// two. The agent writes what it sees itself, and the manager adds the rest (host_health_follow()).
//
// This code has no clock and no I/O.
#pragma once

#include "cluster/records/view.h"

// From the best to the worst.
enum host_condition {
    HOST_HEALTHY,
    HOST_DEGRADED,  // it works, but a pool is failing or its disk is full
    HOST_UNMANAGED, // it renews its lease, but ferryd is dead or hangs
    HOST_SILENT,    // it hasn't renewed its lease in time, but isn't fenced
    HOST_DEAD,      // it is fenced
    HOST_UNKNOWN,   // it has never registered
};

struct host_health {
    enum host_condition condition;
    bool is_up;          // it renews its lease
    bool takes_machines; // its agent works. A drain is a desired state, and doesn't count here
    bool is_last_resort; // it gets a machine only if no other host fits
    // It is the last resort for machines with disks in these pools. The names are separated by
    // spaces, and belong to the host's record.
    const char *failed_pools;
};

enum { HOST_PROBLEM_SIZE = 1024 };

struct host_health host_health_of(const struct host_entry *host);
// Whether the host is shutting down and stopping its machines. `host` may be NULL.
bool host_is_stopping(const struct host_entry *host);
// Returns "healthy", "degraded", "unmanaged", "silent", "dead" or "unknown".
const char *host_condition_name(enum host_condition condition);
// Writes what is wrong with a degraded, unmanaged or unresponsive host, and otherwise "". Returns
// `text`.
const char *host_health_describe(const struct host_entry *host, char text[HOST_PROBLEM_SIZE]);

// The manager's part. Sets *next to the host's record with up-to-date signs, and returns whether it
// differs. *next borrows the record's strings. `is_silent`: the manager has seen no renewal of the
// host for the length of a lease.
bool host_health_follow(const struct host_entry *host, bool is_silent, struct host_record *next);
