// An operator declares that something is dead, where the cluster can't know it: a machine without a
// deadline on a host that doesn't answer, or such a host with everything on it.
//
// These are pure functions from a view of the store to a change, like the manager's step. Two rules
// always hold:
//   - Only a fenced host, or a machine on a fenced host, can be declared dead. Otherwise the host's
//     agent knows whether the machine runs, unless it has recorded that it can't see the process
//     (`unseen`).
//   - A declaration is valid for exactly what the operator has seen (host, incarnation, epoch). It
//     is refused if the host has come back since, or has started the machine again.
#pragma once

#include "cluster/records/view.h"

// What the operator has seen.
struct declaration {
    const char *host;
    uint64_t incarnation;
    uint64_t epoch; // only for declare_machine_dead()
};

// Returns 0 and fills in *change, or -EBUSY if the machine can't be declared dead, or -ESTALE if it
// has changed since the operator has seen it.
int declare_machine_dead(const struct record_view *view, const struct machine_entry *entry,
                         const struct declaration *seen, struct change *change, struct error *err);
// Like declare_machine_dead(), for a host. Returns 1 if it is declared dead already, and -ENOENT if
// there is no such host.
int declare_host_dead(const struct record_view *view, const struct declaration *seen,
                      struct change *change, struct error *err);
// Whether a host that isn't fenced is unresponsive, and only an operator can fence it now: a brake
// delays fences, or in failsafe mode no living member may fence it. The view needs `time_ms`.
bool declare_is_needed(const struct record_view *view, const struct host_entry *host);
