// The manager's handling of renewals, apart from fencing: revocations, and
// changes of the lease's settings (docs/internals/heartbeat.md).
//
// This code has no clock and no I/O. Its functions add to a change that the caller has begun.
#pragma once

#include "cluster/records/view.h"

// Initialize with zeros.
struct lease_upkeep {
    uint64_t settings_mod; // revision of the settings that all hosts have acknowledged
    uint64_t confirmed_at; // when this manager first saw all acknowledgments
};

// Starts a change of the lease, the deadline and the renewal interval to those of `wanted`, which
// have passed settings_check(). Fills in the first step in *settings, a copy of the view's. Returns
// 0, or -EBUSY with a message if a host's version doesn't support the change.
int lease_upkeep_begin_times(const struct record_view *view, const struct settings_record *wanted,
                             struct settings_record *settings, struct error *err);
// Returns true if the manager should write *next: the second step of a change of the lease times,
// or enabling failsafe mode after an upgrade. `now` is read after the view.
bool lease_upkeep_step(struct lease_upkeep *upkeep, const struct record_view *view, uint64_t now,
                       struct settings_record *next);

// Revokes the lease of an unmanaged or unresponsive host. Returns 0, 1 if there is nothing to do,
// or -EBUSY with a message.
int lease_upkeep_revoke(const struct host_entry *host, struct change *change, struct error *err);
// Extends *change so that an unfenced host that is leaving the cluster gets no more machines.
void lease_upkeep_begin_leave(const struct host_entry *host, struct change *change);
