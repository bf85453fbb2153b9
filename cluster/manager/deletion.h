// The manager's side of machine deletion. These functions add to a change that the caller has
// started.
#pragma once

#include "cluster/records/view.h"

// Removes the records of a deleted machine without an owner, so that its name is free again. The
// tombstone stays until all hosts that may still have its process or files have confirmed the
// cleanup.
void deletion_remove_machine(const struct record_view *view, const struct machine_entry *entry,
                             struct change *change);

// Whether the tombstone has no hosts left to wait for, or lists one that will never confirm its
// cleanup because it was removed or declared dead.
bool deletion_tombstone_is_outdated(const struct record_view *view,
                                    const struct tombstone_record *tombstone);
// Drops one such host from an outdated tombstone, or removes the tombstone if its list is empty.
void deletion_update_tombstone(const struct record_view *view, const struct machine_entry *entry,
                               struct change *change);
