// The records of balancing (docs/internals/placement.md).
//
// While no host is overloaded, none writes anything. A host that is overloaded rewrites
// RECORD_OVERLOAD from time to time. All hosts see that in their views, and answer by keeping their
// RECORD_LOAD up to date. Both records are hints that expire: a wrong one can only cause a needless
// migration.
#pragma once

#include "cluster/placement/balance.h"
#include "cluster/records/view.h"

// Returns how long overload must last before a machine migrates.
uint64_t loads_patience_ms(const struct settings_record *settings);
// Whether a record of load that was written at `time_ms` is still valid at `now_ms`.
bool loads_are_recent(const struct settings_record *settings, uint64_t time_ms, uint64_t now_ms);

// Returns the JSON text of load_record.report, which the caller frees, or NULL if out of memory.
char *loads_encode(const struct load_host *load);
// Reads such a text from any host. Returns 0, -EBADMSG or -ENOMEM. The caller calls load_free().
int loads_decode(const char *text, struct load_host *load);

// Fills in the change that requests a move of a plan, at view->time_ms. Returns false if the
// machine has changed since the plan was made. `entry` may be NULL.
bool loads_request_move(const struct record_view *view, const struct machine_entry *entry,
                        const struct balance_move *move, struct change *change);
// Adds a request for a migration that no operator has asked for to a change.
void loads_add_request(const struct record_view *view, const struct machine_entry *entry,
                       const char *to, const char *reason, struct change *change);
