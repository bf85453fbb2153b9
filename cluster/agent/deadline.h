// A machine has a deadline only if another host could take it over. Its process starts with a
// deadline, which the agent lifts and restores as the machine's disks and rules change:
//
//   lift:     1. commit `unbounded`, which forbids a takeover   2. tell the process
//   restore:  1. tell the process, and see its confirmation     2. commit the end of `unbounded`
//
// So a process never runs without a deadline unless its owner record says so. Each call to the
// process carries the revision of that record, so that a late call can't undo a later one.
// docs/internals/leases.md explains why this is safe. This code is pure.
#pragma once

#include "cluster/agent/agent.h"

// Whether the machine's rules allow no other host. Its files and NICs can tie it, too
// (whereabouts.h).
bool deadline_machine_is_bound(const struct machine_record *machine, const char *host);

enum deadline_action {
    DEADLINE_KEEP,
    DEADLINE_FORBID_TAKEOVER, // commit the owner record with `unbounded`
    DEADLINE_LIFT,
    DEADLINE_LIMIT,
    DEADLINE_ALLOW_TAKEOVER, // commit the owner record without `unbounded`
};

// Returns the next step for a live process with the epoch of `owner`, outside of migrations.
enum deadline_action deadline_step(const struct owner_record *owner,
                                   const struct local_view *local);
